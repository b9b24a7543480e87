//! Finds the rule for a request: by host, then path, then the other conditions.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use http::request::Parts;

use super::client_auth::Demand;
use super::hosts::{Host, HostOwners, Hosts};
use super::locations::Locations;
use super::matching::{Conditions, Match, Path, PathStart, Pattern};
use super::path;
use super::policy::Handler;
use super::published_ports::PublishedPorts;
use super::rule::Rule;

/// The routes of a port.
///
/// Precedence is Gateway API's, which includes Ingress's: the most specific host that has a matching rule,
/// the path (see [`Path`]), a method, the most headers, the most query parameters, the first added.
/// A lookup hashes once for each label and path segment; only a host's regular expressions, and matches
/// of one path, are tried one by one.
#[derive(Clone, Debug, Default)]
pub struct Routes {
    hosts: Hosts<Paths>,
    default: Option<Handler>,
    has_passthrough: bool,
    has_isolated: bool,
    has_demands: bool,
    /// A host that belongs to a namespace is served by that namespace's rules alone.
    owners: Arc<HostOwners>,
    /// The port that clients connect to, if a Service maps it to the bound one.
    pub(crate) public_port: Option<u16>,
    pub(crate) published_ports: PublishedPorts,
    /// Whether a request without a route is rejected as by ingress-nginx.
    pub(crate) has_nginx_defaults: bool,
    /// The host and the response of each ACME challenge, by path. In `hosts`, one would hide a wildcard's rules from
    /// the lookups that take only the most specific host.
    pub(crate) challenges: HashMap<String, (String, Handler)>,
}

/// A [`Match`] that many hosts and ports can share without a copy.
#[derive(Debug)]
pub(crate) struct PreparedMatch {
    kind: Kind,
    /// The key in `Paths::literal`, unless there is a pattern.
    key: Arc<str>,
    pattern: Option<Arc<Pattern>>,
    conditions: Option<Arc<Conditions>>,
}

impl From<Match> for PreparedMatch {
    fn from(Match { path, method, headers, query }: Match) -> Self {
        let conditions = Conditions { method, headers, query };
        let conditions = (conditions.rank() != (false, 0, 0)).then(|| Arc::new(conditions));
        let normal = |text: &str| path::normalize(text).map_or_else(|| text.to_owned(), Cow::into_owned);
        let (kind, key, pattern) = match path {
            Path::Exact(text) => (Kind::Exact, normal(&text), None),
            Path::Prefix(text) => (Kind::Prefix, normal(&text).trim_end_matches('/').to_owned(), None),
            Path::GrpcMethod(name) => (Kind::GrpcMethod, name, None),
            Path::Regex(pattern) => (Kind::Regex, String::new(), Some(Arc::new(pattern))),
        };
        Self { kind, key: key.into(), pattern, conditions }
    }
}

/// The result of a lookup.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RouteMatch<'a> {
    pub(crate) handler: &'a Handler,
    /// Bytes of the path that were matched.
    pub(crate) matched: usize,
    /// Whether the rule names those bytes itself.
    pub(crate) is_literal: bool,
}

/// The length of a path's text, that text, and the order of insertion: ingress-nginx's order of locations.
type Rank = (Reverse<usize>, Reverse<Arc<str>>, usize);

#[derive(Clone, Debug, Default)]
struct Paths {
    /// Exact paths, prefixes without a trailing slash, and gRPC methods.
    literal: HashMap<Arc<str>, Vec<Entry>>,
    patterns: Vec<(Arc<Pattern>, Entry)>,
    ranked: BTreeMap<Rank, (PathStart, Handler)>,
    /// The distinct lengths of the keys of `literal`, sorted. A request hashes only its prefixes of these lengths.
    lengths: Vec<usize>,
    is_isolated: bool,
    /// Takes the requests that match no path, in place of a wider host.
    unmatched: Option<Handler>,
    /// Takes the host's connections before TLS or HTTP is spoken.
    passthrough: Option<Handler>,
    /// By namespace, if the host has ingress-nginx's annotations.
    locations: BTreeMap<Box<str>, Arc<Locations>>,
    /// The checks of client certificates. Those that cover the host come first.
    demands: Vec<Demand>,
}

#[derive(Clone, Debug)]
struct Entry {
    kind: Kind,
    conditions: Option<Arc<Conditions>>,
    handler: Handler,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Exact,
    Regex,
    Prefix,
    GrpcMethod,
}

