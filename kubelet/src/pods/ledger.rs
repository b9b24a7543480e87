//! Who has a place on this node. The scheduler decides by what it knew a moment ago, and pods can be
//! bound without it: the node has the last word.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use api::pod::{Side, parsed, total};
use client::{Cache, Client, Key, Object};
use k8s_openapi::api::core::v1::{ContainerPort, Node, Pod};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::{sandbox, spec};
pub(crate) use crate::admission::Rejection;
use crate::shutdown::CRITICAL;
use crate::static_pods::is_mirror;
use crate::status::is_final;

/// How long new pods wait for a running pod that the runtime cannot describe.
const RESTORE_LIMIT: Duration = Duration::from_secs(30);
const RESTORE_POLL: Duration = Duration::from_millis(20);

/// The pods that have a place, by uid.
#[derive(Default)]
pub(crate) struct Ledger {
    pods: Mutex<HashMap<String, Arc<Pod>>>,
    client: Option<Client>,
    /// The pods bound to this node, as the API server has them.
    bound: Option<Cache<Pod>>,
    restored: OnceCell<()>,
}

impl Ledger {
    /// An empty ledger of a node that is registered with this API server.
    pub(crate) fn new(client: Client, bound: Cache<Pod>) -> Self {
        Self { client: Some(client), bound: Some(bound), ..Self::default() }
    }

    /// Waits until the pods that an earlier kubelet admitted are counted again, so that no new pod takes their place.
    pub(crate) async fn restored(&self) {
        let Some(bound) = &self.bound else { return };
        let is_missing = |pod: &Arc<Pod>| {
            let is_active = pod
                .status
                .as_ref()
                .is_some_and(|status| status.start_time.is_some() && !is_final(status.phase.as_deref()));
            is_active && !pod.is_terminating() && !is_mirror(pod) && !self.pods.lock().contains_key(pod.uid())
        };
        let wait = async {
            bound.synced().await;
            let begun = tokio::time::Instant::now();
            while bound.list().iter().any(is_missing) && begun.elapsed() < RESTORE_LIMIT {
                tokio::time::sleep(RESTORE_POLL).await;
            }
        };
        self.restored.get_or_init(|| wait).await;
    }

    /// The Node that pods are admitted to; `None` without an API server.
    pub(crate) async fn node(&self, name: &str) -> Result<Option<Node>, String> {
        let Some(client) = &self.client else { return Ok(None) };
        let node = client.api::<Node>().get(&Key::new("", name)).await.map_err(|error| error.to_string())?;
        node.map(Some).ok_or_else(|| format!("node {name:?} is not registered"))
    }

    /// Gives the pod a place if there is one; a pod that runs here already keeps its own.
    pub(crate) fn admit(
        &self,
        pod: &Arc<Pod>,
        runs: bool,
        allocatable: &std::collections::BTreeMap<String, Quantity>,
    ) -> Result<(), Rejection> {
        let mut pods = self.pods.lock();
        if !runs && !pods.contains_key(pod.uid()) {
            fits(pod, pods.values(), allocatable)?;
        }
        pods.insert(pod.uid().to_owned(), pod.clone());
        Ok(())
    }

    /// Counts the pod with its new requests, if they fit beside the other pods'.
    pub(crate) fn resize(
        &self,
        pod: &Arc<Pod>,
        allocatable: &std::collections::BTreeMap<String, Quantity>,
    ) -> Result<(), Rejection> {
        let mut pods = self.pods.lock();
        fits(pod, pods.values().filter(|other| other.uid() != pod.uid()), allocatable)?;
        pods.entry(pod.uid().to_owned()).and_modify(|counted| *counted = pod.clone());
        Ok(())
    }

    /// Gives the pod's place back.
    pub(crate) fn release(&self, uid: &str) {
        self.pods.lock().remove(uid);
    }
}

fn fits<'a>(
    pod: &Pod,
    others: impl Iterator<Item = &'a Arc<Pod>> + Clone,
    allocatable: &std::collections::BTreeMap<String, Quantity>,
) -> Result<(), Rejection> {
    let wanted = total(spec::of(pod), Side::Requests);
    let mut capacities = parsed(Some(allocatable));
    // Unlike an extended resource, a page size that the node does not list cannot come from elsewhere.
    for name in wanted.keys().filter(|name| name.starts_with("hugepages-")) {
        capacities.entry(name.clone()).or_default();
    }
    for (name, capacity) in capacities {
        let amount = |quantity: api::quantity::Quantity| {
            if name == "cpu" { quantity.milli() } else { quantity.value() }
        };
        let of = |pod: &Pod| {
            total(spec::of(pod), Side::Requests).get(&name).map_or(0, |quantity| amount(*quantity))
        };
        let (requested, used) = if name == "pods" {
            (1, i64::try_from(others.clone().count()).unwrap_or(i64::MAX))
        } else {
            (
                wanted.get(&name).map_or(0, |quantity| amount(*quantity)),
                others.clone().map(|pod| of(pod)).fold(0, i64::saturating_add),
            )
        };
        let capacity = amount(capacity);
        if requested > 0 && used.saturating_add(requested) > capacity {
            let reason = format!("OutOf{name}");
            let mut message = format!(
                "Node didn't have enough resource: {name}, requested: {requested}, used: {used}, capacity: {capacity}"
            );
            if spec::of(pod).priority >= Some(CRITICAL) {
                message.push_str("; the kubelet does not preempt other pods for a critical pod");
            }
            return Err(Rejection { reason, message });
        }
    }
    let taken: Vec<_> = others.flat_map(|pod| host_ports(pod)).collect();
    if host_ports(pod).any(|port| taken.iter().any(|other| clash(port, other))) {
        let message =
            "Predicate NodePorts failed: node(s) didn't have free ports for the requested pod ports";
        return Err(Rejection { reason: "NodePorts".to_owned(), message: message.to_owned() });
    }
    Ok(())
}

