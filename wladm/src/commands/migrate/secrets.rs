//! The Secrets that must be in the new cluster before its charts and operators, which would otherwise generate others.

use std::collections::BTreeMap;

use process::terminal::{built, words};
use serde_json::Value;

use super::inventory::{Inventory, Metadata};
use super::report::Report;

pub(super) fn describe(inventory: &Inventory, old: &str, report: &mut Report) {
    let mut unowned: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    let mut owned: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    let mut tokens = Vec::new();
    for secret in inventory.all("Secret").iter().filter(|secret| !is_of_old_cluster(secret)) {
        let label = format!("{}/{}", secret.namespace(), secret.name());
        match secret.owner() {
            _ if !secret.annotation("kubernetes.io/service-account.name").is_empty() => tokens.push(label),
            Some(kind) => owned.entry(kind).or_default().push(label),
            None => unowned.entry(secret.namespace()).or_default().push(secret.name()),
        }
    }

    let copy = |(namespace, names): (&str, Vec<&str>)| {
        command!("{} -n {} get secrets {} -o yaml | kubectl create -f -", built(old), namespace, words(names))
    };
    let text = "Copy these before you install anything. They include sealing keys, credentials for Git, certificates, \
                and the passwords that a chart would generate anew.";
    report.script("copy-secrets.sh", "Secrets to move first", text, unowned.into_iter().map(copy).collect());

    let text = "A controller makes these from their owners, once it runs with its own keys. \
                If it has generated a password that a database holds, copy that Secret first, without its `ownerReferences`.";
    report.section(
        "Secrets of controllers",
        text,
        owned.into_iter().map(|(kind, names)| format!("{kind}: {}", names.join(", "))),
    );
    report.section(
        "Tokens of ServiceAccounts",
        "The new cluster signs new ones. Give them to whatever uses these from outside.",
        tokens,
    );
}

/// The old cluster's own credentials, and Helm's records of what is installed there.
fn is_of_old_cluster(secret: &Value) -> bool {
    let name = secret.name();
    let is_internal = name == "k3s-serving"
        || name.ends_with(".node-password.k3s")
        || ["bootstrap-token-", "chart-values-", "kubeadm-certs", "windlass-"]
            .iter()
            .any(|start| name.starts_with(start));
    secret.label("owner") == "helm" || secret.namespace() == "kube-system" && is_internal
}
