//! Pods and their templates.

use std::collections::HashMap;

use serde_json::Value;

use super::super::at::At;
use super::super::formats::label_value;
use super::{Warnings, claim_spec, expressions, ip, old_label, old_sources, warn, whole};
use crate::app_armor;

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
const SECCOMP_POD: &str = "seccomp.security.alpha.kubernetes.io/pod";
const SECCOMP_CONTAINER: &str = "container.seccomp.security.alpha.kubernetes.io/";
const APP_ARMOR: &str = "container.apparmor.security.beta.kubernetes.io/";
const NO_SELECTOR: &str = "a null labelSelector results in matching no pod";
const LISTS: [&str; 3] = ["initContainers", "containers", "ephemeralContainers"];

/// A pod, or a template of one.
pub(super) fn check(pod: &At<'_, '_>, is_template: bool, warnings: &mut Warnings) {
    let (spec, annotations) = (pod.field("spec"), pod.field("metadata.annotations"));
    placement(&spec, warnings);
    for (key, why) in ANNOTATIONS.iter().filter(|(key, _)| annotations.key(key).is_set()) {
        warn(&annotations.key(key), why, warnings);
    }
    for volume in spec.field("volumes").items() {
        old_sources(&volume, &[], warnings);
        claim_spec(&volume.field("ephemeral.volumeClaimTemplate.spec"), warnings);
    }
    spec.field("volumes").items().for_each(|volume| overlaps(volume.value, warnings));
    repeated(&spec, warnings);
    for resource in ["memory", "ephemeral-storage"] {
        whole(&spec.field("overhead").key(resource), warnings);
    }
    if !spec.field("securityContext.seccompProfile").is_set() && annotations.key(SECCOMP_POD).is_set() {
        warn(&annotations.key(SECCOMP_POD), SECCOMP, warnings);
    }
    let of_pod = spec.value["securityContext"]["appArmorProfile"].clone();
    for list in LISTS {
        for container in spec.field(list).items() {
            self::container(&container, &annotations, is_template, &of_pod, warnings);
        }
    }
    ports(&spec, warnings);
    let grace = spec.field("terminationGracePeriodSeconds");
    if grace.int() < 0 {
        warn(&grace, "must be >= 0; negative values are invalid and will be treated as 1", warnings);
    }
    affinity(&spec, warnings);
    spec.field("dnsConfig.nameservers").items().for_each(|server| ip(&server, warnings));
    spec.field("hostAliases").items().for_each(|alias| ip(&alias.field("ip"), warnings));
}

fn placement(spec: &At<'_, '_>, warnings: &mut Warnings) {
    for (key, at) in spec.field("nodeSelector").entries() {
        if let Some(why) = old_label(key) {
            warn(&at, why, warnings);
        }
    }
    let affinity = spec.field("affinity.nodeAffinity");
    for term in affinity.field("requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms").items() {
        expressions(&term, warnings);
    }
    for preferred in affinity.field("preferredDuringSchedulingIgnoredDuringExecution").items() {
        let term = preferred.field("preference");
        expressions(&term, warnings);
        for expression in term.field("matchExpressions").items() {
            for value in expression.field("values").items() {
                for why in label_value(value.text()) {
                    warn(&value, &format!("{} is invalid, {why}", value.text()), warnings);
                }
            }
        }
    }
    for constraint in spec.field("topologySpreadConstraints").items() {
        let key = constraint.field("topologyKey");
        if let Some(why) = old_label(key.text()) {
            warn(&key, &format!("{} is {why}", key.text()), warnings);
        }
        if !constraint.field("labelSelector").is_set() {
            warn(&constraint.field("labelSelector"), NO_SELECTOR, warnings);
        }
    }
}

