//! Decoding of stored objects, including those with times that the types of `k8s-openapi` cannot hold.
//!
//! Go writes an unset time as `null` where those types require one, and its years go from 0 to the end of 9999,
//! whereas `jiff` ends 26 hours earlier. A stored time may also lie in the year -1. Such times are clamped, in a
//! second attempt that only these objects pay for: by type where the decoder is serde's, else by the names of fields.

use std::sync::LazyLock;

use jiff::Timestamp;
use prometheus::IntCounterVec;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tracing::warn;

use crate::projection::PartialMetadata;
use crate::{Error, Raw};

/// Go's zero time, which means the same as `null` when it is written back.
const ZERO: &str = "0001-01-01T00:00:00Z";
/// Fields whose keys the user chooses, so that a key which looks like a time's means nothing.
const OPAQUE: [&str; 7] =
    ["annotations", "data", "fieldsV1", "nodeSelector", "options", "parameters", "volumeAttributes"];

static UNDECODABLE: LazyLock<IntCounterVec> = LazyLock::new(|| {
    let help = "Objects from the API server that could not be decoded.";
    process::series::counters("windlass_undecodable_objects_total", help, &["resource"])
});

/// Decodes an object, or a part of one, that came from the API server. Times out of range are clamped.
pub fn decode<K: DeserializeOwned>(json: &[u8]) -> Result<K, Error> {
    api::decode::from_slice(json).map_err(|error| Error::Protocol(error.to_string()))
}

/// As [`decode`], with the caller's own decoder. A panic in it is an error.
pub fn decode_with<K>(json: &Raw, read: impl Fn(&Raw) -> Result<K, Error>) -> Result<K, Error> {
    let attempts = || read(json).or_else(|error| read(&with_readable_times(json).ok_or(error)?));
    process::contain(attempts).unwrap_or_else(|panicked| Err(Error::Protocol(panicked.to_string())))
}

/// Logs an object that cannot be decoded, and counts it in `windlass_undecodable_objects_total`.
pub fn report_undecodable(resource: &str, json: &[u8], error: &Error) {
    UNDECODABLE.with_label_values(&[resource]).inc();
    let object = PartialMetadata::parse(json).map(|metadata| metadata.key.to_string());
    warn!(resource, object, %error, "cannot decode an object");
}

/// `None` if no time needs a change.
fn with_readable_times(json: &[u8]) -> Option<Raw> {
    let mut object: Value = serde_json::from_slice(json).ok()?;
    let (mut pending, mut has_changed) = (vec![("", false, &mut object)], false);
    while let Some((name, in_status, value)) = pending.pop() {
        match value {
            Value::String(text) if is_time_field(name) && text.parse::<Timestamp>().is_err() => {
                if let Some(clamped) = api::time::parse(text) {
                    *text = clamped.to_string();
                    has_changed = true;
                }
            }
            Value::Array(items) => pending.extend(items.iter_mut().map(|item| (name, in_status, item))),
            Value::Object(fields) if !OPAQUE.contains(&name) => {
                let is_condition = in_status && name == "conditions";
                if is_condition && fields.get("lastTransitionTime").is_none_or(Value::is_null) {
                    fields.insert("lastTransitionTime".to_owned(), ZERO.into());
                    has_changed = true;
                }
                let in_status = in_status || name == "status";
                pending.extend(fields.iter_mut().map(|(name, field)| (name.as_str(), in_status, field)));
            }
            _ => {}
        }
    }
    has_changed.then(|| object.to_string().into())
}

fn is_time_field(name: &str) -> bool {
    ["Time", "Timestamp", "At"].iter().any(|suffix| name.ends_with(suffix))
        || ["time", "timeAdded", "timestamp", "notAfter", "notBefore"].contains(&name)
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::apps::v1::{ControllerRevision, Deployment};
    use k8s_openapi::api::core::v1::{Node, Service};
    use serde_json::json;

    use super::*;

    const EARLIEST: &str = "0000-01-01T00:00:00Z";
    const LATEST: &str = "9999-12-30T22:00:00Z";

    /// Reads it in both ways, which must agree.
    fn read<K: DeserializeOwned + PartialEq + std::fmt::Debug>(object: &Value) -> Result<K, Error> {
        let json = Raw::from(object.to_string());
        let plain = |json: &Raw| {
            serde_json::from_slice::<K>(json).map_err(|error| Error::Protocol(error.to_string()))
        };
        assert_eq!(decode_with(&json, plain).ok(), decode(&json).ok());
        decode(&json)
    }

    #[test]
    fn a_condition_without_a_time_does_not_hide_its_object() {
        let set = "2026-01-01T00:00:00Z";
        let conditions = json!([
            {"type": "Null", "lastTransitionTime": null},
            {"type": "Absent"},
            {"type": "Set", "lastTransitionTime": set},
        ]);
        let service: Service = read(&json!({"status": {"conditions": conditions}})).unwrap();
        let conditions = service.status.unwrap().conditions.unwrap();
        let times: Vec<_> = conditions.iter().map(|one| json!(one.last_transition_time)).collect();
        assert_eq!(times, [ZERO, ZERO, set]);
        let malformed = json!({"spec": {"ports": 1}, "status": {"conditions": [{"type": "Absent"}]}});
        assert!(read::<Service>(&malformed).is_err());
    }

    #[test]
    fn times_out_of_range_are_clamped_and_annotations_are_not() {
        for (stored, expected) in [
            ("-0001-12-31T23:00:00Z", EARLIEST),
            ("-001-12-31T23:00:00Z", EARLIEST),
            ("0000-01-01T00:00:00Z", EARLIEST),
            ("9999-01-01T00:00:00Z", "9999-01-01T00:00:00Z"),
            ("9999-12-31T23:59:59Z", LATEST),
            ("9999-12-31T23:59:59.999999Z", LATEST),
        ] {
            let metadata = json!({"creationTimestamp": stored, "annotations": {"endTime": stored}});
            let deployment: Deployment =
                read(&json!({"spec": {"template": {"metadata": metadata}}})).unwrap();
            assert_eq!(
                json!(deployment.spec.unwrap().template.metadata),
                json!({"creationTimestamp": expected, "annotations": {"endTime": stored}})
            );
            let node: Node = read(&json!({"spec": {"taints": [{"timeAdded": stored}]}})).unwrap();
            assert_eq!(json!(node)["spec"]["taints"][0]["timeAdded"], expected);
        }
    }

    #[test]
    fn the_deepest_stored_object_is_read() {
        let data = (0..125).fold(json!(1), |inner, _| json!({"a": inner}));
        let metadata = json!({"managedFields": [{"time": "9999-12-31T23:59:59Z"}]});
        let revision: ControllerRevision = read(&json!({"metadata": metadata, "data": data})).unwrap();
        assert_eq!(revision.data.unwrap().0, data);
    }

    #[test]
    fn a_panic_in_a_decoder_is_an_error() {
        assert!(decode_with::<()>(&Raw::new(), |_| panic!("on purpose")).is_err());
    }
}
