//! `LimitRanger`: applies a namespace's default resources, and enforces its limits on pods and PVCs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::json::{JsonExt, entries, items_mut};
use api::pod::{Side, total};
use api::quantity::Quantity;
use k8s_openapi::api::core::v1::{LimitRange, LimitRangeItem, PodSpec};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Text;
use parking_lot::Mutex;
use serde_json::Value;

use super::{Attributes, Context, Operation, Outcome, Plugin};
use crate::error::{Error, aggregate};
use crate::offload;
use crate::registry::bounds::{MAX_OBJECT_BYTES, too_large};
use crate::storage::total_size;

const ANNOTATION: &str = "kubernetes.io/limit-ranger";
/// No further container is checked once there are so many violations.
const MAX_VIOLATIONS: usize = 100;
/// How long the cache is believed that a namespace has no LimitRange, after a consistent read has confirmed it.
const LIVE_LOOKUP_TTL: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct LimitRanger {
    /// When namespaces were confirmed to have no LimitRange (upstream's `liveLookupCache`).
    unlimited: Mutex<BTreeMap<String, Instant>>,
}

impl Plugin for LimitRanger {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        let resize = attributes.is_of("", "pods") && attributes.subresource == "resize";
        let creates = attributes.is("", "pods") && attributes.operation == Operation::Create;
        resize || creates || (attributes.is("", "persistentvolumeclaims") && attributes.writes())
    }

    async fn mutate(&self, context: &Context, attributes: &Attributes<'_>, object: &mut Value) -> Outcome {
        if attributes.is_of("", "pods") && !is_terminating(attributes.old) {
            let mut budget = MAX_OBJECT_BYTES;
            for range in ranges(self, context, attributes, object).await? {
                apply_defaults(object, &range, &mut budget)?;
            }
        }
        Ok(())
    }

    async fn validate(&self, context: &Context, attributes: &Attributes<'_>, object: &Value) -> Outcome {
        if is_terminating(attributes.old) {
            return Ok(());
        }
        for range in ranges(self, context, attributes, object).await? {
            let limits = range.spec.iter().flat_map(|spec| &spec.limits);
            let is_pod = attributes.is_of("", "pods");
            if let Some(why) = aggregate(limits.flat_map(|limit| errors(object, limit, is_pod))) {
                return Err(attributes.forbidden(object, why));
            }
        }
        Ok(())
    }
}

/// Whether the stored object has a deletion timestamp.
fn is_terminating(old: Option<&Value>) -> bool {
    old.is_some_and(|old| old["metadata"].get("deletionTimestamp").is_some())
}

async fn ranges(
    plugin: &LimitRanger,
    context: &Context,
    attributes: &Attributes<'_>,
    object: &Value,
) -> Result<Vec<Arc<LimitRange>>, Error> {
    let cache = context.caches.of("", "limitranges").await?;
    cache.check_readable(attributes.namespace, "")?;
    let mut ranges = cache.list(attributes.namespace);
    let now = Instant::now();
    let is_recent = |at: &Instant| now.duration_since(*at) < LIVE_LOOKUP_TTL;
    if ranges.is_empty() && !plugin.unlimited.lock().get(attributes.namespace).is_some_and(is_recent) {
        ranges = context.caches.live_list("", "limitranges", attributes.namespace).await?;
        let mut unlimited = plugin.unlimited.lock();
        unlimited.retain(|_, at| is_recent(at));
        unlimited.extend(ranges.is_empty().then(|| (attributes.namespace.to_owned(), now)));
    }
    let containers = ["containers", "initContainers"].map(|list| object["spec"][list].items().len());
    offload::charge(total_size(&ranges) * (containers[0] + containers[1]).max(1)).await;
    Ok(ranges.into_iter().filter_map(|object| object.typed()).collect())
}

