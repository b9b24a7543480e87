//! The controllers, one per file or directory. Each has event handlers, a pure `plan` function, and a `sync` that
//! executes the plan. Upstream: `NewControllerDescriptors`.

mod acme;
mod aliases;
mod bootstrap_signer;
mod certificates;
mod cloud;
mod cronjob;
mod daemonset;
mod deployment;
mod device_taints;
mod disruption;
mod endpoint_mirroring;
mod endpoints;
mod endpointslice;
mod ephemeral_volumes;
mod garbage_collector;
mod horizontal_autoscaler;
mod job;
mod legacy_tokens;
mod load_balancer_conflicts;
mod loadbalancer;
mod namespace;
mod namespace_defaults;
mod node_ipam;
mod node_lifecycle;
mod node_load_balancer;
mod node_ttl;
mod pod_certificate_cleaner;
mod pod_gc;
mod policy_status;
mod replicaset;
mod resource_claims;
mod resource_quota;
mod role_aggregation;
mod service_cidrs;
mod stale_disruptions;
mod statefulset;
mod storage_migration;
mod taint_eviction;
mod template_history;
#[cfg(test)]
mod tests;
mod token_cleaner;
mod token_secrets;
mod trust_bundle_publisher;
mod ttl_after_finished;
mod volumes;

use anyhow::bail;
use api::Gate;
use client::{Cached, Informer, Key, WorkQueue};
use tracing::info;

use crate::caches::Requirements;
use crate::setup::Setup;

/// A controller, by the name that upstream gives it.
pub(crate) struct Controller {
    pub(crate) name: &'static str,
    /// Upstream's service account for it in `kube-system`; `None` if it always acts as the kubeconfig's user.
    pub(crate) account: Option<&'static str>,
    /// Registers the controller's event handlers and workers.
    register: fn(&mut Setup),
    required: Requirements,
    /// The feature without which it does not run.
    gate: Option<Gate>,
}

impl Controller {
    /// Registers the controller, to start once the APIs that it requires are served.
    pub(crate) fn add_to(&self, setup: &mut Setup) {
        if let Some(gate) = self.gate.filter(|gate| !gate.is_enabled()) {
            return info!(
                controller = self.name,
                gate = gate.name(),
                "not starting a controller whose gate is off"
            );
        }
        setup.register(self.name, self.required, self.register);
    }

    const fn behind(self, gate: Gate) -> Self {
        Self { gate: Some(gate), ..self }
    }

    const fn requires(self, required: Requirements) -> Self {
        Self { required, ..self }
    }
}

const fn controller(name: &'static str, account: &'static str, register: fn(&mut Setup)) -> Controller {
    Controller { name, account: Some(account), register, required: |_| Vec::new(), gate: None }
}

