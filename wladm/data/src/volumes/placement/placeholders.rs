//! Keeps the places of the pods that a backup stops, and gives them to their replacements.
//!
//! A placeholder is a pod that fits no node, but is nominated for the stopped pod's (KEP-5278). Schedulers count its
//! requests and host ports there, and no kubelet ever sees it. It is created before the eviction, and deleted after the
//! replacement is bound. A scheduler sees all of that in order, in its one watch of pods, so the place is never free.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use client::{Client, Key, ListOptions, Object, PatchKind, Target};
use k8s_openapi::api::core::v1::{Node, Pod, PodAffinityTerm, PodSpec};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tokio::time::{Instant, sleep};
use tracing::warn;
use wladm_host::cluster::eviction::{self, labels, selects};
use wladm_host::cluster::{self, NAMESPACE};
use wladm_host::node::runtime::PAUSE_IMAGE;
use wladm_host::text::hex;

use super::own_objects;
use super::stand_in::{REQUIRED, container, copy_demands};
use crate::volumes::inventory::{node_of, pods_on, uses_any};
use crate::volumes::journal::Journal;
use crate::volumes::workload::owner;

const NAME: &str = "windlass-placeholder";
/// The label with the stopped pod's UID. Our scheduler does not count the placeholder while that pod is on the node.
const PLACEHOLDER_FOR: &str = defaults::key::PLACEHOLDER_FOR;
/// The annotation with the stopped pod's [`fingerprint`].
const FINGERPRINT: &str = "windlass.dev/placement";
/// The highest that a class may have, since a nomination does not count against pods of a higher priority.
const PRIORITY: i32 = 1_000_000_000;
/// How long a controller may take to create a replacement.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the end of a stop waits for a pod that is still shutting down: the default grace period.
const TERMINATION_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The placeholders of one stop, and the pods that are to take their places.
pub(crate) struct Placeholders {
    node: String,
    pods: Vec<Pod>,
    heirs: Vec<(Pod, Handover)>,
}

/// How a replacement gets its place.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Handover {
    /// It asks for exactly what the stopped pod had.
    Bind,
    /// A scheduler must decide, and keeps the place from pods of the same or a lower priority until it has.
    Nominate,
}

impl Placeholders {
    /// Keeps the places of `pods`, which are on the journal's source.
    pub(crate) async fn create(client: &Client, journal: &Journal, pods: &[Pod]) -> Result<()> {
        let stored = own_objects::journal(client).await?;
        ensure!(stored.metadata.resource_version == journal.resource_version, "an agent has ended the stop");

        let unscheduled = ListOptions { fields: "spec.nodeName=".to_owned(), ..ListOptions::default() };
        let waiting = client.api::<Pod>().list("", &unscheduled).await?;
        if let Some((rival, pod)) = pods.iter().find_map(|pod| Some((rival(pod, &waiting)?, pod))) {
            bail!("the Pending pod {} would keep {} away by its anti-affinity", rival.key(), pod.key());
        }

        for pod in pods.iter().filter(|pod| is_active(pod)) {
            let description = "For the pods that keep the place of a pod while a backup has it stopped.";
            own_objects::ensure_priority_class(client, NAME, PRIORITY, description).await?;

            let mut metadata = metadata(pod);
            metadata["ownerReferences"] = json!([own_objects::owner(&stored)]);
            let placeholder = own_objects::create_pod(client, &metadata, &spec(pod)).await?;
            nominate(client, &placeholder, &journal.source).await?;
        }
        Ok(())
    }

    /// Whether a pod whose place is kept is still shutting down.
    pub(crate) async fn has_terminating_pod(client: &Client, journal: &Journal) -> Result<bool> {
        let placeholders = list(client).await?;
        let pods = pods_on(client, &journal.source, &journal.volumes).await?;

        let is_kept = |pod: &Pod| placeholders.iter().any(|placeholder| stands_for(placeholder, pod));
        Ok(pods.iter().any(|pod| pod.is_terminating() && is_kept(pod)))
    }

