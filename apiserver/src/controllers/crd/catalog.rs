//! What the CRD controller knows of each CRD, so that a change parses and builds only the CRD that changed.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound;
use std::sync::Arc;

use api::json::JsonExt;
use process::contain;
use serde_json::Value;
use tracing::warn;

use super::{names, resources};
use crate::scheme::Custom;
use crate::storage::Object;

/// All CRDs, by name.
#[derive(Default)]
pub(super) struct Catalog {
    entries: BTreeMap<Box<str>, Entry>,
    /// The CRDs that ask for or hold each name.
    claimants: HashMap<Claim, BTreeSet<Box<str>>>,
    /// The CRDs whose status may have to change.
    unsettled: BTreeSet<Box<str>>,
    /// The CRDs that are served with a status that may not be stored.
    served_ahead: BTreeSet<Box<str>>,
    changes: Changes,
}

/// How the served resources have changed since [`Catalog::take_changes`].
#[derive(Default)]
pub(super) struct Changes {
    pub(super) added: Vec<Custom>,
    /// The resources that are no longer served. Some may be among the added ones.
    pub(super) retired: Vec<Custom>,
    /// The CRDs that are served with a new spec.
    pub(super) redefined: Vec<Box<str>>,
    /// The CRDs whose earlier incarnation is no longer served.
    pub(super) removed: Vec<Box<str>>,
}

/// A CRD whose status has to be written.
pub(super) struct Outdated {
    pub(super) stored: Arc<Object>,
    /// See [`names::summary`].
    pub(super) summary: Value,
    pub(super) status: Value,
}

/// A plural, a kind or another name, within its group.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Claim {
    group: Box<str>,
    name: String,
}

struct Entry {
    stored: Arc<Object>,
    /// See [`names::summary`].
    summary: Value,
    /// The names that the CRD asks for or holds.
    claims: Vec<Claim>,
    served: Option<Served>,
}

struct Served {
    uid: Value,
    /// A new spec has a new generation.
    generation: Value,
    is_terminating: bool,
    accepted_names: Value,
    resources: Vec<Custom>,
}

impl Catalog {
    /// An empty catalog whose first changes retire the resources that are `served`, as after a panic of the controller.
    pub(super) fn replacing(served: Vec<Custom>) -> Self {
        Self { changes: Changes { retired: served, ..Changes::default() }, ..Self::default() }
    }

    /// Catches up with the CRDs that may have changed: their names, and their objects unless they are gone.
    pub(super) fn observe(&mut self, changed: impl IntoIterator<Item = (Box<str>, Option<Arc<Object>>)>) {
        for (name, object) in changed {
            let known = self.entries.get(&name).map(|entry| &entry.stored);
            if known.map(Arc::as_ptr) != object.as_ref().map(Arc::as_ptr) {
                self.replace(name, object);
            }
        }

        for name in std::mem::take(&mut self.served_ahead) {
            self.serve(&name, &self.entries[&name].stored.value());
        }
    }

    /// The next CRD after `previous`, by name, whose status is not the desired one.
    pub(super) fn next_outdated(&mut self, previous: &str, now: &str) -> Option<Outdated> {
        let after = (Bound::Excluded(previous), Bound::Unbounded);
        while let Some(name) = self.unsettled.range::<str, _>(after).next().cloned() {
            let Entry { stored, summary, .. } = &self.entries[&name];
            let is_live = summary["metadata"]["deletionTimestamp"].is_null();
            let rivals = self.rivals_of(&name);
            let rivals = rivals.iter().map(|rival| &self.entries[rival].summary);
            if is_live && let Some(status) = names::desired_status(summary, rivals, now) {
                return Some(Outdated { stored: stored.clone(), summary: summary.clone(), status });
            }
            self.unsettled.remove(&name);
        }
        None
    }

    /// Serves a CRD whose status is yet to be stored. The next [`Self::observe`] returns to what is stored.
    pub(super) fn serve_ahead(&mut self, crd: &Value) {
        let name = crd["metadata"]["name"].str();
        self.serve(name, crd);
        self.served_ahead.insert(name.into());
    }

