//! Decodes request bodies against a schema: the counterpart of upstream's serializers, strict decoding and CRD pruning.
//!
//! Built-in kinds come out as after a round trip through upstream's Go types: unknown fields dropped, quantities and
//! times canonical, `omitempty` fields omitted and the others present.

mod blanks;
mod in_place;
mod keys;
mod path;
mod scalar;
mod syntax;
mod typed;

use serde::de::DeserializeSeed;
use serde_json::Value;
use thiserror::Error;

use crate::Schema;
pub use crate::codec::{from_slice, from_value, instantiate, to_vec};
use crate::limits::Size;
use crate::schema::{Shape, StructRef, Type};
pub use blanks::Blanks;
use path::Path;
pub use scalar::time_error;
pub(crate) use syntax::syntax_error;
use typed::{Seed, Stage, State};

/// What to do about unknown and duplicate fields: the `fieldValidation` parameter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FieldValidation {
    /// Reject the object.
    Strict,
    /// Drop unknown fields, with a warning.
    #[default]
    Warn,
    /// Drop unknown fields silently.
    Ignore,
}

/// A decoded object, without its unknown fields.
#[derive(Debug)]
pub struct Decoded {
    /// The object.
    pub object: Value,
    /// Messages for the `Warning` header, as `unknown field "spec.foo"`.
    pub warnings: Vec<String>,
    /// The empty lists and maps that decoding dropped.
    pub blanks: Blanks,
}

/// Why a body cannot be decoded; the message is upstream's.
#[derive(Debug, Error, PartialEq, Eq)]
pub enum DecodeError {
    /// The body is not a JSON or YAML object, so its kind is unknown.
    #[error("{0}")]
    Unrecognized(String),
    /// A value has the wrong type, or a limit is exceeded.
    #[error("{0}")]
    Malformed(String),
    /// Strict mode found unknown or duplicate fields.
    #[error("strict decoding error: {}", .0.join(", "))]
    Strict(Vec<String>),
}

impl DecodeError {
    /// Whether [`prune`] or [`restore`] stopped at a limit, which the message names. That is a client error (4xx).
    pub fn is_limit(&self) -> bool {
        matches!(self, Self::Malformed(msg) if msg.contains(typed::TOO_MANY_OMITTED) || msg.ends_with(&crate::limits::too_deep()))
    }

    /// The complete message of the 400 response, for a body that should be a `kind` in `version`.
    pub fn rejection_message(&self, body: &[u8], version: &str, kind: &str) -> String {
        match self {
            Self::Unrecognized(_) => {
                format!(
                    "the object provided is unrecognized (must be of type {kind}): {self} ({})",
                    excerpt(body)
                )
            }
            _ => format!("{kind} in version {version:?} cannot be handled as a {kind}: {self}"),
        }
    }
}

/// Decodes JSON against a schema.
pub fn json(body: &[u8], schema: &Schema, mode: FieldValidation) -> Result<Decoded, DecodeError> {
    if let Some(msg) = syntax::depth_error(body) {
        return Err(unrecognized(msg));
    }
    let mut state = State { size: Some(Size::default()), ..State::default() };
    let mut deserializer = serde_json::Deserializer::from_slice(body);
    let object = seed(schema, &mut state).deserialize(&mut deserializer);
    match object.and_then(|object| deserializer.end().map(|()| object)) {
        Ok(object) if object.is_object() => {
            state.error = state.error.map(|message| syntax::quote_number(message, body));
            state.finish(object, mode)
        }
        Ok(_) => Err(unrecognized(syntax::not_an_object(body))),
        Err(error) => match (syntax::syntax_error(body), state.error) {
            (Some(msg), _) => Err(unrecognized(msg)),
            (None, Some(message)) => Err(DecodeError::Malformed(syntax::quote_number(message, body))),
            (None, None) => Err(unrecognized(error.to_string())),
        },
    }
}

/// Decodes YAML against a schema.
pub fn yaml(body: &[u8], schema: &Schema, mode: FieldValidation) -> Result<Decoded, DecodeError> {
    let read = crate::yaml::read(body).map_err(|error| DecodeError::Unrecognized(error.to_string()));
    let (mut value, duplicates) = read?;
    if value.is_null() {
        value = Value::Object(Default::default());
    }
    if !value.is_object() {
        return Err(unrecognized(syntax::not_an_object(value.to_string().as_bytes())));
    }
    let strict_errors = Vec::from_iter(duplicates.map(|error| (Stage::Parsing, error)));
    let mut state = State { strict_errors, ..State::default() };
    let object = seed(schema, &mut state).deserialize(value);
    match object {
        Ok(object) => state.finish(object, mode),
        Err(error) => Err(DecodeError::Malformed(state.error.unwrap_or_else(|| error.to_string()))),
    }
}

