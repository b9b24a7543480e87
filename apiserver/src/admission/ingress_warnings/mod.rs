//! `IngressWarnings`: warns of annotations that the built-in ingress will not honour. Upstream has no such plugin.

mod duplicate_paths;

use std::collections::{BTreeMap, BTreeSet};

use annotations::shared_hosts::SharedHosts;
use annotations::{Annotated, Ingress, class, traefik};
use api::json::JsonExt;
use serde::Deserialize;
use serde_json::Value;

use super::default_class::may_be_default;
use super::{Attributes, Context, Operation, Outcome, Plugin};
use crate::error::Error;
use crate::storage::{Cache, Index, Object, Term};

const GROUP: &str = "networking.k8s.io";
/// The most Services of one Ingress whose annotations are read. The ingress's events cover all.
const MAX_SERVICES: usize = 32;
/// The most hosts of one Ingress, and the most other Ingresses, that are compared. The ingress's events cover all.
const MAX_SHARED_HOSTS: usize = 64;
const MAX_NEIGHBOURS: usize = 256;

pub(super) struct IngressWarnings {
    by_host: Index,
}

impl Default for IngressWarnings {
    fn default() -> Self {
        Self { by_host: Index::new(hosts) }
    }
}

impl Plugin for IngressWarnings {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        (attributes.is(GROUP, "ingresses") || attributes.is(GROUP, "ingressclasses"))
            && matches!(attributes.operation, Operation::Create | Operation::Update)
    }

    async fn validate(&self, context: &Context, attributes: &Attributes<'_>, object: &Value) -> Outcome {
        let warnings = if attributes.is(GROUP, "ingressclasses") {
            of_class(object)
        } else {
            let class_cache = context.caches.of(GROUP, "ingressclasses").await?;
            let services = context.caches.of("", "services").await?;
            let classes = ingress_classes(&class_cache, [object]);
            if served_class(object, &classes).is_some() {
                let found = neighbours(&self.by_host, context, attributes, object).await;
                let neighbours = found.unwrap_or_else(|error| {
                    let warning =
                        format!("cannot compare this Ingress with the others of its hosts: {error}");
                    attributes.warnings.add(warning);
                    Vec::new()
                });
                let classes = ingress_classes(&class_cache, &neighbours);
                for warning in of_shared_hosts(object, attributes.old, &neighbours, &classes) {
                    attributes.warnings.add(warning);
                }
            }

            of_ingress(attributes.namespace, object, &classes, &|name| {
                services.get(attributes.namespace, name).map(|service| service.value())
            })
        };
        warnings.into_iter().for_each(|warning| attributes.warnings.add(warning));
        Ok(())
    }
}

fn of_class(object: &Value) -> Vec<String> {
    const DIFFERENCES: &str = "windlass.dev/defaults: ingress-nginx's ConfigMap and flags are not read, so none of \
                               their restrictions applies, such as global-auth-url, address lists, block-*, \
                               ModSecurity or bans on snippets and paths; a body has no limit without proxy-body-size";
    const SCOPE: &str = "windlass.dev/defaults: the Ingresses of this class are served in all namespaces, whatever \
                         ingress-nginx was permitted to read; a default IngressClass, such as windlass, also serves \
                         the Ingresses without a class, which ingress-nginx ignores";

    let metadata = annotated(object);
    let has_nginx_defaults = class::has_nginx_defaults(&metadata);
    let differences = [DIFFERENCES, SCOPE].into_iter().filter(|_| has_nginx_defaults).map(str::to_owned);
    class::error(&metadata).into_iter().chain(differences).filter(|_| is_built_in(object)).collect()
}

fn of_ingress(
    namespace: &str,
    object: &Value,
    classes: &[Value],
    service: &dyn Fn(&str) -> Option<Value>,
) -> Vec<String> {
    let metadata = &annotated(object);
    let Some(class) = served_class(object, classes) else { return Vec::new() };
    let rules = object["spec"]["rules"].items();
    let hosts = rules.iter().map(|rule| rule["host"].str()).collect();
    let paths = rules.iter().flat_map(|rule| rule["http"]["paths"].items()).map(|path| path["path"].str());
    let mut warnings =
        Ingress { namespace, metadata, hosts, paths: paths.collect() }.warnings(&annotated(class));
    warnings.extend(of_traefik(&object["spec"], metadata, service));
    warnings
}

