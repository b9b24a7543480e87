//! What a token and a worker may do, and `profile: hardened`: steps of the test in `setup`, on cp1 and worker1.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use rcgen::{CertificateParams, DnType, KeyPair};
use serde_json::json;
use windlass_tests::lab::{Lab, binary, eventually, expect};

use crate::{config, join_command, rejected};

const TOKEN: [&str; 2] = ["--as=system:bootstrap:abcdef", "--as-group=system:bootstrappers:windlass"];
const CLIENT: &str = "kubernetes.io/kube-apiserver-client-kubelet";
const SERVING: &str = "kubernetes.io/kubelet-serving";
const HARDENED: &str = "profile: hardened\nregistries: {registry.invalid: {username: u, password: hunter2}}
extraFlags: {apiserver: ['--enable-admission-plugins=NodeRestriction,LimitPodHardAntiAffinityTopology']}";

/// Submits a CSR for `node` as `user`, and returns the agent's decision as `TYPE:MESSAGE`.
fn decision(lab: &Lab, user: [&str; 2], node: &str, key: &KeyPair, names: &[&str]) -> Result<String> {
    let mut params = CertificateParams::new(names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>())?;
    params.distinguished_name.push(DnType::CommonName, format!("system:node:{node}"));
    params.distinguished_name.push(DnType::OrganizationName, "system:nodes");
    let (signer, usage) = if names.is_empty() { (CLIENT, "client auth") } else { (SERVING, "server auth") };
    let request = json!({
        "apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest",
        "metadata": { "generateName": "guards-" },
        "spec": {
            "request": ByteString(params.serialize_request(key)?.pem()?.into()),
            "signerName": signer, "usages": ["digital signature", usage],
        },
    });
    let create = [&user[..], &["create", "--validate=false", "-o=name", "-f=-"]].concat();
    let name = lab.kubectl_with(&create, &request.to_string())?;
    eventually("a decision on the CSR", || {
        let query = "jsonpath={.status.conditions[*].type}:{.status.conditions[*].message}";
        let decision = lab.kubectl(&format!("get {name} -o {query}"))?;
        ensure!(decision != ":");
        Ok(decision)
    })
}

fn ensure_denied(decision: Result<String>, why: &str) -> Result<()> {
    let decision = decision?;
    ensure!(decision.starts_with("Denied:") && decision.contains(why), "not denied for {why:?}: {decision}");
    Ok(())
}

/// `join` is the command by which worker1 has joined.
pub(crate) fn a_token_reaches_no_other_node(lab: &Lab, join: &str) -> Result<()> {
    let (key, other) = (KeyPair::generate()?, KeyPair::generate()?);
    for (node, why) in
        [("cp1", "control plane"), ("worker1", "--node worker1"), ("*.default.svc", "DNS name")]
    {
        ensure_denied(decision(lab, TOKEN, node, &key, &[]), why)?;
    }
    // A name is taken before its Node exists, and until an administrator frees it.
    let is_approved =
        |key| decision(lab, TOKEN, "new", key, &[]).map(|decision| decision.starts_with("Approved:"));
    ensure!(is_approved(&key)? && !is_approved(&other)? && is_approved(&key)?);
    lab.wladm_on("cp1", "node remove new")?;
    ensure!(is_approved(&other)?);

    // A host without its certificate proves its name by its key; without the key it needs a token of its own.
    lab.wladm("exec worker1 -- rm /etc/windlass/pki/kubelet-client.crt")?;
    lab.wladm_on("worker1", join)?;
    lab.wladm("exec worker1 -- rm /etc/windlass/pki/kubelet-client.key")?;
    rejected(lab.wladm_on("worker1", join), &["wladm token create --node worker1"])?;
    let foreign = join_command(lab, "cp1", "--node worker2")?.replace("--name worker2", "");
    rejected(lab.wladm_on("worker1", &foreign), &["made for another node"])?;
    rejected(join_command(lab, "cp1", "--node cp1"), &["control plane"])?;
    lab.wladm_on("worker1", &join_command(lab, "cp1", "--node worker1")?).map(drop)
}

pub(crate) fn a_worker_reaches_no_other_node(lab: &Lab) -> Result<()> {
    let key = KeyPair::generate()?;
    for (node, name, why) in [
        ("Kubernetes.default.svc", "Kubernetes.default.svc", "lower-case"),
        ("hook.default.svc", "hook.default.svc", "reserved"),
        ("stranger", "::ffff:10.234.0.21", "belongs to the node worker1"),
        ("worker1", "10.234.0.11", "control plane"),
        ("worker1", "10.234.0.99", "has the address 10.234.0.21"),
    ] {
        let user = format!("--as=system:node:{node}");
        ensure_denied(decision(lab, [&user, "--as-group=system:nodes"], node, &key, &[name]), why)?;
    }
    // An address of worker1 that no Node reports and no certificate has.
    lab.wladm("exec worker1 -- ip address add 10.234.0.98/32 dev lo")?;
    let stranger = ["--as=system:node:stranger", "--as-group=system:nodes"];
    ensure_denied(decision(lab, stranger, "stranger", &key, &["10.234.0.98"]), "has not proved")?;
    lab.wladm("exec worker1 -- ip address del 10.234.0.98/32 dev lo")?;
    let can_i = "auth can-i update lease/windlass-upgrade -n kube-system --as=system:kube-proxy";
    let response = lab.try_kubectl(&can_i.split(' ').collect::<Vec<_>>(), "")?;
    expect(String::from_utf8(response.stdout)?.trim(), "no")
}

