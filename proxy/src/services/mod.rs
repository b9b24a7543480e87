//! Services as nftables: which endpoints a service uses here, and the elements and chains for it.

mod chains;
mod elements;
mod endpoints;
mod health;
mod stale;

use std::net::SocketAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;

pub use chains::TABLE;
pub use elements::{balancer_addresses, cluster_addresses, is_proxied};
pub use endpoints::Place;
pub use health::HealthPorts;
pub use stale::{Fronts, KnownFronts};

use self::chains::NodePods;
use crate::nft::{Element, Family, Owner, Table};

/// The services table of one family, as it should be.
#[derive(Debug)]
pub struct Services {
    table: Table,
    reserved: Vec<SocketAddr>,
    pods: NodePods,
}

impl Services {
    /// Without services. `reserved` are addresses this node answers itself.
    pub fn new(family: Family, reserved: Vec<SocketAddr>) -> Self {
        Self::with(family, reserved, NodePods::Exact)
    }

    /// For a pod network of which it is unknown which node has which addresses.
    pub(crate) fn beside_another_cni(family: Family, reserved: Vec<SocketAddr>) -> Self {
        Self::with(family, reserved, NodePods::All)
    }

    fn with(family: Family, reserved: Vec<SocketAddr>, pods: NodePods) -> Self {
        Self {
            table: Table::new(family, TABLE, chains::sets(family), chains::chains(family, pods)),
            reserved,
            pods,
        }
    }

    /// Takes the present state of one service; `None` if there is no such service.
    pub fn update(
        &mut self,
        key: &Owner,
        service: Option<&Service>,
        slices: &[Arc<EndpointSlice>],
        place: &Place,
    ) {
        let family = self.table.family();
        let Some(service) = service else { return self.table.set(key, Vec::new()) };
        let rendered = elements::render(service, slices, place, family, &self.reserved);
        for chain in rendered.chains.iter().flat_map(|chain| chain.with_relatives()) {
            self.table.need_chain(chain.to_string(), || chain.rules(family, self.pods));
        }
        self.table.set(key, rendered.elements);
    }

    /// Takes the ranges of pods that services tell apart from the world.
    pub fn set_pods(&mut self, owner: &Owner, pods: Vec<Element>) {
        self.table.set(owner, pods);
    }

    /// The wanted table.
    pub fn table(&mut self) -> &mut Table {
        &mut self.table
    }
}
