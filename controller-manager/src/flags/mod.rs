//! Flags, named as upstream's where they mean the same.

mod acme;
mod horizontal_autoscaler;

use std::ffi::OsString;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::ensure;
use clap::{ArgAction, Parser, ValueEnum};
use client::kubeconfig::{Kubeconfig, KubeconfigArgs};
use client::leader::LeaderArgs;
use client::secure_port::{NO_SECURE_PORT, SecurePortArgs, warn_if};
use cloud::Provider;
use cloud::bare_metal::AddressRange;
use ipnet::IpNet;
use process::flags::duration;
use process::{OpsArgs, Reloading, logging::LogArgs};

use self::acme::AcmeArgs;
pub(crate) use self::horizontal_autoscaler::HorizontalAutoscalerArgs;
use crate::token_signer::Signer;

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
    /// Controllers to run. * enables all but bootstrap-signer-controller and
    /// service-ca-certificate-publisher-controller, NAME enables one, and -NAME disables one.
    #[arg(long, value_delimiter = ',', default_value = "*", allow_hyphen_values = true)]
    pub(crate) controllers: Vec<String>,
    #[command(flatten)]
    pub(crate) leader: LeaderArgs,
    /// Fill the caches only after winning the leader election. A standby then needs little memory, but takes over later.
    #[arg(long, default_value_t = false, num_args = 0..=1, default_missing_value = "true", action = ArgAction::Set)]
    pub(crate) delay_cache_until_active: bool,
    /// Let each controller act as its own service account in kube-system instead of the kubeconfig's user.
    #[arg(long, default_value_t = false, num_args = 0..=1, default_missing_value = "true", action = ArgAction::Set)]
    pub(crate) use_service_account_credentials: bool,
    #[command(flatten)]
    pub(crate) features: process::features::FeatureArgs,

    /// CIDR of the cluster's pod IPs, from which each node gets a pod CIDR. For dual-stack, an IPv4 and an IPv6
    /// CIDR, comma-separated.
    #[arg(long, value_delimiter = ',', default_value = "10.244.0.0/16")]
    pub(crate) cluster_cidr: Vec<IpNet>,
    /// CIDRs of Service cluster IPs. No node gets a pod CIDR that overlaps them.
    #[arg(long, value_delimiter = ',', value_name = "CIDR")]
    pub(crate) service_cluster_ip_range: Vec<IpNet>,
    /// Prefix length of each node's IPv4 pod CIDR, or of its IPv6 pod CIDR in an IPv6-only cluster.
    #[arg(long, value_name = "LENGTH", conflicts_with = "node_cidr_mask_size_ipv4")]
    node_cidr_mask_size: Option<u8>,
    /// Prefix length of each node's IPv4 pod CIDR [default: 24].
    #[arg(long, value_name = "LENGTH")]
    node_cidr_mask_size_ipv4: Option<u8>,
    /// Prefix length of each node's IPv6 pod CIDR [default: 64].
    #[arg(long, value_name = "LENGTH")]
    node_cidr_mask_size_ipv6: Option<u8>,
    /// Assign each node a pod CIDR from --cluster-cidr.
    #[arg(long, default_value_t = true, num_args = 0..=1, default_missing_value = "true", action = ArgAction::Set)]
    pub(crate) allocate_node_cidrs: bool,
    /// How often the node lifecycle controller checks each node's health.
    #[arg(long, default_value = "5s", value_parser = duration)]
    pub(crate) node_monitor_period: Duration,
    /// How long a node may go without a heartbeat before its Ready condition is set to Unknown.
    #[arg(long, default_value = "40s", value_parser = duration)]
    pub(crate) node_monitor_grace_period: Duration,
    /// CA bundle that is published to every namespace for clients of the API server.
    /// Defaults to the kubeconfig's CA.
    #[arg(long = "root-ca-file", value_name = "FILE", value_parser = |path: &str| reloading(path, certificates))]
    root_ca: Option<Reloading<String>>,
    /// Private key that signs the tokens in Secrets of type kubernetes.io/service-account-token. The API server
    /// must have its public key. Without it such Secrets stay empty.
    #[arg(long = "service-account-private-key-file", value_name = "FILE")]
    #[arg(value_parser = |path: &str| reloading(path, Signer::read))]
    pub(crate) token_signer: Option<Reloading<Signer>>,
    /// Certificate of the CA that signs approved CertificateSigningRequests. Without it none is signed.
    #[arg(long, value_name = "FILE", requires = "cluster_signing_key_file")]
    cluster_signing_cert_file: Option<OsString>,
    /// Private key of the CA in --cluster-signing-cert-file.
    #[arg(long, value_name = "FILE", requires = "cluster_signing_cert_file")]
    cluster_signing_key_file: Option<OsString>,
    /// Maximum validity of signed certificates. A request can ask for less with spec.expirationSeconds.
    #[arg(long, default_value = "8760h", value_parser = duration)]
    pub(crate) cluster_signing_duration: Duration,
    /// IPs for Services of type LoadBalancer: a CIDR or FIRST-LAST. For dual-stack Services, an IPv4 and an IPv6
    /// range, comma-separated. Without it or --load-balancer-on-nodes such Services stay pending.
    #[arg(long, value_name = "RANGE")]
    load_balancer_range: Option<AddressRange>,
    /// Give Services of type LoadBalancer the nodes' own addresses.
    #[arg(long, default_value_t = false, num_args = 0..=1, default_missing_value = "true", action = ArgAction::Set)]
    pub(crate) load_balancer_on_nodes: bool,
    /// Ports that no Service gets with --load-balancer-on-nodes. Include the proxies' --reserved-node-ports and
    /// --node-port-range.
    #[arg(long, value_name = "PORT[-PORT]", value_delimiter = ',', value_parser = port_range)]
    #[arg(default_value = [defaults::port::RESERVED, defaults::port::NODE_PORT_RANGE].join(","))]
    pub(crate) load_balancer_reserved_ports: Vec<RangeInclusive<u16>>,
    /// The cloud provider that supplies machines, routes and load balancers.
    #[arg(long, value_enum, default_value = "bare-metal", value_name = "NAME")]
    cloud_provider: ProviderName,
    /// Connection settings for --cloud-provider=lab: a YAML file with address, cert, key and cacert.
    #[arg(long, value_name = "FILE", value_parser = cloud::Config::from_flag)]
    cloud_config: Option<cloud::Config>,
    /// Create routes to the nodes' pod CIDRs in the cloud provider's network, if the provider supports routes.
    #[arg(long, default_value_t = true, num_args = 0..=1, default_missing_value = "true", action = ArgAction::Set)]
    pub(crate) configure_cloud_routes: bool,
    /// How often the cloud provider's routes are reconciled with the nodes' pod CIDRs.
    #[arg(long, default_value = "10s", value_parser = duration)]
    pub(crate) route_reconciliation_period: Duration,
    /// Finished pods that may exist before the oldest are deleted; 0 keeps all.
    #[arg(long, default_value_t = 12_500)]
    pub(crate) terminated_pod_gc_threshold: usize,
    /// Number of PodDisruptionBudgets that are reconciled concurrently.
    #[arg(long, value_name = "COUNT", default_value_t = 2, value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) concurrent_disruption_syncs: u16,
    /// Do not force-detach a volume that an unhealthy node has not unmounted after six minutes. The out-of-service
    /// taint still forces the detach.
    #[arg(long, default_value_t = false, num_args = 0..=1, default_missing_value = "true", action = ArgAction::Set)]
    pub(crate) disable_force_detach_on_timeout: bool,
    /// How long a generated token Secret may be unused before it is invalidated, and then until it is deleted.
    #[arg(long, default_value = "8760h", value_parser = duration)]
    pub(crate) legacy_service_account_token_clean_up_period: Duration,
    #[command(flatten)]
    pub(crate) horizontal_autoscaler: HorizontalAutoscalerArgs,
    #[command(flatten)]
    pub(crate) acme: AcmeArgs,
    #[command(flatten)]
    pub(crate) secure_port: SecurePortArgs,
    /// Accepted for compatibility with kube-controller-manager, and ignored with a warning: clients of the HTTPS
    /// port are not authenticated by certificate.
    #[arg(long, value_name = "FILE")]
    client_ca_file: Option<String>,
    /// Accepted for compatibility with kube-controller-manager, and ignored with a warning: request headers are not
    /// used for authentication.
    #[arg(long, value_name = "FILE")]
    requestheader_client_ca_file: Option<String>,
    /// Accepted for compatibility with kube-controller-manager, and ignored with a warning: no built-in cloud
    /// provider uses the cluster's name.
    #[arg(long, value_name = "NAME")]
    cluster_name: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum ProviderName {
    /// No cloud: load balancer IPs come from --load-balancer-range.
    #[value(alias = "")]
    BareMetal,
    /// The host of a cluster started with `wladm lab`.
    Lab,
    /// A vendor's cloud controller manager handles nodes, routes and load balancers.
    External,
}

