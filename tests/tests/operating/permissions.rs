//! Permissions in one namespace reach no further, whatever path a request takes.

use std::io::Write;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use windlass_tests::lab::eventually;
use windlass_tests::server::{ApiServer, Store};

/// Alice may read everything in the namespace `default`.
const READER: &str = r#"
{apiVersion: rbac.authorization.k8s.io/v1, kind: Role, metadata: {name: reader},
 rules: [{apiGroups: ["*"], resources: ["*"], verbs: [get, list, watch]}]}
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding, metadata: {name: reader},
 roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: reader},
 subjects: [{apiGroup: rbac.authorization.k8s.io, kind: User, name: alice}]}
"#;

/// Paths that alice may not read, each with a part of the error message.
const ATTEMPTS: &[(&str, &str)] = &[
    ("/api/v1/watch/namespaces/default/pods/p/exec?command=sh", "could not find the requested resource"),
    // kube-apiserver rejects it too, with a message that gives no reason.
    ("/api/v1/namespaces/default/pods//exec?fieldSelector=metadata.name=p&command=sh", ""),
    ("/api/v1/namespaces/default/nodes", "could not find the requested resource"),
    ("/api/v1/namespaces/default/nodes/n/proxy/pods", "could not find the requested resource"),
    ("/api/v1/namespaces/default/namespaces/kube-system", "could not find the requested resource"),
    ("/api/v1/namespaces/kube-system", "cannot get resource \"namespaces\""),
];

fn kubectl(server: &ApiServer, token: &str, arguments: &[&str], input: &str) -> Result<String> {
    let mut child = Command::new("kubectl")
        .env("KUBECONFIG", "/dev/null")
        .args(["--server", &server.url, "--token", token, "--insecure-skip-tls-verify"])
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    child.stdin.take().context("standard input is a pipe")?.write_all(input.as_bytes())?;
    let output = child.wait_with_output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[test]
fn readers_of_a_namespace_only_read_there() -> Result<()> {
    let server = ApiServer::start(Store::Windlass)?;
    kubectl(&server, "admin-token", &["create", "-f", "-"], &format!("---{READER}"))?;
    eventually("alice's permissions", || {
        kubectl(&server, "alice-token", &["get", "--raw", "/api/v1/namespaces/default/pods"], "")
    })?;
    for (path, rejection) in ATTEMPTS {
        // kubectl would normalize the path first.
        let response = Command::new("curl")
            .args(["--silent", "--insecure", "--path-as-is", "--header", "Authorization: Bearer alice-token"])
            .arg(format!("{}{path}", server.url))
            .output()?;
        let response: serde_json::Value = serde_json::from_slice(&response.stdout)?;
        let why = response["message"].as_str().unwrap_or_default();
        ensure!(response["status"] == "Failure" && why.contains(rejection), "{path} returned {response}");
    }
    Ok(())
}
