//! Compares the old kubelets' effective settings with ours, which reads them with the code of its own `--config`.

use std::collections::{BTreeMap, BTreeSet};

use api::json::JsonExt;
use kubelet_config::{WORKLOAD_FLAGS, config_file};
use serde_json::{Value, json};

use super::inventory::Inventory;
use super::metadata::Metadata;
use super::report::{Report, list};
use super::settings::{self, Settings};

const SHUTDOWN: &str = "shutdown-grace-period";
const CRITICAL_SHUTDOWN: &str = "shutdown-grace-period-critical-pods";

/// What the old kubelets have.
#[derive(Default)]
struct Survey {
    /// The values of our flags, by node.
    nodes: BTreeMap<String, BTreeMap<String, String>>,
    /// What our kubelet says about the fields that it does not honour.
    unsupported: BTreeSet<String>,
    /// The names of the other flags and feature gates that were set.
    others: BTreeSet<String>,
}

/// The flags with which the new kubelets treat pods as the old ones did.
pub(crate) fn flags(inventory: &Inventory, settings: &Settings, report: &mut Report) -> Vec<String> {
    let mut survey = Survey::default();
    let mut silent = Vec::new();
    for node in inventory.all("Node") {
        match inventory.kubelets.get(node.name()) {
            Some(config) => survey.add(node, config),
            None => {
                silent.push(node.name());
                survey.add(node, &assumed(inventory, settings));
            }
        }
    }

    let mut carried = BTreeMap::new();
    let mut lines = Vec::new();
    for &(flag, ours) in WORKLOAD_FLAGS {
        let mut by_value: BTreeMap<String, Vec<&String>> = BTreeMap::new();
        for (node, values) in &survey.nodes {
            by_value.entry(canonical(values.get(flag).map_or(ours, String::as_str))).or_default().push(node);
        }

        let new = match flag {
            SHUTDOWN | CRITICAL_SHUTDOWN => "own period".to_owned(),
            _ => format!("{ours:?}"),
        };
        if by_value.len() > 1 {
            let values = by_value.iter().map(|(value, nodes)| format!("{value:?} on {}", list(nodes)));
            let values = Vec::from_iter(values).join("; ");
            lines.push(format!(
                "--{flag} was {values}. All hosts get Windlass's {new}, unless you add a value."
            ));
        } else if let Some((value, _)) = by_value.pop_first().filter(|(value, _)| *value != canonical(ours)) {
            lines.push(format!("--{flag} stays {value:?}, in place of Windlass's {new}."));
            carried.insert(flag, value);
        } else if flag == SHUTDOWN {
            lines.push(
                "A host that shuts down now stops its pods first, which the old kubelets did not.".to_owned(),
            );
        }
    }
    // wladm's own period for critical pods could exceed the whole.
    if carried.contains_key(SHUTDOWN) {
        carried.entry(CRITICAL_SHUTDOWN).or_insert("0".to_owned());
    }

    if !survey.others.is_empty() {
        lines.push(format!("These are not carried over: {}.", list(&survey.others)));
    }
    lines.extend(survey.unsupported.iter().map(|text| format!("{text:.300}.")));
    if !silent.is_empty() {
        lines.push(format!(
            "The settings of {} could not be read. The plan assumes the defaults and flags that the cluster records.",
            list(silent)
        ));
    }
    report.section(
        "The kubelet",
        "`extraFlags.kubelet` keeps the settings on which all old nodes agree.",
        lines,
    );
    carried.into_iter().map(|(flag, value)| format!("--{flag}={value}")).collect()
}

impl Survey {
    fn add(&mut self, node: &Value, config: &Value) {
        let mut values = BTreeMap::new();
        // One at a time, since the first error ends a translation.
        for (field, value) in
            config.members().filter(|(field, _)| !matches!(field.as_str(), "apiVersion" | "kind"))
        {
            match config_file::translate(&json!({field: value})) {
                Ok(translation) => {
                    self.unsupported.extend(translation.warnings);
                    let flags = translation.flags.into_iter();
                    values.extend(flags.filter_map(|flag| Some((flag.name.to_owned(), flag.value.ok()?))));
                }
                Err(error) => self.unsupported.extend([error]),
            }
        }
        self.others
            .extend(config["featureGates"].members().map(|(gate, _)| format!("the feature gate {gate}")));

        // Flags override the files, so they agree with the effective settings too.
        for (flag, argument) in settings::arguments(node).unwrap_or_default() {
            let (name, value) = match flag.as_str() {
                "kubelet-arg" => argument.split_once('=').unwrap_or((argument.as_str(), "true")),
                "protect-kernel-defaults" => (flag.as_str(), argument.as_str()),
                _ => continue,
            };
            let name = name.trim_start_matches('-');
            if WORKLOAD_FLAGS.iter().any(|(known, _)| *known == name) {
                values.insert(name.to_owned(), value.to_owned());
            } else {
                self.others.insert(format!("--{name}"));
            }
        }
        self.nodes.insert(node.name().to_owned(), values);
    }
}

/// The configuration that k3s or kubeadm gives each kubelet.
fn assumed(inventory: &Inventory, settings: &Settings) -> Value {
    if !settings.is_k3s {
        let map = inventory.get("ConfigMap", "kube-system", "kubelet-config");
        return map
            .and_then(|map| api::yaml::from_str(map["data"]["kubelet"].str()).ok())
            .unwrap_or_default();
    }

    let mut config = json!({
        "evictionHard": {"imagefs.available": "5%", "nodefs.available": "5%"},
        "evictionMinimumReclaim": {"imagefs.available": "10%", "nodefs.available": "10%"},
    });
    if !settings.disables("servicelb") {
        config["allowedUnsafeSysctls"] = json!(["net.ipv4.ip_forward", "net.ipv6.conf.all.forwarding"]);
    }
    config
}

/// One spelling for equal durations, and for lists in any order.
fn canonical(value: &str) -> String {
    match process::flags::duration(value) {
        Ok(time) if value.ends_with(['s', 'm', 'h']) && time.is_zero() => "0".to_owned(),
        Ok(time) if value.ends_with(['s', 'm', 'h']) => format!("{}s", time.as_secs_f64()),
        _ => Vec::from_iter(BTreeSet::from_iter(value.split(','))).join(","),
    }
}
