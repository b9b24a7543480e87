//! `wlctl expose`.

use std::collections::HashMap;

use anyhow::{Context, Result, bail, ensure};
use api::jsonpath::plain;
use clap::Args;
use serde_json::{Value, json};

use super::create::generator::{GeneratorArgs, OverrideArgs, int_or_string, labels, object};
use crate::failures::Failures;
use crate::lookup::Lookup;
use crate::manifests::FileArgs;
use crate::selection::{ResourceInfo, SelectionArgs};
use crate::session::Session;

/// The longest name of a Service.
const MAX_NAME_LENGTH: usize = 63;

#[derive(Args, Debug)]
pub(crate) struct ExposeArgs {
    /// TYPE NAME or TYPE/NAME: a Deployment, ReplicaSet, ReplicationController, Pod or Service.
    #[arg(value_name = "TYPE")]
    words: Vec<String>,
    #[command(flatten)]
    files: FileArgs,
    /// Name of the Service (default: the exposed object's name).
    #[arg(long)]
    name: Option<String>,
    /// Ports of the Service (default: all ports of the exposed object).
    #[arg(long, value_delimiter = ',')]
    port: Vec<u16>,
    /// Container port to send traffic to, as a number or name (default: the Service's port).
    #[arg(long, value_name = "PORT")]
    target_port: Option<String>,
    /// Protocol: TCP, UDP or SCTP (default: the exposed port's).
    #[arg(long)]
    protocol: Option<String>,
    /// Service type: ClusterIP, NodePort, LoadBalancer or ExternalName.
    #[arg(long = "type", value_name = "TYPE")]
    service_type: Option<String>,
    /// Label selector for the pods (default: the exposed object's selector).
    #[arg(long, value_name = "LABELS")]
    selector: Option<String>,
    /// Labels of the Service (default: the exposed object's labels).
    #[arg(short, long)]
    labels: Option<String>,
    /// The cluster IP, or None for a headless Service.
    #[arg(long, value_name = "IP")]
    cluster_ip: Option<String>,
    /// External IP on which the Service also accepts traffic.
    #[arg(long, value_name = "IP")]
    external_ip: Option<String>,
    /// IP address to request from the load balancer.
    #[arg(long, value_name = "IP")]
    load_balancer_ip: Option<String>,
    /// Session affinity: ClientIP sends each client to the same pod.
    #[arg(long, value_parser = ["None", "ClientIP"], value_name = "AFFINITY")]
    session_affinity: Option<String>,
    #[command(flatten)]
    overrides: OverrideArgs,
    #[command(flatten)]
    generator: GeneratorArgs,
}

