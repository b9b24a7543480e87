//! `--etcd-servers-overrides`: which resources have stores of their own (upstream's `SetEtcdLocation`).

use std::collections::BTreeSet;

use anyhow::{Context, Result, bail, ensure};
use api::Resource;

/// Upstream ignores overrides of these groups. Here the revision of a CRD is also compared with those of its objects.
const MAIN_STORE_GROUPS: [&str; 2] = ["apiextensions.k8s.io", "apiregistration.k8s.io"];
/// A second API for the core group's Events.
const EVENTS_GROUP: &str = "events.k8s.io";

/// The stores, and the resources in each.
#[derive(Debug)]
pub(super) struct Overrides {
    /// The members of each store. The main store is the first.
    pub(super) stores: Vec<Vec<String>>,
    rules: Vec<Rule>,
}

#[derive(Debug)]
struct Rule {
    group: String,
    /// `*` for all resources of the group that no other rule names.
    plural: String,
    store: usize,
}

impl Overrides {
    /// Parses entries of the form `group/resource#URL;URL`. Those with the same URLs share a store.
    pub(super) fn parse(main: &[String], entries: &[String]) -> Result<Self> {
        let mut overrides = Self { stores: vec![main.to_vec()], rules: Vec::new() };
        if entries != [""] {
            for entry in entries {
                overrides.add(entry).with_context(|| format!("{entry:?}"))?;
            }
        }
        let events = overrides.find("", "events");
        ensure!(
            overrides.rules.iter().all(|rule| rule.group != EVENTS_GROUP || rule.store == events),
            "{EVENTS_GROUP}/events are stored as /events: override that resource instead"
        );
        Ok(overrides)
    }

    /// The index of a resource's store.
    pub(super) fn store_of(&self, resource: &Resource) -> usize {
        match resource.group.as_str() {
            _ if resource.schema.source.is_some() => 0,
            EVENTS_GROUP => self.find("", &resource.plural),
            group => self.find(group, &resource.plural),
        }
    }

    fn find(&self, group: &str, plural: &str) -> usize {
        self.exact(group, plural).or_else(|| self.exact(group, "*")).unwrap_or(0)
    }

    fn exact(&self, group: &str, plural: &str) -> Option<usize> {
        self.rules.iter().find(|rule| rule.group == group && rule.plural == plural).map(|rule| rule.store)
    }

    fn add(&mut self, entry: &str) -> Result<()> {
        let parts = entry.split_once('#').filter(|(_, urls)| !urls.contains('#'));
        let Some(((group, plural), urls)) =
            parts.and_then(|(name, urls)| Some((name.split_once('/')?, urls)))
        else {
            bail!("expected GROUP/RESOURCE#URL;URL, such as /events#https://10.0.0.1:2379");
        };
        let urls: Vec<_> = urls.split(';').map(str::to_owned).collect();
        ensure!(urls.iter().all(|url| !url.is_empty()), "a URL is empty");
        ensure!(!MAIN_STORE_GROUPS.contains(&group), "{group} must stay in the main store");
        let mut stored = api::builtin().iter().filter(|one| one.verbs.iter().any(|verb| verb == "watch"));
        ensure!(
            stored.any(|one| one.group == group && (plural == "*" || one.plural == plural)),
            "{group}/{plural} is not a stored built-in resource"
        );
        let known =
            self.stores.iter().position(|known| BTreeSet::from_iter(known) == BTreeSet::from_iter(&urls));
        let store = known.unwrap_or_else(|| {
            self.stores.push(urls);
            self.stores.len() - 1
        });
        ensure!(
            self.exact(group, plural).is_none_or(|other| other == store),
            "{group}/{plural} is given two stores"
        );
        self.rules.push(Rule { group: group.to_owned(), plural: plural.to_owned(), store });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(flag: &str) -> Result<Overrides> {
        Overrides::parse(&["main".to_owned()], &flag.split(',').map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn the_narrowest_entry_wins_and_equal_urls_are_one_store() {
        let flag = "/events#a;b,events.k8s.io/events#b;a,apps/deployments#main,apps/*#c,coordination.k8s.io/leases#b;a";
        let overrides = parse(flag).unwrap();
        for (group, plural, store) in [
            ("", "events", 1),
            ("events.k8s.io", "events", 1),
            ("coordination.k8s.io", "leases", 1),
            ("apps", "replicasets", 2),
            ("apps", "deployments", 0),
            ("", "pods", 0),
        ] {
            assert_eq!(
                overrides.store_of(api::resource::find(group, "v1", plural).unwrap()),
                store,
                "{plural}"
            );
        }
        assert_eq!(parse("").unwrap().stores, [["main"]]);
    }

    #[test]
    fn bad_entries_are_rejected_by_name() {
        for (flag, expected) in [
            ("events#a", "\"events#a\": expected GROUP/RESOURCE"),
            ("/events#a,b", "\"b\": expected"),
            ("/events#a#b", "expected"),
            ("/events#a;", "a URL is empty"),
            ("/leases#a", "/leases is not a stored built-in resource"),
            ("/bindings#a", "/bindings is not"),
            ("apps/v1/deployments#a", "apps/v1/deployments is not"),
            ("example.com/*#a", "example.com/* is not"),
            ("apiextensions.k8s.io/*#a", "must stay in the main store"),
            ("events.k8s.io/events#a", "stored as /events"),
            ("/pods#a,/pods#b", "/pods is given two stores"),
        ] {
            let error = format!("{:#}", parse(flag).unwrap_err());
            assert!(error.contains(expected), "{flag}: {error}");
        }
    }
}
