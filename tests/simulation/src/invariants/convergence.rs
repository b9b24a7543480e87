//! What must hold in the end: no finalizer is stranded, no garbage is left, every spec is met and every status true.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;

use super::capacity::{amount, cpu, free_cpu, pods_under};
use super::federation::{Federation, is_template};
use super::{CheckResult, Violation, placement};
use crate::object::Fields;
use crate::server::Store;

/// Checks convergence of a cluster and of its reachable members.
pub(crate) fn check_all(federation: &Federation<'_>) -> Result<(), Violation> {
    check(federation.hub)?;
    for member in federation.reachable() {
        check(member.store).map_err(|(invariant, why)| (invariant, format!("{}: {why}", member.name)))?;
    }
    placement::check(federation)
}

/// The longest wait for `minReadySeconds` among the pods whose Ready time lies ahead.
pub(crate) fn min_ready_wait(store: &Store) -> Option<Duration> {
    let wait = |pod: &Value| {
        let seconds = store.by_uid(&pod.owners().first()?["uid"])?.spec("minReadySeconds").number();
        pod.available_in(seconds).filter(|wait| *wait > Duration::from_secs(seconds as u64))
    };
    store.all("Pod").filter_map(wait).max()
}

pub(super) fn check(store: &Store) -> Result<(), Violation> {
    store.everything().try_for_each(|object| finalizers(store, object)).map_err(|why| ("finalizers", why))?;
    store.everything().try_for_each(|object| {
        converged(store, object).map_err(|why| ("convergence", format!("{} {why}", object.title())))
    })
}

fn finalizers(store: &Store, object: &Value) -> CheckResult {
    let is_in_use = match object.kind() {
        "PersistentVolumeClaim" => {
            let mut volumes = store.all("Pod").flat_map(|pod| pod.spec("volumes").items());
            volumes.any(|volume| volume["persistentVolumeClaim"]["claimName"] == object.name())
        }
        _ => false,
    };
    // By now every Job has ended, or is suspended and has no pods to count.
    let is_held =
        object.is_terminating() && !is_in_use || object.has_finalizer("batch.kubernetes.io/job-tracking");
    require!(!is_held, "{} is stranded with finalizers {}", object.title(), object.meta("finalizers"));
    Ok(())
}

fn converged(store: &Store, object: &Value) -> CheckResult {
    for owner in object.owners().iter().filter(|_| !object.is_terminating()) {
        require!(store.by_uid(&owner["uid"]).is_some(), "outlives its owner {}", owner["name"]);
    }
    let namespace = object.namespace();
    require!(
        namespace.is_empty() || store.get("Namespace", "", namespace).is_some(),
        "outlives its namespace"
    );
    match object.kind() {
        _ if is_template(store, object) => Ok(()),
        "DaemonSet" => daemon_set(store, object),
        "Deployment" | "StatefulSet" => workload(
            store,
            object,
            object.spec("replicas").number(),
            &["replicas", "updatedReplicas", "availableReplicas"],
        ),
        "Job" => job(store, object),
        "PersistentVolume" => volume(store, object),
        "PersistentVolumeClaim" => claim(store, object),
        "Pod" => pod(store, object),
        "ReplicaSet" => replica_set(store, object),
        "ResourceQuota" => quota(store, object),
        "Service" => service(store, object),
        _ => Ok(()),
    }
}

/// Returns an owner's pods, those of its ReplicaSets included.
fn pods_of<'a>(store: &'a Store, owner: &'a Value) -> Vec<&'a Value> {
    let owners: Vec<_> =
        store.all("ReplicaSet").filter(|set| set.is_owned_by(owner)).chain([owner]).collect();
    store.all("Pod").filter(|pod| owners.iter().any(|owner| pod.is_owned_by(owner))).collect()
}

/// The owner has `desired` ready pods of its template, and the status fields `counts` say so.
fn workload(store: &Store, owner: &Value, desired: usize, counts: &[&str]) -> CheckResult {
    let pods = pods_of(store, owner);
    require!(pods.len() == desired, "has {} of {desired} pods", pods.len());
    for pod in pods {
        require!(pod.image() == owner.spec("template").image(), "has not updated {}", pod.name());
        require!(pod.is_available(0), "has {}, which is not ready", pod.name());
    }
    for count in counts {
        require!(
            owner.status(count).number() == desired,
            "reports {count} {}, not {desired}",
            owner.status(count)
        );
    }
    require!(owner.status("observedGeneration") == owner.meta("generation"), "reports an old generation");
    Ok(())
}

fn daemon_set(store: &Store, set: &Value) -> CheckResult {
    let nodes = store.all("Node").filter(|node| node.spec("taints").is_null());
    let nodes: BTreeSet<_> = nodes.map(Fields::name).collect();
    let served: BTreeSet<_> =
        pods_of(store, set).into_iter().map(|pod| pod.spec("nodeName").text()).collect();
    require!(served == nodes, "runs on {served:?}, not on {nodes:?}");
    workload(
        store,
        set,
        nodes.len(),
        &["desiredNumberScheduled", "updatedNumberScheduled", "numberAvailable"],
    )
}

