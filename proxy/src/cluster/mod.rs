//! The informer caches of Services, EndpointSlices, Nodes, Pods and NetworkPolicies, and the changes since the last
//! sync. The counterpart of kube-proxy's ServiceChangeTracker and EndpointsChangeTracker.

mod batch;
mod index;
mod nodes;
mod slice;
mod trim;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use client::{Cache, Cached, Change, Client, Informer, Key, ListOptions, Object, Target};
use futures_util::FutureExt;
use ipnet::IpNet;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Node, Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{NetworkPolicy, ServiceCIDR};
use parking_lot::{Mutex, RwLock};
use process::Drain;
use tokio::net::lookup_host;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tracing::warn;

pub(crate) use self::batch::{Batch, ServiceSnapshot};
use self::index::Index;
pub(crate) use self::slice::{CachedEndpoint, CachedSlice};
pub(crate) use self::trim::IMPORT_NAME;
use crate::policy::{Observed, PeerPod};
use crate::services::cluster_addresses;

/// The message of a health check that waits for the first lists.
pub(crate) const NOT_SYNCED: &str =
    "the proxy has not yet listed Services, EndpointSlices and Nodes; check that it reaches the API server";

/// The most trigger times kept for one sync.
const MAX_TRIGGER_TIMES: usize = 1_000;
/// The timeout of a request that probes the API server.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval between DNS lookups of `--control-plane-endpoint`.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(60);

/// The ConfigMap in kube-system that lists the nodes' WireGuard keys and addresses.
const WIREGUARD_PEERS: &str = "windlass-wireguard";

/// The changes since the last sync.
#[derive(Debug, Default)]
pub struct Pending {
    /// Services that changed, or whose endpoints did.
    pub services: BTreeSet<Key>,
    /// Pods of this node that changed.
    pub pods: BTreeSet<Key>,
    /// Some node changed.
    pub nodes: bool,
    /// A NetworkPolicy changed, or a pod or namespace that one may select.
    pub policies: bool,
    /// The number of Service events.
    pub service_changes: u64,
    /// The number of EndpointSlice events.
    pub endpoint_changes: u64,
    /// The trigger times of the endpoint changes that have one.
    pub causes: Vec<Timestamp>,
    /// When the oldest of these changes arrived.
    pub since: Option<Instant>,
}

impl Pending {
    /// Whether nothing has changed.
    pub fn is_empty(&self) -> bool {
        self.since.is_none()
    }
}

#[derive(Debug, Default)]
struct Shared {
    index: RwLock<Index>,
    pending: Mutex<Pending>,
    wake: Notify,
    /// The addresses of `--control-plane-endpoint`.
    endpoint: Mutex<BTreeSet<SocketAddr>>,
}

/// All pods and namespaces. They are watched only once a NetworkPolicy exists.
type Peers = (Cache<PeerPod>, Cache<Namespace>);

/// The caches of everything that the proxy reads. Objects keep only the fields that rules and DNS need. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Cluster {
    /// All Services.
    pub services: Cache<Service>,
    /// All Nodes.
    pub nodes: Cache<Node>,
    /// The pods of this node.
    pub pods: Cache<Pod>,
    slices: Cache<CachedSlice>,
    /// The counterpart of kube-proxy's `EndpointSliceCache`.
    slices_by_service: client::Index<CachedSlice>,
    service_cidrs: Cache<ServiceCIDR>,
    wireguard_peers: Cache<ConfigMap>,
    policies: Cache<NetworkPolicy>,
    peers: Arc<OnceLock<Peers>>,
    /// The name of this node.
    node: String,
    /// For starting the `peers` watches on demand; `None` in tests.
    source: Option<(Client, Drain)>,
    shared: Arc<Shared>,
}

impl Cluster {
    /// Watches what Services and DNS need, until the drain. It has no pods and no policies.
    pub(crate) fn watch_services(client: &Client, node: &str, drain: &Drain) -> Self {
        let shared = Arc::new(Shared::default());
        let [a, b, c] = [(); 3].map(|()| shared.clone());
        let slices = Informer::new(client).on_change(move |change| b.slice_changed(change));
        let slices = slices.trimmed(CachedSlice::trim).start(drain);
        Self {
            services: trim::informer(client, trim::service)
                .on_change(move |change| a.service_changed(change))
                .start(drain),
            slices_by_service: by_service(&slices),
            slices,
            nodes: trim::informer(client, trim::node)
                .on_change(nodes::event_handler(node, move || c.mark_nodes(), drain))
                .start(drain),
            node: node.to_owned(),
            source: Some((client.clone(), drain.clone())),
            shared,
            ..Self::of(vec![], vec![], vec![], vec![])
        }
    }

