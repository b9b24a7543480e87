//! Clients that people use, on an API server without nodes: kubectl, and the official one for Python.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use windlass_tests::lab::eventually;
use windlass_tests::script::play;
use windlass_tests::server::{ApiServer, Store};

fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("clients")
}

/// `WINDLASS_RECORD=KUBECONFIG` records the files again, from a fresh server.
#[test]
fn kubectl_prints_what_it_does_with_the_reference() -> Result<()> {
    let server = ApiServer::start(Store::Windlass)?;
    play(&directory().join("kubectl.txt"), &server.kubeconfig()?)
}

/// The CRDs of well-known operators embed pod templates and are larger than an annotation may be.
#[test]
fn large_crds_work_as_with_the_reference() -> Result<()> {
    let server = ApiServer::start(Store::Windlass)?;
    play(&directory().join("large.txt"), &server.kubeconfig()?)
}

/// `WINDLASS_TEST_PYTHON` is a Python that has the package `kubernetes`.
#[test]
fn the_client_for_python_works() -> Result<()> {
    let server = ApiServer::start(Store::Windlass)?;
    let kubeconfig = server.kubeconfig()?;
    let run = |executable: &str, arguments: &[&str]| {
        let output = Command::new(executable)
            .args(arguments)
            .current_dir(directory())
            .env("KUBECONFIG", &kubeconfig)
            .output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    };
    run("kubectl", &["apply", "-f", "widgets.yaml"])?;
    eventually("the custom kind", || run("kubectl", &["get", "widgets"]))?;
    let python = std::env::var("WINDLASS_TEST_PYTHON").unwrap_or_else(|_| "python3".to_owned());
    run(&python, &["client.py", &kubeconfig.display().to_string()])
}