/// Gives containers the default requests and limits, and notes in an annotation which. `budget` is the
/// bytes that may be added.
pub(super) fn apply_defaults(pod: &mut Value, range: &LimitRange, budget: &mut usize) -> Outcome {
    let (mut requests, mut limits) = (BTreeMap::new(), BTreeMap::new());
    for item in range.spec.iter().flat_map(|spec| &spec.limits).filter(|item| item.type_ == "Container") {
        requests.extend(item.default_request.iter().flatten());
        limits.extend(item.default.iter().flatten());
    }
    let mut notes = Vec::new();
    for (field, kind) in [("containers", "container"), ("initContainers", "init container")] {
        for container in items_mut(&mut pod["spec"], field) {
            let name = container["name"].str().to_owned();
            for (side, what, defaults) in [("requests", "request", &requests), ("limits", "limit", &limits)] {
                let present = &container["resources"][side];
                let absent: Vec<_> =
                    defaults.iter().filter(|(name, _)| present.get(name.as_str()).is_none()).collect();
                if absent.is_empty() {
                    continue;
                }
                // Each name is repeated in the annotation.
                let added = absent.iter().map(|(name, amount)| 2 * name.len() + amount.0.len() + 8).sum();
                *budget = budget.checked_sub(added).ok_or_else(too_large)?;
                let names: Vec<_> = absent.iter().map(|(name, _)| name.as_str()).collect();
                notes.push(format!("{} {what} for {kind} {name}", names.join(", ")));
                let amounts = entries(&mut container["resources"], side);
                amounts.extend(
                    absent.into_iter().map(|(name, amount)| ((*name).clone(), amount.0.clone().into())),
                );
            }
        }
    }
    if !notes.is_empty() {
        let note = format!("LimitRanger plugin set: {}", notes.join("; "));
        entries(&mut pod["metadata"], "annotations").insert(ANNOTATION.to_owned(), note.into());
    }
    Ok(())
}

/// Quantities by resource name, each with its original text for messages.
type Amounts = BTreeMap<String, (Quantity, String)>;

pub(super) fn errors(object: &Value, limit: &LimitRangeItem, is_pod: bool) -> Vec<String> {
    let spec = &object["spec"];
    let mut errors = Vec::new();
    match (limit.type_.as_str(), is_pod) {
        ("Container", true) => {
            for container in spec["containers"].items().iter().chain(spec["initContainers"].items()) {
                let resources = &container["resources"];
                check(limit, &amounts(&resources["requests"]), &amounts(&resources["limits"]), &mut errors);
                if errors.len() >= MAX_VIOLATIONS {
                    break;
                }
            }
        }
        ("Pod", true) => {
            if let Ok(spec) = api::decode::from_value::<PodSpec>(spec) {
                let sum = |side| {
                    total(&spec, side).into_iter().map(|(name, amount)| (name, (amount, amount.to_string())))
                };
                check(limit, &sum(Side::Requests).collect(), &sum(Side::Limits).collect(), &mut errors);
            }
        }
        ("PersistentVolumeClaim", false) => {
            let requests = amounts(&spec["resources"]["requests"]);
            for (name, bound) in bounds(limit.min.as_ref()) {
                errors.extend(check_min(limit, &name, &bound, &requests, &Amounts::new()));
            }
            for (name, bound) in bounds(limit.max.as_ref()) {
                errors.extend(check_max(limit, &name, &bound, &requests, None));
            }
        }
        _ => {}
    }
    errors
}

fn amounts(resources: &Value) -> Amounts {
    let entries = resources.members();
    entries
        .filter_map(|(name, amount)| {
            let text = amount.as_str()?;
            Some((name.clone(), (Quantity::parse(text).ok()?, text.to_owned())))
        })
        .collect()
}

fn bounds(texts: Option<&BTreeMap<String, Text>>) -> Amounts {
    let texts = texts.into_iter().flatten();
    texts
        .filter_map(|(name, text)| Some((name.clone(), (Quantity::parse(&text.0).ok()?, text.0.clone()))))
        .collect()
}

fn check(limit: &LimitRangeItem, requests: &Amounts, limits: &Amounts, errors: &mut Vec<String>) {
    for (name, bound) in bounds(limit.min.as_ref()) {
        errors.extend(check_min(limit, &name, &bound, requests, limits));
    }
    for (name, bound) in bounds(limit.max.as_ref()) {
        errors.extend(check_max(limit, &name, &bound, requests, Some(limits)));
    }
    for (name, bound) in bounds(limit.max_limit_request_ratio.as_ref()) {
        errors.extend(check_ratio(limit, &name, &bound, requests, limits));
    }
}

fn check_min(
    limit: &LimitRangeItem,
    name: &str,
    (bound, text): &(Quantity, String),
    requests: &Amounts,
    limits: &Amounts,
) -> Option<String> {
    let prefix = format!("minimum {name} usage per {} is {text}", limit.type_);
    match (requests.get(name), limits.get(name)) {
        (None, _) => Some(format!("{prefix}.  No request is specified")),
        (Some((request, text)), _) if request < bound => Some(format!("{prefix}, but request is {text}")),
        (_, Some((limit, text))) if limit < bound => Some(format!("{prefix}, but limit is {text}")),
        _ => None,
    }
}