impl ExposeArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        let (selection, mut failures) =
            (SelectionArgs::new(self.words.clone(), self.files.clone()), Failures::default());
        for found in selection.find_or_decode(session, &mut failures).await? {
            failures.record(self.expose(session, &found).await);
        }
        failures.into_result()
    }

    async fn expose(&self, session: &Session, found: &ResourceInfo) -> Result<()> {
        let kind = format!("{}.{}", found.kind.kind, found.kind.group);
        let kinds = ["Pod.", "Service.", "ReplicationController.", "Deployment.apps", "ReplicaSet.apps"];
        ensure!(kinds.contains(&kind.as_str()), "cannot expose a {}", kind.trim_end_matches('.'));
        let selector = match &self.selector {
            Some(text) => labels(text)?,
            None => {
                selector(found).context("couldn't retrieve selectors via --selector flag or introspection")?
            }
        };
        let spec = json!({
            "selector": selector,
            "ports": self.ports(found)?,
            "type": self.service_type,
            "clusterIP": self.cluster_ip,
            "externalIPs": self.external_ip.as_slice(),
            "loadBalancerIP": self.load_balancer_ip,
            "sessionAffinity": self.session_affinity,
        });
        let own = self.labels.as_deref().map(labels).transpose()?;
        let metadata = json!({
            "labels": own.as_ref().unwrap_or(&found.object["metadata"]["labels"]),
            "namespace": Some(found.namespace()).filter(|own| *own != session.namespace),
        });
        let name = self.name.clone().unwrap_or_else(|| found.name().chars().take(MAX_NAME_LENGTH).collect());
        let service = self.overrides.apply(object(
            "v1",
            "Service",
            &name,
            json!({"metadata": metadata, "spec": spec}),
        ))?;
        self.generator
            .write
            .report(&self.generator.create(session, service, "kubectl-expose").await?, "exposed")
    }

    fn ports(&self, found: &ResourceInfo) -> Result<Vec<Value>> {
        let mut numbers: Vec<u64> = self.port.iter().copied().map(u64::from).collect();
        let mut declared: HashMap<u64, Vec<&str>> = HashMap::new();
        for (number, protocol) in declared_ports(&found.object) {
            let protocols = declared.entry(number).or_default();
            if protocols.is_empty() && self.port.is_empty() {
                numbers.push(number);
            }
            if protocols.last() != Some(&protocol) {
                protocols.push(protocol);
            }
        }
        let is_headless = self.cluster_ip.as_deref() == Some("None");
        ensure!(!numbers.is_empty() || is_headless, "couldn't find port via --port flag or introspection");
        let mut ports = Vec::new();
        for (index, number) in (1..).zip(&numbers) {
            let mut protocols = declared.get(number).cloned().unwrap_or_default();
            if self.protocol.is_some() || protocols.is_empty() {
                protocols = vec![self.protocol.as_deref().unwrap_or("TCP")];
            }
            for protocol in &protocols {
                let name = match (numbers.len(), protocols.len()) {
                    (1, 1) => String::new(),
                    (_, 1) => format!("port-{index}"),
                    _ => format!("port-{index}-{}", protocol.to_lowercase()),
                };
                let target = self.target_port.as_deref().map_or(json!(number), int_or_string);
                ports.push(json!({"name": name, "port": number, "protocol": protocol, "targetPort": target}));
            }
        }
        Ok(ports)
    }
}

fn selector(found: &ResourceInfo) -> Result<Value> {
    let selector = &found.object["spec"]["selector"];
    let (labels, missing) = match found.kind.kind.as_str() {
        "Pod" => (&found.object["metadata"]["labels"], "the pod has no labels and cannot be exposed"),
        "Service" | "ReplicationController" => (selector, "the service has no pod selector set"),
        _ if selector["matchExpressions"].get(0).is_some() => {
            bail!(
                "couldn't convert expressions - {} to map-based selector format",
                plain(&selector["matchExpressions"])
            )
        }
        "Deployment" => {
            (&selector["matchLabels"], "invalid deployment: no selectors, therefore cannot be exposed")
        }
        _ => (&selector["matchLabels"], "invalid replicaset: no selectors, therefore cannot be exposed"),
    };
    ensure!(labels.as_object().is_some_and(|labels| !labels.is_empty()), missing);
    Ok(labels.clone())
}

/// The numbers and protocols of a Service's ports, or of the containers' ports.
fn declared_ports(object: &Value) -> Vec<(u64, &str)> {
    let spec = object.pointer("/spec/template/spec").unwrap_or(&object["spec"]);
    let holders = spec.items("containers").iter().chain([spec]);
    let ports = holders.flat_map(|holder| holder.items("ports").iter());
    let number = |port: &Value| port["containerPort"].as_u64().or(port["port"].as_u64());
    ports.filter_map(|port| Some((number(port)?, port["protocol"].as_str().unwrap_or("TCP")))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn declared_ports_are_exposed_once_in_order_at_linear_cost() {
        let args: ExposeArgs = crate::flags::tests::parse_args("");
        let pod = |ports: Vec<Value>| {
            crate::tests::extreme::found(&json!({"spec": {"containers": [{"ports": ports}]}}))
        };
        let port = |number: usize, protocol: &str| json!({"containerPort": number, "protocol": protocol});
        let ports =
            args.ports(&pod(vec![port(53, "TCP"), port(8, "TCP"), port(53, "UDP"), port(8, "TCP")])).unwrap();
        let ports: Vec<_> =
            ports.iter().map(|port| format!("{} {}", plain(&port["name"]), port["port"])).collect();
        assert_eq!(ports, ["port-1-tcp 53", "port-1-udp 53", "port-2 8"]);
        let input = |size| pod((1..=size).map(|number| port(number, "TCP")).collect());
        extremes::assert_linear("expose", 500, input, |pod| args.ports(pod).unwrap());
    }
}