#[rustfmt::skip]
const ALL: &[Controller] = &[
    controller("acme-controller", "acme-controller", acme::register),
    controller("bootstrap-signer-controller", "bootstrap-signer", bootstrap_signer::register),
    controller("certificatesigningrequest-approving-controller", "certificate-controller", certificates::register_approver)
        .requires(|caches| vec![&caches.certificate_requests]),
    controller("certificatesigningrequest-cleaner-controller", "certificate-controller", certificates::register_cleaner)
        .requires(|caches| vec![&caches.certificate_requests]),
    controller("certificatesigningrequest-signing-controller", "certificate-controller", certificates::register_signer)
        .requires(|caches| vec![&caches.certificate_requests]),
    controller("cloud-node-controller", "node-controller", cloud::node::register),
    controller("cloud-node-lifecycle-controller", "node-controller", cloud::lifecycle::register),
    controller("clusterrole-aggregation-controller", "clusterrole-aggregation-controller", role_aggregation::register)
        .requires(|caches| vec![&caches.cluster_roles]),
    controller("cronjob-controller", "cronjob-controller", cronjob::register)
        .requires(|caches| vec![&caches.cron_jobs, &caches.jobs]),
    controller("daemonset-controller", "daemon-set-controller", daemonset::register)
        .requires(|caches| vec![&caches.daemon_sets, &caches.revisions]),
    controller("deployment-controller", "deployment-controller", deployment::register)
        .requires(|caches| vec![&caches.deployments, &caches.replica_sets]),
    controller("device-taint-eviction-controller", "device-taint-eviction-controller", device_taints::register)
        .requires(|caches| vec![&caches.resource_claims, &caches.resource_slices]),
    // A budget allows no disruption if the owner of one of its pods is not cached, so `apps` is not required.
    controller("disruption-controller", "disruption-controller", disruption::register)
        .requires(|caches| vec![&caches.disruption_budgets]),
    controller("endpoints-controller", "endpoint-controller", endpoints::register),
    controller("endpointslice-controller", "endpointslice-controller", endpointslice::register)
        .requires(|caches| vec![&caches.endpoint_slices]),
    controller("endpointslice-mirroring-controller", "endpointslicemirroring-controller", endpoint_mirroring::register)
        .requires(|caches| vec![&caches.endpoint_slices]),
    controller("ephemeral-volume-controller", "ephemeral-volume-controller", ephemeral_volumes::register),
    controller("federation-controller", "federation-controller", |setup| {
        let (hub, shared) = (setup.client.clone(), setup.shared_client.clone());
        let (connect, locator, drain) = (setup.connect.clone(), setup.locator.clone(), setup.drain.clone());
        setup.when_synced(move || federation::start(hub, shared, connect, locator, &drain));
    }),
    controller("garbage-collector-controller", "generic-garbage-collector", garbage_collector::register),
    controller("horizontal-pod-autoscaler-controller", "horizontal-pod-autoscaler", horizontal_autoscaler::register)
        .requires(|caches| vec![&caches.horizontal_autoscalers]),
    controller("job-controller", "job-controller", job::register)
        .requires(|caches| vec![&caches.jobs]),
    controller("kube-apiserver-serving-clustertrustbundle-publisher-controller", "kube-apiserver-serving-clustertrustbundle-publisher", trust_bundle_publisher::register)
        .behind(Gate::ClusterTrustBundle),
    controller("legacy-serviceaccount-token-cleaner-controller", "legacy-service-account-token-cleaner", legacy_tokens::register),
    controller("local-volume-provisioner-controller", "local-volume-provisioner", volumes::local::register)
        .requires(|caches| vec![&caches.storage_classes]),
    controller("namespace-controller", "namespace-controller", namespace::register),
    controller("node-ipam-controller", "node-controller", node_ipam::register),
    controller("node-lifecycle-controller", "node-controller", node_lifecycle::register)
        .requires(|caches| vec![&caches.node_leases]),
    controller("node-route-controller", "route-controller", cloud::routes::register),
    controller("persistentvolume-attach-detach-controller", "attachdetach-controller", volumes::attach::register)
        .requires(|caches| vec![&caches.attachments, &caches.csi_drivers]),
    controller("persistentvolume-binder-controller", "persistent-volume-binder", volumes::register_binder)
        .requires(|caches| vec![&caches.storage_classes]),
    controller("persistentvolume-expander-controller", "expand-controller", volumes::expand::register),
    controller("persistentvolume-protection-controller", "pv-protection-controller", volumes::register_volume_protection),
    controller("persistentvolumeclaim-protection-controller", "pvc-protection-controller", volumes::register_claim_protection),
    controller("pod-garbage-collector-controller", "pod-garbage-collector", pod_gc::register),
    controller("podcertificaterequest-cleaner-controller", "podcertificaterequestcleaner", pod_certificate_cleaner::register)
        .behind(Gate::PodCertificateRequest),
    controller("replicaset-controller", "replicaset-controller", |setup| {
        replicaset::register(setup);
        deployment::template::register_status(setup);
    })
        .requires(|caches| vec![&caches.replica_sets]),
    controller("replicationcontroller-controller", "replication-controller", replicaset::register_replication_controllers),
    controller("resourceclaim-controller", "resource-claim-controller", resource_claims::register)
        .requires(|caches| vec![&caches.resource_claims, &caches.resource_claim_templates]),
    controller("resourcequota-controller", "resourcequota-controller", resource_quota::register),
    controller("root-ca-certificate-publisher-controller", "root-ca-cert-publisher", namespace_defaults::register_root_ca),
    controller("service-ca-certificate-publisher-controller", "root-ca-cert-publisher", namespace_defaults::register_service_ca),
    controller("serviceaccount-controller", "service-account-controller", namespace_defaults::register_service_accounts),
    Controller { name: "serviceaccount-token-controller", account: None, register: token_secrets::register, required: |_| Vec::new(), gate: None },
    controller("service-cidr-controller", "service-cidrs-controller", service_cidrs::register)
        .requires(|caches| vec![&caches.service_cidrs]),
    controller("service-lb-controller", "service-controller", |setup| {
        loadbalancer::register(setup);
        setup.register("node-load-balancer", |caches| vec![&caches.endpoint_slices], node_load_balancer::register);
    }),
    controller("statefulset-controller", "statefulset-controller", statefulset::register)
        .requires(|caches| vec![&caches.stateful_sets, &caches.revisions]),
    controller("storage-version-migrator-controller", "storage-version-migrator-controller", storage_migration::register)
        .behind(Gate::StorageVersionMigrator),
    controller("taint-eviction-controller", "node-controller", taint_eviction::register),
    controller("token-cleaner-controller", "token-cleaner", token_cleaner::register),
    controller("ttl-after-finished-controller", "ttl-after-finished-controller", ttl_after_finished::register)
        .requires(|caches| vec![&caches.jobs]),
    controller("ttl-controller", "ttl-controller", node_ttl::register),
    controller("validatingadmissionpolicy-status-controller", "validatingadmissionpolicy-status-controller", policy_status::register)
        .requires(|caches| vec![&caches.admission_policies]),
    controller("volumeattributesclass-protection-controller", "volumeattributesclass-protection-controller", volumes::register_class_protection)
        .requires(|caches| vec![&caches.volume_classes]),
];

