//! Decides whether a Gateway's listener is served.

use client::Key;

use super::{Condition, ListenerReport, Problem, permit};
use crate::routes::cluster::{Cluster, Custom};
use crate::routes::objects::gateway::{GROUP, Gateway, Listener, Reference};
use crate::routes::plan::{Ports, backends};
use crate::table::Certificate;

const ROUTE_KINDS: [Custom; 2] = [Custom::HttpRoute, Custom::GrpcRoute];

/// A listener with its verdict.
pub(super) struct Accepted<'a> {
    pub gateway: &'a Key,
    pub spec: &'a Listener,
    pub certificates: Vec<Certificate>,
    /// Whether younger listeners conflict with it. It does not depend on Secrets, which come and go.
    pub holds_port: bool,
    pub report: ListenerReport,
}

impl<'a> Accepted<'a> {
    /// `older` are the listeners of older Gateways.
    pub(super) fn new(
        cluster: &Cluster,
        ports: &Ports,
        (key, gateway): (&'a Key, &Gateway),
        spec: &'a Listener,
        older: &[Self],
    ) -> Self {
        let unsupported = unsupported(ports, spec);
        let conflict = if unsupported.is_none() { conflict(ports, gateway, spec, older) } else { None };
        let (kinds, invalid_kinds) = kinds(spec);
        let (certificates, invalid_certificate) = match certificates(cluster, key, spec) {
            Ok(certificates) => (certificates, None),
            Err(problem) => (Vec::new(), Some(problem)),
        };
        let holds_port = unsupported.is_none() && conflict.is_none();
        let is_served = holds_port && invalid_certificate.is_none() && !kinds.is_empty();
        let (reason, message) = conflict.clone().unwrap_or(("NoConflicts", String::new()));
        let conflicted = Condition { kind: "Conflicted", holds: conflict.is_some(), reason, message };
        let conditions = [
            Condition::unless("Accepted", unsupported.or(conflict)),
            conflicted,
            Condition::unless("ResolvedRefs", invalid_certificate.or(invalid_kinds)),
        ];
        let (name, port) = (spec.name.clone(), spec.port);
        let report = ListenerReport { name, port, kinds, attached_routes: 0, conditions, is_served };
        Self { gateway: key, spec, certificates, holds_port, report }
    }
}

fn is_http(listener: &Listener) -> bool {
    matches!(&*listener.protocol, "HTTP" | "HTTPS")
}

fn unsupported(ports: &Ports, listener: &Listener) -> Option<Problem> {
    let (port, tls) = (listener.port, &listener.tls);
    let is_open =
        port == ports.http || port == ports.https || ports.gateway.iter().any(|range| range.contains(&port));
    if !is_http(listener) {
        Some(("UnsupportedProtocol", "the protocol must be HTTP or HTTPS".to_owned()))
    } else if !is_open {
        Some(("PortUnavailable", format!("port {port} is not among the --gateway-ports of windlass-ingress")))
    } else if tls.mode.as_deref().is_some_and(|mode| mode != "Terminate") {
        Some(("UnsupportedValue", "tls.mode must be Terminate".to_owned()))
    } else if !tls.options.is_empty() || tls.frontend_validation.is_some() {
        Some(("UnsupportedValue", "tls.options and tls.frontendValidation are not supported".to_owned()))
    } else {
        None
    }
}

/// Within one Gateway all listeners of a conflict lose; between Gateways the older wins.
fn conflict(
    ports: &Ports,
    gateway: &Gateway,
    listener: &Listener,
    older: &[Accepted<'_>],
) -> Option<Problem> {
    let port = listener.port;
    let fixed = [(ports.http, "HTTP"), (ports.https, "HTTPS")].into_iter().find(|(own, _)| *own == port);
    if let Some((_, protocol)) = fixed.filter(|(_, protocol)| **protocol != *listener.protocol) {
        return Some(("ProtocolConflict", format!("port {port} is for {protocol}")));
    }
    let siblings = gateway.listeners.iter().filter(|one| one.name != listener.name && is_http(one));
    let older = older.iter().filter(|one| one.holds_port).map(|one| (Some(one.gateway), one.spec));
    siblings.map(|one| (None, one)).chain(older).filter(|(_, other)| other.port == port).find_map(
        |(owner, other)| {
            let (reason, what) =
                match (other.protocol == listener.protocol, other.hostname == listener.hostname) {
                    (false, _) if fixed.is_none() => ("ProtocolConflict", "another protocol"),
                    (true, true) => ("HostnameConflict", "the same hostname"),
                    _ => return None,
                };
            let owner =
                owner.map_or_else(|| "this Gateway".to_owned(), |key| format!("the older Gateway {key}"));
            Some((reason, format!("the listener {} of {owner} has {what} on port {port}", other.name)))
        },
    )
}

fn kinds(listener: &Listener) -> (Vec<Custom>, Option<Problem>) {
    let wanted = &listener.allowed_routes.kinds;
    let supported = if is_http(listener) { &ROUTE_KINDS[..] } else { &[] };
    let is_wanted = |kind: &Custom| wanted.is_empty() || wanted.iter().any(|one| one.is(GROUP, kind.name()));
    let is_invalid = |one: &Reference| !supported.iter().any(|kind| one.is(GROUP, kind.name()));
    let problem = wanted.iter().any(is_invalid).then(|| {
        ("InvalidRouteKinds", "only HTTPRoute and GRPCRoute are supported, on HTTP and HTTPS".to_owned())
    });
    (supported.iter().copied().filter(is_wanted).collect(), problem)
}

fn certificates(cluster: &Cluster, gateway: &Key, listener: &Listener) -> Result<Vec<Certificate>, Problem> {
    let invalid = |message: String| ("InvalidCertificateRef", message);
    if &*listener.protocol != "HTTPS" {
        return Ok(Vec::new());
    }
    if listener.tls.certificate_refs.is_empty() {
        return Err(invalid("an HTTPS listener needs tls.certificateRefs".to_owned()));
    }
    let resolve = |reference: &Reference| {
        if !reference.is("", "Secret") {
            return Err(invalid(format!("{} is not a Secret", reference.name)));
        }
        let key = reference.key(&gateway.namespace);
        permit(cluster, Custom::Gateway, &gateway.namespace, "Secret", &key)?;
        backends::certificate(cluster, key).map_err(|error| invalid(error.to_string()))
    };
    listener.tls.certificate_refs.iter().map(resolve).collect()
}
