//! Translates the Ingresses of our classes, the oldest first.

use std::collections::HashMap;
use std::sync::Arc;

use client::Key;
use http::StatusCode;
use http::uri::Scheme;

use super::annotations::{self, Effect};
use super::backends::{self, Upstreams};
use super::gateway::Secured;
use super::{CONTROLLER, Warning};
use crate::routes::cluster::Cluster;
use crate::routes::objects::ingress::{Backend, Class, HttpPath, Ingress, PathType};
use crate::table::{Certificate, Filter, Host, Match, Path, Redirect, Routes, Rule, Source, Target};

const IS_DEFAULT: &str = "ingressclass.kubernetes.io/is-default-class";

/// Decides which Ingresses are ours.
pub(crate) struct Classes<'a> {
    ours: Vec<(&'a str, &'a Class)>,
    /// Only if no other controller has a default class too: it would serve the same Ingresses.
    default: Option<&'a Class>,
}

impl<'a> Classes<'a> {
    pub(crate) fn of(cluster: &'a Cluster) -> Self {
        let all = cluster.ingress_classes.iter().map(|(key, class)| (key.name.as_str(), &class.body));
        let (ours, others): (Vec<_>, Vec<_>) =
            all.partition(|(_, class)| &*class.spec.controller == CONTROLLER);
        let default = |classes: &[(&str, &'a Class)]| {
            classes
                .iter()
                .map(|(_, class)| *class)
                .find(|class| class.metadata.get(IS_DEFAULT) == Some("true"))
        };
        Self { default: default(&ours).filter(|_| default(&others).is_none()), ours }
    }

    /// The class of `ingress`, if it is one of ours.
    pub(crate) fn select(&self, ingress: &Ingress) -> Option<&'a Class> {
        match ingress.metadata.get(annotations::CLASS).or(ingress.spec.ingress_class_name.as_deref()) {
            Some(name) => self.ours.iter().find(|(own, _)| *own == name).map(|(_, class)| *class),
            None => self.default,
        }
    }
}

/// What the Ingresses add to the table.
#[derive(Default)]
pub(super) struct Ingresses<'a> {
    pub exist: bool,
    pub certificates: Vec<(Host, Certificate)>,
    pub warnings: Vec<Warning>,
    paths: Vec<(Place<'a>, Handling)>,
    /// Default backends for the hosts of their own Ingress.
    fallbacks: Vec<(Place<'a>, Handling)>,
    default: Option<(&'a Key, Handling)>,
    owners: HashMap<Place<'a>, &'a Key>,
    /// By host: the Ingress and the name of its Secret.
    secrets: HashMap<&'a str, (&'a Key, &'a str)>,
    /// By hostname: the Gateway listeners on the port of HTTPS.
    listeners: HashMap<&'a str, Secured<'a>>,
}

/// What two rules cannot share.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Place<'a> {
    host: &'a str,
    path: &'a str,
    is_exact: bool,
}

#[derive(Clone)]
struct Handling {
    rule: Arc<Rule>,
    redirects: bool,
}

/// The Ingress that is being translated.
struct Current<'a> {
    key: &'a Key,
    source: Arc<Source>,
    redirects: bool,
    is_blocked: bool,
}

pub(super) fn translate<'a>(
    cluster: &'a Cluster,
    upstreams: &mut Upstreams,
    listeners: HashMap<&'a str, Secured<'a>>,
) -> Ingresses<'a> {
    let (classes, mut all) = (Classes::of(cluster), Ingresses { listeners, ..Ingresses::default() });
    for (key, object) in cluster.ingresses.by_age() {
        let Some(class) = classes.select(&object.body) else { continue };
        all.exist = true;
        if class.spec.parameters.is_some() {
            all.warn(
                key,
                "ParametersIgnored",
                "the IngressClass has parameters, and this controller takes none".into(),
            );
        }
        let (current, spec) = (all.annotations(key, &object.body), &object.body.spec);
        all.tls(cluster, key, &object.body, &object.created);
        for rule in &spec.rules {
            for path in &rule.http.paths {
                if let Some(place) = all.claim(&current, &rule.host, path) {
                    let handling = all.handling(cluster, upstreams, &current, &path.backend);
                    all.paths.push((place, handling));
                }
            }
        }
        let Some(backend) = &spec.default_backend else { continue };
        let handling = all.handling(cluster, upstreams, &current, backend);
        let hosts: Vec<_> =
            spec.rules.iter().map(|rule| &*rule.host).filter(|host| !host.is_empty()).collect();
        all.fallbacks
            .extend(hosts.iter().map(|host| (Place { host, path: "", is_exact: false }, handling.clone())));
        match all.default {
            None => all.default = Some((key, handling)),
            Some((owner, _)) if hosts.is_empty() => {
                all.warn(
                    key,
                    "RuleConflict",
                    format!("the default backend is that of the older Ingress {owner}"),
                );
            }
            Some(_) => {}
        }
    }
    all
}

impl<'a> Ingresses<'a> {
    /// Whether HTTP and HTTPS have different routes.
    pub(super) fn redirects(&self) -> bool {
        let default = self.default.iter().map(|(_, handling)| handling);
        self.paths.iter().chain(&self.fallbacks).map(|(_, one)| one).chain(default).any(|one| one.redirects)
    }

