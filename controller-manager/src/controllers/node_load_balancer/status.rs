//! A Service's status. Its condition repeats the addresses, which tells them from those of another load balancer,
//! even after their nodes are gone.

use std::net::IpAddr;

use cloud::load_balancers::addresses;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{LoadBalancerIngress, LoadBalancerStatus, PortStatus, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};

use super::claims::{Port, ports};
use super::plan::{Assignment, IGNORED};

const CONDITION: &str = defaults::key::NODE_LOAD_BALANCER;
const SEPARATOR: &str = "; ";

/// The reason and message of a Warning event.
pub(super) type Problem = (&'static str, String);

pub(super) fn has_condition(service: &Service) -> bool {
    condition(service).is_some()
}

/// Whether another controller wrote `status.loadBalancer`.
pub(super) fn is_foreign(service: &Service) -> bool {
    let entries = service.status.as_ref().and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
    let written = condition(service).and_then(|condition| condition.message.split(SEPARATOR).next());
    entries.is_some_and(|entries| !entries.is_empty()) && written != Some(&summary(&addresses(service)))
}

/// The ports that the Service had when it got its addresses.
pub(super) fn served_ports(service: &Service) -> impl Iterator<Item = Port<'_>> {
    let first =
        service.status.as_ref().and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref()?.first());
    first.into_iter().flat_map(|entry| entry.ports.iter().flatten()).map(|port| (&*port.protocol, port.port))
}

pub(super) fn has_all_ports(service: &Service) -> bool {
    served_ports(service).eq(ports(service))
}

/// The addresses at which the Service keeps its present ports while it is down there.
pub(super) fn kept(service: &Service) -> Vec<IpAddr> {
    // Later parts may quote the tenant's text.
    let mut parts = condition(service).into_iter().flat_map(|condition| condition.message.split(SEPARATOR));
    let part = parts.find(|part| !part.starts_with(&summary(&[])));
    let list = part.and_then(|part| part.strip_prefix(&kept_prefix(service))).unwrap_or_default();
    list.split(", ").filter_map(|address| address.parse().ok()).collect()
}

/// The Service with these addresses and problems, unless it has them.
pub(super) fn assigned(
    service: &Service,
    Assignment { addresses: wanted, kept, problems }: &Assignment,
    now: Timestamp,
) -> Option<Service> {
    let (is_served, present) = (!wanted.is_empty(), condition(service));
    let kept = (!kept.is_empty()).then(|| kept_prefix(service) + &list(kept));
    let parts = is_served
        .then(|| summary(wanted))
        .into_iter()
        .chain(kept)
        .chain(problems.iter().map(|(_, text)| text.clone()));
    let message = Vec::from_iter(parts).join(SEPARATOR);
    if present.is_some_and(|present| present.message == message)
        && addresses(service) == *wanted
        && (!is_served || has_all_ports(service))
    {
        return None;
    }
    let status = if is_served { "True" } else { "False" };
    let since =
        present.filter(|present| present.status == status).map(|present| present.last_transition_time.0);
    let condition = Condition {
        type_: CONDITION.to_owned(),
        status: status.to_owned(),
        reason: problems
            .iter()
            .map(|(reason, _)| *reason)
            .find(|reason| *reason != IGNORED)
            .unwrap_or("Assigned")
            .to_owned(),
        last_transition_time: Time(since.unwrap_or(now)),
        observed_generation: None,
        message,
    };
    let entries = wanted.iter().map(|address| LoadBalancerIngress {
        ip: Some(address.to_string()),
        ip_mode: Some("VIP".to_owned()),
        ports: Some(
            ports(service)
                .map(|(protocol, port)| PortStatus { port, protocol: protocol.to_owned(), error: None })
                .collect(),
        ),
        ..Default::default()
    });
    let mut updated = released(service).unwrap_or_else(|| service.clone());
    let status = updated.status.get_or_insert_default();
    status.conditions.get_or_insert_default().push(condition);
    status.load_balancer = Some(LoadBalancerStatus { ingress: is_served.then(|| entries.collect()) });
    Some(updated)
}

/// The Service without what [`assigned`] wrote, if it has any of that.
pub(super) fn released(service: &Service) -> Option<Service> {
    let mut updated = has_condition(service).then(|| service.clone())?;
    let status = updated.status.as_mut()?;
    status.conditions.as_mut()?.retain(|condition| condition.type_ != CONDITION);
    if !is_foreign(service) {
        status.load_balancer = Some(LoadBalancerStatus::default());
    }
    Some(updated)
}

fn condition(service: &Service) -> Option<&Condition> {
    service.status.as_ref()?.conditions.iter().flatten().find(|condition| condition.type_ == CONDITION)
}

/// Stored Services have this text, so it must not change.
fn summary(addresses: &[IpAddr]) -> String {
    format!("assigned {}", list(addresses))
}

fn kept_prefix(service: &Service) -> String {
    let ports = Vec::from_iter(ports(service).map(|(protocol, number)| format!("{number}/{protocol}")));
    format!("keeps {} at ", ports.join(","))
}

fn list(addresses: &[IpAddr]) -> String {
    Vec::from_iter(addresses.iter().map(IpAddr::to_string)).join(", ")
}
