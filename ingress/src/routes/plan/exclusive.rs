//! `--exclusive-hosts`: a namespace keeps a host for as long as one of its Ingresses or routes names it. A free host
//! goes to the oldest object that names it.
//!
//! An object's age does not say when it began to name a host, so the holders are recorded in ConfigMaps.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use client::Key;

use super::BuildCache;
use super::dependencies::{Dependency, Fact};
use super::warnings::{Impact, Warnings};
use crate::routes::cluster::{Cluster, GatewayApiKind};
use crate::routes::objects::core::HostRecord;
use crate::routes::publish::exposure::NAME;
use crate::table::{Host, HostOwners};

/// The reason of the events.
pub(crate) const REASON: &str = "HostConflict";

/// The most hosts in one namespace's record. So many of the longest names fit into a ConfigMap.
pub(super) const MAX_RECORDED_HOSTS: usize = 4000;

/// The hosts that each namespace holds, each as its [`Host::pattern`].
pub(crate) type Holdings = BTreeMap<String, BTreeSet<String>>;

/// One object's use of one host.
#[derive(Clone)]
pub(super) struct Claim<'a> {
    pub created: &'a str,
    pub key: &'a Key,
    /// `None` for an Ingress.
    pub kind: Option<GatewayApiKind>,
    /// The host as the object writes it.
    pub name: &'a str,
}

impl Claim<'_> {
    pub(super) fn host(&self) -> Host {
        if self.kind.is_some() { Host::gateway(self.name) } else { Host::ingress(self.name) }
    }
}

/// Adds to `owners`, and warns those who lose a host or a part of a wildcard. Messages do not name the owner.
pub(super) fn decide(
    cluster: &Cluster,
    mut owners: HostOwners,
    mut claims: Vec<Claim<'_>>,
    cache: &mut BuildCache,
    warnings: &mut Warnings,
) -> (HostOwners, Holdings) {
    claims.retain(|claim| !claim.name.is_empty());
    claims.sort_by_key(|claim| (claim.created, claim.key, claim.kind, claim.name));
    claims.dedup_by_key(|claim| (claim.key, claim.kind, claim.name));
    let namespaces = BTreeSet::from_iter(claims.iter().map(|claim| &claim.key.namespace));
    let records = namespaces.into_iter().filter_map(|namespace| {
        let key = Key::new(NAME, HostRecord::name(namespace));
        let record = &cluster.host_records.as_ref()?.get(&key)?.body;
        record.is_genuine(&key).then_some(&record.data)
    });
    let recorded: HashSet<_> =
        records.flat_map(|data| data.hosts.lines().map(|host| (&*data.namespace, host))).collect();
    // Holders go first, and among them narrow hosts before wide ones, so that each keeps exactly what it had.
    claims.sort_by_cached_key(|claim| match &claim.host() {
        host if !recorded.contains(&(&*claim.key.namespace, &*host.pattern())) => (3, Reverse(0)),
        Host::Exact(_) | Host::Any => (0, Reverse(0)),
        Host::OneLabel(_) => (1, Reverse(0)),
        Host::Suffix(parent) => (2, Reverse(parent.len())),
    });
    let mut wildcards = HashMap::<Host, (&str, bool)>::new();
    let mut granted = Vec::new();
    for claim in &claims {
        let (host, namespace) = (claim.host(), claim.key.namespace.as_str());
        owners.claim(&host, namespace);
        if owners.is_foreign(&host, namespace) {
            let message =
                format!("host {:?} belongs to another namespace, and is not served from here", claim.name);
            warnings.add(claim.kind, claim.key, REASON, message);
            continue;
        }
        if !matches!(host, Host::Exact(_)) {
            wildcards.insert(host.clone(), (namespace, false));
        }
        granted.push((claim, host));
    }
    let mut holdings = Holdings::new();
    for (claim, host) in &granted {
        let held = holdings.entry(claim.key.namespace.clone()).or_default();
        if held.len() < MAX_RECORDED_HOSTS {
            held.insert(host.pattern());
        } else if !held.contains(&host.pattern()) {
            let message = format!(
                "a namespace holds at most {MAX_RECORDED_HOSTS} hosts, so an older object can take {:?}",
                claim.name
            );
            warnings.add(claim.kind, claim.key, "LimitExceeded", message);
        }
        if held.contains(&host.pattern()) {
            cache.reads.push(Dependency::Holding(claim.key.namespace.clone(), host.pattern()));
        }

        for wider in host.wildcards() {
            if let Some((owner, is_partial)) = wildcards.get_mut(&wider)
                && *owner != claim.key.namespace
            {
                *is_partial = true;
                cache.reads.push(Dependency::Fact(Fact::SplitWildcard(wider)));
            }
        }
        cache.attribute(claim.kind, claim.key);
    }
    for (claim, host) in &granted {
        if let Some((_, true)) = wildcards.get(host) {
            let message = format!(
                "some hosts of {:?} belong to another namespace, and are not served from here",
                claim.name
            );
            warnings.add_with(Impact::Deviation, claim.kind, claim.key, REASON, message);
        }
    }
    (owners, holdings)
}
