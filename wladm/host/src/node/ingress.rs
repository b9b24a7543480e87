//! What a host gives windlass-ingress: its flags, and a kubeconfig that its user can read.
//!
//! A process waits for that file, so it costs next to nothing until the agent sees a use for it.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};

use anyhow::Result;

use super::Service;
use super::help::FlagFilter;
use super::host::Host;
use super::leaves::{INGRESS_CLIENT, INGRESS_PROXY_CLIENT};
use super::services::{Flags, argument};
use crate::cluster::generations::Feature;
use crate::cluster::record::ClusterRecord;
use crate::config::{BuiltIn, Component, GatewayAddresses};
use crate::machine::LOCAL_API;
use crate::pki::PemPair;
use crate::text::comma_separated;
use crate::{files, kubeconfig};

/// The service with `--role=controller`. The service `ingress` is the one that serves traffic.
pub(crate) const CONTROLLER_SERVICE: &str = "ingress-controller";
/// The controller's port for health and metrics.
pub(crate) const CONTROLLER_OPS_PORT: u16 = 10242;
const ACME_DEFAULT_CERTIFICATE: &str = "kube-system/windlass-default-certificate";

/// The Unix user and the credentials of a process.
pub struct Identity {
    /// Holds the kubeconfig. The host's own keys stay where only root reads them.
    pub directory: &'static str,
    /// Neither distributions nor systemd allocate this ID, so it needs no account.
    user: u32,
    leaf: &'static str,
}

/// May read all Secrets. Only control planes have it.
pub const CONTROLLER: Identity =
    Identity { directory: "/run/windlass-ingress", user: 65521, leaf: INGRESS_CLIENT };
/// May read the copies of the Secrets that routes name.
pub const PROXY: Identity =
    Identity { directory: "/run/windlass-ingress-proxy", user: 65522, leaf: INGRESS_PROXY_CLIENT };

/// Whether traffic is served by proxies, apart from the controller.
fn is_separated(cluster: &ClusterRecord) -> bool {
    cluster.defaults_to(Feature::SeparateIngress) || cluster.config.ingress.is_some()
}

/// The nodes that the configuration names, if it names any.
pub fn chosen_nodes(cluster: &ClusterRecord) -> Option<&BTreeSet<String>> {
    cluster.config.ingress.as_ref().map(|ingress| &ingress.nodes).filter(|nodes| !nodes.is_empty())
}

/// The nodes that run a proxy.
pub fn proxy_nodes(cluster: &ClusterRecord) -> BTreeSet<String> {
    let control_planes =
        cluster.control_planes.iter().filter(|_| is_separated(cluster)).map(|one| one.name.clone());
    chosen_nodes(cluster).cloned().unwrap_or_else(|| control_planes.collect())
}

/// Whether `host` is to serve traffic.
pub(crate) fn is_wanted(host: &Host) -> bool {
    let is_chosen = chosen_nodes(&host.cluster).map(|nodes| nodes.contains(&host.machine.name));
    is_chosen.unwrap_or(host.machine.control_plane)
        && !host.settings.witness
        && host.cluster.config.has(BuiltIn::Ingress)
}

pub fn has_proxy(host: &Host) -> bool {
    is_wanted(host) && is_separated(&host.cluster)
}

/// Whether `host` runs the controller, in a process of its own or not.
pub fn has_controller(host: &Host) -> bool {
    host.machine.control_plane && !host.settings.witness && host.cluster.config.has(BuiltIn::Ingress)
}

/// Whether `host` has the service [`CONTROLLER_SERVICE`].
pub(crate) fn has_controller_service(host: &Host) -> bool {
    has_controller(host) && is_separated(&host.cluster) && host.binaries.binary(Component::Ingress).exists()
}

/// The user whose connections from `host` count as the ingress's for NetworkPolicies.
pub(super) fn policy_user(host: &Host) -> Option<u32> {
    (has_proxy(host) && crate::cluster::ingress::policy_peers(&host.cluster).is_some()).then_some(PROXY.user)
}

/// The Secret of the default certificate as `NAMESPACE/NAME`, whether it exists or not.
pub fn default_certificate(cluster: &ClusterRecord) -> &str {
    cluster
        .config
        .extra_flag(Component::Ingress, "default-ssl-certificate")
        .unwrap_or(ACME_DEFAULT_CERTIFICATE)
}

pub fn has_load_balancer(cluster: &ClusterRecord) -> bool {
    cluster.config.has_load_balancer_range() && cluster.config.has(BuiltIn::Proxy)
}

/// The host ports behind the Gateways' Services, if each Gateway has one.
pub(super) fn target_ports(cluster: &ClusterRecord) -> Option<&str> {
    let is_dedicated = match cluster.config.ingress.as_ref().and_then(|ingress| ingress.gateway_addresses) {
        Some(addresses) => addresses == GatewayAddresses::Dedicated,
        None => cluster.defaults_to(Feature::GatewayAddresses) && has_load_balancer(cluster),
    };
    let ports =
        cluster.config.extra_flag(Component::Ingress, "gateway-target-ports").unwrap_or("29000-29999");
    (is_dedicated && cluster.config.has(BuiltIn::Ingress)).then_some(ports)
}