    /// `redirect_port` is given for the routes of plain HTTP.
    pub(super) fn add_routes(&self, routes: &mut Routes, redirect_port: Option<u16>) {
        let rule = |handling: &Handling| match redirect_port.filter(|_| handling.redirects) {
            None => handling.rule.clone(),
            port => {
                let (scheme, status) = (Some(Scheme::HTTPS), StatusCode::PERMANENT_REDIRECT);
                let filters = vec![Filter::RedirectUnlessHttps(Redirect {
                    scheme,
                    hostname: None,
                    port,
                    path: None,
                    status,
                })];
                Arc::new(Rule { filters, ..Rule::clone(&handling.rule) })
            }
        };
        for (place, handling) in self.paths.iter().chain(&self.fallbacks) {
            let text = place.path.to_owned();
            let path = if place.is_exact { Path::Exact(text) } else { Path::Prefix(text + "/") };
            routes.add(&Host::ingress(place.host), Match { path, ..Match::default() }, rule(handling));
        }
        if let Some((_, handling)) = &self.default {
            routes.set_default(rule(handling));
        }
    }

    fn warn(&mut self, key: &Key, reason: &'static str, message: String) {
        self.warnings.push(Warning { ingress: key.clone(), reason, message });
    }

    fn annotations(&mut self, key: &'a Key, ingress: &Ingress) -> Current<'a> {
        let with = |wanted: Effect| {
            let all = ingress.metadata.annotations.iter();
            let names = all.filter(|(name, value)| annotations::effect(name, value) == wanted);
            Some(names.map(|(name, _)| &**name).collect::<Vec<_>>().join(", "))
                .filter(|names| !names.is_empty())
        };
        if let Some(names) = with(Effect::Ignored) {
            self.warn(key, "AnnotationIgnored", format!("not supported, and without effect: {names}"));
        }
        let protection = with(Effect::Protection);
        if let Some(names) = &protection {
            let message = format!("all requests get 403, because this protection is not supported: {names}");
            self.warn(key, "UnsupportedProtection", message);
        }
        let source =
            Arc::new(Source { kind: "Ingress", namespace: key.namespace.clone(), name: key.name.clone() });
        Current {
            key,
            source,
            redirects: with(Effect::RedirectToHttps).is_some(),
            is_blocked: protection.is_some(),
        }
    }

    fn tls(&mut self, cluster: &Cluster, key: &'a Key, ingress: &'a Ingress, created: &str) {
        for tls in &ingress.spec.tls {
            if tls.secret_name.is_empty() {
                self.warn(key, "InvalidCertificate", "an entry of spec.tls has no secretName".into());
                continue;
            }
            let certificate =
                match backends::certificate(cluster, Key::new(&*key.namespace, &*tls.secret_name)) {
                    Ok(certificate) => certificate,
                    Err(error) => {
                        self.warn(key, "InvalidCertificate", error.to_string());
                        continue;
                    }
                };
            let mut hosts: Vec<&str> = tls.hosts.iter().map(|host| &**host).collect();
            if hosts.is_empty() {
                hosts.extend(ingress.spec.rules.iter().map(|rule| &*rule.host));
                hosts.extend(hosts.is_empty().then_some(""));
            }
            for host in hosts {
                if let Some(older) = self.listeners.get(host).filter(|listener| listener.created < created) {
                    if !older.secrets.contains(&Key::new(&*key.namespace, &*tls.secret_name)) {
                        let owner = older.gateway;
                        let message =
                            format!("host {host:?} has the certificate of the older Gateway {owner}");
                        self.warn(key, "CertificateConflict", message);
                    }
                    continue;
                }
                let (owner, secret) = *self.secrets.entry(host).or_insert((key, &tls.secret_name));
                // One Ingress may offer a host certificates of several key types.
                if owner == key {
                    self.certificates.push((Host::ingress(host), certificate.clone()));
                } else if owner.namespace != key.namespace || *secret != *tls.secret_name {
                    let message = format!("host {host:?} has the certificate of the older Ingress {owner}");
                    self.warn(key, "CertificateConflict", message);
                }
            }
        }
    }

    fn claim(&mut self, current: &Current<'a>, host: &'a str, path: &'a HttpPath) -> Option<Place<'a>> {
        let (key, mut text, is_exact) = (current.key, &*path.path, path.path_type == PathType::Exact);
        if path.path_type == PathType::ImplementationSpecific
            && let Some((literal, _)) = text.split_once(['*', '(', '[', '^', '$', '|', '{'])
        {
            if !current.is_blocked {
                self.warn(
                    key,
                    "InvalidPath",
                    format!("path {text:?} is left out: patterns are not supported"),
                );
                return None;
            }
            // Left out, what it protects would be served by a shorter path of another Ingress.
            text = literal.trim_end_matches(['.', '?']);
        }
        let place = Place { host, path: if is_exact { text } else { text.trim_end_matches('/') }, is_exact };
        if let Some(owner) = self.owners.get(&place) {
            let message = format!("host {host:?}, path {text:?} is already served by the Ingress {owner}");
            self.warn(key, "RuleConflict", message);
            return None;
        }
        self.owners.insert(place, key);
        Some(place)
    }

    /// A rule that cannot be served keeps its place, so that its requests reach no other backend.
    fn handling(
        &mut self,
        cluster: &Cluster,
        upstreams: &mut Upstreams,
        current: &Current<'_>,
        backend: &Backend,
    ) -> Handling {
        let resolved = match &backend.service {
            _ if current.is_blocked => Ok(Target::Status(StatusCode::FORBIDDEN)),
            Some(service) => {
                let key = Key::new(&*current.key.namespace, &*service.name);
                upstreams
                    .resolve(cluster, key, &service.port, false)
                    .map(Target::Upstream)
                    .map_err(|error| error.to_string())
            }
            None => Err("resource backends are not supported".to_owned()),
        };
        let target = resolved.unwrap_or_else(|message| {
            self.warn(current.key, "InvalidBackend", message);
            Target::Status(StatusCode::SERVICE_UNAVAILABLE)
        });
        let rule = Rule { source: current.source.clone(), backends: vec![target.into()], ..Rule::default() };
        Handling { rule: Arc::new(rule), redirects: current.redirects }
    }
}