impl Routes {
    /// Adds a route. Of equally specific ones the first added wins, so add the oldest objects first.
    pub fn add(&mut self, host: &Host, matching: Match, rule: Arc<Rule>) {
        self.add_prepared(host, &matching.into(), rule.into());
    }

    /// Adds a pattern that competes with prefixes by the length of its `text`, as in ingress-nginx.
    pub(crate) fn add_ranked(&mut self, host: &Host, text: Arc<str>, pattern: PathStart, handler: Handler) {
        let ranked = &mut self.hosts.entry(host).ranked;
        ranked.insert((Reverse(text.len()), Reverse(text), ranked.len()), (pattern, handler));
    }

    pub(crate) fn add_prepared(&mut self, host: &Host, matching: &PreparedMatch, handler: Handler) {
        let entry = Entry { kind: matching.kind, conditions: matching.conditions.clone(), handler };
        let (paths, rank) = (self.hosts.entry(host), entry.rank());
        if let Some(pattern) = &matching.pattern {
            let at = paths.patterns.partition_point(|(_, entry)| entry.rank() >= rank);
            return paths.patterns.insert(at, (pattern.clone(), entry));
        }
        if let Err(at) = paths.lengths.binary_search(&matching.key.len()) {
            paths.lengths.insert(at, matching.key.len());
        }
        let entries = paths.literal.entry(matching.key.clone()).or_insert_with(|| Vec::with_capacity(1));
        entries.insert(entries.partition_point(|entry| entry.rank() >= rank), entry);
    }

    /// Sets the rule for the paths of `host` that no other rule has, unless an earlier call did.
    pub(crate) fn add_unmatched(&mut self, host: &Host, handler: Handler) {
        self.hosts.entry(host).unmatched.get_or_insert(handler);
    }

    pub(crate) fn set_locations(&mut self, host: &Host, namespace: &str, locations: Arc<Locations>) {
        self.hosts.entry(host).locations.insert(namespace.into(), locations);
    }

    /// Records that rules of `host` check client certificates.
    pub(crate) fn add_demand(&mut self, host: &Host, demand: Demand) {
        let demands = &mut self.hosts.entry(host).demands;
        if !demands.iter().any(|known| Arc::ptr_eq(&known.check, &demand.check)) {
            demands.insert(if demand.covers_host { 0 } else { demands.len() }, demand);
        }
        self.has_demands = true;
    }