/// The warnings about Traefik's annotations of an Ingress, and of those of its Services that exist.
fn of_traefik(spec: &Value, metadata: &Annotated, service: &dyn Fn(&str) -> Option<Value>) -> Vec<String> {
    let paths = || spec["rules"].items().iter().flat_map(|rule| rule["http"]["paths"].items());
    let router =
        traefik::Router::of(metadata, paths().any(|path| path["pathType"] == "ImplementationSpecific"));
    let mut warnings = Vec::from_iter(router.notes.iter().map(traefik::Note::warning));

    let protocol = annotations::get(metadata, "backend-protocol").map(annotations::values::protocol);
    let has_tls = matches!(protocol, Some(Ok("HTTPS" | "GRPCS")));
    let backends = paths().map(|path| &path["backend"]).chain([&spec["defaultBackend"]]);
    let names = BTreeSet::from_iter(backends.filter_map(|backend| backend["service"]["name"].as_str()));
    for name in names.into_iter().take(MAX_SERVICES) {
        let metadata = annotated(&service(name).unwrap_or_default());
        warnings.extend(
            traefik::service(&metadata, has_tls).map(|note| format!("Service {name}: {}", note.warning())),
        );
    }
    warnings
}

/// The other Ingresses with a host of this one. The read is consistent, since one `kubectl apply` often creates several.
async fn neighbours(
    by_host: &Index,
    context: &Context,
    attributes: &Attributes<'_>,
    object: &Value,
) -> Result<Vec<Value>, Error> {
    let cache = context.caches.of(GROUP, "ingresses").await?;
    let terms = Vec::from_iter(compared_hosts(object).into_iter().map(Term::of));
    let found = by_host.find_live(&context.caches, &cache, &terms, MAX_NEIGHBOURS + 1).await?;

    let others = found
        .iter()
        .filter(|other| (&*other.namespace, &*other.name) != (attributes.namespace, attributes.name));
    Ok(others.take(MAX_NEIGHBOURS).map(|other| other.value()).collect())
}

/// The hosts of an Ingress's rules; empty for a rule without one.
fn hosts(ingress: &Object) -> Vec<Term> {
    #[derive(Default, Deserialize)]
    struct Routes {
        spec: Spec,
    }
    #[derive(Default, Deserialize)]
    struct Spec {
        rules: Vec<Rule>,
    }
    #[derive(Deserialize)]
    struct Rule {
        host: Option<String>,
    }

    let Routes { spec } = serde_json::from_slice(&ingress.json()).unwrap_or_default();
    spec.rules.into_iter().map(|rule| Term::of(rule.host.unwrap_or_default())).collect()
}

/// The warnings about restrictions that do not cover a whole host, and about paths that another Ingress has too.
fn of_shared_hosts(
    object: &Value,
    old: Option<&Value>,
    neighbours: &[Value],
    classes: &[Value],
) -> Vec<String> {
    // In the dry run of a migration, the others still have the class that this one had.
    let old_class = old.map(class_name);
    let counts =
        |other: &&Value| served_class(other, classes).is_some() || Some(class_name(other)) == old_class;
    let mut all = Vec::from_iter(neighbours.iter().filter(counts));
    let duplicates = duplicate_paths::warnings(object, &all);

    all.push(object);
    all.sort_by_key(|&ingress| {
        let created = ingress["metadata"]["creationTimestamp"].as_str();
        (created.is_none(), created)
    });

    let mut shared = SharedHosts::default();
    for ingress in all {
        let rules = ingress["spec"]["rules"].items().iter().map(|rule| {
            let paths = rule["http"]["paths"].items().iter();
            (rule["host"].str(), paths.map(|path| (path["path"].str(), path["pathType"].str())))
        });
        let has_default_backend = ingress["spec"]["defaultBackend"].is_object();
        shared.add(ingress["metadata"]["namespace"].str(), &annotated(ingress), has_default_backend, rules);
    }
    compared_hosts(object).into_iter().flat_map(|host| shared.warnings(host)).chain(duplicates).collect()
}

fn compared_hosts(ingress: &Value) -> BTreeSet<&str> {
    ingress["spec"]["rules"].items().iter().map(|rule| rule["host"].str()).take(MAX_SHARED_HOSTS).collect()
}

