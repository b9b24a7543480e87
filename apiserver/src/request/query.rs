//! Query parameters, and the write options in them.

use api::decode::FieldValidation;
use api::{Cause, FieldError, protobuf};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{DeleteOptions, Preconditions};
use serde_json::Value;

use super::{Options, Verb};
use crate::error::{Error, OBJECT_FORMATS};

/// The longest name of a field manager.
const MAX_MANAGER_BYTES: usize = 128;

/// Parameters in the order of the URL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Query(Vec<(String, String)>);

impl Query {
    /// Parses `a=1&b=%20`.
    pub(crate) fn parse(text: &str) -> Self {
        // Upstream skips malformed pairs.
        let pairs = text.split('&').filter(|pair| !pair.is_empty() && is_encoded(pair));
        Self(
            pairs
                .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
                .map(|(k, v)| (decode(k, true), decode(v, true)))
                .collect(),
        )
    }

    /// Appends parameters, skipping those with empty values.
    pub(crate) fn with(mut self, more: Vec<(&'static str, String)>) -> Self {
        self.0.extend(
            more.into_iter()
                .filter(|(_, value)| !value.is_empty())
                .map(|(name, value)| (name.to_owned(), value)),
        );
        self
    }

    /// The end of a URL with these parameters, such as `?a=1&b=%20`; empty if there are none.
    pub(crate) fn url_suffix(&self) -> String {
        let encode = api::percent_encode;
        let pairs = Vec::from_iter(self.0.iter().map(|(name, value)| encode(name) + "=" + &encode(value)));
        if pairs.is_empty() { String::new() } else { format!("?{}", pairs.join("&")) }
    }

    /// A selector parameter for authorization; empty if the verb does not apply it.
    pub(crate) fn selector(&self, name: &str, verb: &str) -> String {
        let selects = matches!(verb, "list" | "watch" | "deletecollection");
        if selects { self.text(name).to_owned() } else { String::new() }
    }

    /// The first value of a parameter; empty if absent.
    pub(crate) fn text(&self, name: &str) -> &str {
        self.0.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str()).unwrap_or_default()
    }

    /// The name that the field selector pins; empty if it pins none.
    pub(crate) fn selected_name(&self) -> String {
        let fields = api::selector::Fields::parse(self.text("fieldSelector")).unwrap_or_default();
        fields.exact("metadata.name").unwrap_or_default().to_owned()
    }

    /// All values of a parameter.
    pub(crate) fn all(&self, name: &str) -> Vec<String> {
        self.0.iter().filter(|(key, _)| key == name).map(|(_, value)| value.clone()).collect()
    }

    /// An integer parameter. Fails with upstream's message if it is malformed.
    pub(crate) fn integer(&self, name: &str) -> Result<Option<i64>, Error> {
        let text = self.text(name);
        if text.is_empty() {
            return Ok(None);
        }
        let reject = |_| Error::BadRequest(format!("strconv.ParseInt: parsing {text:?}: invalid syntax"));
        text.parse().map(Some).map_err(reject)
    }

    /// A boolean parameter: any value but `0` and `false` is true.
    pub(crate) fn boolean(&self, name: &str) -> Option<bool> {
        let (_, value) = self.0.iter().find(|(key, _)| key == name)?;
        Some(!matches!(value.to_lowercase().as_str(), "0" | "false"))
    }

