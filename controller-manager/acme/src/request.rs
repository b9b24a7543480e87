//! Which certificates Ingresses request. Compare cert-manager's ingress-shim.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use client::{Key, Object};
use k8s_openapi::api::core::v1::{ObjectReference, Secret};
use k8s_openapi::api::networking::v1::{Ingress, IngressClass, IngressTLS};

use crate::zones::{Zone, Zones};

const ANNOTATION: &str = defaults::key::ACME;
/// kube-lego's annotation, which charts set and which cert-manager may act on too.
const SHARED_ANNOTATION: &str = "kubernetes.io/tls-acme";
const CERT_MANAGER_ANNOTATIONS: [&str; 2] = ["cert-manager.io/issuer", "cert-manager.io/cluster-issuer"];
const CONTROLLER: &str = defaults::key::INGRESS_CONTROLLER;
/// Let's Encrypt's limit on the names of a certificate.
const MAX_HOSTS: usize = 100;
const MAX_TLS_ENTRIES: usize = 100;

/// What the Ingresses of a namespace request for one Secret.
#[derive(Debug, Default)]
pub(crate) struct Request {
    pub hosts: BTreeSet<String>,
    /// The hosts that DNS-01 can validate, with their zones.
    pub zones: BTreeMap<String, Arc<Zone>>,
    /// The wildcards that no zone allows.
    pub left_out: BTreeSet<String>,
    /// Why a host in a zone is left to HTTP-01.
    pub denial: Option<String>,
    /// The objects that get the events.
    pub subjects: Vec<ObjectReference>,
    /// Whether this is the default certificate, which may have any namespace's hosts.
    pub is_default: bool,
    /// Whether one of them has `windlass.dev/acme`, which cert-manager does not read.
    pub is_explicit: bool,
    /// What was left out, and why.
    pub problems: Vec<(ObjectReference, String)>,
}

/// What decides a request, apart from its Ingresses.
pub(crate) struct Context<'a> {
    pub classes: &'a [Arc<IngressClass>],
    pub zones: &'a Zones,
    pub cert_manager_issuers: &'a [String],
    pub has_cert_manager: bool,
}

/// The Secret of the ingress's default certificate.
pub(crate) fn default_secret() -> Key {
    Key::new("kube-system", "windlass-default-certificate")
}

/// The Secrets that an annotated Ingress names. An empty name stands for entries that can have no certificate.
pub(crate) fn secrets(ingress: &Ingress) -> BTreeSet<Key> {
    if opt_in(ingress).is_none_or(|value| value == "false") || ingress.is_terminating() {
        return BTreeSet::new();
    }
    let names = tls(ingress).iter().take(MAX_TLS_ENTRIES).map(secret_name);
    let invalid = (!(1..=MAX_TLS_ENTRIES).contains(&tls(ingress).len())).then_some("");
    names.chain(invalid).map(|name| Key::new(ingress.namespace(), name)).collect()
}

impl Request {
    /// Merges the requests of `ingresses`, for each of which [`secrets`] has `secret`.
    pub(crate) fn new(secret: &str, mut ingresses: Vec<Arc<Ingress>>, context: &Context<'_>) -> Self {
        let mut request = Self::default();
        ingresses.sort_by_key(|ingress| ingress.metadata.creation_timestamp.clone());
        for ingress in ingresses {
            if let Err(problem) = request.add(secret, &ingress, context) {
                request.problems.push((client::reference(&*ingress), problem));
            }
        }
        request
    }

    /// The administrator's request for [`default_secret`].
    pub(crate) fn for_default(hosts: &[String], zones: &Zones) -> Self {
        let Key { namespace, name } = default_secret();
        let mut secret = Secret::default();
        (secret.metadata.namespace, secret.metadata.name) = (Some(namespace), Some(name));
        let subject = client::reference(&secret);
        let mut request =
            Self { subjects: vec![subject.clone()], is_default: true, is_explicit: true, ..Self::default() };
        if let Err(problem) = request.add_hosts(secret.name(), hosts, |host| Ok(zones.of(host))) {
            request.problems.push((subject, problem));
        }
        request
    }

