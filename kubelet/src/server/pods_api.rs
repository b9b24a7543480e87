//! The pods API (KEP-4188): the node's pods with their latest statuses, over gRPC on a socket for root. Upstream:
//! `pkg/kubelet/apis/pods`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::{Cache, Object};
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt};
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use process::Drain;
use proto::pods::pods_server::{Pods, PodsServer};
use proto::pods::{
    EventType, GetPodRequest, GetPodResponse, ListPodsRequest, ListPodsResponse, WatchPodsEvent,
    WatchPodsRequest,
};
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use crate::devices::sockets;
use crate::pods::PodWorkers;
use crate::status::manager::Report;
use crate::status::merge::merge_with_stored;

/// Within the root directory.
const SOCKET: &str = "pods-api/pods-api.sock";
/// The changes of this time are sent together, since each round of a watch looks at all pods.
const BATCH_DELAY: Duration = Duration::from_millis(50);

/// Serves the API until the drain, or logs why it cannot. `source` is the watch of the node's pods.
pub(crate) fn serve(pods: PodWorkers, source: Cache<Pod>, drain: &Drain) {
    let socket = pods.shared().settings.root_dir.join(SOCKET);
    let routes = Routes::new(PodsServer::new(Service { pods, source }));
    if let Err(error) = sockets::serve(&socket, false, routes, drain) {
        tracing::error!(%error, socket = %socket.display(), "cannot serve the pods API");
    }
}

struct Service {
    pods: PodWorkers,
    source: Cache<Pod>,
}

/// The pods by UID.
type Snapshot = BTreeMap<String, Entry>;

struct Entry {
    pod: Arc<Pod>,
    report: Report,
}

impl Service {
    /// Fails until the pods of the API server are known, since a client would take them for deleted.
    fn snapshot(&self) -> Result<Snapshot, Status> {
        match tokio::task::unconstrained(self.source.synced()).now_or_never() {
            Some(()) => Ok(snapshot(&self.pods)),
            None => Err(Status::failed_precondition("Kubelet is initializing")),
        }
    }
}

#[tonic::async_trait]
impl Pods for Service {
    type WatchPodsStream = BoxStream<'static, Result<WatchPodsEvent, Status>>;

    /// A slow client skips versions of a pod, so nothing is queued for it.
    async fn watch_pods(
        &self,
        _: Request<WatchPodsRequest>,
    ) -> Result<Response<Self::WatchPodsStream>, Status> {
        let changed = self.pods.shared().node.pods_changed.subscribe();
        let known = self.snapshot()?;
        let mut initial = events(&Snapshot::new(), &known);
        initial.push(Ok(WatchPodsEvent { r#type: EventType::InitialSyncComplete.into(), pod: Bytes::new() }));

        let later =
            stream::unfold((self.pods.clone(), changed, known), |(pods, mut changed, known)| async move {
                changed.changed().await.ok()?;
                tokio::time::sleep(BATCH_DELAY).await;
                changed.mark_unchanged();
                let current = snapshot(&pods);
                Some((stream::iter(events(&known, &current)), (pods, changed, current)))
            });
        Ok(Response::new(stream::iter(initial).chain(later.flatten()).boxed()))
    }

    async fn list_pods(&self, _: Request<ListPodsRequest>) -> Result<Response<ListPodsResponse>, Status> {
        let pods = self.snapshot()?.values().map(Entry::encode).collect::<Result<_, _>>()?;
        Ok(Response::new(ListPodsResponse { pods }))
    }

    async fn get_pod(&self, request: Request<GetPodRequest>) -> Result<Response<GetPodResponse>, Status> {
        let uid = request.into_inner().pod_uid;
        let entry = self.snapshot()?.remove(&uid);
        let entry = entry.ok_or_else(|| Status::not_found(format!("pod with UID {uid} not found")))?;
        Ok(Response::new(GetPodResponse { pod: entry.encode()? }))
    }
}

fn snapshot(pods: &PodWorkers) -> Snapshot {
    pods.reports().into_iter().map(|(pod, report)| (pod.uid().to_owned(), Entry { pod, report })).collect()
}

/// The events that lead from one snapshot to the next.
fn events(old: &Snapshot, new: &Snapshot) -> Vec<Result<WatchPodsEvent, Status>> {
    let deleted = old.iter().filter(|(uid, _)| !new.contains_key(*uid));
    let deleted = deleted.map(|(_, entry)| (EventType::Deleted, entry.encode_identity()));
    let changed = new.iter().filter_map(|(uid, entry)| match old.get(uid) {
        None => Some((EventType::Added, entry.encode())),
        Some(before) if before.is_same(entry) => None,
        Some(_) => Some((EventType::Modified, entry.encode())),
    });
    deleted.chain(changed).map(|(kind, pod)| Ok(WatchPodsEvent { r#type: kind.into(), pod: pod? })).collect()
}

impl Entry {
    fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.pod, &other.pod)
            && self.report.status == other.report.status
            && self.report.may_run == other.report.may_run
    }

    /// The pod with the status that the kubelet is writing, or has written.
    fn encode(&self) -> Result<Bytes, Status> {
        let status = match &self.report.status {
            Some(generated) => merge_with_stored(&self.pod, generated, self.report.may_run),
            None => unconfirmed(self.pod.status.clone().unwrap_or_default()),
        };
        encode(&Pod {
            metadata: self.pod.metadata.clone(),
            spec: self.pod.spec.clone(),
            status: Some(status),
        })
    }

    fn encode_identity(&self) -> Result<Bytes, Status> {
        let ObjectMeta { name, namespace, uid, .. } = self.pod.metadata.clone();
        encode(&Pod {
            metadata: ObjectMeta { name, namespace, uid, ..ObjectMeta::default() },
            ..Pod::default()
        })
    }
}

/// A stored status, for a pod that the kubelet has not looked at yet and so cannot call ready.
fn unconfirmed(mut status: PodStatus) -> PodStatus {
    status.phase.get_or_insert_with(|| "Pending".to_owned());
    let conditions = status.conditions.iter_mut().flatten();
    for ready in conditions.filter(|condition| condition.type_ == "Ready" && condition.status == "True") {
        ready.status = "False".to_owned();
        ready.reason = Some("ContainersNotReady".to_owned());
        ready.message = Some("Kubelet is initializing pod containers".to_owned());
    }
    status
}

fn encode(pod: &Pod) -> Result<Bytes, Status> {
    let resource = api::resource::find("", "v1", "pods").expect("pods are built in");
    match api::protobuf::transcode(&api::decode::to_vec(pod), "v1", "Pod", &resource.schema) {
        Ok(encoded) => Ok(Bytes::copy_from_slice(encoded.message())),
        Err(error) => Err(Status::internal(format!("failed to marshal pod: {error}"))),
    }
}
