//! Writes Placements, and the status of templates and policies.

use std::collections::BTreeMap;

use client::{Error, EventType, Next, Object, PatchKind, Recorder, WriteOptions, reference};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use serde_json::{Value, json};

use super::decision::Decision;
use super::hub::Hub;
use super::{aggregate, status};
use crate::kinds::Id;
use crate::names::MANAGER;
use crate::policy::{self, Policy};
use crate::resources::{Condition, Placement, PlacementPolicy, PlacementStatus, PolicyStatus, Selection};

/// Writes a template's Placement and status. `decision` is `None` if the template is gone.
pub(super) async fn report(hub: &Hub, id: &Id, decision: Option<&Decision>) -> Result<(), Error> {
    let placed = report_placement(hub, id, decision).await;
    match decision.and_then(|it| Some((it, aggregate::patch(id.kind(), it, Timestamp::now())?))) {
        // Without its Placement, a mirrored status could not be told from an operator's, and would never be cleared.
        Some(_)
            if placed.is_err()
                && aggregate::is_mirrored(id.kind())
                && hub.placements.get(&id.placement()).is_none() =>
        {
            placed
        }
        Some((decision, status)) => placed.and(write_status(hub, id, decision, status).await),
        None => placed,
    }
}

async fn report_placement(hub: &Hub, id: &Id, decision: Option<&Decision>) -> Result<(), Error> {
    let placed = decision.and_then(|decision| Some((decision, status::placement(id, decision)?)));
    match (placed, hub.placements.get(&id.placement())) {
        (Some((decision, status)), old) => {
            write_placement(hub, id, &decision.template.uid, status, old.as_deref()).await?
        }
        // A Placement may be the only record of the shares.
        (None, Some(old)) if decision.is_some() || hub.live_template(id).await?.is_none() => {
            // Only the Placement shows that this status came from a member, and not from an operator on the hub.
            if let Some(decision) =
                decision.filter(|it| aggregate::is_mirrored(id.kind()) && !it.template.status.is_null())
            {
                write_status(hub, id, decision, Value::Null).await?;
            }
            hub.client.api().delete_cached(&hub.placements, &*old).await?;
        }
        (None, _) => {}
    }
    Ok(())
}

async fn write_status(hub: &Hub, id: &Id, decision: &Decision, status: Value) -> Result<(), Error> {
    let patch = json!({"metadata": {"uid": decision.template.uid}, "status": status}).to_string();
    let options = WriteOptions { field_manager: MANAGER, ..WriteOptions::default() };
    match hub.client.patch(&id.target().sub("status"), PatchKind::Merge, patch.into(), &options).await {
        // The template is gone, or its kind has no status subresource.
        Err(error) if error.is_not_found_or_unserved() => Ok(()),
        written => written.map(drop),
    }
}

async fn write_placement(
    hub: &Hub,
    id: &Id,
    uid: &str,
    mut status: PlacementStatus,
    old: Option<&Placement>,
) -> Result<(), Error> {
    let mut placement = old.cloned().unwrap_or_default();
    let dated = |one: Condition| one.after(&placement.status.conditions, None, Timestamp::now());
    status.conditions = status.conditions.into_iter().map(dated).collect();
    if status == placement.status && placement.controller().is_some_and(|owner| owner.uid == uid) {
        return Ok(());
    }
    placement.status = status;
    placement.metadata.namespace = Some(id.namespace.clone());
    placement.metadata.name = Some(id.placement().name);
    placement.metadata.owner_references = Some(vec![OwnerReference {
        api_version: id.kind().api_version(),
        kind: id.kind().name.to_owned(),
        name: id.name.clone(),
        uid: uid.to_owned(),
        controller: Some(true),
        block_owner_deletion: None,
    }]);
    let api = hub.client.api();
    let written = if old.is_some() { api.update(&placement).await } else { api.create(&placement).await };
    hub.placements.observe_owned(written?);
    Ok(())
}

/// Writes the status of a namespace's policies: how many templates each places, and whether an older one overrules it.
pub(super) async fn report_policies(hub: &Hub, recorder: &Recorder, namespace: &str) -> Result<Next, Error> {
    let policies = hub.policies.in_namespace(namespace);
    let kinds = |one: &Selection| hub.catalog.matching(&one.kind, one.group.as_deref());
    let is_listed = |one: &Selection| {
        kinds(one)
            .is_some_and(|kinds| kinds.into_iter().all(|kind| hub.is_synced(&Id::new(kind, namespace, ""))))
    };
    let mut counts = BTreeMap::<&str, (usize, Option<String>)>::new();
    hub.templates.find(namespace, |id, template| {
        let winner = policy::winner(&policies, id, &template.labels)?.object.name();
        for policy in policies.iter().filter(|policy| policy.selects(id, &template.labels)) {
            let (templates, overruled) = counts.entry(policy.object.name()).or_default();
            if policy.object.name() == winner {
                *templates += 1;
            } else if overruled.is_none() {
                *overruled = Some(format!("the older policy {winner} places {} {}", id.kind().name, id.name));
            }
        }
        None::<()>
    });

    let mut result = Ok(());
    for policy in policies.iter().filter(|policy| policy.object.spec.resources.iter().all(is_listed)) {
        let (templates, overruled) = counts.remove(policy.object.name()).unwrap_or_default();
        let unknown = policy.object.spec.resources.iter().enumerate().find_map(|(at, one)| {
            let why = || {
                format!(
                    "spec.resources[{at}]: the hub has no namespaced kind {} that can be placed",
                    one.kind
                )
            };
            kinds(one)?.is_empty().then(why)
        });
        let status =
            policy_status(policy, hub.namespace(namespace).is_some(), templates, overruled, unknown.clone());
        if status != policy.object.status {
            if let Some(message) = unknown {
                recorder.event(reference(&policy.object), EventType::Warning, "UnknownKind", message);
            }
            let changed = PlacementPolicy { status, ..policy.object.clone() };
            let written = hub.client.api().update_status(&changed).await;
            result = result.and(written.map(|policy| hub.policies.observe_owned(Policy::new(policy))));
        }
    }
    result.map(|()| Next::Wait)
}

fn policy_status(
    policy: &Policy,
    has_namespace: bool,
    templates: usize,
    overruled: Option<String>,
    unknown: Option<String>,
) -> PolicyStatus {
    let (reason, message) = match &policy.error {
        Some(error) => ("Invalid", error.as_str()),
        None if has_namespace => ("Accepted", ""),
        None => ("NoTemplates", "the policy's namespace is not labelled for templates, or is terminating"),
    };
    let accepted = Condition::new("Accepted", Some(reason == "Accepted"), reason, message);
    let overruled = overruled.map(|message| Condition::new("Overruled", Some(true), "OlderPolicy", message));
    let unknown = unknown.map(|message| Condition::new("UnknownKind", Some(true), "NotServed", message));
    let (before, generation) = (&policy.object.status.conditions, policy.object.metadata.generation);
    let conditions = [accepted]
        .into_iter()
        .chain(overruled)
        .chain(unknown)
        .map(|one| one.after(before, generation, Timestamp::now()));
    PolicyStatus { observed_generation: generation, templates, conditions: conditions.collect() }
}