    /// Watches everything that the proxy needs, until the drain.
    pub fn watch(client: &Client, node: &str, drain: &Drain) -> Self {
        let mut cluster = Self::watch_services(client, node, drain);
        let [a, b, c] = [(); 3].map(|()| cluster.shared.clone());
        cluster.service_cidrs = Informer::new(client).on_change(move |_| c.mark_nodes()).start(drain);
        cluster.policies = trim::informer(client, |_| ()).on_change(move |_| a.mark_policies()).start(drain);
        cluster.pods = trim::informer(client, |_| ())
            .preferring(peer_pods())
            .fields(&format!("spec.nodeName={node}"))
            .on_change(move |change: &Change<Pod>| {
                b.mark(|pending| _ = pending.pods.insert(change.object().key()));
            })
            .start(drain);
        let caches = cluster.clone();
        drain.spawn_until_drain("initial-policy-sync", async move {
            // Empty lists produce no change event.
            caches.pods.synced().await;
            caches.policies.synced().await;
            caches.recheck_policies();
        });
        cluster
    }

    /// Also watches the WireGuard peer list, for which [`Self::synced`] then waits.
    pub(crate) fn watch_wireguard_peers(self, client: &Client, drain: &Drain) -> Self {
        let (shared, name) = (self.shared.clone(), format!("metadata.name={WIREGUARD_PEERS}"));
        let informer = Informer::new(client).in_namespace("kube-system").fields(&name);
        Self { wireguard_peers: informer.on_change(move |_| shared.mark_nodes()).start(drain), ..self }
    }

    /// Adds a fixed WireGuard peer list, for tests.
    pub fn with_wireguard_peers(self, list: ConfigMap) -> Self {
        Self { wireguard_peers: Cache::of([list]), ..self }
    }

    /// The data of the WireGuard peer list.
    pub(crate) fn wireguard_peers(&self) -> BTreeMap<String, String> {
        self.wireguard_peers.list().first().and_then(|list| list.data.clone()).unwrap_or_default()
    }

    /// A cluster with fixed contents.
    pub fn of(
        mut services: Vec<Service>,
        slices: Vec<EndpointSlice>,
        mut nodes: Vec<Node>,
        pods: Vec<Pod>,
    ) -> Self {
        let mut slices: Vec<_> = slices.into_iter().map(CachedSlice::of).collect();
        services.iter_mut().for_each(trim::service);
        slices.iter_mut().for_each(CachedSlice::trim);
        nodes.iter_mut().for_each(trim::node);

        let (services, slices) = (Cache::of(services), Cache::of(slices));
        let shared = Shared::default();
        for service in services.list() {
            shared.service_changed(&Change { old: None, new: Some(service) });
        }
        for slice in slices.list() {
            shared.slice_changed(&Change { old: None, new: Some(slice) });
        }
        shared.mark(|pending| {
            pending.nodes = true;
            pending.pods.extend(pods.iter().map(Object::key));
        });
        Self {
            services,
            slices_by_service: by_service(&slices),
            slices,
            nodes: Cache::of(nodes),
            pods: Cache::of(pods),
            service_cidrs: Cache::of([]),
            wireguard_peers: Cache::of([]),
            policies: Cache::of([]),
            peers: Arc::default(),
            node: String::new(),
            source: None,
            shared: Arc::new(shared),
        }
    }

    /// Adds fixed policies, and the pods and namespaces that they select from, for tests.
    pub fn with_policies(
        mut self,
        policies: Vec<NetworkPolicy>,
        pods: Vec<PeerPod>,
        namespaces: Vec<Namespace>,
    ) -> Self {
        self.policies = Cache::of(policies);
        self.peers = Arc::new(OnceLock::from((Cache::of(pods), Cache::of(namespaces))));
        self.shared.mark_policies();
        self
    }

