//! Attaches a route to the listeners that its parent references select.

use std::collections::{BTreeMap, BTreeSet};

use api::selector::Labels;
use client::Key;

use super::listeners::Accepted;
use super::{Condition, Gateways, Parent, Problem, rules};
use crate::routes::cluster::Custom;
use crate::routes::objects::gateway::{GROUP, Reference, Route};
use crate::routes::plan::{Draft, Reused};
use crate::table::Host;

impl Gateways<'_> {
    /// Adds the route to `drafts`, and returns its conditions for each parent that is ours.
    pub(super) fn attach(
        &mut self,
        kind: Custom,
        key: &Key,
        route: &Route,
        drafts: &mut BTreeMap<u16, Draft>,
        reused: &mut Reused,
    ) -> Vec<Parent> {
        let is_ours = |parent: &&Reference| {
            parent.is(GROUP, "Gateway") && self.report.gateways.contains_key(&parent.key(&key.namespace))
        };
        let references: Vec<_> = route.parent_refs.iter().filter(is_ours).collect();
        if references.is_empty() {
            return Vec::new();
        }
        let rules = rules::translate(self.cluster, reused, kind, key, route);
        let (mut parents, mut attached) = (Vec::new(), BTreeSet::new());
        for parent in references {
            let problem = self.select(kind, key, route, parent).map(|found| attached.extend(found)).err();
            let accepted = Condition::unless("Accepted", problem.or_else(|| rules.rejection()));
            let partial = rules.partially_invalid().filter(|_| accepted.holds);
            let resolved = Condition::unless("ResolvedRefs", rules.unresolved.clone());
            parents.push((parent.clone(), [accepted, resolved].into_iter().chain(partial).collect()));
        }
        for index in attached {
            self.listeners[index].report.attached_routes += usize::from(rules.rejection().is_none());
            let listener = &self.listeners[index];
            let Some(draft) = drafts.get_mut(&listener.spec.port).filter(|_| listener.report.is_served)
            else {
                continue;
            };
            for hostname in hostnames(listener, route).into_iter().filter(|name| self.owns(listener, name)) {
                for (matching, rule) in &rules.matches {
                    draft.routes.add(&Host::gateway(hostname), matching.clone(), rule.clone());
                }
            }
        }
        parents
    }

    /// The indices of the listeners that accept the route through `parent`.
    fn select(
        &self,
        kind: Custom,
        key: &Key,
        route: &Route,
        parent: &Reference,
    ) -> Result<Vec<usize>, Problem> {
        let gateway = parent.key(&key.namespace);
        let is_named = |one: &Accepted<'_>| {
            *one.gateway == gateway
                && parent.section_name.as_ref().is_none_or(|name| *name == one.spec.name)
                && parent.port.is_none_or(|port| port == one.spec.port)
        };
        let mut found: Vec<_> = (0..self.listeners.len()).collect();
        let mut narrow = |keeps: &dyn Fn(&Accepted<'_>) -> bool, reason: &'static str, message: &str| {
            found.retain(|index| keeps(&self.listeners[*index]));
            if found.is_empty() { Err((reason, message.to_owned())) } else { Ok(()) }
        };
        narrow(&is_named, "NoMatchingParent", "no listener has that sectionName and port")?;
        narrow(
            &|one| one.report.kinds.contains(&kind) && self.admits(one, &key.namespace),
            "NotAllowedByListeners",
            "no listener allows routes of this kind from this namespace",
        )?;
        narrow(
            &|one| !hostnames(one, route).is_empty(),
            "NoMatchingListenerHostname",
            "no listener's hostname intersects those of the route",
        )?;
        Ok(found)
    }

    fn admits(&self, listener: &Accepted<'_>, namespace: &str) -> bool {
        let allowed = &listener.spec.allowed_routes.namespaces;
        match allowed.from.as_deref().unwrap_or("Same") {
            "All" => true,
            "Same" => listener.gateway.namespace == namespace,
            "Selector" => {
                let selector =
                    allowed.selector.as_ref().and_then(|selector| Labels::from_object(selector).ok());
                let namespace = self.cluster.namespaces.get(&Key::new("", namespace));
                selector
                    .zip(namespace)
                    .is_some_and(|(selector, one)| selector.matches(&one.body.metadata.labels))
            }
            _ => false,
        }
    }

    /// Whether requests for `hostname` belong to `listener`, and not to a more specific one on its port.
    fn owns(&self, listener: &Accepted<'_>, hostname: &str) -> bool {
        let own = &*listener.spec.hostname;
        let others =
            self.listeners.iter().filter(|one| one.holds_port && one.spec.port == listener.spec.port);
        !others
            .map(|one| &*one.spec.hostname)
            .any(|other| other != own && covers(own, other) && covers(other, hostname))
    }
}

/// The intersection of the hostnames of a listener and a route.
fn hostnames<'a>(listener: &'a Accepted<'_>, route: &'a Route) -> BTreeSet<&'a str> {
    let own = &*listener.spec.hostname;
    if route.hostnames.is_empty() {
        return BTreeSet::from([own]);
    }
    let narrower =
        |name: &'a str| if covers(own, name) { Some(name) } else { covers(name, own).then_some(own) };
    route.hostnames.iter().filter_map(|name| narrower(name)).collect()
}

/// Whether every name that `narrow` matches is matched by `wide`. The empty hostname matches all.
fn covers(wide: &str, narrow: &str) -> bool {
    wide.is_empty() || wide == narrow || wide.strip_prefix('*').is_some_and(|suffix| narrow.ends_with(suffix))
}