    /// Finds the replacements of the pods that are gone, and waits a while for those that do not exist yet. Changes
    /// nothing.
    pub(crate) async fn await_replacements(client: &Client, journal: &Journal) -> Result<Self> {
        let mut found = Self { node: journal.source.clone(), pods: list(client).await?, heirs: Vec::new() };
        let Some(claim) = journal.volumes.iter().find_map(|volume| volume.claim()) else { return Ok(found) };

        let started = Instant::now();
        let mut deadline = started + REPLACEMENT_TIMEOUT;
        while !found.pods.is_empty() {
            let node = client.api::<Node>().get(&Key::new("", &journal.source)).await?;
            let Some(node) = node.filter(cluster::is_ready) else { break };
            let neighbors = eviction::pods_of(client, &journal.source).await?;
            let mut users = client.api::<Pod>().list(&claim.namespace, &ListOptions::default()).await?;
            users.retain(|pod| uses_any(pod, &journal.volumes));

            let (heirs, is_complete) = plan(&found.pods, &users, &node, &neighbors);
            found.heirs = heirs;

            // A StatefulSet creates no replacement until the pod is gone.
            let is_kept = |pod: &Pod| found.pods.iter().any(|placeholder| stands_for(placeholder, pod));
            let is_leaving = users.iter().any(|pod| pod.is_terminating() && is_kept(pod));
            if is_leaving && started.elapsed() < TERMINATION_TIMEOUT {
                deadline = Instant::now() + REPLACEMENT_TIMEOUT;
            } else if is_complete && !is_leaving || Instant::now() > deadline {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(found)
    }

    /// Gives the places to the replacements, and deletes the placeholders. The volumes must still have their holds.
    pub(crate) async fn hand_over(self, client: &Client) -> Result<()> {
        for (pod, handover) in &self.heirs {
            let is_bound = *handover == Handover::Bind
                && bind(client, pod, &self.node)
                    .await
                    .inspect_err(|error| warn!(pod = %pod.key(), "cannot bind a replacement: {error:#}"))
                    .is_ok();
            if !is_bound && let Err(error) = nominate(client, pod, &self.node).await {
                warn!(pod = %pod.key(), "cannot nominate a replacement: {error:#}");
            }
        }

        for placeholder in &self.pods {
            client.api::<Pod>().delete(&placeholder.key(), placeholder.uid()).await?;
        }
        Ok(())
    }
}

/// Why the node takes no new pod with the tolerations of this one.
pub(crate) fn obstacle(node: &Node, pod: &Pod) -> Option<String> {
    let name = node.name();
    let node = node.spec.as_ref()?;
    if node.unschedulable == Some(true) {
        return Some(format!("the node {name} is cordoned"));
    }

    let tolerations = pod.spec.iter().flat_map(|spec| spec.tolerations.iter().flatten());
    let taint = node.taints.iter().flatten().find(|taint| {
        taint.effect != "PreferNoSchedule"
            && !tolerations.clone().any(|toleration| api::node::tolerates(toleration, taint))
    })?;
    Some(format!("the node {name} has the taint {}", taint.key))
}

/// Chooses a waiting pod among the volumes' `users` for each place that is vacant, and says whether all have one.
/// `neighbors` are the pods of the node.
fn plan(placeholders: &[Pod], users: &[Pod], node: &Node, neighbors: &[Pod]) -> (Vec<(Pod, Handover)>, bool) {
    let is_kept = |pod: &Pod| placeholders.iter().any(|placeholder| stands_for(placeholder, pod));
    let vacant =
        placeholders.iter().filter(|placeholder| !users.iter().any(|pod| stands_for(placeholder, pod)));
    let mut candidates = Vec::from_iter(users.iter().filter(|pod| is_active(pod) && !is_kept(pod)));
    // Another scheduler, which does not know the hold, may have bound a replacement already.
    candidates.sort_by_key(|pod| node_of(pod).is_none());

    let mut heirs = Vec::new();
    let mut unmatched = 0;
    for placeholder in vacant {
        let wanted = placeholder.metadata.annotations.as_ref().and_then(|all| all.get(FINGERPRINT));
        match candidates.iter().position(|pod| Some(&fingerprint(pod)) == wanted) {
            Some(index) => {
                let pod = candidates.remove(index);
                let handover =
                    if may_bind(pod, node, neighbors) { Handover::Bind } else { Handover::Nominate };
                heirs.push((pod.clone(), handover));
            }
            None => unmatched += 1,
        }
    }

    // A rollout has changed these pods.
    let is_complete = candidates.len() >= unmatched;
    heirs.extend(candidates.into_iter().take(unmatched).map(|pod| (pod.clone(), Handover::Nominate)));
    heirs.retain(|(pod, _)| node_of(pod).is_none() && obstacle(node, pod).is_none());
    (heirs, is_complete)
}

/// Whether a binding would skip none of a scheduler's work, and break no rule of a pod that has arrived meanwhile.
fn may_bind(pod: &Pod, node: &Node, neighbors: &[Pod]) -> bool {
    let spec = pod.spec.clone().unwrap_or_default();
    let needs_scheduler = spec.scheduler_name.as_deref().is_some_and(|name| name != "default-scheduler")
        || spec.scheduling_gates.is_some_and(|gates| !gates.is_empty())
        || spec.resource_claims.is_some_and(|claims| !claims.is_empty());

    let has_label = |key: &str| labels(node).contains_key(key);
    let mut terms = neighbors.iter().filter(|other| is_active(other)).flat_map(anti_affinity);
    let is_repelled = terms.any(|term| has_label(&term.topology_key) && may_select(&term, pod));
    !needs_scheduler && !is_repelled
}

/// One of the `waiting` pods that only `pod` itself keeps from its node. A placeholder has the pod's anti-affinity, but
/// neither its namespace nor its labels, so the rival would be scheduled and then repel the replacement.
fn rival<'a>(pod: &Pod, waiting: &'a [Pod]) -> Option<&'a Pod> {
    let repels = |one: &Pod, other: &Pod| anti_affinity(one).iter().any(|term| may_select(term, other));
    waiting.iter().find(|other| is_active(other) && repels(other, pod) && !repels(pod, other))
}

