//! Reduces the errors of Helm and the API server to their places and causes. Templates and webhooks may print a
//! value in any encoding, so only known forms of text are kept.

use anyhow::anyhow;
use api::yaml::confidential::without_bare_keys;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use regex::{Captures, Regex};
use serde_json::Value;

const MAX_PARTS: usize = 8;
/// A field's path. [`summarize`] empties the brackets that may hold a value.
const PATH: &str = r"(?:[\w./-]|\[[^\]\n]*\])*";
/// A misspelled field, as opposed to a value that a typo has made a key.
const NAME: &str = "[A-Za-z][a-z][A-Za-z_-]*";
/// The regular expressions of what is kept.
const FORMS: &[&str] = &[
    // The API server.
    r" \.PATH: (?:expected (?:string|map|list|numeric|boolean)|duplicate entries)",
    r"(?: (?:\.PATH)?\.NAME: )?field not declared in schema",
    r#"unknown field(?: "(?:PATH\.)?NAME")?|Go struct field PATH of type [\w.]+"#,
    r"[:,] \[?[a-z]PATH: (?:(?:Required|Invalid|Unsupported|Duplicate) value|Forbidden|Too long|Too many|Not found)",
    r#"supported values: "\w*"(?:, "\w*")*|must be (?:greater|less) than(?: or equal to)? \d\b"#,
    "must be between 1 and 65535|must be of type [a-z]+|must be no more than|must consist of [a-z ]+ characters",
    "field is immutable|does not match template `labels`|illegal base64 data|quantities must match",
    r#"(?:failed calling|admission) webhook "[a-z0-9.-]+"|ValidatingAdmissionPolicy '[a-z0-9.-]+'"#,
    "denied (?:the )?request|violates PodSecurity|exceeded quota|is being terminated|already (?:allocated|exists)",
    r#"no matches for kind "\w+"|Kind=\w+|\bnamespaces\b|no endpoints available"#,
    "could not find the requested resource|unable to handle the request|conversion webhook for",
    "provided port is not in the valid range|must be less than or equal to [a-z-]+ limit",
    "may not be specified when `NAME` is not empty",
    // Templates.
    "no template|(?:apiVersion|kind) not set",
    r"(?:^|[( \n])\w[\w./-]*/templates/[\w./-]+(?::\d+)*|<\$?\.Values[\w.]*>|(?:Chart|values)\.yaml|yaml: line \d+",
    r"(?:execution|YAML parse|parse) error|error calling \w+|: function\b|not defined|nil pointer",
    r"wrong type for value|can't (?:iterate|evaluate field)|unknown anchor|\bNAME(?:\.NAME)+ is required",
    // The schema of values, in the words of Helm 4 and of Helm 3.
    r"values don't meet the specifications of the schema|- at '[\w./-]*'|does not match pattern|must be one of",
    r"(?:missing|additional) propert(?:y|ies)(?:,? 'NAME')*|want (?:string|number|integer|boolean|object|array)",
    r"\b(?:min|max)(?:imum|Length|Items)\b",
    r"- (?:PATH|\(root\)): (?:Does not match \w+|Invalid type|String length|Must be|Additional property|NAME is required)",
    // Releases and repositories.
    "(?:pre|post)-(?:install|upgrade|delete)|invalid ownership metadata|chart requires kubeVersion",
    "missing in charts/ directory|not a valid chart repository or cannot be reached|no chart version found",
    r"(?:does not appear to be|expected) a (?:gzipped archive|valid chart)|chart\.metadata\.\w+(?: is required)?",
    "library charts are not installable|could not find protocol handler|no chart name found|improper constraint",
    "invalid chart URL|invalid reference|failed to (?:fetch|download)|unknown flag|is in progress",
    "connection refused|no such host|network is unreachable|no route to host|timed out|timeout|deadline exceeded",
    "certificate (?:signed by unknown authority|has expired)|failed to verify certificate|HTTP response to HTTPS client",
    "[Uu]nauthorized|[Ff]orbidden|[Nn]ot [Ff]ound|Too Many Requests|Service Unavailable|Proxy Authentication Required",
];

