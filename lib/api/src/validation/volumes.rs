//! Validation of the volumes of pods and the sources of PersistentVolumes.

use std::collections::{BTreeSet, HashMap};

use serde_json::Value;

use super::field::{ErrorList, FieldCursor, is_full};
use super::formats::{MAX_SUBDOMAIN_LENGTH, dns_label, dns_subdomain};
use super::volume_sources::{
    require, require_with_secret, validate_aws_disk, validate_azure_disk, validate_fc, validate_flex,
    validate_flocker, validate_gce_disk, validate_initiator_length, validate_iscsi, validate_nfs,
    validate_quobyte, validate_storage_os,
};
use super::{metadata, persistent_volumes};
use crate::json::JsonExt;

type Rule = fn(&FieldCursor, &mut ErrorList);

/// A volume source's field and its validator.
pub(super) type Source = (&'static str, Rule);

/// Sources whose name differs in upstream's paths: the field, its name among too many sources, and in its own errors.
const PATH_NAMES: &[(&str, &str, &str)] = &[
    ("gcePersistentDisk", "gcePersistentDisk", "persistentDisk"),
    ("cephfs", "cephFS", "cephfs"),
    ("downwardAPI", "downwarAPI", "downwardAPI"),
];

const MODE: &str = "must be a number between 0 and 0777 (octal), both inclusive";
const LIMIT: &str = "may not specify more than 1 volume type";
/// Valid volumes of a pod by name.
pub(super) type Volumes<'a> = HashMap<&'a str, &'a Value>;

/// Validates a pod's volumes and returns the valid ones. `pod_metadata` is `None` in a template.
pub(super) fn validate_volumes<'v>(
    volumes: &FieldCursor<'v, '_>,
    pod_metadata: Option<&Value>,
    errs: &mut ErrorList,
) -> Volumes<'v> {
    let pod = pod_metadata.and_then(|pod_metadata| pod_metadata["name"].as_str()).unwrap_or_default();
    // A longer name is an error already, and would be copied for each volume.
    let pod = if pod.len() > 2 * MAX_SUBDOMAIN_LENGTH { "" } else { pod };
    let mut valid = Volumes::new();
    let own_claims: BTreeSet<_> = volumes
        .items()
        .filter(|volume| !pod.is_empty() && volume.field("ephemeral").is_set())
        .map(|volume| format!("{pod}-{}", volume.field("name").str()))
        .collect();
    for (index, value) in volumes.value.items().iter().enumerate() {
        let volume = volumes.item(index);
        let before = errs.len();
        let kind = validate_source(&volume, SOURCES, "", errs);
        let name = volume.field("name");
        if kind == "ephemeral" && !pod.is_empty() && !name.is_empty() {
            let claim = format!("{pod}-{}", name.str());
            for msg in dns_subdomain(&claim) {
                name.invalid(errs, &format!("PVC name {claim:?}: {msg}"));
            }
        }
        validate_initiator_length(&volume.field("iscsi"), name.str(), &name, errs);
        name.must_be(dns_label, errs);
        if valid.contains_key(name.str()) {
            name.duplicate(errs);
        }
        if errs.len() == before {
            valid.insert(value["name"].str(), value);
        }
        let claim = volume.field("persistentVolumeClaim.claimName");
        if own_claims.contains(claim.str()) {
            claim.invalid(errs, "must not reference a PVC that gets created for an ephemeral volume");
        }
    }
    valid
}

/// Requires exactly one valid source, not counting `uncounted`. Returns the field of the first.
pub(super) fn validate_source(
    volume: &FieldCursor,
    sources: &[Source],
    uncounted: &str,
    errs: &mut ErrorList,
) -> &'static str {
    let mut found = "";
    for (field, rule) in sources.iter().filter(|(field, _)| volume.field(field).is_set()) {
        let odd = PATH_NAMES.iter().find(|(odd, ..)| odd == field);
        let (_, among_many, in_errors) = odd.copied().unwrap_or((field, field, field));
        if !found.is_empty() && *field != uncounted {
            volume.field_as(field, among_many).forbidden(errs, LIMIT);
        } else {
            rule(&volume.field_as(field, in_errors), errs);
        }
        found = if found.is_empty() { field } else { found };
    }
    if found.is_empty() {
        volume.required(errs, "must specify a volume type");
    }
    found
}

