//! Warnings for Pods and pod templates (upstream's `GetWarningsForPod`).

use std::collections::{BTreeSet, HashMap};

use serde_json::Value;

use super::super::field::FieldCursor;
use super::super::formats::label_value;
use super::{
    MAX_WARNINGS, Warnings, add, deprecated_label, warn, warn_claim_spec, warn_fractional, warn_ip,
    warn_label_keys, warn_sources,
};
use crate::app_armor::{self, PREFIX as APP_ARMOR};
use crate::json::JsonExt;
use crate::validation::profiles::{SECCOMP_CONTAINER, SECCOMP_POD};

const ANNOTATIONS: &[(&str, &str)] = &[
    (
        "scheduler.alpha.kubernetes.io/critical-pod",
        "non-functional in v1.16+; use the \"priorityClassName\" field instead",
    ),
    ("security.alpha.kubernetes.io/sysctls", "non-functional in v1.11+; use the \"sysctls\" field instead"),
    (
        "security.alpha.kubernetes.io/unsafe-sysctls",
        "non-functional in v1.11+; use the \"sysctls\" field instead",
    ),
];
const SECCOMP: &str = "non-functional in v1.27+; use the \"seccompProfile\" field instead";
const NO_SELECTOR: &str = "a null labelSelector results in matching no pod";
const LISTS: [&str; 3] = ["initContainers", "containers", "ephemeralContainers"];

pub(super) fn warn_pod(pod: &FieldCursor, is_template: bool, warnings: &mut Warnings) {
    let (spec, annotations) = (pod.field("spec"), pod.field("metadata.annotations"));
    warn_scheduling(&spec, warnings);
    for (key, msg) in ANNOTATIONS.iter().filter(|(key, _)| annotations.key(key).is_set()) {
        warn(&annotations.key(key), msg, warnings);
    }
    for volume in spec.field("volumes").items() {
        warn_sources(&volume, &[], warnings);
        warn_claim_spec(&volume.field("ephemeral.volumeClaimTemplate.spec"), warnings);
    }
    spec.field("volumes").items().for_each(|volume| warn_overlaps(volume.value, warnings));
    warn_duplicates(&spec, warnings);
    for resource in ["memory", "ephemeral-storage"] {
        warn_fractional(&spec.field("overhead").key(resource), warnings);
    }
    if !spec.field("securityContext.seccompProfile").is_set() && annotations.key(SECCOMP_POD).is_set() {
        warn(&annotations.key(SECCOMP_POD), SECCOMP, warnings);
    }
    let pod_profile = spec.value["securityContext"]["appArmorProfile"].clone();
    for list in LISTS {
        for container in spec.field(list).items() {
            warn_container(&container, &annotations, is_template, &pod_profile, warnings);
        }
    }
    warn_ports(&spec, warnings);
    let grace = spec.field("terminationGracePeriodSeconds");
    if grace.int() < 0 {
        warn(&grace, "must be >= 0; negative values are invalid and will be treated as 1", warnings);
    }
    warn_affinity(&spec, warnings);
    spec.field("dnsConfig.nameservers").items().for_each(|server| warn_ip(&server, warnings));
    spec.field("hostAliases").items().for_each(|alias| warn_ip(&alias.field("ip"), warnings));
}

fn warn_scheduling(spec: &FieldCursor, warnings: &mut Warnings) {
    for (key, cursor) in spec.field("nodeSelector").entries() {
        if let Some(msg) = deprecated_label(key) {
            warn(&cursor, msg, warnings);
        }
    }
    let affinity = spec.field("affinity.nodeAffinity");
    for term in affinity.field("requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms").items() {
        warn_label_keys(&term, warnings);
    }
    for preferred in affinity.field("preferredDuringSchedulingIgnoredDuringExecution").items() {
        let term = preferred.field("preference");
        warn_label_keys(&term, warnings);
        for expression in term.field("matchExpressions").items() {
            for value in expression.field("values").items() {
                for msg in label_value(value.str()) {
                    warn(&value, &format!("{} is invalid, {msg}", value.str()), warnings);
                }
            }
        }
    }
    for constraint in spec.field("topologySpreadConstraints").items() {
        let key = constraint.field("topologyKey");
        if let Some(msg) = deprecated_label(key.str()) {
            warn(&key, &format!("{} is {msg}", key.str()), warnings);
        }
        if !constraint.field("labelSelector").is_set() {
            warn(&constraint.field("labelSelector"), NO_SELECTOR, warnings);
        }
    }
}

