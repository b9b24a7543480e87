//! Each part that k3s or kubeadm supplies, with its successor.

use std::collections::BTreeSet;

use api::Release;
use api::json::JsonExt;
use wladm_host::config::{BuiltIn, ClusterConfig};

use super::inventory::Inventory;
use super::metadata::{ADD_ONS, Metadata};
use super::report::{Report, list};
use super::settings::Settings;

pub(crate) fn describe(
    inventory: &Inventory,
    settings: &Settings,
    config: &ClusterConfig,
    report: &mut Report,
) {
    let mut lines = Vec::from_iter(version(inventory));
    lines.extend(network(settings, config).map(str::to_owned));
    if settings.is_k3s {
        lines.extend(of_k3s(inventory, settings, config));
    }
    report.section("The parts of the old cluster", "Each is carried over, replaced, or left to you.", lines);

    let all =
        ["ConfigMap", "Deployment", "Service", "StorageClass"].iter().flat_map(|kind| inventory.all(kind));
    let text = "Their successors do not read them, or have the same names and other contents. Leave them out when you apply \
                your manifests. To keep your own CoreDNS instead, add `dns` to `disable`, remove any CoreDNS from \
                `prerequisites.yaml`, and apply yours before Flux or Argo CD, which need DNS.";
    let taken_over = all.filter(|object| object.is_taken_over());
    report.section("Parts of k3s that your manifests define", text, taken_over.map(Metadata::title));

    let own = inventory.all("Addon.k3s.cattle.io").iter().filter(|add_on| !ADD_ONS.contains(&add_on.name()));
    let text = "k3s applied these files from its manifests directory. Apply them, or copy them to /var/lib/windlass/manifests.";
    report.section(
        "Add-ons",
        text,
        own.map(|add_on| format!("{}: {}", add_on.name(), add_on["spec"]["source"].str())),
    );
}

fn version(inventory: &Inventory) -> Option<String> {
    let nodes = inventory.all("Node").iter();
    let versions = BTreeSet::from_iter(
        nodes
            .map(|node| node["status"]["nodeInfo"]["kubeletVersion"].str())
            .filter(|version| !version.is_empty()),
    );
    (!versions.is_empty()).then(|| {
        format!(
            "Kubernetes {} is replaced by {}. Check that your charts and operators support it.",
            list(versions),
            Release::LATEST
        )
    })
}

fn network(settings: &Settings, config: &ClusterConfig) -> [&'static str; 3] {
    let dns = match config.has(BuiltIn::Dns) {
        true => "CoreDNS is replaced by the built-in DNS, which has no pods.",
        false if settings.disables("coredns") => {
            "Cluster DNS is left to you, as before. Pods resolve no name until it runs."
        }
        false => "CoreDNS is carried over in `prerequisites.yaml`, with its Service kube-dns.",
    };
    let proxy = match config.has(BuiltIn::Proxy) {
        true => {
            "kube-proxy is replaced by the built-in proxy, which uses nftables and serves no node port on loopback."
        }
        false => {
            "Services are left to your replacement of kube-proxy. It must reach the API server without a Service, so give \
             it a new address, as in Cilium's k8sServiceHost."
        }
    };
    let pods = match config.has_pod_network() {
        true => "The pod network and its policy controller are replaced by the built-in ones.",
        false => {
            "The pod network is left to your plugin. Install it right after the Secrets, since no node is Ready without it. \
             Its directories are now /etc/cni/net.d and /opt/cni/bin."
        }
    };
    [dns, proxy, pods]
}

fn of_k3s(inventory: &Inventory, settings: &Settings, config: &ClusterConfig) -> Vec<String> {
    let chart = |kind: &str, name| inventory.get(&format!("{kind}.helm.cattle.io"), "kube-system", name);
    let has_chart = |name| chart("HelmChart", name).is_some_and(Metadata::is_bundled);
    let has = |part: &str| !settings.disables(part);
    let has_more_values =
        chart("HelmChartConfig", "traefik").is_some_and(|config| !config["spec"]["valuesSecrets"].is_null());
    let has_gateways =
        inventory.get("CustomResourceDefinition", "", "gateways.gateway.networking.k8s.io").is_some();
    let has_balancer = config.node_load_balancer == Some(true);

    let parts = [
        (has_chart("traefik"), "Traefik is carried over by the commands under \"Traefik\"."),
        (
            has_more_values,
            "The `valuesSecrets` of Traefik's HelmChartConfig are left to you. Add them to its command.",
        ),
        (
            has("traefik") && !has_chart("traefik"),
            "Traefik is left to you, since k3s's HelmChart for it was not found.",
        ),
        (
            has_gateways || has_chart("gateway-api-crd"),
            "The Gateway API's CRDs are left to you. k3s installs them with Traefik, so your manifests may lack them.",
        ),
        (has("servicelb") && has_balancer, "ServiceLB is replaced by the built-in load balancer."),
        (has("servicelb") && !has_balancer, "ServiceLB has no successor yet. \"Configuration\" says why."),
        (
            has("local-storage"),
            "The local-path provisioner is replaced by the built-in one, which does not read local-path-config.",
        ),
        (
            has("metrics-server") && config.has(BuiltIn::Metrics),
            "metrics-server is replaced by the API server's own metrics.",
        ),
        (
            has("runtimes"),
            "The RuntimeClasses nvidia and crun are replaced once a host has that runtime. The others, such as those for \
             WebAssembly, are left to you: see `containerd.runtimes`.",
        ),
        (
            !settings.is_set("disable-helm-controller"),
            "The Helm controller is replaced by add-ons, whose HelmChart has another apiVersion.",
        ),
        (
            !settings.is_set("disable-cloud-controller"),
            "k3s's cloud controller needs no successor. Nodes get no providerID and no label node.kubernetes.io/instance-type.",
        ),
        (
            true,
            "containerd is replaced by one at /run/windlass/containerd/containerd.sock. Mirrors and credentials in \
             registries.yaml are left to you: see `registries`. So are the images that you imported by hand.",
        ),
        (
            true,
            "The agents' tunnels have no successor. Control planes must reach port 10250 of each node, and the pods of webhooks.",
        ),
        (
            true,
            "The datastore and its snapshots are replaced by the built-in store and `backup`. Old snapshots cannot be restored. \
             The objects that you made by hand, and that this plan does not copy, are left to you.",
        ),
        (
            true,
            "Each component serves only its own metrics, where k3s served them all at each port. See the manual's page on monitoring.",
        ),
        (true, "The encryption of Secrets is always on, with new keys."),
        (true, "The bundled kubectl and crictl are left to you. wlctl takes kubectl's commands."),
    ];
    parts.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_owned()).collect()
}
