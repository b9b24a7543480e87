//! Services: their endpoints, selectors and ports.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::net::IpAddr;

use serde_json::Value;

use super::facts::Facts;
use super::finding::{Cause, Finding, Reference, Severity, any_lasting, quote_names};
use super::notes::{self, Note};
use super::traffic::clients::{Client, INGRESS_NAME};
use super::traffic::port::Port;
use super::traffic::{address, inbound, listener, names};
use super::{node, owner, pod, workload};
use crate::lookup::{Lookup, pairs, pod_selector};

/// The labels whose values tell one application from another.
const APPLICATION_LABELS: [&str; 5] =
    ["app", "app.kubernetes.io/name", "app.kubernetes.io/component", "component", "tier"];
const MAX_NEAR_MISSES: usize = 3;
/// Maximum number of the owners of a Service's pods that are named.
const MAX_OWNERS: usize = 10;
const NARROW: &str =
    "Unless all of them serve the same requests, add a label to the selector that only the right pods have.";
/// Maximum number of nodes read per Service.
const MAX_NODES: usize = 50;

pub(super) fn examine(facts: &Facts, service: &Value, client: Option<&Value>) -> Finding {
    let ports = Vec::from_iter(service.items("spec.ports"));
    let mut finding = examine_ports(facts, service, &ports, client.map_or(Client::Any, Client::Pod));
    if let Some(pod) = client {
        let host = format!("{}.{}.svc", service.name(), service.namespace());
        if let Some(cause) = names::blocked_dns(facts, pod).or_else(|| names::unresolved(facts, pod, &host)) {
            finding.summary = "the client cannot resolve its name".to_owned();
            finding.causes.insert(0, cause);
        }
    } else {
        facts.note_unchecked("a client's DNS and egress policies; name the client with --from POD");
    }
    finding
}

/// Diagnoses a Service for a client that uses these of its ports.
pub(super) fn examine_ports(facts: &Facts, service: &Value, ports: &[&Value], client: Client<'_>) -> Finding {
    facts.note_unchecked("the application's responses");
    notes::status::note(facts, service);
    if service.text("spec.type") == "ExternalName" {
        let causes = Vec::from_iter(alias(facts, service));
        return Finding::new(&format!("it is an alias of {}", service.text("spec.externalName")), causes);
    }
    // A Service of another proxy, such as Windlass's cluster DNS, needs no endpoints.
    if let Some(proxy) = service["metadata"]["labels"]["service.kubernetes.io/service-proxy-name"].as_str()
        && service.entries("spec.selector").is_empty()
    {
        return Finding::new(&format!("it is left to proxy {proxy:?}"), Vec::new());
    }
    // Its replicas are ready only while a route exists, and each route's diagnosis says if none is.
    if service.namespace() == INGRESS_NAME && service.name() == INGRESS_NAME {
        return Finding::new(
            "it belongs to the built-in ingress; ask about an Ingress or a route",
            Vec::new(),
        );
    }
    // Some applications keep their state in the annotations of such a Service's endpoints.
    if service.text("spec.clusterIP") == "None" && !service.has("spec.ports") && !service.has("spec.selector")
    {
        return Finding::new("it has neither a port nor a selector", Vec::new());
    }

    let label = format!("kubernetes.io/service-name={}", service.name());
    let slices = facts.list("EndpointSlice.discovery.k8s.io", service.namespace(), &label);
    let endpoints = slices.iter().flatten().flat_map(|slice| slice.items("endpoints"));
    let ready = endpoints.filter(|endpoint| endpoint["conditions"]["ready"] != false).count();
    let mut causes = if service.entries("spec.selector").is_empty() {
        let cause = Cause::new(service, "NoEndpoints", "it has neither a selector nor a ready endpoint");
        match &slices {
            Some(_) if ready == 0 => vec![cause.remedy("Add a selector, or create an EndpointSlice for it.")],
            Some(slices) => Vec::from_iter(unmatched_port(service, ports, slices)),
            None => Vec::new(),
        }
    } else {
        backends(facts, service, ports, ready)
    };
    if causes.is_empty() && ready == 0 {
        causes.push(Cause::waiting(service, "no ready endpoint is known yet"));
    }
    if facts.follows_traffic() {
        causes.extend(inbound::causes(facts, service, ports, client));
    }
    let is_blocked = ready > 0 && any_lasting(&causes);
    if matches!(client, Client::Any) {
        causes.extend(address::of_service(facts, service));
    }
    // Never final: the Service may yet select other pods.
    causes.iter_mut().for_each(|cause| cause.cap(Severity::Lasting));
    let summary = if is_blocked {
        "requests do not reach its ready pods".into()
    } else if ready > 0 && any_lasting(&causes) {
        "it works only inside the cluster".into()
    } else if slices.is_some() {
        format!("{ready} endpoints are ready")
    } else {
        "its endpoints cannot be read".into()
    };
    Finding { summary, causes }
}

