//! ResourceQuotas: keeps `status.used` up to date. Upstream: `resourcequota.Controller` (`syncResourceQuota`).
//!
//! Reads the quota, and the objects of its namespace that it limits.
//!
//! Admission stores each charge in one transaction with its object. A recount reads the quota, then lists the
//! live objects, then writes at the quota's resourceVersion: it either sees a charged object or meets a
//! conflict, and so never erases a charge. The caches only tell when no recount is needed.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use api::pod::Amounts;
use api::quantity::{Notation, Quantity};
use api::quota;
use client::{Change, Error, Key, ListOptions, Next, Object, Target, WorkQueue};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    PersistentVolumeClaim, ResourceQuota, ResourceQuotaSpec, ResourceQuotaStatus, Service,
};
use k8s_openapi::api::resource::v1::{DeviceClass, ResourceClaim};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Text;
use serde_json::Value;
use tokio::time::Instant;

use crate::caches::{self, Caches, Shared};
use crate::context::Context;
use crate::discovery::ApiResource;
use crate::object_counts::{self, ObjectCounts};
use crate::pods::Pod;
use crate::setup::Setup;
use crate::steps::SyncError;
use crate::{batch, live, pods};

const NAME: &str = "resourcequota-controller";
const WORKERS: usize = 5;
/// How often a quota is recounted if it limits resources that are not watched.
const RECOUNT_PERIOD: Duration = Duration::from_secs(20);
/// How often other quotas are recounted, in case an event was lost.
const RESYNC_PERIOD: Duration = Duration::from_secs(5 * 60);
/// Changes within this time share one recount.
const BATCH_PERIOD: Duration = Duration::from_millis(250);
/// A recount lists the limited objects from the API server, which costs this many times a read of the cache.
const LIST_COST: usize = 10;
/// Core resources that are cached.
const CACHED: [&str; 3] = ["pods", "services", "persistentvolumeclaims"];

pub(super) fn register(setup: &mut Setup) {
    let queue = WorkQueue::new();
    setup.watch(&queue, |change: &Change<ResourceQuota>, queue, caches| {
        let quota = change.object();
        let is_same_spec = change.old.as_ref().is_some_and(|old| old.spec == quota.spec);
        queue.add_after(quota.key(), if is_same_spec { delay(caches, quota) } else { Duration::ZERO });
    });
    setup.watch(&queue, |change: &Change<Pod>, queue, caches| {
        // A pod's usage changes when it is created, resized, given a deadline, finished or deleted.
        let [old, new] = [&change.old, &change.new]
            .map(|pod| pod.as_deref().map(|pod| (pod.uid(), pod.generation, pods::is_finished(pod))));
        if old != new {
            enqueue_quotas(change, queue, caches);
        }
    });
    setup.watch(&queue, enqueue_quotas::<Service>);
    setup.watch(&queue, enqueue_quotas::<PersistentVolumeClaim>);
    setup.watch(&queue, enqueue_quotas::<ResourceClaim>);

    let changed = queue.clone();
    let caches = setup.caches.clone();
    setup
        .object_counts
        .on_change(move |resource, namespace| enqueue_limiting(resource, namespace, &changed, &caches));

    let state = (setup.context(NAME), setup.object_counts.clone());
    setup.workers(NAME, WORKERS, &queue).sync_keys(caches::subject::<ResourceQuota>, state, sync);
}

/// The groups and resources whose objects a quota counts.
fn limited(spec: &ResourceQuotaSpec) -> BTreeSet<(&str, &str)> {
    spec.hard.iter().flat_map(BTreeMap::keys).map(|name| quota::limited_resource(name)).collect()
}

/// How long changes are collected, by the number of objects that a recount would list.
fn delay(caches: &Caches, quota: &ResourceQuota) -> Duration {
    let namespace = quota.namespace();
    let counted = |resource: (&str, &str)| {
        let used = quota.status.as_ref()?.used.as_ref()?;
        let (_, amount) = used.iter().find(|(name, _)| quota::limited_resource(name) == resource)?;
        usize::try_from(Quantity::parse(&amount.0).ok()?.value()).ok()
    };
    let size = |resource: (&str, &str)| match resource {
        ("", "pods") => caches.pods_by_label.count(namespace),
        ("", "services") => caches.services.in_namespace(namespace).len(),
        ("", "persistentvolumeclaims") => caches.claims.in_namespace(namespace).len(),
        _ => counted(resource).unwrap_or(0),
    };

    let objects = quota.spec.iter().flat_map(limited).map(size).fold(0, usize::saturating_add);
    BATCH_PERIOD.max(batch::delay(objects.saturating_mul(LIST_COST)))
}