    /// Waits until the caches of Services, EndpointSlices and Nodes have synced.
    pub async fn synced(&self) {
        self.services.synced().await;
        self.slices.synced().await;
        self.nodes.synced().await;
        self.wireguard_peers.synced().await;
    }

    /// Whether the API server responds right now.
    pub(crate) async fn is_reachable(&self) -> bool {
        let Some((client, _)) = &self.source else { return true };
        let (nodes, own) = (client.api::<Node>(), Key::new("", &self.node));
        timeout(PROBE_TIMEOUT, nodes.get(&own)).await.is_ok_and(|response| response.is_ok())
    }

    /// Whether the cache of this node's pods has synced.
    pub(crate) fn pods_known(&self) -> bool {
        is_synced(&self.pods)
    }

    pub(crate) fn recheck_policies(&self) {
        self.shared.mark_policies();
    }

    /// Whether this node may not list policies, as with kube-proxy's permissions alone.
    pub(crate) async fn policies_forbidden(&self) -> bool {
        let Some((client, _)) = &self.source else { return false };
        let (policies, options) =
            (client.api::<NetworkPolicy>(), ListOptions { limit: 1, ..Default::default() });
        matches!(timeout(PROBE_TIMEOUT, policies.list("", &options)).await, Ok(Err(error)) if error.code() == Some(403))
    }

    /// The inputs of the policy table; `None` until their caches have synced.
    pub(crate) fn policies(&self) -> Option<Observed> {
        let policies = synced_list(&self.policies)?;
        if policies.is_empty() {
            return Some(Observed::default());
        }
        let (pods, namespaces) = match &self.source {
            Some((client, drain)) => self.peers.get_or_init(|| self.watch_peers(client, drain)),
            None => self.peers.get()?,
        };
        Some(Observed { policies, namespaces: synced_list(namespaces)?, pods: synced_list(pods)? })
    }

    fn watch_peers(&self, client: &Client, drain: &Drain) -> Peers {
        let (a, b, shared) = (self.shared.clone(), self.shared.clone(), self.shared.clone());
        let pods =
            Informer::new(client).preferring(peer_pods()).on_change(move |change: &Change<PeerPod>| {
                // Most pod updates concern only container statuses.
                if !matches!((&change.old, &change.new), (Some(old), Some(new)) if old.is_equivalent(new)) {
                    a.mark_policies();
                }
            });
        let namespaces = trim::informer(client, |_| ()).on_change(move |_| b.mark_policies());
        let peers = (pods.start(drain), namespaces.start(drain));
        let (pods, namespaces) = peers.clone();
        drain.spawn_until_drain("policy-peers", async move {
            pods.synced().await;
            namespaces.synced().await;
            shared.mark_policies();
        });
        peers
    }

    /// Waits for a change.
    pub async fn changed(&self) {
        while self.shared.pending.lock().is_empty() {
            self.shared.wake.notified().await;
        }
    }

    /// Takes the changes since the last call.
    pub fn take_pending(&self) -> Pending {
        std::mem::take(&mut *self.shared.pending.lock())
    }

    /// Requeues changes that could not be applied, so that the next sync takes them again.
    pub(crate) fn requeue(&self, unapplied: Pending) {
        self.shared.mark(|pending| {
            pending.services.extend(unapplied.services);
            pending.pods.extend(unapplied.pods);
            pending.nodes |= unapplied.nodes;
            pending.policies |= unapplied.policies;
            pending.service_changes += unapplied.service_changes;
            pending.endpoint_changes += unapplied.endpoint_changes;
            pending.causes.extend(unapplied.causes);
            pending.causes.truncate(MAX_TRIGGER_TIMES);
            pending.since = unapplied.since.or(pending.since);
        });
    }

    /// A Service's EndpointSlices, of both families, in the order of their names.
    pub fn slices_of(&self, service: &Key) -> Vec<Arc<EndpointSlice>> {
        self.cached_slices_of(service).iter().map(|slice| slice.to_api()).collect()
    }

    /// A Service's EndpointSlices in the order of their names, without copying them.
    pub(crate) fn cached_slices_of(&self, service: &Key) -> Vec<Arc<CachedSlice>> {
        self.slices_by_service.get(&service.to_string())
    }

    /// A number that grows with each change of a Service or an EndpointSlice.
    pub(crate) fn generation(&self) -> u64 {
        self.shared.index.read().generation
    }

