//! One informer and cache per kind, shared by all controllers. Upstream: `SharedInformerFactory`.

use std::sync::Arc;
use std::time::Duration;

use client::{Cache, Client, Index, Informer, Key, ListOptions, Object, Target};
use futures_util::future::BoxFuture;
use k8s_openapi::api::admissionregistration::v1::ValidatingAdmissionPolicy;
use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{
    ConfigMap, Endpoints, Namespace, Node, ObjectReference, PersistentVolume, PersistentVolumeClaim,
    ReplicationController, ResourceQuota, Service, ServiceAccount,
};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::ServiceCIDR;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::rbac::v1::ClusterRole;
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceClaimTemplate, ResourceSlice};
use k8s_openapi::api::storage::v1::{CSIDriver, StorageClass, VolumeAttachment, VolumeAttributesClass};
use process::Drain;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::warn;

use crate::object_meta::CachedObject;
use crate::pods::{self, Pod};
use crate::selection::{self, by_label, by_selector, orphans_by_label};

/// How long to wait for a kind's first list before checking whether the server has the kind at all.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// A kind whose shared informer has no namespace or field filter.
pub(crate) trait Shared: CachedObject {
    fn cache(caches: &Caches) -> &Cache<Self>;
    fn shared_informer(informers: &mut Informers) -> &mut Informer<Self>;
}

macro_rules! shared {
    ($field:ident: $kind:ty, $narrow:ident) => {};
    ($field:ident: $kind:ty) => {
        impl Shared for $kind {
            fn cache(caches: &Caches) -> &Cache<Self> {
                &caches.$field
            }

            fn shared_informer(informers: &mut Informers) -> &mut Informer<Self> {
                &mut informers.$field
            }
        }
    };
    (
        informers { $($field:ident: $kind:ty $(, $narrow:ident($by:literal))*;)* }
        indexes { $($index:ident: $of_kind:ty = $of:ident.$how:ident($what:expr);)* }
    ) => {
        $(shared!($field: $kind $(, $narrow)*);)*

        /// The shared informers before they start, while event handlers can be added.
        pub(crate) struct Informers { $(pub(crate) $field: Informer<$kind>,)* }

        /// The shared informers' caches and indexes.
        pub(crate) struct Caches {
            $(pub(crate) $field: Cache<$kind>,)*
            $(pub(crate) $index: Index<$of_kind>,)*
        }

        impl Informers {
            pub(crate) fn new(client: &Client) -> Self {
                Self { $($field: <$kind as CachedObject>::informer(client)$(.$narrow($by))*,)* }
            }

            pub(crate) fn caches(&self) -> Caches {
                Caches { $($field: self.$field.cache(),)* $($index: self.$of.cache().$how($what),)* }
            }

            /// Calls the visitor for every informer that has no namespace or field filter.
            pub(crate) fn visit(&mut self, visitor: &impl Visitor) {
                $(
                    let narrowed: &[&str] = &[$(stringify!($narrow)),*];
                    if narrowed.is_empty() {
                        visitor.visit(&mut self.$field);
                    }
                )*
            }

            pub(crate) fn start(self, drain: &Drain) {
                $(self.$field.start(drain);)*
            }
        }

        impl Caches {
            /// Whether the object, or one that it controls, cannot be decoded.
            pub(crate) fn is_unreadable(&self, ObjectReference { namespace, uid, .. }: &ObjectReference) -> bool {
                let [namespace, uid] = [namespace, uid].map(|it| it.as_deref().unwrap_or_default());
                $(self.$field.has_unreadable_of(namespace, uid))||*
            }

            /// Waits for the first list of every kind that the API server serves.
            pub(crate) async fn synced(&self, client: &Client) {
                let first_probe = Instant::now() + PROBE_INTERVAL;
                $(synced_or_unserved(&self.$field, client, first_probe).await;)*
            }
        }
    };
}

