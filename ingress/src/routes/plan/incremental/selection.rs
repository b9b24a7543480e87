//! Decides which objects a partial build must cover, and whether it has covered enough.

use std::collections::BTreeSet;

use super::Plan;
use crate::routes::cluster::Cluster;
use crate::routes::plan::dependencies::{self, Dependency, Fact, Group};
use crate::routes::plan::exclusive::MAX_RECORDED_HOSTS;
use crate::routes::plan::{Classes, ObjectId, Ports};

/// A whole build costs less than a partial one for a group that has half of all objects, and this many.
const MIN_LARGE_GROUP: usize = 64;

/// The objects of a partial build.
pub(super) struct Selection {
    /// Those whose results may change.
    pub affected: BTreeSet<ObjectId>,
    /// The affected objects, and all that their results depend on.
    pub objects: BTreeSet<ObjectId>,
    /// The groups whose members are all in `objects`.
    pub groups: BTreeSet<Group>,
}

impl Plan {
    fn dependents_of(&self, dependency: &Dependency) -> impl Iterator<Item = &ObjectId> + use<'_> {
        self.dependents.get(dependency).into_iter().flatten().map(|id| &**id)
    }

    fn dependencies_of(&self, id: &ObjectId) -> &[Dependency] {
        self.objects.get(id).map_or(&[], |dependencies| dependencies)
    }

    /// The objects to build after `stale` have changed; `None` for all.
    pub(super) fn select(
        &mut self,
        cluster: &Cluster,
        ports: &Ports,
        stale: BTreeSet<ObjectId>,
    ) -> Option<Selection> {
        self.changes_until_pruning = self.changes_until_pruning.checked_sub(stale.len())?;
        let is_large = |dependency: &Dependency| {
            self.dependents
                .get(dependency)
                .is_some_and(|dependents| dependents.len() > self.objects.len() / 2 + MIN_LARGE_GROUP)
        };

        // An object affects the groups that it has left as well as those that it has joined.
        let mut affected = BTreeSet::new();
        let mut groups = BTreeSet::new();
        let mut needed = vec![Group::Wide];
        let mut queue = Vec::from_iter(stale);
        while let Some(id) = queue.pop() {
            if affected.contains(&id) {
                continue;
            }
            for dependency in dependencies::groups(cluster, ports, &self.dependents, &id)
                .iter()
                .chain(self.dependencies_of(&id))
            {
                match dependency {
                    Dependency::Member(group) if *group == Group::Wide || is_large(dependency) => {
                        return None;
                    }
                    Dependency::Member(group) if groups.insert(group.clone()) => {
                        let observation = Dependency::Observer(group.clone());
                        if is_large(&observation) {
                            return None;
                        }
                        queue.extend(
                            self.dependents_of(dependency).chain(self.dependents_of(&observation)).cloned(),
                        );
                    }
                    Dependency::Observer(group) => needed.push(group.clone()),
                    _ => {}
                }
            }
            affected.insert(id);
        }

        // With one object for each fact, the partial build has the ports and defaults of a whole one.
        let facts = self.dependents.range(Dependency::Fact(Fact::Ingress)..);
        let mut queue = Vec::from_iter(
            facts.filter_map(|(_, ids)| ids.iter().map(|id| &**id).find(|id| !affected.contains(*id))),
        );
        let mut objects = affected.clone();
        loop {
            for group in needed.drain(..).filter(|group| groups.insert(group.clone())) {
                let membership = Dependency::Member(group);
                if is_large(&membership) {
                    return None;
                }
                queue.extend(self.dependents_of(&membership));
            }
            let Some(id) = queue.pop() else { return Some(Selection { affected, objects, groups }) };
            if objects.insert(id.clone()) {
                needed.extend(self.dependencies_of(id).iter().filter_map(|dependency| match dependency {
                    Dependency::Member(group) | Dependency::Observer(group) => Some(group.clone()),
                    _ => None,
                }));
            }
        }
    }

    /// Whether a dependency that has got its first dependent, or lost its last, matters beyond the `affected` objects.
    pub(super) fn affects_others(
        &self,
        cluster: &Cluster,
        toggled: &Dependency,
        affected: &BTreeSet<ObjectId>,
    ) -> bool {
        match toggled {
            Dependency::Fact(_) => true,
            Dependency::Ancestor(service, _) => {
                let mut policies = self.dependents_of(&Dependency::Member(Group::Backend(service.clone())));
                policies.any(|id| !affected.contains(id))
            }
            Dependency::Holding(namespace, _) => {
                self.report.holdings.get(namespace).is_some_and(|hosts| hosts.len() >= MAX_RECORDED_HOSTS)
            }
            // A Gateway's certificates and hostnames are for its users' hosts, and each host of its routes has a copy
            // of its check of clients.
            Dependency::User(gateway, namespace) => {
                let gateway = cluster.gateways.get(gateway).map(|gateway| &gateway.body.spec);
                gateway.is_some_and(|gateway| gateway.tls.frontend.validations().next().is_some())
                    || Classes::of(cluster).sign_in_services().any(|(owner, _)| *owner == **namespace)
                    || cluster.routing_objects(Some(namespace)).any(|id| !affected.contains(&id))
            }
            _ => false,
        }
    }
}