fn backends(facts: &Facts, service: &Value, ports: &[&Value], ready: usize) -> Vec<Cause> {
    let Some(pods) = facts.list("Pod", service.namespace(), &pairs(service.at("spec.selector"))) else {
        return Vec::new();
    };
    let pods: Vec<_> = pods.into_iter().filter(|pod| pod::is_active(pod)).collect();
    if pods.is_empty() {
        return no_pods(facts, service);
    }
    let mut causes = target_ports(service, ports, &pods);
    let is_probed =
        || pods.iter().find(|pod| pod.is("Ready")).is_some_and(|pod| listener::is_known(facts, pod));
    if !causes.is_empty() && is_probed() {
        causes.retain(|cause| cause.severity != Severity::Suspected);
    }
    if ready == 0 {
        causes.extend(pod::examine_all(facts, service, &pods));
    } else {
        let mut unready = pods.iter().filter(|pod| !pod.is("Ready")).map(|pod| pod.name()).peekable();
        // A survey has a diagnosis of their workload.
        if unready.peek().is_some() && !facts.is_survey() {
            let evidence = format!("they are {}; ask about them or their workload", quote_names(unready));
            facts.note(Note::new(service, "some of its pods are not ready").evidence(&evidence));
        }
        causes.extend(Finding::new("", backend_nodes(facts, &pods)).attributed_to(service));

        if facts.follows_traffic() {
            let ready_pods = Vec::from_iter(pods.iter().copied().filter(|pod| pod.is("Ready")));
            // A pod without the named port is no endpoint.
            let has_port = |pod: &&Value| ports.first().is_some_and(|port| Port::target(port, pod).is_some());
            let endpoints = Vec::from_iter(ready_pods.iter().copied().filter(has_port));
            match several_applications(service, &endpoints) {
                Some(cause) => causes.push(cause),
                None => note_owners(facts, service, &endpoints),
            }
            causes.extend(pod::examine_all(facts, service, &ready_pods));
        }
    }
    causes
}

/// Checks the target of a Service of the type ExternalName, which DNS returns as a fully qualified name.
fn alias(facts: &Facts, service: &Value) -> Option<Cause> {
    let target = service.text("spec.externalName").trim_end_matches('.');
    let is_short = match *target.split('.').collect::<Vec<_>>() {
        [name] => facts.get_if_allowed("Service", service.namespace(), name).is_some(),
        [name, namespace] => facts.get_if_allowed("Service", namespace, name).is_some(),
        [_, _, "svc"] => true,
        _ => false,
    };

    let (problem, remedy) = if target.parse::<IpAddr>().is_ok() {
        (
            "is an IP address, which DNS takes for a name",
            "Use a Service without a selector, and an EndpointSlice with that address.",
        )
    } else if is_short {
        ("is not fully qualified", "Write the whole name, as in NAME.NAMESPACE.svc.cluster.local.")
    } else {
        facts.note_unchecked(&format!("whether {target} resolves"));
        return None;
    };
    let cause = Cause::new(service, "ExternalName", &format!("its externalName {target} {problem}"));
    Some(cause.remedy(remedy).command(&command!("edit service {}", service.name())))
}

/// A Service without a selector finds the port in its EndpointSlices by its name and protocol.
fn unmatched_port(service: &Value, ports: &[&Value], slices: &[&Value]) -> Option<Cause> {
    let offered = slices.iter().flat_map(|slice| slice.items("ports"));
    let offered: BTreeSet<_> = offered.map(|port| (port.text("name"), port.text("protocol"))).collect();
    let port = ports.iter().find(|port| !offered.contains(&(port.text("name"), port.text("protocol"))))?;

    let cause = Cause::new(
        service,
        "EndpointPort",
        &format!("its endpoints have no port named {:?}", port.text("name")),
    )
    .evidence(&format!("their ports are named {}", quote_names(offered.iter().map(|(name, _)| *name))))
    .remedy("Give the port the same name and protocol in the Service and in its endpoints.");
    (service.text("spec.clusterIP") != "None").then_some(cause)
}

