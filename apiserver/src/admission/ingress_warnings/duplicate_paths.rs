//! Warns of the paths that two Ingresses have. ingress-nginx's webhook rejects the second (`checkOverlap`).

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::iter::once;

use annotations::paths::{HostPath, RegexAnnotations};
use annotations::shared_hosts::is_annotated;
use annotations::{Annotated, traefik};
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
    /// Both are served, since they differ in how they match, or in their scheme.
    Overlap,
    /// Both are canaries, and a rule takes only one.
    SecondCanary,
}

/// What decides which requests an Ingress competes for.
struct Routing<'a> {
    object: &'a Value,
    metadata: Annotated,
    namespace: &'a str,
    is_canary: bool,
    has_nginx_annotations: bool,
    serves_http: bool,
    serves_https: bool,
}

/// One path of an Ingress's rule.
struct RulePath<'a> {
    at: HostPath<'a>,
    /// The path as it is written, or `/` for none.
    text: &'a str,
    /// Whether ingress-nginx adds a location with a trailing slash (`updateServerLocations`).
    gets_slash: bool,
}

/// The namespaces and hosts whose paths are regular expressions.
type RegexHosts<'a> = HashSet<(&'a str, &'a str)>;

/// The warnings about the paths of `object` that `neighbours` have too. They name no neighbour, which the user may not
/// see.
pub(super) fn warnings(object: &Value, neighbours: &[&Value]) -> Vec<String> {
    let conflicts = conflicts(object, neighbours);

    let named =
        conflicts.iter().take(MAX_NAMED_PATHS).map(|((host, path), conflict)| conflict.warning(host, path));
    let unnamed = conflicts.len().saturating_sub(MAX_NAMED_PATHS);
    let summary = (unnamed > 0).then(|| format!("other Ingresses have {unnamed} more of these paths too"));
    named.chain(summary).collect()
}