fn host_ports(pod: &Pod) -> impl Iterator<Item = &ContainerPort> {
    sandbox::container_ports(pod).filter(|port| port.host_port.unwrap_or_default() > 0)
}

fn clash(one: &ContainerPort, other: &ContainerPort) -> bool {
    let address = |port: &ContainerPort| {
        port.host_ip.clone().filter(|ip| !ip.is_empty() && ip != "0.0.0.0" && ip != "::")
    };
    let protocol = |port: &ContainerPort| port.protocol.clone().unwrap_or_else(|| "TCP".to_owned());
    let apart = address(one).zip(address(other)).is_some_and(|(one, other)| one != other);
    one.host_port == other.host_port && protocol(one) == protocol(other) && !apart
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn pod(uid: &str, cpu: &str, port: i32) -> Arc<Pod> {
        let container = json!({"name": "c", "resources": {"requests": {"cpu": cpu}}, "ports": [{"containerPort": 1, "hostPort": port}]});
        Arc::new(
            serde_json::from_value(json!({"metadata": {"uid": uid}, "spec": {"containers": [container]}}))
                .unwrap(),
        )
    }

    #[test]
    fn a_full_node_refuses_in_upstreams_words() {
        let ledger = Ledger::default();
        let allocatable = [("cpu", "1"), ("pods", "3")]
            .map(|(name, amount)| (name.to_owned(), Quantity(amount.to_owned())))
            .into();
        let admit = |pod: &Arc<Pod>, runs| ledger.admit(pod, runs, &allocatable);
        admit(&pod("a", "600m", 80), false).unwrap();
        let refused = admit(&pod("b", "500m", 81), false).unwrap_err();
        assert_eq!(refused.reason, "OutOfcpu");
        assert_eq!(
            refused.message,
            "Node didn't have enough resource: cpu, requested: 500, used: 600, capacity: 1000"
        );
        assert_eq!(admit(&pod("c", "0", 80), false).unwrap_err().reason, "NodePorts");
        assert_eq!(admit(&pod("x", "9E", 82), false).unwrap_err().reason, "OutOfcpu");
        admit(&pod("d", "500m", 81), true).unwrap();
        admit(&pod("a", "600m", 80), false).unwrap();
        admit(&pod("e", "0", 82), false).unwrap();
        assert_eq!(admit(&pod("f", "0", 83), false).unwrap_err().reason, "OutOfpods");
        ledger.release("a");
        admit(&pod("f", "0", 80), false).unwrap();
    }

    #[test]
    fn a_resize_replaces_the_pods_own_requests() {
        let (ledger, allocatable) =
            (Ledger::default(), [("cpu".to_owned(), Quantity("1".to_owned()))].into());
        ledger.admit(&pod("a", "600m", 80), false, &allocatable).unwrap();
        ledger.resize(&pod("a", "900m", 80), &allocatable).unwrap();
        assert_eq!(ledger.resize(&pod("a", "2", 80), &allocatable).unwrap_err().reason, "OutOfcpu");
        let rejection = ledger.admit(&pod("b", "200m", 81), false, &allocatable).unwrap_err();
        assert!(rejection.message.contains("used: 900"), "{rejection:?}");
    }

    #[test]
    fn sidecars_host_ports_and_unknown_page_sizes_count() {
        let ledger = Ledger::default();
        ledger.admit(&pod("a", "0", 80), false, &[].into()).unwrap();
        for (init, reason) in [
            (json!({"name": "s", "restartPolicy": "Always", "ports": [{"hostPort": 80}]}), "NodePorts"),
            (json!({"name": "i", "resources": {"requests": {"hugepages-4Mi": "4Mi"}}}), "OutOfhugepages-4Mi"),
        ] {
            let pod = json!({"metadata": {"uid": "b"}, "spec": {"containers": [], "initContainers": [init]}});
            let pod = Arc::new(serde_json::from_value(pod).unwrap());
            assert_eq!(ledger.admit(&pod, false, &[].into()).unwrap_err().reason, reason);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn new_pods_wait_until_running_ones_are_counted() {
        let status = serde_json::from_value(json!({"phase": "Running", "startTime": "2026-01-01T00:00:00Z"}));
        let running = Pod { status: status.unwrap(), ..Pod::clone(&pod("a", "1", 80)) };
        let ledger = Ledger { bound: Some(Cache::of([running.clone()])), ..Ledger::default() };
        let restored = || tokio::time::timeout(Duration::from_secs(1), ledger.restored());
        assert!(restored().await.is_err());
        ledger.admit(&Arc::new(running), true, &[].into()).unwrap();
        assert!(restored().await.is_ok());
    }
}
