//! Ingresses: their backends, their certificates and their controller's verdict.

use serde_json::Value;

use super::backend::{self, Backend};
use super::{certificate, report};
use crate::diagnosis::facts::Facts;
use crate::diagnosis::finding::{Cause, Finding, Severity, any_lasting, quote_event};
use crate::diagnosis::traffic::address;
use crate::diagnosis::traffic::clients::Client;
use crate::lookup::Lookup;

const CLASS: &str = "IngressClass.networking.k8s.io";

/// `references` are the causes in what the Ingress names.
pub(crate) fn examine(facts: &Facts, ingress: &Value, references: Vec<Cause>) -> Finding {
    let paths = ingress.items("spec.rules").iter().flat_map(|rule| rule.items("http.paths"));
    let services =
        paths.map(|path| path.at("backend.service")).chain([ingress.at("spec.defaultBackend.service")]);
    let backends = Vec::from_iter(services.filter(|service| !service.is_null()).map(|service| Backend {
        namespace: ingress.namespace(),
        name: service.text("name"),
        port: service.at(if service.has("port.name") { "port.name" } else { "port.number" }),
    }));

    let report = facts.report(ingress);
    let built_in = report.filter(|report| report["isBuiltIn"] == true).map(|report| &report["ingress"]);
    let client = built_in.map_or(Client::OtherIngress, Client::BuiltInIngress);
    let mut causes = references;
    if !is_only_redirect(ingress) {
        causes.extend(backend::causes(facts, ingress, &backends, client));
    }
    let certificates = facts.first(ingress.items("spec.tls")).into_iter();
    causes.extend(certificates.filter_map(|tls| certificate::cause(facts, ingress, tls)));

    let has_address = !ingress.items("status.loadBalancer.ingress").is_empty();
    causes.extend((!has_address).then(|| no_address(facts, ingress, built_in.is_some())));
    match built_in {
        Some(state) => {
            causes.extend(address::unheld(facts, ingress));
            report::add(facts, ingress, state, &mut causes);
        }
        None if facts.follows_traffic() => {
            report.inspect(|report| report::add_problems(facts, ingress, &report["ingress"], &mut causes));
            facts.note_unchecked("its controller's own decision, and its responses");
            causes.extend(warning(facts, ingress));
        }
        None => {}
    }

    // The reason why it has no address says more.
    if causes.iter().any(|cause| cause.reason == "MissingIngressClass") {
        causes.retain(|cause| cause.reason != "NoAddress");
    }
    let address = if has_address { "an" } else { "no" };
    let summary = format!("it has {address} address and {} backends", backends.len());
    Finding::new(if any_lasting(&causes) { "requests to it fail" } else { &summary }, causes)
}

/// Such an Ingress must name a backend, and never uses it.
fn is_only_redirect(ingress: &Value) -> bool {
    ["permanent", "temporal"]
        .iter()
        .any(|kind| !ingress.annotation(&format!("nginx.ingress.kubernetes.io/{kind}-redirect")).is_empty())
}

fn no_address(facts: &Facts, ingress: &Value, is_built_in: bool) -> Cause {
    const PUBLISH_SECONDS: i64 = 60;

    let class = match ingress.annotation("kubernetes.io/ingress.class") {
        "" => ingress.text("spec.ingressClassName"),
        name => name,
    };
    let cause = Cause::new(ingress, "NoAddress", "no ingress controller has published an address for it");
    if is_built_in {
        return cause
            .remedy("If this lasts, ask an administrator to run `wladm status`.")
            .transient_if(facts.age(ingress) < PUBLISH_SECONDS);
    }

    let cause = if !class.is_empty() && facts.is_missing(CLASS, "", class) {
        // A controller may serve the annotation without an IngressClass.
        let severity =
            if ingress.has("spec.ingressClassName") { Severity::Lasting } else { Severity::Suspected };
        Cause::new(ingress, "MissingIngressClass", &format!("IngressClass {class:?} does not exist"))
            .remedy("Name a class that exists, or install this one's controller.")
            .severity(severity)
    } else {
        // Some controllers serve an Ingress without ever writing its status.
        cause
            .remedy("Check that it has a class, and that a controller runs for the class.")
            .severity(Severity::Suspected)
    };
    cause.evidence(&facts.existing(CLASS)).command(&command!("edit ingress {}", ingress.name()))
}

/// Another controller's latest warning since the Ingress last changed. No event says that one is solved, so it is only
/// a suspicion.
fn warning(facts: &Facts, ingress: &Value) -> Option<Cause> {
    let horizon = facts.since_change(ingress);
    let event = facts
        .event(ingress, &|event| event["reason"] != "NoIngressClass" && facts.event_age(event) <= horizon);
    (event["type"] == "Warning").then(|| {
        Cause::new(ingress, "Warning", "its controller has reported a problem")
            .evidence(&quote_event(event))
            .command(&command!("describe ingress {}", ingress.name()))
            .severity(Severity::Suspected)
    })
}