/// Enqueues the quotas that a changed object counts towards.
fn enqueue_quotas<K: Shared>(change: &Change<K>, queue: &WorkQueue<Key>, caches: &Caches) {
    enqueue_limiting(&K::collection(), Some(change.object().sort_key().0), queue, caches);
}

/// Enqueues the quotas that limit a resource in one namespace, or in any.
fn enqueue_limiting(resource: &Target, namespace: Option<&str>, queue: &WorkQueue<Key>, caches: &Caches) {
    let quotas = &caches.resource_quotas;
    for quota in namespace.map_or_else(|| quotas.list(), |namespace| quotas.in_namespace(namespace)) {
        let mut names = quota.spec.iter().flat_map(|spec| spec.hard.iter().flat_map(BTreeMap::keys));
        if names.any(|name| quota::counts_towards(&resource.group, &resource.resource, name)) {
            queue.add_after(quota.key(), delay(caches, &quota));
        }
    }
}

/// The status from the usage of each object that the quota is about.
fn plan(quota: &ResourceQuota, usage: impl Iterator<Item = Amounts>) -> ResourceQuotaStatus {
    let hard = quota.spec.as_ref().and_then(|spec| spec.hard.clone()).unwrap_or_default();
    let mut used: BTreeMap<_, _> = hard.keys().map(|name| (name.clone(), Quantity::default())).collect();
    for (name, amount) in usage.flatten() {
        if let Some(sum) = used.get_mut(&name) {
            *sum = *sum + amount;
        }
    }
    let text = |name: &String, amount: Quantity| {
        let limit = hard.get(name).and_then(|limit| Quantity::parse_with_notation(&limit.0).ok());
        Text(amount.text(limit.map_or(Notation::Decimal, |(_, notation)| notation)))
    };
    let used = used.into_iter().map(|(name, amount)| (name.clone(), text(&name, amount))).collect();
    ResourceQuotaStatus { hard: Some(hard), used: Some(used) }
}

/// The usage of the pods within a quota's scopes. Pods that share an interned spec are evaluated once.
fn pod_usage(spec: &ResourceQuotaSpec, pods: &[Arc<Pod>], now: Timestamp) -> Amounts {
    let (mut evaluated, mut sum) = (HashMap::new(), Amounts::new());
    for pod in pods {
        let deletion = pod.deletion.as_ref().map(|deletion| (deletion.deadline, deletion.grace_seconds));
        let usage = evaluated
            .entry((Arc::as_ptr(&pod.spec), pods::is_finished(pod), deletion))
            .or_insert_with(|| {
                let pod = pod.for_quota();
                if quota::covers(spec, &pod) { quota::pod(&pod, now) } else { Amounts::new() }
            });
        for (name, amount) in usage.iter() {
            let total = sum.entry(name.clone()).or_default();
            *total = *total + *amount;
        }
    }
    sum
}

async fn sync(state: Arc<(Context, Arc<ObjectCounts>)>, key: Key) -> Result<Next, SyncError> {
    let (ctx, counts) = &*state;
    let Some(quota) = live::find::<ResourceQuota>(&ctx.client, &key).await? else {
        return Ok(Next::Wait);
    };
    let Some(spec) = quota.spec.as_ref() else { return Ok(Next::Wait) };
    let (watched, others): (BTreeSet<_>, BTreeSet<_>) = limited(spec)
        .into_iter()
        .partition(|(group, resource)| group.is_empty() && CACHED.contains(resource));

    // A resource that older discovery lacks may have a charged object already.
    let quota_read_at = Instant::now();
    let mut next = Next::After(RESYNC_PERIOD);
    let mut usage = Usage::default();
    for (group, name) in others {
        let is_limited =
            |served: &ApiResource| served.target.group == group && served.target.resource == name;
        let resource = ctx.mapper.find(quota_read_at, is_limited).await?;
        if !counts.is_enabled()
            || resource.as_ref().is_some_and(|resource| !object_counts::is_monitored(resource))
        {
            next = Next::After(RECOUNT_PERIOD);
        }

        if let Some(resource) = resource.filter(|resource| resource.namespaced && resource.can(&["list"])) {
            usage.add(ctx, spec, resource.target.in_namespace(&key.namespace)).await;
        }
    }
    if usage.unlisted.iter().any(|(_, error)| error.is_not_found_or_unserved()) {
        ctx.mapper.reset().await;
    }

    if limits_extended_resources(spec) {
        match count_extended_resources(ctx, &key.namespace).await {
            Ok(amounts) => usage.amounts.push(amounts),
            Err(error) => usage.unlisted.push((Target::of::<ResourceClaim>(), error)),
        }
    }

    let estimate = usage.status(&quota, cached(ctx, spec, &key.namespace));
    if quota.status.as_ref() == Some(&estimate) {
        return usage.finish(next);
    }

    for (_, resource) in watched {
        let target = Target { version: "v1".to_owned(), resource: resource.to_owned(), ..Target::default() };
        usage.add(ctx, spec, target.in_namespace(&key.namespace)).await;
    }
    let status = usage.status(&quota, Vec::new());
    // A cache that is behind may never report the end of an object that it has not seen.
    let next = if status == estimate { next } else { Next::After(RECOUNT_PERIOD) };
    if quota.status.as_ref() != Some(&status) {
        ctx.api::<ResourceQuota>()
            .update_status(&ResourceQuota { status: Some(status), ..quota.clone() })
            .await?;
    }
    usage.finish(next)
}

