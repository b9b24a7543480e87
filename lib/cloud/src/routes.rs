//! Routes in the provider's network, by which it delivers pod traffic to nodes. Upstream: `cloudprovider.Routes`.

use ipnet::IpNet;

use crate::error::Result;

/// A provider's routing table.
#[tonic::async_trait]
pub trait Routes: Send + Sync {
    /// All routes of this cluster.
    async fn list(&self) -> Result<Vec<Route>>;

    /// Adds a route, or replaces the one to its destination.
    async fn create(&self, route: &Route) -> Result<()>;

    /// Removes a listed route.
    async fn delete(&self, route: &Route) -> Result<()>;
}

/// A route that sends a pod CIDR to a node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Route {
    /// The target node; empty if no machine has the route's next hop.
    pub node_name: String,
    /// The pod CIDR.
    pub destination: IpNet,
}