fn affinity(spec: &At<'_, '_>, warnings: &mut Warnings) {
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

/// Lists whose items should differ.
fn repeated(spec: &At<'_, '_>, warnings: &mut Warnings) {
    for (list, field) in [("hostAliases", "ip"), ("imagePullSecrets", "name")] {
        let mut seen = Vec::new();
        for item in spec.field(list).items() {
            let at = item.field(field);
            if seen.contains(&at.text()) {
                warn(&at, &format!("duplicate {field} {:?}", at.text()), warnings);
            }
            seen.push(at.text());
        }
    }
    for secret in spec.field("imagePullSecrets").items().filter(|secret| secret.field("name").is_empty()) {
        warn(&secret.field("name"), "invalid empty name \"\"", warnings);
    }
}

fn container(
    container: &At<'_, '_>,
    annotations: &At<'_, '_>,
    is_template: bool,
    of_pod: &Value,
    warnings: &mut Warnings,
) {
    let name = container.field("name").text();
    let (seccomp, armor) = (format!("{SECCOMP_CONTAINER}{name}"), format!("{APP_ARMOR}{name}"));
    let (seccomp, armor) = (annotations.key(&seccomp), annotations.key(&armor));
    if seccomp.is_set() && !container.field("securityContext.seccompProfile").is_set() {
        warn(&seccomp, SECCOMP, warnings);
    }
    let is_same = !of_pod.is_null() && app_armor::profile(armor.text()).as_ref() == Some(of_pod);
    if is_template
        && armor.is_set()
        && !is_same
        && !container.field("securityContext.appArmorProfile").is_set()
    {
        warn(&armor, "deprecated since v1.30; use the \"appArmorProfile\" field instead", warnings);
    }
    for resource in ["memory", "ephemeral-storage"] {
        for side in ["resources.limits", "resources.requests"] {
            whole(&container.field(side).key(resource), warnings);
        }
    }
    let mut seen = Vec::new();
    for variable in container.field("env").items() {
        let (name, value) = (variable.field("name").text(), variable.field("value").text());
        let own = format!("$({name})");
        let hides = variable.field("valueFrom").is_set() || value == own || !value.contains(&own);
        if seen.contains(&name) && hides {
            let why = format!("hides previous definition of {name:?}, which may be dropped when using apply");
            warn(&variable, &why, warnings);
        }
        seen.push(name);
    }
}

fn ports(spec: &At<'_, '_>, warnings: &mut Warnings) {
    let mut all: Vec<(String, &Value)> = Vec::new();
    let mut names: HashMap<&str, String> = HashMap::new();
    let mut doubles = Warnings::new();
    for list in LISTS {
        for container in spec.field(list).items() {
            for port in container.field("ports").items() {
                let (host, address) = (port.field("hostPort").int(), port.field("hostIP").text());
                if host == 0 && !address.is_empty() {
                    warn(&port, &format!("hostIP set without hostPort: {}", shown(port.value)), warnings);
                }
                let same = |other: &Value| {
                    ["containerPort", "protocol"].iter().all(|name| other[name] == port.value[name])
                };
                for (place, other) in all.iter().filter(|(_, other)| same(other)) {
                    let other_host = other["hostPort"].as_i64().unwrap_or_default();
                    let other_address = other["hostIP"].as_str().unwrap_or_default();
                    let what = if (host, address) == (other_host, other_address) {
                        "duplicate"
                    } else if host == 0 || other_host == 0 {
                        "overlapping"
                    } else if host == other_host && address.is_empty() != other_address.is_empty() {
                        "dangerously ambiguous"
                    } else {
                        continue;
                    };
                    warn(&port, &format!("{what} port definition with {place}"), warnings);
                }
                all.push((port.to_string(), port.value));
                let name = port.field("name").text();
                match names.get(name) {
                    Some(other) => doubles.push(format!(
                        "{port}: duplicate port name {name:?} with {other}, services and probes that select ports by name will use {other}"
                    )),
                    None if name.is_empty() => {}
                    None => {
                        names.insert(name, port.to_string());
                    }
                }
            }
        }
    }
    warnings.append(&mut doubles);
}

/// A port as upstream's source prints it.
fn shown(port: &Value) -> String {
    let text = |name: &str| port[name].as_str().unwrap_or_default();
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

/// Files of a volume that lie in each other's way.
fn overlaps(volume: &Value, warnings: &mut Warnings) {
    let name = &volume["name"];
    let is_empty = |source: &&Value| source.as_object().is_some_and(|source| source.is_empty());
    for _ in volume["projected"]["sources"].as_array().into_iter().flatten().filter(is_empty) {
        warnings.push(format!("volume {name} (Projected) has no sources provided"));
    }
    let described = |source: &Value, projected: bool| -> Option<(String, Vec<String>)> {
        let secret = if projected { "name" } else { "secretName" };
        let kinds = [
            ("configMap", "ConfigMap", "name"),
            ("secret", "Secret", secret),
            ("downwardAPI", "DownwardAPI", ""),
        ];
        let (field, kind, named) = kinds.into_iter().find(|(field, ..)| source[field]["items"].is_array())?;
        let items = source[field]["items"].as_array().into_iter().flatten();
        let paths =
            items.filter_map(|item| item["path"].as_str()).map(|path| path.trim_end_matches('/').to_owned());
        let title =
            if named.is_empty() { kind.to_owned() } else { format!("{kind} {}", source[field][named]) };
        Some((title, paths.collect()))
    };
    let (title, files) = if let Some(sources) = volume["projected"]["sources"].as_array() {
        let token = |source: &Value| {
            let path = source["serviceAccountToken"]["path"].as_str()?;
            Some(("ServiceAccountToken".to_owned(), vec![path.trim_end_matches('/').to_owned()]))
        };
        let all = sources.iter().filter_map(|source| described(source, true).or_else(|| token(source)));
        let files =
            all.flat_map(|(title, paths)| paths.into_iter().map(move |path| (path, format!(" ({title})"))));
        ("Projected".to_owned(), files.collect::<Vec<_>>())
    } else if let Some((title, paths)) = described(volume, false) {
        (title, paths.into_iter().map(|path| (path, String::new())).collect())
    } else {
        return;
    };
    let inside = |a: &str, b: &str| format!("{a}/").starts_with(&format!("{b}/"));
    for (place, (path, source)) in files.iter().enumerate().filter(|(_, (path, _))| !path.is_empty()) {
        for (other, from) in files[..place].iter().filter(|(other, _)| !other.is_empty()) {
            if inside(path, other) || inside(other, path) {
                let both = format!("{path:?}{source} with {other:?}{from}");
                warnings.push(format!("volume {name} ({title}): overlapping paths: {both}"));
            }
        }
    }
}
