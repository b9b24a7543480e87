//! Translates the Ingresses of this controller's classes, the oldest first and canaries last.

mod classes;
mod client_checks;
mod context;
mod locations;
mod output;
mod paths;
mod priorities;
mod schemes;
mod servers;
mod sign_in;
mod tls;
mod traefik;
mod unmatched;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use annotations::paths::{HostPath, PathKind, RegexAnnotations, literal_start};
use annotations::values::MAX_ALIASES;
use client::Key;
use http::StatusCode;

pub(crate) use self::classes::Classes;
use self::context::{HttpsRedirect, IngressContext, PathAction};
use self::locations::{Action, LocationList};
use self::priorities::Priorities;
use self::servers::{Server, Servers};
use self::sign_in::RuleNamespaces;
use self::tls::IngressTls;
use super::backends::Transport;
use super::dependencies::{Dependency, Fact};
use super::exclusive::Claim;
use super::gateway::TlsListener;
use super::patterns::RouteCost;
use super::warnings::{Impact, Warnings};
use super::{BuildCache, Scope, nginx};
use crate::routes::cluster::Cluster;
use crate::routes::objects::Object;
use crate::routes::objects::ingress::{self as spec, Class, HttpPath, Ingress, IngressStatus, PathType};
use crate::table::{Anchoring, Backend, Handler, Host, HostOwners, PathStart, Target, Template};

