//! The lab's implementation of the cloud provider interfaces: instances, routes and node groups.

use std::sync::Arc;

use anyhow::{Context, ensure};
use cloud::instances::{Instances, Lookup};
use cloud::node_groups::{Group, Member, NodeGroups, NodeRef, State};
use cloud::routes::{Route, Routes};
use cloud::{Error, Result};
use k8s_openapi::api::core::v1::Node;

use super::describe;
use super::machines::Machines;
use crate::node_group::{NAME, Stage};
use crate::pod_routes;
use crate::state::Lab;

pub(super) struct LabProvider(pub(super) Arc<Machines>);

fn failed(error: anyhow::Error) -> Error {
    Error::Failed(format!("{error:#}"))
}

fn group(lab: &Lab) -> Group {
    let max = lab.autoscaling.map_or(0, |autoscaling| usize::from(autoscaling.max_workers));
    Group { id: NAME.to_owned(), min: 0, max: max.saturating_sub(lab.fixed_workers()) }
}

impl LabProvider {
    fn lab(&self) -> Result<Lab> {
        self.0.lab().map_err(failed)
    }

    /// The lab, if `id` names its group.
    fn lab_of(&self, id: &str) -> Result<Lab> {
        if id == NAME { self.lab() } else { Err(Error::Failed(format!("the lab has no node group {id:?}"))) }
    }
}

#[cloud::async_trait]
impl Instances for LabProvider {
    async fn get(&self, node_name: &str, provider_id: &str) -> Result<Lookup> {
        describe::lookup(&self.lab()?, node_name, provider_id).map_err(failed)
    }
}

#[cloud::async_trait]
impl Routes for LabProvider {
    async fn list(&self) -> Result<Vec<Route>> {
        pod_routes::list(&self.lab()?).map_err(failed)
    }

    async fn create(&self, route: &Route) -> Result<()> {
        pod_routes::create(&self.lab()?, route).map_err(failed)
    }

    async fn delete(&self, route: &Route) -> Result<()> {
        pod_routes::delete(&self.lab()?, route).map_err(failed)
    }
}

#[cloud::async_trait]
impl NodeGroups for LabProvider {
    async fn list(&self) -> Result<Vec<Group>> {
        self.0.resume().map_err(failed)?;
        Ok(vec![group(&self.lab()?)])
    }

    async fn group_of(&self, node: &NodeRef) -> Result<Option<Group>> {
        let lab = self.lab()?;
        let name = describe::machine_name(&lab, &node.name, &node.provider_id);
        Ok(name.and_then(|name| lab.group.stage(name)).map(|_| group(&lab)))
    }

    async fn target_size(&self, id: &str) -> Result<usize> {
        Ok(self.lab_of(id)?.group.target_size())
    }

    async fn members(&self, id: &str) -> Result<Vec<Member>> {
        let lab = self.lab_of(id)?;
        let members = lab.group.members.iter().map(|member| Member {
            provider_id: describe::provider_id(&lab, &member.machine.name),
            state: match &member.stage {
                Stage::Creating => State::Creating,
                Stage::Failed(why) => State::Failed(why.clone()),
                Stage::Running => State::Running,
                Stage::Deleting => State::Deleting,
            },
        });
        Ok(members.collect())
    }

    async fn increase(&self, id: &str, count: usize) -> Result<()> {
        self.lab_of(id)?;
        let changed = self.0.change(|lab, machines| {
            let max = group(lab).max;
            ensure!(machines.target_size() + count <= max, "--max-workers allows {max} added workers");
            let subnet = lab.worker_subnet.map_or(lab.subnet, |workers| workers.0);
            (0..count).try_for_each(|_| machines.add(subnet, lab.ip_families.primary()))
        });
        changed.map_err(failed)
    }

    async fn decrease(&self, _: &str, _: usize) -> Result<()> {
        Err(Error::Failed("every machine that the lab was asked for exists: delete it by name".to_owned()))
    }

    async fn delete(&self, id: &str, nodes: &[NodeRef]) -> Result<()> {
        self.lab_of(id)?;
        let changed = self.0.change(|lab, machines| {
            for node in nodes {
                let name = describe::machine_name(lab, &node.name, &node.provider_id);
                let member = machines.members.iter_mut().find(|one| Some(one.machine.name.as_str()) == name);
                member.with_context(|| format!("{} is not of the group {NAME}", node.name))?.stage =
                    Stage::Deleting;
            }
            Ok(())
        });
        changed.map_err(failed)
    }

    async fn template(&self, id: &str) -> Result<Option<Node>> {
        describe::template(&self.lab_of(id)?).await.map(Some).map_err(failed)
    }
}
