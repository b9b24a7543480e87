//! The objects that decide which volumes move together, and where to.

use anyhow::{Context, Result, bail, ensure};
use client::{Client, Key, ListOptions, Object};
use k8s_openapi::api::core::v1::{Namespace, Node, Pod};
use k8s_openapi::api::storage::v1::StorageClass;
use wladm_host::cluster::eviction;

use super::journal::Journal;
use super::model::Volume;
use super::objects;
use super::workload::{Workload, controller_of, text, unready_predecessor};

#[derive(Default)]
pub struct Inventory {
    pub volumes: Vec<Volume>,
    pub nodes: Vec<Node>,
    /// Without finished ones.
    pub pods: Vec<Pod>,
    /// The pods that controllers may create, if they name a claim.
    pub templates: Vec<Workload>,
    pub namespaces: Vec<Namespace>,
    pub classes: Vec<StorageClass>,
}

impl Inventory {
    pub async fn read(client: &Client) -> Result<Self> {
        let all = ListOptions::default();
        let active =
            ListOptions { fields: "status.phase!=Succeeded,status.phase!=Failed".to_owned(), ..all.clone() };
        let volumes = Volume::list(client).await?;
        let mut templates = Workload::list(client, &volumes).await?;
        templates.retain(|template| uses_any(&template.pod, &volumes));

        Ok(Self {
            volumes,
            templates,
            nodes: client.api().list("", &all).await?,
            pods: client.api().list("", &active).await?,
            namespaces: client.api().list("", &all).await?,
            classes: client.api().list("", &all).await?,
        })
    }

    pub(crate) fn node(&self, name: &str) -> Result<&Node> {
        let found = self.nodes.iter().find(|node| node.name() == name);
        found.with_context(|| format!("the cluster has no node {name}: see `wladm status`"))
    }

    /// The pods that have a node, and use any of the volumes.
    pub(super) fn running(&self, volumes: &[Volume]) -> Vec<Pod> {
        self.pods.iter().filter(|pod| node_of(pod).is_some() && uses_any(pod, volumes)).cloned().collect()
    }

    /// The pods and templates that name any of the volumes.
    pub(crate) fn workloads(&self, volumes: &[Volume]) -> Vec<Workload> {
        let lasting = self.pods.iter().filter(|pod| !pod.is_terminating() || pod.controller().is_some());
        let templates = self.templates.iter().filter(|template| uses_any(&template.pod, volumes));
        lasting.filter(|pod| uses_any(pod, volumes)).map(Workload::of_pod).chain(templates.cloned()).collect()
    }

    /// `first` and the volumes of its node that must move with it, because a workload needs both.
    pub(crate) fn group(&self, first: &Volume) -> Vec<Volume> {
        let mut group = vec![first.clone()];
        loop {
            let workloads = self.workloads(&group);
            let next = self.volumes.iter().find(|other| {
                other.node() == first.node()
                    && group.iter().all(|member| member.name() != other.name())
                    && workloads.iter().any(|workload| uses(&workload.pod, other))
            });
            let Some(next) = next else { return group };
            group.push(next.clone());
        }
    }
}

/// Fails if a pod would not come back on another node after its eviction.
pub async fn ensure_replaceable(client: &Client, pods: &[Pod]) -> Result<()> {
    let lasting = pods.iter().filter(|pod| !pod.is_terminating() && !eviction::is_finished(pod));
    let bare = Vec::from_iter(lasting.clone().filter(|pod| pod.controller().is_none()).map(Object::key));
    ensure!(
        bare.is_empty(),
        "no controller would recreate these pods: {}. Move or delete them first",
        wladm_host::text::comma_separated(&bare)
    );

    for pod in lasting {
        let Some(target) = controller_of(pod) else { continue };
        let controller = objects::get(client, &target).await?.unwrap_or_default();
        let key = pod.key();
        ensure!(
            controller["kind"] != "DaemonSet",
            "the pod {key} belongs to a DaemonSet, and cannot leave its node"
        );
        ensure!(
            Some(text(&controller["spec"]["template"]["spec"]["nodeName"])) != node_of(pod),
            "the template of the pod {key} sets nodeName: remove that first"
        );
    }
    Ok(())
}

