//! A namespace gets no more than its quotas allow. What a new object uses is charged to their status
//! before it is stored; the quota controller corrects the sums.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::pod::{Amounts, parsed};
use api::quantity::{Notation, Quantity};
use api::quota;
use futures_util::future::{BoxFuture, FutureExt};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, ResourceQuota as Quota, Service};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Text;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Attributes, Operation, Plugin};
use crate::error::Error;
use crate::state::State;

pub(super) struct ResourceQuota;

impl Plugin for ResourceQuota {
    fn name(&self) -> &'static str {
        "ResourceQuota"
    }

    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        let changes = attributes.is("", "pods")
            || attributes.is("", "services")
            || attributes.is("", "persistentvolumeclaims")
            || (attributes.is_of("", "pods") && attributes.subresource == "resize");
        let creates = attributes.operation == Operation::Create && attributes.subresource.is_empty();
        let is_event = attributes.resource.plural == "events";
        let is_stored = attributes.resource.verbs.iter().any(|verb| verb == "list");
        !attributes.namespace.is_empty()
            && is_stored
            && !is_event
            && (creates || (changes && attributes.operation == Operation::Update))
    }

    fn validate<'a>(
        &'a self,
        state: &'a State,
        attributes: &'a Attributes<'a>,
        object: &'a Value,
        old: Option<&'a Value>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        async move {
            let cache = state.caches.of("", "resourcequotas").await?;
            cache.check_readable(attributes.namespace, "")?;
            let quotas = cache.list(attributes.namespace);
            if quotas.is_empty() || !has_new_usage(attributes, object, old) {
                return Ok(());
            }
            let quotas: Vec<Arc<Quota>> = quotas.iter().filter_map(|quota| quota.typed()).collect();
            let usage = Usage::of(attributes, object, old);
            let mut charged = Vec::new();
            for quota in &quotas {
                if charge(quota, &usage).map_err(|why| attributes.forbidden(object, why))?.is_some() {
                    charged.push(quota.metadata.name.clone().unwrap_or_default());
                }
            }
            if attributes.dry_run {
                return Ok(());
            }
            for name in charged {
                let change = |stored: &mut Value| {
                    let quota =
                        Quota::deserialize(&*stored).map_err(|error| Error::Internal(error.to_string()))?;
                    if let Some(used) =
                        charge(&quota, &usage).map_err(|why| attributes.forbidden(object, why))?
                    {
                        stored["status"]["used"] = json!(used);
                    }
                    Ok(())
                };
                let namespace = attributes.namespace;
                state.store.edit_as_client(&cache.resource, "status", namespace, &name, change).await?;
            }
            Ok(())
        }
        .boxed()
    }
}

/// Pods use what they use from the beginning; only a deadline moves them to other quotas.
fn has_new_usage(attributes: &Attributes<'_>, object: &Value, old: Option<&Value>) -> bool {
    let has_deadline = |pod: &Value| pod["spec"].get("activeDeadlineSeconds").is_some();
    let is_pod_update = attributes.is("", "pods") && attributes.operation == Operation::Update;
    !is_pod_update || old.is_some_and(|old| has_deadline(old) != has_deadline(object))
}

/// What a request would use.
struct Usage {
    /// Of the object as it would be, with the pod if it is one.
    new: Amounts,
    pod: Option<Pod>,
    /// Of the object as it is.
    old: Amounts,
    old_pod: Option<Pod>,
    /// Pods have scopes, and must say what they want.
    is_pod: bool,
}

impl Usage {
    fn of(attributes: &Attributes<'_>, object: &Value, old: Option<&Value>) -> Self {
        let (group, plural) = (attributes.resource.group.as_str(), attributes.resource.plural.as_str());
        let is_pod = attributes.is_of("", "pods");
        let pod = |object: &Value| Pod::deserialize(object).ok().filter(|_| is_pod);
        let amounts = |object: &Value| match (group, plural) {
            ("", "pods") => pod(object).map(|pod| quota::pod(&pod, Timestamp::now())),
            ("", "services") => Service::deserialize(object).ok().map(|service| quota::service(&service)),
            ("", "persistentvolumeclaims") => {
                PersistentVolumeClaim::deserialize(object).ok().map(|claim| quota::claim(&claim))
            }
            _ => Some(quota::object(group, plural)),
        };
        Self {
            new: amounts(object).unwrap_or_default(),
            pod: pod(object),
            old: old.and_then(amounts).unwrap_or_default(),
            old_pod: old.and_then(pod),
            is_pod,
        }
    }

    /// Whether a quota's scopes cover a version of the object.
    fn is_covered(&self, quota: &Quota, pod: Option<&Pod>) -> bool {
        let Some(spec) = &quota.spec else { return false };
        let has_scopes = spec.scopes.iter().flatten().next().is_some() || spec.scope_selector.is_some();
        if self.is_pod { pod.is_some_and(|pod| quota::covers(spec, pod)) } else { !has_scopes }
    }
}

