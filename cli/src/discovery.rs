//! The RESTMapper: resolves names such as `deploy` or `pods.v1` to the kinds in the server's discovery.

use std::collections::BTreeSet;

use anyhow::{Result, bail};
use client::discovery::{Discovery, Resource};
use client::{Client, Error, Target};
use parking_lot::Mutex;

/// A kind that the server serves, with its resource names (upstream's `RESTMapping`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Kind {
    pub(crate) group: String,
    pub(crate) version: String,
    pub(crate) kind: String,
    pub(crate) plural: String,
    pub(crate) singular: String,
    pub(crate) short_names: Vec<String>,
    pub(crate) categories: Vec<String>,
    pub(crate) is_namespaced: bool,
}

impl Kind {
    /// The kind in lower case with its group, as in `deployment.apps/web created`.
    pub(crate) fn qualified(&self) -> String {
        format!("{}.{}", self.kind.to_lowercase(), self.group).trim_end_matches('.').to_owned()
    }

    /// The plural name with its group, as in `deployments.apps "web" is already paused`.
    pub(crate) fn full_plural(&self) -> String {
        format!("{}.{}", self.plural, self.group).trim_end_matches('.').to_owned()
    }

    /// The `apiVersion` of its objects, such as `v1` or `apps/v1`.
    pub(crate) fn api_version(&self) -> String {
        if self.group.is_empty() { self.version.clone() } else { format!("{}/{}", self.group, self.version) }
    }

    /// The kind's collection in a namespace. Cluster-scoped kinds ignore the namespace.
    pub(crate) fn target(&self, namespace: &str) -> Target {
        let target = Target {
            group: self.group.clone(),
            version: self.version.clone(),
            resource: self.plural.clone(),
            ..Target::default()
        };
        if self.is_namespaced { target.in_namespace(namespace) } else { target }
    }

    fn has_name(&self, word: &str) -> bool {
        [&self.plural, &self.singular, &self.kind].iter().any(|name| name.eq_ignore_ascii_case(word))
    }

    fn has_short_name(&self, word: &str) -> bool {
        self.short_names.iter().any(|name| name.eq_ignore_ascii_case(word))
    }
}

/// All kinds that the server serves, the preferred version of each group first.
#[derive(Clone, Debug)]
pub(crate) struct Kinds(pub(crate) Vec<Kind>);

impl Kinds {
    pub(crate) async fn discover(client: &Client) -> Result<Self, Error> {
        Ok(Self(Discovery::read(client).await?.resources.into_iter().map(kind).collect()))
    }

    /// Finds the kind of `NAME`, `NAME.GROUP` or `NAME.VERSION.GROUP`, with the group spelled out.
    pub(crate) fn find_exact(&self, word: &str) -> Option<&Kind> {
        let (name, rest) = word.split_once('.').unwrap_or((word, ""));
        let (version, group) = rest.split_once('.').unwrap_or((rest, ""));
        self.find_by_name(name, &|kind| {
            rest.is_empty() || kind.group == rest || kind.version == version && kind.group == group
        })
    }

    /// Resolves a resource name to one kind, or a category to all its kinds. A prefix of the group suffices.
    pub(crate) fn resolve(&self, word: &str) -> Result<Vec<&Kind>> {
        let by_prefix = || {
            let (name, prefix) = word.split_once('.')?;
            self.find_by_name(name, &|kind| kind.group.starts_with(prefix))
        };
        if let Some(kind) = self.find_exact(word).or_else(by_prefix) {
            return Ok(vec![kind]);
        }
        let mut all: Vec<&Kind> = Vec::new();
        for kind in self.0.iter().filter(|kind| kind.categories.iter().any(|category| category == word)) {
            if !all.iter().any(|known| known.plural == kind.plural && known.group == kind.group) {
                all.push(kind);
            }
        }
        if all.is_empty() {
            let (name, group) = word.split_once('.').unwrap_or((word, ""));
            let place = if group.is_empty() { String::new() } else { format!(" in group \"{group}\"") };
            bail!("the server doesn't have a resource type \"{name}\"{place}");
        }
        Ok(all)
    }

    /// Finds the kind with a manifest's `apiVersion` and `kind`.
    pub(crate) fn find_by_kind(&self, api_version: &str, kind: &str) -> Option<&Kind> {
        self.0.iter().find(|known| known.kind == kind && known.api_version() == api_version)
    }

    /// Prefers any full name to a short name, and warns of an ambiguous short name (client-go's `shortcutExpander`).
    fn find_by_name(&self, name: &str, fits: &dyn Fn(&Kind) -> bool) -> Option<&Kind> {
        static WARNED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
        if let Some(kind) = self.0.iter().find(|kind| fits(kind) && kind.has_name(name)) {
            return Some(kind);
        }
        let mut matches = self.0.iter().filter(|kind| fits(kind) && kind.has_short_name(name));
        let first = matches.next()?;
        for other in matches.map(Kind::full_plural) {
            if other != first.full_plural() && WARNED.lock().insert(other.clone()) {
                eprintln!("Warning: short name {name:?} could also match lower priority resource {other}");
            }
        }
        Some(first)
    }
}

fn kind(resource: Resource) -> Kind {
    Kind {
        group: resource.api.group,
        version: resource.api.version,
        kind: resource.api.kind,
        plural: resource.api.plural,
        singular: resource.singular,
        short_names: resource.short_names,
        categories: resource.categories,
        is_namespaced: resource.namespaced,
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn some() -> Kinds {
        let kind = |group: &str, kind: &str, plural: &str, short: &str, category: &str| Kind {
            group: group.to_owned(),
            version: "v1".to_owned(),
            kind: kind.to_owned(),
            plural: plural.to_owned(),
            singular: kind.to_lowercase(),
            short_names: vec![short.to_owned()],
            categories: vec![category.to_owned()],
            is_namespaced: true,
        };
        Kinds(vec![
            kind("", "Pod", "pods", "po", "all"),
            kind("", "Event", "events", "ev", ""),
            kind("apps", "Deployment", "deployments", "deploy", "all"),
            kind("events.k8s.io", "Event", "events", "ev", ""),
        ])
    }

    #[test]
    fn names_resolve_to_kinds() {
        let kinds = some();
        let groups = |word: &str| {
            kinds.resolve(word).map(|found| found.iter().map(|kind| kind.qualified()).collect::<Vec<_>>())
        };
        for word in [
            "deploy",
            "deployments",
            "Deployment",
            "deployments.apps",
            "deployment.v1.apps",
            "deploy.ap",
            "deployments.a",
        ] {
            assert_eq!(groups(word).unwrap(), ["deployment.apps"], "{word}");
        }
        assert_eq!(groups("all").unwrap(), ["pod", "deployment.apps"]);
        assert_eq!(groups("events.events.k8s.io").unwrap(), ["event.events.k8s.io"]);
        for (word, named) in [("nonsense", r#""nonsense""#), ("pdb.hpa", r#""pdb" in group "hpa""#)] {
            assert_eq!(
                groups(word).unwrap_err().to_string(),
                format!("the server doesn't have a resource type {named}")
            );
        }
    }

    #[test]
    fn a_full_name_beats_an_earlier_short_name_and_the_kind_is_printed() {
        let mut kinds = some();
        "po".clone_into(&mut kinds.0[2].singular);
        assert_eq!(kinds.resolve("po").unwrap()[0].qualified(), "deployment.apps");
    }
}
