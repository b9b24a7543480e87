//! Decodes a request body into an object of the expected kind.

use api::decode::{self, DecodeError, Decoded, FieldValidation};
use api::json::JsonExt;
use api::{Cause, FieldError, Resource, Schema, protobuf};
use serde_json::Value;

use crate::error::{Error, OBJECT_FORMATS};
use crate::registry::meta;
use crate::request::Request;
use crate::storage::is_custom;

/// The group, version, kind and schema that a body must have.
#[derive(Clone, Copy, Debug)]
pub(super) struct Expected<'a> {
    pub(super) group: &'a str,
    pub(super) version: &'a str,
    pub(super) kind: &'a str,
    pub(super) schema: &'a Schema,
}

impl<'a> Expected<'a> {
    pub(super) fn resource(resource: &'a Resource) -> Self {
        Self {
            group: &resource.group,
            version: &resource.version,
            kind: &resource.kind,
            schema: &resource.schema,
        }
    }

    /// What an update or a patch is written as: a Scale, or the resource's own kind.
    pub(super) fn update(request: &'a Request) -> Self {
        if request.subresource == "scale" {
            super::scale::expected()
        } else {
            Self::resource(&request.resource)
        }
    }

    fn rejection(&self, body: &[u8], error: &DecodeError) -> Error {
        Error::BadRequest(error.rejection_message(body, self.version, self.kind))
    }

    pub(super) fn api_version(&self) -> String {
        if self.group.is_empty() { self.version.to_owned() } else { [self.group, "/", self.version].concat() }
    }

    /// Why an object's apiVersion and kind do not match, if they do not. Empty ones match.
    pub(super) fn type_mismatch(&self, api_version: &str, kind: &str) -> Option<String> {
        let wanted = self.api_version();
        let api_version = if api_version.is_empty() { wanted.as_str() } else { api_version };
        let kind = if kind.is_empty() { self.kind } else { kind };
        if kind == self.kind && api_version == wanted {
            return None;
        }
        let kube_core::GroupVersion { group, version } = api::group_version(api_version);
        let is_known =
            api::builtin().iter().any(|r| r.group == group && r.version == version && r.kind == kind)
                || (api_version == "v1" && kind == "List");
        if kind == self.kind && (group == self.group && is_known || RETIRED.contains(&api_version)) {
            None
        } else if is_known {
            let package = self.group.split('.').next().filter(|name| !name.is_empty()).unwrap_or("core");
            Some(format!("converting ({version}.{kind}) to ({package}.{}): unknown conversion", self.kind))
        } else {
            Some(format!("no kind {kind:?} is registered for version {api_version:?} in scheme \"windlass\""))
        }
    }
}

/// Decodes the body of a request. Unknown fields become warnings or errors, as the request asks.
pub(super) fn read(request: &Request, expected: Expected<'_>) -> Result<Value, Error> {
    let (body, mode) = (&request.body, request.options.field_validation);
    let version = expected.api_version();
    let decoded = match request.content_type.as_str() {
        "" | "application/json" | "*/*" => {
            let (api_version, kind) = decode::type_of(body);
            if expected.schema.source.is_some() {
                let decoded = decode::json(body, expected.schema, mode);
                if !matches!(decoded, Err(DecodeError::Unrecognized(_))) {
                    let object = || serde_json::from_slice(body).unwrap_or_default();
                    check_custom(body, &expected, &api_version, &kind, object)?;
                }
                decoded
            } else {
                check_type(&expected, &api_version, &kind)?;
                let body = if body.as_ref() == b"null" { b"{}" } else { body.as_ref() };
                decode::json(body, expected.schema, mode)
            }
        }
        "application/yaml" => decode::yaml(body, expected.schema, mode),
        "application/vnd.kubernetes.protobuf" => {
            let envelope = protobuf::open(body)
                .map_err(|error| expected.rejection(body, &DecodeError::Unrecognized(error.to_string())))?;
            check_type(&expected, &envelope.api_version, &envelope.kind)?;
            let mut object = protobuf::decode(envelope.raw, expected.schema)
                .map_err(|error| Error::BadRequest(error.to_string()))?;
            // Protobuf has no unknown or duplicate fields to report, but its values need their canonical form.
            decode::prune(&mut object, expected.schema).map(|(warnings, blanks)| Decoded {
                object,
                warnings,
                blanks,
            })
        }
        _ => {
            return Err(Error::unknown_format(OBJECT_FORMATS));
        }
    };
    let decoded = decoded.map_err(|error| expected.rejection(body, &error))?;
    let mut object = decoded.object;
    *request.blanks.lock() = decoded.blanks.of(&object);
    if request.content_type == "application/yaml" {
        let text = |name: &str| object[name].str();
        let (api_version, kind) = (text("apiVersion"), text("kind"));
        match expected.schema.source {
            Some(_) => check_custom(body, &expected, api_version, kind, || object.clone())?,
            None => check_type(&expected, api_version, kind)?,
        }
    }
    if mode == FieldValidation::Warn {
        decoded.warnings.iter().for_each(|field_error| request.warnings.add_decoding_error(field_error));
    }
    object["apiVersion"] = version.into();
    object["kind"] = expected.kind.into();
    meta::of(&mut object);
    Ok(object)
}

