//! Checks against the API server that a step of a rollout was planned from what is true: after a lost
//! response the caches lack even our own writes, and `maxSurge` or `maxUnavailable` would be spent twice.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::selector::Labels;
use client::{Client, Error, Object};
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};

use super::plan::{Action, replicas, retained_available};
use crate::{live, pods};

/// Fails with a conflict if `actions` scale ReplicaSets while the live ones differ from `sets`.
pub(super) async fn step(
    client: &Client,
    deployment: &Deployment,
    selector: &Labels,
    sets: &[Arc<ReplicaSet>],
    actions: &[Action],
) -> Result<(), Error> {
    let growth = |action: &Action| match action {
        Action::Create(set) => replicas(set),
        Action::Update { set, from } => replicas(set) - from,
        Action::Delete(_) | Action::Status(_) => 0,
    };
    if sets.is_empty() || actions.iter().all(|action| growth(action) == 0) {
        return Ok(());
    }
    if generations(&live::dependents_of(client, deployment, selector).await?) != generations(sets) {
        return Err(live::changed(deployment));
    }
    if actions.iter().any(|action| growth(action) < 0) {
        for set in sets.iter().filter(|set| retained_available(set) > 0) {
            availability(client, set).await?;
        }
    }
    Ok(())
}

fn generations(sets: &[Arc<ReplicaSet>]) -> BTreeSet<(&str, Option<i64>)> {
    sets.iter().filter(|set| !set.is_terminating()).map(|set| (set.uid(), set.metadata.generation)).collect()
}

/// Fails if the set has fewer available pods than the plan counted on.
async fn availability(client: &Client, set: &ReplicaSet) -> Result<(), Error> {
    let Some(spec) = &set.spec else { return Ok(()) };
    let Ok(selector) = Labels::from_object(&spec.selector) else { return Ok(()) };
    let mut available = live::dependents_of(client, set, &selector).await?;
    let (min_ready_seconds, now) = (spec.min_ready_seconds.unwrap_or(0), Timestamp::now());
    // Before the clock was set back, the status may have counted a pod whose Ready time now lies ahead. No event
    // would correct it.
    let is_ahead = |pod: &pods::Pod| pods::ready_since(pod).is_some_and(|since| since > now);
    available.retain(|pod| {
        pods::is_active(pod) && (pods::is_available(pod, min_ready_seconds, now) || is_ahead(pod))
    });

    if pods::count(available.len()).unwrap_or(0) < retained_available(set) {
        Err(live::changed(set))
    } else {
        Ok(())
    }
}