/// Whether an error, or its summary, is about something that another add-on may be about to provide: a webhook's
/// server, a CRD, an aggregated API, a namespace, or an object that admission looks up, such as a ServiceAccount.
pub(super) fn is_missing_dependency(error: &str) -> bool {
    const CAUSES: [&[&str]; 7] = [
        &["failed calling webhook"],
        &["conversion webhook for"],
        &["no matches for kind"],
        &["could not find the requested resource"],
        &["unable to handle the request"],
        &["namespaces", "not found"],
        &["forbidden", "not found"],
    ];
    CAUSES.iter().any(|parts| parts.iter().all(|part| error.contains(part)))
}

/// The error for what a failed Helm has printed about a chart with `values`.
pub(super) fn of_helm(output: String, values: &Value) -> anyhow::Error {
    let output = without_bare_keys(output, values);
    let summary = summarize(output.split_once("Error: ").map_or(output.as_str(), |(_warnings, error)| error));
    anyhow!("helm failed{summary} (for the whole message, run `helm history` or `helm template`)")
}

/// The error for a failed write of `object`, which is null for a deletion.
pub(super) fn of_request(error: client::Error, object: &Value) -> anyhow::Error {
    if matches!(error, client::Error::Unreachable(_)) {
        return error.into();
    }
    let code = error.code().map(|code| format!(" with status {code}")).unwrap_or_default();
    let message = error.to_string();
    let summary = match undecodable_field(object).filter(|_| message.contains("base64")) {
        Some(field) => format!(": {field} is not base64"),
        None => without_bare_keys(summarize(&message), object),
    };
    let command = if object.is_null() {
        "wlctl delete --dry-run=server"
    } else {
        "wlctl apply --server-side --dry-run=server"
    };
    anyhow!("rejected{code}{summary} (for the whole message, run `{command}`)")
}

/// The entry of a Secret or ConfigMap that is not base64, which the API server does not name.
fn undecodable_field(object: &Value) -> Option<String> {
    let field = if object["kind"] == "Secret" { "data" } else { "binaryData" };
    let is_invalid = |text: &str| STANDARD.decode(text.replace(['\r', '\n'], "")).is_err();
    let (key, _) =
        object[field].as_object()?.iter().find(|(_, value)| value.as_str().is_some_and(is_invalid))?;
    Some(format!("{field}.{}", key.split([':', '=', ' ']).next()?))
}

