//! Registers the Node and updates its status. Upstream: `syncNodeStatus` in `kubelet_node_status.go`.

pub(crate) mod conditions;
pub(crate) mod lease;
pub(crate) mod source;

mod pod_network;
mod warnings;

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use api::Release;
use client::{Client, Error, Key, Object, PatchKind};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    ContainerImage, DaemonEndpoint, Node, NodeAddress, NodeDaemonEndpoints, NodeFeatures, NodeRuntimeHandler,
    NodeRuntimeHandlerFeatures, NodeStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Value, json};
use tokio::time::Instant;
use tracing::{debug, info, warn};

use self::source::NodeSource;
use crate::cri::Runtime;
use crate::cri::message::{
    ListImagesRequest, RuntimeCondition, RuntimeHandler, StatusRequest, VersionRequest,
};
use crate::node::cloud::PROVIDED_IP;
use crate::node::{NodeState, RuntimeHealth, machine};
use crate::pods::Shared;
use crate::status::merge;

/// How often an unchanged status is written; the Lease is the heartbeat.
const REPORT_FREQUENCY: Duration = Duration::from_secs(300);
/// The poll interval while the runtime or its network is not ready.
const UNHEALTHY_INTERVAL: Duration = Duration::from_millis(250);
/// How long a ready runtime may not respond, as during its restart. Upstream: `maxWaitForContainerRuntime`.
const MAX_RUNTIME_OUTAGE: Duration = Duration::from_secs(30);
const RETRY: Duration = Duration::from_secs(1);
/// The limits on `status.images`.
const MAX_IMAGES: usize = 50;
const MAX_IMAGE_NAMES: usize = 5;
/// Has the attach/detach controller attach volumes to the node.
const ATTACH_ANNOTATION: &str = "volumes.kubernetes.io/controller-managed-attach-detach";
/// What this kubelet implements of the features that a scheduler asks a node for (KEP-5328).
const DECLARED_FEATURES: [&str; 3] = [
    "InPlacePodLevelResourcesVerticalScaling",
    "InPlacePodVerticalScalingInitContainers",
    "RestartAllContainersOnContainerExits",
];

/// Polls the runtime's status, faster while it is not ready, and reports changes. Upstream: `updateRuntimeUp`.
pub(crate) async fn watch_runtime(
    runtime: Arc<dyn Runtime>,
    state: NodeState,
    interval: Duration,
    cni_config: Option<std::path::PathBuf>,
    changed: impl Fn(),
) {
    let mut down_since = None;
    loop {
        let start_time = Instant::now();
        let found = match runtime.status(StatusRequest { verbose: false }).await {
            Ok(response) => {
                let is_back = down_since.take().is_some();
                if is_back {
                    info!("the container runtime responds again");
                    state.update_selinux(runtime.as_ref()).await;
                }
                let has_new_version = refresh_version(runtime.as_ref(), &state).await;
                if state.update_features(&response) || has_new_version || is_back {
                    changed();
                }
                let mut found = health(&response.status.unwrap_or_default().conditions);
                found.network = found.network.or_else(|| pod_network::problem(cni_config.as_ref()?));
                found
            }
            Err(error) => {
                let since = *down_since.get_or_insert_with(|| {
                    warn!(%error, "the container runtime does not respond");
                    start_time
                });
                let mut found = state.health.read().clone();
                if found.runtime.is_some() || since.elapsed() >= MAX_RUNTIME_OUTAGE {
                    found.runtime = Some(format!("container runtime is down: {error}"));
                }
                found
            }
        };
        let healthy = down_since.is_none() && found.runtime.is_none() && found.network.is_none();
        let before = std::mem::replace(&mut *state.health.write(), found.clone());
        if before != found {
            info!(runtime = found.runtime, network = found.network, "the runtime's health has changed");
            changed();
        }
        tokio::time::sleep(if healthy { interval } else { UNHEALTHY_INTERVAL }).await;
    }
}

/// True if the runtime's version has changed. Without a response the last known one stays.
async fn refresh_version(runtime: &dyn Runtime, state: &NodeState) -> bool {
    let Ok(response) = runtime.version(VersionRequest::default()).await else { return false };
    let version = response.runtime_version;
    let has_changed = std::mem::replace(&mut *state.runtime_version.write(), version.clone()) != version;
    if has_changed {
        info!(version, "the runtime's version has changed");
    }
    has_changed
}