    /// Parses and validates the write options. The user `agent` is the default field manager, except for an apply.
    pub(crate) fn options(
        &self,
        verb: Verb,
        agent: &str,
        content_type: &str,
        body: &[u8],
    ) -> Result<Options, Error> {
        let is_apply = content_type == "application/apply-patch+yaml";
        let mut errors = Vec::new();
        let dry_run = self.all("dryRun");
        let is_dry = !dry_run.is_empty();
        errors.extend(check_dry_run(&dry_run));
        let manager = self.text("fieldManager");
        errors.extend(check_manager(manager));
        let force = self.boolean("force");
        if is_apply && manager.is_empty() {
            let message = "Required value: is required for apply patch".to_owned();
            errors.push(field_error(Cause::Required, "fieldManager", message));
        }
        if verb == Verb::Patch && !is_apply && force.is_some() {
            let message = "Forbidden: may not be specified for non-apply patch".to_owned();
            errors.push(field_error(Cause::Forbidden, "force", message));
        }
        let validation = self.text("fieldValidation");
        let field_validation = match validation {
            "" | "Warn" => FieldValidation::Warn,
            "Strict" => FieldValidation::Strict,
            "Ignore" => FieldValidation::Ignore,
            _ => {
                let known = "supported values: \"\", \"Ignore\", \"Strict\", \"Warn\"";
                let message = format!("Unsupported value: {validation:?}: {known}");
                errors.push(field_error(Cause::NotSupported, "fieldValidation", message));
                FieldValidation::Warn
            }
        };
        let kind = match verb {
            Verb::Create => "CreateOptions",
            Verb::Update => "UpdateOptions",
            Verb::Patch => "PatchOptions",
            _ => "DeleteOptions",
        };
        if !errors.is_empty() {
            return Err(Error::invalid_options(kind, errors));
        }
        // DeleteOptions in the body replace those in the query.
        let (delete, is_dry) = if matches!(verb, Verb::Delete | Verb::DeleteCollection) {
            let options = self.delete_options(content_type, body)?;
            let is_dry = options.dry_run.as_ref().is_some_and(|list| !list.is_empty());
            (options, is_dry)
        } else {
            (DeleteOptions::default(), is_dry)
        };
        let field_manager = if manager.is_empty() { manager_from_agent(agent) } else { manager.to_owned() };
        Ok(Options { dry_run: is_dry, field_manager, field_validation, force, delete, is_crd_cleanup: false })
    }

    /// The DeleteOptions from the body if there is one, else from the query.
    fn delete_options(&self, content_type: &str, body: &[u8]) -> Result<DeleteOptions, Error> {
        if !body.is_empty() {
            return read_delete_options(content_type, body);
        }
        let text = |name: &str| Some(self.text(name)).filter(|value| !value.is_empty()).map(str::to_owned);
        let (uid, resource_version) = (text("preconditions.uid"), text("preconditions.resourceVersion"));
        Ok(DeleteOptions {
            grace_period_seconds: self.integer("gracePeriodSeconds")?,
            propagation_policy: text("propagationPolicy"),
            orphan_dependents: self.boolean("orphanDependents"),
            dry_run: Some(self.all("dryRun")).filter(|list| !list.is_empty()),
            preconditions: (uid.is_some() || resource_version.is_some())
                .then_some(Preconditions { uid, resource_version }),
            ignore_store_read_error_with_cluster_breaking_potential: self
                .boolean("ignoreStoreReadErrorWithClusterBreakingPotential"),
            ..DeleteOptions::default()
        })
    }
}

fn read_delete_options(content_type: &str, body: &[u8]) -> Result<DeleteOptions, Error> {
    let schema = api::schema::named("meta.v1", "DeleteOptions");
    let schema = schema.ok_or_else(|| Error::internal("DeleteOptions has no schema"))?;
    let reject = |error: &dyn std::fmt::Display| Error::BadRequest(error.to_string());
    let check = |version: &str, kind: &str| match kind {
        "" | "DeleteOptions" => Ok(()),
        _ => Err(reject(&format!(
            "no kind {kind:?} is registered for version {version:?} in scheme \"windlass\""
        ))),
    };
    let mut options: Value = match content_type {
        "application/vnd.kubernetes.protobuf" => {
            let envelope = protobuf::open(body).map_err(|error| reject(&error))?;
            check(&envelope.api_version, &envelope.kind)?;
            protobuf::decode(envelope.raw, &schema).map_err(|error| reject(&error))?
        }
        "application/yaml" => {
            let decoded = api::decode::yaml(body, &schema, FieldValidation::Ignore);
            let object = decoded.map_err(|error| reject(&error))?.object;
            let text = |name: &str| object[name].as_str().unwrap_or_default();
            check(text("apiVersion"), text("kind"))?;
            object
        }
        "" | "application/json" | "*/*" => {
            let (version, kind) = api::decode::type_of(body);
            check(&version, &kind)?;
            let body = if body == b"null" { b"{}" } else { body };
            let decoded = api::decode::json(body, &schema, FieldValidation::Ignore);
            decoded.map_err(|error| reject(&error))?.object
        }
        _ => return Err(Error::unknown_format(OBJECT_FORMATS)),
    };
    // The typed struct accepts only this apiVersion.
    options["apiVersion"] = "v1".into();
    options["kind"] = "DeleteOptions".into();
    serde_json::from_value(options).map_err(|error| reject(&error))
}

