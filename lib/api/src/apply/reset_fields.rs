//! Reset fields (upstream's `GetResetFields`): those that a write cannot change, and so gives no ownership of.

use crate::Schema;
use crate::schema::Shape;

type Paths = &'static [&'static [&'static str]];

const STATUS: Paths = &[&["status"]];
const SPEC: Paths = &[&["spec"]];
const ALL_BUT_STATUS: Paths = &[&["spec"], &["metadata"]];

/// Exceptions to the default, by kind and subresource.
const EXCEPTIONS: &[(&str, &str, Paths)] = &[
    ("APIService", "status", ALL_BUT_STATUS),
    ("CertificateSigningRequest", "", &[&["spec"], &["status"]]),
    ("CertificateSigningRequest", "approval", &[&["spec"], &["status", "certificate"]]),
    ("CertificateSigningRequest", "status", &[&["spec"], &["status", "conditions"]]),
    ("CustomResourceDefinition", "status", ALL_BUT_STATUS),
    ("Deployment", "status", &[&["spec"], &["metadata", "labels"]]),
    ("DeviceTaintRule", "status", ALL_BUT_STATUS),
    ("FlowSchema", "status", ALL_BUT_STATUS),
    ("Pod", "status", &[&["spec"], &["metadata", "deletionTimestamp"], &["metadata", "ownerReferences"]]),
    ("PodCertificateRequest", "status", ALL_BUT_STATUS),
    ("PriorityLevelConfiguration", "status", ALL_BUT_STATUS),
    ("ResourceClaim", "status", ALL_BUT_STATUS),
    ("ServiceCIDR", "status", ALL_BUT_STATUS),
    ("StorageVersionMigration", "status", ALL_BUT_STATUS),
    ("ValidatingAdmissionPolicy", "status", ALL_BUT_STATUS),
    ("VolumeAttachment", "status", ALL_BUT_STATUS),
];

/// Whether a write to `status` leaves the metadata unchanged.
pub fn keeps_metadata(schema: &Schema) -> bool {
    paths(schema, "status").contains(&&["metadata"][..])
}

/// The reset fields of a write to a subresource, or to the object itself if `subresource` is empty.
pub(super) fn paths(schema: &Schema, subresource: &str) -> Paths {
    let Shape::Struct(fields) = &schema.root.shape else { return &[] };
    let kind = fields.get().name;
    let exception = EXCEPTIONS.iter().find(|(of, part, _)| *of == kind && *part == subresource);
    match subresource {
        _ if exception.is_some() => exception.map_or(&[], |(_, _, paths)| paths),
        "" if schema.status_apart => STATUS,
        "status" if schema.source.is_some() => ALL_BUT_STATUS,
        "status" => SPEC,
        _ => &[],
    }
}
