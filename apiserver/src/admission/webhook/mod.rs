//! `MutatingAdmissionWebhook` and `ValidatingAdmissionWebhook`.

mod annotations;
mod configuration;
mod review;

pub(super) use review::request;

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::json::JsonExt;
use api::{Resource, decode, defaults, patch};
use futures_util::future::join_all;
use serde_json::{Map, Value};
use tracing::warn;

use super::manifests::Manifests;
use super::matching::{RuleIndex, accept_mutation, convert};
use super::reinvocation::Reinvocation;
use super::{Attributes, Context, Outcome, Plugin};
use crate::egress::webhook::Client;
use crate::error::Error;
use crate::metrics::{WEBHOOK_FAIL_OPEN, WEBHOOK_REJECTIONS, WEBHOOK_SECONDS};
use crate::registry::bounds;
use crate::scheme::protobuf_schema;
use annotations::Annotator;
use configuration::{MUTATING, VALIDATING, Webhook};
use review::AdmissionResponse;

/// Why a webhook did not admit a request.
enum WebhookError {
    /// The call failed, which is subject to `failurePolicy`.
    Call(String),
    Rejection(Error),
}

impl WebhookError {
    fn apply_failure_policy(self, annotator: &Annotator<'_>, phase: &str) -> Result<(), Error> {
        let hook = annotator.hook;
        match self {
            Self::Call(why) if hook.failure_policy == "Ignore" => {
                warn!(
                    webhook = hook.name,
                    error = why,
                    "admission webhook call failed; ignored by failurePolicy"
                );
                annotator.failed_open(phase);
                Ok(())
            }
            Self::Call(why) => Err(Error::internal(format!("failed calling webhook {:?}: {why}", hook.name))),
            Self::Rejection(error) => Err(error),
        }
    }
}

/// Calls a webhook with objects in the version of `resource`, and records its metrics.
async fn call_with_metrics(
    client: &Client,
    context: &Context,
    hook: &Webhook,
    attributes: &Attributes<'_>,
    resource: &Arc<Resource>,
    objects: [Value; 2],
    mutates: bool,
) -> Result<AdmissionResponse, WebhookError> {
    let began = Instant::now();
    // Boxed, so that a write without webhooks reserves no space for a call.
    let result = Box::pin(call(client, context, hook, attributes, resource, objects, mutates)).await;
    let (name, operation) = (&*hook.name, attributes.operation.name());
    let phase = if mutates { "admit" } else { "validating" };
    let rejection = match &result {
        Ok(_) => None,
        Err(WebhookError::Call(_)) if hook.failure_policy == "Ignore" => {
            WEBHOOK_FAIL_OPEN.with_label_values(&[name, phase]).inc();
            None
        }
        Err(WebhookError::Call(_)) => Some(("calling_webhook_error", 0)),
        // Bounds the label's cardinality: webhooks may return any code.
        Err(WebhookError::Rejection(error)) => Some(("no_error", error.code().min(600))),
    };
    let (rejected, seconds) = (rejection.is_some().to_string(), began.elapsed().as_secs_f64());
    WEBHOOK_SECONDS.with_label_values(&[name, operation, &rejected, phase]).observe(seconds);
    if let Some((error, code)) = rejection {
        WEBHOOK_REJECTIONS.with_label_values(&[error, name, operation, &code.to_string(), phase]).inc();
    }
    result
}

async fn call(
    client: &Client,
    context: &Context,
    hook: &Webhook,
    attributes: &Attributes<'_>,
    resource: &Arc<Resource>,
    objects: [Value; 2],
    mutates: bool,
) -> Result<AdmissionResponse, WebhookError> {
    if attributes.dry_run && !matches!(hook.side_effects.as_str(), "None" | "NoneOnDryRun") {
        let why = format!("admission webhook {:?} does not support dry run", hook.name);
        return Err(WebhookError::Rejection(Error::BadRequest(why)));
    }
    let uid = uuid::Uuid::new_v4().to_string();
    let build_review =
        review::build_review(hook, &uid, attributes, resource, objects).map_err(WebhookError::Call)?;
    let limit = timeout(hook.timeout_seconds, attributes.warnings.time_left());
    let response = client.post(&context.egress, &hook.client_config, limit, &build_review).await;
    // Or a client could skip a webhook with `failurePolicy: Ignore` by asking for a short timeout.
    if attributes.warnings.time_left() == Some(Duration::ZERO) {
        return Err(WebhookError::Rejection(Error::timed_out()));
    }

    let response = response.map_err(WebhookError::Call)?;
    let result = review::parse_response(&response, &build_review, mutates)
        .map_err(|why| WebhookError::Call(format!("received invalid webhook response: {why}")))?;
    result.warnings.iter().for_each(|warning| attributes.warnings.add(warning));
    for (key, value) in &result.annotations {
        attributes.warnings.annotate(format!("{}/{key}", hook.name), value);
    }
    if result.allowed {
        return Ok(result);
    }
    Err(WebhookError::Rejection(Error::Status(Box::new(review::rejection(&hook.name, result.status)))))
}

/// A webhook's `timeoutSeconds`, or the time that the request has left if that is less, rounded up to seconds.
fn timeout(seconds: Option<u64>, time_left: Option<Duration>) -> Duration {
    let left = time_left.map_or(u64::MAX, |left| left.as_secs() + u64::from(left.subsec_nanos() > 0));
    Duration::from_secs(seconds.unwrap_or(10).min(left))
}

/// `ValidatingAdmissionWebhook`.
#[derive(Default)]
pub(super) struct Validating {
    pub(super) client: Client,
    pub(super) manifests: Manifests,
    index: RuleIndex,
}

