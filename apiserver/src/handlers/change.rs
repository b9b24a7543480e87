//! Computes the updated object from a replacement, a patch or a server-side apply (upstream's `UpdatedObjectInfo`).

use api::apply::{ApplyError, Converter};
use api::decode::{self, DecodeError, FieldValidation};
use api::json::JsonExt;
use api::patch::{self, Operations, PatchError};
use api::{apply, defaults};
use serde_json::Value;

use super::body::{self, Expected};
use super::create::{manager, track_managed_fields};
use super::scale;
use crate::clock;
use crate::error::Error;
use crate::registry::meta;
use crate::request::{Request, Verb};
use crate::storage::is_custom;

/// The body of an update or a patch.
pub(super) enum Change {
    /// The new object of a PUT.
    Replace(Value),
    /// A merge patch, and the duplicate fields found in it.
    Merge(Value, Vec<String>),
    Strategic(Value, Vec<String>),
    Json(Operations),
    /// An apply configuration, and its strict YAML decoding error.
    Apply(Value, Option<String>),
}

impl Change {
    /// Whether [`compute`] moves the tree into its result, so that a retry has to [`read`] the body again.
    pub(super) fn is_single_use(&self) -> bool {
        matches!(self, Self::Replace(_) | Self::Strategic(..))
    }
}

/// Decodes the body of a PUT or a PATCH.
pub(super) fn read(request: &Request) -> Result<Change, Error> {
    if request.verb == Verb::Patch {
        return read_patch(request);
    }
    let expected = Expected::update(request);
    let mut object = body::read(request, expected)?;
    defaults::apply_to(expected.schema, &mut object);
    meta::match_namespace(&request.resource, request, &mut object)?;
    meta::match_name(request, &object)?;
    meta::dedup_owners(request, &mut object, false);
    Ok(Change::Replace(object))
}

fn read_patch(request: &Request) -> Result<Change, Error> {
    let body = &request.body;
    let parse = |prefix: &str| -> Result<(Value, Vec<String>), Error> {
        let decoded =
            decode::document(body).map_err(|error| Error::BadRequest(format!("{prefix}{error}")))?;
        let errors = if request.options.field_validation == FieldValidation::Ignore {
            Vec::new()
        } else {
            decoded.warnings
        };
        Ok((decoded.object, errors))
    };
    Ok(match request.content_type.as_str() {
        "application/json-patch+json" => Change::Json(read_json_patch(body)?),
        "application/merge-patch+json" => {
            let (patch, errors) = parse("error decoding patch: ")?;
            patch::check_merge(&patch).map_err(rejection)?;
            Change::Merge(patch, errors)
        }
        "application/strategic-merge-patch+json" if !is_custom(&request.resource) => {
            parse("").map(|(patch, errors)| Change::Strategic(patch, errors))?
        }
        "application/apply-patch+yaml" => {
            let malformed = |error: String| {
                Error::BadRequest(format!("error decoding YAML: error converting YAML to JSON: {error}"))
            };
            let (config, problem) = api::yaml::read(body).map_err(|error| malformed(error.to_string()))?;
            if !config.is_object() && !config.is_null() {
                let why = patch::no_map(&config);
                let why = format!("error decoding YAML: error unmarshaling JSON: while decoding JSON: {why}");
                return Err(Error::BadRequest(why));
            }
            check_config(request, &config)?;
            Change::Apply(config, problem)
        }
        _ if is_custom(&request.resource) => {
            let known =
                "application/json-patch+json, application/merge-patch+json, application/apply-patch+yaml";
            return Err(Error::unknown_format(known));
        }
        _ => return Err(Error::UnsupportedMediaType("415: Unsupported Media Type".to_owned())),
    })
}

/// An apply configuration must have the right apiVersion and kind, and no managedFields.
fn check_config(request: &Request, config: &Value) -> Result<(), Error> {
    let Expected { group, version, kind, .. } = Expected::update(request);
    let text = |field: &str| config[field].str();
    let own = api::group_version(text("apiVersion"));
    if own.group != group || own.version != version || text("kind") != kind {
        return Err(Error::BadRequest(format!(
            "invalid object type: {}/{}, Kind={}",
            own.group,
            own.version,
            text("kind")
        )));
    }
    if !config["metadata"]["managedFields"].is_null() {
        return Err(Error::BadRequest("metadata.managedFields must be nil".to_owned()));
    }
    Ok(())
}

