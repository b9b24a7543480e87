//! Warnings about objects that are accepted, for deprecated, ignored or surprising fields (upstream's
//! `WarningsOnCreate`).

mod network;
mod pods;

use std::net::IpAddr;

use ipnet::IpNet;
use serde_json::Value;

use super::field::FieldCursor;
use super::formats::{dns_label, parse_ip};
use super::resources::amount;
use crate::go_format::truncated;
use crate::json::JsonExt;
use crate::quantity::Quantity;

pub(crate) use network::{for_endpoints, for_ingress, for_network_policy, for_service};

type Warnings = Vec<String>;

/// The maximum number of warnings for one object, and the maximum size of each.
pub(super) const MAX_WARNINGS: usize = 256;
const MAX_WARNING_BYTES: usize = 4096;

const DEPRECATED_LABELS: &[(&str, &str)] = &[
    ("beta.kubernetes.io/arch", "deprecated since v1.14; use \"kubernetes.io/arch\" instead"),
    ("beta.kubernetes.io/os", "deprecated since v1.14; use \"kubernetes.io/os\" instead"),
    (
        "failure-domain.beta.kubernetes.io/region",
        "deprecated since v1.17; use \"topology.kubernetes.io/region\" instead",
    ),
    (
        "failure-domain.beta.kubernetes.io/zone",
        "deprecated since v1.17; use \"topology.kubernetes.io/zone\" instead",
    ),
    (
        "beta.kubernetes.io/instance-type",
        "deprecated since v1.17; use \"node.kubernetes.io/instance-type\" instead",
    ),
    ("app.kubernetes.io/created-by", "deprecated since v1.9"),
    (
        "scheduler.alpha.kubernetes.io/preferAvoidPods",
        "deprecated since v1.22; use Taints and Tolerations instead",
    ),
    ("node-role.kubernetes.io/master", "use \"node-role.kubernetes.io/control-plane\" instead"),
];

/// Deprecated and removed volume plugins.
const DEPRECATED_VOLUMES: &[(&str, &str)] = &[
    ("photonPersistentDisk", "deprecated in v1.11, non-functional in v1.16+"),
    ("gitRepo", "deprecated in v1.11, and disabled by default in v1.33+"),
    ("scaleIO", "deprecated in v1.16, non-functional in v1.22+"),
    ("flocker", "deprecated in v1.22, non-functional in v1.25+"),
    ("storageos", "deprecated in v1.22, non-functional in v1.25+"),
    ("quobyte", "deprecated in v1.22, non-functional in v1.25+"),
    ("glusterfs", "deprecated in v1.25, non-functional in v1.26+"),
    ("cephfs", "deprecated in v1.28, non-functional in v1.31+"),
    ("rbd", "deprecated in v1.28, non-functional in v1.31+"),
];

fn deprecated_label(key: &str) -> Option<&'static str> {
    DEPRECATED_LABELS.iter().find(|(old, _)| *old == key).map(|(_, msg)| *msg)
}

/// Adds a warning about the field at `cursor`.
fn warn(cursor: &FieldCursor, msg: &str, warnings: &mut Warnings) {
    add(warnings, || format!("{cursor}: {msg}"));
}

/// Adds a warning, building it only if the list is not full. The last one says that others were omitted.
pub(super) fn add(warnings: &mut Warnings, build: impl FnOnce() -> String) {
    match warnings.len() {
        ..MAX_WARNINGS => warnings.push(truncated(&build(), MAX_WARNING_BYTES).into_owned()),
        MAX_WARNINGS => warnings.push("further warnings were omitted".to_owned()),
        _ => {}
    }
}

/// Warns about deprecated label keys in a selector term.
fn warn_label_keys(term: &FieldCursor, warnings: &mut Warnings) {
    for expression in term.field("matchExpressions").items() {
        let key = expression.field("key");
        if let Some(msg) = deprecated_label(key.str()) {
            warn(&key, &format!("{} is {msg}", key.str()), warnings);
        }
    }
}

