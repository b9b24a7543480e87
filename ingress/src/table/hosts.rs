//! Host names with wildcards, and a map that finds their values from the most specific to the least.

use std::collections::HashMap;
use std::sync::Arc;

/// The names that a route or certificate is for, in lower case and without a port.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Host {
    /// Exactly this name.
    Exact(String),
    /// An Ingress's `*.example.com`, given as `example.com`: exactly one label in front of it.
    OneLabel(String),
    /// Gateway API's `*.example.com`, given as `example.com`: one or more labels in front of it.
    Suffix(String),
    /// Every name, and requests without one.
    Any,
}

impl Host {
    /// A host as an Ingress writes it; empty for any.
    pub fn ingress(name: &str) -> Self {
        Self::parse(name, Self::OneLabel)
    }

    /// A hostname as Gateway API writes it; empty for any.
    pub fn gateway(name: &str) -> Self {
        Self::parse(name, Self::Suffix)
    }

    /// A name that is distinct for each host. No DNS name has the label `*`, so a wildcard's matches only wildcards.
    pub(crate) fn pattern(&self) -> String {
        match self {
            Self::Exact(name) => name.clone(),
            Self::OneLabel(parent) => format!("*.{parent}"),
            Self::Suffix(parent) => format!("*.*.{parent}"),
            Self::Any => String::new(),
        }
    }

    /// The wildcards that cover this host, apart from itself.
    pub(crate) fn wildcards(&self) -> impl Iterator<Item = Self> {
        let (nearest, name) = match self {
            Self::Exact(name) => {
                (name.split_once('.').map(|(_, parent)| Self::OneLabel(parent.to_owned())), &**name)
            }
            Self::OneLabel(parent) => (Some(Self::Suffix(parent.clone())), &**parent),
            Self::Suffix(parent) => (None, &**parent),
            Self::Any => (None, ""),
        };
        nearest
            .into_iter()
            .chain(name.match_indices('.').map(|(at, _)| Self::Suffix(name[at + 1..].to_owned())))
    }

    fn parse(name: &str, wildcard: fn(String) -> Self) -> Self {
        match name.strip_prefix("*.") {
            Some(parent) => wildcard(parent.to_ascii_lowercase()),
            None if name.is_empty() => Self::Any,
            None => Self::Exact(name.to_ascii_lowercase()),
        }
    }
}

/// The longest DNS name. A request's host may be longer, and its suffixes beyond this are not hashed.
const MAX_NAME: usize = 253;
/// A table shares with its predecessor each shard of names in which nothing has changed.
const SHARDS: usize = 128;

/// The namespace that each claimed host belongs to.
#[derive(Clone, Debug, Default)]
pub(crate) struct HostOwners(Hosts<Box<str>>);

impl HostOwners {
    /// Gives `host` to `namespace`, unless another holds it or a wildcard around it. Earlier claims win.
    pub(crate) fn claim(&mut self, host: &Host, namespace: &str) {
        if *host != Host::Any && !self.is_foreign(host, namespace) {
            *self.0.entry(host) = namespace.into();
        }
    }

    /// Whether all names of `host` belong to another namespace.
    pub(crate) fn is_foreign(&self, host: &Host, namespace: &str) -> bool {
        self.of_host(host).is_some_and(|owner| owner != namespace)
    }

    /// The namespace that a request's host belongs to.
    pub(super) fn of_name(&self, name: &str) -> Option<&str> {
        self.0.matching(name).next().map(|owner| &**owner)
    }

    /// The owner of the most specific claim that covers all names of `host`.
    pub(crate) fn of_host(&self, host: &Host) -> Option<&str> {
        self.of_name(&host.pattern())
    }

    /// See [`Hosts::splice`].
    pub(super) fn spliced(&self, base: &Self, names: &[&str]) -> Self {
        let mut owners = self.clone();
        owners.0.splice(&base.0, names);
        owners
    }
}

/// Values by host. A lookup hashes once for each label of the name, however many hosts there are.
#[derive(Clone, Debug)]
pub(super) struct Hosts<T> {
    exact: Shards<T>,
    one_label: Shards<T>,
    suffix: HashMap<Box<str>, T>,
    any: Option<T>,
}

impl<T> Default for Hosts<T> {
    fn default() -> Self {
        Self { exact: Shards(Vec::new()), one_label: Shards(Vec::new()), suffix: HashMap::new(), any: None }
    }
}

