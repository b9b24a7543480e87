//! The defaults that could disturb a running cluster, and so apply only to clusters created with them.

/// The generation of a new cluster.
pub(crate) const CURRENT_DEFAULTS: u32 = 6;

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Feature {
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
}

/// Each feature, with the first generation that has it by default.
const TABLE: [(Feature, u32, &str); 17] = [
    (Feature::AllReservedPorts, 1, "more reserved ports, such as 22"),
    (Feature::KernelTunables, 2, "kernel tunables, including reboot on panic"),
    (Feature::CniDirectories, 2, "CNI plugins in /opt/cni/bin, or a private CNI directory"),
    (Feature::ConfinedRuntime, 2, "SELinux confinement of pods, and a private NRI socket"),
    (Feature::HostPathsInLabs, 2, "a real host's containerd paths in a lab"),
    (Feature::NodeLoadBalancer, 3, "load balancers on the nodes' addresses"),
    (Feature::SeparateIngress, 3, "an ingress proxy that cannot read all Secrets"),
    (Feature::GatewayAddresses, 3, "an address for each Gateway"),
    (Feature::WarmStandbys, 3, "warm standbys of the scheduler and the controller manager"),
    (Feature::ScaledProbes, 3, "fewer probes of the API servers in large clusters"),
    (Feature::IngressPolicyIdentity, 4, "NetworkPolicies that select the ingress as a pod"),
    (Feature::AllNginxDefaults, 4, "all of ingress-nginx's defaults for a class that asks for them"),
    (Feature::HpaScaleToZero, 4, "HorizontalPodAutoscalers that scale to zero"),
    (
        Feature::IngressIsolation,
        5,
        "sign-in hosts, guarded Services and certificates closed to other namespaces",
    ),
    (Feature::TraefikRestrictions, 5, "routes that close if a restriction of Traefik's cannot be applied"),
    (Feature::NodeNames, 5, "the nodes' names in cluster DNS"),
    (Feature::DualStackListeners, 6, "listeners on 0.0.0.0 that also serve IPv6"),
];

impl super::record::Cluster {
    pub(crate) fn defaults_to(&self, feature: Feature) -> bool {
        TABLE.iter().any(|&(one, since, _)| one == feature && self.defaults >= since)
    }

    /// The table for this cluster, as YAML comments.
    pub(crate) fn describe_defaults(&self) -> String {
        let state = |feature| if self.defaults_to(feature) { "on " } else { "off" };
        let rows = TABLE.map(|(feature, _, text)| format!("#   {} {text}\n", state(feature))).concat();
        format!("# The defaults that this cluster was created with. Settings above take precedence.\n{rows}")
    }
}
