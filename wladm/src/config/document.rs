//! Decodes the YAML of a configuration file, accepting what wlctl accepts in a manifest and with its hints.

use anyhow::{Result, anyhow, bail, ensure};
use api::yaml::confidential::{without_bare_keys, without_values};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{API_VERSION, ClusterConfig, KIND, without_userinfo};

/// Decodes the one document of `text` that is not empty.
pub(super) fn decode(text: &str) -> Result<ClusterConfig> {
    decode_kind(text, KIND)
}

/// As [`decode`], for any of wladm's kinds.
pub(crate) fn decode_kind<T: DeserializeOwned>(text: &str, kind: &str) -> Result<T> {
    let text = text.trim_start_matches('\u{feff}');
    only_document(text, kind).map_err(|error| {
        let documents = api::yaml::documents(text);
        let message = without_userinfo(&without_values(&format!("{error:#}")));
        let message = documents.iter().flatten().fold(message, without_bare_keys);
        // The hints know the messages of the manifests' parser.
        let syntax = documents.err().map(|error| error.to_string()).unwrap_or_default();
        anyhow!("{message}{}", input::yaml_hint(text, &syntax))
    })
}

fn only_document<T: DeserializeOwned>(text: &str, kind: &str) -> Result<T> {
    let mut found = Vec::new();
    let documents = || serde_yaml::Deserializer::from_str(text);
    for (untyped, typed) in documents().zip(documents()) {
        // This also rejects duplicate keys.
        let header = serde_yaml::Value::deserialize(untyped)?;
        found.extend((!header.is_null()).then_some((header, typed)));
    }
    ensure!(found.len() == 1, "the file has {} YAML documents, not one", found.len());
    let (header, typed) = found.remove(0);
    ensure!(
        kind == KIND || header["kind"].as_str() != Some(KIND),
        "kind is {KIND}, which has no hosts: write `kind: {kind}`, with these fields under `config`"
    );
    // First, because a newer version may have other fields.
    for (field, expected) in [("apiVersion", API_VERSION), ("kind", kind)] {
        let found = header[field].as_str().unwrap_or_default();
        ensure!(found == expected, "{field} is {found:?}; this wladm reads `{field}: {expected}`");
    }
    if let Some(path) = tagged_field(&header) {
        bail!("{}: quote a value that starts with !", path.trim_start_matches('.'));
    }
    // This parser's errors have a line, and it keeps a password such as 0123 as written.
    T::deserialize(typed).or_else(|error| as_manifest(text).ok_or_else(|| error.into()))
}

/// The path of a field such as `password: !abc`, which YAML reads as a tag and an empty string.
fn tagged_field(value: &serde_yaml::Value) -> Option<String> {
    if matches!(value, serde_yaml::Value::Tagged(_)) {
        return Some(String::new());
    }
    let mut fields = value.as_mapping()?.iter();
    fields.find_map(|(key, field)| Some(format!(".{}{}", key.as_str()?, tagged_field(field)?)))
}

/// Decodes YAML 1.1, which has `yes`, `off` and merge keys, and takes a null for an absent field.
fn as_manifest<T: DeserializeOwned>(text: &str) -> Option<T> {
    let document = api::yaml::documents(text).ok()?.pop()?;
    let keeping = |kept| {
        let mut copy = document.clone();
        let mut count = 0;
        remove_nulls(&mut copy, kept, &mut count);
        (serde_json::from_value::<T>(copy), count)
    };
    let (decoded, nulls) = keeping(0);
    // `{password:x}` is a null too, under an unknown key.
    let is_unknown = |kept| keeping(kept).0.is_err_and(|error| error.to_string().starts_with("unknown "));
    decoded.ok().filter(|_| !(1..=nulls).any(is_unknown))
}

/// Counts the null fields from 1, and removes all but number `kept`.
fn remove_nulls(value: &mut Value, kept: usize, count: &mut usize) {
    if let Value::Object(fields) = value {
        fields.retain(|_, field| {
            *count += usize::from(field.is_null());
            !field.is_null() || *count == kept
        });
        fields.values_mut().for_each(|field| remove_nulls(field, kept, count));
    }
}