shared! {
    informers {
        admission_policies: ValidatingAdmissionPolicy;
        attachments: VolumeAttachment;
        certificate_requests: CertificateSigningRequest;
        claims: PersistentVolumeClaim;
        cluster_roles: ClusterRole;
        cron_jobs: CronJob;
        csi_drivers: CSIDriver;
        daemon_sets: DaemonSet;
        deployments: Deployment;
        disruption_budgets: PodDisruptionBudget;
        endpoint_slices: EndpointSlice;
        endpoints: Endpoints;
        horizontal_autoscalers: HorizontalPodAutoscaler;
        jobs: Job;
        namespaces: Namespace;
        node_leases: Lease, in_namespace("kube-node-lease");
        nodes: Node;
        pods: Pod;
        replica_sets: ReplicaSet;
        replication_controllers: ReplicationController;
        resource_claim_templates: ResourceClaimTemplate;
        resource_claims: ResourceClaim;
        resource_quotas: ResourceQuota;
        resource_slices: ResourceSlice;
        revisions: ControllerRevision;
        root_ca_config_maps: ConfigMap, fields("metadata.name=kube-root-ca.crt");
        service_accounts: ServiceAccount;
        service_ca_config_maps: ConfigMap, fields("metadata.name=openshift-service-ca.crt");
        service_cidrs: ServiceCIDR;
        services: Service;
        stateful_sets: StatefulSet;
        storage_classes: StorageClass;
        volume_classes: VolumeAttributesClass;
        volumes: PersistentVolume;
    }
    indexes {
        attachments_by_node: VolumeAttachment = attachments.index(|attachment| Some(&attachment.spec.node_name));
        budgets_by_selector: PodDisruptionBudget = disruption_budgets.index_many(|budget| {
            let selector = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref());
            selector.map(|it| by_selector(budget.namespace(), it.match_labels.as_ref())).unwrap_or_default()
        });
        claims_by_owner: PersistentVolumeClaim =
            claims.index_many(|claim| claim.metadata.owner_references.iter().flatten().map(|it| it.uid.clone()).collect());
        claims_by_uid: PersistentVolumeClaim = claims.index(|claim| Some(claim.uid()));
        jobs_by_owner: Job = jobs.index(owner_uid);
        orphan_pods: Pod = pods.index_many(orphans_by_label);
        orphan_replica_sets: ReplicaSet = replica_sets.index_many(orphans_by_label);
        orphan_revisions: ControllerRevision = revisions.index_many(orphans_by_label);
        pods_by_label: Pod = pods.index_many(by_label);
        pods_by_node: Pod = pods.index(|pod| Some(pods::node_name(pod)).filter(|name| !name.is_empty()));
        pods_by_owner: Pod = pods.index(owner_uid);
        pods_by_volume_claim: Pod =
            pods.index_many(|pod| pods::volume_claims(pod).map(|key| key.to_string()).collect());
        replica_sets_by_owner: ReplicaSet = replica_sets.index(owner_uid);
        resource_claims_by_owner: ResourceClaim = resource_claims.index(owner_uid);
        resource_slices_by_pool: ResourceSlice = resource_slices.index(|slice| Some(&slice.spec.pool.name));
        revisions_by_owner: ControllerRevision = revisions.index(owner_uid);
        services_by_selector: Service = services.index_many(|service| {
            let selector = service.spec.as_ref().and_then(|spec| spec.selector.as_ref());
            selector.map(|labels| by_selector(service.namespace(), Some(labels))).unwrap_or_default()
        });
        slices_by_service: EndpointSlice = endpoint_slices.index_many(service_key);
    }
}

impl Caches {
    /// The pods that an owner controls.
    pub(crate) fn pods_of(&self, owner: &impl Object) -> Vec<Arc<Pod>> {
        selection::owned(&self.pods_by_owner, owner.namespace(), owner.uid())
    }

    pub(crate) fn node(&self, name: &str) -> Option<Arc<Node>> {
        self.nodes.get(&Key::new("", name))
    }
}

/// The object of this kind that a key names, as the subject of an event.
pub(crate) fn subject<T: Shared>(caches: &Caches, key: &Key) -> Option<ObjectReference> {
    T::cache(caches).get(key).as_deref().map(CachedObject::reference)
}

/// An operation on informers of any kind.
pub(crate) trait Visitor {
    fn visit<K: CachedObject>(&self, informer: &mut Informer<K>);
}

/// Selects the caches outside the core group without which a controller must not run.
pub(crate) type Requirements = fn(&Caches) -> Vec<&dyn AnyCache>;

/// A cache of any kind.
pub(crate) trait AnyCache: Sync {
    fn collection(&self) -> Target;

    /// Waits for the first list. Once there is one, the first poll is ready.
    fn listed(&self) -> BoxFuture<'_, ()>;

    /// The resource's key in `--runtime-config`, such as `batch/v1/cronjobs`.
    fn resource(&self) -> String {
        let Target { group, version, resource, .. } = self.collection();
        format!("{group}/{version}/{resource}")
    }
}

impl<K: CachedObject> AnyCache for Cache<K> {
    fn collection(&self) -> Target {
        K::collection()
    }

    fn listed(&self) -> BoxFuture<'_, ()> {
        Box::pin(tokio::task::unconstrained(self.synced()))
    }
}

/// Waits for the first list, unless the kind is outside the core group and not served. Its informer keeps trying.
async fn synced_or_unserved(cache: &dyn AnyCache, client: &Client, first_probe: Instant) {
    let (target, options) = (cache.collection(), ListOptions { limit: 1, ..ListOptions::default() });
    let unserved = async {
        sleep_until(first_probe).await;
        while !client.list(&target, &options).await.is_err_and(|error| error.is_not_found_or_unserved()) {
            sleep(PROBE_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        () = cache.listed() => {}
        () = unserved, if !target.group.is_empty() => {
            warn!(resource = cache.resource(), "the API server does not serve this resource; starting without it");
        }
    }
}

/// The UID of the controlling owner.
fn owner_uid<K: CachedObject>(object: &K) -> Option<&str> {
    object.meta_ref().controller().map(|owner| owner.uid.as_str())
}

/// The Service that a slice belongs to, as `namespace/name`.
fn service_key(slice: &EndpointSlice) -> Vec<String> {
    let name = slice.meta_ref().labels.get("kubernetes.io/service-name");
    Vec::from_iter(name.map(|name| format!("{}/{name}", slice.namespace())))
}
