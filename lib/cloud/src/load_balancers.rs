//! Addresses for Services of type LoadBalancer. Upstream: `cloudprovider.LoadBalancer`.

use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{LoadBalancerIngress, Service};

const CLASS: &str = defaults::key::LOAD_BALANCER_CLASS;

/// The condition of a Service whose addresses were chosen with regard to its annotations. Its message lists them.
pub const ASSIGNED: &str = "windlass.dev/AddressAssigned";

/// A provider's load balancers.
pub trait LoadBalancers: Send + Sync {
    /// Chooses a Service's addresses. `others` are all other Services that have an address, whatever their class.
    fn plan(&self, service: &Service, others: &[Arc<Service>]) -> Plan;
}

/// What to do for one Service.
#[derive(Debug, Default)]
pub struct Plan {
    /// The Service's new addresses, if they change.
    pub addresses: Option<Vec<IpAddr>>,
    /// A message for each request of the Service that cannot be met.
    pub failures: Vec<String>,
}

/// Whether the Service has no `loadBalancerClass`, or `windlass.dev/load-balancer`.
pub fn is_our_class(service: &Service) -> bool {
    let class = service.spec.as_ref().and_then(|spec| spec.load_balancer_class.as_deref());
    class.is_none_or(|class| class == CLASS)
}

/// Whether the Service is of type LoadBalancer, of a class that Windlass serves, and not terminating.
pub fn wants_address(service: &Service) -> bool {
    service.spec.as_ref().and_then(|spec| spec.type_.as_deref()) == Some("LoadBalancer")
        && is_our_class(service)
        && service.metadata.deletion_timestamp.is_none()
}

/// The addresses in the Service's status.
pub fn addresses(service: &Service) -> Vec<IpAddr> {
    let status = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    let ingress = status.and_then(|balancer| balancer.ingress.as_deref()).unwrap_or_default();
    ingress.iter().filter_map(|one: &LoadBalancerIngress| one.ip.as_ref()?.parse().ok()).collect()
}

/// The message of the condition [`ASSIGNED`]. Stored Services have this text, so it must not change.
pub fn assignment(addresses: &[IpAddr]) -> String {
    format!("assigned {}", Vec::from_iter(addresses.iter().map(IpAddr::to_string)).join(", "))
}

/// The Service's `externalIPs`.
pub fn external_ips(service: &Service) -> impl Iterator<Item = IpAddr> {
    service
        .spec
        .iter()
        .flat_map(|spec| spec.external_ips.iter().flatten())
        .filter_map(|text| text.parse().ok())
}
