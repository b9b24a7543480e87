//! The Eviction API: deletes a pod if its PodDisruptionBudget allows it.

use std::sync::Arc;

use api::json::{JsonExt, list};
use api::selector::Labels;
use api::{Cause, FieldError};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{DeleteOptions, Preconditions};
use serde_json::{Value, json};

use super::create::attributes;
use super::subresource::{read_as, set_condition, success};
use super::{Handlers, Reply, delete};
use crate::admission::Operation;
use crate::clock;
use crate::error::{Error, GroupResource};
use crate::offload;
use crate::registry::{deletion, meta};
use crate::request::Request;
use crate::storage::{Caches, Store, total_size};

/// The limit on `status.disruptedPods`: evictions that the disruption controller has not yet seen.
const MAX_DISRUPTED_PODS: usize = 2_000;

/// POST of an `Eviction`.
pub(super) async fn evict(handlers: &Handlers, request: &Request) -> Result<Reply, Error> {
    let mut eviction = read_as(request, "policy", "v1", "Eviction")?;
    let name = request.name.as_str();
    let attributes = attributes(request, Operation::Create, name);
    handlers.admission.mutate(&attributes, &mut eviction).await?;

    if meta::text(&eviction, "name") != name {
        return Err(Error::BadRequest("name in URL does not match name in Eviction object".to_owned()));
    }
    let mut options: DeleteOptions =
        serde_json::from_value(eviction["deleteOptions"].clone()).unwrap_or_default();
    if options.ignore_store_read_error_with_cluster_breaking_potential == Some(true) {
        let why = "can not be set for pod eviction, try after removing the option";
        let field = "deleteOptions.ignoreStoreReadErrorWithClusterBreakingPotential";
        let errors = vec![FieldError::new(Cause::Invalid, field, Some(&json!(true)), why)];
        return Err(Error::invalid_kind("policy", "Eviction", name, errors));
    }
    let own_dry_run = options.dry_run.as_deref().unwrap_or_default();
    if request.options.dry_run && !own_dry_run.is_empty() && own_dry_run != ["All"] {
        let why = "Non-matching dry-run options in request and content";
        return Err(Error::Opaque(format!("{why}: [All] and [{}]", own_dry_run.join(" "))));
    }
    let dry_run = request.options.dry_run || !own_dry_run.is_empty();
    handlers.admission.validate(&attributes, &eviction).await?;

    let current = handlers.store.get(&request.resource, &request.namespace, name).await?;
    let pod = current.ok_or_else(|| Error::not_found(&*request.resource, name))?.value();
    deletion::check_options(&options)?;
    let is_ready = meta::condition(&pod, "Ready", "True").is_some();
    let phase = pod["status"]["phase"].str();
    let counts = !matches!(phase, "Succeeded" | "Failed" | "Pending")
        && pod["metadata"]["deletionTimestamp"].is_null();
    if counts {
        let budgets = budgets(&handlers.caches, request, &pod).await?;
        match &budgets[..] {
            [] => {}
            [budget] if !is_ready && allows_unready_eviction(budget) => {
                // The pod must not become ready between this check and its deletion.
                let conditions = options.preconditions.get_or_insert_with(Preconditions::default);
                conditions
                    .resource_version
                    .get_or_insert_with(|| meta::text(&pod, "resourceVersion").to_owned());
            }
            [budget] => check_and_decrement(&handlers.store, request, budget, dry_run).await?,
            _ => {
                let text = "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.";
                return Err(Error::Opaque(text.to_owned()));
            }
        }
    }
    if !dry_run {
        add_disruption_condition(&handlers.store, request, &mut options).await?;
    }
    let mut removal = request.for_object(name);
    removal.options.delete = options;
    removal.options.dry_run = dry_run;
    delete::remove(handlers, &removal, &request.namespace, name).await?;
    Ok(success())
}

/// Sets the pod's `DisruptionTarget` condition.
async fn add_disruption_condition(
    store: &Store,
    request: &Request,
    options: &mut DeleteOptions,
) -> Result<(), Error> {
    let condition = json!({"type": "DisruptionTarget", "status": "True", "reason": "EvictionByEvictionAPI",
        "message": "Eviction API: evicting"});
    let mark = |pod: &mut Value| {
        deletion::check_preconditions(&request.resource, pod, options)?;
        set_condition(pod, condition.clone());
        Ok(())
    };
    let edited = store.guaranteed_update(&request.resource, &request.namespace, &request.name, &mark);
    let marked = edited.await?.ok_or_else(|| Error::not_found(&*request.resource, &request.name))?;
    if let Some(version) =
        options.preconditions.as_mut().and_then(|conditions| conditions.resource_version.as_mut())
    {
        *version = marked.revision.to_string();
    }
    Ok(())
}

async fn budgets(
    caches: &Caches,
    request: &Request,
    pod: &Value,
) -> Result<Vec<Arc<PodDisruptionBudget>>, Error> {
    let all = caches.live_list("policy", "poddisruptionbudgets", &request.namespace).await?;
    offload::charge(total_size(&all)).await;
    let all = all.into_iter().filter_map(|object| object.typed::<PodDisruptionBudget>());
    let selects = |budget: &Arc<PodDisruptionBudget>| {
        let selector = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref());
        selector
            .and_then(|selector| Labels::from_object(selector).ok())
            .is_some_and(|labels| labels.matches_object(pod))
    };
    Ok(all.filter(selects).collect())
}