    /// The demands for a name, first those that cover it. Only the most specific host counts, so that a wildcard makes
    /// no other site ask for a certificate.
    pub(crate) fn demands(&self, name: &str) -> impl Iterator<Item = &Demand> + Clone + use<'_> {
        let paths = self.has_demands.then(|| self.hosts.matching(name).next()).flatten();
        let owner = paths.and_then(|_| self.owners.of_name(name));
        let all = paths.map_or(&[][..], |paths| &paths.demands);
        all.iter().filter(move |demand| owner.is_none_or(|owner| demand.namespaces.contains(owner)))
    }

    /// Passes the connections for `host` on unread, unless an earlier rule does. [`Host::Any`] on a plain port is TCP.
    pub(crate) fn add_passthrough(&mut self, host: &Host, handler: Handler) {
        self.hosts.entry(host).passthrough.get_or_insert(handler);
        self.has_passthrough = true;
    }

    /// Whether exactly this host has rules for requests.
    pub(crate) fn has_paths(&mut self, host: &Host) -> bool {
        let paths = self.hosts.entry(host);
        !(paths.literal.is_empty() && paths.patterns.is_empty() && paths.ranked.is_empty())
    }

    /// Whether a rule names `host`, or a wildcard for it.
    pub(crate) fn has_host(&self, host: &str) -> bool {
        self.hosts.covers(host)
    }

    pub(crate) fn has_passthrough(&self) -> bool {
        self.has_passthrough
    }

    /// The rule for a connection with this server name, if its most specific host is passed through.
    pub(crate) fn passthrough(&self, name: &str) -> Option<&Arc<Rule>> {
        let handler = self.hosts.matching(name).next()?.passthrough.as_ref()?;
        let is_checked = self.demands(name).any(|demand| demand.covers_host);
        (!is_checked && may_serve(handler, self.owners.of_name(name))).then_some(&handler.rule)
    }

    pub(crate) fn set_owners(&mut self, owners: Arc<HostOwners>) {
        self.owners = owners;
    }

    /// See [`Table::spliced`](super::Table::spliced).
    pub(super) fn spliced(&self, base: &Self, names: &[&str]) -> Self {
        let mut routes = self.clone();
        routes.hosts.splice(&base.hosts, names);
        routes.owners = Arc::new(self.owners.spliced(&base.owners, names));

        // These only save lookups, so they may outlast their hosts.
        routes.has_passthrough |= base.has_passthrough;
        routes.has_isolated |= base.has_isolated;
        routes.has_demands |= base.has_demands;
        routes
    }

    /// Makes `host` a Gateway listener's hostname: its requests never reach routes of less specific hosts
    /// or the default, and get 421 on a TLS connection that was opened for another listener.
    pub fn isolate(&mut self, host: &Host) {
        self.hosts.entry(host).is_isolated = true;
        self.has_isolated = true;
    }

    /// Sets the rule for requests that match nothing; without one they get 404.
    pub fn set_default(&mut self, rule: Arc<Rule>) {
        self.set_default_handler(rule.into());
    }

    pub(crate) fn set_default_handler(&mut self, handler: Handler) {
        self.default = Some(handler);
    }

    /// Whether nothing was added.
    pub fn is_empty(&self) -> bool {
        self.hosts.is_empty() && self.default.is_none()
    }

    /// The rule that serves `request` for this host (in lower case) and normalised path.
    pub fn rule(&self, host: &str, path: &str, request: &Parts) -> Option<&Arc<Rule>> {
        self.find(host, path, request, |_| {}).map(|found| &found.handler.rule)
    }

    /// Finds the rule, and the locations that restrict its requests. These are from the rule's own namespace, and may
    /// be those of a narrower host, which nginx would not have left.
    pub(crate) fn find_with_locations(
        &self,
        host: &str,
        path: &str,
        request: &Parts,
    ) -> Option<(RouteMatch<'_>, Option<&Arc<Locations>>)> {
        let mut annotated = Vec::new();
        let found = self.find(host, path, request, |paths| {
            if !paths.locations.is_empty() {
                annotated.push(&paths.locations);
            }
        })?;

        let source = &found.handler.rule.source;
        let locations = annotated
            .into_iter()
            .filter_map(|lists| lists.get(&*source.namespace).filter(|_| source.kind == "Ingress"))
            .reduce(|narrow, wide| if narrow.find(&path::decoded(path)).is_some() { narrow } else { wide });
        Some((found, locations))
    }

    /// `visit` gets each host that is searched.
    fn find<'a>(
        &'a self,
        host: &str,
        path: &str,
        request: &Parts,
        mut visit: impl FnMut(&'a Paths),
    ) -> Option<RouteMatch<'a>> {
        let owner = self.owners.of_name(host);
        if let Some((name, handler)) = self.challenges.get(path)
            && name == host
            && may_serve(handler, owner)
        {
            return Some(RouteMatch { handler, matched: path.len(), is_literal: true });
        }

        for paths in self.hosts.matching(host) {
            visit(paths);
            let found = paths.find(path, request, owner);
            if found.is_some() || paths.is_isolated {
                return found;
            }
        }
        let handler = self.default.as_ref().filter(|handler| may_serve(handler, owner))?;
        Some(RouteMatch { handler, matched: 0, is_literal: true })
    }

    /// Finds a rule of `namespace` for the most specific host, whatever other namespaces have added to that host.
    pub(crate) fn find_in(&self, namespace: &str, host: &str, request: &Parts) -> Option<RouteMatch<'_>> {
        let paths = self.hosts.matching(host).next()?;
        // A backend must not be able to take the path for another rule's.
        let path = request.uri.path();
        let is_plain = path::normalize(path)? == path
            && path::lenient_interpretation(path) == path::PathInterpretation::Same;
        let found = paths.find(path, request, Some(namespace)).filter(|_| is_plain);
        found.filter(|_| self.owners.of_name(host).is_none_or(|owner| owner == namespace))
    }

    /// Whether the request matches a rule of its most specific host, and not only a wider host's or the default.
    pub(crate) fn names(&self, host: &str, path: &str, request: &Parts) -> bool {
        let paths = self.hosts.matching(host).next();
        paths.is_some_and(|paths| paths.find(path, request, self.owners.of_name(host)).is_some())
    }

    /// Every rule, some more than once.
    pub(crate) fn rules(&self) -> impl Iterator<Item = &Arc<Rule>> {
        let entries = self.hosts.values().flat_map(|paths| {
            paths.literal.values().flatten().chain(paths.patterns.iter().map(|(_, entry)| entry))
        });
        let ranked = self.hosts.values().flat_map(|paths| paths.ranked.values().map(|(_, handler)| handler));
        entries.map(|entry| &entry.handler).chain(ranked).chain(&self.default).map(|handler| &handler.rule)
    }

    /// Whether `host` belongs to a Gateway listener other than that of the TLS server name.
    pub(crate) fn is_misdirected(&self, server_name: &str, host: &str) -> bool {
        let listener =
            |name| self.hosts.matching(name).find(|paths| paths.is_isolated).map(std::ptr::from_ref);
        self.has_isolated
            && server_name != host
            && listener(host).is_some_and(|own| Some(own) != listener(server_name))
    }
}