/// Warns about a fractional number of bytes.
fn warn_fractional(cursor: &FieldCursor, warnings: &mut Warnings) {
    let amount = amount(cursor);
    if cursor.is_set() && amount != Quantity::from_value(amount.value()) {
        let msg = format!("fractional byte value {:?} is invalid, must be an integer", cursor.str());
        warn(cursor, &msg, warnings);
    }
}

fn warn_ip(cursor: &FieldCursor, warnings: &mut Warnings) {
    let text = cursor.str();
    let is_mapped = |ip: &IpAddr| matches!(ip, IpAddr::V6(ip) if ip.to_ipv4_mapped().is_some());
    match text.parse::<IpAddr>().ok().filter(|ip| !is_mapped(ip)) {
        None => {
            let Some(ip) = parse_ip(text) else { return };
            let msg = format!(
                "non-standard IP address {text:?} is invalid: use {:?}",
                ip.to_canonical().to_string()
            );
            warn(cursor, &msg, warnings);
        }
        Some(ip) if ip.is_ipv6() && ip.to_string() != text => {
            let msg = format!(
                "IPv6 address {text:?} should be in RFC 5952 canonical format ({:?})",
                ip.to_string()
            );
            warn(cursor, &msg, warnings);
        }
        Some(_) => {}
    }
}

fn warn_cidr(cursor: &FieldCursor, warnings: &mut Warnings) {
    let text = cursor.str();
    let Ok(range) = text.parse::<IpNet>() else { return };
    if range.addr() != range.network() {
        let (whole, one) = (range.trunc().to_string(), IpNet::from(range.addr()).to_string());
        let msg =
            format!("CIDR value {text:?} is ambiguous in this context (should be {whole:?} or {one:?}?)");
        warn(cursor, &msg, warnings);
    } else if range.addr().is_ipv6() && range.to_string() != text {
        let msg = format!(
            "IPv6 CIDR value {text:?} should be in RFC 5952 canonical format ({:?})",
            range.to_string()
        );
        warn(cursor, &msg, warnings);
    }
}

fn is_changed(new: &Value, old: Option<&Value>) -> bool {
    old.is_none_or(|old| old["metadata"]["generation"] != new["metadata"]["generation"])
}

fn warn_name(object: &FieldCursor, what: &str, warnings: &mut Warnings) {
    let name = object.field("metadata.name");
    let msgs = dns_label(name.str());
    if !msgs.is_empty() {
        let msg = format!(
            "this is used in {what}, which can result in surprising behavior; a DNS label is recommended: [{}]",
            msgs.join(" ")
        );
        warn(&name, &msg, warnings);
    }
}

/// Warnings for a new Pod. Updates come from controllers, and get none.
pub(crate) fn for_pod(new: &Value, old: Option<&Value>) -> Warnings {
    let mut warnings = Warnings::new();
    if old.is_none() {
        let pod = FieldCursor::root(new);
        warn_name(&pod, "the Pod's hostname", &mut warnings);
        pods::warn_pod(&pod, false, &mut warnings);
    }
    warnings
}

/// Warnings for a kind with a pod template.
pub(crate) fn for_workload(new: &Value, old: Option<&Value>) -> Warnings {
    let mut warnings = Warnings::new();
    let object = FieldCursor::root(new);
    let kind = object.field("kind").str();
    if old.is_none() && !matches!(kind, "DaemonSet" | "StatefulSet" | "PodTemplate") {
        warn_name(&object, "Pod names and hostnames", &mut warnings);
    }
    let path = match kind {
        "PodTemplate" => "template",
        "CronJob" => "spec.jobTemplate.spec.template",
        _ => "spec.template",
    };
    if is_changed(new, old) {
        let job = object.field(path.strip_suffix(".template").unwrap_or(""));
        warn_indexed_job(&job, &mut warnings);
        pods::warn_pod(&object.field(path), true, &mut warnings);
    }
    if kind == "StatefulSet" {
        for claim in object.field("spec.volumeClaimTemplates").items() {
            // The path omits `spec`, as upstream's does.
            warn_claim_spec(&claim.with_value(&claim.value["spec"]), &mut warnings);
        }
        let history = object.field("spec.revisionHistoryLimit");
        if history.int() < 0 {
            let msg = "a negative value retains all historical revisions; a value >= 0 is recommended";
            warn(&history, msg, &mut warnings);
        }
    }
    warnings
}