/// Whether a term of [`anti_affinity`] selects the pod. Any selector of namespaces is taken to match.
fn may_select(term: &PodAffinityTerm, pod: &Pod) -> bool {
    let is_in_scope = term.namespace_selector.is_some()
        || term.namespaces.iter().flatten().any(|name| name == pod.namespace());
    is_in_scope && selects(term.label_selector.as_ref(), pod)
}

/// A digest of what a pod has asked of the scheduler. A pod with the same one gains nothing by taking its place.
fn fingerprint(pod: &Pod) -> String {
    let spec = pod.spec.clone().unwrap_or_default();
    let mut demands = Value::Null;
    copy_demands(&spec, &mut demands);

    let sources = spec.volumes.iter().flatten();
    let claims = Vec::from_iter(sources.filter_map(|source| source.persistent_volume_claim.as_ref()));
    let facts = json!([
        owner(pod),
        labels(pod).get("statefulset.kubernetes.io/pod-name"),
        demands,
        claims,
        spec.affinity,
        spec.node_selector,
        spec.runtime_class_name,
        spec.topology_spread_constraints,
        // The scheduler has served an extended resource with a claim, which it must allocate again.
        pod.status.as_ref().and_then(|status| status.extended_resource_claim_status.as_ref()),
    ]);
    hex(&Sha256::digest(facts.to_string()))
}

fn metadata(pod: &Pod) -> Value {
    json!({
        "generateName": format!("{NAME}-"),
        "labels": {PLACEHOLDER_FOR: pod.uid()},
        "annotations": {FINGERPRINT: fingerprint(pod)},
    })
}

/// The spec of the placeholder for `pod`. It has nothing of the tenant's that could run, or choose a node.
fn spec(pod: &Pod) -> Value {
    let mut container = container("placeholder", Some(PAUSE_IMAGE), Some("Never"));
    copy_demands(pod.spec.as_ref().unwrap_or(&PodSpec::default()), &mut container);

    json!({
        "affinity": {
            // An empty term matches no node.
            "nodeAffinity": {REQUIRED: {"nodeSelectorTerms": [{}]}},
            "podAntiAffinity": {REQUIRED: anti_affinity(pod)},
        },
        "containers": [container],

        "automountServiceAccountToken": false,
        "priorityClassName": NAME,
        "securityContext": {"runAsNonRoot": true, "runAsUser": 65535, "seccompProfile": {"type": "RuntimeDefault"}},
    })
}

/// The pod's required anti-affinity, in terms that mean the same in any namespace and with any labels.
fn anti_affinity(pod: &Pod) -> Vec<PodAffinityTerm> {
    let rules = pod.spec.as_ref().and_then(|spec| spec.affinity.as_ref()?.pod_anti_affinity.as_ref());
    let mut terms = rules
        .and_then(|rules| rules.required_during_scheduling_ignored_during_execution.clone())
        .unwrap_or_default();

    for term in &mut terms {
        // The API server has merged these into the selector.
        term.match_label_keys = None;
        term.mismatch_label_keys = None;
        if term.namespace_selector.is_none() && term.namespaces.as_ref().is_none_or(Vec::is_empty) {
            term.namespaces = Some(vec![pod.namespace().to_owned()]);
        }
    }
    terms
}

fn stands_for(placeholder: &Pod, pod: &Pod) -> bool {
    labels(placeholder).get(PLACEHOLDER_FOR).is_some_and(|uid| uid == pod.uid())
}

fn is_active(pod: &Pod) -> bool {
    !pod.is_terminating() && !eviction::is_finished(pod)
}

async fn list(client: &Client) -> Result<Vec<Pod>> {
    let options = ListOptions { labels: PLACEHOLDER_FOR.to_owned(), ..ListOptions::default() };
    Ok(client.api::<Pod>().list(NAMESPACE, &options).await?)
}

async fn nominate(client: &Client, pod: &Pod, node: &str) -> Result<()> {
    let patch = json!({"metadata": {"uid": pod.uid()}, "status": {"nominatedNodeName": node}});
    Ok(client.api::<Pod>().patch_status(&pod.key(), PatchKind::Merge, &patch).await.map(drop)?)
}

