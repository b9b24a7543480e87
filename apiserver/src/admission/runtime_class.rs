//! `RuntimeClass`: adds the class's overhead, node selector and tolerations to a pod.

use std::sync::Arc;

use api::json::entries;
use k8s_openapi::api::node::v1::RuntimeClass as Class;
use serde_json::{Value, json};

use super::{Attributes, Context, Operation, Outcome, Plugin, tolerations};
use crate::error::Error;

pub(super) struct RuntimeClass;

impl Plugin for RuntimeClass {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        attributes.is("", "pods") && attributes.operation == Operation::Create
    }

    async fn mutate(&self, context: &Context, attributes: &Attributes<'_>, pod: &mut Value) -> Outcome {
        let Some(class) = find_class(context, attributes, pod).await? else { return Ok(()) };
        if let Some(overhead) = overhead(&class) {
            check_overhead(pod, Some(&overhead), false).map_err(|why| attributes.forbidden(pod, why))?;
            pod["spec"]["overhead"] = overhead;
        }
        merge_scheduling(&mut pod["spec"], &class).map_err(|why| attributes.forbidden(pod, why))
    }

    async fn validate(&self, context: &Context, attributes: &Attributes<'_>, pod: &Value) -> Outcome {
        let overhead = find_class(context, attributes, pod).await?.and_then(|class| overhead(&class));
        check_overhead(pod, overhead.as_ref(), true).map_err(|why| attributes.forbidden(pod, why))
    }
}

async fn find_class(
    context: &Context,
    attributes: &Attributes<'_>,
    pod: &Value,
) -> Result<Option<Arc<Class>>, Error> {
    let Some(name) = pod["spec"]["runtimeClassName"].as_str() else { return Ok(None) };
    // Validation rejects such a name. Upstream responds 500 with its own client's error.
    if api::validation::name_error(name).is_some() {
        return Ok(None);
    }
    let cache = context.caches.of("node.k8s.io", "runtimeclasses").await?;
    if let Some(class) = cache.get("", name).and_then(|object| object.typed()) {
        return Ok(Some(class));
    }
    let stored = context.store.get(&cache.resource, "", name).await?.and_then(|object| object.typed());
    let missing = || attributes.forbidden(pod, format!("pod rejected: RuntimeClass {name:?} not found"));
    stored.map(Some).ok_or_else(missing)
}

fn overhead(class: &Class) -> Option<Value> {
    class.overhead.as_ref()?.pod_fixed.as_ref().map(|amounts| json!(amounts))
}

fn check_overhead(pod: &Value, of_class: Option<&Value>, is_final: bool) -> Result<(), &'static str> {
    let own = pod["spec"].get("overhead").filter(|own| own.as_object().is_some_and(|own| !own.is_empty()));
    match (of_class, own) {
        (None, Some(_)) => {
            Err("pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead")
        }
        (Some(wanted), own) if own.map_or(is_final, |own| own != wanted) => {
            Err("pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead")
        }
        _ => Ok(()),
    }
}

/// Adds the class's node selector and tolerations.
pub(super) fn merge_scheduling(spec: &mut Value, class: &Class) -> Result<(), String> {
    let Some(scheduling) = &class.scheduling else { return Ok(()) };
    for (key, wanted) in scheduling.node_selector.iter().flatten() {
        let selector = entries(spec, "nodeSelector");
        match selector.get(key).and_then(Value::as_str) {
            Some(own) if own != wanted => {
                return Err(format!(
                    "conflict: runtimeClass.scheduling.nodeSelector[{key}] = {wanted}; pod.spec.nodeSelector[{key}] = {own}"
                ));
            }
            _ => drop(selector.insert(key.clone(), wanted.as_str().into())),
        }
    }
    tolerations::add(
        spec,
        scheduling.tolerations.iter().flatten().map(|toleration| json!(toleration)).collect(),
    );
    Ok(())
}