pub(crate) fn a_running_cluster_changes_its_profile(lab: &Lab, directory: &Path) -> Result<()> {
    let apply = |fields: &str| lab.wladm_on("cp1", &format!("config apply {}", config(directory, fields)?));
    apply(HARDENED)?;
    ensure_hardened(lab)?;
    // The controllers work under their own service accounts. The worker has joined anew and lacks the image.
    lab.kubectl("cordon worker1")?;
    lab.kubectl("rollout restart deployment/web")?;
    lab.kubectl("rollout status deployment/web --timeout=180s")?;
    lab.kubectl("uncordon worker1")?;
    let pod = lab.kubectl("get pods --sort-by=.metadata.creationTimestamp -o name")?;
    let newest = pod.lines().last().context("no pod")?;
    ensure!(lab.kubectl(&format!("logs {newest}")).is_ok(), "the API server does not reach the kubelet");
    apply("")?;
    ensure!(as_admin(lab, "auth whoami")?.contains("system:masters"));
    Ok(())
}

/// Creates a cluster with `profile: hardened` and `fields`, and checks it. Both hosts must be empty.
pub(crate) fn a_new_cluster_is_hardened(lab: &Lab, directory: &Path, fields: &str) -> Result<()> {
    lab.wladm_on("cp1", &format!("init --config {}", config(directory, &format!("{HARDENED}\n{fields}"))?))?;
    lab.set_kubeconfig(&lab.wladm_on("cp1", "kubeconfig admin --group windlass:cluster-admins")?)?;
    ensure_hardened(lab)?;
    let read = |secret: &str| {
        lab.kubectl(&format!("{} -n kube-system get secret {secret} -o json", TOKEN.join(" ")))
    };
    rejected(read("windlass-cluster"), &["forbidden"])?;
    let copy: Secret = serde_json::from_str(&read("windlass-join")?)?;
    let copy = copy.data.unwrap_or_default().remove("cluster.json").context("no record")?.0;
    ensure!(!String::from_utf8(copy)?.contains("hunter2"), "a token reads the registry's password");
    // `fields` make it an ingress node.
    rejected(
        lab.wladm_on("worker1", &join_command(lab, "cp1", "")?),
        &["wladm token create --node worker1"],
    )?;
    lab.wladm_on("worker1", &join_command(lab, "cp1", "--node worker1")?)?;
    lab.wladm("exec worker1 -- grep -q hunter2 /etc/windlass/containerd.toml").map(drop)
}

fn as_admin(lab: &Lab, arguments: &str) -> Result<String> {
    let wlctl = binary("wlctl");
    lab.wladm(&format!("exec cp1 -- {} --kubeconfig /etc/windlass/admin.conf {arguments}", wlctl.display()))
}

fn ensure_hardened(lab: &Lab) -> Result<()> {
    let admin = eventually("the administrator's identity", || as_admin(lab, "auth whoami"))?;
    ensure!(admin.contains("windlass:cluster-admins") && !admin.contains("system:masters"), "{admin}");
    as_admin(lab, "get secrets -A")?;
    // Without its group, whose binding an administrator may delete.
    lab.kubectl("auth can-i create nodes --subresource=proxy --as kube-apiserver-kubelet-client")?;
    let privileged = |namespace: &str| {
        eventually("the service account", || {
            lab.kubectl(&format!("-n {namespace} get serviceaccount default"))
        })?;
        lab.kubectl(&format!("-n {namespace} run p --image=none --privileged --dry-run=server"))
    };
    rejected(privileged("default"), &["violates PodSecurity \"baseline"])?;
    privileged("kube-system")?;
    let service = "{apiVersion: v1, kind: Service, metadata: {name: external}, spec: {ports: [{port: 81}], externalIPs: [192.0.2.1]}}";
    rejected(lab.apply("default", service), &["external IPs"])?;
    let log = "/var/log/windlass/audit/audit.log";
    eventually("the audit log", || lab.wladm(&format!("exec cp1 -- grep -q cluster-admin {log}")))?;
    eventually("a controller's own identity", || {
        lab.wladm(&format!("exec cp1 -- grep -q \"username\":\"system:serviceaccount:kube-system: {log}"))
    })?;
    let kubelet = &lab.kubectl("get --raw /api/v1/nodes/cp1/proxy/configz")?;
    let kubelet = &serde_json::from_str::<serde_json::Value>(kubelet)?["kubeletconfig"];
    ensure!(kubelet["seccompDefault"] == true && kubelet["podPidsLimit"] == 4096, "{kubelet}");
    Ok(())
}
