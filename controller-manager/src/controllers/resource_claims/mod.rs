//! ResourceClaims (KEP-4381): generates them from templates for pods, and releases them when the pods are done.
//! Upstream: `resourceclaim.Controller` (`syncPod`, `syncClaim`).
//!
//! Reads pods, ResourceClaims and ResourceClaimTemplates.

pub(super) mod plan;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use client::{Error, Key, Next, Object, WorkQueue};
use k8s_openapi::api::core::v1::PodResourceClaim;
use k8s_openapi::api::resource::v1::ResourceClaim;
use serde_json::json;

use crate::context::Context;
use crate::pods::Pod;
use crate::setup::Setup;
use crate::steps::Steps;
use crate::{caches, live, pods, selection};

const WORKERS: usize = 4;
/// The requeue delay for a claim whose pod exists but is not in the cache.
const RECHECK_DELAY: Duration = Duration::from_secs(1);

pub(super) fn register(setup: &mut Setup) {
    let (pod_queue, claim_queue) = (WorkQueue::new(), WorkQueue::new());
    let (pods, claims, caches) = (pod_queue.clone(), claim_queue.clone(), setup.caches.clone());
    setup.informers.pods.add_event_handler(move |change| {
        let pod = change.object();
        if change.new.is_none() || plan::is_done(pod) {
            let owned = selection::owned(&caches.resource_claims_by_owner, pod.namespace(), pod.uid());
            pods::resource_claims(pod)
                .chain(owned.iter().map(|claim| claim.key()))
                .for_each(|key| claims.add(key));
        } else if !pods::claim_entries(pod).is_empty() {
            pods.add(pod.key());
        }
    });
    let (pods, claims) = (pod_queue.clone(), claim_queue.clone());
    let users =
        setup.caches.pods.index_many(|pod| pods::resource_claims(pod).map(|key| key.to_string()).collect());
    setup.informers.resource_claims.add_event_handler(move |change| {
        let key = change.object().key();
        if change.new.as_ref().is_none_or(|claim| plan::is_allocated(claim)) {
            users.get(&key.to_string()).iter().for_each(|pod| pods.add(pod.key()));
        }
        claims.add(key);
    });
    let (pods, users) = (pod_queue.clone(), setup.caches.pods.index_many(templates));
    setup.informers.resource_claim_templates.add_event_handler(move |change| {
        users.get(&change.object().key().to_string()).iter().for_each(|pod| pods.add(pod.key()));
    });
    let ctx = Arc::new(setup.context("resource_claim"));
    setup.workers("resourceclaim-controller-pods", WORKERS, &pod_queue).skip_templates().sync_keys(
        caches::subject::<Pod>,
        ctx.clone(),
        sync_pod,
    );
    setup.workers("resourceclaim-controller", WORKERS, &claim_queue).sync_objects(ctx, sync_claim);
}

/// The templates that a pod names, as `namespace/name`.
fn templates(pod: &Pod) -> Vec<String> {
    let names =
        pods::claim_entries(pod).iter().filter_map(|entry| entry.resource_claim_template_name.as_ref());
    names.map(|name| Key::new(pod.namespace(), name).to_string()).collect()
}

async fn sync_pod(ctx: Arc<Context>, key: Key) -> Result<Next, Error> {
    let Some(pod) = ctx.caches.pods.get(&key).filter(|pod| pods::is_active(pod)) else {
        return Ok(Next::Wait);
    };
    let mut statuses = Vec::new();
    let owned = selection::owned(&ctx.caches.resource_claims_by_owner, pod.namespace(), pod.uid());
    let generated: HashMap<_, _> = owned
        .iter()
        .rev()
        .filter_map(|claim| Some((plan::generated_for(claim, &pod)?, claim.name())))
        .collect();

    let mut steps = Steps::default();
    for (entry, named) in pods::claim_names(&pod) {
        let is_usable = |claim: &ResourceClaim| {
            entry.resource_claim_template_name.is_none() || plan::is_owned_by(claim, &pod)
        };
        let claim =
            named.flatten().and_then(|name| ctx.caches.resource_claims.get(&Key::new(pod.namespace(), name)));
        if let Some(claim) = claim.filter(|claim| is_usable(claim)) {
            if let Some(reserved) = plan::reserve(&claim, &pod) {
                steps.record(ctx.update_status(&reserved).await)?;
            }
        } else if let Some(template) =
            entry.resource_claim_template_name.as_ref().filter(|_| named != Some(None))
            && let Some(name) = steps
                .record(generate(&ctx, &pod, entry, template, named.flatten(), &generated).await)?
                .flatten()
        {
            statuses.push(json!({"name": entry.name, "resourceClaimName": name}));
        }
    }
    if !statuses.is_empty() {
        let patch = json!({"metadata": {"uid": pod.uid()}, "status": {"resourceClaimStatuses": statuses}});
        ctx.caches.pods.observe_owned(live::patch(&ctx.client, &key, "status", &patch).await?);
    }
    steps.finish().map(|()| Next::Wait)
}