/// The live usage of the collections that a recount has read.
#[derive(Default)]
struct Usage {
    amounts: Vec<Amounts>,
    /// The collections that could not be listed, as when their conversion webhook or aggregated API is down.
    unlisted: Vec<(Target, Error)>,
}

impl Usage {
    async fn add(&mut self, ctx: &Context, spec: &ResourceQuotaSpec, target: Target) {
        match count(ctx, spec, target.clone()).await {
            Ok(amounts) => self.amounts.extend(amounts),
            Err(error) => self.unlisted.push((target, error)),
        }
    }

    /// The status with `cached` usage added. An unlisted resource keeps its former usage, or stays unknown.
    fn status(&self, quota: &ResourceQuota, cached: Vec<Amounts>) -> ResourceQuotaStatus {
        let mut status = plan(quota, self.amounts.iter().cloned().chain(cached));
        let before = quota.status.as_ref().and_then(|status| status.used.as_ref());
        let amount = |(name, counted): (String, Text)| {
            let is_about =
                |(target, _): &(Target, Error)| quota::counts_towards(&target.group, &target.resource, &name);
            let amount =
                if self.unlisted.iter().any(is_about) { before?.get(&name)?.clone() } else { counted };
            Some((name, amount))
        };

        status.used = status.used.map(|used| used.into_iter().filter_map(amount).collect());
        status
    }

    fn finish(mut self, next: Next) -> Result<Next, SyncError> {
        self.unlisted.pop().map_or(Ok(next), |(_, error)| Err(SyncError { error, next }))
    }
}

/// The usage of each live object in a collection.
async fn count(ctx: &Context, spec: &ResourceQuotaSpec, target: Target) -> Result<Vec<Amounts>, Error> {
    let (mut usage, now) = (Vec::new(), Timestamp::now());
    let (group, resource) = (target.group.as_str(), target.resource.as_str());
    let mut add = |object: Value| usage.extend(quota::usage(spec, group, resource, &object, now));
    match (group, resource) {
        ("", "pods") => {
            let pods = live::list(&ctx.client, &target.namespace, ListOptions::default(), |_| true).await?;
            usage.push(pod_usage(spec, &pods, now));
        }
        ("", "services" | "persistentvolumeclaims") | ("resource.k8s.io", "resourceclaims") => {
            live::scan(&ctx.client, &target, "", add).await?;
        }
        // Other resources have only an object count.
        _ => live::scan_metadata(&ctx.client, &target, |_| add(Value::Null)).await?,
    }
    Ok(usage)
}

/// Whether ResourceClaims count towards one of the quota's extended resources.
fn limits_extended_resources(spec: &ResourceQuotaSpec) -> bool {
    !quota::is_scoped(spec) && spec.hard.iter().flatten().any(|(name, _)| quota::is_extended_resource(name))
}

/// The extended resources that a namespace's live ResourceClaims use.
async fn count_extended_resources(ctx: &Context, namespace: &str) -> Result<Amounts, Error> {
    let listed = live::list::<ResourceClaim>(&ctx.client, namespace, ListOptions::default(), |_| true).await;
    let claims = match listed {
        Err(error) if error.is_not_found_or_unserved() => Vec::new(),
        listed => listed?,
    };
    if claims.is_empty() {
        return Ok(Amounts::new());
    }

    let classes = live::list::<DeviceClass>(&ctx.client, "", ListOptions::default(), |_| true).await?;
    let now = Timestamp::now();
    // A pod that is not cached yet counts twice, until its arrival causes a recount.
    Ok(quota::extended_resources(&claims, &classes, |owner| {
        let pod = ctx.caches.pods.get(&Key::new(namespace, owner.name.as_str()))?;
        (pod.uid() == owner.uid).then(|| quota::pod(&pod.for_quota(), now))
    }))
}