    fn add(&mut self, secret: &str, ingress: &Ingress, context: &Context<'_>) -> Result<(), String> {
        let is_explicit = annotation(ingress, ANNOTATION).is_some();
        if let Some((name, issuer)) = issuer(ingress) {
            let is_selected =
                is_explicit || context.cert_manager_issuers.iter().any(|one| one == "*" || one == issuer);
            match (context.has_cert_manager, is_selected) {
                (true, true) => {
                    return Err(format!("{name} leaves this Ingress to cert-manager, whose CRDs exist"));
                }
                (true, false) => return Ok(()),
                (false, false) => {
                    return Err(format!(
                        "{name} has no effect, since cert-manager is not installed. For built-in ACME, set \
                         {ANNOTATION}: \"true\", or have the issuer added to the cluster's acme.certManagerIssuers"
                    ));
                }
                (false, true) => {}
            }
        }
        if !is_served(ingress, context.classes) {
            let problem = "built-in ACME has no effect unless the built-in ingress serves the class";
            return if is_explicit || issuer(ingress).is_some() { Err(problem.to_owned()) } else { Ok(()) };
        }
        if opt_in(ingress) != Some("true") {
            let name = if is_explicit { ANNOTATION } else { SHARED_ANNOTATION };
            return Err(format!("{name} must be \"true\" or \"false\""));
        }
        if secret.is_empty() {
            return Err(format!("spec.tls must have 1 to {MAX_TLS_ENTRIES} entries, each with a secretName"));
        }
        let hosts = hosts(ingress, secret);
        if hosts.is_empty() {
            return Err(format!("Secret {secret}: neither spec.tls nor spec.rules names a host"));
        }
        self.is_explicit |= is_explicit;
        self.subjects.push(client::reference(ingress));
        self.add_hosts(secret, hosts, |host| context.zones.authorize(ingress.namespace(), host))?;
        let names = ingress.metadata.annotations.iter().flat_map(BTreeMap::keys).map(String::as_str);
        let ignored = Vec::from_iter(
            names.filter(|name| name.starts_with("cert-manager.io/") && !name.contains("issuer")),
        );
        if ignored.is_empty() { Ok(()) } else { Err(format!("built-in ACME ignores {}", ignored.join(", "))) }
    }

    fn add_hosts<'a>(
        &mut self,
        secret: &str,
        hosts: impl IntoIterator<Item = &'a String>,
        zone_of: impl Fn(&str) -> Result<Option<&'a Arc<Zone>>, String>,
    ) -> Result<(), String> {
        let mut left_out = Ok(());
        for host in hosts {
            if self.hosts.len() == MAX_HOSTS && !self.hosts.contains(host) {
                return Err(format!("Secret {secret}: hosts after the first {MAX_HOSTS} are left out"));
            }
            match zone_of(host) {
                Ok(Some(zone)) => drop(self.zones.insert(host.clone(), zone.clone())),
                other if host.starts_with('*') => {
                    let cause = other.err().unwrap_or_else(|| "acme.zones has no zone for it".to_owned());
                    left_out = Err(format!("{host} is left out: a wildcard needs DNS-01, and {cause}"));
                    self.left_out.insert(host.clone());
                    continue;
                }
                Ok(None) => {}
                Err(denial) => self.denial = Some(denial),
            }
            self.hosts.insert(host.clone());
        }
        left_out
    }
}

/// The annotation that names an issuer of cert-manager, and its value.
pub(crate) fn issuer(ingress: &Ingress) -> Option<(&'static str, &str)> {
    CERT_MANAGER_ANNOTATIONS.into_iter().find_map(|name| Some((name, annotation(ingress, name)?)))
}

pub(crate) fn annotation<'a>(object: &'a impl Object, name: &str) -> Option<&'a str> {
    object.metadata().annotations.as_ref()?.get(name).map(String::as_str)
}

fn opt_in(ingress: &Ingress) -> Option<&str> {
    annotation(ingress, ANNOTATION)
        .or_else(|| issuer(ingress).map(|_| "true"))
        .or_else(|| annotation(ingress, SHARED_ANNOTATION))
}

fn tls(ingress: &Ingress) -> &[IngressTLS] {
    ingress.spec.as_ref().and_then(|spec| spec.tls.as_deref()).unwrap_or_default()
}

fn secret_name(entry: &IngressTLS) -> &str {
    entry.secret_name.as_deref().unwrap_or_default()
}

/// An entry without hosts is for those of the rules, as in the ingress.
fn hosts<'a>(ingress: &'a Ingress, secret: &str) -> Vec<&'a String> {
    let entries = tls(ingress).iter().take(MAX_TLS_ENTRIES).filter(|entry| secret_name(entry) == secret);
    let lists = entries.map(|entry| entry.hosts.as_deref().unwrap_or_default());
    let uses_rules = lists.clone().any(<[_]>::is_empty);
    let rules = ingress.spec.iter().filter(|_| uses_rules).flat_map(|spec| spec.rules.iter().flatten());
    lists
        .flatten()
        .chain(rules.filter_map(|rule| rule.host.as_ref()))
        .filter(|host| !host.is_empty())
        .collect()
}

/// The IngressClass that an Ingress names; `None` if it relies on the default.
pub(crate) fn class_name(ingress: &Ingress) -> Option<&str> {
    annotation(ingress, "kubernetes.io/ingress.class")
        .or_else(|| ingress.spec.as_ref()?.ingress_class_name.as_deref())
}

pub(crate) fn is_default(class: &IngressClass) -> bool {
    annotation(class, "ingressclass.kubernetes.io/is-default-class") == Some("true")
}

