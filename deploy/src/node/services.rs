//! Which programs a node runs, and with which flags.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::{
    API_PORT, CONTAINERD_SOCKET, Cluster, Condition, FRONT_PROXY, Machine, PAUSE_ARCHIVE, Programs, Service,
};

const STORE_PORT: u16 = 2379;
const STORE_PEER_PORT: u16 = 2380;
const ISSUER: &str = "https://kubernetes.default.svc.cluster.local";
const CONTROL_PLANE_TAINT: &str = "node-role.kubernetes.io/control-plane=:NoSchedule";

/// The services of `machine`, in the order in which a reader would start them.
pub(crate) fn services(cluster: &Cluster, machine: &Machine, programs: &Programs) -> Vec<Service> {
    let mut list = vec![containerd(), pause_image()];
    if machine.control_plane {
        list.push(store(cluster, machine, programs));
        list.push(api_server(cluster, machine, programs));
        list.push(scheduler(programs));
        list.push(controller_manager(cluster, programs));
    }
    list.push(kubelet(cluster, machine, programs));
    list.push(proxy(cluster, machine, programs));
    list
}

fn service(name: &str, program: PathBuf, flags: &[(&str, &str)]) -> Service {
    let flag = |(name, value): &(&str, &str)| match *value {
        "" => format!("--{name}"),
        value => format!("--{name}={value}"),
    };
    Service {
        name: name.to_owned(),
        program,
        arguments: flags.iter().map(flag).collect(),
        once: false,
        after: vec![],
    }
}

fn pki(file: &str) -> String {
    format!("/etc/windlass/pki/{file}")
}

fn containerd() -> Service {
    service("containerd", "containerd".into(), &[("config", "/etc/containerd/config.toml")])
}

fn pause_image() -> Service {
    let words = ["--address", CONTAINERD_SOCKET, "--namespace", "k8s.io", "images", "import", PAUSE_ARCHIVE];
    Service {
        name: "pause-image".to_owned(),
        program: "ctr".into(),
        arguments: words.map(str::to_owned).into(),
        once: true,
        after: vec![Condition::Socket(CONTAINERD_SOCKET.into())],
    }
}

fn store(cluster: &Cluster, machine: &Machine, programs: &Programs) -> Service {
    let at = |port: u16| format!("https://{}", SocketAddr::new(machine.address, port));
    let member =
        |one: &Machine| format!("{}=https://{}", one.name, SocketAddr::new(one.address, STORE_PEER_PORT));
    let members: Vec<String> = cluster.members.iter().map(member).collect();
    service(
        "store",
        programs.folder.join(&programs.store),
        &[
            ("name", &machine.name),
            ("data-dir", "/var/lib/windlass/store"),
            ("listen-client-urls", &format!("{},https://127.0.0.1:{STORE_PORT}", at(STORE_PORT))),
            ("advertise-client-urls", &at(STORE_PORT)),
            ("listen-peer-urls", &at(STORE_PEER_PORT)),
            ("initial-advertise-peer-urls", &at(STORE_PEER_PORT)),
            ("initial-cluster", &members.join(",")),
            ("initial-cluster-state", "new"),
            ("initial-cluster-token", &cluster.name),
            ("cert-file", &pki("store.crt")),
            ("key-file", &pki("store.key")),
            ("trusted-ca-file", &pki("store-ca.crt")),
            ("client-cert-auth", ""),
            ("peer-cert-file", &pki("store.crt")),
            ("peer-key-file", &pki("store.key")),
            ("peer-trusted-ca-file", &pki("store-ca.crt")),
            ("peer-client-cert-auth", ""),
            ("listen-metrics-urls", "http://127.0.0.1:2381"),
        ],
    )
}