/// The usage of each cached object in a namespace whose resource the quota limits.
fn cached(ctx: &Context, spec: &ResourceQuotaSpec, namespace: &str) -> Vec<Amounts> {
    let caches = &ctx.caches;
    let mut usage = Vec::new();
    for resource in limited(spec) {
        match resource {
            ("", "pods") => {
                usage.push(pod_usage(spec, &caches.pods.in_namespace(namespace), Timestamp::now()))
            }
            ("", "persistentvolumeclaims") => {
                let claims = caches.claims.in_namespace(namespace);
                let covered = claims.iter().filter(|claim| quota::covers_claim(spec, claim));
                usage.extend(covered.map(|claim| quota::claim(claim)));
            }
            ("", "services") if !quota::is_scoped(spec) => {
                usage.extend(
                    caches.services.in_namespace(namespace).iter().map(|service| quota::service(service)),
                );
            }
            _ => {}
        }
    }
    usage
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_resource_that_cannot_be_listed_keeps_its_usage_and_the_others_are_recounted() {
        let hard = serde_json::json!({"pods": "5", "count/a.example.com": "5", "count/b.example.com": "5"});
        let used = serde_json::json!({"pods": "5", "count/a.example.com": "3"});
        let quota =
            serde_json::from_value(serde_json::json!({"spec": {"hard": hard}, "status": {"used": used}}))
                .unwrap();
        let unlisted = ["a", "b"].map(|resource| {
            let target =
                Target { group: "example.com".into(), resource: resource.into(), ..Target::default() };
            (target, Error::Api(Box::default()))
        });

        let status = Usage { amounts: Vec::new(), unlisted: unlisted.into() }.status(&quota, Vec::new());
        assert_eq!(
            serde_json::json!(status.used),
            serde_json::json!({"pods": "0", "count/a.example.com": "3"})
        );
    }

    #[test]
    fn extended_resources_keep_their_usage_while_claims_cannot_be_listed() {
        let amounts = json!({"requests.cpu": "2", "requests.example.com/gpu": "2"});
        let quota =
            serde_json::from_value(json!({"spec": {"hard": amounts}, "status": {"used": amounts}})).unwrap();
        let unlisted = vec![(Target::of::<ResourceClaim>(), Error::Api(Box::default()))];

        let status = Usage { amounts: Vec::new(), unlisted }.status(&quota, Vec::new());
        assert_eq!(json!(status.used), json!({"requests.cpu": "0", "requests.example.com/gpu": "2"}));
    }

    #[test]
    fn the_status_sums_what_is_limited_in_the_notation_of_the_limit() {
        let hard = json!({"requests.memory": "1Gi", "pods": "5", "secrets": "1"});
        let quota = serde_json::from_value(json!({"spec": {"hard": hard}})).unwrap();
        let container = json!({"name": "c", "resources": {"requests": {"memory": "128Mi", "cpu": "1"}}});
        let pod = serde_json::from_value(json!({"spec": {"containers": [container]}})).unwrap();
        let status = plan(&quota, std::iter::repeat_n(quota::pod(&pod, Timestamp::UNIX_EPOCH), 2));
        let used = json!({"requests.memory": "256Mi", "pods": "2", "secrets": "0"});
        assert_eq!(json!(status), json!({"hard": hard, "used": used}));
    }

    #[test]
    fn pods_that_share_a_spec_count_each_by_their_own_state() {
        let hard = json!({"cpu": "9", "pods": "9", "count/pods": "9"});
        let quota: ResourceQuota = serde_json::from_value(json!({"spec": {"hard": hard}})).unwrap();
        let overdue = Some("1970-01-01T00:00:00Z");
        let states = [("Running", None), ("Failed", None), ("Running", overdue), ("Pending", None)];
        let pods = states.map(|(phase, deleted)| {
            let spec = json!({"containers": [{"resources": {"requests": {"cpu": "1"}}}]});
            let pod =
                json!({"metadata": {"deletionTimestamp": deleted}, "spec": spec, "status": {"phase": phase}});
            serde_json::from_value(pod).unwrap()
        });
        let usage = pod_usage(quota.spec.as_ref().unwrap(), &pods, Timestamp::from_second(1).unwrap());
        let used = json!({"cpu": "2", "pods": "2", "count/pods": "4"});
        assert_eq!(json!(plan(&quota, [usage].into_iter()).used), used);
    }

    mod recorded {
        use super::*;
        use crate::tests::recording::Recording;

        #[test]
        #[ignore = "needs the recordings: set WINDLASS_RECORDINGS"]
        fn statuses_are_those_of_the_recording() {
            let recording = Recording::read("quota");
            let quotas = recording.versions::<ResourceQuota>();
            let pod = &recording.versions::<k8s_openapi::api::core::v1::Pod>()[0].1;
            let maps = || std::iter::repeat_n(quota::object("", "configmaps"), 2);
            let with_pod = plan(&quotas[0].1, maps().chain([quota::pod(pod, Timestamp::now())]));
            assert_eq!(Some(plan(&quotas[0].1, maps())), quotas[1].1.status);
            assert_eq!(Some(with_pod), quotas[2].1.status);
        }
    }
}