/// The IngressClasses that [`served_class`] needs for these Ingresses, in the order of names.
pub(crate) fn ingress_classes<'a>(
    cache: &Cache,
    ingresses: impl IntoIterator<Item = &'a Value>,
) -> Vec<Value> {
    let mut classes = BTreeMap::new();
    for name in BTreeSet::from_iter(ingresses.into_iter().map(class_name)) {
        let found = match name {
            Some(name) => Vec::from_iter(cache.get("", &name)),
            None => Vec::from_iter(cache.list("").into_iter().filter(|class| may_be_default(class))),
        };
        classes.extend(found.into_iter().map(|class| (class.name.clone(), class.value())));
    }
    classes.into_values().collect()
}

/// The class of an Ingress, if the built-in ingress serves it.
pub(crate) fn served_class<'a>(ingress: &Value, classes: &'a [Value]) -> Option<&'a Value> {
    let name = class_name(ingress);
    let selected = Vec::from_iter(classes.iter().filter(|candidate| match name.as_deref() {
        Some(name) => candidate["metadata"]["name"] == name,
        None => class::is_default(&annotated(candidate)),
    }));
    // The built-in ingress yields to another controller's default class.
    selected.first().copied().filter(|_| selected.iter().copied().all(is_built_in))
}

fn class_name(ingress: &Value) -> Option<String> {
    let legacy = ingress["metadata"]["annotations"][class::LEGACY_NAME].as_str();
    legacy.or(ingress["spec"]["ingressClassName"].as_str()).map(str::to_owned)
}

fn is_built_in(class: &Value) -> bool {
    class["spec"]["controller"] == class::CONTROLLER
}

