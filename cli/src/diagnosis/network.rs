//! Services and Ingresses.

use std::collections::{BTreeSet, HashMap, HashSet};

use serde_json::Value;

use super::facts::{Facts, Fetched};
use super::finding::{Cause, Finding, Reference, Severity, quote_event, quote_names};
use super::{node, pod, workload};
use crate::lookup::{Lookup, pairs};

/// How long a load balancer or an ingress controller may take to publish an address.
const ADDRESS_SECONDS: i64 = 60;
const MAX_NEAR_MISSES: usize = 3;
/// Maximum number of nodes read per Service.
const MAX_NODES: usize = 50;

pub(super) fn service(facts: &Facts, service: &Value) -> Finding {
    if service.text("spec.type") == "ExternalName" {
        return Finding::new(&format!("it is an alias of {}", service.text("spec.externalName")), Vec::new());
    }
    // A Service of another proxy, such as Windlass's cluster DNS, needs no endpoints.
    if let Some(proxy) = service["metadata"]["labels"]["service.kubernetes.io/service-proxy-name"].as_str()
        && service.entries("spec.selector").is_empty()
    {
        return Finding::new(&format!("it is left to proxy {proxy:?}"), Vec::new());
    }
    let label = format!("kubernetes.io/service-name={}", service.name());
    let slices = facts.list("EndpointSlice.discovery.k8s.io", service.namespace(), &label);
    let endpoints = slices.into_iter().flatten().flat_map(|slice| slice.items("endpoints"));
    let ready = endpoints.filter(|endpoint| endpoint["conditions"]["ready"] != false).count();
    let mut causes = if service.entries("spec.selector").is_empty() {
        let cause = Cause::new(service, "NoEndpoints", "it has neither a selector nor a ready endpoint");
        Vec::from_iter(
            (slices.is_some() && ready == 0)
                .then(|| cause.remedy("Add a selector, or create an EndpointSlice for it.")),
        )
    } else {
        backends(facts, service, ready)
    };
    if causes.is_empty() && ready == 0 {
        causes.push(Cause::waiting(service, "no ready endpoint is known yet"));
    }
    if service.text("spec.type") == "LoadBalancer" && service.items("status.loadBalancer.ingress").is_empty()
    {
        let cause = Cause::new(service, "NoAddress", "no load balancer has given it an address")
            .evidence(&quote_event(facts.event(service, &|event| event["type"] == "Warning")))
            .remedy("Check the load balancer controller. On Windlass, set loadBalancerRange with wladm config apply.");
        causes.push(cause.transient_if(facts.age(service) < ADDRESS_SECONDS));
    }
    // Never final: the Service may yet select other pods.
    causes.iter_mut().for_each(|cause| cause.cap(Severity::Lasting));
    let summary = if slices.is_some() {
        format!("{ready} endpoints are ready")
    } else {
        "its endpoints cannot be read".into()
    };
    Finding { summary, causes }
}

fn backends(facts: &Facts, service: &Value, ready: usize) -> Vec<Cause> {
    let Some(pods) = facts.list("Pod", service.namespace(), &pairs(service.at("spec.selector"))) else {
        return Vec::new();
    };
    let pods: Vec<_> = pods.iter().filter(|pod| pod::is_active(pod)).collect();
    if pods.is_empty() {
        return no_pods(facts, service);
    }
    let mut causes = target_ports(service, &pods);
    if ready == 0 {
        causes.extend(pod::examine_all(facts, service, &pods));
    } else {
        causes.extend(Finding::new("", backend_nodes(facts, &pods)).attributed_to(service));
    }
    causes
}

/// The checks that fail on the nodes of a Service's pods. They are suspicions, since some endpoints are ready.
fn backend_nodes(facts: &Facts, pods: &[&Value]) -> Vec<Cause> {
    let mut nodes = HashSet::from([""]);
    let one_per_node = Vec::from_iter(pods.iter().filter(|pod| nodes.insert(pod.text("spec.nodeName"))));
    if one_per_node.len() > MAX_NODES {
        facts.note_unread(&format!("{} more nodes", one_per_node.len() - MAX_NODES));
    }
    let causes = one_per_node.into_iter().take(MAX_NODES).flat_map(|pod| node::network_causes(facts, pod));
    causes.map(|cause| cause.severity(Severity::Suspected)).collect()
}