/// Returns a note for the user if the ingress is enabled and its binary is missing.
pub fn missing_binary(host: &Host) -> Option<String> {
    let binary = host.binaries.binary(Component::Ingress);
    (is_wanted(host) && !binary.exists())
        .then(|| format!("This host serves no Ingress: {} is missing.", binary.display()))
}

/// Returns a note for the user if chosen nodes are not among those that have `joined`.
pub fn missing_nodes(cluster: &ClusterRecord, joined: impl Fn(&str) -> bool) -> Option<String> {
    let missing = comma_separated(chosen_nodes(cluster)?.iter().filter(|name| !joined(name)));
    (!missing.is_empty()).then(|| format!("ingress.nodes names {missing}, but no such node has joined"))
}

/// The flags of the service that serves traffic.
pub(super) fn flags(host: &Host, filter: &mut FlagFilter) -> Flags {
    let cluster = &host.cluster;
    let mut flags = if is_separated(cluster) { PROXY } else { CONTROLLER }.flags();
    flags.extend([
        ("hostname-override", host.machine.name.clone()),
        ("node-ip", comma_separated(host.addresses())),
    ]);
    flags.extend(has_load_balancer(cluster).then(|| ("load-balancer", "true".to_owned())));
    if is_separated(cluster) {
        flags.extend([("role", "proxy".to_owned()), ("cache-dir", PROXY.cache())]);
    }
    if cluster.config.acme.as_ref().is_some_and(|acme| !acme.default_certificate.is_empty()) {
        flags.push(("default-ssl-certificate", ACME_DEFAULT_CERTIFICATE.to_owned()));
    }
    for (feature, flag) in [
        (Feature::AllNginxDefaults, "all-nginx-defaults"),
        (Feature::IngressIsolation, "isolate-namespaces"),
        (Feature::TraefikRestrictions, "enforce-traefik-annotations"),
    ] {
        if cluster.defaults_to(feature) {
            flags.extend(filter.supported(vec![(flag, String::new())]));
        }
    }
    flags.extend(target_ports(cluster).map(|_| ("gateway-addresses", "dedicated".to_owned())));
    flags
}

/// The controller's service. It has the other flags of `proxy`, so that both build the same routing table.
pub(super) fn controller_service(mut proxy: Service) -> Service {
    let mut own = CONTROLLER.flags();
    own.extend([
        ("role", "controller".to_owned()),
        ("ops-bind-address", format!("127.0.0.1:{CONTROLLER_OPS_PORT}")),
    ]);
    proxy.arguments.retain(|flag| own.iter().all(|(name, _)| flag[2..].split('=').next() != Some(name)));
    proxy.arguments.retain(|flag| !flag.starts_with("--cache-dir="));
    proxy.arguments.extend(own.into_iter().map(argument));
    Service { name: CONTROLLER_SERVICE.to_owned(), ..proxy }
}

/// Whether one of the ingress's services sleeps until the cluster has a use for it.
pub(crate) fn is_dormant(host: &Host, service: &Service) -> bool {
    let kubeconfig = service.arguments.iter().find_map(|flag| flag.strip_prefix("--kubeconfig="));
    kubeconfig.is_some_and(|path| !host.path(path).exists())
}

/// Passes a renewed certificate or CA bundle on.
pub fn refresh(host: &Host) -> Result<()> {
    let mut active = [CONTROLLER, PROXY].into_iter().filter(|identity| identity.is_active(host));
    active.try_for_each(|identity| identity.activate(host))
}

impl Identity {
    /// Writes the kubeconfig. It embeds CA, certificate and key, so that one rename replaces all three.
    pub fn activate(&self, host: &Host) -> Result<()> {
        let read = |suffix: &str| files::read(&host.pki(&format!("{}.{suffix}", self.leaf)));
        let (identity, ca) =
            (PemPair { public: read("crt")?, private: read("key")? }, files::read(&host.pki("ca.crt"))?);
        let server = format!("https://{LOCAL_API}");
        let text = kubeconfig::text(&host.cluster.config.name, &server, &ca, self.leaf, &identity);
        fs::create_dir_all(host.path(self.directory))?;
        fs::set_permissions(host.path(self.directory), Permissions::from_mode(0o755))?;
        if self.user == PROXY.user {
            let cache = host.path(self.cache());
            fs::DirBuilder::new().recursive(true).mode(0o700).create(&cache)?;
            std::os::unix::fs::chown(cache, Some(self.user), Some(self.user))?;
        }
        files::write_secret_for(self.user, &host.path(self.kubeconfig()), text).map(drop)
    }

    /// Removes the kubeconfig, and the cached objects with their keys.
    pub fn deactivate(&self, host: &Host) -> Result<()> {
        for entry in fs::read_dir(host.path(self.cache())).into_iter().flatten() {
            files::remove(&entry?.path())?;
        }
        files::remove(&host.path(self.kubeconfig())).map(drop)
    }

    /// Whether the process has its kubeconfig.
    pub fn is_active(&self, host: &Host) -> bool {
        host.path(self.kubeconfig()).exists()
    }

