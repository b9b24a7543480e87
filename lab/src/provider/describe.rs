//! Describes a lab's machines as a cloud provider's instances.

use anyhow::{Context, Result, bail};
use client::kubeconfig::Kubeconfig;
use client::{Client, Key};
use cloud::instances::{Instance, Lookup};
use k8s_openapi::api::core::v1::{Node, NodeAddress, NodeStatus};
use wladm_host::config::Component;

use crate::machine;
use crate::node_group::{NAME, Stage};
use crate::state::Lab;

pub(super) fn provider_id(lab: &Lab, name: &str) -> String {
    format!("windlass-lab://{}/{name}", lab.name)
}

/// The name of the machine that a Node stands for, unless its provider ID is another provider's.
pub(super) fn machine_name<'a>(lab: &Lab, node_name: &'a str, id: &'a str) -> Option<&'a str> {
    if id.is_empty() { Some(node_name) } else { id.strip_prefix(&provider_id(lab, "")) }
}

fn is_added(name: &str) -> bool {
    name.strip_prefix(NAME).is_some_and(|number| number.parse::<u8>().is_ok())
}

fn model(lab: &Lab, name: &str) -> Instance {
    Instance {
        provider_id: provider_id(lab, name),
        instance_type: if is_added(name) { NAME } else { "fixed" }.to_owned(),
        region: "lab".to_owned(),
        zone: "lab".to_owned(),
        ..Instance::default()
    }
}

/// Looks up the instance of a Node. Fails for a machine that is being created, which keeps pods off its Node until it
/// has the lab's images.
pub(super) fn lookup(lab: &Lab, node_name: &str, id: &str) -> Result<Lookup> {
    let Some(name) = machine_name(lab, node_name, id) else { return Ok(Lookup::Foreign) };
    match (lab.machine(name), lab.group.stage(name)) {
        (_, Some(Stage::Creating)) => bail!("{name} is still being set up"),
        (_, Some(Stage::Failed(_))) => Ok(Lookup::Gone),
        (Err(_), _) if id.is_empty() && !is_added(name) => Ok(Lookup::Foreign),
        (Err(_), _) => Ok(Lookup::Gone),
        (Ok(machine), _) => {
            let addresses = lab.addresses(machine).map(|address| ("InternalIP", address.to_string()));
            Ok(Lookup::Found(Instance {
                addresses: addresses
                    .chain([("Hostname", name.to_owned())])
                    .map(|(kind, address)| NodeAddress { type_: kind.to_owned(), address })
                    .collect(),
                is_shut_down: machine::init_of(lab, name).is_none(),
                ..model(lab, name)
            }))
        }
    }
}

/// Builds the autoscaler's template Node from a control plane's: every node of a lab offers this whole machine.
pub(super) async fn template(lab: &Lab) -> Result<Node> {
    let client = Client::new(&Kubeconfig::read(&lab.own_kubeconfig())?.config(None)?)?;
    let name = &lab.cluster.members[0].name;
    let node = client
        .api::<Node>()
        .get(&Key::new("", name))
        .await?
        .with_context(|| format!("the cluster has no Node {name}"))?;
    let mut labels = node.metadata.labels.unwrap_or_default();
    labels.retain(|key, _| key.ends_with("kubernetes.io/os") || key.ends_with("kubernetes.io/arch"));
    let instance = model(lab, &format!("{NAME}0"));
    let given = lab.config.as_ref().and_then(|config| config.extra_flag(Component::Kubelet, "node-labels"));
    let given = given.unwrap_or_default().split(',').filter_map(|label| label.split_once('='));
    labels.extend(given.map(|(key, value)| (key.to_owned(), value.to_owned())));
    labels.extend(instance.labels().map(|(key, value)| (key.to_owned(), value.to_owned())));
    let mut allocatable = node.status.and_then(|status| status.allocatable).unwrap_or_default();
    // Extended resources come from plugins on that node.
    allocatable.retain(|name, _| !name.contains('/'));
    let mut template = Node::default();
    (template.metadata.name, template.metadata.labels) = (Some(NAME.to_owned()), Some(labels));
    let allocatable = Some(allocatable);
    template.status =
        Some(NodeStatus { capacity: allocatable.clone(), allocatable, ..NodeStatus::default() });
    Ok(template)
}
