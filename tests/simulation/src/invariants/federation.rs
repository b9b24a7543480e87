//! Invariants on the hub's writes, in its own cluster and in its members.

use serde_json::Value;

use super::{CheckResult, Violation};
use crate::object::Fields;
use crate::server::{Change, Store};

pub(crate) const TEMPLATES_LABEL: &str = "federation.windlass.dev/templates";
const HUB_LABEL: &str = "federation.windlass.dev/hub";

/// A cluster and its members, if it has any.
pub(crate) struct Federation<'a> {
    pub(crate) hub: &'a Store,
    pub(crate) members: Vec<Member<'a>>,
}

pub(crate) struct Member<'a> {
    pub(crate) name: &'a str,
    pub(crate) is_cut_off: bool,
    pub(crate) store: &'a Store,
}

/// What a scenario promises to leave alone, so that only the hub can be to blame.
#[derive(Clone, Copy, Default)]
pub(crate) enum Expected {
    #[default]
    Anything,
    /// The one workload keeps this many replicas.
    Replicas(usize),
    /// Nothing happens but an outage of the hub.
    NoChange,
}

impl Federation<'_> {
    pub(super) fn reachable(&self) -> impl Iterator<Item = &Member<'_>> {
        self.members.iter().filter(|member| !member.is_cut_off)
    }

    /// Checks a change that the hub has made in the member at this index, whose store has it already.
    pub(crate) fn check_write(&self, member: usize, change: &Change, expected: Expected) -> Vec<Violation> {
        let expectation = match expected {
            Expected::Anything => ("", Ok(())),
            Expected::Replicas(replicas) => ("surplus", self.surplus(member, change, replicas)),
            Expected::NoChange => ("outage", Err(format!("the hub {change}"))),
        };
        let outcomes =
            [("ownership", self.ownership(change)), ("confinement", self.confinement(change)), expectation];
        outcomes.into_iter().filter_map(|(name, outcome)| Some((name, outcome.err()?))).collect()
    }

    pub(super) fn is_own(&self, object: &Value) -> bool {
        self.hub.get("Namespace", "", "kube-system").is_some_and(|id| object.label(HUB_LABEL) == id.uid())
    }

    /// The hub labels what it creates and changes nothing else, but for the status of a ServiceExport.
    fn ownership(&self, change: &Change) -> CheckResult {
        let new = &change.new.value;
        let old = change.old.as_ref().map(|old| &old.value);
        let is_status = new.kind() == "ServiceExport"
            && !change.is_removal
            && old.is_some_and(|old| old.meta("labels") == new.meta("labels") && old["spec"] == new["spec"]);
        let is_own = old.into_iter().chain([new]).all(|object| self.is_own(object));
        require!(is_own || is_status, "the hub {change}, which is not its own");
        Ok(())
    }

    /// Only a namespace that has had a policy is written to.
    fn confinement(&self, change: &Change) -> CheckResult {
        let object = &change.new.value;
        let namespace = if object.kind() == "Namespace" { object.name() } else { object.namespace() };
        let policies = self.hub.count_ever("PlacementPolicy", |policy| policy.namespace() == namespace);
        require!(policies > 0, "the hub {change} in {namespace:?}, which has no policy");
        Ok(())
    }

    /// A member is scaled down only by as many replicas as are ready in the others.
    fn surplus(&self, member: usize, change: &Change, replicas: usize) -> CheckResult {
        let Some(old) = change.old.as_ref().map(|old| &old.value).filter(|old| is_workload(old)) else {
            return Ok(());
        };
        let kept = if change.is_removal { 0 } else { change.new.value.spec("replicas").number() };
        let others = self.members.iter().enumerate().filter(|(index, _)| *index != member);
        let elsewhere: usize = others.map(|(_, other)| ready(other.store, old)).sum();
        require!(
            kept >= old.spec("replicas").number() || kept + elsewhere >= replicas,
            "the hub leaves {} {kept} of {replicas} replicas, with {elsewhere} ready elsewhere",
            old.title()
        );
        Ok(())
    }
}

/// No controller of the hub runs a template.
pub(super) fn templates(store: &Store, change: &Change) -> CheckResult {
    let object = &change.new.value;
    let runs = matches!(object.kind(), "Pod" | "EndpointSlice")
        || object.kind() == "ReplicaSet" && *object.spec("replicas") != 0;
    require!(!runs || !is_template(store, object), "{} is among the templates", object.title());
    Ok(())
}

pub(super) fn is_template(store: &Store, object: &Value) -> bool {
    store.get("Namespace", "", object.namespace()).is_some_and(|one| one.label(TEMPLATES_LABEL) == "true")
}

pub(super) fn is_workload(object: &Value) -> bool {
    matches!(object.kind(), "Deployment" | "StatefulSet")
}

/// The ready pods that a member's only workload is to keep.
fn ready(store: &Store, workload: &Value) -> usize {
    let copy = store.get(workload.kind(), workload.namespace(), workload.name());
    let wanted = copy.map_or(0, |copy| copy.spec("replicas").number());
    store.all("Pod").filter(|pod| pod.is_available(0)).count().min(wanted)
}
