//! Validation of the in-tree volume sources for external storage.

use super::field::{ErrorList, FieldCursor};
use super::formats::dns_label;

const INITIATOR_LENGTH: &str = "Total length of <volume name>:<iscsi.targetPortal> must be under 64 characters if iscsi.initiatorName is specified.";

pub(super) fn require(source: &FieldCursor, fields: &[&str], errs: &mut ErrorList) {
    for field in fields {
        source.field(field).must_be_set(errs);
    }
}

pub(super) fn require_with_secret(
    source: &FieldCursor,
    fields: &[&str],
    parts: &[&str],
    errs: &mut ErrorList,
) {
    require(source, fields, errs);
    if source.field("secretRef").is_set() {
        require(&source.field("secretRef"), parts, errs);
    }
}

pub(super) fn validate_gce_disk(source: &FieldCursor, errs: &mut ErrorList) {
    require(source, &["pdName"], errs);
    validate_partition(source, errs);
}

pub(super) fn validate_aws_disk(source: &FieldCursor, errs: &mut ErrorList) {
    require(source, &["volumeID"], errs);
    validate_partition(source, errs);
}

fn validate_partition(source: &FieldCursor, errs: &mut ErrorList) {
    if !(0..=255).contains(&source.field("partition").int()) {
        source.field("partition").invalid(errs, "must be between 1 and 255, inclusive");
    }
}

pub(super) fn validate_nfs(source: &FieldCursor, errs: &mut ErrorList) {
    require(source, &["server", "path"], errs);
    if !source.field("path").str().starts_with('/') {
        source.field("path").invalid(errs, "must be an absolute path");
    }
}

pub(super) fn validate_iscsi(source: &FieldCursor, is_persistent: bool, errs: &mut ErrorList) {
    let secret = source.field("secretRef");
    source.field("targetPortal").must_be_set(errs);
    if is_persistent {
        let volume = source.parent().parent().field("metadata.name").str();
        validate_initiator_length(source, volume, &source.field_as("targetPortal", "targetportal"), errs);
    }
    if source.field("iqn").must_be_set(errs) {
        validate_iscsi_name(&source.field("iqn"), is_persistent, errs);
    }
    source.field("lun").within(0, 255, errs);
    let authenticated =
        source.field("chapAuthDiscovery").is_true() || source.field("chapAuthSession").is_true();
    if authenticated && !secret.is_set() {
        secret.required(errs, "");
    }
    if is_persistent && secret.is_set() {
        secret.field("name").must_be_set(errs);
    }
    validate_iscsi_name(&source.field_as("initiatorName", "initiatorname"), is_persistent, errs);
}

fn validate_iscsi_name(name: &FieldCursor, is_persistent: bool, errs: &mut ErrorList) {
    if !name.is_set() || is_iscsi_name(name.str()) {
        return;
    }
    let begins = ["iqn", "eui", "naa"].iter().any(|start| name.str().starts_with(start));
    let starts = if begins || is_persistent { "" } else { " starting with iqn, eui, or naa" };
    name.invalid(errs, &format!("must be valid format{starts}"));
}

/// Limits the volume name and portal together, which form the initiator's name.
pub(super) fn validate_initiator_length(
    source: &FieldCursor,
    volume: &str,
    cursor: &FieldCursor,
    errs: &mut ErrorList,
) {
    if source.field("initiatorName").is_set() && volume.len() + 1 + source.field("targetPortal").len() > 64 {
        cursor.invalid(errs, INITIATOR_LENGTH);
    }
}

/// Whether a name is an IQN, as `iqn.2015-02.example.com:test`, or an `eui` or `naa` name of the right length.
fn is_iscsi_name(text: &str) -> bool {
    let alphanumeric = |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric());
    let fixed =
        |rest: &str, length: usize| rest.len() == length + 1 && rest.get(1..).is_some_and(alphanumeric);
    match text.split_at_checked(3) {
        Some(("eui", rest)) => fixed(rest, 16),
        Some(("naa", rest)) => fixed(rest, 32),
        Some(("iqn", rest)) => {
            let (name, suffix) =
                rest.split_once(':').map_or((rest, None), |(name, suffix)| (name, Some(suffix)));
            let parts: Vec<_> = name.splitn(3, '.').collect();
            let dated = parts.get(1).and_then(|date| date.split_once('-')).is_some_and(|(year, month)| {
                year.len() == 4
                    && month.len() == 2
                    && year.bytes().chain(month.bytes()).all(|byte| byte.is_ascii_digit())
            });
            let is_suffix_valid = suffix.is_some_and(|suffix| {
                !suffix.is_empty() && !suffix.contains(|c: char| ",;*&$|".contains(c) || c.is_whitespace())
            });
            parts.len() == 3 && dated && !parts[2].is_empty() && is_suffix_valid
        }
        _ => false,
    }
}

