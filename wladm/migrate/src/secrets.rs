//! The Secrets that must be in the new cluster before its charts and operators, which would otherwise generate others.

use std::collections::{BTreeMap, BTreeSet};

use process::terminal::word;
use serde_json::Value;

use super::Old;
use super::inventory::Inventory;
use super::metadata::Metadata;
use super::report::{Report, list};

pub(crate) fn describe(inventory: &Inventory, old: &Old, report: &mut Report) {
    let mut unowned: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    let mut owned: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    let mut tokens = Vec::new();
    for secret in inventory.all("Secret").iter().filter(|secret| !is_of_old_cluster(secret)) {
        let label = secret.key();
        match secret.owner() {
            _ if !secret.annotation("kubernetes.io/service-account.name").is_empty() => tokens.push(label),
            Some(kind) => owned.entry(kind).or_default().push(label),
            None => unowned.entry(secret.namespace()).or_default().push(secret.name()),
        }
    }

    let step = |(namespace, names): (&&str, &Vec<&str>)| {
        let names = Vec::from_iter(names.iter().map(|name| word(name)));
        format!("secrets {} {}", word(namespace), names.join(" "))
    };
    let mut steps = Vec::from_iter(unowned.iter().map(step));
    if inventory.lacks("secrets") {
        steps.push("fail 'NOT COPIED: the plan could not list the Secrets.'".to_owned());
    }
    let parts = [include_str!("scripts/transfer.sh"), include_str!("scripts/secrets.sh")];
    report.script("copy-secrets.sh", &parts, old, steps);

    let text = "`copy-secrets.sh` copies these. Run it before you install anything. They include sealing keys, \
                credentials for Git, certificates, and the passwords that a chart would generate anew.";
    let lines = unowned.iter().map(|(namespace, names)| format!("{namespace}: {}", list(names)));
    report.section("Secrets to move first", text, lines);

    let text = "A controller makes these from their owners, once it runs with its own keys. \
                If it has generated a password that a database holds, add that Secret to its namespace's line in `copy-secrets.sh`.";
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

    let is_of_k3s = |record: &Value| {
        let chart = inventory.get("HelmChart.helm.cattle.io", record.namespace(), record.label("name"));
        chart.is_some_and(Metadata::is_bundled)
    };
    let records =
        inventory.all("Secret").iter().filter(|secret| secret.label("owner") == "helm" && !is_of_k3s(secret));
    let releases =
        BTreeSet::from_iter(records.map(|record| format!("{}/{}", record.namespace(), record.label("name"))));
    let text = "Install each again under its name, and it adopts the copied Secrets and claims. Its history does not move.";
    report.section("Helm releases", text, releases);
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