fn warn_indexed_job(job: &FieldCursor, warnings: &mut Warnings) {
    let is_indexed = job.field("completionMode").str() == "Indexed";
    if is_indexed && job.field("completions").int() > 100_000 && job.field("parallelism").int() > 10_000 {
        let msg = "In Indexed Jobs with a number of completions higher than 10^5 and a parallelism higher than 10^4, Kubernetes might not be able to track completedIndexes when a big number of indexes fail";
        warn(job, msg, warnings);
    }
}

pub(crate) fn for_claim(new: &Value, _: Option<&Value>) -> Warnings {
    let mut warnings = Warnings::new();
    let claim = FieldCursor::root(new);
    warn_annotations(&claim, &["volume.beta.kubernetes.io/storage-class"], &mut warnings);
    warn_claim_spec(&claim.field("spec"), &mut warnings);
    warnings
}

fn warn_claim_spec(spec: &FieldCursor, warnings: &mut Warnings) {
    for side in ["requests", "limits"] {
        warn_fractional(&spec.field("resources").field(side).key("storage"), warnings);
    }
}

fn warn_annotations(object: &FieldCursor, keys: &[&str], warnings: &mut Warnings) {
    let annotations = object.field("metadata.annotations");
    for key in keys.iter().map(|key| annotations.key(key)).filter(|key| key.is_set()) {
        let msg = match key.to_string().contains("storage-class") {
            true => "deprecated since v1.8; use \"storageClassName\" attribute instead",
            false => "deprecated since v1.31; use \"mountOptions\" attribute instead",
        };
        warn(&key, msg, warnings);
    }
}

pub(crate) fn for_volume(new: &Value, _: Option<&Value>) -> Warnings {
    let mut warnings = Warnings::new();
    let volume = FieldCursor::root(new);
    let old = ["volume.beta.kubernetes.io/storage-class", "volume.beta.kubernetes.io/mount-options"];
    warn_annotations(&volume, &old, &mut warnings);
    let spec = volume.field("spec");
    let reclaim = spec.field("persistentVolumeReclaimPolicy");
    if reclaim.str() == "Recycle" {
        let msg = "The Recycle reclaim policy is deprecated. Instead, the recommended approach is to use dynamic provisioning.";
        warn(&reclaim, msg, &mut warnings);
    }
    for term in spec.field("nodeAffinity.required.nodeSelectorTerms").items() {
        warn_label_keys(&term, &mut warnings);
    }
    // Upstream does not warn about these two in a PersistentVolume.
    warn_sources(&spec, &["flocker", "quobyte"], &mut warnings);
    warnings
}

fn warn_sources(volume: &FieldCursor, silent: &[&str], warnings: &mut Warnings) {
    let is_old = |source: &str| volume.field(source).is_set() && !silent.contains(&source);
    for (source, msg) in DEPRECATED_VOLUMES.iter().filter(|(source, _)| is_old(source)) {
        let path_name = if *source == "storageos" { "storageOS" } else { source };
        warn(&volume.field_as(source, path_name), msg, warnings);
    }
}

pub(crate) fn for_service_account(new: &Value, old: Option<&Value>) -> Warnings {
    let name = "kubernetes.io/enforce-mountable-secrets";
    let has = |object: &Value| !object["metadata"]["annotations"][name].is_null();
    let msg = format!(
        "metadata.annotations[{name}]: deprecated in v1.32+; prefer separate namespaces to isolate access to mounted secrets"
    );
    if has(new) && !old.is_some_and(has) { vec![msg] } else { Vec::new() }
}

