//! A cloud provider: the set of interfaces that it implements.

use std::sync::Arc;

use crate::bare_metal::AddressRange;
use crate::config::Config;
use crate::instances::Instances;
use crate::load_balancers::LoadBalancers;
use crate::node_groups::NodeGroups;
use crate::remote::Remote;
use crate::routes::Routes;

/// The interfaces of a cloud provider. The controller of one that is `None` does not run. The default has none, for
/// an external cloud controller manager.
#[derive(Clone, Default)]
pub struct Provider {
    /// Node addresses, provider IDs, zones and existence.
    pub instances: Option<Arc<dyn Instances>>,
    /// Routes to the nodes' pod CIDRs.
    pub routes: Option<Arc<dyn Routes>>,
    /// Addresses for Services.
    pub load_balancers: Option<Arc<dyn LoadBalancers>>,
    /// Machines that can be added and removed.
    pub node_groups: Option<Arc<dyn NodeGroups>>,
}

impl Provider {
    /// The provider without a cloud: it only assigns load balancer addresses from `range`.
    pub fn bare_metal(range: AddressRange) -> Self {
        Self { load_balancers: Some(Arc::new(range)), ..Self::default() }
    }

    /// A lab, whose machine runs [`crate::serve`]. Connects at the first call, and needs a tokio runtime.
    pub fn lab(config: &Config, range: AddressRange) -> Self {
        let remote = Arc::new(Remote::new(config));
        Self {
            instances: Some(remote.clone()),
            routes: Some(remote.clone()),
            node_groups: Some(remote),
            ..Self::bare_metal(range)
        }
    }

    /// A server of cluster-autoscaler's external gRPC protocol. Connects as [`Provider::lab`] does.
    pub fn external_grpc(config: &Config) -> Self {
        Self { node_groups: Some(Arc::new(Remote::new(config))), ..Self::default() }
    }
}
