//! Warns of the paths that two Ingresses have. ingress-nginx's webhook rejects the second (`checkOverlap`).

use std::collections::{BTreeMap, HashMap, HashSet};

use annotations::paths::{HostPath, uses_regex};
use annotations::shared_hosts::is_annotated;
use annotations::traefik;
use api::json::JsonExt;
use serde_json::Value;

use super::annotated;

/// The most paths that get a warning of their own, so that they leave room for the other warnings.
const MAX_NAMED_PATHS: usize = 8;

/// How the rules of two Ingresses for one path relate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Conflict {
    /// Only one of the rules is served.
    Duplicate,
    /// Both are served, since one matches exactly, or as a regular expression.
    Overlap,
}

/// What decides which requests an Ingress competes for.
struct Routing<'a> {
    object: &'a Value,
    namespace: &'a str,
    is_canary: bool,
    has_nginx_annotations: bool,
    serves_http: bool,
    serves_https: bool,
}

/// The namespaces and hosts whose paths are regular expressions.
type RegexHosts<'a> = HashSet<(&'a str, &'a str)>;

/// The warnings about the paths of `object` that `neighbours` have too. They name no neighbour, which the user may not
/// see.
pub(super) fn warnings(object: &Value, neighbours: &[&Value]) -> Vec<String> {
    let conflicts = conflicts(object, neighbours);

    let named = conflicts.iter().take(MAX_NAMED_PATHS).map(|((host, path), conflict)| {
        let effect = match conflict {
            Conflict::Duplicate => "only the older one and its restrictions apply there",
            Conflict::Overlap => "each request gets the restrictions of only the rule that matches it best",
        };
        format!("another Ingress has the path {path:?} on the host {host:?} too; {effect}")
    });
    let unnamed = conflicts.len().saturating_sub(MAX_NAMED_PATHS);
    let summary = (unnamed > 0).then(|| format!("other Ingresses have {unnamed} more of these paths too"));
    named.chain(summary).collect()
}

/// The conflict at each host and path of `object`, by the path as it is written.
fn conflicts<'a>(object: &'a Value, neighbours: &[&'a Value]) -> BTreeMap<(&'a str, &'a str), Conflict> {
    let regex_hosts = neighbours.iter().copied().chain([object]).flat_map(regex_hosts).collect();
    let own = Routing::of(object);
    let own_paths: HashMap<_, _> = own.paths(&regex_hosts).collect();
    let own_texts: HashSet<_> = own.paths(&regex_hosts).map(|(at, text)| (at.host, text)).collect();

    let mut conflicts = BTreeMap::new();
    for other in neighbours.iter().map(|other| Routing::of(other)).filter(|other| own.competes_with(other)) {
        // Kubernetes allows an exact path beside an equal prefix, and without annotations no restriction is lost.
        let may_restrict = own.has_nginx_annotations || other.has_nginx_annotations;

        for (at, text) in other.paths(&regex_hosts) {
            if let Some(own_text) = own_paths.get(&at) {
                conflicts.insert((at.host, *own_text), Conflict::Duplicate);
            } else if may_restrict && own_texts.contains(&(at.host, text)) {
                conflicts.entry((at.host, text)).or_insert(Conflict::Overlap);
            }
        }
    }
    conflicts
}

fn regex_hosts(ingress: &Value) -> Vec<(&str, &str)> {
    let metadata = annotated(ingress);
    if annotations::is_canary(&metadata) {
        return Vec::new();
    }

    let has_patterns = |rule: &&Value| {
        uses_regex(&metadata, rule["http"]["paths"].items().iter().map(|spec| spec["path"].str()))
    };
    let rules = ingress["spec"]["rules"].items().iter().filter(has_patterns);
    rules.map(|rule| (ingress["metadata"]["namespace"].str(), rule["host"].str())).collect()
}

impl<'a> Routing<'a> {
    fn of(object: &'a Value) -> Self {
        let metadata = annotated(object);
        let router = traefik::Router::of(&metadata, false);
        Self {
            object,
            namespace: object["metadata"]["namespace"].str(),
            is_canary: annotations::is_canary(&metadata),
            has_nginx_annotations: is_annotated(&metadata),
            serves_http: router.serves_http,
            serves_https: router.serves_https,
        }
    }