fn field_error(cause: Cause, field: &str, message: String) -> FieldError {
    FieldError { cause, field: field.to_owned(), message }
}

pub(crate) fn check_dry_run(values: &[String]) -> Option<FieldError> {
    let message = || format!("Unsupported value: {}: supported values: \"All\"", Value::from(values));
    values.iter().any(|value| value != "All").then(|| field_error(Cause::NotSupported, "dryRun", message()))
}

fn check_manager(manager: &str) -> Option<FieldError> {
    if manager.len() > MAX_MANAGER_BYTES {
        let message = format!("Too long: may not be more than {MAX_MANAGER_BYTES} bytes");
        return Some(field_error(Cause::TooLong, "fieldManager", message));
    }
    let (at, bad) = manager.char_indices().find(|(_, character)| character.is_control())?;
    let message = format!(
        "Invalid value: {}: invalid character U+{:04X} (at position {at})",
        quoted(manager),
        u32::from(bad)
    );
    Some(field_error(Cause::Invalid, "fieldManager", message))
}

/// Quotes a string as Go's `%q` does.
fn quoted(text: &str) -> String {
    let mut shown = String::from("\"");
    for character in text.chars() {
        match character {
            '"' | '\\' => shown.extend(['\\', character]),
            '\u{7}' => shown += "\\a",
            '\u{8}' => shown += "\\b",
            '\u{b}' => shown += "\\v",
            '\u{c}' => shown += "\\f",
            '\n' => shown += "\\n",
            '\r' => shown += "\\r",
            '\t' => shown += "\\t",
            control if control.is_control() => shown += &format!("\\x{:02x}", u32::from(control)),
            plain => shown.push(plain),
        }
    }
    shown + "\""
}

/// Whether two digits follow each percent sign.
pub(crate) fn is_encoded(text: &str) -> bool {
    api::malformed_escape(text).is_none()
}

/// Undoes percent-encoding; in a query a plus is a space.
pub(crate) fn decode(text: &str, plus_is_space: bool) -> String {
    let text = if plus_is_space { &text.replace('+', " ") } else { text };
    percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// The default field manager: the user agent up to the first slash.
fn manager_from_agent(agent: &str) -> String {
    let mut name = agent.split('/').next().unwrap_or_default().replace(char::is_control, "");
    name.truncate(name.floor_char_boundary(MAX_MANAGER_BYTES));
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parameters_of_a_grpc_call_make_the_end_of_a_url() {
        let query = Query::parse("dryRun=All").with(vec![("labelSelector", "a=b,c".to_owned())]);
        assert_eq!(query.url_suffix(), "?dryRun=All&labelSelector=a%3Db%2Cc");
        assert_eq!(Query::default().url_suffix(), "");
    }

    #[test]
    fn delete_options_come_in_every_encoding() {
        let schema = api::schema::named("meta.v1", "DeleteOptions").unwrap();
        let options = serde_json::json!({"gracePeriodSeconds": 7, "preconditions": {"uid": "u"}});
        let (json, binary) = (options.to_string(), protobuf::encode(&options, &schema));
        for (content_type, body) in [
            ("application/json", json.as_bytes()),
            ("application/yaml", json.as_bytes()),
            ("application/vnd.kubernetes.protobuf", &binary),
        ] {
            let read = Query::default().options(Verb::Delete, "", content_type, body).unwrap().delete;
            assert_eq!(read.grace_period_seconds, Some(7), "{content_type}");
            assert_eq!(read.preconditions.unwrap().uid.as_deref(), Some("u"), "{content_type}");
        }
    }

    #[test]
    fn parameters_are_decoded_and_the_first_counts() {
        let query = Query::parse("labelSelector=a%3Db%2Cc+in+(d)&limit=5&limit=6&watch");
        assert_eq!(query.text("labelSelector"), "a=b,c in (d)");
        assert_eq!(query.integer("limit").unwrap(), Some(5));
        assert_eq!(query.boolean("watch"), Some(true));
        assert_eq!(query.boolean("absent"), None);
    }
}
