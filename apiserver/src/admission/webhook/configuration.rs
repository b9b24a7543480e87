//! Webhook configurations, and which requests match them.

use std::sync::Arc;

use api::{Gate, Resource};
use k8s_openapi::api::admissionregistration::v1::WebhookClientConfig;
use serde::Deserialize;
use serde_json::Value;

use crate::admission::expressions::{self, Activation, Conditions};
use crate::admission::manifests::Manifests;
use crate::admission::matching::{Matches, RuleIndex};
use crate::admission::{Attributes, Context};
use crate::error::Error;
use crate::registry::is_review;
use crate::storage::Object;

const GROUP: &str = "admissionregistration.k8s.io";
pub(super) const MUTATING: &str = "mutatingwebhookconfigurations";
pub(super) const VALIDATING: &str = "validatingwebhookconfigurations";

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

/// The mutating or validating webhooks that may match a request, in call order, each with its configuration. Those from
/// files come first.
pub(super) async fn candidates(
    context: &Context,
    attributes: &Attributes<'_>,
    manifests: &Manifests,
    index: &RuleIndex,
    plural: &str,
) -> Result<Vec<(Arc<Object>, Arc<Webhook>)>, Error> {
    let mut configurations = Vec::new();
    if let Some(objects) = manifests.current() {
        configurations.extend(objects.configurations.values().cloned());
    }
    // No stored webhook sees admission configuration, so that it cannot lock everybody out.
    if attributes.resource.group != GROUP {
        let cache = context.caches.of_readable(GROUP, plural).await?;
        configurations.extend(index.candidates(&cache, attributes.resource));
    }

    let mut hooks = Vec::new();
    for object in configurations {
        let Some(configuration) = object.typed::<Configuration>() else { continue };
        hooks.extend(configuration.webhooks.iter().map(|hook| (object.clone(), hook.clone())));
    }
    Ok(hooks)
}

/// The position of a webhook among all mutating ones, matching or not, which the keys of its audit annotations have.
pub(super) async fn mutating_position(
    context: &Context,
    manifests: &Manifests,
    owner: &Object,
    hook: &Webhook,
) -> Result<usize, Error> {
    let stored = context.caches.of(GROUP, MUTATING).await?.list("");
    let from_files = manifests.current();
    let all = from_files.iter().flat_map(|objects| objects.configurations.values()).chain(&stored);

    let earlier = all.take_while(|object| object.name != owner.name);
    let earlier: usize =
        earlier.filter_map(|object| Some(object.typed::<Configuration>()?.webhooks.len())).sum();
    let own = owner.typed::<Configuration>();
    let own = own.and_then(|own| own.webhooks.iter().position(|other| other.name == hook.name));
    Ok(earlier + own.unwrap_or_default())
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