/// Fails while a StatefulSet would not replace one of the healthy `pods`, because it waits for an earlier replica.
pub(crate) async fn ensure_predecessors_ready(client: &Client, pods: &[Pod]) -> Result<()> {
    let is_replica = |pod: &Pod| pod.controller().is_some_and(|owner| owner.kind == "StatefulSet");
    for pod in pods.iter().filter(|pod| is_replica(pod) && eviction::is_healthy(pod)) {
        let Some(target) = controller_of(pod) else { continue };
        let set = objects::get(client, &target).await?.unwrap_or_default();
        let namespace = pod.namespace();
        let others = client.api::<Pod>().list(namespace, &ListOptions::default()).await?;

        if let Some(earlier) = unready_predecessor(&set, pod, &others) {
            bail!(
                "{} would not be replaced until {earlier} is ready: see `{get}`",
                pod.key(),
                get = command!("wlctl -n {} get pods", namespace)
            );
        }
    }
    Ok(())
}

/// Whether the volume's claim is deleted already, or will be with a pod of its node.
pub async fn loses_claim(client: &Client, volume: &Volume) -> Result<bool> {
    let Some(claim) = objects::current_claim(client, volume).await? else {
        return Ok(volume.claim_uid().is_some());
    };

    if let Some([owner]) = claim.metadata.owner_references.as_deref()
        && owner.kind == "Pod"
    {
        let key = Key::new(claim.namespace(), &owner.name);
        return Ok(client.api::<Pod>().get(&key).await?.is_none_or(|pod| node_of(&pod) == volume.node()));
    }
    Ok(claim.is_terminating())
}

/// Whether the volume's data is deleted once its node has no pods.
pub async fn is_transient(client: &Client, volume: &Volume) -> Result<bool> {
    Ok(volume.is_deleted_with_claim() && loses_claim(client, volume).await?)
}

/// Describes the unfinished moves that concern `node`, or any node for `None`.
pub async fn unfinished_move(client: &Client, node: Option<&str>) -> Result<Option<String>> {
    let mut journals = Vec::from_iter(Journal::load(client).await?);
    journals.extend(Journal::list_deferred(client).await?);
    journals.retain(|journal| !journal.is_deferred || !journal.volumes.is_empty());
    journals.retain(|journal| node.is_none_or(|node| journal.involves(node)));

    Ok((!journals.is_empty()).then(|| Vec::from_iter(journals.iter().map(Journal::to_string)).join("; ")))
}

/// Describes a move that needs `node` to stay up.
pub async fn move_awaiting(client: &Client, node: &str) -> Result<Option<String>> {
    let current = Journal::load(client).await?.filter(|journal| journal.involves(node));
    let mut deferred = Journal::list_deferred(client).await?.into_iter();
    let awaiting = deferred.find(|journal| !journal.volumes.is_empty() && journal.awaited_node() == node);

    Ok(current.or(awaiting).map(|journal| journal.to_string()))
}

/// Whether the volume's data is on the node's disk, whoever provisioned it.
pub fn is_stored_on(volume: &Volume, node: &Node) -> bool {
    if volume.is_built_in() {
        return volume.node() == Some(node.name());
    }
    let spec = &volume.spec;
    (spec.local.is_some() || spec.host_path.is_some())
        && spec.node_affinity.is_some()
        && is_accessible(volume, node)
}

pub(super) fn is_accessible(volume: &Volume, node: &Node) -> bool {
    volume.to_object().is_ok_and(|one| api::volume::is_accessible_from(&one, node))
}

/// The pods of a node that use any of the volumes.
pub(crate) async fn pods_on(client: &Client, node: &str, volumes: &[Volume]) -> Result<Vec<Pod>> {
    let mut pods = eviction::pods_of(client, node).await?;
    pods.retain(|pod| uses_any(pod, volumes));
    Ok(pods)
}

pub(crate) fn node_of(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref().filter(|name| !name.is_empty())
}

pub(crate) fn uses_any(pod: &Pod, volumes: &[Volume]) -> bool {
    volumes.iter().any(|volume| uses(pod, volume))
}

pub(crate) fn uses(pod: &Pod, volume: &Volume) -> bool {
    let sources = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let mut claims = sources.filter_map(|source| source.persistent_volume_claim.as_ref());
    claims.any(|claim| volume.claim() == Some(Key::new(pod.namespace(), &claim.claim_name)))
}
