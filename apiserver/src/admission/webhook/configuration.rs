//! Webhook configurations, and which requests match them.

use std::sync::Arc;

use api::{Gate, Resource};
use k8s_openapi::api::admissionregistration::v1::WebhookClientConfig;
use serde::Deserialize;
use serde_json::Value;

use crate::admission::expressions::{self, Activation, Conditions};
use crate::admission::manifests::Manifests;
use crate::admission::matching::Matches;
use crate::admission::{Attributes, Context};
use crate::error::Error;
use crate::registry::is_review;
use crate::storage::Object;

const GROUP: &str = "admissionregistration.k8s.io";

/// A `MutatingWebhookConfiguration` or a `ValidatingWebhookConfiguration`.
#[derive(Debug, Deserialize)]
struct Configuration {
    #[serde(default)]
    webhooks: Vec<Arc<Webhook>>,
}

/// One webhook of a configuration, already defaulted.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Webhook {
    pub(super) name: String,
    pub(super) client_config: WebhookClientConfig,
    #[serde(flatten)]
    matches: Matches,
    match_conditions: Conditions,
    pub(super) failure_policy: String,
    pub(super) side_effects: String,
    pub(super) timeout_seconds: Option<u64>,
    pub(super) admission_review_versions: Vec<String>,
    pub(super) reinvocation_policy: String,
}

/// The mutating or validating webhooks in call order, each with its configuration. Those from files come first.
pub(super) async fn all(
    context: &Context,
    attributes: &Attributes<'_>,
    manifests: &Manifests,
    plural: &str,
) -> Result<Vec<(Arc<Object>, Arc<Webhook>)>, Error> {
    let mut configurations = Vec::new();
    if let Some(objects) = manifests.current() {
        configurations.extend(objects.configurations.values().cloned());
    }
    // No stored webhook sees admission configuration, so that it cannot lock everybody out.
    if attributes.resource.group != GROUP {
        let mut stored = context.caches.of_readable(GROUP, plural).await?.list("");
        stored.sort_by(|one, other| one.name.cmp(&other.name));
        configurations.extend(stored);
    }

    let mut hooks = Vec::new();
    for object in configurations {
        let Some(configuration) = object.typed::<Configuration>() else { continue };
        hooks.extend(configuration.webhooks.iter().map(|hook| (object.clone(), hook.clone())));
    }
    Ok(hooks)
}

/// Reviews are exempt, so that a webhook cannot break authentication and authorization.
pub(super) fn is_exempt(attributes: &Attributes<'_>) -> bool {
    Gate::ExcludeAdmissionWebhookVirtualResources.is_enabled() && is_review(attributes.resource)
}

impl Webhook {
    /// The API version to send to the webhook; `None` if the request does not match.
    pub(super) async fn matched_version(
        &self,
        context: &Context,
        attributes: &Attributes<'_>,
        object: &Value,
    ) -> Result<Option<Arc<Resource>>, Error> {
        if self.matches.resource_rules.is_empty() {
            return Ok(None);
        }
        let Some(matched) = self.matches.matched_version(context, attributes, object).await? else {
            return Ok(None);
        };
        if self.match_conditions.0.is_empty() {
            return Ok(Some(matched));
        }
        let activation = Activation::new(context, attributes, &matched, object).await?;
        let authorize = expressions::authorizer(context, attributes.user);
        let result =
            activation.conditions(&Value::Null, attributes, &authorize).holds(&self.match_conditions.0);
        match result {
            Ok(holds) => Ok(holds.then_some(matched)),
            Err(_) if self.failure_policy == "Ignore" => Ok(None),
            Err(why) => Err(Error::forbidden(&**attributes.resource, attributes.name, why)),
        }
    }
}