/// Normalizes an object that was built in memory, as by a patch, to the form that decoding gives. Returns warnings
/// about the unknown fields, and the empty lists and maps, that it dropped. After an error, the object lacks the
/// malformed values.
pub fn prune(object: &mut Value, schema: &Schema) -> Result<(Vec<String>, Blanks), DecodeError> {
    prune_with(object, schema, State::default())
}

fn prune_with(
    object: &mut Value,
    schema: &Schema,
    mut state: State,
) -> Result<(Vec<String>, Blanks), DecodeError> {
    in_place::decode(object, seed(schema, &mut state))
        .map_err(|error| DecodeError::Malformed(state.error.take().unwrap_or_else(|| error.to_string())))?;
    let finished = state.finish(Value::Null, FieldValidation::Warn)?;
    Ok((finished.warnings, finished.blanks))
}

/// Like [`prune`], with the messages and number conversions of upstream's `FromUnstructured`, which it uses after a
/// strategic merge patch or an apply.
pub fn restore(object: &mut Value, schema: &Schema) -> Result<(Vec<String>, Blanks), DecodeError> {
    prune_with(object, schema, State { from_unstructured: true, ..State::default() })
}

/// Decodes a JSON document without a schema, such as a patch. Warnings name duplicate fields.
pub fn document(body: &[u8]) -> Result<Decoded, DecodeError> {
    let mut state = State { custom: true, size: Some(Size::default()), ..State::default() };
    let mut deserializer = serde_json::Deserializer::from_slice(body);
    let value =
        Seed { kind: &Type::RAW, path: &Path::ROOT, state: &mut state }.deserialize(&mut deserializer);
    match value.and_then(|value| deserializer.end().map(|()| value)) {
        Ok(value) => state.finish(value, FieldValidation::Warn),
        Err(error) => {
            let message = syntax::syntax_error(body).or(state.error).unwrap_or_else(|| error.to_string());
            Err(DecodeError::Malformed(message))
        }
    }
}

/// Peeks at the `apiVersion` and `kind` of a JSON body; each is empty if absent or malformed.
pub fn type_of(body: &[u8]) -> (String, String) {
    let mut found = (String::new(), String::new());
    // The visitor stops with an error once it has both. Decoding reports a malformed body later.
    let _ = syntax::TypeSeed(&mut found).deserialize(&mut serde_json::Deserializer::from_slice(body));
    found
}

fn seed<'a>(schema: &'a Schema, state: &'a mut State) -> Seed<'a> {
    state.custom = matches!(&schema.root.shape, Shape::Struct(StructRef::Custom(_)));
    Seed { kind: &schema.root, path: &Path::ROOT, state }
}

fn unrecognized(error: String) -> DecodeError {
    DecodeError::Unrecognized(format!("couldn't get version/kind; json parse error: {error}"))
}