/// Whether an unready pod may be evicted without consuming the budget.
fn allows_unready_eviction(budget: &PodDisruptionBudget) -> bool {
    let policy = budget.spec.as_ref().and_then(|spec| spec.unhealthy_pod_eviction_policy.as_deref());
    let is_met = budget
        .status
        .as_ref()
        .is_some_and(|s| s.current_healthy >= s.desired_healthy && s.desired_healthy > Some(0));
    policy == Some("AlwaysAllow") || is_met
}

/// Decrements `disruptionsAllowed`, or fails with 429 if it is zero.
async fn check_and_decrement(
    store: &Store,
    request: &Request,
    budget: &PodDisruptionBudget,
    dry_run: bool,
) -> Result<(), Error> {
    let name = budget.metadata.name.as_deref().unwrap_or_default();
    let resource = api::resource::find("policy", "v1", "poddisruptionbudgets").expect("budgets are built in");
    let take = |object: &mut Value| {
        check_allowed(object, name)?;
        let left = object["status"]["disruptionsAllowed"].as_i64().unwrap_or_default() - 1;
        object["status"]["disruptionsAllowed"] = left.into();
        if left == 0 {
            set_disallowed(object);
        }
        object["status"]["disruptedPods"][request.name.as_str()] = clock::now().into();
        Ok(())
    };
    if dry_run {
        let current = store.get(resource, &request.namespace, name).await?;
        return current.map_or(Ok(()), |object| take(&mut object.value()));
    }
    store.guaranteed_update_tracked(resource, "status", &request.namespace, name, &take).await.map(drop)
}

fn check_allowed(budget: &Value, name: &str) -> Result<(), Error> {
    let number = |part: &str, field: &str| budget[part][field].as_i64().unwrap_or_default();
    let reject = |retry_after, why: String| {
        let message = "Cannot evict pod as it would violate the pod's disruption budget.".to_owned();
        Err(Error::TooManyRequests {
            message,
            retry_after,
            causes: vec![json!({"reason": "DisruptionBudget", "message": why})],
        })
    };
    let forbid = |why: &str, cause: &str| {
        let mut status =
            Error::forbidden(GroupResource::new("policy", "poddisruptionbudget"), name, why).status();
        if api::Release::V1_37.is_reached() {
            let message =
                format!("The disruption budget {name} does not allow evicting pods currently: {cause}");
            status["details"]["causes"] = json!([{"reason": "DisruptionBudget", "message": message}]);
        }
        Err(Error::Status(Box::new(status)))
    };
    if number("status", "observedGeneration") < number("metadata", "generation") {
        return reject(10, format!("The disruption budget {name} is still being processed by the server."));
    }
    if number("status", "disruptionsAllowed") < 0 {
        let why = "pdb disruptions allowed is negative";
        return forbid(why, why);
    }
    if budget["status"]["disruptedPods"].as_object().is_some_and(|pods| pods.len() > MAX_DISRUPTED_PODS) {
        return forbid(
            "DisruptedPods map too big - too many evictions not confirmed by PDB controller",
            "too many pending evictions not confirmed by PDB controller",
        );
    }
    if number("status", "disruptionsAllowed") > 0 {
        return Ok(());
    }
    let condition = meta::condition(budget, "DisruptionAllowed", "False");
    let text = |field: &str| condition.and_then(|one| one[field].as_str()).unwrap_or_default();
    let (desired, current) = (number("status", "desiredHealthy"), number("status", "currentHealthy"));
    let (reason, message) = (text("reason"), text("message"));
    let denies = "does not allow evicting pods currently";
    let why = match () {
        () if reason == "SyncFailed" && !message.is_empty() => {
            format!("{denies} because it failed sync: {message}")
        }
        () if current <= desired => format!("needs {desired} healthy pods and has {current} currently"),
        () if !message.is_empty() => format!("{denies} ({reason}): {message}"),
        () => denies.to_owned(),
    };
    reject(0, format!("The disruption budget {name} {why}"))
}

fn set_disallowed(budget: &mut Value) {
    let generation = budget["status"]["observedGeneration"].clone();
    let condition = json!({"type": "DisruptionAllowed", "status": "False", "observedGeneration": generation,
        "lastTransitionTime": clock::now(), "reason": "InsufficientPods", "message": ""});
    let conditions = list(&mut budget["status"], "conditions");
    match conditions.iter_mut().find(|one| one["type"] == "DisruptionAllowed") {
        Some(known) => *known = condition,
        None => conditions.push(condition),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_budget_is_the_cause_from_1_37() {
        let budget = json!({"status": {"disruptionsAllowed": -1}});
        let cause =
            || check_allowed(&budget, "b").unwrap_err().status()["details"]["causes"][0]["reason"].clone();
        assert_eq!(cause(), Value::Null);
        api::Release::V1_37.serve();
        assert_eq!(cause(), "DisruptionBudget");
    }
}