/// Returns a suspicion if the Service balances between pods that call themselves different applications.
fn several_applications(service: &Value, endpoints: &[&Value]) -> Option<Cause> {
    let (label, values) = APPLICATION_LABELS.into_iter().find_map(|label| {
        let values: BTreeSet<_> =
            endpoints.iter().filter_map(|pod| pod["metadata"]["labels"][label].as_str()).collect();
        (values.len() > 1).then_some((label, values))
    })?;

    let cause = too_wide(service)
        .evidence(&format!("their label {label} has the values {}", quote_names(values.into_iter())));
    let cause = Cause { clues: vec!["RequestsFail".to_owned()], ..cause.severity(Severity::Suspected) };
    (service.text("spec.clusterIP") != "None").then_some(cause)
}

/// Notes a Service that balances between the pods of several workloads, as for a canary or by mistake.
fn note_owners(facts: &Facts, service: &Value, endpoints: &[&Value]) {
    let mut by_controller = BTreeMap::<&str, Vec<&Value>>::new();
    for &pod in endpoints {
        by_controller.entry(pod.controller().text("uid")).or_default().push(pod);
    }
    if by_controller.len() < 2 {
        return;
    }

    // The ReplicaSets of one Deployment count as one.
    let mut owners = BTreeMap::<String, Vec<&Value>>::new();
    for pods in by_controller.into_values().take(MAX_OWNERS) {
        owners.entry(owner::title(facts, pods[0])).or_default().extend(pods);
    }
    if owners.len() < 2 {
        return;
    }

    let selector = pairs(service.at("spec.selector"));
    let mut note = Note::new(service, &format!("its selector {selector} matches the pods of several owners"));
    for (title, pods) in &owners {
        let labels = pairs(pods[0].at("metadata.labels"));
        note = note.evidence(&format!("{title} has {} of them, with the labels {labels}", pods.len()));
    }
    facts.note(note.remedy(NARROW));
}

pub(super) fn too_wide(service: &Value) -> Cause {
    Cause::new(
        service,
        "SelectorTooWide",
        &format!(
            "its selector {} matches the pods of several applications",
            pairs(service.at("spec.selector"))
        ),
    )
    .remedy(NARROW)
    .command(&command!("edit service {}", service.name()))
}

/// The checks that fail on the nodes of a Service's pods. They are suspicions, since some endpoints are ready.
fn backend_nodes(facts: &Facts, pods: &[&Value]) -> Vec<Cause> {
    let mut nodes = HashSet::from([""]);
    let one_per_node = Vec::from_iter(pods.iter().filter(|pod| nodes.insert(pod.text("spec.nodeName"))));
    if one_per_node.len() > MAX_NODES {
        facts.note_unread(&format!("{} more nodes", one_per_node.len() - MAX_NODES));
    }
    let causes = one_per_node.into_iter().take(MAX_NODES).flat_map(|pod| node::network_causes(facts, pod));
    let clues = || ["ConnectTimeout", "HostUnreachable"].map(str::to_owned).into();
    causes.map(|cause| Cause { clues: clues(), ..cause.severity(Severity::Suspected) }).collect()
}

