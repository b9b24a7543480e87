//! Revocation, rotation of the symmetric keys and support bundles: steps of the test in `certificates`, on cp1.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use client::kubeconfig::Kubeconfig;
use client::{Client, Config, ListOptions, Protocol, Target};
use futures_util::StreamExt;
use k8s_openapi::api::core::v1::Namespace;
use tokio::runtime::Runtime;
use windlass_tests::lab::{Lab, eventually, expect, rejected};

const PASSWORD: &str = "correct-horse";

/// `pod` is running, and has a shell.
pub(crate) fn a_revocation_ends_requests_and_streams(
    lab: &Lab,
    runtime: &Runtime,
    directory: &Path,
    pod: &str,
) -> Result<()> {
    let (path, namespaces, all) =
        (directory.join("alice.conf"), Target::of::<Namespace>(), ListOptions::default());
    let log_in = || {
        std::fs::write(&path, lab.wladm_on("cp1", "kubeconfig alice --group system:masters")?)?;
        let config = Kubeconfig::read(&path)?.config(None)?;
        let client = |protocol| Client::new(&Config { protocol, ..config.clone() });
        anyhow::Ok([client(Protocol::Rest)?, client(Protocol::Grpc)?])
    };
    let ensure_code = |clients: &[Client; 2], expected| {
        clients.iter().try_for_each(|client| {
            let code = runtime
                .block_on(client.list(&namespaces, &all))
                .map_or_else(|error| error.code(), |_| Some(200));
            ensure!(code == Some(expected), "got {code:?}, not {expected}");
            Ok(())
        })
    };
    let old = log_in()?;
    let watches = old.each_ref().map(|client| runtime.block_on(client.watch(&namespaces, &all)));
    let mut session = Command::new("kubectl")
        .env("KUBECONFIG", &path)
        .args(["exec", pod, "--", "sh", "-c", "echo open; sleep 3600"])
        .stdout(Stdio::piped())
        .spawn()?;
    let mut lines = BufReader::new(session.stdout.take().context("no pipe")?).lines();
    expect(&lines.next().context("exec failed")??, "open")?;

    rejected(lab.wladm_on("cp1", "certs revoke --user admin"), &["the cluster itself"])?;
    lab.wladm_on("cp1", "certs revoke --user alice")?;
    let new = log_in()?;
    ensure_code(&old, 401)?;
    ensure_code(&new, 200)?;
    for watch in watches {
        let end = watch?.all(async |event| event.is_ok());
        runtime.block_on(tokio::time::timeout(Duration::from_secs(120), end))?;
    }
    eventually("the end of exec", || session.try_wait()?.context("it still runs"))?;

    let revoke = format!("certs revoke --certificate {}", path.display());
    lab.wladm_on("cp1", &revoke)?;
    ensure_code(&new, 401)?;
    lab.wladm_on("cp1", &format!("{revoke} --undo"))?;
    ensure_code(&new, 200)?;
    ensure_code(&old, 401)
}

pub(crate) fn secrets_outlive_the_keys_that_encrypted_them(lab: &Lab) -> Result<()> {
    lab.kubectl(&format!("create secret generic old --from-literal=a={PASSWORD}"))?;
    for (key, file) in [("encryption", "encryption.yaml"), ("sealing", "sealing.key")] {
        let text = lab.wladm(&format!("exec cp1 -- cat /etc/windlass/pki/{file}"))?;
        let old = text.split('"').nth(1).unwrap_or(&text);
        lab.wladm_on("cp1", &format!("certs rotate-{key}-key"))?;
        lab.wladm_on("cp1", &format!("certs rotate-{key}-key --finish"))?;
        ensure!(
            !lab.wladm("exec cp1 -- grep -r . /etc/windlass/pki")?.contains(old),
            "the old {key} key is left"
        );
    }
    // An empty patch reads from the store, and not only from the cache.
    expect(&lab.kubectl("patch secret old -p {} -o go-template={{.data.a|base64decode}}")?, PASSWORD)
}

/// Needs the Secret of [`secrets_outlive_the_keys_that_encrypted_them`].
pub(crate) fn a_support_bundle_has_no_secret(lab: &Lab, directory: &Path) -> Result<()> {
    lab.kubectl(&format!("label node cp1 leak={PASSWORD}"))?;
    let path = directory.join("support.tar.gz");
    lab.wladm_on("cp1", &format!("support-bundle -o {}", path.display()))?;
    let text = String::from_utf8(Command::new("tar").arg("-xzOf").arg(path).output()?.stdout)?;
    for part in [r#""leak":"[REDACTED]""#, "kind: ClusterConfig", "installed the cluster's keys"] {
        ensure!(text.contains(part), "the bundle lacks {part}");
    }
    ensure!(!text.contains(PASSWORD) && !text.contains("PRIVATE KEY"));
    Ok(())
}
