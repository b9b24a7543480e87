//! Flags, named as upstream's where they mean the same.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgAction, Parser};
use client::kubeconfig::{Kubeconfig, KubeconfigArgs};
use ipnet::IpNet;
use process::flags::duration;
use process::{OpsArgs, logging::LogArgs};

use crate::controllers::loadbalancer::AddressRange;
use crate::controllers::token_secrets::Signer;

/// Runs the controllers that bring the cluster's state to what its objects ask for: workloads,
/// endpoints, nodes, namespaces, garbage collection and the rest.
#[derive(Clone, Debug, Parser)]
#[command(name = "windlass-controller-manager", version)]
pub(crate) struct Flags {
    #[command(flatten)]
    pub(crate) api: KubeconfigArgs,
    #[command(flatten)]
    pub(crate) ops: OpsArgs,
    #[command(flatten)]
    pub(crate) log: LogArgs,
    /// Controllers to run: * is all but service-ca-certificate-publisher-controller; name one to run it, -name to
    /// leave it out.
    #[arg(long, value_delimiter = ',', default_value = "*", allow_hyphen_values = true)]
    pub(crate) controllers: Vec<String>,
    /// Act only while holding the lease kube-system/kube-controller-manager.
    #[arg(long, default_value_t = true, num_args = 0..=1, default_missing_value = "true", action = ArgAction::Set)]
    pub(crate) leader_elect: bool,
    /// Addresses of the pods; each node gets a part. With two families, separated by a comma.
    #[arg(long, value_delimiter = ',', default_value = "10.244.0.0/16")]
    pub(crate) cluster_cidr: Vec<IpNet>,
    /// Prefix length of a node's part for IPv4.
    #[arg(long, default_value_t = 24)]
    pub(crate) node_cidr_mask_size: u8,
    /// Prefix length of a node's part for IPv6.
    #[arg(long, default_value_t = 64)]
    pub(crate) node_cidr_mask_size_ipv6: u8,
    /// Give nodes their part of the cluster's pod addresses.
    #[arg(long, default_value_t = true, num_args = 0..=1, default_missing_value = "true", action = ArgAction::Set)]
    pub(crate) allocate_node_cidrs: bool,
    /// How often the nodes' health is looked at.
    #[arg(long, default_value = "5s", value_parser = duration)]
    pub(crate) node_monitor_period: Duration,
    /// How long a node may be silent before it counts as unhealthy.
    #[arg(long, default_value = "40s", value_parser = duration)]
    pub(crate) node_monitor_grace_period: Duration,
    /// Certificate authority that is published to every namespace for clients of the API server.
    /// Defaults to the kubeconfig's CA.
    #[arg(long = "root-ca-file", value_name = "FILE", value_parser = certificates)]
    root_ca: Option<String>,
    /// Private key that signs the tokens in Secrets of type kubernetes.io/service-account-token. The API server
    /// must have its public key. Without it such Secrets stay empty.
    #[arg(long = "service-account-private-key-file", value_name = "FILE", value_parser = Signer::read)]
    pub(crate) token_signer: Option<Signer>,
    /// Certificate of the authority that signs approved certificate requests. Without it nobody signs.
    #[arg(long, value_name = "FILE", requires = "cluster_signing_key_file")]
    pub(crate) cluster_signing_cert_file: Option<PathBuf>,
    /// Private key of that authority.
    #[arg(long, value_name = "FILE", requires = "cluster_signing_cert_file")]
    pub(crate) cluster_signing_key_file: Option<PathBuf>,
    /// How long signed certificates are valid; a request may ask for less.
    #[arg(long, default_value = "8760h", value_parser = duration)]
    pub(crate) cluster_signing_duration: Duration,
    /// Addresses for services of type LoadBalancer: a CIDR or FIRST-LAST. Without it they stay pending.
    /// For dual-stack Services, an IPv4 and an IPv6 range, comma-separated.
    #[arg(long, value_name = "RANGE")]
    pub(crate) load_balancer_range: Option<AddressRange>,
    /// Finished pods that may exist before the oldest are deleted; 0 keeps all.
    #[arg(long, default_value_t = 12_500)]
    pub(crate) terminated_pod_gc_threshold: usize,
}

impl Flags {
    /// The PEM bundle by which pods verify the API server.
    pub(crate) fn root_ca(&self) -> Option<String> {
        self.root_ca.clone().or_else(|| {
            // The client was built from this file, and reported any error in it.
            let config = Kubeconfig::read(&self.api.kubeconfig).ok()?.config(None).ok()?;
            String::from_utf8(config.ca).ok().filter(|ca| !ca.is_empty())
        })
    }
}

fn certificates(path: &str) -> anyhow::Result<String> {
    let pem = std::fs::read_to_string(path)?;
    process::tls::certificates(pem.as_bytes())?;
    Ok(pem)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn controllers_can_be_left_out() {
        let flags = Flags::parse_from([
            "cm",
            "--kubeconfig=x",
            "--controllers=*,-job-controller",
            "--leader-elect=false",
        ]);
        assert_eq!(flags.controllers, ["*", "-job-controller"]);
        assert!(!flags.leader_elect);
    }

    #[test]
    fn a_file_without_a_key_or_certificate_is_rejected_at_startup() {
        for flag in ["--root-ca-file", "--service-account-private-key-file"] {
            let error = Flags::try_parse_from(["cm", "--kubeconfig=x", flag, "/dev/null"]).unwrap_err();
            assert_eq!(error.kind(), clap::error::ErrorKind::ValueValidation, "{flag}");
        }
    }
}