impl Flags {
    /// The cloud provider. A remote one needs a tokio runtime.
    pub(crate) fn provider(&self) -> Provider {
        let range = self.load_balancer_range.unwrap_or_default();
        let mut provider = match (self.cloud_provider, &self.cloud_config) {
            (ProviderName::External, _) => Provider::default(),
            (ProviderName::Lab, Some(config)) => Provider::lab(config, range),
            _ => Provider::bare_metal(range),
        };
        provider.load_balancers.take_if(|_| self.load_balancer_on_nodes);
        provider
    }

    pub(crate) fn has_load_balancer_range(&self) -> bool {
        self.load_balancer_range.is_some()
    }

    /// Whether controllers call a cloud provider in another process.
    pub(crate) fn has_remote_provider(&self) -> bool {
        self.cloud_config.is_some()
    }

    /// The PEM bundle by which pods verify the API server.
    pub(crate) fn root_ca(&self) -> Option<Reloading<String>> {
        // The client was built from the kubeconfig, and reported any error in it.
        self.root_ca.clone().or_else(|| kubeconfig_ca(self.api.kubeconfig.clone()).ok())
    }

    /// The files of the CA that signs certificate requests. kubeadm passes empty names if that CA is external.
    pub(crate) fn signing_files(&self) -> Option<(PathBuf, PathBuf)> {
        let path = |name: &Option<OsString>| name.clone().filter(|name| !name.is_empty()).map(PathBuf::from);
        path(&self.cluster_signing_cert_file).zip(path(&self.cluster_signing_key_file))
    }

