//! The old and new values of a step, so that the user sees a typo or a stale file in the plan.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use wladm_host::cluster_file::ClusterFile;
use wladm_host::cluster_file::labels::NodeMetadata;
use wladm_host::config::ClusterConfig;
use wladm_host::node::settings::HostSettings;
use wladm_host::redaction::redact;
use wladm_host::text::comma_separated;

use super::step::Step;
use crate::model::observed::Observed;
use crate::model::{Change, spec};

/// Fields of the configuration in which a password may stand under any name.
const CONFIDENTIAL: [&str; 6] =
    ["registries", "proxy", "containerd", "extraFlags", "schedulerConfig", "acme"];

/// A line for each value that `step` sets.
pub(super) fn of(step: &Step<'_>, file: &ClusterFile, observed: &Observed) -> Vec<String> {
    let host = step.host;
    let member = observed.member(&host.name);
    let view = observed.cluster.as_ref();
    let node = view.and_then(|view| view.nodes.get(&host.name));
    let stored = view.map(|view| view.record.config.clone()).unwrap_or_default();
    let present = member.map(|member| member.settings.clone()).unwrap_or_default();

    let config = |from: &ClusterConfig, to: &ClusterConfig| changes("", &json!(from), &json!(to));
    let settings = |part: fn(&HostSettings) -> Value| changes("", &part(&present), &part(&host.settings()));
    let mut machine = vec![format!("ssh: {}", host.destination())];
    let addresses = member.map_or_else(|| host.addresses().collect(), |member| member.addresses.clone());
    machine.extend((!addresses.is_empty()).then(|| format!("address: {}", comma_separated(addresses))));

    match step.change {
        Change::Init => {
            [machine, settings(storage), settings(runtime), config(&stored, &file.config)].concat()
        }
        Change::Join | Change::Rejoin => [machine, settings(storage), settings(runtime)].concat(),
        Change::StartOver | Change::Reset | Change::Promote | Change::Demote => machine,
        Change::Configure(_) => {
            let wanted = spec::config_before_joins(file, observed);
            let mut lines = config(&stored, &wanted);
            if wanted.release() > stored.release() {
                lines.push(format!(
                    "Takes a backup, and raises Kubernetes to {}. This is FINAL.",
                    wanted.release()
                ));
            }
            lines
        }
        Change::MoveIngress => {
            config(&spec::config_before_joins(file, observed), &spec::config(file, observed))
        }
        Change::MoveData => settings(storage),
        Change::Converge => settings(runtime),
        Change::Label => {
            let applied = node.map(|node| node.applied.clone()).unwrap_or_default();
            changes("", &metadata(&applied), &metadata(&host.metadata()))
        }
        Change::Forget | Change::Remove => {
            Vec::from_iter(node.map(|node| format!("address: {}", node.address)))
        }
        Change::Start | Change::Resume | Change::Readmit | Change::Upgrade => Vec::new(),
    }
}

fn storage(settings: &HostSettings) -> Value {
    json!({ "dataDir": settings.data_dir, "snapshotter": settings.snapshotter })
}

fn runtime(settings: &HostSettings) -> Value {
    json!({ "defaultRuntime": settings.default_runtime })
}

fn metadata(metadata: &NodeMetadata) -> Value {
    json!({ "labels": metadata.labels, "taints": Vec::from_iter(metadata.taints.iter().map(ToString::to_string)) })
}

fn changes(path: &str, from: &Value, to: &Value) -> Vec<String> {
    if from == to {
        return Vec::new();
    }

    let fields =
        BTreeSet::from_iter([from, to].into_iter().filter_map(Value::as_object).flat_map(|map| map.keys()));
    if !fields.is_empty() {
        let separator = if path.is_empty() { "" } else { "." };
        let of_field = |name: &String| changes(&format!("{path}{separator}{name}"), &from[name], &to[name]);
        return fields.into_iter().flat_map(of_field).collect();
    }

    let is_confidential = path.split('.').next().is_some_and(|field| CONFIDENTIAL.contains(&field));
    let show = |value: &Value| match value {
        Value::Null => "(not set)".to_owned(),
        _ if is_confidential => "(hidden)".to_owned(),
        _ => redact(&value.to_string()).trim_end().to_owned(),
    };
    vec![format!("{path}: {} -> {}", show(from), show(to))]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_values_are_shown_and_passwords_are_not() {
        let from = json!({ "name": "a", "virtualIP": "192.0.2.1", "backup": { "keep": 9 } });
        let to = json!({ "name": "a", "backup": { "keep": 1 }, "registries": { "r": { "password": "x" } } });

        assert_eq!(
            changes("", &from, &to),
            [
                "backup.keep: 9 -> 1",
                "registries.r.password: (not set) -> (hidden)",
                r#"virtualIP: "192.0.2.1" -> (not set)"#
            ]
        );
    }
}