    fn competes_with(&self, other: &Self) -> bool {
        let shares_namespace = self.namespace == other.namespace;
        let shares_scheme = self.serves_http && other.serves_http || self.serves_https && other.serves_https;

        match (self.is_canary, other.is_canary) {
            // With Traefik's entry points, a namespace can have one Ingress for HTTP and another for HTTPS.
            (false, false) => !shares_namespace || shares_scheme,
            // A rule takes one canary, and only from its own namespace.
            (true, true) => shares_namespace,
            _ => false,
        }
    }

    /// What each path matches, and its text.
    fn paths(&self, regex_hosts: &RegexHosts<'a>) -> impl Iterator<Item = (HostPath<'a>, &'a str)> {
        self.object["spec"]["rules"].items().iter().flat_map(|rule| {
            let host = rule["host"].str();
            let uses_regex = regex_hosts.contains(&(self.namespace, host));

            rule["http"]["paths"].items().iter().map(move |spec| {
                let path = spec["path"].str();
                let at = HostPath::of(host, path, spec["pathType"] == "Exact", uses_regex);
                (at, if path.is_empty() { "/" } else { path })
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::Conflict::{Duplicate, Overlap};
    use super::*;

    /// Builds an Ingress from its namespace, host, path, `pathType`, and the short names of its annotations.
    fn ingress(description: &str) -> Value {
        let words = Vec::from_iter(description.split(' '));
        let [namespace, host, path, path_type, ref names @ ..] = words[..] else { panic!("{description}") };
        let annotations = Value::from_iter(names.iter().map(|&name| match name {
            "web" | "websecure" => ("traefik.ingress.kubernetes.io/router.entrypoints".to_owned(), name),
            _ => (format!("{}{name}", annotations::PREFIX), "true"),
        }));

        let rule = json!({"host": host, "http": {"paths": [{"path": path, "pathType": path_type}]}});
        json!({"metadata": {"namespace": namespace, "annotations": annotations}, "spec": {"rules": [rule]}})
    }

    #[test]
    fn paths_conflict_as_the_ingress_matches_them() {
        for (own, other, expected) in [
            ("app a /x Prefix", "app a /x Prefix", Some(Duplicate)),
            ("app a /x Prefix", "other a /x/ ImplementationSpecific", Some(Duplicate)),
            ("app a / Prefix", "app a  ImplementationSpecific", Some(Duplicate)),
            ("app a /x Prefix", "app a / Prefix", None),
            ("app a /x Prefix", "app b /x Prefix", None),
            ("app a /x Prefix", "app a /x Exact", None),
            ("app a /x Exact", "app a /x Prefix force-ssl-redirect", Some(Overlap)),
            ("app a /x Prefix", "app a /x/ Prefix use-regex", None),
            ("app a /x Prefix", "app a /x Prefix use-regex", Some(Duplicate)),
            ("app a /x Prefix", "other a /x Prefix use-regex", Some(Overlap)),
            ("app a /x Prefix canary", "app a /x Prefix", None),
            ("app a /x Prefix canary", "app a /x Prefix canary", Some(Duplicate)),
            ("app a /x Prefix canary", "other a /x Prefix canary", None),
            ("app a /x Prefix web", "app a /x Prefix websecure", None),
            ("app a /x Prefix web", "other a /x Prefix websecure", Some(Duplicate)),
            ("app a /x Prefix web", "app a /x Prefix", Some(Duplicate)),
        ] {
            for (first, second) in [(own, other), (other, own)] {
                let found = Vec::from_iter(conflicts(&ingress(first), &[&ingress(second)]).into_values());
                assert_eq!(found, expected.as_slice(), "{first} beside {second}");
            }
        }
    }

    #[test]
    fn every_duplicate_is_named_or_counted() {
        let paths = Vec::from_iter((0..10).map(|index| json!({"path": format!("/{index}")})));
        let object = json!({"spec": {"rules": [{"host": "a.test", "http": {"paths": paths}}]}});

        let warnings = warnings(&object, &[&object, &object]);
        assert_eq!(warnings.len(), 9, "{warnings:?}");
        assert!(
            warnings[1].starts_with(r#"another Ingress has the path "/1" on the host "a.test" too; only"#)
        );
        assert_eq!(warnings[8], "other Ingresses have 2 more of these paths too");
    }
}