impl Paths {
    fn find(&self, path: &str, request: &Parts, owner: Option<&str>) -> Option<RouteMatch<'_>> {
        let literal = |kind: Kind, key: &str, matched: usize| {
            self.lengths.binary_search(&key.len()).ok()?;
            let entries = self.literal.get(key)?;
            let entry = entries.iter().find(|entry| {
                entry.kind == kind && may_serve(&entry.handler, owner) && entry.accepts(request)
            })?;
            Some(RouteMatch { handler: &entry.handler, matched, is_literal: kind != Kind::GrpcMethod })
        };
        let pattern = || {
            let (_, entry) = self.patterns.iter().find(|(pattern, entry)| {
                may_serve(&entry.handler, owner) && pattern.matches(path.as_bytes()) && entry.accepts(request)
            })?;
            Some(RouteMatch { handler: &entry.handler, matched: path.len(), is_literal: false })
        };
        let prefix = || {
            let ends = std::iter::once(path.len()).chain(path.rmatch_indices('/').map(|(at, _)| at));
            let prefix = ends.filter(|&end| end > 0).find_map(|end| literal(Kind::Prefix, &path[..end], end));
            let mut longer = self
                .ranked
                .iter()
                .take_while(|((length, ..), _)| prefix.is_none_or(|found| found.matched < length.0));
            let ranked = longer.find(|(_, (pattern, handler))| {
                may_serve(handler, owner) && pattern.matches(path.as_bytes())
            });
            ranked
                .map(|(_, (_, handler))| RouteMatch { handler, matched: path.len(), is_literal: false })
                .or(prefix)
        };
        literal(Kind::Exact, path, path.len())
            .or_else(pattern)
            .or_else(prefix)
            .or_else(|| literal(Kind::GrpcMethod, path.get(1..)?.split_once('/')?.1, path.len()))
            .or_else(|| literal(Kind::Prefix, "", 0))
            .or_else(|| {
                let handler = self.unmatched.as_ref().filter(|handler| may_serve(handler, owner))?;
                Some(RouteMatch { handler, matched: 0, is_literal: true })
            })
    }
}

fn may_serve(handler: &Handler, owner: Option<&str>) -> bool {
    match owner {
        Some(owner) => handler.rule.source.namespace == owner,
        None => handler.policy.as_ref().is_none_or(|policy| !policy.is_displaced),
    }
}

impl Entry {
    fn rank(&self) -> (bool, usize, usize) {
        self.conditions.as_ref().map(|conditions| conditions.rank()).unwrap_or_default()
    }

    fn accepts(&self, request: &Parts) -> bool {
        self.conditions.as_ref().is_none_or(|conditions| conditions.are_met(request))
    }
}

#[cfg(test)]
mod tests {
    use http::{HeaderName, Method, Request};

    use super::*;
    use crate::table::{Source, Value};

    fn rule(name: &str) -> Arc<Rule> {
        let source = Arc::new(Source { name: name.to_owned(), ..Source::default() });
        Arc::new(Rule { source, ..Rule::default() })
    }

    fn at(path: Path) -> Match {
        Match { path, ..Match::default() }
    }