fn health(conditions: &[RuntimeCondition]) -> RuntimeHealth {
    let problem = |kind: &str, what: &str| match conditions.iter().find(|condition| condition.r#type == kind)
    {
        Some(condition) if condition.status => None,
        Some(RuntimeCondition { reason, message, .. }) => {
            Some(format!("{what} not ready: {kind}=false reason:{reason} message:{message}"))
        }
        None => Some(format!("{what} not ready: <nil>")),
    };
    RuntimeHealth {
        runtime: problem("RuntimeReady", "container runtime"),
        network: problem("NetworkReady", "container runtime network"),
    }
}

/// The time until the next periodic write. It is random after a change, so that nodes that start or recover together
/// drift apart. Upstream: `calculateDelay`.
fn report_delay(is_after_change: bool) -> Duration {
    if is_after_change { REPORT_FREQUENCY.mul_f64(rand::random_range(0.5..1.0)) } else { REPORT_FREQUENCY }
}

/// Registers the Node and writes its status.
pub(crate) struct NodeStatusUpdater {
    pub(crate) client: Client,
    pub(crate) shared: Arc<Shared>,
    pub(crate) source: NodeSource,
}

impl NodeStatusUpdater {
    /// Registers the Node, then updates its status. Never returns.
    pub(crate) async fn run(self) {
        let mut node = loop {
            match self.register().await {
                Ok(node) => break node,
                Err(error) => warn!(%error, "cannot register the node"),
            }
            tokio::time::sleep(RETRY).await;
        };
        info!(node = node.name(), "registered the node");
        self.shared.events.node_normal(&self.shared.node.name, "Starting", "Starting kubelet.");
        let mut warned = HashSet::new();
        let mut next_report: Option<Instant> = None;
        let mut announced = NodeStatus::default();
        // A write that failed may have been applied, or have been based on a stale copy.
        let mut must_read = false;
        loop {
            for (reason, message) in warnings::current(&self.shared).filter(|one| warned.insert(one.clone()))
            {
                warn!("{message}");
                self.shared.events.node_warning(&self.shared.node.name, reason, message);
            }
            // Compared each time: only the kubelet undoes the node lifecycle controller's unreachable mark.
            let mut is_live = false;
            match self.shared.volumes.watched_node() {
                Some(watched) if !must_read && self.source.trusts(&watched, &node, Instant::now()) => {
                    node = Node::clone(&watched);
                }
                _ => match self.read().await {
                    Ok(live) => (node, is_live, must_read) = (live, true, false),
                    Err(error) => debug!(%error, "cannot read the node"),
                },
            }
            let status = self.status(&node).await;
            let old = node.status.clone().unwrap_or_default();
            for reason in conditions::event_reasons(&announced, &status) {
                let message = format!("Node {} status is now: {reason}", node.name());
                self.shared.events.node_normal(node.name(), &reason, message);
            }
            announced = status.clone();
            let mut delay = self.shared.settings.node_status_update_frequency;
            let is_new = next_report.is_none() || has_changed(&old, &status);
            if is_new || next_report.is_some_and(|due| Instant::now() >= due) {
                match self.write(&node, &old, &status, is_live).await {
                    Ok(newer) => (node, next_report) = (newer, Some(Instant::now() + report_delay(is_new))),
                    Err(error) if error.is_conflict() && !is_live && !must_read => {
                        (must_read, delay) = (true, Duration::ZERO);
                    }
                    Err(error) => {
                        warn!(%error, "cannot update the node's status");
                        (must_read, delay) = (true, RETRY);
                    }
                }
            }
            tokio::select! {
                () = tokio::time::sleep(delay) => {}
                () = self.shared.node.status_changed.notified() => {}
            }
        }
    }

    /// Gets the Node. A deleted one is waited for: registering it again would undo its cordon and change the CIDR
    /// of running pods.
    async fn read(&self) -> Result<Node, Error> {
        let key = Key::new("", self.shared.node.name.as_str());
        loop {
            if let Some(node) = self.client.api::<Node>().get(&key).await? {
                return Ok(node);
            }
            warn!("the node was deleted, or lost in a restore: restart the kubelet to register it again");
            tokio::time::sleep(self.shared.settings.node_status_update_frequency).await;
        }
    }

    /// Patches the status. Unless the Node was just read, the patch applies only to that very version.
    async fn write(
        &self,
        node: &Node,
        old: &NodeStatus,
        new: &NodeStatus,
        is_live: bool,
    ) -> Result<Node, Error> {
        let in_user_namespace = Release::V1_37.is_reached().then(machine::is_in_user_namespace);
        let Some(mut patch) = status_patch(node.uid(), old, new, in_user_namespace) else {
            return Ok(node.clone());
        };
        if !is_live {
            patch["metadata"]["resourceVersion"] = json!(node.metadata.resource_version);
        }
        self.client.api::<Node>().patch_status(&node.key(), PatchKind::Strategic, &patch).await
    }

    /// Creates the Node, or patches the kubelet's labels and annotations into an existing one.
    async fn register(&self) -> Result<Node, Error> {
        let nodes = self.client.api::<Node>();
        let key = Key::new("", self.shared.node.name.as_str());
        let labels = self.labels();
        let settings = &self.shared.settings;
        let provided = settings.cloud.provided_ip(&settings.node_ip);
        if let Some(node) = nodes.get(&key).await? {
            let missing = labels.iter().any(|(name, value)| {
                node.metadata.labels.as_ref().and_then(|own| own.get(name)) != Some(value)
            });
            let annotation = |name: &str| node.metadata.annotations.as_ref()?.get(name);
            return if missing
                || annotation(ATTACH_ANNOTATION).is_none()
                || annotation(PROVIDED_IP) != provided.as_ref()
            {
                let annotations = json!({ATTACH_ANNOTATION: "true", PROVIDED_IP: provided});
                let patch = json!({"metadata": {"labels": labels, "annotations": annotations}});
                nodes.patch(&key, PatchKind::Merge, &patch).await
            } else {
                Ok(node)
            };
        }
        let mut annotations = BTreeMap::from([(ATTACH_ANNOTATION.to_owned(), "true".to_owned())]);
        annotations.extend(provided.map(|addresses| (PROVIDED_IP.to_owned(), addresses)));
        let mut node = Node {
            metadata: ObjectMeta {
                name: Some(self.shared.node.name.clone()),
                labels: Some(labels),
                annotations: Some(annotations),
                ..ObjectMeta::default()
            },
            spec: Some(settings.cloud.spec(&settings.register_with_taints)),
            status: None,
        };
        node.status = Some(self.status(&node).await);
        match nodes.create(&node).await {
            Err(error) if error.is_already_exists() => nodes
                .get(&key)
                .await?
                .ok_or_else(|| Error::Unreachable("the Node was deleted during its registration".into())),
            created => created,
        }
    }

    fn labels(&self) -> BTreeMap<String, String> {
        let info = machine::info("", "");
        let own = [
            ("beta.kubernetes.io/arch", info.architecture.clone()),
            ("beta.kubernetes.io/os", info.operating_system.clone()),
            ("kubernetes.io/arch", info.architecture),
            ("kubernetes.io/hostname", self.shared.node.name.clone()),
            ("kubernetes.io/os", info.operating_system),
        ];
        own.into_iter()
            .map(|(name, value)| (name.to_owned(), value))
            .chain(self.shared.settings.labels())
            .collect()
    }

    async fn status(&self, node: &Node) -> NodeStatus {
        let old = node.status.clone().unwrap_or_default();
        let addresses = self.shared.node.addresses.iter().map(|address| ("InternalIP", address));
        let addresses = addresses.chain([("Hostname", &self.shared.node.name)]);
        let addresses =
            addresses.map(|(kind, address)| NodeAddress { type_: kind.to_owned(), address: address.clone() });
        let (settings, images) = (&self.shared.settings, self.images().await);
        let (pressure, support) = (self.shared.node.pressure.get(), self.shared.node.support.read().clone());
        let before = old.conditions.clone().unwrap_or_default();
        let health = self.shared.node.health.read().clone();
        let is_shutting_down = self.shared.node.shutdown.is_in_progress();
        let (now, sandbox_error) = (Timestamp::now(), self.shared.node.sandboxes.persistent_error());
        let own = conditions::generate(&health, is_shutting_down, pressure, &before, now);
        let handlers: Vec<_> = support.handlers.into_iter().map(handler).collect();
        let mut capacity = old.capacity.clone().unwrap_or_default();
        // Local storage may have been turned off since.
        capacity.remove("ephemeral-storage");
        // The kubelet's own amounts replace the stored ones; those that others have added stay.
        let overlaid = |own: &BTreeMap<_, _>| capacity.clone().into_iter().chain(own.clone()).collect();
        let mut status = NodeStatus {
            addresses: settings.cloud.addresses(&old, &settings.node_ip, addresses.collect()),
            conditions: Some(conditions::merge(before, own, sandbox_error, now)),
            capacity: Some(overlaid(&self.shared.node.capacity)),
            // Extended resources are advertised in the capacity, and none of them is reserved.
            allocatable: Some(overlaid(&self.shared.node.allocatable)),
            daemon_endpoints: Some(NodeDaemonEndpoints {
                kubelet_endpoint: Some(DaemonEndpoint { port: i32::from(self.shared.settings.port) }),
            }),
            // The server stores no empty list, so one would always look like a change.
            images: images.or(old.images.clone()).filter(|images| !images.is_empty()),
            node_info: Some(machine::info(
                &self.shared.node.runtime,
                &self.shared.node.runtime_version.read(),
            )),
            runtime_handlers: (!handlers.is_empty()).then_some(handlers),
            features: support.features.map(|features| NodeFeatures {
                supplemental_groups_policy: Some(features.supplemental_groups_policy),
            }),
            declared_features: Some(DECLARED_FEATURES.map(str::to_owned).into()),
            ..old
        };
        self.shared.volumes.advertise(&mut status);
        self.shared.devices.advertise(&mut status);
        status
    }

    async fn images(&self) -> Option<Vec<ContainerImage>> {
        let mut images = self.shared.runtime.list_images(ListImagesRequest::default()).await.ok()?.images;
        images.sort_by(|one, other| other.size.cmp(&one.size).then_with(|| one.id.cmp(&other.id)));
        let images = images.into_iter().take(MAX_IMAGES).map(|image| {
            let names =
                Vec::from_iter(image.repo_digests.into_iter().chain(image.repo_tags).take(MAX_IMAGE_NAMES));
            ContainerImage {
                names: (!names.is_empty()).then_some(names),
                size_bytes: i64::try_from(image.size).ok(),
            }
        });
        Some(images.collect())
    }
}

fn handler(handler: RuntimeHandler) -> NodeRuntimeHandler {
    let features = handler.features.map(|features| NodeRuntimeHandlerFeatures {
        recursive_read_only_mounts: Some(features.recursive_read_only_mounts),
        user_namespaces: Some(features.user_namespaces),
    });
    NodeRuntimeHandler { name: Some(handler.name), features }
}

/// The patch of a Node's status. The typed Node lacks `runningInUserNamespace`, so the field is part of every write,
/// and never the reason for one.
fn status_patch(
    uid: &str,
    old: &NodeStatus,
    new: &NodeStatus,
    in_user_namespace: Option<bool>,
) -> Option<Value> {
    let patch = merge::patch(uid, old, new);
    let Some(in_user_namespace) = in_user_namespace else { return patch };

    // The first write after the registration may have no other change.
    let mut patch = patch.unwrap_or_else(|| json!({"metadata": {"uid": uid}}));
    patch["status"]["nodeInfo"]["runningInUserNamespace"] = in_user_namespace.into();
    Some(patch)
}

/// Whether the statuses differ in anything but heartbeat times.
fn has_changed(old: &NodeStatus, new: &NodeStatus) -> bool {
    let timeless = |status: &NodeStatus| {
        let mut status = status.clone();
        status.conditions.iter_mut().flatten().for_each(|condition| condition.last_heartbeat_time = None);
        status
    };
    timeless(old) != timeless(new)
}

#[cfg(test)]
mod tests {
    use tokio::sync::Notify;

    use super::*;
    use crate::cri::CriFuture;
    use crate::cri::message::{StatusResponse, VersionResponse};

    #[test]
    fn only_the_first_report_after_a_change_is_jittered() {
        let delays = [true; 20].map(report_delay);
        assert!(delays.iter().all(|delay| (150..=300).contains(&delay.as_secs())));
        assert!(delays.iter().any(|delay| *delay != delays[0]));
        assert_eq!(report_delay(false).as_secs(), 300);
    }

    #[test]
    fn a_status_patch_adds_the_user_namespace_and_keeps_unknown_fields() {
        let status = |version, ready| {
            json!({"later": 1, "nodeInfo": {"kubeletVersion": version, "later": 2},
                "conditions": [{"type": "Ready", "status": ready, "later": 3}]})
        };
        let [old, mut new] = [status("v1", "False"), status("v2", "True")];
        let typed = |status: &Value| serde_json::from_value::<NodeStatus>(status.clone()).unwrap();
        assert_eq!(status_patch("u", &typed(&old), &typed(&old), None), None);
        assert!(status_patch("u", &typed(&old), &typed(&old), Some(false)).is_some());

        let patch = status_patch("u", &typed(&old), &typed(&new), Some(false)).unwrap();
        let schema = &api::resource::find("", "v1", "nodes").unwrap().schema;
        let stored = api::patch::strategic(&json!({"metadata": {}, "status": old}), &patch, schema).unwrap();
        assert!(!has_changed(&typed(&stored["status"]), &typed(&new)));
        new["nodeInfo"]["runningInUserNamespace"] = false.into();
        assert_eq!(stored["status"], new);
    }

    struct Upgraded;

    impl Runtime for Upgraded {
        fn version(&self, _: VersionRequest) -> CriFuture<'_, VersionResponse> {
            Box::pin(async { Ok(VersionResponse { runtime_version: "2.1.9".into(), ..Default::default() }) })
        }

        fn status(&self, _: StatusRequest) -> CriFuture<'_, StatusResponse> {
            Box::pin(async { Ok(StatusResponse::default()) })
        }
    }

    #[tokio::test]
    async fn a_runtime_upgrade_is_noticed_without_a_restart() {
        let state = NodeState::healthy("n1", "10.0.0.9");
        *state.runtime_version.write() = "1.6.20".to_owned();
        let status_changed = Notify::new();
        tokio::select! {
            () = watch_runtime(Arc::new(Upgraded), state.clone(), REPORT_FREQUENCY, None, || status_changed.notify_one()) => {}
            () = status_changed.notified() => {}
        }
        assert_eq!(*state.runtime_version.read(), "2.1.9");
        assert!(!refresh_version(&Upgraded, &state).await, "the same version is no change");
        assert!(!refresh_version(&crate::cri::tests::fake::FakeRuntime::default(), &state).await);
        assert_eq!(*state.runtime_version.read(), "2.1.9", "a failed call keeps the version");
    }

    #[test]
    fn the_networks_problem_reads_as_upstreams() {
        let condition = |kind: &str, status, reason: &str, message: &str| RuntimeCondition {
            r#type: kind.to_owned(),
            status,
            reason: reason.to_owned(),
            message: message.to_owned(),
        };
        let message = "Network plugin returns error: cni plugin not initialized";
        let found = health(&[
            condition("RuntimeReady", true, "", ""),
            condition("NetworkReady", false, "NetworkPluginNotReady", message),
        ]);
        assert_eq!(found.runtime, None);
        let expected = format!(
            "container runtime network not ready: NetworkReady=false reason:NetworkPluginNotReady message:{message}"
        );
        assert_eq!(found.network, Some(expected));
    }

    /// A ready runtime that does not respond while its flag is set.
    #[derive(Default)]
    struct Restarting(parking_lot::Mutex<bool>);

    impl Runtime for Restarting {
        fn status(&self, _: StatusRequest) -> CriFuture<'_, StatusResponse> {
            let ready =
                |kind: &str| RuntimeCondition { r#type: kind.to_owned(), status: true, ..Default::default() };
            let status = Some(crate::cri::message::RuntimeStatus {
                conditions: ["RuntimeReady", "NetworkReady"].map(ready).into(),
            });
            let response = if *self.0.lock() {
                Err(tonic::Status::unavailable("refused").into())
            } else {
                Ok(StatusResponse { status, ..Default::default() })
            };
            Box::pin(async { response })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_node_stays_ready_through_30_seconds_without_its_runtime() {
        let (runtime, state) = (Arc::new(Restarting::default()), NodeState::healthy("n1", "10.0.0.9"));
        tokio::spawn(watch_runtime(runtime.clone(), state.clone(), Duration::from_secs(1), None, || {}));
        let down = Some("container runtime is down: refused");
        for (is_down, seconds, expected) in
            [(true, 28, None), (false, 2, None), (true, 28, None), (true, 4, down), (false, 1, None)]
        {
            *runtime.0.lock() = is_down;
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            assert_eq!(state.health.read().runtime.as_deref(), expected, "down: {is_down}, for {seconds} s");
        }
    }
}
