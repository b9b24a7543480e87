//! The defaults that could disturb a running cluster, and so apply only to clusters created with them.

/// The generation of a new cluster.
pub const CURRENT_DEFAULTS: u32 = 6;

#[derive(Clone, Copy, PartialEq)]
pub enum Feature {
    AllReservedPorts,
    KernelTunables,
    CniDirectories,
    ConfinedRuntime,
    HostPathsInLabs,
    NodeLoadBalancer,
    SeparateIngress,
    GatewayAddresses,
    WarmStandbys,
    ScaledProbes,
    IngressPolicyIdentity,
    AllNginxDefaults,
    HpaScaleToZero,
    IngressIsolation,
    TraefikRestrictions,
    NodeNames,
    DualStackListeners,
    ConfinedControlPlane,
}

/// Each feature, with the first generation that has it by default, its description, and the setting that turns it on in
/// an older cluster, as Markdown. docs/operate/upgrading.md has the same rows.
const TABLE: &[(Feature, u32, &str, &str)] = &[
    (Feature::AllReservedPorts, 1, "more reserved ports, such as 22", "proxy: `--reserved-node-ports`"),
    (
        Feature::KernelTunables,
        2,
        "kernel tunables, including reboot on panic",
        "kubelet: `--set-kernel-tunables`",
    ),
    (
        Feature::CniDirectories,
        2,
        "CNI plugins in /opt/cni/bin, or a private CNI directory",
        "`containerd: {sharedCNIDirectory: true}`",
    ),
    (
        Feature::ConfinedRuntime,
        2,
        "SELinux confinement of pods, and a private NRI socket",
        "[`enable_selinux = true`](../install/selinux.md) for containerd",
    ),
    (Feature::HostPathsInLabs, 2, "a real host's containerd paths in a lab", "none"),
    (Feature::NodeLoadBalancer, 3, "load balancers on the nodes' addresses", "`nodeLoadBalancer: true`"),
    (Feature::SeparateIngress, 3, "an ingress proxy that cannot read all Secrets", "`ingress: {}`"),
    (Feature::GatewayAddresses, 3, "an address for each Gateway", "`ingress: {gatewayAddresses: dedicated}`"),
    (
        Feature::WarmStandbys,
        3,
        "warm standbys of the scheduler and the controller manager",
        "both: `--delay-cache-until-active=false`",
    ),
    (Feature::ScaledProbes, 3, "fewer probes of the API servers in large clusters", "none"),
    (
        Feature::IngressPolicyIdentity,
        4,
        "NetworkPolicies that select the ingress as a pod",
        "`ingress: {networkPolicyIdentity: true}`",
    ),
    (
        Feature::AllNginxDefaults,
        4,
        "all of ingress-nginx's defaults for a class that asks for them",
        "ingress: `--all-nginx-defaults`",
    ),
    (
        Feature::HpaScaleToZero,
        4,
        "HorizontalPodAutoscalers that scale to zero",
        "API server, controller manager: `--feature-gates=HPAScaleToZero=true`",
    ),
    (
        Feature::IngressIsolation,
        5,
        "sign-in hosts, guarded Services and certificates closed to other namespaces",
        "ingress: [`--isolate-namespaces`](../network/ingress-tenants.md#in-an-upgraded-cluster)",
    ),
    (
        Feature::TraefikRestrictions,
        5,
        "routes that close if a restriction of Traefik's cannot be applied",
        "ingress: [`--enforce-traefik-annotations`](../network/ingress-traefik.md#in-an-upgraded-cluster)",
    ),
    (Feature::NodeNames, 5, "the nodes' names in cluster DNS", "proxy: `--dns-node-names`"),
    (
        Feature::DualStackListeners,
        6,
        "listeners on 0.0.0.0 that also serve IPv6",
        "kubelet: `--address=::`; API server: `--bind-address=::`",
    ),
    (
        Feature::ConfinedControlPlane,
        6,
        "systemd's confinement of the control plane",
        "[drop-ins of your own](../install/install.md#confinement)",
    ),
];

impl super::record::ClusterRecord {
    pub fn defaults_to(&self, feature: Feature) -> bool {
        TABLE.iter().any(|&(one, since, ..)| one == feature && self.defaults >= since)
    }

    /// The table for this cluster, as YAML comments.
    pub fn describe_defaults(&self) -> String {
        let state = |feature| if self.defaults_to(feature) { "on " } else { "off" };
        let rows = String::from_iter(
            TABLE.iter().map(|&(feature, _, text, _)| format!("#   {} {text}\n", state(feature))),
        );
        format!("# The defaults that this cluster was created with. Settings above take precedence.\n{rows}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The generation that each release gives a new cluster, from its source.
    const RELEASES: [(u32, &str); 5] = [
        (3, "the first 0.3.0"),
        (4, "the second 0.3.0"),
        (5, "0.4.0"),
        (6, "0.5.0"),
        (CURRENT_DEFAULTS, env!("CARGO_PKG_VERSION")),
    ];

    #[test]
    fn the_manual_has_the_table() {
        let mut table = "| Feature | Setting | On in clusters created since |\n|---|---|---|\n".to_owned();
        for (_, since, text, setting) in TABLE.iter().rev() {
            let (_, release) = RELEASES.iter().find(|(generation, _)| generation >= since).unwrap();
            table += &format!("| {text} | {setting} | {release} |\n");
        }

        let page = include_str!("../../../../docs/operate/upgrading.md");
        assert!(page.contains(&format!("\n{table}\n")), "put this into upgrading.md:\n{table}");
    }
}
