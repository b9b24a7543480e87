//! Decides what to do with one object, given its owners and dependents.

use super::graph::{Item, ORPHAN};

/// The state of an owner. Upstream: `classifyReferences`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OwnerState {
    /// The owner exists and is not in foreground deletion.
    Solid,
    /// The owner is in foreground deletion.
    Waiting,
    /// The owner does not exist: the reference is dangling.
    Absent,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action {
    Keep,
    /// Remove this finalizer, whose work is done.
    RemoveFinalizer(&'static str),
    /// Enqueue these dependents.
    Enqueue(Vec<String>),
    /// Remove the object from these dependents' owner references, then remove its `orphan` finalizer.
    Orphan(Vec<String>),
    /// Remove the references to these owners.
    RemoveOwners(Vec<String>),
    /// Delete the object.
    Delete {
        /// `Background`, `Foreground` or `Orphan`.
        policy: &'static str,
        /// Whether `blockOwnerDeletion` must first be cleared on its references, to break a cycle.
        unblock: bool,
    },
}

/// Plans one sync. `owners` has the state of the owner for each of the item's references.
pub(super) fn plan<'a>(
    item: &Item,
    owners: &[OwnerState],
    dependents: impl Iterator<Item = &'a Item> + Clone,
) -> Action {
    if item.orphans_dependents() {
        return Action::Orphan(dependents.map(|dependent| dependent.uid.to_string()).collect());
    }
    if item.is_deleting_dependents() {
        let blocks = |dependent: &&Item| {
            let mut references = dependent.owners.iter().filter(|owner| owner.uid == *item.uid);
            references.any(|owner| owner.block_owner_deletion == Some(true))
        };
        let blocking: Vec<_> = dependents.filter(blocks).collect();
        if blocking.is_empty() {
            return Action::RemoveFinalizer(super::graph::FOREGROUND);
        }
        let idle = blocking.into_iter().filter(|dependent| !dependent.is_terminating);
        return Action::Enqueue(idle.map(|dependent| dependent.uid.to_string()).collect());
    }
    if item.is_terminating || owners.is_empty() {
        return Action::Keep;
    }
    if owners.contains(&OwnerState::Solid) {
        let rest = item.owners.iter().zip(owners).filter(|(_, state)| **state != OwnerState::Solid);
        let rest: Vec<_> = rest.map(|(owner, _)| owner.uid.clone()).collect();
        return if rest.is_empty() { Action::Keep } else { Action::RemoveOwners(rest) };
    }
    if owners.contains(&OwnerState::Waiting) && dependents.clone().next().is_some() {
        let unblock = dependents.clone().any(Item::is_deleting_dependents);
        return Action::Delete { policy: "Foreground", unblock };
    }
    let has = |finalizer: &str| item.finalizers.contains(&finalizer);
    let policy = match () {
        () if has(ORPHAN) => "Orphan",
        () if has(super::graph::FOREGROUND) => "Foreground",
        () => "Background",
    };
    Action::Delete { policy, unblock: false }
}

#[cfg(test)]
mod tests {
    use super::super::graph::{Collection, FOREGROUND, Graph};
    use super::*;
    use client::Target;
    use serde_json::json;

    fn item(uid: &str, owners: &[&str], finalizer: Option<&str>) -> Item {
        let owner = |uid: &&str| json!({"apiVersion": "v1", "kind": "Thing", "name": uid, "uid": uid, "blockOwnerDeletion": true});
        let owners: Vec<_> = owners.iter().map(owner).collect();
        let terminating = finalizer.map(|_| "2026-01-01T00:00:00Z");
        let finalizers: Vec<_> = finalizer.into_iter().collect();
        let meta = json!({"name": uid, "uid": uid, "ownerReferences": owners, "finalizers": finalizers, "deletionTimestamp": terminating});
        let target = Target { resource: "things".into(), ..Target::default() };
        Item::new(&Collection { target, kind: "Thing".into() }.into(), &serde_json::from_value(meta).unwrap())
    }