    fn find<'a>(routes: &'a Routes, host: &str, request: http::request::Builder) -> &'a str {
        let (request, ()) = request.body(()).unwrap().into_parts();
        routes.rule(host, request.uri.path(), &request).map_or("none", |rule| &rule.source.name)
    }

    #[test]
    fn paths_take_precedence_by_kind_and_length() {
        let mut routes = Routes::default();
        for (path, name) in [
            (Path::Prefix("/".into()), "root"),
            (Path::GrpcMethod("Get".into()), "method"),
            (Path::Prefix("/aaa".into()), "aaa"),
            (Path::Prefix("/aaa".into()), "younger"),
            (Path::Prefix("/aaa/bbb/".into()), "bbb"),
            (Path::Regex(Pattern::new(r"/aaa/\d+|/x").unwrap()), "regex"),
            (Path::Exact("/aaa/1".into()), "exact"),
            (Path::Exact("/%7ee/".into()), "escaped"),
        ] {
            routes.add(&Host::Any, at(path), rule(name));
        }
        for (path, expected) in [
            ("/", "root"),
            ("/aaa", "aaa"),
            ("/aaa/", "aaa"),
            ("/aaab", "root"),
            ("/AAA", "root"),
            ("/aaa/bbb", "bbb"),
            ("/aaa/bbb/ccc", "bbb"),
            ("/aaa/bbbxyz", "aaa"),
            ("/aaa/1", "exact"),
            ("/aaa/1/", "aaa"),
            ("/aaa/12", "regex"),
            ("/y/x", "root"),
            ("/aaa/Get", "aaa"),
            ("/pkg.Service/Get", "method"),
            ("/~e/", "escaped"),
            ("/~e", "root"),
        ] {
            assert_eq!(find(&routes, "any", Request::get(path)), expected, "{path}");
        }
        assert!(Pattern::new("a)|(b").is_err());
        assert!(Pattern::new("(a{1000}){1000}").is_err());
    }

    #[test]
    fn method_goes_before_headers_and_headers_before_query() {
        let version = |value| vec![(HeaderName::from_static("version"), value)];
        let mut routes = Routes::default();
        for (matching, name) in [
            (Match::default(), "plain"),
            (Match { query: vec![("q".into(), Value::Exact("a b".into()))], ..Match::default() }, "query"),
            (Match { headers: version(Value::Exact("1,2".into())), ..Match::default() }, "joined"),
            (
                Match { headers: version(Value::Regex(Pattern::new(r"\d").unwrap())), ..Match::default() },
                "digit",
            ),
            (Match { method: Some(Method::POST), ..Match::default() }, "method"),
        ] {
            routes.add(&Host::Any, matching, rule(name));
        }
        for (request, expected) in [
            (Request::post("/?q=a+b").header("version", "1"), "method"),
            (Request::get("/?q=a+b").header("Version", "1"), "digit"),
            (Request::get("/").header("version", "1").header("version", "2"), "joined"),
            (Request::get("/?x&%71=a%20b").header("version", "11"), "query"),
            (Request::get("/?q=c&q=a+b"), "plain"),
        ] {
            assert_eq!(find(&routes, "any", request), expected);
        }
    }

    #[test]
    fn a_request_falls_to_wider_hosts_but_not_out_of_its_listener() {
        let mut routes = Routes::default();
        routes.set_default(rule("default"));
        routes.add(&Host::Any, at(Path::Prefix("/any".into())), rule("any"));
        routes.add(&Host::ingress("a.org"), at(Path::Prefix("/a".into())), rule("org"));
        routes.add(&Host::gateway("a.x.com"), at(Path::Prefix("/a".into())), rule("exact"));
        routes.add(&Host::gateway("*.x.com"), at(Path::Prefix("/a/b".into())), rule("wide"));
        routes.add(&Host::gateway("*.x.com"), at(Path::Prefix("/w".into())), rule("wide"));
        routes.isolate(&Host::gateway("*.x.com"));
        routes.isolate(&Host::gateway("own.x.com"));
        for (host, path, expected) in [
            ("a.org", "/a", "org"),
            ("a.org", "/any", "any"),
            ("a.org", "/b", "default"),
            ("a.x.com", "/a/b", "exact"),
            ("a.x.com", "/w", "wide"),
            ("a.x.com", "/any", "none"),
            ("own.x.com", "/w", "none"),
        ] {
            assert_eq!(find(&routes, host, Request::get(path)), expected, "{host}{path}");
        }
        assert!(routes.is_misdirected("a.x.com", "own.x.com"));
        assert!(!routes.is_misdirected("a.x.com", "b.x.com"));
        assert!(!routes.is_misdirected("a.x.com", "a.org"));
    }
}