fn replica_set(store: &Store, set: &Value) -> CheckResult {
    let (pods, desired) = (pods_of(store, set).len(), set.spec("replicas").number());
    let is_limited = store.all("ResourceQuota").any(|quota| quota.status("used") == quota.spec("hard"));
    require!(pods == desired || pods < desired && is_limited, "has {pods} of {desired} pods");
    require!(
        set.status("replicas").number() == pods,
        "reports {} of its {pods} pods",
        set.status("replicas")
    );
    Ok(())
}

fn job(store: &Store, job: &Value) -> CheckResult {
    let is_complete = job.condition("Complete").is_some();
    require!(
        is_complete || job.condition("Failed").or(job.condition("Suspended")).is_some(),
        "has not ended"
    );
    require!(job.condition("Suspended").is_none() || job.spec("suspend") == true, "has not resumed");
    require!(pods_of(store, job).into_iter().all(Fields::is_finished), "still has running pods");
    let has_failed =
        |pod: &Value| pod.is_owned_by(job) && (pod.status("phase") == "Failed" || pod.is_terminating());
    let failed = store.count_ever("Pod", has_failed);
    require!(
        job.condition("Failed").is_none() || failed > job.spec("backoffLimit").number(),
        "has failed after {failed} failures"
    );
    let counted = job.status("succeeded").number();
    let succeeded = store.count_ever("Pod", |pod| pod.is_owned_by(job) && pod.status("phase") == "Succeeded");
    require!(counted <= succeeded, "counts {counted} successes of {succeeded}");
    require!(
        !is_complete || counted >= job.spec("completions").number(),
        "is complete after {counted} successes"
    );
    Ok(())
}

fn pod(store: &Store, pod: &Value) -> CheckResult {
    let mut nodes = store.all("Node").filter(|node| node.spec("taints").is_null());
    if let Some(name) = pod.spec("nodeName").as_str() {
        require!(nodes.any(|node| node.name() == name), "stays on {name}, which is gone or tainted");
    } else if pod.spec("volumes").is_null() && pod.spec("affinity").is_null() {
        for node in nodes {
            let is_victim = |other: &&Value| {
                other.spec("nodeName") == node.name()
                    && other.spec("priority").number() < pod.spec("priority").number()
            };
            let available = free_cpu(store, node) + store.all("Pod").filter(is_victim).map(cpu).sum::<i64>();
            require!(available < cpu(pod), "is pending though it could have {}", node.name());
        }
    }
    Ok(())
}

fn quota(store: &Store, quota: &Value) -> CheckResult {
    let (reported, used) = (amount(&quota.status("used")["pods"]).value(), pods_under(store, quota));
    require!(quota.status("hard") == quota.spec("hard"), "is not enforced");
    require!(reported == used, "reports {reported} of {used} pods");
    Ok(())
}

fn service(store: &Store, service: &Value) -> CheckResult {
    let listed = ready_endpoints(store, service, "endpointslice-controller.k8s.io");
    let serves =
        |pod: &&Value| pod.meta("labels")["app"] == service.spec("selector")["app"] && pod.is_available(0);
    let serving: BTreeSet<_> =
        store.all("Pod").filter(serves).map(|pod| pod.status("podIP").text()).collect();
    require!(listed == serving, "has the endpoints {listed:?}, not {serving:?}");
    Ok(())
}

/// The addresses in those of a Service's slices that `manager` keeps.
pub(super) fn ready_endpoints<'a>(store: &'a Store, service: &Value, manager: &str) -> BTreeSet<&'a str> {
    let slices = store.all("EndpointSlice").filter(|slice| {
        slice.label("kubernetes.io/service-name") == service.name()
            && slice.label("endpointslice.kubernetes.io/managed-by") == manager
    });
    let endpoints = slices.flat_map(|slice| slice["endpoints"].items());
    let ready = endpoints.filter(|endpoint| endpoint["conditions"]["ready"] == true);
    ready.map(|endpoint| endpoint["addresses"][0].text()).collect()
}

fn volume(store: &Store, volume: &Value) -> CheckResult {
    let uid = &volume.spec("claimRef")["uid"];
    let phase = match store.by_uid(uid) {
        Some(claim) => {
            require!(claim.spec("volumeName") == volume.name(), "is held for a claim that does not use it");
            "Bound"
        }
        None if uid.is_null() => "Available",
        None => "Released",
    };
    require!(volume.status("phase") == phase, "is {}, not {phase}", volume.status("phase"));
    Ok(())
}

fn claim(store: &Store, claim: &Value) -> CheckResult {
    if let Some(volume) = store.get("PersistentVolume", "", claim.spec("volumeName").text()) {
        require!(volume.spec("claimRef")["uid"] == claim.uid(), "uses another claim's volume");
        require!(claim.status("phase") == "Bound", "has a volume and is {}", claim.status("phase"));
    } else if !claim.is_terminating() {
        require!(
            store.all("PersistentVolume").all(|volume| volume.status("phase") != "Available"),
            "is not bound"
        );
    }
    Ok(())
}
