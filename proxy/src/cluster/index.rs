//! The index of Services by address, for reverse DNS lookups.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::IpAddr;
use std::sync::Arc;

use client::Key;

/// Services by the addresses that they and their endpoints have.
#[derive(Debug, Default)]
pub(super) struct Index {
    /// How often a Service has an address.
    addresses: BTreeMap<(IpAddr, Arc<Key>), u32>,
    /// The number of changes of Services and EndpointSlices so far.
    pub generation: u64,
}

impl Index {
    pub(super) fn services_at(&self, address: IpAddr) -> Vec<Key> {
        let keys = self.addresses.range((address, Arc::default())..).map(|(key, _)| key);
        keys.take_while(|(other, _)| *other == address).map(|(_, service)| Key::clone(service)).collect()
    }

    pub(super) fn insert_address(&mut self, address: IpAddr, service: &Arc<Key>) {
        *self.addresses.entry((address, service.clone())).or_default() += 1;
    }

    pub(super) fn remove_address(&mut self, address: IpAddr, service: &Arc<Key>) {
        if let Entry::Occupied(mut count) = self.addresses.entry((address, service.clone())) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}