/// The conflict at each host and path of `object`, by the path as it is written.
fn conflicts<'a>(object: &'a Value, neighbours: &[&'a Value]) -> BTreeMap<(&'a str, &'a str), Conflict> {
    let regex_hosts = neighbours.iter().copied().chain([object]).flat_map(regex_hosts).collect();
    let own = Routing::of(object);
    let own_paths: HashMap<_, _> = own.paths(&regex_hosts).map(|path| (path.at, path.text)).collect();
    let own_locations: HashMap<_, _> = own
        .paths(&regex_hosts)
        .flat_map(|path| path.locations().map(move |location| (location, path.text)))
        .collect();

    let mut conflicts = BTreeMap::new();
    for other in neighbours.iter().map(|other| Routing::of(other)) {
        let at_equal_paths = own.conflict_at_equal_paths(&other);
        let may_lose_restrictions = own.may_lose_restrictions(&other);

        for path in other.paths(&regex_hosts) {
            if let Some((conflict, own_text)) = at_equal_paths.zip(own_paths.get(&path.at)) {
                conflicts.insert((path.at.host, *own_text), conflict);
            } else if may_lose_restrictions {
                for own_text in path.locations().filter_map(|location| own_locations.get(&location)) {
                    conflicts.entry((path.at.host, *own_text)).or_insert(Conflict::Overlap);
                }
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

    let regex = RegexAnnotations::of(&metadata);
    let has_patterns =
        |rule: &&Value| regex.apply_to(rule["http"]["paths"].items().iter().map(|spec| spec["path"].str()));
    let rules = ingress["spec"]["rules"].items().iter().filter(has_patterns);
    rules.map(|rule| (ingress["metadata"]["namespace"].str(), rule["host"].str())).collect()
}

impl Conflict {
    fn warning(self, host: &str, path: &str) -> String {
        let place = format!("the path {path:?} on the host {host:?}");
        match self {
            // A creationTimestamp has whole seconds, so the Ingresses of one `kubectl apply` are often equally old.
            Self::Duplicate => format!(
                "another Ingress has {place} too; only the older one serves it (if created in the same second, the \
                 first by namespace and name), and the other's restrictions may not apply"
            ),
            Self::Overlap => format!(
                "another Ingress overlaps {place}; a request that matches both may get the restrictions of only one"
            ),
            Self::SecondCanary => {
                format!("another canary has {place} too; only one of them gets requests there")
            }
        }
    }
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
            metadata,
        }
    }

    fn conflict_at_equal_paths(&self, other: &Self) -> Option<Conflict> {
        let shares_namespace = self.namespace == other.namespace;
        let shares_scheme = self.serves_http && other.serves_http || self.serves_https && other.serves_https;

        match (self.is_canary, other.is_canary) {
            // With Traefik's entry points, a namespace can have one Ingress for HTTP and another for HTTPS.
            (false, false) => (!shares_namespace || shares_scheme).then_some(Conflict::Duplicate),
            // A rule takes one canary, and only from its own namespace.
            (true, true) => shares_namespace.then_some(Conflict::SecondCanary),
            _ => None,
        }
    }

    /// Whether an overlap matters. Kubernetes allows an exact path beside an equal prefix, and only the annotations of
    /// a main Ingress restrict requests.
    fn may_lose_restrictions(&self, other: &Self) -> bool {
        !self.is_canary && !other.is_canary && (self.has_nginx_annotations || other.has_nginx_annotations)
    }

    fn paths(&self, regex_hosts: &RegexHosts<'a>) -> impl Iterator<Item = RulePath<'a>> {
        let regex = RegexAnnotations::of(&self.metadata);

        self.object["spec"]["rules"].items().iter().flat_map(move |rule| {
            let host = rule["host"].str();
            let is_regex_host = regex_hosts.contains(&(self.namespace, host));

            rule["http"]["paths"].items().iter().map(move |spec| {
                let (path, is_exact) = (spec["path"].str(), spec["pathType"] == "Exact");
                let text = if path.is_empty() { "/" } else { path };
                let gets_slash = !is_exact && !text.ends_with('/') && !regex.apply_to(once(text));
                RulePath { at: HostPath::of(host, path, is_exact, is_regex_host), text, gets_slash }
            })
        })
    }
}

impl<'a> RulePath<'a> {
    /// The host and text of each location that ingress-nginx makes of the path. Its webhook compares only these.
    fn locations(&self) -> impl Iterator<Item = (&'a str, Cow<'a, str>)> + use<'a> {
        let Self { at, text, gets_slash } = *self;
        let with_slash = gets_slash.then(|| format!("{text}/").into());
        once(text.into()).chain(with_slash).map(move |text| (at.host, text))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::Conflict::{Duplicate, Overlap, SecondCanary};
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
            ("app a /x/ Exact", "app a /x Prefix force-ssl-redirect", Some(Overlap)),
            ("app a /x Exact", "app a /x/ Prefix force-ssl-redirect", None),
            ("app a /x Prefix", "app a /x/ Prefix use-regex", Some(Overlap)),
            ("app a /x Prefix", "app a /x/ Prefix rewrite-target", Some(Overlap)),
            ("app a /x/ Prefix", "app a /x Prefix use-regex", None),
            ("app a /x Prefix", "app a /x Prefix use-regex", Some(Duplicate)),
            ("app a /x Prefix", "other a /x Prefix use-regex", Some(Overlap)),
            ("app a /x Prefix canary", "app a /x Prefix", None),
            ("app a /x Prefix canary", "app a /x Prefix canary", Some(SecondCanary)),
            ("app a /x Prefix canary", "app a /x Exact canary", None),
            ("app a /x Prefix canary", "other a /x Prefix canary", None),
            ("app a /x Prefix web", "app a /x Prefix websecure", None),
            ("app a /x Prefix web", "app a /x Prefix websecure force-ssl-redirect", Some(Overlap)),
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
        assert!(warnings[1].contains("in the same second"), "{warnings:?}");
        assert_eq!(warnings[8], "other Ingresses have 2 more of these paths too");
    }
}
