//! Objects for tests, written as JSON.

use serde::de::DeserializeOwned;
use serde_json::Value;

/// The VolumeAttachment of the handle `h` of the driver `d` on the node `n`: `printf hdn | sha256sum`.
pub(crate) const ATTACHMENT: &str = "csi-9072ed11cc1acb5fa433a877ff339b6311d013f33bddd1d0092711a8ace5b16d";

pub(crate) fn parse<T: DeserializeOwned>(value: &Value) -> T {
    serde_json::from_value(value.clone()).unwrap()
}

/// Decodes an object as the caches do, with its unknown fields.
pub(crate) fn read<K: client::Object>(value: &Value) -> K {
    crate::unknown_fields::decode(&value.to_string().into()).unwrap()
}

/// The object with another value at a path such as `spec.replicas`.
pub(crate) fn with(object: &Value, path: &str, value: Value) -> Value {
    let mut object = object.clone();
    *path.split('.').fold(&mut object, |part, field| &mut part[field]) = value;
    object
}