/// Checks a maximum. `limits` is `None` for PVCs, which only have requests.
fn check_max(
    limit: &LimitRangeItem,
    name: &str,
    (bound, text): &(Quantity, String),
    requests: &Amounts,
    limits: Option<&Amounts>,
) -> Option<String> {
    let prefix = format!("maximum {name} usage per {} is {text}", limit.type_);
    let request = requests.get(name);
    if let Some(limits) = limits {
        match limits.get(name) {
            None => return Some(format!("{prefix}.  No limit is specified")),
            Some((limit, text)) if limit > bound => return Some(format!("{prefix}, but limit is {text}")),
            _ => {}
        }
    } else if request.is_none() {
        return Some(format!("{prefix}.  No request is specified"));
    }
    let (_, text) = request.filter(|(request, _)| request > bound)?;
    Some(format!("{prefix}, but request is {text}"))
}

fn check_ratio(
    limit: &LimitRangeItem,
    name: &str,
    (bound, text): &(Quantity, String),
    requests: &Amounts,
    limits: &Amounts,
) -> Option<String> {
    let prefix = format!("{name} max limit to request ratio per {} is {text}", limit.type_);
    let amount =
        |amounts: &Amounts| amounts.get(name).map(|(amount, _)| *amount).filter(|amount| !amount.is_zero());
    let Some(request) = amount(requests) else {
        return Some(format!("{prefix}, but no request is specified or request is 0"));
    };
    let Some(limit) = amount(limits) else {
        return Some(format!("{prefix}, but no limit is specified or limit is 0"));
    };
    let ratio = limit.milli() as f64 / request.milli() as f64;
    (ratio * 1000.0 > bound.milli() as f64).then(|| format!("{prefix}, but provided ratio is {ratio:.6}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn range(limit: Value) -> LimitRange {
        serde_json::from_value(json!({"metadata": {}, "spec": {"limits": [limit]}})).unwrap()
    }

    /// The recording admission/limitranger/defaults.
    #[test]
    fn defaults_are_filled_in_and_noted() {
        let range = range(json!({"type": "Container", "default": {"cpu": "500m", "memory": "64Mi"},
            "defaultRequest": {"cpu": "100m", "memory": "64Mi"}}));
        let mut pod = json!({"metadata": {}, "spec": {
            "containers": [{"name": "a", "resources": {"limits": {"cpu": "1"}, "requests": {"cpu": "1"}}}],
            "initContainers": [{"name": "i", "resources": {}}]}});
        apply_defaults(&mut pod, &range, &mut { MAX_OBJECT_BYTES }).unwrap();
        let note = "LimitRanger plugin set: memory request for container a; memory limit for container a; \
                    cpu, memory request for init container i; cpu, memory limit for init container i";
        assert_eq!(pod["metadata"]["annotations"][ANNOTATION], note);
        assert_eq!(
            pod["spec"]["containers"][0]["resources"]["limits"],
            json!({"cpu": "1", "memory": "64Mi"})
        );
    }

    /// The recording admission/limitranger/violations.
    #[test]
    fn violations_are_listed_together() {
        let range = range(json!({"type": "Container", "max": {"cpu": "1"}, "min": {"memory": "32Mi"},
            "maxLimitRequestRatio": {"cpu": "2"}}));
        let resources =
            json!({"limits": {"cpu": "2", "memory": "64Mi"}, "requests": {"cpu": "500m", "memory": "16Mi"}});
        let pod = json!({"spec": {"containers": [{"name": "c", "resources": resources}]}});
        assert_eq!(
            errors(&pod, &range.spec.unwrap().limits[0], true),
            [
                "minimum memory usage per Container is 32Mi, but request is 16Mi",
                "maximum cpu usage per Container is 1, but limit is 2",
                "cpu max limit to request ratio per Container is 2, but provided ratio is 4.000000",
            ]
        );
    }

    #[test]
    fn defaults_and_violations_do_not_multiply_with_the_containers() {
        let amounts: Value = (0..200).map(|at| (format!("example.com/r{at}"), "1")).collect();
        let range = range(json!({"type": "Container", "default": amounts, "max": amounts}));
        let mut pod = json!({"metadata": {}, "spec": {"containers": vec![json!({"name": "c"}); 5_000]}});
        assert_eq!(errors(&pod, &range.spec.as_ref().unwrap().limits[0], true).len(), 200);
        assert_eq!(apply_defaults(&mut pod, &range, &mut { MAX_OBJECT_BYTES }).unwrap_err().code(), 413);
    }
}
