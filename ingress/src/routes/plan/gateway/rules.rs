//! Translates the rules of a route.

use std::collections::HashSet;
use std::sync::Arc;

use client::Key;
use http::{HeaderName, StatusCode};

use super::filters::{self, duration, filters, parse};
use super::tls_policy::TlsPolicies;
use super::{Condition, Problem, check_reference_grant};
use crate::routes::cluster::{Cluster, GatewayApiKind};
use crate::routes::objects::gateway::{self as spec, Method, Reference, Route, TypedValue};
use crate::routes::objects::ingress::BackendPort;
use crate::routes::plan::BuildCache;
use crate::routes::plan::backends::{Transport, Unresolved};
use crate::routes::plan::dependencies::Dependency;
use crate::routes::plan::external::service_of;
use crate::routes::plan::patterns::RouteCost;
use crate::table::{
    Anchoring, Backend, Handler, Match, Mirror, Path, Pattern, Policy, PreparedMatch, Protocol, Rule, Source,
    Target, Timeouts, Value,
};

/// The CRD's limit on a rule's filters.
const MAX_MIRRORS: usize = 16;
/// The most invalid rules that a condition names, and the most characters about each. Every parent repeats them.
const MAX_REPORTED_RULES: usize = 16;
const MAX_REASON: usize = 256;

/// A route's rules as the table takes them.
#[derive(Default)]
pub(super) struct Rules {
    pub matches: Vec<(PreparedMatch, Handler)>,
    /// The Services that the route may use.
    pub services: Vec<Key>,
    /// The problem of the first backend that cannot be resolved.
    pub unresolved: Option<Problem>,
    /// What is wrong with each invalid rule.
    invalid: Vec<String>,
    has_valid: bool,
}

impl Rules {
    /// The rules of a route that is not served at all.
    pub(super) fn rejected(reason: String) -> Self {
        Self { invalid: vec![reason], ..Self::default() }
    }

    /// The problem of a route that has only invalid rules.
    pub(super) fn rejection(&self) -> Option<Problem> {
        (!self.has_valid && !self.invalid.is_empty()).then(|| ("UnsupportedValue", self.invalid.join("; ")))
    }

    pub(super) fn partially_invalid(&self) -> Option<Condition> {
        (!self.invalid.is_empty()).then(|| Condition {
            kind: "PartiallyInvalid",
            holds: true,
            reason: "UnsupportedValue",
            message: format!("Dropped Rule {}", self.invalid.join("; ")),
        })
    }
}

struct Translator<'a> {
    cluster: &'a Cluster,
    cache: &'a mut BuildCache,
    tls_policies: &'a TlsPolicies<'a>,
    services: Vec<Key>,
    /// The cost of the route's regular expressions so far.
    spent: RouteCost,
    kind: GatewayApiKind,
    namespace: &'a str,
    unresolved: Option<Problem>,
}

/// Translates a route's rules. An invalid rule still matches, with 500: a skipped filter might have authenticated.
pub(super) fn translate(
    cluster: &Cluster,
    cache: &mut BuildCache,
    tls_policies: &TlsPolicies<'_>,
    kind: GatewayApiKind,
    key: &Key,
    route: &Route,
) -> Rules {
    let source =
        Arc::new(Source { kind: kind.name(), namespace: key.namespace.clone(), name: key.name.clone() });
    let namespace = &key.namespace;
    let mut translator = Translator {
        cluster,
        cache,
        tls_policies,
        services: Vec::new(),
        spent: RouteCost::default(),
        kind,
        namespace,
        unresolved: None,
    };
    let mut rules = Rules::default();
    for (index, rule) in route.rules.iter().enumerate() {
        let mut matches: Vec<_> = rule.matches.iter().map(|matching| translator.matching(matching)).collect();
        if matches.is_empty() {
            matches.push(Ok(Match::default()));
        }
        let handling = translator.rule(rule);
        let bad_match = matches.iter().find_map(|matching| matching.as_ref().err().cloned());
        let handling = bad_match.map_or(handling, Err);
        rules.has_valid |= handling.is_ok();
        let (rule, policy) = handling.unwrap_or_else(|reason| {
            if rules.invalid.len() < MAX_REPORTED_RULES {
                rules.invalid.push(format!("spec.rules[{index}]: {reason:.MAX_REASON$}"));
            }
            (Rule::default(), None)
        });
        let handling =
            Handler { rule: Arc::new(Rule { source: source.clone(), ..rule }), policy: policy.map(Arc::new) };
        rules
            .matches
            .extend(matches.into_iter().flatten().map(|matching| (matching.into(), handling.clone())));
    }
    Rules { unresolved: translator.unresolved, services: translator.services, ..rules }
}