/// The sources of a pod's volumes, in upstream's order.
const SOURCES: &[Source] = &[
    ("emptyDir", validate_empty_dir),
    ("hostPath", validate_host_path),
    ("gitRepo", |it, errs| {
        it.field("repository").must_be_set(errs);
        validate_descending_path(&it.field("directory"), errs);
    }),
    ("gcePersistentDisk", validate_gce_disk),
    ("awsElasticBlockStore", validate_aws_disk),
    ("secret", |it, errs| validate_keyed_source(it, "secretName", errs)),
    ("nfs", validate_nfs),
    ("iscsi", |it, errs| validate_iscsi(it, false, errs)),
    ("glusterfs", |it, errs| require(it, &["endpoints", "path"], errs)),
    ("flocker", validate_flocker),
    ("persistentVolumeClaim", |it, errs| require(it, &["claimName"], errs)),
    ("rbd", |it, errs| require(it, &["monitors", "image"], errs)),
    ("cinder", |it, errs| require_with_secret(it, &["volumeID"], &["name"], errs)),
    ("cephfs", |it, errs| require(it, &["monitors"], errs)),
    ("quobyte", validate_quobyte),
    ("downwardAPI", validate_downward_api),
    ("fc", validate_fc),
    ("flexVolume", validate_flex),
    ("configMap", |it, errs| validate_keyed_source(it, "name", errs)),
    ("azureFile", |it, errs| require(it, &["secretName", "shareName"], errs)),
    ("vsphereVolume", |it, errs| require(it, &["volumePath"], errs)),
    ("photonPersistentDisk", |it, errs| require(it, &["pdID"], errs)),
    ("portworxVolume", |it, errs| require(it, &["volumeID"], errs)),
    ("azureDisk", validate_azure_disk),
    ("storageos", |it, errs| validate_storage_os(it, &["name"], errs)),
    ("projected", validate_projected),
    ("scaleIO", |it, errs| require(it, &["gateway", "system", "volumeName"], errs)),
    ("csi", |it, errs| {
        validate_driver_name(&it.field("driver"), errs);
        let secret = it.field("nodePublishSecretRef");
        if secret.is_set() {
            secret.field("name").must_be(dns_subdomain, errs);
        }
    }),
    ("ephemeral", |it, errs| {
        let template = it.field("volumeClaimTemplate");
        if template.is_set() {
            persistent_volumes::validate_claim_template(&template, errs);
        } else {
            template.required(errs, "");
        }
    }),
    ("image", |it, errs| {
        if it.root_value()["kind"] == "Pod" {
            it.field("reference").must_be_set(errs);
        }
        it.field("pullPolicy").must_be_one_of(&["Always", "IfNotPresent", "Never"], errs)
    }),
];

/// The sources of persistent volumes, in upstream's order.
pub(super) const PERSISTENT: &[Source] = &[
    ("hostPath", validate_host_path),
    ("gcePersistentDisk", validate_gce_disk),
    ("awsElasticBlockStore", validate_aws_disk),
    ("glusterfs", |it, errs| {
        require(it, &["endpoints", "path"], errs);
        let namespace = it.field("endpointsNamespace");
        if namespace.is_set() && namespace.is_empty() {
            namespace.invalid(errs, "if the endpointnamespace is set, it must be a valid namespace name");
        } else {
            namespace.may_be(dns_label, errs);
        }
    }),
    ("flocker", validate_flocker),
    ("nfs", validate_nfs),
    ("rbd", |it, errs| require(it, &["monitors", "image"], errs)),
    ("quobyte", validate_quobyte),
    ("cephfs", |it, errs| require(it, &["monitors"], errs)),
    ("iscsi", |it, errs| validate_iscsi(it, true, errs)),
    ("cinder", |it, errs| require_with_secret(it, &["volumeID"], &["name", "namespace"], errs)),
    ("fc", validate_fc),
    ("flexVolume", validate_flex),
    ("azureFile", |it, errs| {
        require(it, &["secretName", "shareName"], errs);
        if it.field("secretNamespace").is_set() {
            require(it, &["secretNamespace"], errs);
        }
    }),
    ("vsphereVolume", |it, errs| require(it, &["volumePath"], errs)),
    ("photonPersistentDisk", |it, errs| require(it, &["pdID"], errs)),
    ("portworxVolume", |it, errs| require(it, &["volumeID"], errs)),
    ("azureDisk", validate_azure_disk),
    ("scaleIO", |it, errs| require(it, &["gateway", "system", "volumeName"], errs)),
    ("local", |it, errs| {
        require(it, &["path"], errs);
        validate_no_backsteps(&it.field("path"), errs);
        if !it.parent().field("nodeAffinity").is_set() {
            it.parent().field("nodeAffinity").required(errs, "Local volume requires node affinity");
        }
    }),
    ("storageos", |it, errs| validate_storage_os(it, &["name", "namespace"], errs)),
    ("csi", |it, errs| {
        validate_driver_name(&it.field("driver"), errs);
        it.field("volumeHandle").must_be_set(errs);
        for secret in [
            "controllerPublishSecretRef",
            "controllerExpandSecretRef",
            "nodePublishSecretRef",
            "nodeExpandSecretRef",
        ] {
            if it.field(secret).is_set() {
                it.field(secret).field("name").must_be(dns_subdomain, errs);
                it.field(secret).field("namespace").must_be(dns_label, errs);
            }
        }
    }),
];