    /// The prefix length of the pod CIDRs that nodes get from `range`.
    pub(crate) fn node_prefix(&self, range: &IpNet) -> u8 {
        if range.addr().is_ipv4() {
            return self.node_cidr_mask_size_ipv4.or(self.node_cidr_mask_size).unwrap_or(24);
        }
        let is_only_family = self.cluster_cidr.iter().all(|range| range.addr().is_ipv6());
        // An IPv4-sized `--node-cidr-mask-size` does not apply to IPv6.
        let shared = self.node_cidr_mask_size.filter(|length| is_only_family && *length > 32);
        self.node_cidr_mask_size_ipv6.or(shared).unwrap_or(64)
    }

    /// Fails for flags that cannot work together.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        let is_empty = |name: &Option<OsString>| name.as_ref().is_none_or(|name| name.is_empty());
        ensure!(
            is_empty(&self.cluster_signing_cert_file) == is_empty(&self.cluster_signing_key_file),
            "--cluster-signing-cert-file and --cluster-signing-key-file must both name a file, or neither"
        );
        ensure!(
            (self.cloud_provider == ProviderName::Lab) == self.cloud_config.is_some(),
            "--cloud-provider=lab and --cloud-config go together"
        );
        ensure!(
            self.cloud_provider != ProviderName::External || self.load_balancer_range.is_none(),
            "--load-balancer-range has no effect with --cloud-provider=external, which assigns those addresses"
        );
        ensure!(
            !self.load_balancer_on_nodes || self.load_balancer_range.is_none(),
            "give --load-balancer-on-nodes or --load-balancer-range, not both"
        );
        ensure!(
            !self.route_reconciliation_period.is_zero(),
            "--route-reconciliation-period must be more than 0"
        );
        Ok(())
    }

    /// Why no node will get a pod CIDR, if so. The other controllers still work.
    fn range_problem(&self) -> Option<String> {
        let ipv4 = self.cluster_cidr.iter().filter(|range| range.addr().is_ipv4()).count();
        if ipv4 > 1 || self.cluster_cidr.len() - ipv4 > 1 {
            return Some("--cluster-cidr takes one range, or one IPv4 and one IPv6 range".to_owned());
        }
        self.cluster_cidr.iter().find_map(|range| {
            let prefix = self.node_prefix(range);
            let fits = (range.prefix_len()..=range.max_prefix_len()).contains(&prefix);
            (!fits).then(|| format!("--cluster-cidr {range} has no /{prefix} for a node"))
        })
    }

    /// Logs warnings about flags that have no effect or cannot work.
    pub(crate) fn warn(&self) {
        if let Some(problem) = self.range_problem().filter(|_| self.allocate_node_cidrs) {
            tracing::warn!("{problem}: no node will get a pod range");
        }
        self.secure_port.warn();
        self.cloud_config.iter().for_each(cloud::Config::warn);
        warn_if(self.client_ca_file.is_some(), "--client-ca-file", NO_SECURE_PORT);
        warn_if(
            self.requestheader_client_ca_file.is_some(),
            "--requestheader-client-ca-file",
            NO_SECURE_PORT,
        );
        warn_if(self.cluster_name.is_some(), "--cluster-name", "no built-in cloud provider uses it");
    }
}

/// Reads a file now, and again when it changes.
fn reloading<T: Clone + Send + 'static>(
    path: &str,
    read: fn(&str) -> anyhow::Result<T>,
) -> anyhow::Result<Reloading<T>> {
    let path = path.to_owned();
    Reloading::new([PathBuf::from(&path)], move || read(&path))
}