fn warn_affinity(spec: &FieldCursor, warnings: &mut Warnings) {
    for kind in ["podAffinity", "podAntiAffinity"] {
        let affinity = spec.field("affinity");
        let affinity = affinity.field(kind);
        for (list, selector) in [
            ("requiredDuringSchedulingIgnoredDuringExecution", "labelSelector"),
            ("preferredDuringSchedulingIgnoredDuringExecution", "podAffinityTerm.labelSelector"),
        ] {
            for term in affinity.field(list).items().filter(|term| !term.field(selector).is_set()) {
                warn(&term.field(selector), NO_SELECTOR, warnings);
            }
        }
    }
}

/// Warns about duplicate host aliases and image pull secrets.
fn warn_duplicates(spec: &FieldCursor, warnings: &mut Warnings) {
    for (list, field) in [("hostAliases", "ip"), ("imagePullSecrets", "name")] {
        let mut seen = BTreeSet::new();
        for item in spec.field(list).items() {
            let cursor = item.field(field);
            if seen.contains(&cursor.str()) {
                warn(&cursor, &format!("duplicate {field} {:?}", cursor.str()), warnings);
            }
            seen.insert(cursor.str());
        }
    }
    for secret in spec.field("imagePullSecrets").items().filter(|secret| secret.field("name").is_empty()) {
        warn(&secret.field("name"), "invalid empty name \"\"", warnings);
    }
}

fn warn_container(
    container: &FieldCursor,
    annotations: &FieldCursor,
    is_template: bool,
    pod_profile: &Value,
    warnings: &mut Warnings,
) {
    let name = container.field("name").str();
    let (seccomp, armor) = (format!("{SECCOMP_CONTAINER}{name}"), format!("{APP_ARMOR}{name}"));
    let (seccomp, armor) = (annotations.key(&seccomp), annotations.key(&armor));
    if seccomp.is_set() && !container.field("securityContext.seccompProfile").is_set() {
        warn(&seccomp, SECCOMP, warnings);
    }
    let is_same = !pod_profile.is_null() && app_armor::profile(armor.str()).as_ref() == Some(pod_profile);
    if is_template
        && armor.is_set()
        && !is_same
        && !container.field("securityContext.appArmorProfile").is_set()
    {
        warn(&armor, "deprecated since v1.30; use the \"appArmorProfile\" field instead", warnings);
    }
    for resource in ["memory", "ephemeral-storage"] {
        for side in ["resources.limits", "resources.requests"] {
            warn_fractional(&container.field(side).key(resource), warnings);
        }
    }
    let mut seen = BTreeSet::new();
    for variable in container.field("env").items() {
        let (name, value) = (variable.field("name").str(), variable.field("value").str());
        let reference = format!("$({name})");
        let hides = variable.field("valueFrom").is_set() || value == reference || !value.contains(&reference);
        if seen.contains(&name) && hides {
            let msg = format!("hides previous definition of {name:?}, which may be dropped when using apply");
            warn(&variable, &msg, warnings);
        }
        seen.insert(name);
    }
}

fn warn_ports(spec: &FieldCursor, warnings: &mut Warnings) {
    let mut earlier = Ports::default();
    let mut names: HashMap<&str, String> = HashMap::new();
    let mut duplicates = Warnings::new();
    for list in LISTS {
        for container in spec.field(list).items() {
            for port in container.field("ports").items() {
                if warnings.len() > MAX_WARNINGS {
                    return;
                }
                if port.field("hostPort").int() == 0 && !port.field("hostIP").is_empty() {
                    warn(
                        &port,
                        &format!("hostIP set without hostPort: {}", format_port(port.value)),
                        warnings,
                    );
                }
                earlier.check_and_add(&port, warnings);
                let name = port.field("name").str();
                match names.get(name) {
                    Some(other) => add(&mut duplicates, || {
                        format!(
                            "{port}: duplicate port name {name:?} with {other}, services and probes that select ports by name will use {other}"
                        )
                    }),
                    None if name.is_empty() => {}
                    None => {
                        names.insert(name, port.to_string());
                    }
                }
            }
        }
    }
    duplicates.into_iter().for_each(|duplicate| add(warnings, || duplicate));
}

/// Container port and protocol, then host port and host IP; `None` stands for any.
type PortKey<'v> = ((i64, &'v str), Option<i64>, Option<&'v str>);

/// The ports of a pod so far, indexed so that a new one meets only those that it conflicts with.
#[derive(Default)]
struct Ports<'v> {
    /// Path, host port and host IP.
    all: Vec<(String, i64, &'v str)>,
    index: HashMap<PortKey<'v>, Vec<usize>>,
}