pub(crate) fn for_node(new: &Value, _: Option<&Value>) -> Warnings {
    let mut warnings = Warnings::new();
    let spec = &new["spec"];
    if !spec["configSource"].is_null() {
        warnings.push("spec.configSource: the feature is removed".to_owned());
    }
    if !spec["externalID"].is_null() {
        warnings.push("spec.externalID: this field is deprecated, and is unused by Kubernetes".to_owned());
    }
    FieldCursor::root(new)
        .field("spec.podCIDRs")
        .items()
        .for_each(|cursor| warn_cidr(&cursor, &mut warnings));
    warnings
}

pub(crate) fn for_resource_slice(new: &Value, _: Option<&Value>) -> Warnings {
    let name = new["spec"]["driver"].str();
    let msg =
        format!("spec.driver: driver names should be lowercase; {name:?} contains uppercase characters");
    if name == name.to_lowercase() { Vec::new() } else { vec![msg] }
}

pub(crate) fn for_csi_driver(new: &Value, old: Option<&Value>) -> Warnings {
    let (spec, requests) = (&new["spec"], &new["spec"]["tokenRequests"]);
    let asks = requests.as_array().is_some_and(|requests| !requests.is_empty());
    let is_new = old.is_none_or(|old| old["spec"]["tokenRequests"] != *requests);
    let msg = "spec.serviceAccountTokenInSecrets is unset; if supported by this CSI driver, set to true to prevent possible logging of tokens in volume attributes";
    if asks && is_new && spec["serviceAccountTokenInSecrets"].is_null() {
        vec![msg.to_owned()]
    } else {
        Vec::new()
    }
}

pub(crate) fn for_quota(new: &Value, old: Option<&Value>) -> Warnings {
    let mut warnings = Warnings::new();
    let object = FieldCursor::root(new);
    let hard = object.field("spec.hard");
    for resource in ["cpu", "memory", "storage", "ephemeral-storage"].into_iter().filter(|_| old.is_none()) {
        let named = [format!("requests.{resource}"), resource.to_owned()];
        let names = if matches!(resource, "cpu" | "memory") { &named[..] } else { &named[..1] };
        let Some(request) = names.iter().find(|name| hard.key(name).is_set()) else { continue };
        let limit = format!("limits.{resource}");
        if hard.key(&limit).is_set() && amount(&hard.key(request)) > amount(&hard.key(&limit)) {
            let (asked, max) = (hard.key(request).str(), hard.key(&limit).str());
            warnings.push(format!("ResourceQuota {request} ({asked}) should be less than {limit} ({max})"));
        }
    }
    warnings
}

/// Warnings for a RuntimeClass or StorageClass that uses deprecated node labels.
pub(crate) fn for_class(new: &Value, _: Option<&Value>) -> Warnings {
    let mut warnings = Warnings::new();
    let object = FieldCursor::root(new);
    let selector = object.field("scheduling.nodeSelector");
    for msg in selector.entries().filter_map(|(key, _)| deprecated_label(key)) {
        warn(&selector, msg, &mut warnings);
    }
    for topology in object.field("allowedTopologies").items() {
        for expression in topology.field("matchLabelExpressions").items() {
            let key = expression.field("key");
            if let Some(msg) = deprecated_label(key.str()) {
                warn(&key, msg, &mut warnings);
            }
        }
    }
    warnings
}

pub(crate) fn for_capacity(new: &Value, _: Option<&Value>) -> Warnings {
    let mut warnings = Warnings::new();
    let object = FieldCursor::root(new);
    let topology = object.field("nodeTopology");
    warn_label_keys(&topology, &mut warnings);
    let labels = topology.field("matchLabels");
    for (key, _) in labels.entries() {
        if let Some(msg) = deprecated_label(key) {
            warn(&labels.member(key), msg, &mut warnings);
        }
    }
    warnings
}