    pub(super) fn take_changes(&mut self) -> Changes {
        std::mem::take(&mut self.changes)
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.entries.contains_key(name)
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &Box<str>> {
        self.entries.keys()
    }

    /// Records the new state of a CRD; `None` if it is gone.
    fn replace(&mut self, name: Box<str>, object: Option<Arc<Object>>) {
        self.served_ahead.remove(&name);

        // Those that wanted its old names may now get them.
        self.unsettled.extend(self.rivals_of(&name));
        for claim in self.entries.get(&name).iter().flat_map(|entry| &entry.claims) {
            let claimants = self.claimants.get_mut(claim).expect("every claim is indexed");
            claimants.remove(&name);
            if claimants.is_empty() {
                self.claimants.remove(claim);
            }
        }

        let Some(stored) = object else {
            self.serve(&name, &Value::Null);
            self.entries.remove(&name);
            self.unsettled.remove(&name);
            return;
        };

        let crd = stored.value();
        let claims = names::claimed(&crd).into_iter();
        let claims: Vec<_> =
            claims.map(|claimed| Claim { group: group(&name).into(), name: claimed }).collect();
        for claim in &claims {
            self.claimants.entry(claim.clone()).or_default().insert(name.clone());
        }
        let served = self.entries.remove(&name).and_then(|entry| entry.served);
        self.entries.insert(name.clone(), Entry { stored, summary: names::summary(&crd), claims, served });

        // Those that want its new names may not get them.
        self.unsettled.extend(self.rivals_of(&name));
        self.serve(&name, &crd);
    }

    /// The CRDs of the same group that have a name in common with this one, which is among them.
    fn rivals_of(&self, name: &str) -> BTreeSet<Box<str>> {
        let claims = self.entries.get(name).into_iter().flat_map(|entry| &entry.claims);
        claims.flat_map(|claim| &self.claimants[claim]).cloned().collect()
    }

    /// Builds the resources of a CRD, unless what they depend on is unchanged. `crd` is null if it is gone.
    fn serve(&mut self, name: &str, crd: &Value) {
        let Some(entry) = self.entries.get_mut(name) else { return };
        let metadata = &crd["metadata"];
        let new = names::is_established(crd).then(|| Served {
            uid: metadata["uid"].clone(),
            generation: metadata["generation"].clone(),
            is_terminating: !metadata["deletionTimestamp"].is_null(),
            accepted_names: crd["status"]["acceptedNames"].clone(),
            resources: Vec::new(),
        });
        if entry.served.as_ref().map(Served::inputs) == new.as_ref().map(Served::inputs) {
            return;
        }

        if let Some(old) = entry.served.take() {
            match new.as_ref().filter(|new| new.uid == old.uid) {
                None => self.changes.removed.push(name.into()),
                Some(new) if new.generation != old.generation && !new.is_terminating => {
                    self.changes.redefined.push(name.into());
                }
                Some(_) => {}
            }
            self.changes.retired.extend(old.resources);
        }

        entry.served = new.map(|served| {
            let built = contain(|| resources::of(crd));
            let built = built.inspect_err(|error| warn!(%error, crd = name, "cannot serve a CRD"));
            Served { resources: built.unwrap_or_default(), ..served }
        });
        self.changes.added.extend(entry.served.iter().flat_map(|served| &served.resources).cloned());
    }
}

impl Served {
    fn inputs(&self) -> (&Value, &Value, bool, &Value) {
        (&self.uid, &self.generation, self.is_terminating, &self.accepted_names)
    }
}

/// The group in a CRD's name.
fn group(name: &str) -> &str {
    name.split_once('.').map_or("", |(_, group)| group)
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};
    use serde_json::json;

    use super::*;

    /// The stored CRDs, and a catalog that has followed each of their changes.
    #[derive(Default)]
    struct Cluster {
        stored: BTreeMap<String, Arc<Object>>,
        revision: i64,
        /// The names that the catalog has not observed yet.
        changed: BTreeSet<String>,
        catalog: Catalog,
        /// What a scheme would serve after all of the catalog's changes.
        served: Vec<Custom>,
    }

    impl Cluster {
        fn put(&mut self, crd: &Value) {
            self.revision += 1;
            let object = Object::from_value(crd, self.revision).unwrap();
            self.changed.insert(object.name.to_string());
            self.stored.insert(object.name.to_string(), Arc::new(object));
        }

        fn delete(&mut self, name: String) {
            self.stored.remove(&name);
            self.changed.insert(name);
        }

        fn observe(&mut self) {
            let changed = std::mem::take(&mut self.changed).into_iter();
            self.catalog.observe(changed.map(|name| (name.as_str().into(), self.stored.get(&name).cloned())));
        }

        fn serve(&mut self) -> Changes {
            let changes = self.catalog.take_changes();
            self.served.extend(changes.added.iter().cloned());
            for retired in &changes.retired {
                self.served.retain(|custom| !Arc::ptr_eq(&custom.resource, &retired.resource));
            }
            changes
        }

