//! What ties an object to others, what its translation reads, and what it contributes to the table as a whole.
//!
//! Whatever makes one object's result depend on another object must be a [`Dependency`], or a partial build misses it.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use annotations::values::split_url;
use client::Key;

use super::{CONTROLLER, Classes, ObjectId, Ports, nginx};
use crate::routes::cluster::{Cluster, GatewayApiKind};
use crate::routes::objects::Text;
use crate::routes::objects::gateway::{Gateway, Listener, Route};
use crate::routes::objects::ingress::{Ingress, Tls};
use crate::routes::objects::referenced::Referent;
use crate::table::Host;

/// The most Ingresses of one namespace and wildcard that are searched for an older one with the same certificates.
const MAX_COMPARED_INGRESSES: usize = 16;

/// The objects that have each dependency.
pub(super) type Dependents = BTreeMap<Dependency, BTreeSet<Arc<ObjectId>>>;

/// The dependencies that a build has recorded for each object.
pub(super) type Trace = HashMap<ObjectId, Vec<Dependency>>;

/// Stands for the flags, which may name a Secret. No object has an empty name.
pub(super) const FLAGS: ObjectId = (Key { namespace: String::new(), name: String::new() }, None);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Dependency {
    /// The object is in a group, whose members affect each other.
    Member(Group),
    /// The object's result depends on a group, and not the reverse.
    Observer(Group),
    Service(Key),
    /// A TLS Secret that is read.
    Secret(Key),
    /// A referent as such, or a key of its data.
    Referent(Referent, Option<&'static str>),
    /// The ReferenceGrants of a namespace.
    Grants(String),
    /// The Ingresses, routes and Services of a namespace, which decide what it guards.
    Guards(String),
    /// All Gateways, since one that validates clients guards its routes' backends.
    Gateways,
    /// An entry of [`Report::certificates`](super::Report::certificates).
    Certificate(Key),
    /// A namespace and a host of [`Report::holdings`](super::Report::holdings).
    Holding(String, String),
    /// The route counts as attached to a Gateway's listener, which is given by its position.
    Attachment(Key, usize),
    /// The route makes its namespace a user of a Gateway.
    User(Key, Text),
    /// The route makes a Gateway, the second key, an ancestor of a Service's BackendTLSPolicies.
    Ancestor(Key, Key),
    /// The Ingress's default backend is the one for all hosts.
    DefaultBackend,
    /// Must be the last variant, so that a range finds all.
    Fact(Fact),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Group {
    /// The objects that may affect any host: by a Gateway API wildcard, a rule without a host, a default backend or a port.
    Wide,
    /// The objects that name an exact host or an Ingress's wildcard, as its [`Host::pattern`].
    Host(Text),
    /// A GatewayClass, Gateway or ListenerSet.
    Parent(Key),
    /// The BackendTLSPolicies of a Service.
    Backend(Key),
}

/// What holds for the whole table as soon as one object causes it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fact {
    /// An Ingress is served. Must be the first variant.
    Ingress,
    NginxDefaults,
    /// HTTP and HTTPS have different routes.
    Redirect,
    Passthrough,
    Certificate,
    /// A certificate is for a wildcard or for any host.
    WideCertificate,
    NeedsDefaultCertificate,
    GatewayPort(u16),
    /// A host under this wildcard belongs to another namespace than the wildcard.
    SplitWildcard(Host),
}

impl Group {
    /// The group of a host as an Ingress writes it, or of a [`Host::pattern`].
    pub(super) fn of_host(name: &str) -> Self {
        match Host::ingress(name) {
            Host::Exact(name) => Self::Host(name.into()),
            Host::OneLabel(parent) if !parent.contains('*') => Self::Host(format!("*.{parent}").into()),
            _ => Self::Wide,
        }
    }
}

/// The groups that an object is a member or an observer of, by its spec. Too many cost time, but change no result.
pub(super) fn groups(
    cluster: &Cluster,
    ports: &Ports,
    recorded: &Dependents,
    id: &ObjectId,
) -> Vec<Dependency> {
    let (key, kind) = id;
    let own = || Dependency::Member(Group::Parent(key.clone()));
    let groups = match kind {
        None if *id == FLAGS => Some(vec![Dependency::Member(Group::Wide)]),
        None => cluster.ingresses.get(key).map(|object| of_ingress(cluster, recorded, key, &object.body)),
        Some(GatewayApiKind::GatewayClass) => cluster.gateway_classes.get(key).map(|_| vec![own()]),
        Some(GatewayApiKind::Gateway) => cluster.gateways.get(key).map(|object| {
            let class = Group::Parent(Key::new("", &*object.body.spec.gateway_class_name));
            let listeners = own_listeners(cluster, &object.body.spec).iter();
            let groups = listeners.flat_map(|listener| of_listener(ports, listener));
            groups.chain([own(), Dependency::Observer(class)]).collect()
        }),
        Some(GatewayApiKind::ListenerSet) => cluster.listener_sets.get(key).map(|object| {
            vec![own(), Dependency::Observer(Group::Parent(object.body.spec.parent_ref.key(&key.namespace)))]
        }),
        Some(GatewayApiKind::BackendTlsPolicy) => {
            cluster.tls_policies.as_ref().and_then(|store| store.get(key)).map(|object| {
                let targets = object.body.spec.target_refs.iter();
                let services = targets.map(|target| Key::new(&*key.namespace, &*target.name));
                services.map(Group::Backend).map(Dependency::Member).collect()
            })
        }
        Some(kind) => cluster.route(*kind, key).map(|object| of_route(cluster, key, &object.body.spec)),
    };
    groups.unwrap_or_default()
}

fn of_ingress(cluster: &Cluster, recorded: &Dependents, key: &Key, ingress: &Ingress) -> Vec<Dependency> {
    let Ingress { metadata, spec } = ingress;
    if Classes::of(cluster).select(ingress).is_none() {
        return Vec::new();
    }

    let rule_hosts = spec.rules.iter().map(|rule| &*rule.host);
    let hosts = rule_hosts.clone().chain(nginx::aliases(metadata));
    let mut groups = Vec::from_iter(hosts.flat_map(of_ingress_host));
    if annotations::get(metadata, "from-to-www-redirect").is_some() {
        for twin in rule_hosts.filter_map(nginx::www_twin) {
            groups.extend(of_ingress_host(&twin));
        }
    }

    for tls in &spec.tls {
        for host in &tls.hosts {
            match host.starts_with("*.") && repeats_older(cluster, recorded, (key, ingress), tls, host) {
                true => groups.push(Dependency::Observer(Group::of_host(host))),
                false => groups.extend(of_ingress_host(host)),
            }
        }
    }

    // Once an older Ingress has the default backend for all hosts, this one's is only for its own hosts.
    let mut holders = recorded.get(&Dependency::DefaultBackend).into_iter().flatten();
    let may_set_default = spec.default_backend.is_some()
        && (annotations::is_canary(metadata) || !holders.any(|holder| is_older(cluster, &holder.0, key)));
    if spec.rules.is_empty() || may_set_default {
        groups.push(Dependency::Member(Group::Wide));
    }

    let sign_in = annotations::get(metadata, "auth-url").and_then(|url| split_url(url).ok());
    groups.extend(sign_in.map(|(_, authority, _)| Dependency::Observer(Group::of_host(authority))));
    groups
}

/// Whether an older Ingress of the same namespace and class names this wildcard with the same Secret. The entry `tls`
/// then decides neither the wildcard's owner nor its certificate. `recorded` only suggests where to look.
fn repeats_older(
    cluster: &Cluster,
    recorded: &Dependents,
    (key, ingress): (&Key, &Ingress),
    tls: &Tls,
    wildcard: &Text,
) -> bool {
    let Some(members) = recorded.get(&Dependency::Member(Group::of_host(wildcard))) else { return false };
    let members = members.range::<ObjectId, _>((Key::new(&*key.namespace, ""), None)..).map(|id| &id.0);
    let local = members.take_while(|other| other.namespace == key.namespace).take(MAX_COMPARED_INGRESSES);
    let older = local.filter(|other| is_older(cluster, other, key));

    let is_same = |other: &Tls| other.secret_name == tls.secret_name && other.hosts.contains(wildcard);
    older.filter_map(|other| cluster.ingresses.get(other)).any(|other| {
        other.body.class_name() == ingress.class_name()
            && !annotations::is_canary(&other.body.metadata)
            && other.body.spec.tls.iter().any(is_same)
    })
}

/// Whether both Ingresses exist, and `one` goes first in a conflict.
fn is_older(cluster: &Cluster, one: &Key, other: &Key) -> bool {
    let [one, other] = [one, other].map(|key| Some((&cluster.ingresses.get(key)?.created, key)));
    one.is_some() && one < other
}

fn of_ingress_host(name: &str) -> impl Iterator<Item = Dependency> + use<> {
    [Dependency::Member(Group::of_host(name))].into_iter().chain(covering_wildcard(name))
}

fn of_gateway_host(name: &str) -> impl Iterator<Item = Dependency> + use<> {
    let group = if name.starts_with("*.") { Group::Wide } else { Group::of_host(name) };
    [Dependency::Member(group)].into_iter().chain(covering_wildcard(name))
}

/// An Ingress's wildcard may decide the owner, the certificate and the redirects of each host that it matches.
fn covering_wildcard(name: &str) -> Option<Dependency> {
    name.split_once('.').map(|(_, parent)| Dependency::Observer(Group::of_host(&format!("*.{parent}"))))
}

/// The listeners of a Gateway that is of this controller's classes.
fn own_listeners<'a>(cluster: &Cluster, gateway: &'a Gateway) -> &'a [Listener] {
    let class = cluster.gateway_classes.get(&Key::new("", &*gateway.gateway_class_name));
    let is_own = class.is_some_and(|class| &*class.body.spec.controller_name == CONTROLLER);
    if is_own { &gateway.listeners } else { &[] }
}