fn port_range(text: &str) -> Result<RangeInclusive<u16>, &'static str> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.parse(), last.parse()) {
        (Ok(first), Ok(last)) if first <= last => Ok(first..=last),
        _ => Err("expected a port or a range of ports, such as 22 or 30000-32767"),
    }
}

fn certificates(path: &str) -> anyhow::Result<String> {
    let pem = std::fs::read_to_string(path)?;
    process::tls::certificates(pem.as_bytes())?;
    Ok(pem)
}

fn kubeconfig_ca(path: PathBuf) -> anyhow::Result<Reloading<String>> {
    // An in-cluster configuration is a directory.
    let directory = if path.is_dir() { path.as_path() } else { path.parent().unwrap_or(Path::new("")) };
    let named =
        Kubeconfig::read(&path)?.clusters.into_iter().filter_map(|it| it.cluster.certificate_authority);
    let files: Vec<_> = named.map(|file| directory.join(file)).chain([path.clone()]).collect();
    Reloading::new(files, move || -> anyhow::Result<String> {
        let ca = Kubeconfig::read(&path)?.config(None)?.ca;
        process::tls::certificates(&ca)?;
        Ok(String::from_utf8(ca)?)
    })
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
        assert!(flags.leader.options("lease").unwrap().is_none());
    }

    fn parse(flags: &str) -> Flags {
        Flags::parse_from(["cm", "--kubeconfig=x"].into_iter().chain(flags.split(' ')))
    }

    #[test]
    fn each_family_has_its_mask() {
        for (flags, expected) in [
            ("--cluster-cidr=10.0.0.0/8,fd00::/48 --node-cidr-mask-size=20", &[20, 64][..]),
            (
                "--cluster-cidr=fd00::/48,10.0.0.0/8 --node-cidr-mask-size-ipv4=22 --node-cidr-mask-size-ipv6=56",
                &[56, 22],
            ),
            ("--cluster-cidr=fd00::/104 --node-cidr-mask-size=120", &[120]),
            ("--cluster-cidr=fd00::/48 --node-cidr-mask-size=24", &[64]),
        ] {
            let flags = parse(flags);
            assert_eq!(flags.range_problem(), None);
            assert_eq!(
                Vec::from_iter(flags.cluster_cidr.iter().map(|range| flags.node_prefix(range))),
                expected
            );
        }
        for flags in [
            "--cluster-cidr=10.0.0.0/16,10.1.0.0/16",
            "--cluster-cidr=fd00::/104",
            "--node-cidr-mask-size=33",
        ] {
            assert!(parse(flags).check().is_ok() && parse(flags).range_problem().is_some(), "{flags}");
        }
    }

    #[test]
    fn an_external_provider_takes_over_the_load_balancers() {
        for (flags, is_built_in) in [("--cloud-provider=", true), ("--cloud-provider=external", false)] {
            assert!(parse(flags).check().is_ok());
            assert_eq!(parse(flags).provider().load_balancers.is_some(), is_built_in);
        }
        for flags in ["--cloud-provider=lab", "--cloud-provider=external --load-balancer-range=10.0.0.0/24"] {
            assert!(parse(flags).check().is_err(), "{flags}");
        }
    }

    #[test]
    fn empty_signing_files_mean_an_external_ca() {
        let flags = parse("--cluster-signing-cert-file= --cluster-signing-key-file=");
        assert!(flags.check().is_ok() && flags.signing_files().is_none());
        assert!(parse("--cluster-signing-cert-file=ca.crt --cluster-signing-key-file=").check().is_err());
    }

    #[test]
    fn a_file_without_a_key_or_certificate_is_rejected_at_startup() {
        for flag in ["--root-ca-file", "--service-account-private-key-file"] {
            let error = Flags::try_parse_from(["cm", "--kubeconfig=x", flag, "/dev/null"]).unwrap_err();
            assert_eq!(error.kind(), clap::error::ErrorKind::ValueValidation, "{flag}");
        }
    }

    #[test]
    fn the_flags_of_the_cis_benchmark_are_accepted() {
        let parse = |gate: &str| {
            let flags = ["test", "--kubeconfig=none", "--use-service-account-credentials=true"];
            Flags::try_parse_from(flags.into_iter().chain(["--terminated-pod-gc-threshold=10", gate]))
        };
        let flags = parse("--feature-gates=RotateKubeletServerCertificate=true").unwrap();
        assert!(flags.use_service_account_credentials && flags.terminated_pod_gc_threshold == 10);
        assert!(parse("--feature-gates=RotateKubeletServerCertificate=false").is_err());
    }
}
