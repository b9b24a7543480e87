//! Lookups that the caches do not offer.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use client::Key;
use k8s_openapi::api::discovery::v1::EndpointSlice;

/// Slices by service, and services by the addresses that they and their endpoints have.
#[derive(Debug, Default)]
pub(super) struct Index {
    pub slices: HashMap<Key, BTreeMap<Key, Arc<EndpointSlice>>>,
    pub addresses: HashMap<IpAddr, BTreeSet<Key>>,
}

impl Index {
    pub(super) fn forget(&mut self, address: IpAddr, service: &Key) {
        if let Some(services) = self.addresses.get_mut(&address) {
            services.remove(service);
            if services.is_empty() {
                self.addresses.remove(&address);
            }
        }
    }

    /// Forgets the addresses of a slice that no other slice of the service has.
    pub(super) fn forget_endpoints(&mut self, slice: &EndpointSlice, service: &Key) {
        let kept: BTreeSet<_> = self
            .slices
            .get(service)
            .into_iter()
            .flat_map(BTreeMap::values)
            .flat_map(|one| addresses_of(one))
            .collect();
        for address in addresses_of(slice).difference(&kept) {
            self.forget(*address, service);
        }
    }
}

pub(super) fn addresses_of(slice: &EndpointSlice) -> BTreeSet<IpAddr> {
    let endpoints = slice.endpoints.iter().flatten();
    endpoints.flat_map(|one| &one.addresses).filter_map(|text| text.parse().ok()).collect()
}
