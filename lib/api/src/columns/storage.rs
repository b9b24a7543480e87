//! The cells of PersistentVolumes, claims and storage classes.

use serde_json::Value;

use super::cells::{Function, field, join, some_if};
use crate::json::JsonExt;

pub(super) fn lookup(name: &str) -> Option<Function> {
    Some(match name {
        "access_modes" => |modes, _| access_modes(modes).into(),
        "volume_phase" => |volume, _| {
            let deleted = !volume["metadata"]["deletionTimestamp"].is_null();
            if deleted { "Terminating" } else { field(&volume["status"], "phase") }.into()
        },
        "storage_class" => |volume, _| {
            let annotation = &volume["metadata"]["annotations"]["volume.beta.kubernetes.io/storage-class"];
            annotation.as_str().unwrap_or_else(|| field(&volume["spec"], "storageClassName")).into()
        },
        "bound_capacity" => |claim, _| {
            match field(&claim["spec"], "volumeName") {
                "" => "",
                _ => claim["status"]["capacity"]["storage"].as_str().unwrap_or("0"),
            }
            .into()
        },
        "bound_modes" => |claim, _| {
            match field(&claim["spec"], "volumeName") {
                "" => String::new(),
                _ => access_modes(&claim["status"]["accessModes"]),
            }
            .into()
        },
        "class_name" => |class, _| class_name(class).into(),
        "audiences" => |requests, _| {
            some_if(requests, join(requests.items().iter().map(|request| field(request, "audience")), ","))
        },
        _ => return None,
    })
}

fn access_modes(modes: &Value) -> String {
    let short = [
        ("ReadWriteOnce", "RWO"),
        ("ReadOnlyMany", "ROX"),
        ("ReadWriteMany", "RWX"),
        ("ReadWriteOncePod", "RWOP"),
    ];
    let has = |mode: &str| modes.items().iter().any(|found| found == mode);
    join(short.into_iter().filter(|(mode, _)| has(mode)).map(|(_, short)| short), ",")
}

/// The annotations that mark a StorageClass or IngressClass as the default.
const DEFAULT_CLASS_ANNOTATIONS: [&str; 3] = [
    "storageclass.kubernetes.io/is-default-class",
    "storageclass.beta.kubernetes.io/is-default-class",
    "ingressclass.kubernetes.io/is-default-class",
];

fn class_name(class: &Value) -> String {
    let metadata = &class["metadata"];
    let default = DEFAULT_CLASS_ANNOTATIONS.iter().any(|name| metadata["annotations"][name] == "true");
    format!("{}{}", field(metadata, "name"), if default { " (default)" } else { "" })
}
