//! `ImagePolicyWebhook`: asks a webhook, by an ImageReview, whether a pod's images may run.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::bail;
use api::json::JsonExt;
use process::Backoff;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Attributes, Context, Outcome, Plugin};
use crate::egress::review::{ReviewClient, Ttls};

const AUDIT_PREFIX: &str = "imagepolicywebhook.image-policy.k8s.io/";
const AUDIT_FAILED_OPEN: &str = "imagepolicywebhook.image-policy.k8s.io/failed-open";
const POD_FAILED_OPEN: &str = "alpha.image-policy.k8s.io/failed-open";
const MAX_TTL_SECONDS: u64 = 1800;
const MAX_BACKOFF_MILLISECONDS: u64 = 300_000;
const REVIEW_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct ImagePolicyWebhook {
    /// `None` without a configuration; the plugin cannot be enabled then.
    client: Option<ReviewClient>,
    fails_open: bool,
}

/// The plugin's `imagePolicy`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Config {
    kube_config_file: PathBuf,
    #[serde(rename = "allowTTL")]
    allow_ttl: Option<i64>,
    #[serde(rename = "denyTTL")]
    deny_ttl: Option<i64>,
    retry_backoff: Option<i64>,
    default_allow: Option<bool>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Status {
    allowed: Option<bool>,
    reason: Option<String>,
    audit_annotations: Option<BTreeMap<String, String>>,
}

impl ImagePolicyWebhook {
    pub(super) const NAME: &str = "ImagePolicyWebhook";

    /// Reads the webhook's kubeconfig.
    pub(super) fn new(config: Config) -> anyhow::Result<Self> {
        let ttls = Ttls {
            allowed: Duration::from_secs(setting("allowTTL", config.allow_ttl, 300, MAX_TTL_SECONDS)?),
            denied: Duration::from_secs(setting("denyTTL", config.deny_ttl, 30, MAX_TTL_SECONDS)?),
        };
        let backoff = setting("retryBackoff", config.retry_backoff, 500, MAX_BACKOFF_MILLISECONDS)?;
        let mut client =
            ReviewClient::new(&config.kube_config_file, "imagepolicy.k8s.io/v1alpha1".to_owned(), ttls)?;
        client.backoff = Backoff::new(Duration::from_millis(backoff), REVIEW_TIMEOUT);
        client.timeout = REVIEW_TIMEOUT;
        Ok(Self { client: Some(client), fails_open: config.default_allow == Some(true) })
    }
}

impl Plugin for ImagePolicyWebhook {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        attributes.is_of("", "pods")
            && attributes.writes()
            && matches!(attributes.subresource, "" | "ephemeralcontainers")
    }

    async fn validate(&self, _context: &Context, attributes: &Attributes<'_>, pod: &Value) -> Outcome {
        let client = self.client.as_ref().expect("the chain enables the plugin only if it is configured");
        let status: Status = match client.review("ImageReview", review_spec(attributes, pod)).await {
            Ok(status) => status,
            Err(error) if self.fails_open => {
                tracing::warn!(error, "the image policy webhook failed; admitting the pod by defaultAllow");
                attributes.warnings.annotate(AUDIT_FAILED_OPEN, "true");
                return Ok(());
            }
            Err(why) => {
                return Err(attributes.forbidden(pod, format!("the image policy webhook failed: {why}")));
            }
        };
        for (key, value) in status.audit_annotations.unwrap_or_default() {
            attributes.warnings.annotate(format!("{AUDIT_PREFIX}{key}"), value);
        }
        let why = match status.reason.filter(|reason| !reason.is_empty()) {
            _ if status.allowed == Some(true) => return Ok(()),
            Some(reason) => format!("image policy webhook backend denied one or more images: {reason}"),
            None => "one or more images rejected by webhook backend".to_owned(),
        };
        Err(attributes.forbidden(pod, why))
    }
}

/// Annotates a pod that was admitted without a review. The validating phase cannot change the pod itself.
pub(super) fn mark_failed_open(attributes: &Attributes<'_>, pod: &mut Value) {
    if attributes.is_of("", "pods") && attributes.warnings.has_annotation(AUDIT_FAILED_OPEN) {
        pod["metadata"]["annotations"][POD_FAILED_OPEN] = "true".into();
    }
}

fn review_spec(attributes: &Attributes<'_>, pod: &Value) -> Value {
    let lists: &[&str] = match attributes.subresource {
        "" => &["containers", "initContainers"],
        _ => &["ephemeralContainers"],
    };
    let containers = lists.iter().flat_map(|list| pod["spec"][list].items());
    let containers: Value = containers.map(|container| json!({"image": container["image"]})).collect();
    let mut spec = json!({"containers": containers, "namespace": attributes.namespace});
    for (key, value) in pod["metadata"]["annotations"].members() {
        if key.contains(".image-policy.k8s.io/") {
            spec["annotations"][key] = value.clone();
        }
    }
    spec
}

fn setting(field: &str, value: Option<i64>, default: u64, max: u64) -> anyhow::Result<u64> {
    match value.unwrap_or(0) {
        -1 => Ok(0),
        0 => Ok(default),
        value @ 1.. if value.unsigned_abs() <= max => Ok(value.unsigned_abs()),
        _ => bail!("{field}: must be from 1 to {max}, 0 for the default, or -1 for none"),
    }
}