/// What the Ingresses add to the table.
#[derive(Default)]
pub(super) struct Ingresses<'a> {
    pub exist: bool,
    /// Whether any has all of ingress-nginx's defaults.
    pub has_nginx_defaults: bool,
    pub tls: IngressTls<'a>,
    /// The hosts whose TLS connections go to a backend.
    pub passthrough: Vec<(&'a str, Handler)>,
    pub warnings: Warnings,
    hosts: Arc<HostOwners>,
    /// Each namespace's hosts, and whether their paths are regular expressions.
    rule_hosts: HashMap<(&'a str, &'a str), bool>,
    /// The further names of each host.
    aliases: HashMap<&'a str, Vec<&'a str>>,
    paths: Vec<PathRoute<'a>>,
    servers: Servers<'a>,
    /// The value of `--isolate-namespaces`.
    is_isolated: bool,
    priorities: Priorities<'a>,
    rule_namespaces: RuleNamespaces<'a>,
    /// The hosts with ingress-nginx's annotations. Only they have locations.
    annotated_hosts: HashSet<&'a str>,
    locations: BTreeMap<Server<'a>, LocationList<'a>>,
    /// The index in `paths` of each host and path.
    indices: HashMap<HostPath<'a>, usize>,
    /// Default backends for the hosts of their own Ingress, and redirects from a host's twin with or without `www.`.
    fallbacks: Vec<(String, PathAction)>,
    default: Option<(&'a Key, PathAction)>,
    /// The hosts whose unmatched paths do not go to a wider host.
    unmatched: Vec<(&'a str, PathAction)>,
    /// Redirects that add a trailing slash, which yield to any rule for that exact path.
    slash_redirects: Vec<PathRoute<'a>>,
}

struct PathRoute<'a> {
    at: HostPath<'a>,
    owner: &'a Key,
    /// Present if the path is matched by it.
    pattern: Option<PathStart>,
    action: PathAction,
}

/// The hosts that the served Ingresses name in their rules, as aliases and for TLS.
pub(super) fn claims<'a>(cluster: &'a Cluster, scope: &'a Scope) -> Vec<Claim<'a>> {
    let (classes, mut claims) = (Classes::of(cluster), Vec::new());
    for (key, object) in scope
        .select(None, &cluster.ingresses)
        .into_iter()
        .filter(|(key, it)| classes.select(&it.body).is_some() && !cluster.is_template(key))
    {
        let Ingress { metadata, spec } = &object.body;
        let hosts =
            spec.rules.iter().map(|rule| &rule.host).chain(spec.tls.iter().flat_map(|tls| &tls.hosts));
        let hosts = hosts.map(|host| &**host).chain(nginx::aliases(metadata));
        claims.extend(hosts.map(|name| Claim { created: &object.created, key, kind: None, name }));
    }
    claims
}

pub(super) fn translate<'a>(
    cluster: &'a Cluster,
    scope: &'a Scope,
    cache: &mut BuildCache,
    listeners: HashMap<&'a str, TlsListener<'a>>,
    hosts: Arc<HostOwners>,
    warnings: Warnings,
) -> Ingresses<'a> {
    let mut all = Ingresses { tls: IngressTls::new(listeners), hosts, warnings, ..Ingresses::default() };
    all.is_isolated = cache.settings.isolate_namespaces;
    all.priorities = Priorities::of(cluster, scope);
    all.rule_namespaces = RuleNamespaces::of(cluster, scope);

    let (classes, mut served) = (Classes::of(cluster), Vec::new());
    for (key, object) in
        scope.by_age(None, &cluster.ingresses).into_iter().filter(|(key, _)| !cluster.is_template(key))
    {
        let Some(class) = classes.select(&object.body) else {
            if let Some(message) =
                classes::unserved(cluster, &object.body).filter(|_| object.status.addresses.is_empty())
            {
                all.warn(key, "NoIngressClass", message);
            }
            continue;
        };

        let backends = object.body.paths().map(|(_, path)| &path.backend);
        let services = backends.chain(object.body.spec.default_backend.as_deref()).flat_map(|it| &it.service);
        cache
            .reads
            .extend(services.map(|service| Dependency::Service(Key::new(&*key.namespace, &*service.name))));
        cache.reads.push(Dependency::Fact(Fact::Ingress));
        cache.attribute(None, key);

        let is_canary = annotations::is_canary(&object.body.metadata);
        if !is_canary {
            all.servers.add(key, object, cache, &mut all.warnings);
            all.servers.client_checks.add((cluster, cache), key, object, &mut all.warnings);
        }
        let regex = RegexAnnotations::of(&object.body.metadata);
        for rule in object.body.spec.rules.iter().filter(|_| !is_canary) {
            if !all.is_foreign(key, &rule.host) {
                let paths = rule.http.paths.iter().map(|path| &*path.path);
                *all.rule_hosts.entry((&key.namespace, &rule.host)).or_default() |= regex.apply_to(paths);
            }
        }
        served.push((is_canary, key, object, class));
    }
    all.exist = !served.is_empty();
    served.sort_by_key(|(is_canary, ..)| *is_canary);

    let mains = served.iter().filter(|(is_canary, ..)| !is_canary);
    let mains = Vec::from_iter(mains.map(|&(_, key, object, _)| (key, &object.body)));
    let is_served = |key: &Key, host: &str| all.rule_hosts.contains_key(&(&key.namespace, host));
    all.annotated_hosts = servers::review_annotated_hosts(&mains, is_served, &mut all.warnings);

    let mut taken: HashSet<_> = all.rule_hosts.keys().map(|(_, host)| *host).collect();
    for (_, key, object, class) in served {
        if let Some(message) = classes::ignored_setting(class) {
            all.warn(key, "ParametersIgnored", message);
        }
        let before = (all.paths.len(), all.fallbacks.len(), all.tls.certificates.len());
        let add = |cache: &mut _| all.add(cluster, cache, (key, object), class, &mut taken);
        if cache.contain((None, key.clone(), object.generation), add).is_none() {
            all.paths.truncate(before.0);
            all.indices.retain(|_, index| *index < before.0);
            all.locations.values_mut().for_each(|list| list.truncate_routes(before.0));
            all.fallbacks.truncate(before.1);
            all.tls.certificates.truncate(before.2);
            all.warnings.panicked(None, key);
        }
    }
    all.locations.iter_mut().for_each(|((namespace, _), list)| list.finish(namespace, cache));
    all.report_hidden_roots();
    all.paths.append(&mut all.slash_redirects);
    all.tls.finish();
    all.record_facts(cache);
    all
}

