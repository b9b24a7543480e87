//! Decodes the YAML of a configuration file, accepting what wlctl accepts in a manifest and with its hints.

use anyhow::{Result, anyhow, ensure};
use api::yaml::typed;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{API_VERSION, ClusterConfig, KIND, without_userinfo};

/// Decodes the one document of `text` that is not empty.
pub(super) fn decode(text: &str) -> Result<ClusterConfig> {
    decode_kind(text, KIND)
}

/// As [`decode`], for any of wladm's kinds.
pub(crate) fn decode_kind<T: DeserializeOwned>(text: &str, kind: &str) -> Result<T> {
    only_document(text, kind).map_err(|error| {
        let message = without_userinfo(&error.to_string());
        anyhow!("{message}{}", input::yaml_hint(text, &message))
    })
}

fn only_document<T: DeserializeOwned>(text: &str, kind: &str) -> Result<T> {
    let documents = typed::documents(text)?;
    ensure!(documents.len() == 1, "the file has {} YAML documents, not one", documents.len());

    // First, because a newer version may have other fields.
    let header: Value = documents[0].decode()?;
    ensure!(
        kind == KIND || header["kind"] != KIND,
        "kind is {KIND}, which has no hosts: write `kind: {kind}`, with these fields under `config`"
    );
    for (field, expected) in [("apiVersion", API_VERSION), ("kind", kind)] {
        let found = header[field].as_str().unwrap_or_default();
        ensure!(found == expected, "{field} is {found:?}; this wladm reads `{field}: {expected}`");
    }

    Ok(documents[0].decode()?)
}