    /// The Services that have `address` as a cluster IP or as an endpoint.
    pub fn services_at(&self, address: IpAddr) -> Vec<Key> {
        self.shared.index.read().services_at(address)
    }

    /// Keeps the addresses of the control-plane endpoint, `HOST:PORT`, current until it is dropped.
    pub(crate) async fn resolve_endpoint(self, endpoint: String) {
        loop {
            match lookup_host(&endpoint).await {
                Ok(found) => {
                    let found: BTreeSet<_> = found.collect();
                    if std::mem::replace(&mut *self.shared.endpoint.lock(), found.clone()) != found {
                        self.shared.mark_nodes();
                    }
                }
                Err(error) => warn!(endpoint, %error, "cannot resolve --control-plane-endpoint"),
            }
            sleep(LOOKUP_INTERVAL).await;
        }
    }

    /// The API servers and the control-plane endpoint.
    pub(crate) fn api_servers(&self) -> BTreeSet<SocketAddr> {
        let mut all = self.shared.endpoint.lock().clone();
        for slice in self.cached_slices_of(&api_service()) {
            let port = slice.ports.iter().find_map(|port| u16::try_from(port.port?).ok());
            all.extend(slice.addresses().filter_map(|address| Some(SocketAddr::new(address, port?))));
        }
        all
    }

    /// The ranges of the ServiceCIDRs; none where they cannot be listed.
    pub(crate) fn service_ranges(&self) -> Vec<IpNet> {
        let all = self.service_cidrs.list();
        let texts = all.iter().filter_map(|cidr| cidr.spec.as_ref()?.cidrs.as_ref()).flatten();
        texts.filter_map(|text| text.parse().ok()).collect()
    }
}

/// The Service whose endpoints are the API servers.
pub(crate) fn api_service() -> Key {
    Key::new("default", "kubernetes")
}

/// The API server's reduced view of Pods, which needs no permission to read whole ones.
fn peer_pods() -> Target {
    let (group, version, resource) = ("networking.windlass.dev".into(), "v1".into(), "peerpods".into());
    Target { group, version, resource, ..Target::default() }
}

fn is_synced<K: Cached>(cache: &Cache<K>) -> bool {
    // A task that has used up its cooperative budget would find a synced cache pending, and drop the change it took.
    tokio::task::unconstrained(cache.synced()).now_or_never().is_some()
}

fn synced_list<K: Cached>(cache: &Cache<K>) -> Option<Vec<Arc<K>>> {
    is_synced(cache).then(|| cache.list())
}

fn by_service(slices: &Cache<CachedSlice>) -> client::Index<CachedSlice> {
    slices.index_many(|slice| Vec::from_iter(slice.service().map(ToString::to_string)))
}

/// The trigger time of this change. Those in the initial list are old, and would distort the latency metric.
fn trigger_time(change: &Change<CachedSlice>) -> Option<Timestamp> {
    let old = change.old.as_ref()?.trigger_time;
    change.new.as_ref()?.trigger_time.filter(|new| old != Some(*new))
}

impl Shared {
    fn mark(&self, update: impl FnOnce(&mut Pending)) {
        let mut pending = self.pending.lock();
        update(&mut pending);
        pending.since.get_or_insert_with(Instant::now);
        drop(pending);
        self.wake.notify_one();
    }

    fn mark_nodes(&self) {
        self.mark(|pending| pending.nodes = true);
    }

    fn mark_policies(&self) {
        self.mark(|pending| pending.policies = true);
    }

    fn service_changed(&self, change: &Change<Service>) {
        let key = Arc::new(change.object().key());
        let mut index = self.index.write();
        index.generation += 1;
        for spec in change.old.iter().flat_map(|service| &service.spec) {
            cluster_addresses(spec).for_each(|address| index.remove_address(address, &key));
        }
        for spec in change.new.iter().flat_map(|service| &service.spec) {
            cluster_addresses(spec).for_each(|address| index.insert_address(address, &key));
        }
        drop(index);
        self.mark(|pending| {
            pending.service_changes += 1;
            pending.services.insert(Arc::unwrap_or_clone(key));
        });
    }