fn annotated(object: &Value) -> Annotated {
    Annotated::deserialize(&object["metadata"]).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn class(name: &str, controller: &str, is_default: bool) -> Value {
        let annotations = json!({"ingressclass.kubernetes.io/is-default-class": is_default.to_string()});
        json!({"metadata": {"name": name, "annotations": annotations}, "spec": {"controller": controller}})
    }

    #[test]
    fn only_an_ingress_of_the_built_in_controller_gets_warnings() {
        const KEY: &str = "nginx.ingress.kubernetes.io/enable-modsecurity";
        for (field, legacy, is_other_default, is_served) in [
            (Some("windlass"), None, true, true),
            (Some("nginx"), None, false, false),
            (Some("missing"), None, false, false),
            (Some("windlass"), Some("nginx"), false, false),
            (None, None, false, true),
            (None, None, true, false),
        ] {
            let classes = [
                class("windlass", class::CONTROLLER, true),
                class("nginx", "k8s.io/ingress-nginx", is_other_default),
            ];
            let mut object =
                json!({"metadata": {"annotations": {KEY: "true"}}, "spec": {"ingressClassName": field}});
            if let Some(name) = legacy {
                object["metadata"]["annotations"][class::LEGACY_NAME] = name.into();
            }
            let expected =
                is_served.then(|| format!("{KEY}: ModSecurity is not supported; all requests get 403"));
            assert_eq!(of_ingress("app", &object, &classes, &|_| None), expected.as_slice(), "{object}");
        }
    }

    #[test]
    fn traefiks_restrictions_on_an_ingress_and_its_service_are_named() {
        let metadata =
            |name: &str| json!({"annotations": {format!("traefik.ingress.kubernetes.io/{name}"): "office"}});
        let spec = json!({"defaultBackend": {"service": {"name": "web"}}});
        let object = json!({"metadata": metadata("router.entrypoints"), "spec": spec});
        let service = |_: &str| Some(json!({"metadata": metadata("service.middlewares")}));

        let warnings = of_ingress("app", &object, &[class("windlass", class::CONTROLLER, true)], &service);
        assert_eq!(warnings.len(), 2, "{warnings:?}");
        assert!(
            warnings[1].starts_with("Service web")
                && warnings.iter().all(|warning| warning.contains("get 403"))
        );
    }

    #[test]
    fn a_denial_warns_of_another_namespace_on_its_host() {
        let classes =
            [class("windlass", class::CONTROLLER, true), class("nginx", "k8s.io/ingress-nginx", false)];
        let ingress = |namespace: &str, class: &str, snippet: &str| {
            let annotations = json!({"nginx.ingress.kubernetes.io/server-snippet": snippet});
            let spec = json!({"ingressClassName": class, "rules": [{"host": "a.test"}]});
            json!({"metadata": {"namespace": namespace, "annotations": annotations}, "spec": spec})
        };

        for (own, old_class, neighbour, expected) in [
            ("", None, ingress("other", "windlass", "deny all;"), 1),
            ("deny all;", None, ingress("other", "windlass", ""), 1),
            ("deny all;", None, ingress("other", "windlass", "deny all;"), 0),
            ("deny all;", None, ingress("app", "windlass", ""), 0),
            ("deny all;", None, ingress("other", "nginx", ""), 0),
            ("deny all;", Some("nginx"), ingress("other", "nginx", ""), 1),
        ] {
            let old = old_class.map(|class| ingress("app", class, own));
            let warnings =
                of_shared_hosts(&ingress("app", "windlass", own), old.as_ref(), &[neighbour], &classes);
            assert_eq!(warnings.len(), expected, "{warnings:?}");
        }
    }

    #[test]
    fn only_a_served_ingress_counts_as_a_duplicate() {
        let classes = [class("windlass", class::CONTROLLER, true)];
        let ingress = |class: &str| {
            let rule = json!({"host": "a.test", "http": {"paths": [{"path": "/", "pathType": "Prefix"}]}});
            json!({"spec": {"ingressClassName": class, "rules": [rule]}})
        };

        for (class, expected) in [("windlass", 1), ("nginx", 0)] {
            let warnings = of_shared_hosts(&ingress("windlass"), None, &[ingress(class)], &classes);
            assert_eq!(warnings.len(), expected, "{warnings:?}");
        }
    }

    #[test]
    fn a_class_with_nginxs_defaults_warns_of_what_is_no_longer_withheld() {
        let mut object = class("nginx", class::CONTROLLER, false);
        assert_eq!(of_class(&object), [""; 0]);

        object["metadata"]["annotations"]["windlass.dev/defaults"] = "ingress-nginx".into();
        let warnings = of_class(&object).join("\n");
        for expected in ["global-auth-url", "and paths", "in all namespaces", "Ingresses without a class"] {
            assert!(warnings.contains(expected), "{warnings}");
        }
    }

    #[test]
    fn extreme_ingresses_are_reviewed() {
        let classes = [class("windlass", class::CONTROLLER, true)];
        extremes::check(&["Ingress"], |object| {
            drop(of_ingress("app", object, &classes, &|_| None));
            drop(duplicate_paths::warnings(object, &[object]));
        });
    }

    #[test]
    fn only_the_named_or_the_default_classes_are_read() {
        let classes = ["a", "b", "c"].map(|name| class(name, class::CONTROLLER, name == "b"));
        let cache = Cache::with_objects(GROUP, "ingressclasses", &classes);

        for (name, expected) in [(Some("c"), &["c"][..]), (Some("missing"), &[]), (None, &["b"])] {
            let found = ingress_classes(&cache, [&json!({"spec": {"ingressClassName": name}})]);
            assert_eq!(Vec::from_iter(found.iter().map(|class| class["metadata"]["name"].str())), expected);
        }
    }

    #[test]
    fn ingresses_are_found_by_their_exact_host() {
        let ingress =
            |name: &str, spec: Value| json!({"metadata": {"namespace": "app", "name": name}, "spec": spec});
        let ingresses = [
            ingress("two", json!({"rules": [{"host": "b.test"}, {"host": "a.test"}]})),
            ingress("subdomain", json!({"rules": [{"host": "www.a.test"}]})),
            ingress("hostless", json!({"rules": [{"http": {}}]})),
            ingress("no-rules", json!({"defaultBackend": {}})),
        ];
        let cache = Cache::with_objects(GROUP, "ingresses", &ingresses);
        let index = IngressWarnings::default().by_host;

        for (host, expected) in [("a.test", "two"), ("", "hostless")] {
            let found = index.find(&cache, &[Term::of(host)], usize::MAX);
            assert_eq!(Vec::from_iter(found.iter().map(|ingress| &*ingress.name)), [expected]);
        }
    }
}