/// Finds or creates the claim of an entry, and returns its name unless the pod's status is to stay as it is.
/// `named` is what that status says, and `generated` has the names of the pod's claims by entry.
async fn generate(
    ctx: &Context,
    pod: &Pod,
    entry: &PodResourceClaim,
    template: &str,
    named: Option<&str>,
    generated: &HashMap<&str, &str>,
) -> Result<Option<String>, Error> {
    if let Some(name) = named {
        // The claim may be in use, and a claim that was deleted because the pod is done needs no successor.
        let claim = ctx.api::<ResourceClaim>().get(&Key::new(pod.namespace(), name)).await?;
        let is_active = |live: Pod| live.uid() == pod.uid() && pods::is_active(&live);
        if claim.is_some_and(|claim| plan::is_owned_by(&claim, pod))
            || !live::get(&ctx.client, &pod.key()).await?.is_some_and(is_active)
        {
            return Ok(None);
        }
    }
    if let Some(name) = generated.get(entry.name.as_str()) {
        return Ok(Some((*name).to_owned()));
    }
    let warn = |why: String| {
        let message = format!("PodResourceClaim {}: {why}", entry.name);
        ctx.warn(pod, "FailedResourceClaimCreation", message);
    };
    let Some(template) = ctx.caches.resource_claim_templates.get(&Key::new(pod.namespace(), template)) else {
        warn(format!(
            "resource claim template {template:?}: resourceclaimtemplate.resource.k8s.io {template:?} not found"
        ));
        return Ok(None);
    };
    match ctx.create(&plan::generate(pod, entry, &template)).await {
        Ok(claim) => Ok(claim.metadata.name),
        Err(error) if error.is_namespace_terminating() => Ok(None),
        Err(error) => {
            warn(format!("create ResourceClaim: {error}"));
            Err(error)
        }
    }
}

async fn sync_claim(ctx: Arc<Context>, cached: Arc<ResourceClaim>) -> Result<Next, Error> {
    let owner =
        plan::owner(&cached).map(|owner| (Key::new(cached.namespace(), &*owner.name), owner.uid.as_str()));
    let related: Vec<_> = plan::reserving_pods(&cached).chain(owner).collect();
    let (mut done, mut next) = (Vec::new(), Next::Wait);
    for (pod, uid) in related {
        let is_done = |pod: &Pod| pod.uid() != uid || plan::is_done(pod);
        if done.contains(&uid) || ctx.caches.pods.get(&pod).is_some_and(|pod| !is_done(&pod)) {
            continue;
        }
        if live::get::<Pod>(&ctx.client, &pod).await?.is_none_or(|pod| is_done(&pod)) {
            done.push(uid);
        } else {
            next = Next::After(RECHECK_DELAY);
        }
    }
    let release = plan::release(&cached, &done);
    let mut claim = ResourceClaim::clone(&cached);
    if let Some(updated) = &release.status {
        claim = ctx.update_status(updated).await?;
    }
    if release.removes_finalizer {
        // The event of this write brings the claim back for its deletion.
        ctx.set_finalizer(&claim, plan::FINALIZER, false).await?;
    } else if release.deletes {
        ctx.delete(&claim).await?;
    }
    Ok(next)
}