/// Controllers that `*` leaves out; they run only when named.
const OPT_IN: [&str; 2] = ["bootstrap-signer-controller", "service-ca-certificate-publisher-controller"];

/// The controllers that `--controllers` asks for.
pub(crate) fn select(wanted: &[String]) -> anyhow::Result<Vec<&'static Controller>> {
    let wanted: Vec<String> = wanted.iter().map(|word| aliases::canonical(word)).collect();
    for name in wanted.iter().map(|name| name.trim_start_matches('-')).filter(|name| *name != "*") {
        if !ALL.iter().any(|controller| controller.name == name) {
            let known: Vec<_> = ALL.iter().map(|controller| controller.name).collect();
            bail!("--controllers: unknown controller {name:?}; valid names are {}", known.join(", "));
        }
    }
    let has = |name: &str| wanted.iter().any(|one| one == name);
    let is_wanted =
        |name: &str| has(name) || has("*") && !OPT_IN.contains(&name) && !has(&format!("-{name}"));
    Ok(ALL.iter().filter(|controller| is_wanted(controller.name)).collect())
}

/// A new queue that is fed by [`enqueue_changes`].
fn queue_of<K: Cached>(informer: &mut Informer<K>) -> WorkQueue<Key> {
    let queue = WorkQueue::new();
    enqueue_changes(informer, &queue);
    queue
}

/// A new queue that gets the key of each added or updated object that matches.
fn queue_where<K: Cached>(informer: &mut Informer<K>, matches: fn(&K) -> bool) -> WorkQueue<Key> {
    let queue = WorkQueue::new();
    let changed = queue.clone();
    informer.add_event_handler(move |change| {
        if let Some(object) = change.new.as_deref().filter(|object| matches(object)) {
            changed.add(object.identity().key());
        }
    });
    queue
}

/// Enqueues the key of each object of a kind whenever that object changes.
fn enqueue_changes<K: Cached>(informer: &mut Informer<K>, queue: &WorkQueue<Key>) {
    let queue = queue.clone();
    informer.add_event_handler(move |change| queue.add(change.object().identity().key()));
}
