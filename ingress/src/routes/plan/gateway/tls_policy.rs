//! BackendTLSPolicy: which Service ports are reached over TLS, and with which trust.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use client::Key;

use super::{Condition, Problem, Report};
use crate::routes::cluster::{Cluster, GatewayApiKind, Kind};
use crate::routes::objects::gateway::{GROUP, Reference, TlsPolicy};
use crate::routes::objects::referenced::{MAX_DATA_BYTES, Referent};
use crate::routes::plan::dependencies::Dependency;
use crate::routes::plan::{BuildCache, Scope};
use crate::table::{BackendTls, TlsSettings};

/// The CRD's limits.
const MAX_ANCESTORS: usize = 16;
const MAX_CAS: usize = 8;

/// The policies while a table is built.
#[derive(Default)]
pub(super) struct TlsPolicies<'a> {
    /// The oldest first.
    all: Vec<Evaluated<'a>>,
    /// The index of the oldest policy for each Service and port name, where `""` is every port.
    winners: HashMap<(Key, &'a str), usize>,
    /// The Gateways whose routes use each Service that has a policy.
    ancestors: HashMap<Key, BTreeSet<&'a Key>>,
    /// Whether policies may exist that could not be listed.
    pub is_unknown: bool,
}

struct Evaluated<'a> {
    key: &'a Key,
    generation: i64,
    services: Vec<Key>,
    tls: Result<Arc<BackendTls>, Problem>,
    is_conflicted: bool,
}

impl<'a> TlsPolicies<'a> {
    pub(super) fn evaluate(cluster: &'a Cluster, scope: &'a Scope, cache: &mut BuildCache) -> Self {
        let is_served = cluster.target(Kind::GatewayApi(GatewayApiKind::BackendTlsPolicy)).is_some();
        let mut policies =
            Self { is_unknown: is_served && cluster.tls_policies.is_none(), ..Self::default() };

        let stores = cluster.tls_policies.iter();
        let selected = stores.flat_map(|store| scope.by_age(Some(GatewayApiKind::BackendTlsPolicy), store));
        for (index, (key, object)) in selected.enumerate() {
            let (spec, generation) = (&object.body.spec, object.generation);
            let id = (Some(GatewayApiKind::BackendTlsPolicy), key.clone(), generation);
            let tls = cache.contain(id, |cache| client(cluster, cache, &key.namespace, spec));
            let tls = tls.unwrap_or_else(|| Err(("Invalid", process::Panicked.to_string())));
            let (mut services, mut is_conflicted) = (Vec::new(), false);
            for target in spec.target_refs.iter().filter(|target| target.is("", "Service")) {
                let service = Key::new(&*key.namespace, &*target.name);
                let port = target.section_name.as_deref().unwrap_or_default();
                is_conflicted |= *policies.winners.entry((service.clone(), port)).or_insert(index) != index;
                policies.ancestors.entry(service.clone()).or_default();
                services.push(service);
            }
            policies.all.push(Evaluated { key, generation, services, tls, is_conflicted });
        }
        policies
    }

    /// The TLS client for a port, if a policy asks for one. After an error the port must get no request.
    pub(super) fn client(&self, service: &Key, port: &'a str) -> Option<Result<Arc<BackendTls>, &Problem>> {
        let index = [port, ""].into_iter().find_map(|port| self.winners.get(&(service.clone(), port)))?;
        Some(self.all[*index].tls.as_ref().cloned())
    }

    /// Records that routes of these Gateways use the Service.
    pub(super) fn add_ancestors(
        &mut self,
        service: &Key,
        gateways: &BTreeSet<&'a Key>,
        reads: &mut Vec<Dependency>,
    ) {
        if let Some(known) = self.ancestors.get_mut(service) {
            for &gateway in gateways.iter().take(MAX_ANCESTORS) {
                known.insert(gateway);
                reads.push(Dependency::Ancestor(service.clone(), gateway.clone()));
            }
        }
    }

    pub(super) fn report(self, report: &mut Report) {
        for policy in self.all {
            let (rejection, unresolved) = match policy.tls {
                _ if policy.is_conflicted => {
                    (Some(("Conflicted", "an older policy has the same target".to_owned())), None)
                }
                Ok(_) => (None, None),
                Err(problem @ ("Invalid", _)) => (Some(problem), None),
                Err(problem) => (Some(("NoValidCACertificate", problem.1.clone())), Some(problem)),
            };
            let conditions =
                vec![Condition::unless("Accepted", rejection), Condition::unless("ResolvedRefs", unresolved)];
            let gateways: BTreeSet<_> = policy
                .services
                .iter()
                .flat_map(|service| self.ancestors[service].iter().take(MAX_ANCESTORS))
                .collect();
            let ancestors = gateways.into_iter().take(MAX_ANCESTORS).map(|gateway| {
                let (group, kind) = (Some(GROUP.into()), Some("Gateway".into()));
                let (namespace, name) =
                    (Some(gateway.namespace.as_str().into()), gateway.name.as_str().into());
                (Reference { group, kind, namespace, name, ..Reference::default() }, conditions.clone())
            });
            report.tls_policies.insert(policy.key.clone(), (policy.generation, ancestors.collect()));
        }
    }
}

fn client(
    cluster: &Cluster,
    cache: &mut BuildCache,
    namespace: &str,
    policy: &TlsPolicy,
) -> Result<Arc<BackendTls>, Problem> {
    let (validation, mut ca) = (&policy.validation, Vec::new());
    if !policy.options.is_empty() || !validation.subject_alt_names.is_empty() {
        return Err(("Invalid", "options and subjectAltNames are not supported".to_owned()));
    }
    if !matches!(
        (validation.ca_certificate_refs.len(), &*validation.well_known),
        (0, "System") | (1..=MAX_CAS, "")
    ) {
        return Err((
            "Invalid",
            format!("give up to {MAX_CAS} caCertificateRefs, or wellKnownCACertificates: System"),
        ));
    }
    for reference in &validation.ca_certificate_refs {
        let key = Key::new(namespace, &*reference.name);
        let referent = if reference.is("", "ConfigMap") {
            Referent::ConfigMap(key)
        } else if reference.is("", "Secret") {
            Referent::Secret(key)
        } else {
            return Err(("InvalidKind", format!("{} is neither a ConfigMap nor a Secret", reference.name)));
        };
        let content = cache.references.get(cluster, namespace, referent.clone(), &["ca.crt"]);
        let pem =
            content.and_then(|content| content.get("ca.crt").map_err(|error| format!("{referent}: {error}")));
        ca.extend_from_slice(pem.map_err(|error| ("InvalidCACertificateRef", error))?);
        if ca.len() > MAX_DATA_BYTES {
            return Err((
                "InvalidCACertificateRef",
                format!("the CAs have more than {MAX_DATA_BYTES} bytes"),
            ));
        }
        ca.push(b'\n');
    }
    let settings = TlsSettings { ca: Some(ca), identity: None };
    cache
        .tls_clients
        .get(namespace, settings, Some(validation.hostname.to_string()))
        .map_err(|error| ("InvalidCACertificateRef", error))
}