    /// Runs the collector on a graph until its queue is empty. Returns what it did.
    fn collect_garbage(mut graph: Graph, mut to_enqueue: Vec<String>) -> Vec<String> {
        let mut steps = Vec::new();
        while let Some(uid) = to_enqueue.pop() {
            let Some(item) = graph.get(&uid).cloned() else { continue };
            let state = |uid: &str| match graph.get(uid) {
                None => OwnerState::Absent,
                Some(owner) if owner.is_deleting_dependents() => OwnerState::Waiting,
                Some(_) => OwnerState::Solid,
            };
            let owners: Vec<_> = item.owners.iter().map(|owner| state(&owner.uid)).collect();
            let action = plan(&item, &owners, graph.dependents(&uid).map(|dependent| &**dependent));
            let mut changed = Item::clone(&item);
            match action {
                Action::Keep => {}
                Action::Enqueue(more) => to_enqueue.extend(more),
                Action::RemoveFinalizer(_) | Action::Delete { policy: "Background", .. } => {
                    steps.push(format!("-{uid}"));
                    to_enqueue.extend(graph.remove(&uid));
                }
                Action::Delete { policy, .. } => {
                    changed.is_terminating = true;
                    changed.finalizers = vec![if policy == "Foreground" { FOREGROUND } else { ORPHAN }];
                    to_enqueue.extend(graph.put(changed));
                }
                Action::RemoveOwners(gone) => {
                    steps.push(format!("{uid} disowns {}", gone.join(",")));
                    changed.owners =
                        item.owners.iter().filter(|it| !gone.contains(&it.uid)).cloned().collect();
                    to_enqueue.extend(graph.put(changed));
                }
                Action::Orphan(dependents) => {
                    for dependent in dependents {
                        let mut free = Item::clone(graph.get(&dependent).unwrap());
                        free.owners = free.owners.iter().filter(|it| it.uid != uid).cloned().collect();
                        to_enqueue.extend(graph.put(free));
                    }
                    steps.push(format!("-{uid}"));
                    to_enqueue.extend(graph.remove(&uid));
                }
            }
        }
        steps
    }

    fn graph_of(items: &[Item]) -> Graph {
        let mut graph = Graph::default();
        for item in items {
            graph.put(item.clone());
        }
        graph
    }

    #[test]
    fn a_reported_deletion_is_remembered_while_the_owner_has_dependents() {
        let owner = item("owner", &[], None);
        let pod = item("pod", &["owner"], None);
        let was_deleted = |graph: &Graph| graph.was_deleted(&pod.owners[0], &pod);
        let mut graph = graph_of(&[owner.clone(), pod.clone()]);

        graph.remove("owner");
        assert!(!was_deleted(&graph), "an owner that is no longer served may exist");
        graph.record_deletion(owner.clone());
        graph.put(item("pod", &["owner", "other"], None));
        assert!(was_deleted(&graph));
        graph.put(owner.clone());
        assert!(!was_deleted(&graph), "a restore has brought the owner back");
        graph.record_deletion(owner);
        graph.remove("pod");
        assert!(!was_deleted(&graph));
    }

    #[test]
    fn dependents_of_a_deleted_owner_are_collected_unless_they_have_another() {
        let mut graph = graph_of(&[
            item("deployment", &[], None),
            item("set", &["deployment"], None),
            item("pod", &["set"], None),
            item("shared", &["deployment", "other"], None),
            item("other", &[], None),
        ]);
        let to_enqueue = graph.remove("deployment");
        assert_eq!(collect_garbage(graph, to_enqueue), ["shared disowns deployment", "-set", "-pod"]);
    }

    #[test]
    fn foreground_deletion_removes_the_owner_last() {
        let mut graph = graph_of(&[
            item("deployment", &[], None),
            item("set", &["deployment"], None),
            item("pod", &["set"], None),
        ]);
        let to_enqueue = graph.put(item("deployment", &[], Some(FOREGROUND)));
        assert_eq!(collect_garbage(graph, to_enqueue), ["-pod", "-set", "-deployment"]);
    }

    #[test]
    fn orphan_deletion_keeps_the_dependents() {
        let mut graph = graph_of(&[item("set", &[], None), item("pod", &["set"], None)]);
        let to_enqueue = graph.put(item("set", &[], Some(ORPHAN)));
        assert_eq!(collect_garbage(graph, to_enqueue), ["-set"]);
    }
}