/// The updated object, before admission and the strategy.
pub(super) async fn compute(
    request: &Request,
    change: &mut Change,
    old: Option<&Value>,
    versions: &dyn Converter,
) -> Result<Value, Error> {
    let resource = &request.resource;
    let Some(old) = old.filter(|_| request.subresource == "scale") else {
        return compute_as(request, Expected::resource(resource), change, old, versions).await;
    };
    let paths = resource.schema.scale_paths();
    let before = scale::owned_view(resource, &paths, old, versions);
    let mut scale = compute_as(request, scale::expected(), change, Some(&before), versions).await?;
    if !matches!(change, Change::Apply(..)) {
        track_managed_fields(request, scale::expected(), Some(&before), &mut scale);
    }
    scale::put(request, &paths, old, &scale, versions)
}

async fn compute_as(
    request: &Request,
    expected: Expected<'_>,
    change: &mut Change,
    old: Option<&Value>,
    versions: &dyn Converter,
) -> Result<Value, Error> {
    match change {
        Change::Replace(object) => return Ok(object.take()),
        Change::Apply(config, problem) => {
            // Boxed, or every update would reserve space for an apply.
            return Box::pin(server_side_apply(request, expected, config, problem.as_deref(), old, versions))
                .await;
        }
        _ => {}
    }
    let old = old.ok_or_else(|| Error::not_found(&*request.resource, &request.name))?;
    let mut new = patch_and_decode(request, expected, change, old)?;
    defaults::apply_to(expected.schema, &mut new);
    Ok(new)
}

/// The old object without the fields that the client removes on purpose. A PUT or an apply may just not know a field.
pub(super) fn retained(request: &Request, change: &Change, old: &Value) -> Result<Value, Error> {
    match change {
        Change::Merge(..) | Change::Json(_) if request.subresource.is_empty() => patched(change, old),
        _ => Ok(old.clone()),
    }
}

/// Reads a JSON patch. Its unknown and duplicate fields are reported in the order of its operations.
fn read_json_patch(body: &[u8]) -> Result<Operations, Error> {
    let mut patch = Operations::read(body).map_err(rejection)?;
    patch.faults.sort_by_key(|error| error.split(['[', ']']).nth(1)?.parse::<usize>().ok());
    Ok(patch)
}

/// Applies a merge patch or a JSON patch, without pruning or defaults.
fn patched(change: &Change, old: &Value) -> Result<Value, Error> {
    match change {
        Change::Merge(patch, _) => Ok(patch::merge(old, patch)),
        Change::Json(patch) => patch.apply(old).map_err(rejection),
        _ => unreachable!("other changes need a schema"),
    }
}

fn rejection(error: PatchError) -> Error {
    match error {
        PatchError::Unprocessable(ref why) if error.is_limit() => body::invalid_patch("", why),
        PatchError::Malformed(why) => Error::BadRequest(why),
        PatchError::TooLarge(..) => Error::TooLarge(error.to_string()),
        PatchError::Failed(why) => Error::Opaque(why),
        PatchError::Unprocessable(_) | PatchError::TestFailed(_) => Error::Unprocessable,
    }
}

/// Runs server-side apply. `problem` is the configuration's strict YAML decoding error.
async fn server_side_apply(
    request: &Request,
    expected: Expected<'_>,
    config: &Value,
    problem: Option<&str>,
    old: Option<&Value>,
    versions: &dyn Converter,
) -> Result<Value, Error> {
    let (schema, api_version, now) = (expected.schema, expected.api_version(), clock::now());
    let manager = manager(request, &api_version, &now);
    let force = request.options.force.unwrap_or_default();
    let applied = apply::apply_across_versions(schema, old, config, &manager, force, versions).await;
    let mut applied = applied.map_err(|error| match error {
        ApplyError::Invalid(ref why) if error.is_limit() => Error::BadRequest(why.clone()),
        ApplyError::Conflicts(conflicts) => Error::ApplyConflict(conflicts),
        ApplyError::Invalid(why) => Error::Opaque(why),
    })?;
    match (problem, request.options.field_validation) {
        (Some(problem), FieldValidation::Strict) => {
            let text = format!("error strict decoding YAML: error converting YAML to JSON: {problem}");
            return Err(Error::BadRequest(text));
        }
        (Some(problem), FieldValidation::Warn) => request.warnings.add_decoding_error(problem),
        _ => {}
    }
    let unreadable = |error: DecodeError| match error.is_limit() {
        true => Error::BadRequest(error.to_string()),
        false => Error::Opaque(apply::unstructured_error(config, &error.to_string())),
    };
    let (_, blanks) = decode::restore(&mut applied, schema).map_err(unreadable)?;
    *request.blanks.lock() = blanks;
    // A client may spell the core group's version as `/v1`.
    applied["apiVersion"] = api_version.into();
    apply::blank_lists(&mut applied, &schema.root);
    defaults::apply_after_merge(schema, &mut applied);
    Ok(applied)
}