impl<'a> Ingresses<'a> {
    /// `taken` has the hosts of all Ingresses' rules, which no alias or redirect may use.
    fn add(
        &mut self,
        cluster: &Cluster,
        cache: &mut BuildCache,
        (key, object): (&'a Key, &'a Object<Ingress, IngressStatus>),
        class: &Class,
        taken: &mut HashSet<&'a str>,
    ) {
        let Ingress { metadata, spec } = &object.body;
        let is_local_host = &|host: &str| self.rule_hosts.contains_key(&(&key.namespace, host));
        let translator = nginx::Translator {
            cluster,
            cache,
            key,
            metadata,
            class: &class.metadata,
            is_local_host,
            settings: Default::default(),
        };
        let settings = translator.translate();
        let mut context = IngressContext::new(
            key,
            &object.body,
            class,
            cache.settings.all_nginx_defaults,
            settings,
            &mut self.warnings,
        );
        self.has_nginx_defaults |= context.has_all_defaults;
        cache.reads.extend(context.has_all_defaults.then_some(Dependency::Fact(Fact::NginxDefaults)));
        self.apply_traefik(cluster, &cache.settings, &mut context);
        self.confine_sign_in(&cache.settings, &mut context);

        let rules: Vec<_> = spec.rules.iter().filter(|rule| !self.is_foreign(key, &rule.host)).collect();
        if annotations::is_canary(metadata) {
            return self.add_canary(cluster, cache, &context, &rules);
        }
        self.servers.enforce(&mut context, &mut self.warnings);
        self.tls.add(cluster, &context, &object.created, &self.hosts, cache, &mut self.warnings);
        let hosts: BTreeSet<_> = rules.iter().map(|rule| &*rule.host).collect();
        for host in hosts.iter().filter(|host| self.annotated_hosts.contains(*host)) {
            self.locations.entry((&key.namespace, host)).or_insert_with(|| LocationList::new(&context));
        }
        let mut pattern_cost = RouteCost::default();
        self.add_host_redirects(&context, &hosts, taken);
        for rule in &rules {
            for path in &rule.http.paths {
                if let Some(route) =
                    self.path_route((cluster, cache), &context, &rule.host, path, &mut pattern_cost)
                {
                    self.add_slash_redirect(&context, route.at, &path.path);
                    self.add_location(&context, &route, path);
                    self.claim(route);
                }
            }
        }
        if context.settings.hosts.is_passthrough && context.blocked.is_none() {
            rules.iter().for_each(|rule| self.add_passthrough(cluster, cache, &context, rule));
        }
        if let Some(rule) = rules.first() {
            self.add_aliases(&context, &rule.host, taken);
        }
        self.add_unmatched(&context, &hosts);
        self.add_default_backend(cluster, cache, &context, &hosts);
    }

    /// Sends the host's TLS connections to the backend of its path `/`.
    fn add_passthrough(
        &mut self,
        cluster: &Cluster,
        cache: &mut BuildCache,
        context: &IngressContext<'a>,
        rule: &'a spec::Rule,
    ) {
        let (host, key) = (&*rule.host, context.key);
        let owns_root = self
            .indices
            .get(&HostPath::prefix(host, "/"))
            .is_some_and(|index| self.paths[*index].owner == key);
        let root = rule.http.paths.iter().find(|path| matches!(&*path.path, "" | "/"));
        let Some(root) = root.filter(|_| owns_root && !host.is_empty() && self.tls.claim(host, key)) else {
            let message = format!(
                "host {host:?} is not passed through: that needs a name, its path / and no other object's certificate"
            );
            return self.warn(key, "RuleConflict", message);
        };
        let target =
            context.target((cluster, cache), &root.backend, &Transport::PASSTHROUGH, &mut self.warnings);
        self.passthrough.push((host, context.with_policy(None, target).handler));
    }

    fn add_host_redirects(
        &mut self,
        context: &IngressContext<'a>,
        hosts: &BTreeSet<&'a str>,
        taken: &HashSet<&str>,
    ) {
        for host in hosts.iter().filter(|_| context.blocked.is_none()) {
            if let Some(location) = context.settings.hosts.app_root.clone() {
                let at = HostPath::exact(host, "/");
                let action = context.redirect(StatusCode::FOUND, location);
                if let Some(list) = self.locations.get_mut(&(&context.key.namespace, host)) {
                    list.add_app_root(action.clone());
                }
                self.claim(PathRoute { at, owner: context.key, pattern: None, action });
            }
            if context.settings.hosts.redirects_www
                && let Some(twin) = nginx::www_twin(host).filter(|twin| !taken.contains(&**twin))
                && let Ok(location) = Template::parse(&format!("$scheme://{host}$request_uri"))
            {
                let action = context.redirect(StatusCode::PERMANENT_REDIRECT, location);
                self.fallbacks.push((twin, PathAction { https_redirect: HttpsRedirect::Never, ..action }));
            }
        }
    }

