//! Services as nftables elements and chains. The counterpart of kube-proxy's nftables Proxier.

mod chains;
mod claims;
mod elements;
mod endpoints;
mod exposure;
mod health;
pub(crate) mod routes;
mod source_ranges;
mod stale;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;

pub(crate) use chains::{Draw, MASQUERADE_MARK, TABLE};
pub(crate) use claims::Claims;
pub(crate) use endpoints::{HEADLESS, LocalNode};
pub(crate) use exposure::{Exposure, SERVICE_PROXY_NAME, balancer_addresses, cluster_addresses, is_proxied};
pub(crate) use health::HealthPorts;
pub(crate) use source_ranges::SOURCE_RANGES_ANNOTATION;
pub(crate) use stale::{FrontendDigests, Frontends};

use self::chains::{Chain, NodePods};
use self::elements::RenderContext;
pub(crate) use self::elements::Rendered;
use crate::nft::{Element, Family, Owner, Table};
use crate::problems::Problem;

/// The desired services table of one family.
#[derive(Debug)]
pub(crate) struct Services {
    table: Table,
    reserved: Vec<SocketAddr>,
    pods: NodePods,
    draw: Draw,
    /// The session affinity timeouts that have a chain.
    timeouts: BTreeSet<u32>,
}

impl Services {
    /// Creates an empty table. `reserved` are addresses that this node serves itself.
    pub(crate) fn new(family: Family, reserved: Vec<SocketAddr>) -> Self {
        Self::with(family, reserved, NodePods::Exact, Draw::default())
    }

    /// Creates an empty table for another CNI plugin's pod network, in which any node may have any pod address.
    pub(crate) fn beside_another_cni(family: Family, reserved: Vec<SocketAddr>) -> Self {
        Self::with(family, reserved, NodePods::All, Draw::default())
    }

    /// A table with the same settings, without any Service's elements or chains.
    pub(crate) fn emptied(&self) -> Self {
        self.configured(self.draw)
    }

    /// A table with another `draw`, which has only the translation of cluster DNS.
    pub(crate) fn configured(&self, draw: Draw) -> Self {
        let family = self.table.family();
        let mut services = Self::with(family, self.reserved.clone(), self.pods, draw);
        services.install(&Owner::new("", "(dns)"), elements::cluster_dns(&self.reserved, family));
        services
    }

    fn with(family: Family, reserved: Vec<SocketAddr>, pods: NodePods, draw: Draw) -> Self {
        Self {
            table: Table::new(family, TABLE, chains::sets(family, draw), chains::chains(family, pods)),
            reserved,
            pods,
            draw,
            timeouts: BTreeSet::new(),
        }
    }

    /// Renders a Service for this table. It changes nothing, so a panic in it leaves the table consistent.
    pub(crate) fn render(
        &self,
        service: &Service,
        exposure: &Exposure,
        slices: &[Arc<EndpointSlice>],
        local_node: &LocalNode,
    ) -> Rendered {
        let (family, reserved, timeouts) = (self.table.family(), &self.reserved, &self.timeouts);
        let context = RenderContext { local_node, family, reserved, timeouts };
        elements::render(service, exposure, slices, &context)
    }

    /// Replaces the elements of a Service, and returns its problems.
    pub(crate) fn install(&mut self, key: &Owner, rendered: Rendered) -> BTreeSet<Problem> {
        let family = self.table.family();
        let chains: BTreeSet<_> =
            rendered.chains.iter().flat_map(|chain| chain.with_nearby_counts()).collect();
        for chain in chains {
            if let Chain::Remember(seconds) = chain {
                self.timeouts.insert(seconds);
            }
            match (chain, family) {
                (Chain::Remember(seconds), Family::V6) => {
                    self.table.need_affinity_chain(chain.to_string(), Duration::from_secs(seconds.into()));
                }
                _ => self.table.need_chain(chain.to_string(), || chain.rules(family, self.pods, self.draw)),
            }
        }
        self.table.set(key, rendered.elements);
        rendered.problems
    }

    /// Sets the pod CIDRs, by which the rules distinguish pods from external clients.
    pub(crate) fn set_pods(&mut self, owner: &Owner, pods: Vec<Element>) {
        self.table.set(owner, pods);
    }

    /// The desired table.
    pub(crate) fn table(&mut self) -> &mut Table {
        &mut self.table
    }
}
