//! Tells other controllers of the hub, such as the autoscaler, in which members a template's pods are.

use std::sync::{Arc, OnceLock, Weak};

use client::Client;

use super::Placer;
use crate::kinds::Id;

/// Looks up the placements of a running federation controller. Cheap to clone.
#[derive(Clone, Default)]
pub struct Locator(pub(super) Arc<OnceLock<Weak<Placer>>>);

/// Where a template runs.
pub struct Locations {
    /// The ready members that have a copy, each with the hub's client for it.
    pub members: Vec<(String, Client)>,
    /// Whether the members share `spec.replicas`. Otherwise each runs that many.
    pub is_divided: bool,
    /// The members that are assigned a share of divided replicas, but are lost or have no copy.
    pub missing: Vec<String>,
}

impl Locator {
    /// Finds a template. `None` if it does not exist, or the federation controller has not decided about it.
    pub fn locate(&self, group: &str, kind: &str, namespace: &str, name: &str) -> Option<Locations> {
        let placer = self.0.get()?.upgrade()?;
        let id = Id::new(placer.hub.catalog.matching(kind, Some(group))?.pop()?, namespace, name);
        let decision = placer.index.lock().decisions.get(&id)?.clone();
        let mut found =
            Locations { members: Vec::new(), is_divided: decision.is_divided, missing: Vec::new() };
        for (name, slot) in &decision.slots {
            match slot.copy.as_ref().and_then(|_| placer.fleet.member(name)?.session.clone()) {
                Some(session) => found.members.push((name.clone(), session.client.clone())),
                None if decision.is_divided && slot.share != Some(0) => found.missing.push(name.clone()),
                None => {}
            }
        }
        Some(found)
    }
}
