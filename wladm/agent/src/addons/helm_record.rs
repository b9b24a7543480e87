//! What Helm has recorded in the Secret of a failed revision. Upstream: Helm's `release.Release`.

use std::io::{BufReader, Read};

use api::yaml::confidential;
use base64::prelude::{BASE64_STANDARD, Engine};
use flate2::read::GzDecoder;
use k8s_openapi::api::core::v1::Secret;
use serde::Deserialize;

use super::summary;

/// Limit of a decompressed record, which holds the whole chart.
const MAX_BYTES: u64 = 32 << 20;

#[derive(Deserialize)]
pub(super) struct Record {
    version: u64,
    info: Info,
    #[serde(default)]
    manifest: String,
    #[serde(default)]
    hooks: Vec<Hook>,
}

#[derive(Deserialize)]
struct Info {
    description: String,
}

#[derive(Deserialize)]
struct Hook {
    kind: String,
    events: Vec<String>,
}

impl Record {
    pub(super) fn decode(secret: &Secret) -> Option<Self> {
        let gzip = BASE64_STANDARD.decode(&secret.data.as_ref()?.get("release")?.0).ok()?;
        serde_json::from_reader(BufReader::new(GzDecoder::new(&gzip[..]).take(MAX_BYTES))).ok()
    }

    pub(super) fn lacked_dependency(&self) -> bool {
        summary::is_missing_dependency(&self.info.description)
    }

    /// False if a second installation could replace a password or a volume that pods already use.
    pub(super) fn is_repeatable(&self) -> bool {
        if self.version > 1 || self.info.description.contains("pre-install") {
            return true;
        }
        let holds_state = |hook: &Hook| {
            matches!(hook.kind.as_str(), "Secret" | "PersistentVolumeClaim" | "Namespace")
                && hook.events.iter().any(|event| event.ends_with("-install"))
        };
        !self.hooks.iter().any(holds_state)
            && confidential::documents(&self.manifest)
                .is_ok_and(|all| all.iter().all(|one| one["kind"] != "Secret"))
    }
}