/// The rejection of a patch whose result is no object of the kind.
pub(super) fn invalid_patch(shown: &str, why: &str) -> Error {
    let message = format!("Invalid value: {shown:?}: {why}");
    let field_error = api::FieldError { cause: api::Cause::Invalid, field: "patch".to_owned(), message };
    Error::invalid_kind("", "", "", vec![field_error])
}

/// A custom resource must state its apiVersion and kind.
fn check_custom(
    body: &[u8],
    expected: &Expected<'_>,
    api_version: &str,
    kind: &str,
    object: impl FnOnce() -> Value,
) -> Result<(), Error> {
    let wanted = expected.api_version();
    if kind.is_empty() {
        let why = format!("Object 'Kind' is missing in '{}'", String::from_utf8_lossy(body));
        return Err(expected.rejection(body, &DecodeError::Unrecognized(why)));
    }
    if api_version != wanted {
        return Err(Error::BadRequest(other_version(api_version, &wanted)));
    }
    if kind == expected.kind { Ok(()) } else { check_named(expected, &object()) }
}

/// Rejects a custom resource with another apiVersion or kind.
pub(super) fn check_named(expected: &Expected<'_>, object: &Value) -> Result<(), Error> {
    let text = |name: &str| object[name].str();
    let wanted = [("kind", expected.kind.to_owned()), ("apiVersion", expected.api_version())];
    let wrong = wanted.into_iter().filter(|(field, wanted)| text(field) != wanted);
    let errors: Vec<_> = wrong
        .map(|(field, wanted)| {
            FieldError::new(Cause::Invalid, field, Some(&object[field]), &format!("must be {wanted}"))
        })
        .collect();
    if errors.is_empty() {
        return Ok(());
    }
    let group = api::group_version(text("apiVersion")).group;
    Err(Error::invalid_kind(&group, text("kind"), meta::text(object, "name"), errors))
}

/// Rejects a custom resource whose apiVersion or kind admission has changed: it would be stored so.
pub(super) fn check_admitted(resource: &Resource, object: &Value) -> Result<(), Error> {
    if is_custom(resource) { check_named(&Expected::resource(resource), object) } else { Ok(()) }
}

/// Rejects a body whose kind or version differs from the path's. Both may be omitted.
fn check_type(expected: &Expected<'_>, api_version: &str, kind: &str) -> Result<(), Error> {
    let wanted = expected.api_version();
    if kind == "Eviction" && kind == expected.kind && api_version == "policy/v1beta1" {
        return Ok(());
    }
    if let Some(why) = expected.type_mismatch(api_version, kind) {
        return Err(Error::BadRequest(format!(
            "{kind} in version {:?} cannot be handled as a {}: {why}",
            api_version.rsplit('/').next().unwrap_or_default(),
            expected.kind
        )));
    }
    if api_version.is_empty() || api_version.strip_prefix('/').unwrap_or(api_version) == wanted {
        Ok(())
    } else {
        Err(Error::BadRequest(other_version(api_version, &wanted)))
    }
}

fn other_version(api_version: &str, wanted: &str) -> String {
    format!("the API version in the data ({api_version}) does not match the expected API version ({wanted})")
}

/// Versions that upstream can still read but no longer serves.
const RETIRED: &[&str] = &[
    "admissionregistration.k8s.io/v1beta1",
    "apps/v1beta1",
    "apps/v1beta2",
    "authentication.k8s.io/v1beta1",
    "authorization.k8s.io/v1beta1",
    "autoscaling/v2beta1",
    "autoscaling/v2beta2",
    "batch/v1beta1",
    "certificates.k8s.io/v1beta1",
    "coordination.k8s.io/v1beta1",
    "discovery.k8s.io/v1beta1",
    "events.k8s.io/v1beta1",
    "extensions/v1beta1",
    "networking.k8s.io/v1beta1",
    "node.k8s.io/v1beta1",
    "policy/v1beta1",
    "rbac.authorization.k8s.io/v1beta1",
    "scheduling.k8s.io/v1beta1",
    "storage.k8s.io/v1beta1",
];