impl Translator<'_> {
    fn pattern(&mut self, expression: &str) -> Result<Pattern, String> {
        self.cache.patterns.get(expression, Anchoring::Whole, self.namespace, &mut self.spent)
    }

    fn rule(&mut self, rule: &spec::Rule) -> Result<(Rule, Option<Policy>), String> {
        let mut backends = Vec::with_capacity(rule.backend_refs.len());
        for backend in &rule.backend_refs {
            let target = self.target(&backend.to);
            let weight = backend.weight.unwrap_or(1);
            backends.push(Backend { weight, target, filters: filters(backend.filters.iter())? });
        }
        if rule.session_persistence.is_some() {
            return Err("sessionPersistence is not supported".to_owned());
        }
        let timeouts = Timeouts {
            request: duration(rule.timeouts.request.as_deref())?,
            backend_request: duration(rule.timeouts.backend_request.as_deref())?,
        };
        let (mut policy, mut plain) = (Policy::default(), Vec::new());
        policy.retry = rule.retry.as_ref().map(filters::retry).transpose()?.map(Arc::new);
        for filter in &rule.filters {
            match (&*filter.r#type, &filter.cors, &filter.request_mirror) {
                ("CORS", Some(cors), _) => policy.cors = Some(Arc::new(filters::cors(cors)?)),
                ("RequestMirror", _, Some(mirror)) => policy.mirrors.extend(self.mirror(mirror)?),
                _ => plain.push(filter),
            }
        }
        if policy.mirrors.len() > MAX_MIRRORS {
            return Err(format!("a rule may have at most {MAX_MIRRORS} mirrors"));
        }
        let policy = (policy.retry.is_some() || plain.len() < rule.filters.len()).then_some(policy);
        Ok((Rule { filters: filters(plain.into_iter())?, backends, timeouts, ..Rule::default() }, policy))
    }

    /// `None` if the backend cannot be resolved, which leaves the rule valid.
    fn mirror(&mut self, mirror: &spec::Mirror) -> Result<Option<Mirror>, String> {
        let fraction = mirror.fraction.as_ref().map(|part| (part.numerator, part.denominator.unwrap_or(100)));
        let (numerator, denominator) = fraction.unwrap_or((mirror.percent.unwrap_or(100), 100));
        if denominator == 0 || numerator > denominator {
            return Err("a mirror's share must be from 0 to 100%".to_owned());
        }
        let Target::Upstream(upstream) = self.target(&mirror.backend_ref) else { return Ok(None) };
        Ok(Some(Mirror { upstream, permits: self.cache.permits(self.namespace), numerator, denominator }))
    }

    fn target(&mut self, to: &Reference) -> Target {
        self.resolve(to).unwrap_or_else(|problem| {
            self.unresolved.get_or_insert(problem);
            Target::Status(StatusCode::INTERNAL_SERVER_ERROR)
        })
    }

    fn resolve(&mut self, to: &Reference) -> Result<Target, Problem> {
        if !to.is("", "Service") {
            return Err(("InvalidKind", format!("the backend {} is not a Service", to.name)));
        }
        let (key, port) =
            (to.key(self.namespace), BackendPort { name: "".into(), number: to.port.unwrap_or(0) });
        self.cache.reads.push(Dependency::Service(key.clone()));
        if key.namespace != self.namespace {
            self.cache.reads.push(Dependency::Grants(key.namespace.clone()));
        }

        check_reference_grant(self.cluster, self.kind, self.namespace, "Service", &key)?;
        // An alias would bypass the ReferenceGrants and the BackendTLSPolicy of the Service that it names.
        let external_name =
            self.cluster.services.get(&key).and_then(|service| service.body.spec.external_name());
        if external_name.and_then(service_of).is_some() {
            return Err(("BackendNotFound", Unresolved::ExternalName(key).to_string()));
        }
        if self.kind.is_passthrough() {
            return self.upstream(key, &port, &Transport::PASSTHROUGH);
        }
        if self.tls_policies.is_unknown {
            return Err((
                "BackendNotFound",
                "the ingress cannot list BackendTLSPolicies; see its log".to_owned(),
            ));
        }
        self.services.push(key.clone());
        let name = self.cache.upstreams.port(self.cluster, key.clone(), &port).map_or("", |port| &port.name);
        // The policy's own status has the reason.
        let Ok(tls) = self.tls_policies.client(&key, name).transpose() else {
            return Ok(Target::Status(StatusCode::INTERNAL_SERVER_ERROR));
        };
        let protocol = (self.kind == GatewayApiKind::GrpcRoute).then_some(Protocol::H2c);
        self.upstream(key, &port, &Transport { protocol, tls, is_passthrough: false })
    }

    fn upstream(&mut self, key: Key, port: &BackendPort, transport: &Transport) -> Result<Target, Problem> {
        match self.cache.upstream(self.cluster, key, port, transport) {
            Ok(upstream) => Ok(Target::Upstream(upstream)),
            Err(error @ Unresolved::Protocol(..)) => Err(("UnsupportedProtocol", error.to_string())),
            Err(error) => Err(("BackendNotFound", error.to_string())),
        }
    }

    fn matching(&mut self, spec: &spec::Match) -> Result<Match, String> {
        let mut matching = Match::default();
        if let Some(TypedValue { r#type, value, .. }) = &spec.path {
            let value = if value.is_empty() { "/" } else { value };
            matching.path = match r#type.as_deref().unwrap_or("PathPrefix") {
                "PathPrefix" => Path::Prefix(value.to_owned()),
                "Exact" => Path::Exact(value.to_owned()),
                "RegularExpression" => Path::Regex(self.pattern(value)?),
                other => return Err(format!("the path type {other} is not supported")),
            };
        }
        match &spec.method {
            Some(Method::Http(name)) => matching.method = Some(parse(name, "method")?),
            Some(Method::Grpc { r#type, service, method }) => {
                matching.path = self.grpc_path(r#type.as_deref(), service.as_deref(), method.as_deref())?;
            }
            None => {}
        }
        // Of several conditions on one name only the first counts.
        let (mut headers, mut parameters) = (HashSet::new(), HashSet::new());
        for header in &spec.headers {
            let name: HeaderName = parse(&header.name, "header name")?;
            if headers.insert(name.clone()) {
                matching.headers.push((name, self.value(header)?));
            }
        }
        for parameter in &spec.query_params {
            if parameters.insert(&parameter.name) {
                matching.query.push((parameter.name.to_string(), self.value(parameter)?));
            }
        }
        Ok(matching)
    }

    fn grpc_path(
        &mut self,
        kind: Option<&str>,
        service: Option<&str>,
        method: Option<&str>,
    ) -> Result<Path, String> {
        let [service, method] = [service, method].map(|part| part.filter(|part| !part.is_empty()));
        Ok(match (kind.unwrap_or("Exact"), service, method) {
            ("Exact", Some(service), Some(method)) => Path::Exact(format!("/{service}/{method}")),
            ("Exact", Some(service), None) => Path::Prefix(format!("/{service}")),
            ("Exact", None, Some(method)) => Path::GrpcMethod(method.to_owned()),
            ("Exact", None, None) => Path::default(),
            ("RegularExpression", ..) => {
                let bare = |part: &str| part.trim_start_matches('^').trim_end_matches('$').to_owned();
                let [service, method] = [service, method].map(|part| bare(part.unwrap_or("[^/]+")));
                Path::Regex(self.pattern(&format!("/(?:{service})/(?:{method})"))?)
            }
            (other, ..) => return Err(format!("the method type {other} is not supported")),
        })
    }

    fn value(&mut self, condition: &TypedValue) -> Result<Value, String> {
        match condition.r#type.as_deref().unwrap_or("Exact") {
            "Exact" => Ok(Value::Exact(condition.value.to_string())),
            "RegularExpression" => self.pattern(&condition.value).map(Value::Regex),
            other => Err(format!("the match type {other} is not supported")),
        }
    }
}
