//! A provider in another process, over gRPC.

use k8s_openapi::api::core::v1::Node;
use proto::cloud::infrastructure_client::InfrastructureClient;
use proto::node_groups::cloud_provider_client::CloudProviderClient;
use proto::node_groups::{
    DeleteNodesRequest, Empty, GroupRequest, NodeRequest, OptionsRequest, ResizeRequest,
};
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use crate::config::Config;
use crate::error::Result;
use crate::instances::{Instances, Lookup};
use crate::node_groups::{Group, Member, NodeGroups, NodeRef, Options};
use crate::routes::{Route, Routes};
use crate::wire;

pub(crate) struct Remote(Channel);

impl Remote {
    pub(crate) fn new(config: &Config) -> Self {
        Self(config.endpoint.connect_with_connector_lazy(process::https::grpc_dialer()))
    }

    fn groups(&self) -> CloudProviderClient<Channel> {
        CloudProviderClient::new(self.0.clone())
    }

    fn infrastructure(&self) -> InfrastructureClient<Channel> {
        InfrastructureClient::new(self.0.clone())
    }
}

/// `None` if the provider lacks the method.
fn optional<T>(result: std::result::Result<Response<T>, Status>) -> Result<Option<T>> {
    match result {
        Err(status) if status.code() == Code::Unimplemented || is_older_unimplemented(&status) => Ok(None),
        result => Ok(Some(result?.into_inner())),
    }
}

/// The older protocol has no code for it, so its servers return a plain error. Other errors stay errors: the
/// default options could remove a node sooner than its group's own.
fn is_older_unimplemented(status: &Status) -> bool {
    let message = status.message().to_lowercase();
    status.code() == Code::Unknown
        && (message.contains("not implemented") || message.contains("unimplemented"))
}

#[tonic::async_trait]
impl NodeGroups for Remote {
    async fn list(&self) -> Result<Vec<Group>> {
        self.groups().refresh(Empty {}).await?;
        let response = self.groups().node_groups(Empty {}).await?.into_inner();
        response.node_groups.into_iter().map(wire::read_group).collect()
    }

    async fn group_of(&self, node: &NodeRef) -> Result<Option<Group>> {
        let request = NodeRequest { node: Some(wire::write_node(node)) };
        let group = self.groups().node_group_for_node(request).await?.into_inner().node_group;
        group.filter(|group| !group.id.is_empty()).map(wire::read_group).transpose()
    }

    async fn target_size(&self, group: &str) -> Result<usize> {
        let response = self.groups().node_group_target_size(GroupRequest { id: group.to_owned() }).await?;
        wire::read_size(response.into_inner().target_size)
    }

    async fn members(&self, group: &str) -> Result<Vec<Member>> {
        let response = self.groups().node_group_nodes(GroupRequest { id: group.to_owned() }).await?;
        Ok(response.into_inner().instances.into_iter().map(wire::read_member).collect())
    }

    async fn increase(&self, group: &str, count: usize) -> Result<()> {
        let request = ResizeRequest { id: group.to_owned(), delta: wire::write_size(count) };
        self.groups().node_group_increase_size(request).await?;
        Ok(())
    }

    async fn decrease(&self, group: &str, count: usize) -> Result<()> {
        let request = ResizeRequest { id: group.to_owned(), delta: -wire::write_size(count) };
        self.groups().node_group_decrease_target_size(request).await?;
        Ok(())
    }

    async fn delete(&self, group: &str, nodes: &[NodeRef]) -> Result<()> {
        let request =
            DeleteNodesRequest { id: group.to_owned(), nodes: nodes.iter().map(wire::write_node).collect() };
        self.groups().node_group_delete_nodes(request).await?;
        Ok(())
    }

    async fn template(&self, group: &str) -> Result<Option<Node>> {
        let request = GroupRequest { id: group.to_owned() };
        let response = optional(self.groups().node_group_template_node_info(request).await)?;
        wire::read_template(&response.unwrap_or_default())
    }

    async fn options(&self, group: &str, defaults: Options) -> Result<Options> {
        let request = OptionsRequest { id: group.to_owned(), defaults: Some(wire::write_options(defaults)) };
        let response = optional(self.groups().node_group_get_options(request).await)?;
        response
            .and_then(|it| it.options)
            .map_or(Ok(defaults), |options| wire::read_options(&options, defaults))
    }
}

#[tonic::async_trait]
impl Instances for Remote {
    async fn get(&self, node_name: &str, provider_id: &str) -> Result<Lookup> {
        let request = proto::cloud::InstanceRequest {
            node_name: node_name.to_owned(),
            provider_id: provider_id.to_owned(),
        };
        wire::read_lookup(self.infrastructure().get_instance(request).await?.into_inner())
    }
}

#[tonic::async_trait]
impl Routes for Remote {
    async fn list(&self) -> Result<Vec<Route>> {
        let response = self.infrastructure().list_routes(proto::cloud::Empty {}).await?;
        response.into_inner().routes.into_iter().map(wire::read_route).collect()
    }

    async fn create(&self, route: &Route) -> Result<()> {
        self.infrastructure().create_route(wire::write_route(route)).await?;
        Ok(())
    }

    async fn delete(&self, route: &Route) -> Result<()> {
        self.infrastructure().delete_route(wire::write_route(route)).await?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_provider_of_either_form_may_lack_an_optional_method() {
        for (status, is_lacking) in [
            (Status::unimplemented(""), true),
            (Status::unknown("Not implemented"), true),
            (Status::unknown("GetOptions not implemented"), true),
            (Status::unknown("rate limit exceeded"), false),
            (Status::unavailable(""), false),
        ] {
            assert_eq!(optional::<()>(Err(status.clone())).is_ok(), is_lacking, "{status}");
        }
    }
}
