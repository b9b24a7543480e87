//! Which binaries a node runs, and with which flags.

use std::net::SocketAddr;
use std::path::Path;

use api::Release;
use defaults::port::{self, NODE_PORT_RANGE, RESERVED, WIREGUARD};

use super::help::FlagFilter;
use super::host::Host;
use super::leaves::FRONT_PROXY;
use super::runtime::{self, Containerd};
use super::supervisor::Supervisor;
use super::{Condition, Service, hardened, ingress, store_user, wildcards};
use crate::cluster::generations::Feature;
use crate::config::{BuiltIn, ClusterConfig, Component, kubernetes_version};
use crate::machine::{API_PORT, ETC, LOCAL_API, PKI, STORE_DATA, STORE_PEER_PORT, STORE_PORT};
use crate::pki::keys::ENCRYPTION;
use crate::text::comma_separated;

/// The service that runs `wladm agent`.
pub const AGENT: &str = "agent";
/// The service of a host's own container runtime.
pub const CONTAINERD: &str = "containerd";
pub(super) const FEATURE_GATES: &str = "feature-gates";
const PAUSE_IMAGE: &str = "pause-image";
const CONTROL_PLANE_TAINT: &str = "node-role.kubernetes.io/control-plane=:NoSchedule";
/// The host's WireGuard private key, which the agent creates and the proxy reads.
pub const WIREGUARD_KEY: &str = "/etc/windlass/wireguard.key";

