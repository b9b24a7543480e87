//! The flags of k3s and kubeadm that the cluster file does not carry over, each with its counterpart.

use api::json::JsonExt;

use super::report::{Report, list};
use super::settings::Settings;

/// k3s's flags that other parts of the plan account for, or that only say how its hosts have joined.
const HANDLED: [&str; 27] = [
    "agent-token",
    "agent-token-file",
    "cluster-cidr",
    "cluster-dns",
    "cluster-domain",
    "cluster-init",
    "config",
    "debug",
    "default-runtime",
    "disable",
    "disable-helm-controller",
    "disable-kube-proxy",
    "disable-network-policy",
    "flannel-backend",
    "kubelet-arg",
    "node-label",
    "node-name",
    "node-taint",
    "protect-kernel-defaults",
    "secrets-encryption",
    "server",
    "service-cidr",
    "service-node-port-range",
    "tls-san",
    "token",
    "token-file",
    "with-node-id",
];
const USUAL_VARIABLES: [&str; 5] =
    ["K3S_DATA_DIR", "K3S_NODE_NAME", "K3S_TOKEN", "K3S_TOKEN_FILE", "K3S_URL"];
/// The starts of other flags, with their counterparts. The first that matches counts.
const COUNTERPARTS: [(&str, &str); 34] = [
    ("advertise-address", "use a host's `address`"),
    ("bind-address", "use a host's `address`"),
    ("container-runtime-endpoint", "use `containerRuntimeEndpoint`"),
    ("data-dir", "use a host's `dataDir`"),
    ("datastore-", "the cluster runs its own store"),
    ("default-local-storage-path", "give the kubelet --local-volume-dir in `extraFlags`"),
    ("disable-cloud-controller", "for a vendor's controller, set `cloudProvider: external`"),
    ("docker", "pods run on containerd, which does not have Docker's images"),
    ("egress-selector-mode", "the API server connects directly to kubelets and webhooks"),
    ("embedded-registry", "hosts share no images, so use a mirror in `registries`"),
    ("etcd-arg", "use `extraFlags.store`"),
    ("etcd-expose-metrics", "see the manual's page on monitoring for the store's metrics"),
    ("etcd-", "use `backup`"),
    ("flannel-iface", "pods' traffic uses the interface of a host's `address`"),
    ("flannel-ipv6-masq", "the built-in pod network masquerades both IP families"),
    ("flannel-", "use `podNetwork` and `podMTU`"),
    ("https-listen-port", "the API is always at port 6443"),
    ("image-credential-provider-", "give the kubelet this flag in `extraFlags`"),
    ("kube-apiserver-arg", "use `extraFlags.apiserver`"),
    ("kube-controller-manager-arg", "use `extraFlags.controller-manager`"),
    ("kube-proxy-arg", "use `extraFlags.proxy`"),
    ("kube-scheduler-arg", "use `extraFlags.scheduler`, or `schedulerConfig`"),
    ("node-external-", "use a host's `publicAddress`"),
    ("node-ip", "use a host's `address`"),
    ("nonroot-devices", "set device_ownership_from_security_context in `containerd.settings`"),
    ("private-registry", "use `registries`"),
    ("resolv-conf", "give the kubelet and the proxy this flag in `extraFlags`"),
    ("rootless", "Windlass runs as root"),
    ("secrets-encryption-", "Secrets are encrypted by default"),
    ("selinux", "see the manual's requirements for SELinux"),
    ("snapshotter", "use `containerd.snapshotter`"),
    ("system-default-registry", "the built-in features need no image"),
    ("vpn-auth", "use `podNetwork: wireguard`, or run the VPN yourself and set each host's `address`"),
    ("write-kubeconfig", "only root reads /etc/windlass/admin.conf, and others get their own kubeconfig"),
];

pub(crate) fn describe(settings: &Settings, report: &mut Report) {
    let mut lines = Vec::new();
    for (flag, values) in settings.flags.iter().filter(|(flag, _)| !HANDLED.contains(&flag.as_str())) {
        let inner =
            values.iter().filter(|_| flag.ends_with("-arg")).filter_map(|value| value.split('=').next());
        let counterpart = COUNTERPARTS.iter().find(|(start, _)| flag.starts_with(start));
        let counterpart = counterpart.map_or("the plan knows no counterpart", |(_, text)| *text);
        lines.push(format!("{}: {counterpart}.", format!("--{flag} {}", list(inner)).trim_end()));
    }

    let variables = settings.variables.iter().filter(|name| !USUAL_VARIABLES.contains(&name.as_str()));
    lines.extend(variables.map(|name| format!("The environment variable {name}.")));

    for component in ["apiServer", "controllerManager", "scheduler"] {
        let arguments = &settings.kubeadm[component]["extraArgs"];
        let names = arguments
            .items()
            .iter()
            .map(|argument| argument["name"].str())
            .chain(arguments.members().map(|(name, _)| name.as_str()));
        lines.extend(names.map(|name| format!("{component} --{name}: use `extraFlags`.")));
    }

    let text = "The cluster file does not carry these over. Their values are left out, since they may be credentials. \
                The manual's reference lists the flags that each component has.";
    report.section("Flags of the old cluster", text, lines);
}