/// The parts of `message` that have one of the [`FORMS`], each after a colon.
fn summarize(message: &str) -> String {
    // Unicode classes would make the automaton many times larger.
    let compile =
        |pattern: &str| Regex::new(&pattern.replace(r"\w", "[[:word:]]")).expect("the pattern is valid");
    let forms = compile(&FORMS.join("|").replace("PATH", PATH).replace("NAME", NAME));
    let brackets = compile(r#"\[(?:([\w.-]+|name="[\w.-]+")|[^\]]*)\]"#);
    let mut parts = Vec::from_iter(forms.find_iter(message).map(|found| {
        let part = found.as_str().trim_start_matches([':', ',', '-', ' ', '[', '.', '(', '\n']);
        let keep_name = |found: &Captures<'_>| format!("[{}]", found.get(1).map_or("", |name| name.as_str()));
        format!(": {}", brackets.replace_all(part, keep_name))
    }));
    parts.dedup();
    parts.truncate(MAX_PARTS);
    parts.concat()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_summary_has_the_place_and_the_cause_but_no_value() {
        for (message, expected) in [
            (
                "(/a; /v1, Kind=Secret): .stringData.pw: expected string, got &value.valueUnstructured{Value:7331}",
                "Kind=Secret: stringData.pw: expected string",
            ),
            ("object: .stringData: expected map, got &{MARK}", "stringData: expected map"),
            (
                r#"object: .env[name="PW"].value: expected string, got 7331"#,
                r#"env[name="PW"].value: expected string"#,
            ),
            (
                "object: .spec.replica: field not declared in schema",
                "spec.replica: field not declared in schema",
            ),
            ("object: .pw:MARK: field not declared in schema", "field not declared in schema"),
            (
                r#"Secret "a" is invalid: [data[pw:MARK]: Invalid value: "pw:MARK", data[tls.key]: Required value]"#,
                "data[]: Invalid value: data[tls.key]: Required value",
            ),
            (
                r#"admission webhook "a.test" denied the request: MARK is weak"#,
                r#"admission webhook "a.test": denied the request"#,
            ),
            (
                "execution error at (app/templates/s.yaml:1:3): bad TUFSSw==",
                "execution error: app/templates/s.yaml:1:3",
            ),
            ("at <.Values.auth.pw>:\n  range can't iterate over MARK", "<.Values.auth.pw>: can't iterate"),
            ("- at '/auth/pw': 'MARK' does not match pattern '^a$'", "at '/auth/pw': does not match pattern"),
            ("execution error: https://h/MARK/templates/x", "execution error"),
            (
                r#"error calling tpl: gotpl:1: function "MARK" not defined"#,
                "error calling tpl: function: not defined",
            ),
            ("file 'a' does not appear to be a gzipped archive", "does not appear to be a gzipped archive"),
            ("- at '/auth/n': maximum: got 7.331×10¹⁰, want 3", "at '/auth/n': maximum"),
            (
                r#"Get "http://u:MARK@a.test/index.yaml?t=MARK": dial tcp: connection refused"#,
                "connection refused",
            ),
        ] {
            assert_eq!(summarize(message), format!(": {expected}"));
        }
        assert_eq!(summarize("MARK"), "");
    }

    #[test]
    fn a_missing_dependency_shows_in_an_error_and_in_its_summary() {
        for (message, expected) in [
            (r#"Internal error occurred: failed calling webhook "a.test": connection refused"#, true),
            (r#"no matches for kind "Shelf" in version "a.test/v1""#, true),
            ("conversion webhook for a.test/v1, Kind=Shelf failed", true),
            ("the server could not find the requested resource", true),
            ("the server is currently unable to handle the request", true),
            (r#"namespaces "a" not found"#, true),
            (r#"pods "a" is forbidden: serviceaccount "b" not found"#, true),
            (r#"admission webhook "a.test" denied the request"#, false),
            (r#"chart "a" version "9" not found in https://a.test repository"#, false),
            ("post-install: job a failed: BackoffLimitExceeded", false),
        ] {
            assert_eq!(is_missing_dependency(message), expected, "{message}");
            assert_eq!(is_missing_dependency(&summarize(message)), expected, "{message}");
        }
    }

    #[test]
    fn what_follows_a_comma_in_a_password_is_not_named() {
        let object = json!({"env": [{"value": "ab", "mark": null}]});
        let status = json!({"code": 500, "message": "object: .env[0].mark: field not declared in schema"});
        let error = of_request(client::Error::Api(serde_json::from_value(status).unwrap()), &object);
        assert!(error.to_string().contains("env[0].<key without a value>: field not"), "{error}");
        let error = of_helm("additional properties 'mark' not allowed".to_owned(), &object);
        assert!(error.to_string().contains("additional properties ("), "{error}");
    }

    #[test]
    fn the_key_that_is_not_base64_is_named() {
        let status = json!({"code": 400, "message": "illegal base64 data at input byte 4"});
        let error = client::Error::Api(serde_json::from_value(status).unwrap());
        let error = of_request(error, &json!({"kind": "Secret", "data": {"a": "YQ==", "pw:MARK": "MARK-1"}}));
        assert!(
            error.to_string().starts_with("rejected with status 400: data.pw is not base64 ("),
            "{error}"
        );
    }
}