/// The error for a patch that removed `apiVersion`.
fn missing_api_version(request: &Request, expected: Expected<'_>, object: &Value) -> Error {
    if expected.schema.source.is_some() {
        let why = "Object 'apiVersion' is missing in 'object has no apiVersion field'";
        return Error::internal(why.to_owned());
    }
    let unknown = object.members().map(|(name, _)| name).filter(|name| *name != "kind");
    if request.options.field_validation == FieldValidation::Warn {
        unknown.for_each(|name| request.warnings.add_decoding_error(&format!("unknown field {name:?}")));
    }
    meta::missing_name(request)
}

/// Applies a patch, then checks and prunes the result. For a strategic merge patch, upstream's errors use other words
/// and quote the patch instead of the result.
fn patch_and_decode(
    request: &Request,
    expected: Expected<'_>,
    change: &mut Change,
    old: &Value,
) -> Result<Value, Error> {
    let sent = || decode::document(&request.body).map(|decoded| decoded.object).unwrap_or_default();
    let mut object = match change {
        Change::Strategic(patch, _) => {
            patch::strategic_owned(old, patch.take(), expected.schema).map_err(|error| match error {
                PatchError::Unprocessable(why) => body::invalid_patch(&patch::printed(&sent()), &why),
                error => rejection(error),
            })?
        }
        _ => patched(change, old)?,
    };
    let change = &*change;
    let is_strategic = matches!(change, Change::Strategic(..));
    let errors = match change {
        Change::Strategic(_, errors) | Change::Merge(_, errors) => errors.as_slice(),
        Change::Json(patch) => patch.faults.as_slice(),
        _ => &[],
    };
    let reject = |why: &str| {
        let shown = match is_strategic {
            true => patch::printed_rest(&sent()),
            false => patched(change, old).map_or(String::new(), |new| new.to_string()),
        };
        body::invalid_patch(&shown, why)
    };
    if !is_strategic {
        let text = |name: &str| object[name].str();
        match (text("apiVersion"), text("kind")) {
            ("", kind) if !kind.is_empty() || expected.schema.source.is_none() => {
                return Err(missing_api_version(request, expected, &object));
            }
            (_, "") if expected.schema.source.is_some() => {
                return Err(reject(&format!("Object 'Kind' is missing in '{object}'")));
            }
            _ if expected.schema.source.is_some() => body::check_named(&expected, &object)?,
            (version, kind) => {
                expected.type_mismatch(version, kind).map_or(Ok(()), |why| Err(reject(&why)))?
            }
        }
    }
    let prune = if is_strategic { decode::restore } else { decode::prune };
    let (unknown, blanks) =
        prune(&mut object, expected.schema).map_err(|error| reject(&error.to_string()))?;
    if !object.is_object() {
        return Err(reject("the result is not an object"));
    }
    *request.blanks.lock() = blanks.of(&object);
    object["apiVersion"] = expected.api_version().into();
    object["kind"] = expected.kind.into();
    meta::of(&mut object);
    let errors: Vec<_> = errors.iter().cloned().chain(unknown).collect();
    match request.options.field_validation {
        FieldValidation::Strict if !errors.is_empty() => {
            return Err(reject(&DecodeError::Strict(errors).to_string()));
        }
        FieldValidation::Warn => {
            errors.iter().for_each(|problem| request.warnings.add_decoding_error(problem))
        }
        _ => {}
    }
    Ok(object)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_apply_past_a_limit_is_a_bad_request() {
        let pods = api::resource::find("", "v1", "pods").unwrap();
        let request = Request::loopback(Verb::Patch, pods, "a", "p", &Value::Null);
        let gates = vec![serde_json::json!({}); 110_000];
        let config = serde_json::json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": {"readinessGates": gates}});
        let error =
            server_side_apply(&request, Expected::resource(pods), &config, None, None, &apply::SingleVersion)
                .await
                .map(drop)
                .unwrap_err();
        assert_eq!(error.code(), 400, "{error}");
    }

    #[test]
    fn a_json_patchs_warnings_follow_its_operations() {
        let patch = read_json_patch(br#"[{"op": "add", "x": 1}, {"op": "add", "op": "add"}]"#).unwrap();
        assert_eq!(
            patch.faults,
            [r#"json patch unknown field "[0].x""#, r#"json patch duplicate field "[1].op""#]
        );
    }
}
