//! The address at which clients outside the cluster reach a Service, an Ingress or a Gateway.

use defaults::message::load_balancer::{IN_USE, NO_RANGE, OUTSIDE_RANGE};
use serde_json::Value;

use crate::diagnosis::facts::Facts;
use crate::diagnosis::finding::{Cause, quote_condition, quote_event, quote_names};
use crate::lookup::Lookup;

/// How long a load balancer may take to publish an address.
const ASSIGN_SECONDS: i64 = 60;
/// How long a node may take to add an address, and its agent to report that.
const HOLD_SECONDS: i64 = 10;
const NODE_LOAD_BALANCER: &str = defaults::key::NODE_LOAD_BALANCER;

/// Returns a cause if a Service of the type LoadBalancer has no address, or one that leads nowhere.
pub(crate) fn of_service(facts: &Facts, service: &Value) -> Option<Cause> {
    if service.text("spec.type") != "LoadBalancer" {
        return None;
    }
    if service.has("spec.loadBalancerSourceRanges") {
        facts.note_unchecked("whether the clients are in loadBalancerSourceRanges");
    }
    if !service.items("status.loadBalancer.ingress").is_empty() {
        return unheld(facts, service);
    }

    let cause = Cause::new(service, "NoAddress", "no load balancer has given it an address");
    let condition = service.condition(NODE_LOAD_BALANCER);
    let event =
        facts.event(service, &|event| event["type"] == "Warning" && event["reason"] != "AnnotationIgnored");
    let evidence = if condition.is_null() { quote_event(event) } else { quote_condition(condition) };
    let class = service["spec"]["loadBalancerClass"]
        .as_str()
        .filter(|class| *class != defaults::key::LOAD_BALANCER_CLASS);

    let cause = match class {
        Some(class) => cause.remedy(&format!("Check that a controller runs for its loadBalancerClass {class}, or create it again without that.")),
        None if condition["reason"] == "PortConflict" => cause.remedy("Use another port, or have an administrator set loadBalancerRange."),
        None if evidence.contains(NO_RANGE) => {
            cause.remedy("Unless another load balancer is installed, have an administrator set loadBalancerRange or nodeLoadBalancer.")
        }
        None if evidence.contains(OUTSIDE_RANGE) || evidence.contains(IN_USE) => {
            cause.remedy("Ask for a free address of the cluster's loadBalancerRange, or for none.")
        }
        None => cause,
    };
    Some(cause.evidence(&evidence).transient_if(
        facts.age(service) < ASSIGN_SECONDS && (evidence.is_empty() || evidence.contains(NO_RANGE)),
    ))
}

/// Returns a cause if the nodes report that none of them has an address of the object.
pub(crate) fn unheld(facts: &Facts, object: &Value) -> Option<Cause> {
    let unheld = facts.report(object).map_or(&Value::Null, |report| &report["unheldAddresses"]);
    if unheld.is_null() && (object.has("status.loadBalancer.ingress") || object.has("status.addresses")) {
        facts.note_unchecked("whether its external address leads to a node");
    }

    let addresses = Some(unheld.texts("")).filter(|addresses| !addresses.is_empty())?;
    let writes =
        object.items("metadata.managedFields").iter().filter(|entry| entry["subresource"] == "status");
    let age = writes.map(|entry| facts.since(entry, "time")).min().unwrap_or(i64::MAX);
    let event = facts.event(object, &|event| event["type"] == "Warning");

    let cause = Cause::new(
        object,
        "AddressNotHeld",
        &format!("no node holds its address {}", quote_names(addresses.into_iter())),
    )
    .evidence("each Ready node reports the addresses on its interfaces")
    .evidence(&quote_event(event))
    .remedy("Ask an administrator to run `wladm status` on the nodes.");
    Some(cause.transient_if(age < HOLD_SECONDS))
}