fn no_pods(facts: &Facts, service: &Value) -> Vec<Cause> {
    let (selector, namespace) = (service.entries("spec.selector"), service.namespace());
    let kinds = ["Deployment.apps", "StatefulSet.apps", "DaemonSet.apps"];
    let mut workloads =
        kinds.into_iter().flat_map(|kind| facts.list(kind, namespace, "").unwrap_or_default());
    let is_selected = |labels: &Value| selector.iter().all(|(key, value)| labels[*key] == **value);
    if let Some(owner) = workloads.find(|owner| is_selected(owner.at("spec.template.metadata.labels"))) {
        if owner["spec"]["replicas"] != 0 {
            return workload::examine(facts, owner).attributed_to(service);
        }
        let cause =
            Cause::new(owner, "ScaledToZero", "the workload behind it is scaled to 0").remedy("Scale it up.");
        let cause = cause.command(&["scale", &Reference::to(owner).to_string(), "--replicas=1"]);
        return Finding::new("", vec![cause]).attributed_to(service);
    }
    let message = format!("its selector {} matches no running pod", pairs(service.at("spec.selector")));
    let mut cause = Cause::new(service, "SelectorMatchesNothing", &message)
        .remedy("Make the selector match the labels of pods in the Service's namespace.")
        .command(&["get", "pods", "--show-labels"]);
    let (key, _) = selector[0];
    let near = facts.list("Pod", namespace, key).unwrap_or_default().iter().filter(|pod| pod::is_active(pod));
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

fn target_ports(service: &Value, pods: &[&Value]) -> Vec<Cause> {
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
    let ports = service.items("spec.ports");
    let is_any_declared = ports.iter().any(is_declared);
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
        causes.push(cause.command(&["edit", "service", service.name()]));
    }
    causes
}

pub(super) fn ingress(facts: &Facts, ingress: &Value) -> Finding {
    let paths = ingress.items("spec.rules").iter().flat_map(|rule| rule.items("http.paths"));
    let backends =
        paths.map(|path| path.at("backend.service")).chain([ingress.at("spec.defaultBackend.service")]);
    let backends: Vec<_> = backends.filter(|backend| !backend.is_null()).collect();
    let mut ports: HashMap<_, Vec<_>> = HashMap::new();
    backends.iter().for_each(|item| ports.entry(item.text("name")).or_default().push(item.at("port")));
    let services = backends.iter().filter_map(|item| ports.remove_entry(item.text("name")));
    let mut causes: Vec<_> =
        services.flat_map(|(name, ports)| backend(facts, ingress, name, &ports)).collect();
    for name in ingress.items("spec.tls").iter().filter_map(|tls| tls["secretName"].as_str()) {
        if !name.is_empty() && facts.is_missing("Secret", ingress.namespace(), name) {
            let cause = Cause::new(ingress, "MissingSecret", &format!("TLS Secret {name:?} does not exist"));
            let cause = cause.remedy("Create it, or check the controller that issues it.");
            causes.push(cause.command(&["create", "secret", "tls", name, "--cert=FILE", "--key=FILE"]));
        }
    }
    let class = ingress.text("spec.ingressClassName");
    if !ingress.items("status.loadBalancer.ingress").is_empty() {
        return Finding::new(&format!("it has an address and {} backends", backends.len()), causes);
    }
    let cause = if !class.is_empty() && facts.is_missing("IngressClass.networking.k8s.io", "", class) {
        Cause::new(ingress, "MissingIngressClass", &format!("IngressClass {class:?} does not exist"))
            .remedy("Install its controller, or correct ingressClassName.")
    } else {
        // Some controllers serve an Ingress without ever writing its status.
        Cause::new(ingress, "NoAddress", "no ingress controller has published an address for it")
            .remedy("Check that a controller runs for its class.")
            .severity(Severity::Suspected)
    };
    causes.push(cause.command(&["get", "ingressclasses"]));
    Finding::new(&format!("it has no address and {} backends", backends.len()), causes)
}

/// Diagnoses one Service of an Ingress, given the ports of all paths that lead to it.
fn backend(facts: &Facts, ingress: &Value, name: &str, ports: &[&Value]) -> Vec<Cause> {
    let missing = |message: &str| {
        let cause =
            Cause::new(ingress, "MissingBackend", message).remedy("Create it, or correct the backend.");
        vec![cause.command(&["get", "services"])]
    };
    let found = match facts.get("Service", ingress.namespace(), name) {
        Fetched::Found(found) => found,
        Fetched::Missing => return missing(&format!("Service {name:?} does not exist")),
        Fetched::Unread => {
            return vec![Cause::waiting(ingress, &format!("the state of Service {name:?} is not known"))];
        }
    };
    let offered: HashSet<_> =
        found.items("spec.ports").iter().flat_map(|item| [&item["name"], &item["port"]]).collect();
    let wanted = ports.iter().map(|port| &port[if port.has("name") { "name" } else { "number" }]);
    let is_alias = found.text("spec.type") == "ExternalName";
    let absent: Vec<_> = wanted.filter(|port| !is_alias && !offered.contains(port)).collect();
    let mut causes =
        if absent.len() < ports.len() { service(facts, found).attributed_to(ingress) } else { Vec::new() };
    causes.extend(absent.iter().flat_map(|port| missing(&format!("Service {name:?} has no port {port}"))));
    causes.retain(|cause| cause.reason != "NoAddress");
    causes
}
