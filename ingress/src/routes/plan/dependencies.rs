//! What ties an object to others, what its translation reads, and what it contributes to the table as a whole.
//!
//! Whatever makes one object's result depend on another object must be a [`Dependency`], or a partial build misses it.

use std::collections::HashMap;

use annotations::values::split_url;
use client::Key;

use super::{CONTROLLER, Classes, ObjectId, Ports, nginx};
use crate::routes::cluster::{Cluster, GatewayApiKind};
use crate::routes::objects::Text;
use crate::routes::objects::gateway::{Gateway, Listener, Route};
use crate::routes::objects::ingress::Ingress;
use crate::routes::objects::referenced::Referent;
use crate::table::Host;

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
    /// Must be the last variant, so that a range finds all.
    Fact(Fact),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Group {
    /// The objects that may affect any host: by a wildcard, a rule without a host, a default backend or a port.
    Wide,
    /// The objects that name an exact host, which is in lower case.
    Host(Text),
    /// A Gateway or ListenerSet.
    Parent(Key),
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
    NeedsDefaultCertificate,
    GatewayPort(u16),
    /// A host under this wildcard belongs to another namespace than the wildcard.
    SplitWildcard(Host),
}

impl Group {
    pub(super) fn of_host(name: &str) -> Self {
        match Host::ingress(name) {
            Host::Exact(name) => Self::Host(name.into()),
            _ => Self::Wide,
        }
    }
}

/// The groups that an object is a member or an observer of, by its spec. Too many cost time, but change no result.
pub(super) fn groups(cluster: &Cluster, ports: &Ports, id: &ObjectId) -> Vec<Dependency> {
    let (key, kind) = id;
    let own = || Dependency::Member(Group::Parent(key.clone()));
    let groups = match kind {
        None if *id == FLAGS => Some(vec![Dependency::Member(Group::Wide)]),
        None => cluster.ingresses.get(key).map(|object| of_ingress(cluster, &object.body)),
        Some(GatewayApiKind::Gateway) => cluster.gateways.get(key).map(|object| {
            let listeners = own_listeners(cluster, &object.body.spec).iter();
            let groups = listeners.flat_map(|listener| of_listener(ports, listener));
            groups.map(Dependency::Member).chain([own()]).collect()
        }),
        Some(GatewayApiKind::ListenerSet) => cluster.listener_sets.get(key).map(|object| {
            vec![own(), Dependency::Observer(Group::Parent(object.body.spec.parent_ref.key(&key.namespace)))]
        }),
        Some(kind) => cluster.route(*kind, key).map(|object| of_route(cluster, key, &object.body.spec)),
    };
    groups.unwrap_or_default()
}

fn of_ingress(cluster: &Cluster, ingress: &Ingress) -> Vec<Dependency> {
    let Ingress { metadata, spec } = ingress;
    if Classes::of(cluster).select(ingress).is_none() {
        return Vec::new();
    }

    let rule_hosts = spec.rules.iter().map(|rule| &*rule.host);
    let tls_hosts = spec.tls.iter().flat_map(|tls| &tls.hosts).map(|host| &**host);
    let hosts = rule_hosts.clone().chain(tls_hosts).chain(nginx::aliases(metadata));
    let mut groups = Vec::from_iter(hosts.map(Group::of_host));
    if annotations::get(metadata, "from-to-www-redirect").is_some() {
        groups.extend(rule_hosts.filter_map(nginx::www_twin).map(|twin| Group::of_host(&twin)));
    }
    if spec.rules.is_empty() || spec.default_backend.is_some() {
        groups.push(Group::Wide);
    }

    let sign_in = annotations::get(metadata, "auth-url").and_then(|url| split_url(url).ok());
    let sign_in = sign_in.map(|(_, authority, _)| Dependency::Observer(Group::of_host(authority)));
    groups.into_iter().map(Dependency::Member).chain(sign_in).collect()
}

/// The listeners of a Gateway that is of this controller's classes.
fn own_listeners<'a>(cluster: &Cluster, gateway: &'a Gateway) -> &'a [Listener] {
    let class = cluster.gateway_classes.get(&Key::new("", &*gateway.gateway_class_name));
    let is_own = class.is_some_and(|class| &*class.body.spec.controller_name == CONTROLLER);
    if is_own { &gateway.listeners } else { &[] }
}

/// On a port whose protocol a flag sets, listeners conflict only by their hostnames.
fn of_listener(ports: &Ports, listener: &Listener) -> impl Iterator<Item = Group> {
    let is_fixed = ports.dedicated.is_none() && [ports.http, ports.https].contains(&listener.port);
    [Group::of_host(&listener.hostname)].into_iter().chain((!is_fixed).then_some(Group::Wide))
}

fn of_route(cluster: &Cluster, key: &Key, route: &Route) -> Vec<Dependency> {
    let mut parents = Vec::from_iter(route.parent_refs.iter().map(|parent| parent.key(&key.namespace)));
    parents.sort_unstable();
    parents.dedup();
    let gateways = parents.iter().filter_map(|parent| cluster.gateways.get(parent));
    let mut listeners = gateways.flat_map(|gateway| own_listeners(cluster, &gateway.body.spec)).peekable();

    let mut groups = Vec::new();
    if listeners.peek().is_some() {
        groups.extend(route.hostnames.iter().map(|name| Group::of_host(name)));
    }
    // Such a route gets its listeners' hostnames.
    if groups.is_empty() || groups.contains(&Group::Wide) {
        let is_selected = |listener: &&Listener| {
            let mut sections = route.parent_refs.iter().map(|parent| parent.section_name.as_ref());
            sections.any(|section| section.is_none_or(|name| *name == listener.name))
        };
        let inherited = listeners.filter(is_selected).map(|listener| Group::of_host(&listener.hostname));
        groups.retain(|group| *group != Group::Wide);
        groups.extend(inherited);
    }

    let parents = parents.into_iter().map(|parent| Dependency::Observer(Group::Parent(parent)));
    groups.into_iter().map(Dependency::Member).chain(parents).collect()
}
