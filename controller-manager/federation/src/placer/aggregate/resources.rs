//! The status of Services, Ingresses, PersistentVolumeClaims and PodDisruptionBudgets.

use api::json::JsonExt;
use api::quantity::Quantity;
use serde_json::{Value, json};

use super::{Members, Report, count};
use crate::names::TEMPLATE_CONDITION;
use crate::placer::warnings::rejection;

/// Addresses get `ipMode: Proxy`, so that the hub's nodes neither announce nor capture them.
pub(super) fn service(members: &Members<'_>) -> Value {
    let addresses = addresses(members).map(|ingress| match ingress.get("ip") {
        Some(ip) => json!({"ip": ip, "ipMode": "Proxy"}),
        None => json!({"hostname": ingress["hostname"]}),
    });
    let mut conditions = members.old()["conditions"].items().to_vec();
    if members.decision.template.holds(TEMPLATE_CONDITION).is_none() {
        conditions.push(members.condition(
            TEMPLATE_CONDITION,
            "True",
            "Template",
            "served only in member clusters",
        ));
    }
    json!({"loadBalancer": {"ingress": Vec::from_iter(addresses)}, "conditions": conditions})
}

pub(super) fn ingress(members: &Members<'_>) -> Value {
    json!({"loadBalancer": {"ingress": Vec::from_iter(addresses(members))}})
}

/// Clients take the first address for success, so it waits while a member rejects the template.
fn addresses<'a>(members: &'a Members<'_>) -> impl Iterator<Item = &'a Value> {
    let is_withheld = members.decision.template.content.is_plain_service
        || members.old()["loadBalancer"]["ingress"].items().is_empty()
            && rejection(members.decision).is_some();
    members
        .reports
        .iter()
        .filter(move |_| !is_withheld)
        .flat_map(|report| report.status["loadBalancer"]["ingress"].items())
}

/// One bound copy makes the claim Bound: in a member without replicas it may wait for its first consumer for good.
pub(super) fn claim(members: &Members<'_>) -> Option<Value> {
    if members.reports.is_empty() && members.any_lost()
        || members.old()["phase"] == "Pending" && rejection(members.decision).is_some()
    {
        return Some(json!({"phase": "Pending"}));
    }
    let precedence = |report: &&Report<'_>| {
        let size = Quantity::parse(report.status["capacity"]["storage"].str()).ok().map(Quantity::value);
        (report.status["phase"] != "Lost", report.status["phase"] != "Bound", size)
    };
    let report = members.reports.iter().filter(|report| report.copy.is_some()).min_by_key(precedence)?;
    let fields = ["phase", "accessModes", "capacity", "conditions"];
    Some(fields.into_iter().map(|field| (field, report.status[field].clone())).collect())
}

pub(super) fn budget(members: &Members<'_>) -> Value {
    let mut status =
        members.sums(&["currentHealthy", "desiredHealthy", "disruptionsAllowed", "expectedPods"]);
    let (holds, reason) = match count(&status, "disruptionsAllowed") {
        0 => ("False", "InsufficientPods"),
        _ => ("True", "SufficientPods"),
    };
    status["conditions"] = json!([members.condition("DisruptionAllowed", holds, reason, "")]);
    status
}
