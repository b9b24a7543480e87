//! Volume sources, of pods and of PersistentVolumes.

use serde_json::Value;

use super::text::{ANNOTATIONS, LABELS, MAX_ANNOTATION_LENGTH, PrefixWriter, fill, or_none, truncate};
use crate::lookup::Lookup;

const FS: &str = "FSType:\t{fsType}";
const READ_ONLY: &str = "ReadOnly:\t{readOnly|false}";
const OPTIONAL: &str = "Optional:\t{optional|false}";
const SECRET: &str = "SecretRef:\t{ref secretRef}";
const PATH: &str = "Path:\t{path}";
const ID: &str = "VolumeID:\t{volumeID}";
const PARTITION: &str = "Partition:\t{partition|0}";
const TRUST_BUNDLE: &[&str] = &[
    "ClusterTrustBundleName:\t{name?}",
    "ClusterTrustBundleSigner:\t{signerName?}",
    "LabelSelector:\t{selector labelSelector?}",
    OPTIONAL,
];
const POD_CERTIFICATE: &[&str] = &[
    "PodCertificateSigner:\t{signerName}",
    "KeyType:\t{keyType}",
    "MaxExpirationSeconds:\t{maxExpirationSeconds?}",
];

/// Field, type and lines. A line that begins with `+` is shown for PersistentVolumes only.
#[rustfmt::skip]
const SOURCES: &[(&str, &str, &[&str])] = &[
    ("hostPath", "HostPath (bare host directory volume)", &[PATH, "HostPathType:\t{type}"]),
    ("emptyDir", "EmptyDir (a temporary directory that shares a pod's lifetime)",
        &["Medium:\t{medium}", "SizeLimit:\t{sizeLimit|<unset>}"]),
    ("secret", "Secret (a volume populated by a Secret)", &["SecretName:\t{secretName}", OPTIONAL]),
    ("configMap", "ConfigMap (a volume populated by a ConfigMap)", &["Name:\t{name}", OPTIONAL]),
    ("persistentVolumeClaim", "PersistentVolumeClaim (a reference to a PersistentVolumeClaim in the same namespace)",
        &["ClaimName:\t{claimName}", READ_ONLY]),
    ("projected", "Projected (a volume that contains injected data from multiple sources)", &[]),
    ("downwardAPI", "DownwardAPI (a volume populated by information about the pod)", &["Items:"]),
    ("ephemeral", "EphemeralVolume (an inline specification for a volume that gets created and deleted with the pod)", &[]),
    ("csi", "CSI (a Container Storage Interface (CSI) volume source)",
        &["Driver:\t{driver}", FS, "+VolumeHandle:\t{volumeHandle}", READ_ONLY]),
    ("image", "Image (a container image or OCI artifact)", &["Reference:\t{reference}", "PullPolicy:\t{pullPolicy}"]),
    ("local", "LocalVolume (a persistent volume backed by local storage on a node)", &[PATH]),
    ("nfs", "NFS (an NFS mount that lasts the lifetime of a pod)", &["Server:\t{server}", PATH, READ_ONLY]),
    ("iscsi", "ISCSI (an ISCSI Disk resource that is attached to a kubelet's host machine and then exposed to the pod)",
        &["TargetPortal:\t{targetPortal}", "IQN:\t{iqn}", "Lun:\t{lun|0}", "ISCSIInterface\t{iscsiInterface}", FS, READ_ONLY,
          "Portals:\t{list portals}", "DiscoveryCHAPAuth:\t{chapAuthDiscovery|false}",
          "SessionCHAPAuth:\t{chapAuthSession|false}", SECRET, "InitiatorName:\t{initiatorName|<none>}"]),
    ("fc", "FC (a Fibre Channel disk)", &["TargetWWNs:\t{words targetWWNs}", "LUN:\t{lun|<none>}", FS, READ_ONLY]),
    ("rbd", "RBD (a Rados Block Device mount on the host that shares a pod's lifetime)",
        &["CephMonitors:\t{list monitors}", "RBDImage:\t{image}", FS, "RBDPool:\t{pool}", "RadosUser:\t{user}",
          "Keyring:\t{keyring}", SECRET, READ_ONLY]),
    ("cephfs", "CephFS (a CephFS mount on the host that shares a pod's lifetime)",
        &["Monitors:\t{list monitors}", PATH, "User:\t{user}", "SecretFile:\t{secretFile}", SECRET, READ_ONLY]),
    ("glusterfs", "Glusterfs (a Glusterfs mount on the host that shares a pod's lifetime)",
        &["EndpointsName:\t{endpoints}", "+EndpointsNamespace:\t{endpointsNamespace|<unset>}", PATH, READ_ONLY]),
    ("flexVolume", "FlexVolume (a generic volume resource that is provisioned/attached using an exec based plugin)",
        &["Driver:\t{driver}", FS, SECRET, READ_ONLY, "Options:\t{go options|map[]}"]),
    ("gitRepo", "GitRepo (a volume that is pulled from git when the pod is created)",
        &["Repository:\t{repository}", "Revision:\t{revision}"]),
    ("gcePersistentDisk", "GCEPersistentDisk (a Persistent Disk resource in Google Compute Engine)",
        &["PDName:\t{pdName}", FS, PARTITION, READ_ONLY]),
    ("awsElasticBlockStore", "AWSElasticBlockStore (a Persistent Disk resource in AWS)", &[ID, FS, PARTITION, READ_ONLY]),
    ("azureDisk", "AzureDisk (an Azure Data Disk mount on the host and bind mount to the pod)",
        &["DiskName:\t{diskName}", "DiskURI:\t{diskURI}", "Kind: \t{kind}", FS, "CachingMode:\t{cachingMode}", READ_ONLY]),
    ("azureFile", "AzureFile (an Azure File Service mount on the host and bind mount to the pod)",
        &["SecretName:\t{secretName}", "+SecretNamespace:\t{secretNamespace}", "ShareName:\t{shareName}", READ_ONLY]),
    ("vsphereVolume", "vSphereVolume (a Persistent Disk resource in vSphere)",
        &["VolumePath:\t{volumePath}", FS, "StoragePolicyName:\t{storagePolicyName}"]),
    ("cinder", "Cinder (a Persistent Disk resource in OpenStack)", &[ID, FS, READ_ONLY, SECRET]),
    ("portworxVolume", "PortworxVolume (a Portworx Volume resource)", &[ID]),
];

