//! Decodes the YAML of a configuration file, accepting what wlctl accepts in a manifest and with its hints.

use anyhow::{Result, anyhow, ensure};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{API_VERSION, Config, KIND, without_userinfo};

/// Decodes the one document of `text` that is not empty.
pub(super) fn decode(text: &str) -> Result<Config> {
    decode_kind(text, KIND)
}

/// As [`decode`], for any of wladm's kinds.
pub(crate) fn decode_kind<T: DeserializeOwned>(text: &str, kind: &str) -> Result<T> {
    let text = text.trim_start_matches('\u{feff}');
    only_document(text, kind).map_err(|error| {
        // The hints know the messages of the manifests' parser.
        let syntax = api::yaml::documents(text).err().map(|error| error.to_string()).unwrap_or_default();
        let message = without_userinfo(&api::yaml::confidential::without_values(&format!("{error:#}")));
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
    // This parser's errors have a line, and it keeps a password such as 0123 as written.
    T::deserialize(typed).or_else(|error| as_manifest(text).ok_or_else(|| error.into()))
}

/// Decodes YAML 1.1, which has `yes`, `off` and merge keys, and takes a null for an absent field.
fn as_manifest<T: DeserializeOwned>(text: &str) -> Option<T> {
    let mut document = api::yaml::documents(text).ok()?.pop()?;
    remove_nulls(&mut document);
    serde_json::from_value(document).ok()
}

fn remove_nulls(value: &mut Value) {
    if let Value::Object(fields) = value {
        fields.retain(|_, field| !field.is_null());
        fields.values_mut().for_each(remove_nulls);
    }
}
