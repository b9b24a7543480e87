//! An encrypted backup to a file or SeaweedFS, the loss of all hosts, and the restore of docs/operate/restore.md.

use std::fs;
use std::net::{SocketAddr, TcpStream};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use windlass_tests::lab::{binary, eventually, expect};

use crate::site::Site;
use crate::{nat, redis};

/// The path of SeaweedFS's binary.
const WEED: &str = "WINDLASS_TEST_WEED";
pub(crate) const CREDENTIALS: &str =
    "AWS_ACCESS_KEY_ID=windlass AWS_SECRET_ACCESS_KEY=an-example-not-a-secret";
const URL: &str = "s3://backups/site";

/// Creates a key on the workstation, and configures backups to be encrypted for it.
pub(crate) fn encrypt_backups(site: &mut Site) -> Result<()> {
    let key = site.path("backup.key");
    let recipient = site.shell("cp1", &format!("age-keygen -o {key}; age-keygen -y {key}"))?;
    site.file["config"]["backup"]["recipients"] = json!([recipient]);
    Ok(())
}

/// Takes the last host out of the file, runs SeaweedFS there, and configures backups to it.
pub(crate) fn start_s3(site: &mut Site) -> Result<()> {
    let host = site.hosts().pop().context("the file has no host")?;
    site.file["hosts"].as_array_mut().map(Vec::pop);
    site.shell(&host, "ip route delete default")?;
    site.file["config"]["backup"]["s3"] = serve_bucket(site, &host)?;
    encrypt_backups(site)
}

/// Runs SeaweedFS on a host that is in no cluster. Returns the configuration's `backup.s3`.
pub(crate) fn serve_bucket(site: &Site, host: &str) -> Result<Value> {
    let weed = std::env::var(WEED).context("run this test through `cargo xtask`")?;
    // SeaweedFS has sockets in /tmp, which the hosts otherwise share with this machine.
    let script = format!(
        "touch /run/weed; mount --bind {weed} /run/weed
         mount -t tmpfs tmpfs /tmp; cd /tmp
         {CREDENTIALS} setsid /run/weed server -s3 -dir=/tmp -ip=127.0.0.1 -ip.bind=0.0.0.0 -master.telemetry=false \
             -master.volumeSizeLimitMB=64 -volume.max=32 </dev/null >/var/log/weed.log 2>&1 &"
    );
    site.shell(host, &script)?;

    let create = "curl -fsS --noproxy '*' -X POST http://127.0.0.1:8888/buckets/backups/";
    eventually("the bucket", || site.shell(host, create))?;
    let address = SocketAddr::new(site.address(host), 8333);
    eventually("the S3 port", || Ok(TcpStream::connect(address)?))?;
    Ok(json!({ "url": URL, "endpoint": format!("http://{address}") }))
}

/// Backs up while Redis takes writes, destroys all hosts, and expects every write from before the backup on new ones.
pub(crate) fn survive(site: &mut Site) -> Result<()> {
    let literals = CREDENTIALS.replace("AWS_", "--from-literal=AWS_");
    site.lab().kubectl(&format!("-n kube-system create secret generic windlass-backup-s3 {literals}"))?;
    let has_s3 = site.file["config"]["backup"]["s3"].is_object();
    let output = if has_s3 { String::new() } else { format!("--output {}", site.path("")) };

    let before = redis::writes(site)?;
    let archive =
        redis::write_during(site, || site.lab().wladm_on("cp1", &format!("backup --volumes {output}")))?;
    ensure!(archive.starts_with(URL) == has_s3 && archive.ends_with(".backup.age"), "{archive}");
    let after = redis::writes(site)?;

    destroy_hosts(site)?;
    restore(site, &archive)?;
    let restored = eventually("Redis", || redis::writes(site))?;
    println!("Redis had {before} writes before the backup and {after} after it, and has {restored} again");
    ensure!(before > 0 && (before..=after).contains(&restored), "writes were lost");
    Ok(())
}

fn destroy_hosts(site: &mut Site) -> Result<()> {
    for host in site.hosts() {
        site.lab().wladm(&format!("node wipe {host}"))?;
    }
    for host in site.hosts() {
        site.start(&host)?;
        expect(&site.shell(&host, "find /etc /var/lib -name windlass -o -name '*.aof'")?, "")?;
    }
    Ok(fs::remove_file(site.lab().kubeconfig())?)
}

fn restore(site: &mut Site, archive: &str) -> Result<()> {
    let mut source = format!("{archive} --identity {}", site.path("backup.key"));
    source.extend(
        site.file["config"]["backup"]["s3"]["endpoint"].as_str().map(|url| format!(" --s3-endpoint {url}")),
    );
    let wladm = format!("{CREDENTIALS} {}", binary("wladm").display());
    let printed = site.shell("cp1", &format!("{wladm} restore {source}"))?;
    let (_, restore_volumes) = printed.rsplit_once("  wladm ").context("no command restores the volumes")?;

    for worker in site.hosts().iter().filter(|name| name.starts_with("worker")) {
        let printed = site.lab().wladm_on("cp1", &format!("token create --node {worker}"))?;
        let mut join = printed.strip_prefix("wladm ").context("no join command")?.to_owned();
        for (field, flag) in [("dataDir", "data-dir"), ("snapshotter", "snapshotter")] {
            join.extend(
                site.host(worker).get(field).and_then(|value| Some(format!(" --{flag}={}", value.as_str()?))),
            );
        }
        site.lab().wladm_on(worker, &join)?;
    }
    redis::load_image(site, nat::HOST)?;
    println!("{}", site.shell("cp1", &format!("{wladm} {} --yes", restore_volumes.trim_end()))?);
    println!("{}", site.apply("--yes")?);
    site.ensure_ready()
}