impl<'v> Ports<'v> {
    fn check_and_add(&mut self, port: &FieldCursor<'v, '_>, warnings: &mut Warnings) {
        let inside = (port.field("containerPort").int(), port.field("protocol").str());
        let (host, address) = (port.field("hostPort").int(), port.field("hostIP").str());
        let conflicts: &[_] = match (host, address) {
            (0, _) => &[(None, None)],
            (_, "") => &[(Some(0), None), (Some(host), None)],
            _ => &[(Some(0), None), (Some(host), Some("")), (Some(host), Some(address))],
        };
        let found = conflicts.iter().filter_map(|(host, address)| self.index.get(&(inside, *host, *address)));
        for other in found.flatten().collect::<BTreeSet<_>>() {
            let (path, other_host, other_address) = &self.all[*other];
            let what = if (host, address) == (*other_host, *other_address) {
                "duplicate"
            } else if host == 0 || *other_host == 0 {
                "overlapping"
            } else {
                "dangerously ambiguous"
            };
            warn(port, &format!("{what} port definition with {path}"), warnings);
        }
        for (host, address) in [(None, None), (Some(host), None), (Some(host), Some(address))] {
            self.index.entry((inside, host, address)).or_default().push(self.all.len());
        }
        self.all.push((port.to_string(), host, address));
    }
}

/// Formats a port as Go's `%+v` does.
fn format_port(port: &Value) -> String {
    let text = |name: &str| port[name].str();
    let number = |name: &str| port[name].as_i64().unwrap_or_default();
    format!(
        "{{Name:{} HostPort:{} ContainerPort:{} Protocol:{} HostIP:{}}}",
        text("name"),
        number("hostPort"),
        number("containerPort"),
        text("protocol"),
        text("hostIP")
    )
}

/// Warns about files of a volume whose paths overlap.
fn warn_overlaps(volume: &Value, warnings: &mut Warnings) {
    let name = &volume["name"];
    let is_empty = |source: &&Value| source.as_object().is_some_and(|source| source.is_empty());
    for _ in volume["projected"]["sources"].items().iter().filter(is_empty) {
        add(warnings, || format!("volume {name} (Projected) has no sources provided"));
    }
    let described = |source: &Value, projected: bool| -> Option<(String, Vec<String>)> {
        let secret = if projected { "name" } else { "secretName" };
        let kinds = [
            ("configMap", "ConfigMap", "name"),
            ("secret", "Secret", secret),
            ("downwardAPI", "DownwardAPI", ""),
        ];
        let (field, kind, named) = kinds.into_iter().find(|(field, ..)| source[field]["items"].is_array())?;
        let items = source[field]["items"].items().iter();
        let paths =
            items.filter_map(|item| item["path"].as_str()).map(|path| path.trim_end_matches('/').to_owned());
        let title =
            if named.is_empty() { kind.to_owned() } else { format!("{kind} {}", source[field][named]) };
        Some((title, paths.collect()))
    };
    let (title, sources): (_, Vec<_>) = if let Some(sources) = volume["projected"]["sources"].as_array() {
        let token = |source: &Value| {
            let path = source["serviceAccountToken"]["path"].as_str()?;
            Some(("ServiceAccountToken".to_owned(), vec![path.trim_end_matches('/').to_owned()]))
        };
        let all = sources.iter().filter_map(|source| described(source, true).or_else(|| token(source)));
        ("Projected".to_owned(), all.map(|(title, paths)| (format!(" ({title})"), paths)).collect())
    } else if let Some((title, paths)) = described(volume, false) {
        (title, vec![(String::new(), paths)])
    } else {
        return;
    };
    let files = sources.iter().flat_map(|(source, paths)| paths.iter().map(move |path| (path, source)));
    let files: Vec<_> = files.filter(|(path, _)| !path.is_empty()).collect();
    for (later, earlier) in nested_pairs(files.iter().map(|(path, _)| path.as_str())) {
        let ((path, source), (other, from)) = (files[later], files[earlier]);
        add(warnings, || {
            format!("volume {name} ({title}): overlapping paths: {path:?}{source} with {other:?}{from}")
        });
    }
}

/// The positions of paths of which one equals or contains the other, the later one first, in order. The search
/// ends when there are more than can be shown.
fn nested_pairs<'p>(paths: impl Iterator<Item = &'p str>) -> Vec<(usize, usize)> {
    let mut sorted: Vec<_> = paths.map(|path| format!("{path}/")).zip(0..).collect();
    sorted.sort_unstable();
    let mut pairs = Vec::new();
    for (i, (path, index)) in sorted.iter().enumerate() {
        // What lies inside a path follows it directly.
        let inside = sorted[i + 1..].iter().take_while(|(other, _)| other.starts_with(path));
        pairs.extend(inside.map(|(_, other)| (usize::max(*index, *other), usize::min(*index, *other))));
        if pairs.len() > MAX_WARNINGS {
            break;
        }
    }
    pairs.sort_unstable();
    pairs
}