pub(super) fn validate_flocker(source: &FieldCursor, errs: &mut ErrorList) {
    match (source.field("datasetName").is_empty(), source.field("datasetUUID").is_empty()) {
        (true, true) => source.required(errs, "one of datasetName and datasetUUID is required"),
        (false, false) => {
            source.invalid_as(
                errs,
                "\"resource\"",
                "datasetName and datasetUUID can not be specified simultaneously",
            );
        }
        _ => {}
    }
    if source.field("datasetName").str().contains('/') {
        source.field("datasetName").invalid(errs, "must not contain '/'");
    }
}

pub(super) fn validate_quobyte(source: &FieldCursor, errs: &mut ErrorList) {
    const PAIRS: &str = "must be a host:port pair or multiple pairs separated by commas";
    let registry = source.field("registry");
    if registry.is_empty() {
        registry.required(errs, PAIRS);
    } else if source.field("tenant").len() >= 65 {
        source.field("tenant").required(errs, "must be a UUID and may not exceed a length of 64 characters");
    } else {
        let is_pair = |pair: &&str| {
            pair.rsplit_once(':').is_some_and(|(host, _)| host.starts_with('[') || !host.contains(':'))
        };
        registry.str().split(',').filter(|pair| !is_pair(pair)).for_each(|_| registry.invalid(errs, PAIRS));
    }
    source.field("volume").must_be_set(errs);
}

pub(super) fn validate_fc(source: &FieldCursor, errs: &mut ErrorList) {
    let (names, ids) = (source.field("targetWWNs"), source.field("wwids"));
    match (names.is_empty(), ids.is_empty()) {
        (true, true) => names.required(errs, "must specify either targetWWNs or wwids, but not both"),
        (false, false) => names.invalid(errs, "targetWWNs and wwids can not be specified simultaneously"),
        _ => {}
    }
    if !names.is_empty() && !source.field("lun").is_set() {
        source.field("lun").required(errs, "lun is required if targetWWNs is specified");
    } else if !names.is_empty() {
        source.field("lun").within(0, 255, errs);
    }
}

pub(super) fn validate_flex(source: &FieldCursor, errs: &mut ErrorList) {
    source.field("driver").must_be_set(errs);
    for (key, _) in source.field("options").entries() {
        let home = format!(".{}", key.split('/').next().unwrap_or_default().to_lowercase());
        if home.ends_with(".kubernetes.io") || home.ends_with(".k8s.io") {
            let options = source.field("options");
            options
                .key(key)
                .with_value(&key.into())
                .invalid(errs, "kubernetes.io and k8s.io namespaces are reserved");
        }
    }
}

pub(super) fn validate_azure_disk(source: &FieldCursor, errs: &mut ErrorList) {
    const MANAGED: &str =
        "/subscriptions/{sub-id}/resourcegroups/{group-name}/providers/microsoft.compute/disks/{disk-id}";
    const BLOB: &str = "https://{account-name}.blob.core.windows.net/{container-name}/{disk-name}.vhd";
    require(source, &["diskName", "diskURI"], errs);
    source.field("cachingMode").may_be_one_of(&["None", "ReadOnly", "ReadWrite"], errs);
    source.field("kind").may_be_one_of(&["Dedicated", "Managed", "Shared"], errs);
    let address = source.field("diskURI");
    let is_managed = source.field("kind").str() == "Managed";
    if is_managed && !address.str().starts_with("/subscriptions/") {
        address.not_supported(errs, &[MANAGED]);
    } else if !is_managed && source.field("kind").is_set() && !address.str().starts_with("https://") {
        address.not_supported(errs, &[BLOB]);
    }
}

pub(super) fn validate_storage_os(source: &FieldCursor, secret: &[&str], errs: &mut ErrorList) {
    source.field("volumeName").must_be(dns_label, errs);
    source.field("volumeNamespace").may_be_empty_or(dns_label, errs);
    require_with_secret(source, &[], secret, errs);
}