impl Plugin for Validating {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        !configuration::is_exempt(attributes)
    }

    async fn validate(&self, context: &Context, attributes: &Attributes<'_>, object: &Value) -> Outcome {
        let mut calls = Vec::new();
        let hooks =
            configuration::candidates(context, attributes, &self.manifests, &self.index, VALIDATING).await?;
        for (owner, hook) in hooks {
            let Some(matched) = hook.matched_version(context, attributes, object).await? else { continue };
            let convert = |object| convert(context, attributes.resource, &matched, object);
            let objects = [convert(object).await?, convert(attributes.old.unwrap_or(&Value::Null)).await?];
            let index = calls.len();
            calls.push(async move {
                let annotator = Annotator {
                    warnings: attributes.warnings,
                    configuration: &owner.name,
                    hook: &hook,
                    round: 0,
                    index,
                };
                let result =
                    call_with_metrics(&self.client, context, &hook, attributes, &matched, objects, false)
                        .await;
                result.map(drop).or_else(|error| error.apply_failure_policy(&annotator, "validating"))
            });
        }
        let began = Instant::now();
        let results = join_all(calls).await;
        attributes.warnings.add_wait_time(began.elapsed());
        results.into_iter().collect()
    }
}

/// `MutatingAdmissionWebhook`. The chain calls it after all other plugins, and all of them again if it
/// changed something.
#[derive(Default)]
pub(super) struct Mutating {
    pub(super) client: Client,
    pub(super) manifests: Manifests,
    index: RuleIndex,
}

impl Mutating {
    pub(super) const NAME: &str = "MutatingAdmissionWebhook";

    /// Calls the matching webhooks in order, and applies their patches.
    pub(super) async fn run(
        &self,
        context: &Context,
        attributes: &Attributes<'_>,
        object: &mut Value,
        round: &mut Reinvocation,
    ) -> Result<(), Error> {
        if configuration::is_exempt(attributes) {
            return Ok(());
        }
        let hooks =
            configuration::candidates(context, attributes, &self.manifests, &self.index, MUTATING).await?;
        for (owner, hook) in hooks {
            let Some(matched) = hook.matched_version(context, attributes, object).await? else { continue };
            let id = format!("{}/{}", owner.name, hook.name);
            if !round.includes(&id) {
                continue;
            }

            let index = configuration::mutating_position(context, &self.manifests, &owner, &hook).await?;
            let to_matched = |object| convert(context, attributes.resource, &matched, object);
            let objects =
                [to_matched(object).await?, to_matched(attributes.old.unwrap_or(&Value::Null)).await?];
            let before = objects[0].clone();
            let began = Instant::now();
            let result =
                call_with_metrics(&self.client, context, &hook, attributes, &matched, objects, true).await;
            attributes.warnings.add_wait_time(began.elapsed());

            let annotator = Annotator {
                warnings: attributes.warnings,
                configuration: &owner.name,
                hook: &hook,
                round: round.number(),
                index,
            };
            let changed = result.and_then(|result| apply_patch(&annotator, &matched, before, &result.patch));
            annotator.mutation(matches!(changed, Ok(Some(_))));
            let changed =
                changed.or_else(|error| error.apply_failure_policy(&annotator, "mutation").map(|()| None))?;
            round.record(id, changed.is_some(), hook.reinvocation_policy == "IfNeeded");
            if let Some(new) = changed {
                accept_mutation(context, attributes, &matched, &new, object).await?;
            }
        }
        round.end(object);
        Ok(())
    }
}

/// The object with the webhook's patch; `None` if that changes nothing.
fn apply_patch(
    annotator: &Annotator<'_>,
    resource: &Resource,
    object: Value,
    patch: &[u8],
) -> Result<Option<Value>, WebhookError> {
    let problem = |why: String| WebhookError::Rejection(Error::internal(why));
    if patch.is_empty() {
        return Ok(None);
    }
    let operations: Option<Vec<Map<String, Value>>> = serde_json::from_slice(patch).map_err(|error| {
        WebhookError::Call(format!("received undecodable patch in webhook response: {error}"))
    })?;
    let Some(operations) = operations.filter(|operations| !operations.is_empty()) else { return Ok(None) };
    if object.is_null() {
        let why = "attempted to modify the object, which is not supported for this operation";
        return Err(problem(format!("admission webhook {:?} {why}", annotator.hook.name)));
    }

    let mut changed = patch::json(&object, patch).map_err(|error| problem(error.to_string()))?;
    if object["kind"] == resource.kind {
        // `accept_mutation` prunes custom resources.
        if resource.schema.source.is_none() {
            decode::prune(&mut changed, &resource.schema).map_err(|error| problem(error.to_string()))?;
        }
        defaults::apply(resource, &mut changed);
    } else if let Some(schema) = protobuf_schema(object["apiVersion"].str(), object["kind"].str()) {
        // The body of a subresource, such as an `Eviction`.
        decode::prune(&mut changed, &schema).map_err(|error| problem(error.to_string()))?;
    }
    bounds::check(&changed, Some(&object)).map_err(WebhookError::Rejection)?;

    annotator.patch(operations);
    Ok((changed != object).then_some(changed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_webhook_gets_no_more_time_than_its_request() {
        for (own, left, expected) in
            [(20, Some(7_001), 8), (20, Some(7_000), 7), (5, Some(9_000), 5), (20, None, 20)]
        {
            assert_eq!(timeout(Some(own), left.map(Duration::from_millis)).as_secs(), expected);
        }
    }
}