    /// Gives the Ingress's first host its aliases. They get the paths of every Ingress for that host, or a protected
    /// path would be open under the alias.
    fn add_aliases(&mut self, context: &IngressContext<'a>, host: &'a str, taken: &mut HashSet<&'a str>) {
        for alias in nginx::aliases(&context.ingress.metadata) {
            let known = self.aliases.entry(host).or_default();
            if alias == host
                || known.contains(&alias)
                || self.hosts.is_foreign(&Host::ingress(alias), &context.key.namespace)
            {
                continue;
            }
            if known.len() < MAX_ALIASES && taken.insert(alias) {
                known.push(alias);
            } else {
                let message =
                    format!("the alias {alias:?} is taken, or its host has {} already", MAX_ALIASES);
                self.warn(context.key, "RuleConflict", message);
            }
        }
    }

    fn host_path(&self, key: &'a Key, host: &'a str, path: &'a HttpPath) -> HostPath<'a> {
        let uses_regex = self.rule_hosts.get(&(&key.namespace, host)) == Some(&true);
        HostPath::of(host, &path.path, path.path_type == PathType::Exact, uses_regex)
    }

    /// `cost` is that of the Ingress's regular expressions so far.
    fn path_route(
        &mut self,
        (cluster, cache): (&Cluster, &mut BuildCache),
        context: &IngressContext<'a>,
        host: &'a str,
        path: &'a HttpPath,
        cost: &mut RouteCost,
    ) -> Option<PathRoute<'a>> {
        let (owner, text) = (context.key, if path.path.is_empty() { "/" } else { &*path.path });
        let (at, literal) = (self.host_path(owner, host, path), literal_start(text));
        // If the rule were left out, a shorter path of another Ingress would get its requests.
        let rejected = |at, pattern, status| {
            let action = context.with_policy(None, Target::Status(context.blocked.unwrap_or(status)));
            Some(PathRoute { at, owner, pattern, action })
        };
        let start = || Some(PathStart::TextInAnyCase(paths::escaped(paths::required_start(text)).into()));
        let pattern = match (at.kind, literal) {
            (PathKind::Regex, _) if paths::required_start(text) == text => start(),
            (PathKind::Regex, _) => {
                match cache.patterns.get(&paths::escaped(text), Anchoring::Start, &owner.namespace, cost) {
                    Ok(pattern) => Some(PathStart::Regex(pattern)),
                    Err(error) => {
                        self.warn(owner, "InvalidPath", format!("requests under a path get 503: {error}"));
                        return rejected(at, start(), StatusCode::SERVICE_UNAVAILABLE);
                    }
                }
            }
            (_, None) if context.is_closed_by_text(path) && !text.ends_with('/') => {
                Some(PathStart::Text(paths::escaped(text).into()))
            }
            _ if path.path_type != PathType::ImplementationSpecific => None,
            (_, Some(literal)) => {
                self.warn(
                    owner,
                    "InvalidPath",
                    format!("path {text:?} is not served: a pattern needs use-regex"),
                );
                return rejected(HostPath::prefix(host, literal), None, StatusCode::FORBIDDEN)
                    .filter(|_| context.is_protected());
            }
            _ => (context.has_nginx_defaults && !text.ends_with('/'))
                .then(|| PathStart::Text(paths::escaped(text).into())),
        };
        let captures = match &pattern {
            Some(PathStart::Regex(pattern)) => Some(pattern.clone()),
            _ => None,
        };
        let target =
            context.target((cluster, cache), &path.backend, &context.settings.transport, &mut self.warnings);
        let mut action = context.action(text, captures, target);
        if self.servers.restricts(&owner.namespace, host) {
            let snippets = &mut Arc::make_mut(action.handler.policy.get_or_insert_default()).snippets;
            let uses_regex = self.rule_hosts.get(&(&owner.namespace, host)) == Some(&true);
            (snippets.prefix_length, snippets.exact_length) = paths::location_lengths(at, path, uses_regex);
        }
        Some(PathRoute { at, owner, action, pattern })
    }

    /// Lists a route that is about to be claimed. If an older one displaces it, nginx may still tell the two apart.
    fn add_location(&mut self, context: &IngressContext<'a>, route: &PathRoute<'a>, path: &'a HttpPath) {
        let Some(list) = self.locations.get_mut(&(&context.key.namespace, route.at.host)) else { return };
        let action = match self.indices.contains_key(&route.at) {
            true => Action::Own(route.action.clone().into()),
            false => Action::Route(self.paths.len()),
        };
        list.add_path(context, path, action);
    }

