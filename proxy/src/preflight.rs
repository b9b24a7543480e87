//! `--preflight`: tries what the proxy needs of the kernel and of nftables, in a network namespace of its own, and
//! looks for the CNI configuration of another network.

use std::net::Ipv4Addr;
use std::path::Path;

use nix::sched::{CloneFlags, unshare};
use serde_json::json;

use crate::cluster::Cluster;
use crate::nft::{Kernel, NftError};
use crate::pods::{Nodes, PodNetwork, cni, vxlan, wireguard};
use crate::rules::Rules;
use crate::services::Draw;
use netlink::Socket;

/// The results of [`run`], each as one line of the form `cause: remedy`.
#[derive(Debug, Default)]
pub struct Report {
    /// What keeps the proxy from working.
    pub errors: Vec<String>,
    /// What only some clusters need.
    pub warnings: Vec<String>,
}

/// Loads the ruleset and creates a tunnel device. It changes nothing on the host, except that the kernel loads modules.
pub fn run(pod_network: PodNetwork, cni_directory: &Path) -> Report {
    let mut report = std::thread::spawn(move || in_new_namespace(pod_network))
        .join()
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    if pod_network != PodNetwork::None {
        report.errors.extend(cni::overriding_file(cni_directory).map(|file| {
            format!(
                "{} would give pods another network than the cluster's: move it out of that directory or, to use \
                 that plugin, set --pod-network=none (with wladm, create the cluster with `disable: [pod-network]`)",
                file.display()
            )
        }));
        report.warnings.extend(cni::fallback_file(cni_directory).map(|file| {
            format!(
                "{} serves pods that start before the proxy has written its configuration: move it out of that \
                 directory unless another program needs it",
                file.display()
            )
        }));
    }
    report
}

fn in_new_namespace(pod_network: PodNetwork) -> Report {
    let mut report = Report::default();
    if let Err(error) = unshare(CloneFlags::CLONE_NEWNET) {
        report.errors.push(format!("cannot create a network namespace ({error}): run as root"));
        return report;
    }
    report.errors.extend(load_rules(pod_network).err().map(|error| error.with_remedy()));
    let findings = match pod_network {
        PodNetwork::Vxlan => &mut report.errors,
        PodNetwork::Auto => &mut report.warnings,
        PodNetwork::Wireguard => {
            match Socket::route().and_then(|mut socket| wireguard::probe(&mut socket)) {
                Ok(warning) => report.warnings.extend(warning),
                Err(error) => report.errors.push(format!("cannot create a WireGuard device: {error}")),
            }
            return report;
        }
        PodNetwork::Direct | PodNetwork::None => return report,
    };
    let created =
        Socket::route().and_then(|mut socket| vxlan::create(&mut socket, Ipv4Addr::LOCALHOST.into(), 1450));
    findings.extend(created.err().map(|error| {
        format!(
            "cannot create a VXLAN device ({error}), so pods reach other nodes only by direct routes: install the \
             kernel module vxlan, which Ubuntu has in linux-modules-extra"
        )
    }));
    report
}

/// Loads the tables for a Service with session affinity and source ranges, whose chains are created on demand.
fn load_rules(pod_network: PodNetwork) -> Result<(), NftError> {
    let mut kernel = Kernel::open()?;
    let service = json!({
        "metadata": {"namespace": "default", "name": "preflight"},
        "spec": {
            "type": "LoadBalancer", "clusterIP": "192.0.2.1", "sessionAffinity": "ClientIP",
            "loadBalancerSourceRanges": ["192.0.2.0/24"], "ports": [{"port": 80, "nodePort": 30080}],
        },
        "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.3"}]}},
    });
    let slice = json!({
        "metadata": {"namespace": "default", "name": "preflight", "labels": {"kubernetes.io/service-name": "preflight"}},
        "addressType": "IPv4", "ports": [{"port": 80}], "endpoints": [{"addresses": ["192.0.2.2"]}],
    });
    let services = vec![serde_json::from_value(service).expect("a valid Service")];
    let slices = vec![serde_json::from_value(slice).expect("a valid EndpointSlice")];
    let cluster = Cluster::of(services, slices, vec![], vec![]).with_policies(vec![], vec![], vec![]);
    let mut rules = match pod_network {
        PodNetwork::None => Rules::services_only(Vec::new(), &[]),
        PodNetwork::Wireguard => Rules::wireguard(Vec::new(), &[]),
        _ => Rules::new(Vec::new(), &[]),
    };
    rules.configure(Draw::supported(&mut kernel));
    rules.update(&cluster, &cluster.take_pending(), &Nodes::default());
    rules.enable_pods_table();
    kernel.apply(&rules.take_changes())
}
