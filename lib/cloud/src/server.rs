//! Serves a provider's instances, routes and node groups over gRPC.

use std::sync::Arc;

use process::Drain;
use process::server::Server;
use process::tls::mutual_server_config;
use proto::cloud as infrastructure;
use proto::cloud::infrastructure_server::{Infrastructure, InfrastructureServer};
use proto::node_groups as groups;
use proto::node_groups::cloud_provider_server::{CloudProvider, CloudProviderServer};
use tokio::net::TcpListener;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use crate::node_groups::{NodeGroups, Options};
use crate::provider::Provider;
use crate::wire;

/// The PEM texts of a server that requires client certificates.
pub struct ServerTls {
    /// The server's certificate.
    pub certificate: String,
    /// The server's private key.
    pub key: String,
    /// Every client that this CA has signed may make every call.
    pub client_ca: String,
}

/// Serves until the future is dropped. Methods of an interface that the provider lacks return `Unimplemented`.
pub async fn serve(provider: Provider, listener: TcpListener, tls: Option<ServerTls>) -> std::io::Result<()> {
    let mut server = Server::new(listener)?;
    if let Some(ServerTls { certificate, key, client_ca }) = tls {
        let config = mutual_server_config(certificate.as_bytes(), key.as_bytes(), client_ca.as_bytes());
        server = server.with_tls(config.map_err(std::io::Error::other)?);
    }
    let service = Arc::new(Service(provider));
    let routes = Routes::new(CloudProviderServer::from_arc(service.clone()))
        .add_service(InfrastructureServer::from_arc(service));
    server.run(routes.into_axum_router(), Drain::new()).await;
    Ok(())
}

struct Service(Provider);

type Reply<T> = Result<Response<T>, Status>;

fn require<T: ?Sized>(require: Option<&Arc<T>>) -> Result<&Arc<T>, Status> {
    require.ok_or_else(|| Status::unimplemented("the cloud provider does not implement this interface"))
}

impl Service {
    fn groups(&self) -> Result<&Arc<dyn NodeGroups>, Status> {
        require(self.0.node_groups.as_ref())
    }
}

/// The size of a change whose delta must have this sign.
fn count(delta: i32, sign: i32) -> Result<usize, Status> {
    let count = usize::try_from(delta.unsigned_abs()).ok().filter(|_| delta.signum() == sign);
    count.ok_or_else(|| Status::invalid_argument(format!("the delta {delta} has the wrong sign")))
}

#[tonic::async_trait]
impl CloudProvider for Service {
    async fn refresh(&self, _: Request<groups::Empty>) -> Reply<groups::Empty> {
        self.groups().map(|_| Response::new(groups::Empty {}))
    }

    async fn node_groups(&self, _: Request<groups::Empty>) -> Reply<groups::NodeGroupsResponse> {
        let node_groups = self.groups()?.list().await?.into_iter().map(wire::write_group).collect();
        Ok(Response::new(groups::NodeGroupsResponse { node_groups }))
    }

    async fn node_group_for_node(
        &self,
        request: Request<groups::NodeRequest>,
    ) -> Reply<groups::NodeGroupResponse> {
        let node = wire::read_node(request.into_inner().node.unwrap_or_default());
        let group = self.groups()?.group_of(&node).await?.map(wire::write_group);
        Ok(Response::new(groups::NodeGroupResponse { node_group: Some(group.unwrap_or_default()) }))
    }

    async fn node_group_target_size(
        &self,
        request: Request<groups::GroupRequest>,
    ) -> Reply<groups::TargetSizeResponse> {
        let size = self.groups()?.target_size(&request.get_ref().id).await?;
        Ok(Response::new(groups::TargetSizeResponse { target_size: wire::write_size(size) }))
    }

    async fn node_group_increase_size(
        &self,
        request: Request<groups::ResizeRequest>,
    ) -> Reply<groups::Empty> {
        let request = request.into_inner();
        self.groups()?.increase(&request.id, count(request.delta, 1)?).await?;
        Ok(Response::new(groups::Empty {}))
    }

    async fn node_group_decrease_target_size(
        &self,
        request: Request<groups::ResizeRequest>,
    ) -> Reply<groups::Empty> {
        let request = request.into_inner();
        self.groups()?.decrease(&request.id, count(request.delta, -1)?).await?;
        Ok(Response::new(groups::Empty {}))
    }

    async fn node_group_delete_nodes(
        &self,
        request: Request<groups::DeleteNodesRequest>,
    ) -> Reply<groups::Empty> {
        let request = request.into_inner();
        let nodes: Vec<_> = request.nodes.into_iter().map(wire::read_node).collect();
        self.groups()?.delete(&request.id, &nodes).await?;
        Ok(Response::new(groups::Empty {}))
    }

    async fn node_group_nodes(
        &self,
        request: Request<groups::GroupRequest>,
    ) -> Reply<groups::InstancesResponse> {
        let members = self.groups()?.members(&request.get_ref().id).await?;
        Ok(Response::new(groups::InstancesResponse {
            instances: members.into_iter().map(wire::write_member).collect(),
        }))
    }

    async fn node_group_template_node_info(
        &self,
        request: Request<groups::GroupRequest>,
    ) -> Reply<groups::TemplateResponse> {
        let node = self.groups()?.template(&request.get_ref().id).await?;
        let node = node.ok_or_else(|| Status::unimplemented("the group has no template"))?;
        Ok(Response::new(wire::write_template(&node)))
    }

    async fn node_group_get_options(
        &self,
        request: Request<groups::OptionsRequest>,
    ) -> Reply<groups::OptionsResponse> {
        let request = request.into_inner();
        let defaults = wire::read_options(&request.defaults.unwrap_or_default(), Options::default())?;
        let options = self.groups()?.options(&request.id, defaults).await?;
        Ok(Response::new(groups::OptionsResponse { options: Some(wire::write_options(options)) }))
    }
}

#[tonic::async_trait]
impl Infrastructure for Service {
    async fn get_instance(
        &self,
        request: Request<infrastructure::InstanceRequest>,
    ) -> Reply<infrastructure::InstanceResponse> {
        let request = request.into_inner();
        let lookup =
            require(self.0.instances.as_ref())?.get(&request.node_name, &request.provider_id).await?;
        Ok(Response::new(wire::write_lookup(lookup)))
    }

    async fn list_routes(&self, _: Request<infrastructure::Empty>) -> Reply<infrastructure::RouteList> {
        let routes = require(self.0.routes.as_ref())?.list().await?;
        Ok(Response::new(infrastructure::RouteList {
            routes: routes.iter().map(wire::write_route).collect(),
        }))
    }

    async fn create_route(&self, request: Request<infrastructure::Route>) -> Reply<infrastructure::Empty> {
        require(self.0.routes.as_ref())?.create(&wire::read_route(request.into_inner())?).await?;
        Ok(Response::new(infrastructure::Empty {}))
    }

    async fn delete_route(&self, request: Request<infrastructure::Route>) -> Reply<infrastructure::Empty> {
        require(self.0.routes.as_ref())?.delete(&wire::read_route(request.into_inner())?).await?;
        Ok(Response::new(infrastructure::Empty {}))
    }
}