/// The quota's new sums, or `None` if the request does not change them. Fails if it may not.
fn charge(quota: &Quota, usage: &Usage) -> Result<Option<BTreeMap<String, Text>>, String> {
    let name = quota.metadata.name.as_deref().unwrap_or_default();
    let status = quota.status.as_ref();
    let Some(hard) = status.and_then(|status| status.hard.as_ref()) else { return Ok(None) };
    if !usage.is_covered(quota, usage.pod.as_ref()) {
        return Ok(None);
    }
    if let Some(missing) = usage.pod.as_ref().and_then(|pod| unspecified(pod, hard.keys())) {
        return Err(format!("failed quota: {name}: {missing}"));
    }
    let (limits, used) = (parsed(Some(hard)), parsed(status.and_then(|status| status.used.as_ref())));
    let unknown: Vec<_> = usage
        .new
        .keys()
        .filter(|name| limits.contains_key(*name) && !used.contains_key(*name))
        .cloned()
        .collect();
    if !unknown.is_empty() {
        return Err(format!("status unknown for quota: {name}, resources: {}", unknown.join(",")));
    }
    let counted_before = usage.is_covered(quota, usage.old_pod.as_ref());
    let before = |name: &str| usage.old.get(name).copied().filter(|_| counted_before).unwrap_or_default();
    let more: Amounts = usage
        .new
        .iter()
        .filter(|(name, amount)| limits.contains_key(*name) && **amount > before(name))
        .map(|(name, amount)| (name.clone(), *amount - before(name)))
        .collect();
    if more.is_empty() {
        return Ok(None);
    }
    let sum = |name: &String| used.get(name).copied().unwrap_or_default() + more[name];
    let exceeded: Vec<_> = more.keys().filter(|name| sum(name) > limits[*name]).collect();
    if !exceeded.is_empty() {
        let list = |amounts: &Amounts| {
            let each = exceeded.iter().map(|name| format!("{name}={}", written(hard, name, amounts[*name])));
            each.collect::<Vec<_>>().join(",")
        };
        let (requested, used, limited) = (list(&more), list(&used), list(&limits));
        return Err(format!(
            "exceeded quota: {name}, requested: {requested}, used: {used}, limited: {limited}"
        ));
    }
    let mut sums = status.and_then(|status| status.used.clone()).unwrap_or_default();
    sums.extend(more.keys().map(|name| (name.clone(), Text(written(hard, name, sum(name))))));
    Ok(Some(sums))
}

/// Amounts are written as the limit is.
fn written(hard: &BTreeMap<String, Text>, name: &str, amount: Quantity) -> String {
    let limit = hard.get(name).and_then(|limit| Quantity::parse_with_notation(&limit.0).ok());
    amount.text(limit.map_or(Notation::Decimal, |(_, notation)| notation))
}

/// Where CPU or memory is limited, each container must say how much it wants. What is missing, and for whom.
fn unspecified<'a>(pod: &Pod, limited: impl Iterator<Item = &'a String>) -> Option<String> {
    let spec = pod.spec.as_ref()?;
    if spec.resources.as_ref().is_some_and(|own| own.requests.is_some() || own.limits.is_some()) {
        return None;
    }
    let missing = limited.filter_map(|name| {
        let (side, resource) = name.split_once('.').unwrap_or(("requests", name));
        if !matches!((side, resource), ("requests" | "limits", "cpu" | "memory")) {
            return None;
        }
        let silent =
            spec.containers.iter().chain(spec.init_containers.iter().flatten()).filter(|container| {
                let resources = container.resources.as_ref();
                let amounts = resources.and_then(|own| {
                    if side == "limits" { own.limits.as_ref() } else { own.requests.as_ref() }
                });
                !amounts.is_some_and(|amounts| amounts.contains_key(resource))
            });
        let silent: BTreeSet<_> = silent.map(|container| container.name.as_str()).collect();
        let silent: Vec<_> = silent.into_iter().collect();
        (!silent.is_empty()).then(|| format!("{name} for: {}", silent.join(",")))
    });
    let missing: Vec<_> = missing.collect();
    (!missing.is_empty()).then(|| format!("must specify {}", missing.join("; ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quota(hard: Value, used: Value) -> Quota {
        serde_json::from_value(
            json!({"metadata": {"name": "q"}, "spec": {}, "status": {"hard": hard, "used": used}}),
        )
        .unwrap()
    }

    fn pod(resources: Value) -> Usage {
        let pod: Pod =
            serde_json::from_value(json!({"spec": {"containers": [{"name": "c", "resources": resources}]}}))
                .unwrap();
        let new = quota::pod(&pod, Timestamp::UNIX_EPOCH);
        Usage { new, pod: Some(pod), old: Amounts::new(), old_pod: None, is_pod: true }
    }

    /// The recording admission/quota/compute.
    #[test]
    fn quotas_are_charged_until_they_are_exceeded() {
        let hard = json!({"requests.cpu": "1", "limits.memory": "256Mi", "pods": "5"});
        let empty = quota(hard.clone(), json!({"requests.cpu": "0", "limits.memory": "0", "pods": "0"}));
        let silent = charge(&empty, &pod(json!({}))).unwrap_err();
        assert_eq!(silent, "failed quota: q: must specify limits.memory for: c; requests.cpu for: c");
        let fits = pod(json!({"requests": {"cpu": "600m"}, "limits": {"memory": "100Mi"}}));
        let used = json!(charge(&empty, &fits).unwrap().unwrap());
        assert_eq!(used, json!({"requests.cpu": "600m", "limits.memory": "100Mi", "pods": "1"}));
        let big = pod(json!({"requests": {"cpu": "600m"}, "limits": {"memory": "200Mi"}}));
        let expected = "exceeded quota: q, requested: limits.memory=200Mi,requests.cpu=600m, used: limits.memory=100Mi,requests.cpu=600m, limited: limits.memory=256Mi,requests.cpu=1";
        assert_eq!(charge(&quota(hard, used), &big).unwrap_err(), expected);
    }
}
