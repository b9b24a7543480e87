//! The labels, annotations and names that several components share. Those of local volumes are in `api::local_volume`.

/// The annotation by which an Ingress or a Gateway asks for a certificate.
pub const ACME: &str = "windlass.dev/acme";
/// The annotation of a certificate's Secret that says why its renewal has failed.
pub const ACME_ERROR: &str = "windlass.dev/acme-error";
/// The extra of an access review that has the client's certificate, to be checked for revocation.
pub const CLIENT_CERTIFICATE: &str = "windlass.dev/client-certificate";
/// The label of the ConfigMaps that record which namespace has a host.
pub const EXCLUSIVE_HOSTS: &str = "windlass.dev/exclusive-hosts";
/// The Node annotation with the node's own addresses and subnets.
pub const HELD_ADDRESSES: &str = "windlass.dev/held-addresses";
/// The controller of the built-in IngressClass and GatewayClass.
pub const INGRESS_CONTROLLER: &str = "windlass.dev/ingress";
/// The Node annotation with the ingress's reserved ports. Two `serde` attributes repeat it, since they need a literal.
pub const INGRESS_PORTS: &str = "windlass.dev/ingress-ports";
/// The `loadBalancerClass` of the built-in load balancer.
pub const LOAD_BALANCER_CLASS: &str = "windlass.dev/load-balancer";
/// The annotation with the identities that the ingress has in NetworkPolicies.
pub const NETWORK_POLICY_PEERS: &str = "windlass.dev/network-policy-peers";
/// The condition of a Service that is served at the nodes' addresses.
pub const NODE_LOAD_BALANCER: &str = "windlass.dev/NodeLoadBalancer";
/// The label of a pending pod that keeps the place of the pod with this UID.
pub const PLACEHOLDER_FOR: &str = "windlass.dev/placeholder-for";
/// The annotation with the ports at which a lab publishes the ingress.
pub const PUBLISHED_PORTS: &str = "windlass.dev/published-ports";

pub mod federation {
    /// The label of a member's objects that a hub may write.
    pub const HUB: &str = "federation.windlass.dev/hub";
    /// The annotation of an object that is meant for the hub, and is no template.
    pub const HUB_ONLY: &str = "federation.windlass.dev/hub-only";
    /// The annotation that names a copy's template, and the scheduling gate of a Pod that is one.
    pub const TEMPLATE: &str = "federation.windlass.dev/template";
    /// The condition of a Service that is a template.
    pub const TEMPLATE_CONDITION: &str = "federation.windlass.dev/Template";
    /// The label of a namespace whose objects are templates.
    pub const TEMPLATES: &str = "federation.windlass.dev/templates";
}