        fn kinds(&mut self) -> Vec<(String, String, i64)> {
            self.serve();
            let mut kinds = kinds(&self.served);
            kinds.sort();
            kinds
        }

        /// Creates or updates a CRD.
        fn apply(&mut self, plural: &str, kind: &str) {
            let name = format!("{plural}.example.com");
            let new = json!({"kind": "CustomResourceDefinition", "apiVersion": "apiextensions.k8s.io/v1",
                "metadata": {"name": name, "uid": self.revision.to_string()}});
            let mut crd = self.stored.get(&name).map_or(new, |old| old.value());
            let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}});

            crd["metadata"]["generation"] = self.revision.into();
            crd["spec"] = json!({"group": "example.com", "names": {"plural": plural, "kind": kind}, "versions": [version]});
            self.put(&crd);
        }

        fn list(&self) -> Vec<Arc<Object>> {
            self.stored.values().cloned().collect()
        }

        fn settle(&mut self) {
            loop {
                self.observe();
                let Some(outdated) = self.catalog.next_outdated("", "now") else { return };
                let mut crd = outdated.stored.value();
                crd["status"] = outdated.status;
                self.catalog.serve_ahead(&crd);
                self.put(&crd);
            }
        }
    }

    fn kinds(resources: &[Custom]) -> Vec<(String, String, i64)> {
        let kind = |custom: &Custom| {
            (custom.resource.plural.clone(), custom.resource.kind.clone(), custom.crd.generation)
        };
        resources.iter().map(kind).collect()
    }

    #[test]
    fn a_change_leaves_the_resources_of_other_crds_alone() {
        let mut cluster = Cluster::default();
        cluster.apply("apples", "Apple");
        cluster.apply("pears", "Pear");
        cluster.settle();
        cluster.serve();

        cluster.apply("pears", "Pear");
        cluster.settle();

        let changes = cluster.serve();
        let pears = |generation| [("pears".to_owned(), "Pear".to_owned(), generation)];
        assert_eq!(kinds(&changes.retired), pears(1));
        assert_eq!(kinds(&changes.added), pears(4));
        assert_eq!(changes.redefined, [Box::from("pears.example.com")]);
        assert!(changes.removed.is_empty());
    }

    #[test]
    fn a_restarted_controller_leaves_nothing_of_its_predecessor_served() {
        let mut cluster = Cluster::default();
        cluster.apply("apples", "Apple");
        cluster.apply("pears", "Pear");
        cluster.settle();
        cluster.serve();

        cluster.catalog = Catalog::replacing(cluster.served.clone());
        cluster.stored.remove("apples.example.com");
        cluster.apply("pears", "Pear");
        cluster.settle();

        assert_eq!(cluster.kinds(), [("pears".to_owned(), "Pear".to_owned(), 4)]);
    }

    #[test]
    fn a_crd_whose_status_was_not_stored_is_not_served_for_good() {
        let mut cluster = Cluster::default();
        cluster.apply("apples", "Apple");
        cluster.observe();
        let mut crd = cluster.list()[0].value();
        crd["status"] = cluster.catalog.next_outdated("", "now").unwrap().status;

        cluster.catalog.serve_ahead(&crd);
        assert_eq!(cluster.kinds().len(), 1);
        cluster.observe();
        assert_eq!(cluster.kinds(), []);
        assert!(cluster.catalog.next_outdated("", "now").is_some());
    }

    #[test]
    fn the_settled_state_equals_that_of_a_fresh_start() {
        let mut random = StdRng::seed_from_u64(1);
        let mut cluster = Cluster::default();
        for step in 0..300 {
            let plural = format!("things{}", random.random_range(0..5));
            if random.random_bool(0.3) {
                cluster.delete(format!("{plural}.example.com"));
            } else {
                cluster.apply(&plural, &format!("Kind{}", random.random_range(0..4)));
            }
            if random.random_bool(0.4) {
                continue;
            }
            cluster.settle();

            let all: Vec<_> = cluster.list().iter().map(|crd| crd.value()).collect();
            assert!(all.iter().all(|crd| names::desired_status(crd, &all, "now").is_none()), "step {step}");
            let mut fresh = Catalog::default();
            fresh.observe(cluster.list().into_iter().map(|crd| (crd.name.clone(), Some(crd))));
            assert_eq!(cluster.kinds(), kinds(&fresh.take_changes().added), "step {step}");
            assert!(cluster.catalog.claimants == fresh.claimants, "step {step}");
        }
    }
}