fn validate_empty_dir(source: &FieldCursor, errs: &mut ErrorList) {
    if source.field("sizeLimit").str().starts_with('-') {
        source.field("sizeLimit").forbidden(errs, "SizeLimit field must be a valid resource quantity");
    }
}

fn validate_host_path(source: &FieldCursor, errs: &mut ErrorList) {
    const TYPES: &[&str] = &[
        "",
        "BlockDevice",
        "CharDevice",
        "Directory",
        "DirectoryOrCreate",
        "File",
        "FileOrCreate",
        "Socket",
    ];
    if source.field("path").must_be_set(errs) {
        validate_no_backsteps(&source.field("path"), errs);
        source.field("type").may_be_one_of(TYPES, errs);
    }
}

pub(super) fn validate_driver_name(name: &FieldCursor, errs: &mut ErrorList) {
    if !name.must_be_set(errs) {
        return;
    }
    name.max_length(63, errs);
    for msg in dns_subdomain(&name.str().to_lowercase()) {
        name.invalid(errs, &msg);
    }
}

fn validate_mode(mode: &FieldCursor, errs: &mut ErrorList) {
    if mode.is_set() && !(0..=0o777).contains(&mode.int()) {
        mode.invalid(errs, MODE);
    }
}

/// Validates a Secret or ConfigMap volume, whose name is in the field `name`.
fn validate_keyed_source(source: &FieldCursor, name: &str, errs: &mut ErrorList) {
    source.field(name).must_be_set(errs);
    validate_mode(&source.field("defaultMode"), errs);
    source.field("items").items().for_each(|item| validate_key_to_path(&item, errs));
}

fn validate_key_to_path(item: &FieldCursor, errs: &mut ErrorList) {
    require(item, &["key", "path"], errs);
    validate_unreserved_path(&item.field("path"), errs);
    validate_mode(&item.field("mode"), errs);
}

fn validate_downward_api(source: &FieldCursor, errs: &mut ErrorList) {
    validate_mode(&source.field("defaultMode"), errs);
    // The path omits the item, as upstream's does.
    for file in source.field("items").value.items() {
        validate_downward_file(&source.with_value(file), errs);
    }
}

fn validate_downward_file(file: &FieldCursor, errs: &mut ErrorList) {
    const FIELDS: &[&str] =
        &["metadata.annotations", "metadata.labels", "metadata.name", "metadata.namespace", "metadata.uid"];
    file.field("path").must_be_set(errs);
    validate_unreserved_path(&file.field("path"), errs);
    if file.field("fieldRef").is_set() {
        super::env::validate_field_selector(&file.field("fieldRef"), FIELDS, errs);
        if file.field("resourceFieldRef").is_set() {
            file.invalid_as(
                errs,
                "\"resource\"",
                "fieldRef and resourceFieldRef can not be specified simultaneously",
            );
        }
    } else if file.field("resourceFieldRef").is_set() {
        super::env::validate_resource_selector(&file.field("resourceFieldRef"), true, errs);
    } else {
        file.required(errs, "one of fieldRef and resourceFieldRef is required");
    }
    validate_mode(&file.field("mode"), errs);
}