/// Whether the built-in ingress serves the Ingress's class, or every default class if it has none.
fn is_served(ingress: &Ingress, classes: &[Arc<IngressClass>]) -> bool {
    let name = class_name(ingress);
    let applies = |class: &&IngressClass| match name {
        Some(name) => class.name() == name,
        None => is_default(class),
    };
    let mut classes = classes.iter().map(|class| &**class).filter(applies).peekable();
    classes.peek().is_some()
        && classes
            .all(|class| class.spec.as_ref().and_then(|spec| spec.controller.as_deref()) == Some(CONTROLLER))
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// The request for each Secret of an Ingress, in a cluster that stands in for the issuer `public`.
    pub(crate) fn requests(
        ingress: Ingress,
        zones: &Zones,
        has_cert_manager: bool,
    ) -> impl Iterator<Item = Request> {
        let class = json!({"metadata": {"name": "windlass"}, "spec": {"controller": CONTROLLER}});
        let classes = [serde_json::from_value(class).unwrap()];
        let ingress = Arc::new(ingress);
        secrets(&ingress).into_iter().map(move |key| {
            let context = Context {
                classes: &classes,
                zones,
                cert_manager_issuers: &["public".to_owned()],
                has_cert_manager,
            };
            Request::new(&key.name, vec![ingress.clone()], &context)
        })
    }

    /// The ordered hosts and the problems of each Secret of an Ingress with a rule for the host `r`.
    fn outcome(annotations: &Value, tls: &Value, has_cert_manager: bool) -> String {
        let spec = json!({"ingressClassName": "windlass", "tls": tls, "rules": [{"host": "r"}]});
        let ingress = json!({"metadata": {"namespace": "shop", "annotations": annotations}, "spec": spec});
        let zones = crate::zones::tests::zones(&[("own", "shop"), ("foreign", "other")]);
        let parts = requests(serde_json::from_value(ingress).unwrap(), &zones, has_cert_manager).flat_map(
            |request| {
                let hosts = crate::names::without_redundant(&request.hosts).into_iter();
                let hosts = hosts
                    .map(move |host| if request.zones.contains_key(&host) { host + "/dns" } else { host });
                hosts.chain(request.problems.into_iter().map(|(_, problem)| problem))
            },
        );
        Vec::from_iter(parts).join(" ")
    }

    #[test]
    fn only_annotated_ingresses_that_nobody_else_serves_get_certificates() {
        for (annotations, expected) in [
            (json!({}), ""),
            (json!({ANNOTATION: "true"}), "a"),
            (json!({SHARED_ANNOTATION: "true"}), "a"),
            (json!({SHARED_ANNOTATION: "true", ANNOTATION: "false"}), ""),
            (json!({SHARED_ANNOTATION: "true", "cert-manager.io/cluster-issuer": "x"}), ""),
            (json!({SHARED_ANNOTATION: "true", "kubernetes.io/ingress.class": "traefik"}), ""),
            (
                json!({ANNOTATION: "true", "cert-manager.io/issuer": "x"}),
                "cert-manager.io/issuer leaves this Ingress to cert-manager, whose CRDs exist",
            ),
            (json!({ANNOTATION: "yes"}), r#"windlass.dev/acme must be "true" or "false""#),
        ] {
            assert_eq!(
                outcome(&annotations, &json!([{"secretName": "s", "hosts": ["a"]}]), true),
                expected,
                "{annotations}"
            );
        }
    }

    #[test]
    fn without_cert_manager_an_issuer_gets_a_certificate_or_a_reason() {
        const ISSUER: &str = "cert-manager.io/cluster-issuer";
        for (annotations, expected) in [
            (json!({ISSUER: "public"}), "r"),
            (json!({ISSUER: "public", ANNOTATION: "false"}), ""),
            (json!({ISSUER: "private", ANNOTATION: "true"}), "r"),
            (
                json!({ISSUER: "private", SHARED_ANNOTATION: "true"}),
                "cert-manager.io/cluster-issuer has no effect",
            ),
            (
                json!({ISSUER: "public", "cert-manager.io/duration": "1h"}),
                "r built-in ACME ignores cert-manager.io/duration",
            ),
        ] {
            assert_eq!(
                outcome(&annotations, &json!([{"secretName": "s"}]), false).split(',').next(),
                Some(expected)
            );
        }
    }

    #[test]
    fn hosts_are_merged_and_what_is_left_out_is_reported() {
        let many = Vec::from_iter((0..5000).map(|index| format!("h{index:04}")));
        for (tls, expected) in [
            (json!([{"secretName": "s"}, {"secretName": "s", "hosts": ["b", "a", "r"]}]), "a b r"),
            (json!([{"secretName": "s", "hosts": ["*.a", "b"]}]), "b *.a is left out"),
            (json!([{"secretName": "s", "hosts": many}]), "h0099 Secret s: hosts after the first 100"),
            (json!([{"secretName": "s", "hosts": ["*.own", "a.own", "own", "b"]}]), "*.own/dns b own/dns"),
            (
                json!([{"secretName": "s", "hosts": ["*.foreign", "foreign"]}]),
                "foreign *.foreign is left out",
            ),
            (json!([{"hosts": ["a"]}]), "each with a secretName"),
            (json!([]), "1 to 100 entries"),
            (many.iter().map(|name| json!({"secretName": name})).collect(), "1 to 100 entries"),
        ] {
            let found = outcome(&json!({ANNOTATION: "true"}), &tls, false);
            assert!(found.contains(expected) && found.len() < 1000, "{found}");
        }
    }
}