    fn claim(&mut self, mut route: PathRoute<'a>) {
        if self
            .indices
            .get(&route.at)
            .is_some_and(|index| self.paths[*index].action.share_with(&route.action))
        {
            return;
        }
        if let Some(winner) = self.indices.get(&route.at).map(|index| &self.paths[*index]) {
            let older = winner.owner;
            let impact =
                if winner.action.has_backend_of(&route.action) { Impact::Deviation } else { Impact::Failure };
            let HostPath { host, path, .. } = route.at;
            let path = if path.is_empty() { "/" } else { path };
            let message = format!("host {host:?}, path {path:?} is already served by the Ingress {older}");
            self.warnings.add_with(impact, None, route.owner, "RuleConflict", message);
            // Without the rule, a subrequest to its namespace would go to a shorter path, which may admit anybody.
            if older.namespace != route.owner.namespace {
                let policy = Arc::make_mut(route.action.handler.policy.get_or_insert_default());
                // A guarded `/admin` that matches by text keeps `/admin.php`, which the older rule may not match.
                let is_guarded =
                    policy.access.is_restricted() || policy.snippets.restrict() || policy.rejection.is_some();
                policy.is_displaced =
                    !(self.is_isolated && is_guarded && matches!(route.pattern, Some(PathStart::Text(_))));
                self.paths.push(route);
            }
            return;
        }
        self.indices.insert(route.at, self.paths.len());
        self.paths.push(route);
    }

    /// Adds a second backend to the rules with the same namespace, host and path.
    fn add_canary(
        &mut self,
        cluster: &Cluster,
        cache: &mut BuildCache,
        context: &IngressContext<'a>,
        rules: &[&'a spec::Rule],
    ) {
        let Some(canary) = context.settings.canary.as_ref().filter(|_| context.blocked.is_none()) else {
            return;
        };
        let asks_for_certificates = annotations::get(&context.ingress.metadata, "auth-tls-secret").is_some();
        let paths = rules
            .iter()
            .flat_map(|rule| rule.http.paths.iter().map(|path| (Some((&*rule.host, path)), &path.backend)));
        for (at, backend) in
            paths.chain(context.ingress.spec.default_backend.as_deref().map(|backend| (None, backend)))
        {
            let host = at.map_or("", |(host, _)| host);
            if asks_for_certificates && !self.servers.client_checks.has(&context.key.namespace, host) {
                let message = format!(
                    "the canary gets no requests: its main Ingress for host {host:?} lacks auth-tls-secret"
                );
                self.warn(context.key, "InvalidCanary", message);
                continue;
            }

            let main = match at {
                Some((host, path)) => self
                    .indices
                    .get(&self.host_path(context.key, host, path))
                    .map(|index| &mut self.paths[*index].action),
                None => self.default.as_mut().map(|(_, action)| action),
            };
            let is_free = |main: &&mut PathAction| {
                let rule = &main.handler.rule;
                rule.source.namespace == context.key.namespace
                    && matches!(rule.backends[..], [Backend { target: Target::Upstream(_), .. }])
            };
            let Some(main) = main.filter(is_free) else {
                let what = at.map_or("the default backend".to_owned(), |(host, path)| {
                    format!("host {host:?}, path {:?}", path.path)
                });
                let message =
                    format!("no Ingress of this namespace serves {what}, or it has a canary already");
                self.warn(context.key, "InvalidCanary", message);
                continue;
            };
            let target = context.target((cluster, cache), backend, &main.transport, &mut self.warnings);
            let backends = &mut Arc::make_mut(&mut main.handler.rule).backends;
            backends.push(target.into());
            [backends[0].weight, backends[1].weight] = canary.weights;
            let policy = Arc::make_mut(main.handler.policy.get_or_insert_default());
            policy.canary = Some(canary.selector.clone());
            policy.affinity = policy.affinity.take().or_else(|| context.settings.policy.affinity.clone());
        }
    }

    fn warn(&mut self, key: &Key, reason: &'static str, message: String) {
        self.warnings.add(None, key, reason, message);
    }

    /// Whether `--exclusive-hosts` gives the host to another namespace, which was reported already.
    fn is_foreign(&self, key: &Key, host: &str) -> bool {
        self.hosts.is_foreign(&Host::ingress(host), &key.namespace)
    }
}