fn validate_projected(volume: &FieldCursor, errs: &mut ErrorList) {
    validate_mode(&volume.field("defaultMode"), errs);
    let mut paths = BTreeSet::new();
    let mut claim = |path: &str, formatted: &str, errs: &mut ErrorList| {
        if !path.is_empty() && !paths.insert(path.to_owned()) && !is_full(errs) {
            volume.with_value(&formatted.into()).invalid(errs, "conflicting duplicate paths");
        }
    };
    for source in volume.field("sources").items() {
        for kind in ["secret", "configMap"] {
            let keys = source.field(kind);
            if keys.is_set() {
                keys.field("name").must_be_set(errs);
                for item in keys.field("items").items() {
                    validate_key_to_path(&item, errs);
                    claim(item.field("path").str(), keys.field("name").str(), errs);
                }
            }
        }
        for file in source.field("downwardAPI.items").value.items() {
            validate_downward_file(&source.field("downwardAPI").with_value(file), errs);
            let path = file["path"].str();
            claim(path, path, errs);
        }
        let token = source.field("serviceAccountToken");
        if token.is_set() {
            let lifetime = token.field("expirationSeconds");
            if lifetime.int() < 600 {
                lifetime.invalid(errs, "may not specify a duration less than 10 minutes");
            }
            if lifetime.int() > 1 << 32 {
                lifetime.invalid(errs, "may not specify a duration larger than 2^32 seconds");
            }
            let path = volume.field("path").with_value(token.field("path").value);
            if path.must_be_set(errs) {
                validate_unreserved_path(&path, errs);
            }
        }
        let mut validate_path = |path: &FieldCursor, errs: &mut ErrorList| {
            validate_unreserved_path(path, errs);
            claim(path.str(), path.str(), errs);
        };
        let bundle = source.field("clusterTrustBundle");
        if bundle.is_set() {
            super::trust_bundles::validate_projection(&bundle, errs);
            bundle.field("path").must_be_set(errs);
            validate_path(&bundle.field("path"), errs);
        }
        let certificate = source.field("podCertificate");
        if certificate.is_set() {
            super::pod_certificates::validate_projection(&certificate, errs);
            let paths = ["credentialBundlePath", "keyPath", "certificateChainPath"]
                .map(|path| certificate.field(path));
            paths.iter().for_each(|path| validate_path(path, errs));
            if paths.iter().all(FieldCursor::is_empty) {
                certificate.required(
                    errs,
                    "specify at least one of credentialBundlePath, keyPath, and certificateChainPath",
                );
            }
        }
        if source.len() > 1 {
            source.forbidden(errs, "may not specify more than 1 volume type per source");
        }
    }
}

/// Requires a relative path without `..` segments.
pub(super) fn validate_descending_path(path: &FieldCursor, errs: &mut ErrorList) {
    if path.str().starts_with('/') {
        path.invalid(errs, "must be a relative path");
    }
    validate_no_backsteps(path, errs);
}

/// Like [`validate_descending_path`], and forbids the prefix `..`, which the kubelet's atomic writer reserves.
fn validate_unreserved_path(path: &FieldCursor, errs: &mut ErrorList) {
    validate_descending_path(path, errs);
    if path.str().starts_with("..") && !path.str().starts_with("../") {
        path.invalid(errs, "must not start with '..'");
    }
}

pub(super) fn validate_no_backsteps(path: &FieldCursor, errs: &mut ErrorList) {
    if path.str().split('/').any(|part| part == "..") {
        path.invalid(errs, "must not contain '..'");
    }
}

/// Allows only labels and annotations in a template's metadata.
pub(super) fn validate_template_metadata(meta: &FieldCursor, errs: &mut ErrorList) {
    metadata::validate_annotations(&meta.field("annotations"), errs);
    metadata::validate_labels(&meta.field("labels"), errs);
    // Upstream derives these names from the Go fields.
    for (name, path_name) in [
        ("name", "name"),
        ("generateName", "generateName"),
        ("namespace", "namespace"),
        ("selfLink", "selfLink"),
        ("uid", "uID"),
        ("resourceVersion", "resourceVersion"),
        ("generation", "generation"),
        ("creationTimestamp", "creationTimestamp"),
        ("deletionTimestamp", "deletionTimestamp"),
        ("deletionGracePeriodSeconds", "deletionGracePeriodSeconds"),
        ("ownerReferences", "ownerReferences"),
        ("finalizers", "finalizers"),
        ("managedFields", "managedFields"),
    ] {
        let field = meta.field_as(name, path_name);
        field.forbidden_if_set(errs, "cannot be set");
    }
}