pub(super) type Flags = Vec<(&'static str, String)>;

/// The components that `host` runs.
pub fn components(host: &Host) -> impl Iterator<Item = Component> {
    Component::ALL.into_iter().chain([Component::Ingress]).filter(|component| match component {
        _ if host.settings.witness => *component == Component::Store,
        Component::Kubelet => true,
        Component::Proxy => host.cluster.config.has(BuiltIn::Proxy),
        // The binary directories of earlier releases lack it.
        Component::Ingress => ingress::is_wanted(host) && host.binaries.binary(Component::Ingress).exists(),
        _ => host.machine.control_plane,
    })
}

/// The services of `host`, each after those it needs.
pub fn desired(host: &Host) -> Vec<Service> {
    let (servers, clients): (Vec<_>, Vec<_>) =
        components(host).partition(|component| *component <= Component::Apiserver);
    let of = |list: Vec<Component>| list.into_iter().map(|one| component(host, one));
    let (clients, proxy) = clients.into_iter().partition(|component| *component != Component::Ingress);
    let controller = ingress::has_controller_service(host)
        .then(|| ingress::controller_service(component(host, Component::Ingress)));
    let all = container_runtime(host).into_iter().chain(of(servers)).chain([agent(host)]);
    all.chain(of(clients)).chain(controller).chain(of(proxy)).collect()
}

/// containerd and the import of the pause image, unless the user runs the runtime.
pub(crate) fn container_runtime(host: &Host) -> Vec<Service> {
    let Some(containerd) = Containerd::on(host) else { return Vec::new() };
    let import = Service {
        once: true,
        after: vec![Condition::Socket(containerd.socket.into())],
        ..service(PAUSE_IMAGE, Path::new("ctr"), runtime::images::import_pause(host, containerd))
    };
    vec![
        service(CONTAINERD, Path::new("containerd"), vec![format!("--config={}", containerd.config)]),
        import,
    ]
}

/// The host's agent.
pub(crate) fn agent(host: &Host) -> Service {
    service(AGENT, &host.wladm, vec!["agent".to_owned()])
}

/// The service of one component. The configuration's extra flags replace wladm's of the same name.
pub fn component(host: &Host, component: Component) -> Service {
    plan(host, component).0
}

/// A warning for each component that runs without some of wladm's flags.
pub fn dropped_flags(host: &Host) -> impl Iterator<Item = String> {
    let plans = components(host).map(|one| plan(host, one)).filter(|(_, dropped)| !dropped.is_empty());
    plans.map(|(service, dropped)| {
        let names = Vec::from_iter(dropped.iter().map(|(name, _)| format!("--{name}"))).join(", ");
        format!("Warning: left out flags that {} does not support: {names}", service.binary.display())
    })
}

/// A component's service, and the flags that its binary lacks.
fn plan(host: &Host, component: Component) -> (Service, Flags) {
    let filter = &mut FlagFilter { binary: host.binaries.binary(component), dropped: Flags::new() };
    let local = |port: u16| Condition::Port(SocketAddr::new(LOCAL_API.ip(), port));
    let kubeconfig = ("kubeconfig", format!("{ETC}/{}.conf", component.name()));
    let client = |flags: Flags| ([vec![kubeconfig], flags].concat(), vec![local(LOCAL_API.port())]);
    let (mut flags, mut after) = match component {
        Component::Store => (store(host), Vec::new()),
        Component::Apiserver => (api_server(host, filter), vec![local(STORE_PORT)]),
        Component::Scheduler => client(scheduler(host, filter)),
        Component::ControllerManager => client(controller_manager(host, filter)),
        Component::Kubelet => client(kubelet(host, filter)),
        Component::Proxy => client(proxy(host, filter)),
        Component::Ingress => (ingress::flags(host, filter), Vec::new()),
    };
    if component == Component::Kubelet && Containerd::on(host).is_some() {
        after.push(Condition::Finished(PAUSE_IMAGE.to_owned()));
    }
    flags.extend(release_flag(host, component).filter(|flag| {
        // The API server must fail rather than serve another release. Another component may be upstream's.
        component == Component::Apiserver || filter.serves(flag.clone())
    }));
    let profile = hardened::flags(host, component);
    flags.retain(|(name, _)| profile.iter().all(|(other, _)| other != name));
    flags.extend(profile);
    let extra = host.cluster.config.extra_flags.get(&component).map_or(&[][..], Vec::as_slice);
    let is_replaced = |name: &str| extra.iter().any(|flag| flag[2..].split('=').next() == Some(name));
    // Repeated `--feature-gates` add up, and the last value of a gate wins. Admission plugins add up too, and
    // only the hardened profile has one that a valid extra flag can lack.
    let adds_up = |name: &str| {
        name == FEATURE_GATES || name == "enable-admission-plugins" && host.cluster.config.is_hardened()
    };
    let defaults = flags.into_iter().filter(|(name, _)| adds_up(name) || !is_replaced(name)).map(argument);
    let mut arguments = defaults.chain(extra.iter().cloned()).collect();
    if component == Component::Kubelet {
        host.settings.add_to_kubelet(&mut arguments);
    }
    wildcards::apply(host, component, &mut arguments);
    (Service { after, ..service(component.name(), &filter.binary, arguments) }, filter.dropped.clone())
}

/// The flag that selects the cluster's Kubernetes release, unless the component serves it by default.
pub(super) fn release_flag(host: &Host, component: Component) -> Option<(&'static str, String)> {
    let release = host.cluster.config.release();
    let has_flag = !matches!(component, Component::Store | Component::Ingress);
    (has_flag && release != Release::DEFAULT).then(|| (kubernetes_version::FLAG, release.to_string()))
}

/// The release for a new cluster: the latest, unless the host's API server is of an earlier Windlass or upstream's.
pub fn latest_release(host: &Host) -> Release {
    let mut filter = FlagFilter { binary: host.binaries.binary(Component::Apiserver), dropped: Flags::new() };
    let is_served = filter.serves((kubernetes_version::FLAG, Release::LATEST.to_string()));
    if is_served { Release::LATEST } else { Release::DEFAULT }
}

/// A flag on a command line; an empty value makes it a switch.
pub(super) fn argument((name, value): (&str, String)) -> String {
    if value.is_empty() { format!("--{name}") } else { format!("--{name}={value}") }
}

fn service(name: &str, binary: &Path, arguments: Vec<String>) -> Service {
    Service { name: name.to_owned(), binary: binary.to_owned(), arguments, once: false, after: Vec::new() }
}

fn pki(file: &str) -> String {
    format!("{PKI}/{file}")
}

fn store(host: &Host) -> Flags {
    let directory = if store_user::is_wanted(host) { store_user::DIRECTORY } else { PKI };
    let pki = |file: &str| format!("{directory}/{file}");
    let (clients, peers) = (host.machine.url(STORE_PORT), host.machine.url(STORE_PEER_PORT));
    let mut flags = vec![
        ("name", host.machine.name.clone()),
        ("data-dir", STORE_DATA.to_owned()),
        ("listen-client-urls", format!("{clients},https://127.0.0.1:{STORE_PORT}")),
        ("advertise-client-urls", clients),
        ("listen-peer-urls", peers.clone()),
        ("initial-advertise-peer-urls", peers),
        ("initial-cluster-token", host.cluster.config.name.clone()),
        ("cert-file", pki("store.crt")),
        ("key-file", pki("store.key")),
        ("trusted-ca-file", pki("store-ca.crt")),
        ("client-cert-auth", String::new()),
        ("peer-cert-file", pki("store.crt")),
        ("peer-key-file", pki("store.key")),
        ("peer-trusted-ca-file", pki("store-ca.crt")),
        ("peer-client-cert-auth", String::new()),
        ("listen-metrics-urls", "http://127.0.0.1:2381".to_owned()),
        ("heartbeat-interval", "100".to_owned()),
        ("election-timeout", "700".to_owned()),
    ];
    if let Some(start) = &host.store {
        flags.push(("initial-cluster", start.members.join(",")));
        flags.push(("initial-cluster-state", if start.existing { "existing" } else { "new" }.to_owned()));
    }
    flags
}

/// The API server's flags. It uses only the store member beside it, so no flag changes with the membership. If that
/// member fails, the server is not ready and the agents turn to another.
fn api_server(host: &Host, filter: &mut FlagFilter) -> Flags {
    let config = &host.cluster.config;
    let any = if host.addresses().chain(config.virtual_ip).any(|address| address.is_ipv6()) {
        "::"
    } else {
        "0.0.0.0"
    };
    let mut flags = vec![
        ("etcd-servers", format!("https://127.0.0.1:{STORE_PORT}")),
        ("etcd-cafile", pki("store-ca.crt")),
        ("etcd-certfile", pki("store-client.crt")),
        ("etcd-keyfile", pki("store-client.key")),
        ("bind-address", any.to_owned()),
        ("secure-port", API_PORT.to_string()),
        ("advertise-address", host.machine.address.to_string()),
        ("tls-cert-file", pki("apiserver.crt")),
        ("tls-private-key-file", pki("apiserver.key")),
        ("client-ca-file", pki("ca.crt")),
        ("service-account-issuer", format!("https://kubernetes.default.svc.{}", config.cluster_domain)),
        ("service-account-key-file", pki("sa.pub")),
        ("service-account-signing-key-file", pki("sa.key")),
        ("service-cluster-ip-range", comma_separated(config.service_ranges.iter().map(|range| range.0))),
        ("kubelet-client-certificate", pki("apiserver-kubelet-client.crt")),
        ("kubelet-client-key", pki("apiserver-kubelet-client.key")),
        ("kubelet-certificate-authority", pki("ca.crt")),
        ("requestheader-client-ca-file", pki("front-proxy-ca.crt")),
        ("requestheader-allowed-names", FRONT_PROXY.to_owned()),
        ("proxy-client-cert-file", pki("front-proxy-client.crt")),
        ("proxy-client-key-file", pki("front-proxy-client.key")),
        ("authorization-mode", "Node,RBAC".to_owned()),
        // Without it the Node authorizer lets a kubelet make pods that need any secret.
        ("enable-admission-plugins", "NodeRestriction".to_owned()),
        ("enable-bootstrap-token-auth", "true".to_owned()),
        ("allow-privileged", "true".to_owned()),
    ];
    if config.extra_flag(Component::Apiserver, "authorization-config").is_some() {
        flags.retain(|(name, _)| *name != "authorization-mode");
    }
    let mut newer = vec![("client-revocation-list", crate::cluster::revocations::NAME.to_owned())];
    newer.extend(feature_gates(host));
    if config.has(BuiltIn::SecretsEncryption) {
        flags.push(("encryption-provider-config", pki(ENCRYPTION)));
        if config.extra_flag(Component::Apiserver, "encryption-provider-config").is_none() {
            newer.push(("encryption-provider-config-automatic-reload", "true".to_owned()));
        }
    }
    if config.has(BuiltIn::Metrics) {
        newer.push(("resource-metrics", String::new()));
    }
    flags.extend(filter.supported(newer));
    flags
}

fn scheduler(host: &Host, filter: &mut FlagFilter) -> Flags {
    let mut flags = secure_port(host, filter, Component::Scheduler, port::SCHEDULER_OPS);
    flags.extend(super::scheduler::file(host).map(|(path, _)| ("config", path)));
    let config = host.cluster.config.scheduler_config.as_ref();
    if config.is_none_or(|config| config["delayCacheUntilActive"].is_null()) {
        flags.extend(cold_standby(host, filter));
    }
    flags
}

fn controller_manager(host: &Host, filter: &mut FlagFilter) -> Flags {
    let config = &host.cluster.config;
    let mut flags = vec![
        ("allocate-node-cidrs", "true".to_owned()),
        ("cluster-cidr", pod_ranges(host)),
        ("root-ca-file", pki("ca.crt")),
        ("cluster-signing-cert-file", pki("ca.crt")),
        ("cluster-signing-key-file", pki("ca.key")),
        ("cluster-signing-duration", format!("{}s", config.lifetime().as_secs())),
    ];
    flags.extend(config.cloud_provider.map(|_| ("cloud-provider", "external".to_owned())));
    flags.extend(config.load_balancer_range.clone().map(|range| ("load-balancer-range", range)));
    flags.extend(secure_port(host, filter, Component::ControllerManager, port::CONTROLLER_MANAGER_OPS));
    let key = ("service-account-private-key-file", pki("sa.key"));
    let newer = [vec![key], node_load_balancer(host), feature_gates(host)].concat();
    flags.extend(filter.supported(newer));
    flags.extend(super::acme::flags(config));
    flags.extend(cold_standby(host, filter));
    flags
}

/// The gates of the API server and the controller manager.
fn feature_gates(host: &Host) -> Flags {
    let is_on = host.cluster.defaults_to(Feature::HpaScaleToZero);
    Vec::from_iter(is_on.then(|| (FEATURE_GATES, "HPAScaleToZero=true".to_owned())))
}

/// The flag that keeps the standbys of an upgraded cluster without caches: pods on its hosts may be using the memory.
fn cold_standby(host: &Host, filter: &mut FlagFilter) -> Flags {
    if host.cluster.defaults_to(Feature::WarmStandbys) {
        return Vec::new();
    }
    filter.supported(vec![("delay-cache-until-active", "true".to_owned())])
}

/// The flags that serve LoadBalancer Services on the nodes' addresses. An upgraded cluster must ask for that, since
/// the ports of its pending Services would open. So must a hardened one: tenants open ports, and nodes report the addresses.
fn node_load_balancer(host: &Host) -> Flags {
    let config = &host.cluster.config;
    let has_other = config.has_load_balancer_range()
        || config.cloud_provider.is_some()
        || config.extra_flag(Component::ControllerManager, "cloud-provider") == Some("external");
    let default = host.cluster.defaults_to(Feature::NodeLoadBalancer)
        && config.has(BuiltIn::Proxy)
        && !has_other
        && !config.is_hardened();
    if !config.node_load_balancer.unwrap_or(default) {
        return Vec::new();
    }
    vec![
        ("load-balancer-on-nodes", "true".to_owned()),
        ("load-balancer-reserved-ports", load_balancer_reserved_ports(config)),
    ]
}

/// The ports that no Service gets at the nodes' addresses.
pub fn load_balancer_reserved_ports(config: &ClusterConfig) -> String {
    // Whatever the flag says, the proxy reserves the API server's port.
    let own =
        config.extra_flag(Component::Proxy, "reserved-node-ports").map(|ports| format!("{ports},{API_PORT}"));
    let node_ports = config
        .extra_flag(Component::Proxy, "node-port-range")
        .or(config.extra_flag(Component::Apiserver, "service-node-port-range"))
        .filter(|range| range.contains('-'));
    format!("{},{}", own.unwrap_or_else(|| all_reserved_ports(config)), node_ports.unwrap_or(NODE_PORT_RANGE))
}

/// The flags for metrics over HTTPS at the host's address, beside plain HTTP on the same port of loopback. None where
/// extra flags move either address, as the two could overlap, and none in a hardened cluster.
fn secure_port(host: &Host, filter: &mut FlagFilter, component: Component, port: u16) -> Flags {
    let flags = vec![
        ("bind-address", host.machine.address.to_string()),
        ("secure-port", port.to_string()),
        ("tls-cert-file", pki("kubelet.crt")),
        ("tls-private-key-file", pki("kubelet.key")),
    ];
    let mut extra = host.cluster.config.extra_flags.get(&component).into_iter().flatten();
    let is_moved =
        extra.any(|flag| flag.starts_with("--bind-address") || flag.starts_with("--ops-bind-address"));
    let is_possible = !is_moved && !host.machine.address.is_loopback() && !host.cluster.config.is_hardened();
    if is_possible && filter.supported(flags.clone()) == flags { flags } else { Vec::new() }
}

fn kubelet(host: &Host, filter: &mut FlagFilter) -> Flags {
    let config = &host.cluster.config;
    let mut flags = vec![
        ("hostname-override", host.machine.name.clone()),
        ("node-ip", comma_separated(host.addresses())),
        ("container-runtime-endpoint", runtime::endpoint(host)),
        ("cluster-dns", config.dns_address().to_string()),
        ("cluster-domain", config.cluster_domain.clone()),
        ("tls-cert-file", pki("kubelet.crt")),
        ("tls-private-key-file", pki("kubelet.key")),
        ("client-ca-file", pki("ca.crt")),
    ];
    flags.extend(config.cloud_provider.map(|_| ("cloud-provider", "external".to_owned())));
    if host.machine.control_plane && config.taint_control_planes {
        flags.push(("register-with-taints", CONTROL_PLANE_TAINT.to_owned()));
    }
    let mut newer = Flags::new();
    if Containerd::on(host).is_some() {
        newer.push(("pinned-images-file", runtime::images::PINNED.to_owned()));
    }
    // Hosts of an upgraded cluster would start to reboot on a kernel oops.
    if host.cluster.defaults_to(Feature::KernelTunables) {
        newer.push(("set-kernel-tunables", "true".to_owned()));
    }
    if config.has(BuiltIn::PodNetwork) {
        newer.push(("pod-network-config", runtime::cni::proxy_file(host)));
        // Another runtime may have to pull its sandbox image.
        if Containerd::on(host).is_some() {
            newer.push(("try-sandboxes", "true".to_owned()));
        }
    }
    flags.extend(filter.supported(newer));
    if host.supervisor == Supervisor::Systemd {
        let shutdown = vec![
            ("shutdown-grace-period", "30s".to_owned()),
            ("shutdown-grace-period-critical-pods", "10s".to_owned()),
        ];
        flags.extend(filter.supported(shutdown));
    } else {
        // A lab's nodes share the machine's disk: whatever fills it, removing pods or images here would not help.
        flags.push(("eviction-hard", "memory.available<100Mi".to_owned()));
        flags.push(("image-gc-high-threshold", "100".to_owned()));
    }
    flags
}

fn proxy(host: &Host, filter: &mut FlagFilter) -> Flags {
    let config = &host.cluster.config;
    let mut flags = vec![
        ("hostname-override", host.machine.name.clone()),
        ("cluster-cidr", pod_ranges(host)),
        ("cluster-domain", config.cluster_domain.clone()),
    ];
    if config.has(BuiltIn::Dns) {
        flags.push(("cluster-dns", config.dns_address().to_string()));
    }
    flags.extend(config.pod_network_flag().map(|mode| ("pod-network", mode.to_owned())));
    flags.extend(config.pod_mtu.map(|mtu| ("pod-mtu", mtu.to_string())));
    flags.extend(config.has_wireguard().then(|| ("wireguard-key-file", WIREGUARD_KEY.to_owned())));
    if runtime::cni::runtime_directory(host) == runtime::cni::PRIVATE {
        flags.push(("cni-conf-dir", runtime::cni::PRIVATE.to_owned()));
    }
    let mut newer = [reserved(config), reserved_ports(host)].concat();
    if !config.has_load_balancer_range() {
        newer.push(("hold-load-balancer-addresses", "false".to_owned()));
    }
    if config.has(BuiltIn::Dns) && host.cluster.defaults_to(Feature::NodeNames) {
        newer.push(("dns-node-names", String::new()));
    }
    newer.extend(ingress::policy_user(host).map(|user| ("ingress-user", user.to_string())));
    if runtime::cni::wants_bandwidth(host) {
        newer.push(("cni-bandwidth", String::new()));
    }
    flags.extend(filter.supported(newer));
    flags
}

/// The proxy's flags for what no Service may take over.
fn reserved(config: &ClusterConfig) -> Flags {
    let ranges = config.service_ranges.iter().map(|range| range.0.to_string());
    let addresses = ranges.chain(config.virtual_ip.map(|address| address.to_string()));
    let mut flags = vec![("reserved-addresses", comma_separated(addresses))];
    // The first of `extraSANs` stands for the balancer in front of the API servers.
    if let Some(name) = config.extra_sans.iter().find(|name| !name.starts_with('*')) {
        let name = if name.contains(':') { format!("[{name}]") } else { name.clone() };
        flags.push(("control-plane-endpoint", format!("{name}:{API_PORT}")));
    }
    let node_ports = config.extra_flag(Component::Apiserver, "service-node-port-range");
    flags.extend(node_ports.map(|range| ("node-port-range", range.to_owned())));
    flags
}

/// The proxy's flags for the ports that no pod or Service may take over. A cluster that an earlier release created
/// reserves only those that its own components listen on, since its workloads may use the others.
fn reserved_ports(host: &Host) -> Flags {
    const NODES: &str = "6444,8472,10248-10250,10256";
    const CONTROL_PLANES: &str = "2379-2381,6443,10244,10257,10259";
    let config = &host.cluster.config;
    let (node, control_plane) = if host.cluster.defaults_to(Feature::AllReservedPorts) || config.is_hardened()
    {
        (all_reserved_ports(config), config.has(BuiltIn::Ingress).then(|| config.ingress_ports()))
    } else if host.machine.control_plane {
        (format!("{NODES},{CONTROL_PLANES}"), None)
    } else {
        (NODES.to_owned(), Some(CONTROL_PLANES.to_owned()))
    };
    let node = comma_separated([&*node].into_iter().chain(ingress::target_ports(&host.cluster)));
    let mut flags = vec![("reserved-node-ports", node)];
    flags.extend(control_plane.map(|ports| ("reserved-control-plane-ports", ports)));
    flags.extend(
        ingress::chosen_nodes(&host.cluster).map(|nodes| ("ingress-nodes", comma_separated(nodes.iter()))),
    );
    flags
}

/// The ports that no host port gets in a new cluster.
pub fn all_reserved_ports(config: &ClusterConfig) -> String {
    if config.has_wireguard() { format!("{RESERVED},{WIREGUARD}") } else { RESERVED.to_owned() }
}

fn pod_ranges(host: &Host) -> String {
    comma_separated(host.cluster.config.pod_ranges.iter().map(|range| range.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_extra_flag_replaces_only_the_flag_of_its_name() {
        let mut host = Host::example(Path::new("/"));
        let extra = vec!["--cluster-dns=192.0.2.53".to_owned(), "--max-pods=9".to_owned()];
        host.cluster.config.extra_flags.insert(Component::Kubelet, extra);
        let arguments = component(&host, Component::Kubelet).arguments;
        let starting =
            |prefix: &str| arguments.iter().filter(|one| one.starts_with(prefix)).collect::<Vec<_>>();
        assert_eq!(starting("--cluster-d"), ["--cluster-domain=cluster.local", "--cluster-dns=192.0.2.53"]);
        assert_eq!(starting("--max-pods"), ["--max-pods=9"]);
    }

    #[test]
    fn a_flag_that_a_binary_lacks_is_left_out_and_reported() {
        let root = tempfile::tempdir().unwrap();
        let mut host = Host::example(root.path());
        host.binaries.directory = root.path().to_owned();
        std::os::unix::fs::symlink("/bin/true", host.binaries.binary(Component::Apiserver)).unwrap();
        assert!(!component(&host, Component::Apiserver).arguments.concat().contains("--resource-metrics"));
        assert!(String::from_iter(dropped_flags(&host)).ends_with(", --resource-metrics"));
    }

    #[test]
    fn a_new_clusters_gate_precedes_the_users_if_the_binary_knows_it() {
        let both = ["--feature-gates=HPAScaleToZero=true", "--feature-gates=ComponentFlagz=false"];
        let root = tempfile::tempdir().unwrap();
        let mut host = Host::example(root.path());
        host.binaries.directory = root.path().to_owned();
        for one in [Component::Apiserver, Component::ControllerManager] {
            host.cluster.config.extra_flags.insert(one, vec![both[1].to_owned()]);
            let binary = host.binaries.binary(one);
            let mut gates = |generation| {
                host.cluster.defaults = generation;
                let arguments = component(&host, one).arguments.into_iter();
                Vec::from_iter(arguments.filter(|flag| flag.contains(FEATURE_GATES)))
            };
            assert_eq!(gates(3), both[1..]);
            assert_eq!(gates(4), both);
            std::os::unix::fs::symlink("/bin/true", binary).unwrap();
            assert_eq!(gates(4), both[1..]);
        }
    }

    #[test]
    fn the_proxy_learns_the_clusters_own_addresses() {
        let extra_sans = vec!["*.example.com".to_owned(), "fd00::1".to_owned()];
        let config = ClusterConfig {
            virtual_ip: Some([192, 0, 2, 10].into()),
            extra_sans,
            ..ClusterConfig::default()
        };
        assert_eq!(
            Vec::from_iter(reserved(&config).into_iter().map(argument)),
            ["--reserved-addresses=10.96.0.0/16,192.0.2.10", "--control-plane-endpoint=[fd00::1]:6443"]
        );
    }

    #[test]
    fn only_a_new_cluster_without_another_load_balancer_uses_its_nodes_unasked() {
        let new = crate::cluster::generations::CURRENT_DEFAULTS;
        for (defaults, fields, expected) in [
            (new, "{}", true),
            (new, "nodeLoadBalancer: false", false),
            (new, "loadBalancerRange: 192.0.2.0/28", false),
            (new, "cloudProvider: external", false),
            (new, "disable: [proxy]", false),
            (0, "{}", false),
            (2, "{}", false),
            (new, "profile: hardened", false),
            (0, "nodeLoadBalancer: true", true),
        ] {
            let mut host = Host::example(Path::new("/"));
            (host.cluster.defaults, host.cluster.config) = (defaults, serde_yaml::from_str(fields).unwrap());
            assert_eq!(!node_load_balancer(&host).is_empty(), expected, "{defaults} {fields}");
        }
    }

    #[test]
    fn only_a_raised_cluster_passes_its_release() {
        let mut host = Host::example(Path::new("/"));
        let flagged = |host: &Host| {
            let has_flag = |one: &Component| {
                component(host, *one).arguments.iter().any(|flag| flag.starts_with("--emulated-version"))
            };
            Vec::from_iter(Component::ALL.into_iter().filter(has_flag))
        };
        assert_eq!(flagged(&host), []);

        host.cluster.config.set_release(Release::V1_37);
        assert_eq!(flagged(&host), Component::ALL[1..]);
    }

    #[test]
    fn metrics_are_on_unless_disabled_or_in_the_way() {
        let mut host = Host::example(Path::new("/"));
        let has = |host: &Host| {
            [(Component::Apiserver, "--resource-metrics"), (Component::Scheduler, "--secure-port=10259")]
                .map(|(one, flag)| component(host, one).arguments.iter().any(|given| given == flag))
        };
        assert_eq!(has(&host), [true, true]);
        host.cluster.config.disable.insert(BuiltIn::Metrics);
        let extra = vec!["--ops-bind-address=0.0.0.0:10259".to_owned()];
        host.cluster.config.extra_flags.insert(Component::Scheduler, extra);
        assert_eq!(has(&host), [false, false]);
    }

    #[test]
    fn a_worker_with_an_external_runtime_and_no_proxy_runs_the_agent_and_the_kubelet() {
        let mut host = Host::example(Path::new("/"));
        host.machine.control_plane = false;
        host.cluster.config.disable.insert(BuiltIn::Proxy);
        host.cluster.config.container_runtime_endpoint = Some("unix:///run/crio/crio.sock".to_owned());
        let services = desired(&host);
        assert_eq!(services.iter().map(|one| &one.name).collect::<Vec<_>>(), ["agent", "kubelet"]);
        assert_eq!(services[1].after, [Condition::Port(LOCAL_API)]);
    }

    #[test]
    fn only_new_and_hardened_clusters_reserve_ssh_and_the_ingress_ports() {
        let mut host = Host::example(Path::new("/"));
        let ports = |host: &Host| Vec::from_iter(reserved_ports(host).into_iter().map(|(_, ports)| ports));
        assert_eq!(ports(&host), ["6444,8472,10248-10250,10256,2379-2381,6443,10244,10257,10259"]);
        host.machine.control_plane = false;
        assert_eq!(ports(&host), ["6444,8472,10248-10250,10256", "2379-2381,6443,10244,10257,10259"]);

        let all = "22,2379-2381,6443-6445,8472,10241-10244,10248-10250,10255-10259";
        let mut hardened = host.clone();
        hardened.cluster.config.profile = crate::config::Profile::Hardened;
        assert_eq!(ports(&hardened), [all, "80,443"]);
        host.cluster.defaults = crate::cluster::generations::CURRENT_DEFAULTS;
        host.cluster.config.extra_flags.insert(Component::Ingress, vec!["--http-port=8080".to_owned()]);
        assert_eq!(ports(&host), [all, "8080,443"]);
        host.cluster.config.disable.insert(BuiltIn::Ingress);
        assert_eq!(ports(&host), [all]);
    }

    #[test]
    fn an_upgraded_cluster_has_warm_standbys_only_on_request() {
        for (defaults, fields, expected) in [
            (crate::cluster::generations::CURRENT_DEFAULTS, "{}", [false, false]),
            (0, "{}", [true, true]),
            (0, "schedulerConfig: {delayCacheUntilActive: false}", [false, true]),
            (0, "extraFlags: {scheduler: [--delay-cache-until-active=false]}", [false, true]),
        ] {
            let mut host = Host::example(Path::new("/"));
            (host.cluster.defaults, host.cluster.config) = (defaults, serde_yaml::from_str(fields).unwrap());
            let flag = "--delay-cache-until-active=true".to_owned();
            let is_cold = |one| component(&host, one).arguments.contains(&flag);
            assert_eq!(
                [Component::Scheduler, Component::ControllerManager].map(is_cold),
                expected,
                "{fields}"
            );
        }
    }
}