    fn cache(&self) -> String {
        format!("{}/cache", self.directory)
    }

    pub fn kubeconfig(&self) -> String {
        format!("{}/kubeconfig", self.directory)
    }

    fn flags(&self) -> Flags {
        vec![
            ("kubeconfig", self.kubeconfig()),
            ("wait-for-kubeconfig", String::new()),
            ("run-as-user", self.user.to_string()),
        ]
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;
    use crate::machine::PKI;
    use crate::node::{leaves, services};
    use crate::pki::keys::Keys;

    #[test]
    fn it_runs_on_control_planes_that_have_the_binary_unless_disabled() {
        let binaries = tempfile::tempdir().unwrap();
        let mut host = Host::example(binaries.path());
        host.binaries.directory = binaries.path().to_owned();
        let runs = |host: &Host| services::components(host).any(|one| one == Component::Ingress);
        assert!(!runs(&host) && missing_binary(&host).is_some());
        fs::write(host.binaries.binary(Component::Ingress), "").unwrap();
        assert!(runs(&host) && missing_binary(&host).is_none());

        let mut worker = host.clone();
        worker.machine.control_plane = false;
        assert!(
            !runs(&worker) && leaves::required_by(&worker).iter().all(|leaf| leaf.name != INGRESS_CLIENT)
        );
        host.cluster.config.disable.insert(BuiltIn::Ingress);
        assert!(!runs(&host));
    }

    #[test]
    fn an_upgraded_cluster_keeps_one_process_and_shared_addresses_until_it_asks() {
        let binaries = tempfile::tempdir().unwrap();
        fs::write(binaries.path().join("windlass-ingress"), "").unwrap();
        for (defaults, section, control_plane, expected) in [
            (0, "null", true, "65521"),
            (0, "{}", true, "65521 controller; 65522 proxy"),
            (3, "null", true, "dedicated 65521 controller; 65522 proxy dedicated"),
            (3, "null", false, ""),
            (3, "{nodes: [other], gatewayAddresses: shared}", true, "65521 controller"),
            (0, "{nodes: [own]}", false, "65522 proxy"),
        ] {
            let mut host = Host::example(binaries.path());
            host.binaries.directory = binaries.path().to_owned();
            (host.machine.name, host.machine.control_plane) = ("own".to_owned(), control_plane);
            host.cluster.defaults = defaults;
            host.cluster.config.load_balancer_range = Some("192.0.2.128/28".to_owned());
            host.cluster.config.ingress = serde_yaml::from_str(section).unwrap();
            let describe = |service: Service| {
                let flags = service.arguments.iter().filter_map(|flag| flag.split_once('='));
                let shown = flags
                    .filter(|(name, _)| matches!(*name, "--run-as-user" | "--role" | "--gateway-addresses"));
                Vec::from_iter(shown.map(|(_, value)| value)).join(" ")
            };
            let all =
                services::desired(&host).into_iter().filter(|service| service.name.starts_with("ingress"));
            assert_eq!(Vec::from_iter(all.map(describe)).join("; "), expected, "{defaults} {section}");
        }
    }

    #[test]
    fn policies_of_an_upgraded_cluster_select_the_ingress_only_on_request() {
        for (defaults, fields, expected) in [
            (4, "{}", true),
            (4, "ingress: {networkPolicyIdentity: false}", false),
            (4, "disable: [pod-network]", false),
            (3, "ingress: {}", false),
            (0, "ingress: {networkPolicyIdentity: true}", true),
            (3, "ingress: {networkPolicyAliases: [{namespace: ingress-nginx}]}", true),
        ] {
            let mut host = Host::example("/".as_ref());
            host.cluster.defaults = defaults;
            host.cluster.config = serde_yaml::from_str(fields).unwrap();
            assert_eq!(policy_user(&host).is_some(), expected, "{defaults} {fields}");
        }
    }

    #[test]
    fn a_renewal_reaches_the_kubeconfig_but_does_not_create_it() {
        let root = tempfile::tempdir().unwrap();
        let host = Host::example(root.path());
        leaves::issue_all(&host, &Keys::create(&host.path(PKI)).unwrap()).unwrap();
        crate::node::renewal::repair(&host).unwrap();
        assert!(!CONTROLLER.is_active(&host));
        if !nix::unistd::geteuid().is_root() {
            return assert!(CONTROLLER.activate(&host).is_err(), "only root can give a file away");
        }
        CONTROLLER.activate(&host).unwrap();
        files::remove(&host.pki("ingress-client.key")).unwrap();
        crate::node::renewal::repair(&host).unwrap();

        let path = host.path(CONTROLLER.kubeconfig());
        let config = client::kubeconfig::Kubeconfig::read(&path).unwrap().config(None).unwrap();
        assert_eq!(config.credentials.certificate, Some(leaves::identity(&host, INGRESS_CLIENT).unwrap()));
        let metadata = path.metadata().unwrap();
        assert_eq!((metadata.uid(), metadata.mode() & 0o777), (CONTROLLER.user, 0o400));
    }
}
