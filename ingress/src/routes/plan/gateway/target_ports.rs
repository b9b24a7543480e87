//! The host ports of Gateways that have addresses of their own.
//!
//! Each such Gateway has a Service of type LoadBalancer that maps its listeners' ports to target ports, which no other
//! Gateway uses. The Services are the record of that allocation, so all replicas agree on it.

use std::collections::{BTreeSet, HashMap};
use std::ops::RangeInclusive;

use client::Key;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use crate::routes::cluster::Cluster;
use crate::routes::objects::{derived_name, digest};
use crate::routes::publish::exposure::NAME;

/// The most ports of one namespace's Gateways.
const MAX_PER_NAMESPACE: usize = 128;

/// The key of a Gateway's Service.
pub(crate) fn service_of(gateway: &Key) -> Key {
    Key::new(NAME, derived_name("gw", gateway))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TargetPort {
    pub number: u16,
    /// Whether the Service has it. Until then it is a proposal, and is not bound.
    pub is_recorded: bool,
}

pub(super) struct TargetPorts<'a> {
    range: RangeInclusive<u16>,
    free: BTreeSet<u16>,
    /// By the Service's name and port.
    recorded: HashMap<(String, u16), u16>,
    /// By Gateway and port.
    assigned: HashMap<(&'a Key, u16), TargetPort>,
    /// The recorded and proposed ports of each namespace.
    counts: HashMap<String, usize>,
}

impl<'a> TargetPorts<'a> {
    /// Reads the allocation. Of two Services with one target port, the older keeps it.
    pub(super) fn new(cluster: &Cluster, range: RangeInclusive<u16>) -> Self {
        let (mut free, mut recorded) = (BTreeSet::from_iter(range.clone()), HashMap::new());
        let mut counts = HashMap::new();
        let mut services: Vec<_> = cluster.services.in_namespace(NAME).collect();
        services.sort_by_key(|(_, service)| &service.created);
        for (key, service) in services {
            for port in &service.body.spec.ports {
                if let Some(IntOrString::Int(target)) = port.target_port
                    && let Ok(target) = u16::try_from(target)
                    && free.remove(&target)
                {
                    recorded.insert((key.name.clone(), port.port), target);
                    *counts
                        .entry(service.status.gateway().map(|key| key.namespace).unwrap_or_default())
                        .or_default() += 1;
                }
            }
        }
        Self { range, free, recorded, assigned: HashMap::new(), counts }
    }

    /// The target port for a Gateway's port, or why there is none.
    pub(super) fn assign(&mut self, gateway: &'a Key, port: u16) -> Result<TargetPort, String> {
        if let Some(assigned) = self.assigned.get(&(gateway, port)) {
            return Ok(*assigned);
        }
        let target = match self.recorded.get(&(service_of(gateway).name, port)) {
            Some(number) => TargetPort { number: *number, is_recorded: true },
            None => {
                let count = self.counts.entry(gateway.namespace.clone()).or_default();
                if *count >= MAX_PER_NAMESPACE {
                    return Err(format!(
                        "the Gateways of a namespace may have {MAX_PER_NAMESPACE} ports in all"
                    ));
                }
                *count += 1;
                // Not the lowest free port: that is often one that a lagging proxy still maps to a deleted Gateway.
                let offset = digest(&format!("{gateway}:{port}")) % self.range.len() as u128;
                let next = self.free.range(self.range.start() + offset as u16..).next().or(self.free.first());
                let number = *next.ok_or("all --gateway-target-ports of windlass-ingress are in use")?;
                self.free.remove(&number);
                TargetPort { number, is_recorded: false }
            }
        };

        self.assigned.insert((gateway, port), target);
        Ok(target)
    }
}
