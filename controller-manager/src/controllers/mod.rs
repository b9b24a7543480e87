//! One file or folder a controller: what it reads, a plain function that decides, a thin shell
//! that acts.

pub(crate) mod live;
pub(crate) mod loadbalancer;
pub(crate) mod token_secrets;

mod certificates;
mod cronjob;
mod daemonset;
mod deployment;
mod disruption;
mod endpoint_mirroring;
mod endpoints;
mod endpointslice;
mod ephemeral_volumes;
mod garbage;
mod job;
mod namespace;
mod namespace_defaults;
mod node_ipam;
mod node_lifecycle;
mod pod_gc;
mod replicaset;
mod resource_quota;
mod role_aggregation;
#[cfg(test)]
mod stale_caches;
mod statefulset;
mod taint_eviction;
mod token_cleaner;
mod ttl_after_finished;
mod volumes;

use anyhow::bail;

use crate::setup::Setup;

/// A controller, by the name that upstream gives it.
pub(crate) struct Controller {
    pub(crate) name: &'static str,
    /// Adds handlers and workers.
    pub(crate) add: fn(&mut Setup),
}

const ALL: &[Controller] = &[
    Controller { name: "certificatesigningrequest-approving-controller", add: certificates::add_approver },
    Controller { name: "certificatesigningrequest-cleaner-controller", add: certificates::add_cleaner },
    Controller { name: "certificatesigningrequest-signing-controller", add: certificates::add_signer },
    Controller { name: "clusterrole-aggregation-controller", add: role_aggregation::add },
    Controller { name: "cronjob-controller", add: cronjob::add },
    Controller { name: "daemonset-controller", add: daemonset::add },
    Controller { name: "deployment-controller", add: deployment::add },
    Controller { name: "disruption-controller", add: disruption::add },
    Controller { name: "endpoints-controller", add: endpoints::add },
    Controller { name: "endpointslice-controller", add: endpointslice::add },
    Controller { name: "endpointslice-mirroring-controller", add: endpoint_mirroring::add },
    Controller { name: "ephemeral-volume-controller", add: ephemeral_volumes::add },
    Controller { name: "garbage-collector-controller", add: garbage::add },
    Controller { name: "job-controller", add: job::add },
    Controller { name: "namespace-controller", add: namespace::add },
    Controller { name: "node-ipam-controller", add: node_ipam::add },
    Controller { name: "node-lifecycle-controller", add: node_lifecycle::add },
    Controller { name: "persistentvolume-binder-controller", add: volumes::add_binder },
    Controller { name: "persistentvolume-protection-controller", add: volumes::add_volume_protection },
    Controller { name: "persistentvolumeclaim-protection-controller", add: volumes::add_claim_protection },
    Controller { name: "pod-garbage-collector-controller", add: pod_gc::add },
    Controller { name: "replicaset-controller", add: replicaset::add },
    Controller { name: "replicationcontroller-controller", add: replicaset::add_replication_controllers },
    Controller { name: "resourcequota-controller", add: resource_quota::add },
    Controller { name: "root-ca-certificate-publisher-controller", add: namespace_defaults::add_root_ca },
    Controller {
        name: "service-ca-certificate-publisher-controller",
        add: namespace_defaults::add_service_ca,
    },
    Controller { name: "serviceaccount-controller", add: namespace_defaults::add_service_accounts },
    Controller { name: "serviceaccount-token-controller", add: token_secrets::add },
    Controller { name: "service-lb-controller", add: loadbalancer::add },
    Controller { name: "statefulset-controller", add: statefulset::add },
    Controller { name: "taint-eviction-controller", add: taint_eviction::add },
    Controller { name: "token-cleaner-controller", add: token_cleaner::add },
    Controller { name: "ttl-after-finished-controller", add: ttl_after_finished::add },
    Controller { name: "volumeattributesclass-protection-controller", add: volumes::add_class_protection },
];

/// Controllers that `*` leaves out; they run only when named.
const OPT_IN: [&str; 1] = ["service-ca-certificate-publisher-controller"];

/// The controllers that `--controllers` asks for.
pub(crate) fn select(wanted: &[String]) -> anyhow::Result<Vec<&'static Controller>> {
    for name in wanted.iter().map(|name| name.trim_start_matches('-')).filter(|name| *name != "*") {
        if !ALL.iter().any(|controller| controller.name == name) {
            let known: Vec<_> = ALL.iter().map(|controller| controller.name).collect();
            bail!("--controllers: there is no {name:?}; known are {}", known.join(", "));
        }
    }
    let has = |name: &str| wanted.iter().any(|one| one == name);
    let is_wanted =
        |name: &str| has(name) || has("*") && !OPT_IN.contains(&name) && !has(&format!("-{name}"));
    Ok(ALL.iter().filter(|controller| is_wanted(controller.name)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_of_controllers_means_what_upstream_means() {
        let names = |wanted: &[&str]| {
            let wanted: Vec<_> = wanted.iter().map(|&name| name.to_owned()).collect();
            select(&wanted).map(|found| found.iter().map(|one| one.name).collect::<Vec<_>>())
        };
        assert_eq!(names(&["deployment-controller"]).unwrap(), ["deployment-controller"]);
        let rest = names(&["*", "-deployment-controller"]).unwrap();
        assert!(rest.len() == ALL.len() - 2 && !rest.contains(&"deployment-controller"));
        let publisher = "service-ca-certificate-publisher-controller";
        assert!(!rest.contains(&publisher) && names(&["*", publisher]).unwrap().contains(&publisher));
        assert!(names(&["*", "-deploymant"]).unwrap_err().to_string().contains("deploymant"));
    }
}