fn api_server(cluster: &Cluster, machine: &Machine, programs: &Programs) -> Service {
    let mut stores = vec![format!("https://127.0.0.1:{STORE_PORT}")];
    let others = cluster.members.iter().filter(|one| one.name != machine.name);
    stores.extend(others.map(|one| format!("https://{}", SocketAddr::new(one.address, STORE_PORT))));
    let mut service = service(
        "apiserver",
        programs.folder.join("windlass-apiserver"),
        &[
            ("etcd-servers", &stores.join(",")),
            ("etcd-cafile", &pki("store-ca.crt")),
            ("etcd-certfile", &pki("store-client.crt")),
            ("etcd-keyfile", &pki("store-client.key")),
            ("bind-address", "0.0.0.0"),
            ("secure-port", &API_PORT.to_string()),
            ("advertise-address", &machine.address.to_string()),
            ("tls-cert-file", &pki("apiserver.crt")),
            ("tls-private-key-file", &pki("apiserver.key")),
            ("client-ca-file", &pki("ca.crt")),
            ("service-account-issuer", ISSUER),
            ("service-account-key-file", &pki("sa.pub")),
            ("service-account-signing-key-file", &pki("sa.key")),
            ("service-cluster-ip-range", &cluster.service_range.to_string()),
            ("kubelet-client-certificate", &pki("apiserver-kubelet-client.crt")),
            ("kubelet-client-key", &pki("apiserver-kubelet-client.key")),
            ("kubelet-certificate-authority", &pki("ca.crt")),
            ("requestheader-client-ca-file", &pki("front-proxy-ca.crt")),
            ("requestheader-allowed-names", FRONT_PROXY),
            ("proxy-client-cert-file", &pki("front-proxy-client.crt")),
            ("proxy-client-key-file", &pki("front-proxy-client.key")),
            ("authorization-mode", "Node,RBAC"),
            // Without it the Node authorizer lets a kubelet make pods that need any secret.
            ("enable-admission-plugins", "NodeRestriction"),
            ("allow-privileged", "true"),
        ],
    );
    service.after = vec![Condition::Port(SocketAddr::new([127, 0, 0, 1].into(), STORE_PORT))];
    service
}

fn scheduler(programs: &Programs) -> Service {
    let program = programs.folder.join("windlass-scheduler");
    service("scheduler", program, &[("kubeconfig", "/etc/windlass/scheduler.conf")])
}

fn controller_manager(cluster: &Cluster, programs: &Programs) -> Service {
    let mut service = service(
        "controller-manager",
        programs.folder.join("windlass-controller-manager"),
        &[
            ("kubeconfig", "/etc/windlass/controller-manager.conf"),
            ("allocate-node-cidrs", "true"),
            ("cluster-cidr", &cluster.pod_range.to_string()),
            ("root-ca-file", &pki("ca.crt")),
            ("cluster-signing-cert-file", &pki("ca.crt")),
            ("cluster-signing-key-file", &pki("ca.key")),
            ("load-balancer-range", &cluster.load_balancer_range),
            ("node-monitor-grace-period", &format!("{}s", cluster.node_grace_seconds)),
        ],
    );
    // A lab keeps its directory of binaries, which may be older than wladm.
    let flag = "--service-account-private-key-file";
    if !lacks_flag(&service.program, flag) {
        service.arguments.push(format!("{flag}={}", pki("sa.key")));
    }
    service
}

fn lacks_flag(binary: &Path, flag: &str) -> bool {
    let help = Command::new(binary).arg("--help").output();
    help.is_ok_and(|help| !String::from_utf8_lossy(&help.stdout).contains(flag))
}

fn kubelet(cluster: &Cluster, machine: &Machine, programs: &Programs) -> Service {
    let (address, dns) = (machine.address.to_string(), cluster.service_address(10).to_string());
    let certificate = (pki("kubelet.crt"), pki("kubelet.key"), pki("ca.crt"));
    let endpoint = format!("unix://{CONTAINERD_SOCKET}");
    let mut flags = vec![
        ("kubeconfig", "/etc/windlass/kubelet.conf"),
        ("hostname-override", &machine.name),
        ("node-ip", &address),
        ("container-runtime-endpoint", &endpoint),
        ("cluster-dns", &dns),
        ("tls-cert-file", &certificate.0),
        ("tls-private-key-file", &certificate.1),
        ("client-ca-file", &certificate.2),
        // All nodes share the machine's disk: whatever fills it, removing images here would not help.
        ("eviction-hard", "memory.available<100Mi"),
        ("image-gc-high-threshold", "100"),
    ];
    if machine.control_plane {
        flags.push(("register-with-taints", CONTROL_PLANE_TAINT));
    }
    let mut service = service("kubelet", programs.folder.join("windlass-kubelet"), &flags);
    service.after = vec![Condition::Finished("pause-image".to_owned())];
    service
}

fn proxy(cluster: &Cluster, machine: &Machine, programs: &Programs) -> Service {
    service(
        "proxy",
        programs.folder.join("windlass-proxy"),
        &[
            ("kubeconfig", "/etc/windlass/proxy.conf"),
            ("hostname-override", &machine.name),
            ("cluster-cidr", &cluster.pod_range.to_string()),
            ("cluster-dns", &cluster.service_address(10).to_string()),
        ],
    )
}