/// On a port whose protocol a flag sets, listeners conflict only by their hostnames.
fn of_listener(ports: &Ports, listener: &Listener) -> impl Iterator<Item = Dependency> {
    let is_fixed = ports.dedicated.is_none() && [ports.http, ports.https].contains(&listener.port);
    of_gateway_host(&listener.hostname).chain((!is_fixed).then_some(Dependency::Member(Group::Wide)))
}

fn of_route(cluster: &Cluster, key: &Key, route: &Route) -> Vec<Dependency> {
    let mut parents = Vec::from_iter(route.parent_refs.iter().map(|parent| parent.key(&key.namespace)));
    parents.sort_unstable();
    parents.dedup();
    let gateways = parents.iter().filter_map(|parent| cluster.gateways.get(parent));
    let mut listeners = gateways.flat_map(|gateway| own_listeners(cluster, &gateway.body.spec)).peekable();

    let mut groups = Vec::new();
    if listeners.peek().is_some() {
        groups.extend(route.hostnames.iter().flat_map(|name| of_gateway_host(name)));
    }
    // Such a route gets its listeners' hostnames.
    let wide = Dependency::Member(Group::Wide);
    if groups.is_empty() || groups.contains(&wide) {
        let is_selected = |listener: &&Listener| {
            let mut sections = route.parent_refs.iter().map(|parent| parent.section_name.as_ref());
            sections.any(|section| section.is_none_or(|name| *name == listener.name))
        };
        let inherited =
            listeners.filter(is_selected).flat_map(|listener| of_gateway_host(&listener.hostname));
        groups.retain(|group| *group != wide);
        groups.extend(inherited);
    }

    for rule in &route.rules {
        let mirrors = rule.filters.iter().flat_map(|filter| &filter.request_mirror);
        let backends = rule.backend_refs.iter().map(|backend| &backend.to);
        let services = backends.chain(mirrors.map(|mirror| &mirror.backend_ref));
        groups.extend(
            services.map(|service| Dependency::Observer(Group::Backend(service.key(&key.namespace)))),
        );
    }

    groups.extend(parents.into_iter().map(|parent| Dependency::Observer(Group::Parent(parent))));
    groups
}