fn no_pods(facts: &Facts, service: &Value) -> Vec<Cause> {
    let (selector, namespace) = (service.entries("spec.selector"), service.namespace());
    let kinds = ["Deployment.apps", "StatefulSet.apps", "DaemonSet.apps"];
    let workloads = Vec::from_iter(
        kinds.into_iter().flat_map(|kind| facts.list(kind, namespace, "").unwrap_or_default()),
    );
    let is_selected = |labels: &Value| selector.iter().all(|(key, value)| labels[*key] == **value);
    if let Some(&owner) =
        workloads.iter().find(|owner| is_selected(owner.at("spec.template.metadata.labels")))
    {
        if owner["spec"]["replicas"] != 0 {
            return workload::examine(facts, owner).attributed_to(service);
        }
        let cause =
            Cause::new(owner, "ScaledToZero", "the workload behind it is scaled to 0").remedy("Scale it up.");
        let cause = cause.command(&command!("scale {} --replicas=1", Reference::to(owner)));
        return Finding::new("", vec![cause]).attributed_to(service);
    }
    let message = format!("its selector {} matches no running pod", pairs(service.at("spec.selector")));
    let mut cause = Cause::new(service, "SelectorMatchesNothing", &message);
    let pods = facts.list("Pod", namespace, "").unwrap_or_default();
    let (active, ended): (Vec<&Value>, Vec<&Value>) = pods.into_iter().partition(|pod| pod::is_active(pod));

    // Nothing speaks against the selector.
    let selected = ended.iter().find(|pod| is_selected(pod.at("metadata.labels")));
    if selected.is_some() || active.is_empty() {
        let evidence = match selected {
            Some(pod) => format!("it matches pod/{}, which has ended or is being deleted", pod.name()),
            None => format!("no pod runs in namespace {namespace}"),
        };
        let remedy = "Start the pods that it should serve, with these labels and in this namespace. Use a Deployment, since nothing replaces a pod without a controller.";
        return vec![cause.evidence(&evidence).remedy(remedy)];
    }

    cause = cause
        .remedy("Make the selector match the labels of the pods that it should serve. If those do not run in this namespace, start them.")
        .command("get pods --show-labels");
    if let Some(owner) = workloads.iter().find(|owner| has_roles(facts, owner, &selector)) {
        cause = cause
            .evidence(&format!("the pods of {} get one of these labels while they run", Reference::to(owner)))
            .remedy("Unless no pod has that role at present, make the selector match the pods' labels.")
            .severity(Severity::Suspected);
    }

    let (key, _) = selector[0];
    let near = active.into_iter().filter(|pod| pod["metadata"]["labels"].get(key).is_some());
    let near = near.map(|pod| {
        let labels = pod
            .entries("metadata.labels")
            .into_iter()
            .filter(|(key, _)| service["spec"]["selector"].get(key).is_some());
        let labels = labels.map(|(key, value)| format!("{key}={}", value.text("")));
        format!("there are pods with {}", labels.collect::<Vec<_>>().join(","))
    });
    cause.evidence.extend(near.collect::<BTreeSet<_>>().into_iter().take(MAX_NEAR_MISSES));
    vec![cause]
}

/// Whether the selector fits the workload's template but for labels that its pods get later, such as their role.
fn has_roles(facts: &Facts, workload: &Value, selector: &[(&str, &Value)]) -> bool {
    let template = workload.at("spec.template.metadata.labels");
    let (fixed, later): (Vec<(&str, &Value)>, Vec<_>) =
        selector.iter().copied().partition(|(key, _)| template.get(*key).is_some());
    if fixed.is_empty() || fixed.iter().any(|(key, value)| template[*key] != **value) {
        return false;
    }

    let pods = facts.list("Pod", workload.namespace(), &pod_selector(workload)).unwrap_or_default();
    pods.iter().any(|pod| later.iter().all(|(key, _)| pod["metadata"]["labels"].get(*key).is_some()))
}

fn target_ports(service: &Value, ports: &[&Value], pods: &[&Value]) -> Vec<Cause> {
    let containers = pods
        .iter()
        .flat_map(|pod| pod.items("spec.containers").iter().chain(pod.items("spec.initContainers")));
    let declared: Vec<_> = containers.flat_map(|container| container.items("ports")).collect();
    let targets = declared
        .iter()
        .flat_map(|item| ["name", "containerPort"].map(|field| (&item[field], &item["protocol"])));
    let targets: HashSet<_> = targets.collect();
    let is_declared = |port: &Value| targets.contains(&(&port["targetPort"], &port["protocol"]));
    let names = declared
        .iter()
        .map(|item| format!("{} {}/{}", item.text("name"), item["containerPort"], item.text("protocol")));
    let names: BTreeSet<_> = names.map(|name| name.trim().to_owned()).collect();
    let evidence = format!("the pods declare {}", quote_names(names.iter().map(String::as_str)));
    let is_any_declared = service.items("spec.ports").iter().any(is_declared);
    let mut causes = Vec::new();
    for port in ports.iter().filter(|port| !is_declared(port)) {
        let target = &port["targetPort"];
        let cause = if target.is_string() {
            Cause::new(service, "TargetPort", &format!("no selected pod has a port named {target}"))
                .remedy("Set targetPort to a port of the pods.")
        } else if !declared.is_empty() && !is_any_declared {
            // A process can listen on a port that its container does not declare.
            Cause::new(service, "TargetPort", &format!("no selected pod declares port {target}"))
                .remedy("Unless the application listens there all the same, correct targetPort.")
                .severity(Severity::Suspected)
        } else {
            continue;
        };
        let cause = cause.evidence(&evidence);
        causes.push(cause.command(&command!("edit service {}", service.name())));
    }
    causes
}