/// Describes the source among the fields of a pod's volume or of a PersistentVolume's spec.
pub(super) fn source(text: &mut PrefixWriter, holder: &Value, is_persistent: bool) {
    let Some((field, title, lines)) = SOURCES.iter().find(|source| holder.has(source.0)) else {
        return text.line(1, "<unknown>");
    };
    let source = &holder[*field];
    text.field(2, "Type", title);
    for line in lines.iter().filter(|line| is_persistent || !line.starts_with('+')) {
        text.lines(2, source, &[line.trim_start_matches('+')]);
    }
    match *field {
        "projected" => source.items("sources").iter().for_each(|entry| {
            text.optional(2, &entry["secret"], &["SecretName:\t{name}", OPTIONAL]);
            text.optional(2, &entry["configMap"], &["ConfigMapName:\t{name}", OPTIONAL]);
            text.optional(2, &entry["downwardAPI"], &["DownwardAPI:\ttrue"]);
            text.optional(
                2,
                &entry["serviceAccountToken"],
                &["TokenExpirationSeconds:\t{expirationSeconds}"],
            );
            text.optional(2, &entry["clusterTrustBundle"], TRUST_BUNDLE);
            text.optional(2, &entry["podCertificate"], POD_CERTIFICATE);
        }),
        "downwardAPI" => source.items("items").iter().for_each(|item| {
            text.lines(
                3,
                item,
                &["{fieldRef.fieldPath?} -> {path}", "{resourceFieldRef.resource?} -> {path}"],
            );
        }),
        "ephemeral" => {
            let claim = &source["volumeClaimTemplate"];
            text.field(2, "StorageClass", class_name(claim));
            text.lines(2, claim, &["Volume:\t{spec.volumeName}"]);
            // kubectl indents each piece of these lines once more.
            for (template, indent) in [(LABELS, "\n        "), (ANNOTATIONS, "\n    ")] {
                let lines = fill(template, claim).unwrap_or_default();
                text.line(2, &lines.replace('\t', "\t    ").replace('\n', indent));
            }
            claim_tail(text, 2, claim);
        }
        "csi" => {
            let attributes = source.entries("volumeAttributes").into_iter();
            let lines = attributes.map(|(key, value)| {
                format!("    {}", truncate(&format!("{key}={}", value.text("")), MAX_ANNOTATION_LENGTH))
            });
            text.field(2, "VolumeAttributes", &or_none(lines.collect::<Vec<_>>().join("\n        \t")));
        }
        _ => {}
    }
}

/// The class of a claim or volume.
pub(super) fn class_name(object: &Value) -> &str {
    let annotation = object["metadata"]["annotations"]["volume.beta.kubernetes.io/storage-class"].as_str();
    annotation.unwrap_or(object.text("spec.storageClassName"))
}

/// The lines that claims and templates of ephemeral volumes end with.
pub(super) fn claim_tail(text: &mut PrefixWriter, level: usize, claim: &Value) {
    let bound = ["Capacity:\t{status.capacity.storage|0}", "Access Modes:\t{modes status.accessModes}"];
    text.lines(
        level,
        claim,
        if claim.has("spec.volumeName") { &bound } else { &["Capacity:\t", "Access Modes:\t"] },
    );
    text.lines(level, claim, &["VolumeMode:\t{spec.volumeMode?}"]);
    let source = ["DataSource:", "  APIGroup:\t{apiGroup?}", "  Kind:\t{kind}", "  Name:\t{name}"];
    text.optional(level, claim.at("spec.dataSource"), &source);
}
