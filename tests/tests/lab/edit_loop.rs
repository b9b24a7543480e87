//! What a developer gets from a lab: images, the registry, a published port, a volume, and each node's usage.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use windlass_tests::lab::{Lab, binary, eventually, expect};
use windlass_tests::namespace::Namespace;

/// Runs a script in `directory`, where buildah keeps its images.
fn shell(directory: &Path, script: &str) -> Result<String> {
    let prelude = r#"unset SUDO_UID; export CONTAINERS_STORAGE_CONF=$PWD/storage.conf DOCKER_HOST=unix://$PWD/none
        printf '[storage]\ndriver="vfs"\ngraphroot="%s/images"\nrunroot="%s/run"\n' $PWD $PWD >storage.conf"#;
    let mut command = Command::new("sh");
    command.args(["-ec", &format!("{prelude}\n{script}")]).env("WLADM", binary("wladm"));
    let output = command.current_dir(directory).output()?;
    ensure!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

#[test]
fn each_edit_reaches_localhost_and_a_load_copies_only_the_new_layer() -> Result<()> {
    let ns = Namespace::new(Lab::open()?, "edit-loop")?;
    let directory = tempfile::tempdir()?;
    let run = |script: &str| shell(directory.path(), script);
    let hosting = ns.lab.get("-n kube-public configmap local-registry-hosting")?;
    let hosting =
        hosting["data"]["localRegistryHosting.v1"].as_str().context("no localRegistryHosting.v1")?;
    let hosting: serde_json::Value = serde_yaml::from_str(hosting)?;
    let pushed = format!("{}/hello:4", hosting["host"].as_str().context("no host")?);
    run(&format!(
        "install -Dt app {}/../deploy/example/hello/* $(command -v busybox)",
        env!("CARGO_MANIFEST_DIR")
    ))?;
    for (image, copy, unit) in [
        ("hello:1", "$WLADM lab image load $I", "MB"),
        ("hello:2", "$WLADM lab image load $I", "kB"),
        ("hello:3", "buildah push $I docker-archive:3.tar:$I; gzip <3.tar | $WLADM lab image load -", "kB"),
        (&pushed, "buildah push --tls-verify=false $I", ""),
    ] {
        let printed =
            run(&format!("I={image}; echo $I >app/index.html; buildah build -q --layers -t $I app; {copy}"))?;
        ensure!(unit.is_empty() || printed.matches(&format!("{unit} copied")).count() == 3, "{printed}");
        ns.lab.apply(&ns.name, &run(&format!("sed 's|image: .*|image: {image}|' app/hello.yaml"))?)?;
        eventually(image, || {
            expect(&run("curl -sS -m 20 --noproxy '*' http://hello.localhost:18212/")?, image)
        })?;
    }
    Ok(())
}

#[test]
fn a_host_path_reaches_a_read_only_volume() -> Result<()> {
    let ns = Namespace::new(Lab::open()?, "lab-volume")?;
    ns.mounting("reader", "", "hostPath: {path: /var/lib/example, type: Directory}")?;
    ns.ready("reader")?;
    let page = include_str!("../../../deploy/example/hello/index.html");
    expect(&ns.shell("reader", "cat /v/hello/index.html; ! touch /v/hello/index.html")?, page.trim())
}

#[test]
fn a_node_reports_the_cpu_time_of_its_own_cgroup() -> Result<()> {
    let lab = Lab::open()?;
    let microseconds = || -> Result<u64> {
        let read = |file: &str| lab.wladm(&format!("exec worker1 -- cat /sys/fs/cgroup/{file}"));
        match read("cpuacct/cpuacct.usage") {
            Ok(nanoseconds) => Ok(nanoseconds.parse::<u64>()? / 1000),
            Err(_) => Ok(read("cpu.stat")?.split_whitespace().nth(1).context("no usage_usec")?.parse()?),
        }
    };
    let summary: serde_json::Value =
        lab.kubectl("get --raw /api/v1/nodes/worker1/proxy/stats/summary")?.parse()?;
    let reported = summary["node"]["cpu"]["usageCoreNanoSeconds"].as_u64().context("no CPU time")? / 1000;
    ensure!((1..=microseconds()?).contains(&reported), "{}", summary["node"]);
    Ok(())
}