/// The start of a body for error messages: text if it looks like JSON, else hexadecimal.
fn excerpt(body: &[u8]) -> String {
    const MAX_BYTES: usize = 30;
    let shown = &body[..body.len().min(MAX_BYTES)];
    let more = if body.len() > MAX_BYTES { " ..." } else { "" };
    match body.first() {
        None => "<empty>".to_owned(),
        Some(b'{') => format!("{}{more}", String::from_utf8_lossy(shown)),
        Some(_) => format!("{}{more}", shown.iter().map(|byte| format!("{byte:02x}")).collect::<String>()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::builtin;
    use serde_json::json;

    fn decode(kind: &str, body: &str) -> Result<Decoded, DecodeError> {
        let group = if matches!(kind, "Deployment") { "apps" } else { "" };
        json(body.as_bytes(), &builtin(group, "v1", kind).unwrap(), FieldValidation::Warn)
    }

    #[test]
    fn wrong_types_are_described_as_go_does() {
        for (kind, body, message) in [
            (
                "Deployment",
                r#"{"spec":{"replicas":"3"}}"#,
                "string into Go struct field DeploymentSpec.spec.replicas of type int32",
            ),
            (
                "Deployment",
                r#"{"spec":{"replicas":1.5}}"#,
                "number 1.5 into Go struct field DeploymentSpec.spec.replicas of type int32",
            ),
            (
                "Deployment",
                r#"{"spec":{"replicas":1e10}}"#,
                "number 1e10 into Go struct field DeploymentSpec.spec.replicas of type int32",
            ),
            (
                "Deployment",
                r#"{"spec":{"replicas":3000000000}}"#,
                "number 3000000000 into Go struct field DeploymentSpec.spec.replicas of type int32",
            ),
            (
                "Deployment",
                r#"{"spec":{"template":{"spec":3}}}"#,
                "number into Go struct field PodTemplateSpec.spec.template.spec of type v1.PodSpec",
            ),
            (
                "Deployment",
                r#"{"spec":{"strategy":{"rollingUpdate":{"maxSurge":[]}}}}"#,
                "array into Go struct field RollingUpdateDeployment.spec.strategy.rollingUpdate.maxSurge of type int32",
            ),
            (
                "Service",
                r#"{"spec":{"ports":"80"}}"#,
                "string into Go struct field ServiceSpec.spec.ports of type []v1.ServicePort",
            ),
            ("ConfigMap", r#"{"data":{"a":1}}"#, "number into Go struct field ConfigMap.data of type string"),
            (
                "ConfigMap",
                r#"{"data":["x"]}"#,
                "array into Go struct field ConfigMap.data of type map[string]string",
            ),
            (
                "ConfigMap",
                r#"{"metadata":{"labels":"x"}}"#,
                "string into Go struct field ObjectMeta.metadata.labels of type map[string]string",
            ),
            (
                "Pod",
                r#"{"spec":{"containers":[{"ports":[{"protocol":6}]}]}}"#,
                "number into Go struct field ContainerPort.spec.containers.ports.protocol of type v1.Protocol",
            ),
            (
                "Pod",
                r#"{"spec":{"volumes":[{"emptyDir":true}]}}"#,
                "bool into Go struct field Volume.spec.volumes.VolumeSource.emptyDir of type v1.EmptyDirVolumeSource",
            ),
        ] {
            let error = decode(kind, body).unwrap_err();
            assert_eq!(error.to_string(), format!("json: cannot unmarshal {message}"), "{body}");
        }
    }

    #[test]
    fn restore_uses_the_messages_of_from_unstructured() {
        for (spec, message) in [
            (json!({"containers": "x"}), "cannot restore slice from string"),
            (json!({"containers": [3]}), "cannot restore struct from: int64"),
            (json!({"nodeSelector": true}), "cannot restore map from bool"),
            (json!({"priority": "x"}), "unrecognized type: int32"),
            (json!({"hostname": 3}), "cannot convert int64 to string"),
            (json!({"priority": 1.5}), "cannot convert float64 to int32"),
        ] {
            let error = restore(&mut json!({"spec": spec}), &builtin("", "v1", "Pod").unwrap()).unwrap_err();
            assert_eq!(error.to_string(), message);
        }
        let mut large = json!({"spec": {"priority": 3_000_000_000_i64}});
        restore(&mut large, &builtin("", "v1", "Pod").unwrap()).unwrap();
        assert_eq!(large["spec"]["priority"], -1_294_967_296);
    }

    #[test]
    fn unknown_and_duplicate_fields_are_named_in_order() {
        let body = r#"{"metadata":{"labels":{"a":"1","a":"2"},"Name":"x"},"data":{"k":"1","k":"2"},"data":{"k":"3"},"extra":{}}"#;
        let decoded = decode("ConfigMap", body).unwrap();
        assert_eq!(decoded.object, json!({"metadata": {"labels": {"a": "2"}}, "data": {"k": "3"}}));
        assert_eq!(
            decoded.warnings,
            [
                r#"duplicate field "metadata.labels.a""#,
                r#"unknown field "metadata.Name""#,
                r#"duplicate field "data.k""#,
                r#"duplicate field "data""#,
                r#"unknown field "extra""#
            ]
        );
        let decoded = decode("Pod", r#"{"spec":{"containers":[{"imagee":"x"}]}}"#).unwrap();
        assert_eq!(decoded.warnings, [r#"unknown field "spec.containers[0].imagee""#]);
    }

    #[test]
    fn objects_come_out_as_upstream_writes_them() {
        let body = r#"{"metadata":{"creationTimestamp":null,"labels":{}},"spec":{"hostNetwork":false,"priority":0,
            "containers":[{"name":"c","resources":{"limits":{"cpu":1,"memory":"1024Mi"}},"args":[],"stdin":true}]}}"#;
        let containers =
            json!([{"name": "c", "resources": {"limits": {"cpu": "1", "memory": "1Gi"}}, "stdin": true}]);
        let expected =
            json!({"metadata": {}, "spec": {"priority": 0, "containers": containers}, "status": {}});
        assert_eq!(decode("Pod", body).unwrap().object, expected);
        let mut again = expected.clone();
        assert!(prune(&mut again, &builtin("", "v1", "Pod").unwrap()).unwrap().0.is_empty());
        assert_eq!(again, expected);
    }

    #[test]
    fn malformed_bodies_are_unrecognized() {
        let error = decode("Pod", "31").unwrap_err();
        let target = r#"struct { APIVersion string "json:\"apiVersion,omitempty\""; Kind string "json:\"kind,omitempty\"" }"#;
        let expected = format!("json: cannot unmarshal number into Go value of type {target} (3331)");
        assert!(error.rejection_message(b"31", "v1", "Pod").ends_with(&expected), "{error}");
        let deep = format!("{{\"a\":{}{}}}", "[".repeat(10_000), "]".repeat(10_000));
        let error = decode("Pod", &deep).unwrap_err().to_string();
        assert!(error.ends_with("invalid character '[' exceeded max depth"), "{error}");
        let body = br#"{"apiVersion":"v1","kind":"Pod","metadata":{}"#;
        let error = json(body, &builtin("", "v1", "Pod").unwrap(), FieldValidation::Strict).unwrap_err();
        let expected = r#"the object provided is unrecognized (must be of type Pod): couldn't get version/kind; json parse error: unexpected end of JSON input ({"apiVersion":"v1","kind":"Pod ...)"#;
        assert_eq!(error.rejection_message(body, "v1", "Pod"), expected);
        assert_eq!(type_of(body), ("v1".to_owned(), "Pod".to_owned()));
    }

    #[test]
    fn bodies_past_a_limit_are_rejected_with_the_field() {
        let list = |item: &str, count: usize| vec![item; count].join(",");
        let pod = format!(r#"{{"spec":{{"containers":[{}]}}}}"#, list("{}", 293_000));
        let error = decode("Pod", &pod).unwrap_err().to_string();
        assert_eq!(error, "spec.containers[50000]: the object must omit at most 100000 non-optional fields");
        for (value, message) in [
            (
                format!("[{}]", list("[0]", 200_002)),
                "a[200001]: the object must have at most 200000 non-empty",
            ),
            (format!("[{}]", list("0", 1_000_000)), "a[999998]: the object must have at most 1000000 values"),
            ("[".repeat(200) + &"]".repeat(200), "[0][0]: exceeded max depth of 120"),
        ] {
            let error = document(format!(r#"{{"a":{value}}}"#).as_bytes()).unwrap_err().to_string();
            assert!(error.contains(message), "{error}");
        }
    }

    #[test]
    fn floats_of_a_custom_resource_keep_their_value() {
        for number in ["0.9574868439049181", "7.777777777777778e+99", "2.2250738585072014e-308"] {
            let object = document(format!(r#"{{"a":{number}}}"#).as_bytes()).unwrap().object;
            assert_eq!(object["a"].as_f64(), number.parse().ok(), "{number}");
        }
    }

    #[test]
    fn times_that_no_client_can_read_are_rejected() {
        let at = |time: &str| decode("Pod", &format!(r#"{{"status":{{"startTime":"{time}"}}}}"#));
        assert_eq!(at("9999-12-31T23:59:59Z").unwrap().object["status"]["startTime"], "9999-12-31T23:59:59Z");
        assert!(at("0000-01-01T00:00:00+01:00").unwrap_err().to_string().contains("year out of range"));
        let mut stored = json!({"status": {"startTime": "-001-12-31T23:00:00Z"}});
        prune(&mut stored, &builtin("", "v1", "Pod").unwrap()).unwrap();
        assert_eq!(stored["status"]["startTime"], "0000-01-01T00:00:00Z");
    }

    #[test]
    fn schema_unions_hold_only_their_alternatives() {
        let schema = crate::schema::named("apiextensions.v1", "JSONSchemaProps").unwrap();
        let decode = |body: &str| json(body.as_bytes(), &schema, FieldValidation::Warn).map(|it| it.object);
        let object = decode(r#"{"items": 5, "additionalProperties": false, "dependencies": {"a": ["b"]}}"#);
        assert_eq!(object.unwrap(), json!({"additionalProperties": false, "dependencies": {"a": ["b"]}}));
        for body in [r#"{"additionalProperties": "x"}"#, r#"{"additionalItems": []}"#] {
            assert_eq!(decode(body).unwrap_err().to_string(), "boolean or JSON schema expected");
        }
        assert!(decode(r#"{"dependencies": {"a": [1]}}"#).is_err());
    }
}