async fn bind(client: &Client, pod: &Pod, node: &str) -> Result<()> {
    let binding = json!({
        "apiVersion": "v1", "kind": "Binding",
        "metadata": {"name": pod.name(), "uid": pod.uid()},
        "target": {"kind": "Node", "name": node},
    });
    let target = Target::of::<Pod>().in_namespace(pod.namespace()).named(pod.name()).sub("binding");
    Ok(own_objects::create(client, target, &binding).await.map(drop)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn database(uid: &str, changes: Value) -> Pod {
        let resources = json!({"requests": {"memory": "1024"}, "limits": {"example.com/gpu": "1"}});
        let ports = json!([{"containerPort": 80, "hostPort": 8080}, {"containerPort": 81}]);
        let apart = json!({"topologyKey": "host", "labelSelector": {"matchLabels": {"app": "db"}}});
        let mut pod = json!({
            "metadata": {"namespace": "shop", "name": "db-0", "uid": uid, "labels": {"app": "db"}},
            "spec": {
                "affinity": {"podAntiAffinity": {REQUIRED: [apart]}},
                "containers": [{"name": "db", "image": "tenant", "resources": resources, "ports": ports}],
                "overhead": {"memory": "1"},
            },
        });

        for (field, value) in changes.as_object().into_iter().flatten() {
            pod["spec"][field] = value.clone();
        }
        api::decode::from_value(&pod).unwrap()
    }

    #[test]
    fn a_placeholder_has_a_pods_demands_and_none_of_its_permissions() {
        let changes = json!({"hostPID": true, "serviceAccountName": "tenant", "priorityClassName": "tenant"});
        let spec = spec(&database("old", changes));

        let container = &spec["containers"][0];
        assert_eq!(container["resources"]["requests"], json!({"memory": "1025", "example.com/gpu": "1"}));
        assert_eq!(container["ports"], json!([{"containerPort": 80, "hostPort": 8080}]));
        assert_eq!(spec["affinity"]["podAntiAffinity"][REQUIRED][0]["namespaces"], json!(["shop"]));
        assert!(!spec.to_string().contains("tenant") && spec["hostPID"].is_null(), "{spec}");
    }

    #[test]
    fn a_waiting_pod_is_a_rival_only_if_the_placeholder_would_not_repel_it() {
        let repelling = || database("1", json!({}));
        let tolerant = || database("2", json!({"affinity": null}));

        assert!(rival(&tolerant(), &[repelling()]).is_some());
        assert!(rival(&repelling(), &[repelling(), tolerant()]).is_none());
        assert!(rival(&tolerant(), &[tolerant()]).is_none());
    }

    #[test]
    fn only_a_replacement_that_asks_for_the_same_is_bound_to_a_vacant_place() {
        use Handover::{Bind, Nominate};

        let old = database("old", json!({"nodeName": "w1"}));
        let placeholders = [api::decode::from_value(&json!({"metadata": metadata(&old)})).unwrap()];
        let decide = |users: &[Pod], node: Value, neighbors: &[Pod]| {
            let node = json!({"metadata": {"labels": {"host": "w1"}}, "spec": node});
            let (heirs, is_complete) =
                plan(&placeholders, users, &api::decode::from_value(&node).unwrap(), neighbors);
            is_complete.then(|| Vec::from_iter(heirs.into_iter().map(|(_, handover)| handover)))
        };

        for (changes, expected) in [
            (json!({}), vec![Bind]),
            (json!({"overhead": {"memory": "2"}}), vec![Nominate]),
            (json!({"nodeSelector": {"disk": "ssd"}}), vec![Nominate]),
            (json!({"schedulerName": "other"}), vec![Nominate]),
            (json!({"resourceClaims": [{"name": "gpu"}]}), vec![Nominate]),
            (json!({"nodeName": "w1"}), vec![]),
        ] {
            assert_eq!(
                decide(&[database("new", changes.clone())], json!({}), &[]),
                Some(expected),
                "{changes}"
            );
        }

        let new = || database("new", json!({}));
        assert_eq!(decide(&[], json!({}), &[]), None, "the replacement is awaited");
        assert_eq!(decide(&[new(), new()], json!({}), &[]), Some(vec![Bind]), "one place takes one pod");
        assert_eq!(decide(&[old, new()], json!({}), &[]), Some(vec![]), "the place is not vacant");
        assert_eq!(decide(&[new()], json!({"unschedulable": true}), &[]), Some(vec![]));
        assert_eq!(decide(&[new()], json!({}), &[database("rival", json!({}))]), Some(vec![Nominate]));
    }
}