impl<T: Clone + Default> Hosts<T> {
    pub(super) fn entry(&mut self, host: &Host) -> &mut T {
        let (map, name) = match host {
            Host::Exact(name) => (self.exact.shard_mut(name), name),
            Host::OneLabel(name) => (self.one_label.shard_mut(name), name),
            Host::Suffix(name) => (&mut self.suffix, name),
            Host::Any => return self.any.get_or_insert_default(),
        };
        map.entry(name.as_str().into()).or_default()
    }

    /// Takes all exact hosts and one-label wildcards from `base`, but those whose [`Host::pattern`] is in `names`.
    pub(super) fn splice(&mut self, base: &Self, names: &[&str]) {
        self.exact.splice(&base.exact, names.iter().copied().filter(|name| !name.starts_with("*.")));
        self.one_label.splice(&base.one_label, names.iter().filter_map(|name| name.strip_prefix("*.")));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.exact.is_empty() && self.one_label.is_empty() && self.suffix.is_empty() && self.any.is_none()
    }

    /// Whether a host other than [`Host::Any`] matches `name`.
    pub(super) fn covers(&self, name: &str) -> bool {
        self.matching(name).count() > usize::from(self.any.is_some())
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &T> {
        self.exact.values().chain(self.one_label.values()).chain(self.suffix.values()).chain(&self.any)
    }

    /// The values of all hosts that match `name`, the most specific first.
    pub(super) fn matching<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a T> {
        fn parent(name: &str) -> Option<&str> {
            name.split_once('.').filter(|(label, _)| !label.is_empty()).map(|(_, parent)| parent)
        }
        let parents =
            std::iter::once(name).flat_map(|name| std::iter::successors(parent(name), |name| parent(name)));
        let wildcards =
            parents.enumerate().filter(|(_, parent)| parent.len() <= MAX_NAME).flat_map(|(depth, parent)| {
                let one_label = if depth == 0 { self.one_label.get(parent) } else { None };
                one_label.into_iter().chain(self.suffix.get(parent))
            });
        self.exact.get(name).into_iter().chain(wildcards).chain(&self.any)
    }
}

type Shard<T> = HashMap<Box<str>, T>;

/// A copy-on-write map by name. The vector is empty or of the length [`SHARDS`], and no shard is an empty map.
#[derive(Clone, Debug)]
struct Shards<T>(Vec<Option<Arc<Shard<T>>>>);

impl<T: Clone> Shards<T> {
    fn get(&self, name: &str) -> Option<&T> {
        if self.0.is_empty() {
            return None;
        }
        self.0[shard_of(name)].as_ref()?.get(name)
    }

    fn is_empty(&self) -> bool {
        self.0.iter().all(Option::is_none)
    }

    fn values(&self) -> impl Iterator<Item = &T> {
        self.0.iter().flatten().flat_map(|shard| shard.values())
    }

    fn shard_mut(&mut self, name: &str) -> &mut Shard<T> {
        self.0.resize(SHARDS, None);
        Arc::make_mut(self.0[shard_of(name)].get_or_insert_default())
    }

    /// Takes all entries but `names` from `base`.
    fn splice<'a>(&mut self, base: &Self, names: impl Iterator<Item = &'a str>) {
        let own = std::mem::replace(self, base.clone());
        for name in names {
            if let Some(value) = own.get(name) {
                self.shard_mut(name).insert(name.into(), value.clone());
            } else if self.get(name).is_some() {
                self.shard_mut(name).remove(name);
                self.0[shard_of(name)].take_if(|shard| shard.is_empty());
            }
        }
    }
}

fn shard_of(name: &str) -> usize {
    process::fnv::hash64(name.as_bytes()) as usize % SHARDS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_match_from_the_most_specific() {
        let mut hosts = Hosts::<&str>::default();
        for (host, value) in [
            (Host::ingress(""), "any"),
            (Host::gateway("*.com"), "com"),
            (Host::gateway("*.example.com"), "many"),
            (Host::ingress("*.example.com"), "one"),
            (Host::ingress("A.example.com"), "exact"),
        ] {
            *hosts.entry(&host) = value;
        }
        for (name, expected) in [
            ("a.example.com", "exact one many com any"),
            ("b.example.com", "one many com any"),
            ("b.a.example.com", "many com any"),
            ("example.com", "com any"),
            ("badexample.com", "com any"),
            (".example.com", "any"),
            ("", "any"),
        ] {
            assert_eq!(hosts.matching(name).copied().collect::<Vec<_>>().join(" "), expected, "{name}");
        }
    }
}
