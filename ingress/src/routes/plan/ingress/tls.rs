//! The certificates of Ingresses. A host has that of the oldest object that names a valid one.

use std::collections::{BTreeSet, HashMap, HashSet};

use annotations::Annotated;
use client::Key;

use super::context::IngressContext;
use crate::routes::cluster::Cluster;
use crate::routes::plan::backends::Unresolved;
use crate::routes::plan::dependencies::Dependency;
use crate::routes::plan::gateway::TlsListener;
use crate::routes::plan::warnings::Warnings;
use crate::routes::plan::{BuildCache, backends, nginx};
use crate::table::{Certificate, Host, HostOwners};

/// The most entries of `spec.tls` without hosts. Each applies to all hosts of the rules.
const MAX_HOSTLESS_TLS: usize = 8;
/// The most entries of `spec.tls` whose certificates are searched for a host that no entry names.
const MAX_SEARCHED: usize = 16;

#[derive(Default)]
pub(in crate::routes::plan) struct IngressTls<'a> {
    /// The certificates, each with its host and Ingress.
    pub certificates: Vec<(Host, Certificate, &'a Key)>,
    /// The Ingresses for which no handshake should fail, such as those with ingress-nginx's defaults and TLS.
    pub needs_default: Vec<&'a Key>,
    /// The hosts that an entry of `spec.tls` names, with or without a valid Secret.
    named: HashSet<&'a str>,
    /// Each of `named` with each namespace that names it, if namespaces are isolated.
    named_by: Option<HashSet<(&'a str, &'a str)>>,
    /// Certificates that cover a host of their Ingress, for use if no object names that host.
    implied: Vec<(String, Certificate, &'a Key)>,
    /// The hosts that ingress-nginx serves over TLS merely because their Ingress has `spec.tls`.
    unnamed: Vec<&'a str>,
    /// For each host, the Ingress and the name of its Secret.
    secrets: HashMap<&'a str, (&'a Key, &'a str)>,
    /// The Gateway listeners on the HTTPS port, by hostname.
    listeners: HashMap<&'a str, TlsListener<'a>>,
}

impl<'a> IngressTls<'a> {
    pub(super) fn new(listeners: HashMap<&'a str, TlsListener<'a>>) -> Self {
        Self { listeners, ..Self::default() }
    }

    /// Reserves a host's handshakes for the Ingress, unless a listener or an older Ingress has them.
    pub(super) fn claim(&mut self, host: &'a str, key: &'a Key) -> bool {
        self.named.insert(host);
        !self.listeners.contains_key(host) && self.secrets.entry(host).or_insert((key, "")).0 == key
    }

    /// Whether the host is meant to be served over TLS.
    pub(super) fn covers(&self, host: &str) -> bool {
        let is_named = |host: &str| self.named.contains(host) || self.listeners.contains_key(host);
        is_named(host) || host.split_once('.').is_some_and(|(_, parent)| is_named(&format!("*.{parent}")))
    }

    /// Adds what holds for the hosts that no object has named.
    pub(super) fn finish(&mut self) {
        for (host, certificate, key) in std::mem::take(&mut self.implied) {
            let is_named = match (&self.named_by, host.split_once('.')) {
                // Another namespace's wildcard must not take a host's certificate away.
                (Some(named_by), Some((_, parent))) => {
                    self.named.contains(&*host)
                        || self.listeners.contains_key(&*host)
                        || named_by.contains(&(&*format!("*.{parent}"), &*key.namespace))
                }
                _ => self.covers(&host),
            };
            if !is_named {
                self.certificates.push((Host::ingress(&host), certificate, key));
            }
        }
        self.named.extend(self.unnamed.drain(..));
    }

    /// Finds certificates by their own names, as ingress-nginx's `extractTLSSecretName`.
    fn imply(&mut self, context: &IngressContext<'a>, offered: &[Certificate], owners: &HostOwners) {
        let IngressContext { key, ingress, .. } = *context;
        let is_own =
            |host: &str| !host.is_empty() && !owners.is_foreign(&Host::ingress(host), &key.namespace);
        let hosts = ingress.spec.rules.iter().map(|rule| &*rule.host).filter(|host| is_own(host));
        self.unnamed.extend(hosts.clone().filter(|_| context.has_all_defaults));
        let twins =
            hosts.clone().filter(|_| context.settings.hosts.redirects_www).filter_map(nginx::www_twin);
        for host in hosts.chain(nginx::aliases(&ingress.metadata)).map(str::to_owned).chain(twins) {
            if let Some(certificate) = offered.iter().find(|offer| offer.covers(&host) && is_own(&host)) {
                self.implied.push((host, certificate.clone(), key));
            }
        }
    }

    pub(super) fn add(
        &mut self,
        cluster: &Cluster,
        context: &IngressContext<'a>,
        created: &str,
        owners: &HostOwners,
        cache: &mut BuildCache,
        warnings: &mut Warnings,
    ) {
        let IngressContext { key, ingress, .. } = *context;
        let mut warn = |reason, message| warnings.add(None, key, reason, message);
        let BuildCache { settings, references, reads, .. } = cache;
        let names = ingress.spec.tls.iter().map(|tls| &*tls.secret_name).filter(|name| !name.is_empty());
        reads.extend(names.map(|name| Dependency::Secret(Key::new(&*key.namespace, name))));

        let mut read = |secret| match context.has_all_defaults {
            true => references.certificate_of_any_type(cluster, secret),
            false => backends::certificate(cluster, secret),
        };
        let has_default = settings.default_certificate.is_some();
        if context.has_all_defaults || context.has_nginx_defaults && !ingress.spec.tls.is_empty() {
            self.needs_default.push(key);
        }
        let secrets = ingress
            .spec
            .tls
            .iter()
            .take(MAX_SEARCHED)
            .map(|tls| Key::new(&*key.namespace, &*tls.secret_name));
        let offered = Vec::from_iter(secrets.flat_map(&mut read));
        if !ingress.spec.tls.is_empty() && (context.has_all_defaults || !has_default) {
            self.imply(context, &offered, owners);
        }
        let mut aliased = ingress.spec.rules.first().map(|rule| &*rule.host);
        let mut rule_hosts: BTreeSet<&str> = ingress.spec.rules.iter().map(|rule| &*rule.host).collect();
        rule_hosts.extend(rule_hosts.is_empty().then_some(""));
        let mut hostless = 0;
        for tls in &ingress.spec.tls {
            hostless += usize::from(tls.hosts.is_empty());
            if tls.hosts.is_empty() && hostless > MAX_HOSTLESS_TLS {
                if hostless == MAX_HOSTLESS_TLS + 1 {
                    let message =
                        format!("spec.tls: only the first {MAX_HOSTLESS_TLS} entries without hosts are used");
                    warn("LimitExceeded", message);
                }
                continue;
            }
            let mut hosts: Vec<&str> = tls.hosts.iter().map(|host| &**host).collect();
            if hosts.is_empty() {
                hosts.extend(&rule_hosts);
            }
            if aliased.take_if(|host| hosts.contains(host)).is_some() {
                hosts.extend(nginx::aliases(&ingress.metadata));
            }
            hosts.retain(|host| !owners.is_foreign(&Host::ingress(host), &key.namespace));
            self.named.extend(&hosts);
            if settings.isolate_namespaces {
                self.named_by
                    .get_or_insert_default()
                    .extend(hosts.iter().map(|host| (*host, &*key.namespace)));
            }
            if tls.secret_name.is_empty() {
                if !has_default {
                    warn("InvalidCertificate", "an entry of spec.tls has no secretName".into());
                }
                continue;
            }
            let secret = Key::new(&*key.namespace, &*tls.secret_name);
            reads.push(Dependency::Certificate(secret.clone()));
            let certificate = match read(secret) {
                Ok(certificate) => certificate,
                Err(error) => {
                    let hint =
                        issuer_hint(&ingress.metadata).filter(|_| matches!(error, Unresolved::NoSecret(_)));
                    warn("InvalidCertificate", format!("{error}{}", hint.unwrap_or_default()));
                    continue;
                }
            };
            for host in hosts {
                let is_wrong = !host.is_empty() && !certificate.covers(host);
                if is_wrong && tls.hosts.is_empty() && offered.iter().any(|other| other.covers(host)) {
                    continue;
                }
                if is_wrong && has_default && context.has_all_defaults {
                    let name = &tls.secret_name;
                    warn(
                        "InvalidCertificate",
                        format!("Secret {name} is not for {host:?}, which gets the default certificate"),
                    );
                    continue;
                }
                // Such a certificate serves no other namespace's hosts, so it conflicts with none.
                if host.is_empty() && settings.isolate_namespaces {
                    self.certificates.push((Host::Any, certificate.clone(), key));
                    continue;
                }
                if let Some(older) = self.listeners.get(host).filter(|listener| listener.created < created) {
                    if !older.secrets.contains(&Key::new(&*key.namespace, &*tls.secret_name)) {
                        let owner = older.gateway;
                        let message =
                            format!("host {host:?} has the certificate of the older Gateway {owner}");
                        warn("CertificateConflict", message);
                    }
                    continue;
                }
                let (owner, secret) = *self.secrets.entry(host).or_insert((key, &tls.secret_name));
                // One Ingress may offer a host certificates of several key types.
                if owner == key {
                    self.certificates.push((Host::ingress(host), certificate.clone(), key));
                } else if owner.namespace != key.namespace || *secret != *tls.secret_name {
                    let message = format!("host {host:?} has the certificate of the older Ingress {owner}");
                    warn("CertificateConflict", message);
                }
            }
        }
    }
}

/// Why an annotation that asks for a certificate may not have produced one.
fn issuer_hint(metadata: &Annotated) -> Option<String> {
    const CERT_MANAGER: &str =
        "cert-manager is installed, or the cluster's configuration has the issuer in acme.certManagerIssuers";
    const ACME: &str = "the cluster's configuration has `acme`";
    let all = [
        ("cert-manager.io/issuer", CERT_MANAGER),
        ("cert-manager.io/cluster-issuer", CERT_MANAGER),
        ("kubernetes.io/tls-acme", ACME),
        (defaults::key::ACME, ACME),
    ];
    let (name, condition) =
        all.into_iter().find(|(name, _)| metadata.get(name).is_some_and(|value| value != "false"))?;
    Some(format!("; {name} creates it only if {condition}"))
}