    fn slice_changed(&self, change: &Change<CachedSlice>) {
        let mut index = self.index.write();
        index.generation += 1;
        let mut touched = BTreeSet::new();
        // An update may move the slice to another service.
        for old in change.old.iter() {
            let Some(service) = old.service() else { continue };
            old.addresses().for_each(|address| index.remove_address(address, service));
            touched.insert(Key::clone(service));
        }
        for new in change.new.iter() {
            let Some(service) = new.service() else { continue };
            new.addresses().for_each(|address| index.insert_address(address, service));
            touched.insert(Key::clone(service));
        }
        drop(index);
        if !touched.is_empty() {
            self.mark(|pending| {
                pending.endpoint_changes += 1;
                pending.services.extend(touched);
                pending
                    .causes
                    .extend(trigger_time(change).filter(|_| pending.causes.len() < MAX_TRIGGER_TIMES));
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::{StatusCode, Uri};
    use axum::routing::get;
    use serde_json::{Value, from_value, json};

    const EMPTY: &str = r#"{"metadata": {}, "items": []}"#;

    async fn client_of(routes: axum::Router) -> Client {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(axum::serve(listener, routes).into_future());
        let config = client::Config { server, protocol: client::Protocol::Rest, ..Default::default() };
        Client::new(&config).unwrap()
    }

    /// An object that decodes as any kind, with metadata that the proxy does not read.
    fn object() -> Value {
        json!({"addressType": "IPv4", "metadata": {
            "namespace": "a", "name": "web", "resourceVersion": "1", "labels": {"kubernetes.io/service-name": "web"},
            "annotations": {"note": "unread"}, "managedFields": [{"manager": "kubectl"}],
        }})
    }

    fn objects<K: serde::de::DeserializeOwned>() -> Vec<K> {
        vec![from_value(object()).unwrap()]
    }

    #[tokio::test]
    async fn objects_lose_the_fields_that_the_proxy_does_not_read() {
        let list = |uri: Uri| async move {
            if uri.query().is_some_and(|query| query.contains("watch=")) {
                std::future::pending::<()>().await;
            }
            let (api_version, kind) = match uri.path().rsplit('/').next().unwrap() {
                "services" => ("v1", "ServiceList"),
                "nodes" => ("v1", "NodeList"),
                "pods" | "peerpods" => ("v1", "PodList"),
                "endpointslices" => ("discovery.k8s.io/v1", "EndpointSliceList"),
                _ => std::future::pending().await,
            };
            json!({"apiVersion": api_version, "kind": kind, "metadata": {"resourceVersion": "1"}, "items": [object()]})
                .to_string()
        };
        let (client, drain) = (client_of(axum::Router::new().fallback(list)).await, Drain::new());
        for cluster in
            [Cluster::of(objects(), objects(), objects(), vec![]), Cluster::watch(&client, "", &drain)]
        {
            cluster.synced().await;
            cluster.pods.synced().await;
            assert_ne!(*cluster.services.list()[0], objects::<Service>()[0]);
            assert_ne!(*cluster.nodes.list()[0], objects::<Node>()[0]);
            assert_ne!(*cluster.slices_of(&Key::new("a", "web"))[0], objects::<EndpointSlice>()[0]);
            assert!(cluster.pods.list().iter().all(|pod| pod.metadata.managed_fields.is_none()));
        }
    }

    #[tokio::test]
    async fn a_task_that_never_yields_still_finds_the_caches_synced() {
        let cluster = Cluster::of(vec![], vec![], vec![], vec![]).with_policies(objects(), vec![], vec![]);
        for read in 0..1000 {
            assert!(cluster.pods_known() && cluster.policies().is_some(), "read {read}");
        }
    }

    #[tokio::test]
    async fn policies_are_forbidden_only_if_they_cannot_be_listed() {
        for status in [StatusCode::OK, StatusCode::FORBIDDEN] {
            let list = get(move || async move { (status, if status.is_success() { EMPTY } else { "" }) });
            let routes = axum::Router::new()
                .route("/apis/networking.k8s.io/v1/networkpolicies", list)
                .fallback(|| async { StatusCode::FORBIDDEN });
            let mut cluster = Cluster::of(vec![], vec![], vec![], vec![]);
            cluster.source = Some((client_of(routes).await, Drain::new()));
            assert_eq!(cluster.policies_forbidden().await, status == StatusCode::FORBIDDEN);
        }
    }
}
