//! Routes a request: finds its rule, chooses its backend and applies their filters.

use std::sync::Arc;

use http::header::HOST;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, StatusCode, Uri};

use super::balance;
use super::failure::Failure;
use super::forwarded::{Origin, is_https};
use super::snippet::Selection;
use crate::table::path::{self, PathInterpretation};
use crate::table::{
    Backend, ClientAuth, Filter, HeaderModifier, Locations, OriginalUri, PathModifier, Policy, Redirect,
    RouteMatch, Routes, Rule, Target, Upstream,
};

/// A request's extension with the client's spelling of its target, if the backend gets the normalised one.
#[derive(Clone)]
pub(super) struct SentUri(pub Uri);

/// A request's rule and chosen backend. It outlives the table that it was found in.
#[derive(Clone, Debug)]
pub(super) struct Route {
    pub(super) rule: Arc<Rule>,
    pub(super) policy: Option<Arc<Policy>>,
    pub(super) snippets: Option<Box<Selection>>,
    /// Present if the host has ingress-nginx's annotations.
    pub(super) locations: Option<Arc<Locations>>,
    backend: Option<usize>,
    /// The normalised path, if the request keeps another spelling.
    pub(super) normal_path: Option<String>,
    /// The number of bytes of the normalised path that the rule matched.
    matched: usize,
}

impl Route {
    /// Finds the route, and leaves the request's URI in origin form. Its path is normalised only if a backend could
    /// take the client's spelling for another rule's.
    /// `random` returns a number below its argument.
    pub(super) fn find(
        routes: &Routes,
        host: &str,
        request: &mut Parts,
        random: impl FnOnce(u64) -> u64,
    ) -> Result<Self, Failure> {
        let normal = path::normalize(request.uri.path()).ok_or(Failure::InvalidPath)?;
        let path = &*normal;
        let (found, locations) = routes.find_with_locations(host, path, request).ok_or(Failure::NoRoute)?;
        match path::lenient_interpretation(path) {
            PathInterpretation::Same => {}
            PathInterpretation::Other(_) if is_spelled_out(&found, path) => {}
            PathInterpretation::Other(other)
                if routes
                    .rule(host, &other, request)
                    .is_some_and(|rule| Arc::ptr_eq(rule, &found.handler.rule)) => {}
            PathInterpretation::Other(_) | PathInterpretation::Traversal => {
                return Err(Failure::AmbiguousPath);
            }
        }
        let is_respelled = path != request.uri.path();
        let keeps_spelling = !is_respelled || is_safe_spelling(routes, host, request, &found);
        let normal_path = (is_respelled && keeps_spelling).then(|| path.to_owned());
        if !keeps_spelling && request.extensions.get::<OriginalUri>().is_none() {
            request.extensions.insert(SentUri(request.uri.clone()));
        }
        if !keeps_spelling || request.uri.authority().is_some() {
            let forwarded = if keeps_spelling { request.uri.path() } else { path };
            request.uri = with_path(&request.uri, forwarded).ok_or(Failure::InvalidPath)?;
        }
        Ok(Self { normal_path, locations: locations.cloned(), ..Self::of(found, request, random) })
    }

    /// Chooses the backend of a rule that was found for the request.
    pub(super) fn of(found: RouteMatch<'_>, request: &Parts, random: impl FnOnce(u64) -> u64) -> Self {
        let (rule, policy) = (found.handler.rule.clone(), found.handler.policy.clone());
        let canary = policy.as_ref().and_then(|policy| {
            balance::canary_backend(
                &rule,
                policy.canary.as_ref()?,
                policy.affinity.as_ref(),
                &request.headers,
            )
        });
        let backend = canary.or_else(|| choose(&rule.backends, random));
        Self {
            rule,
            policy,
            snippets: None,
            locations: None,
            backend,
            normal_path: None,
            matched: found.matched,
        }
    }

    /// The normalised path of the request, which must not be rewritten yet.
    pub(super) fn path<'a>(&'a self, request: &'a Parts) -> &'a str {
        self.normal_path.as_deref().unwrap_or(request.uri.path())
    }

    /// Applies the request's filters. Returns the status and location of a redirect, if one applies.
    pub(super) fn apply(
        &self,
        request: &mut Parts,
        host: &str,
        origin: &Origin,
    ) -> Result<Option<(StatusCode, HeaderValue)>, Failure> {
        let mut rewritten = None;
        for filter in self.filters() {
            match filter {
                Filter::RequestHeaders(modifier) => modify(&mut request.headers, modifier),
                Filter::ResponseHeaders(_) => {}
                Filter::Rewrite(rewrite) => {
                    if let Some(hostname) = &rewrite.hostname {
                        request.headers.insert(HOST, hostname.clone());
                    }
                    rewritten = rewrite.path.as_ref().or(rewritten);
                }
                Filter::RedirectUnlessHttps(_) if is_https(&request.headers) => {}
                Filter::Redirect(redirect) | Filter::RedirectUnlessHttps(redirect) => {
                    let target = self.modified(request, redirect.path.as_ref())?;
                    let omits_slash = self.policy.as_ref().is_some_and(|policy| policy.omits_root_slash);
                    let target = (!omits_slash || host.is_empty() || target != "/").then_some(&target);
                    let location = location(redirect, target, host, origin).ok_or(Failure::InvalidFilter)?;
                    return Ok(Some((redirect.status, location)));
                }
            }
        }
        if rewritten.is_some() {
            request.uri = self.modified(request, rewritten)?;
        }
        Ok(None)
    }

    fn modified(&self, request: &Parts, modifier: Option<&PathModifier>) -> Result<Uri, Failure> {
        let Some(modifier) = modifier else { return Ok(request.uri.clone()) };
        let (sent, normal) = (request.uri.path(), self.path(request));
        let suffix = sent.strip_prefix(&normal[..self.matched]);
        let keeps_suffix =
            suffix.is_some_and(|suffix| suffix.starts_with('/') && !path::may_traverse(suffix));
        let path = replace(modifier, if keeps_suffix { sent } else { normal }, self.matched);
        with_path(&request.uri, &path).ok_or(Failure::InvalidFilter)
    }

    /// The upstream that gets the request.
    pub(super) fn upstream(&self) -> Result<&Upstream, Failure> {
        self.fallback().map_or_else(|| self.own_upstream(), Ok)
    }

    /// The policy's fallback, while it stands in for the backend.
    pub(super) fn fallback(&self) -> Option<&Upstream> {
        self.policy
            .as_ref()?
            .fallback
            .as_deref()
            .filter(|_| self.own_upstream().is_ok_and(Upstream::is_empty))
    }

    /// Whether the route has a backend, and neither a snippet nor a redirect takes its place.
    pub(super) fn may_forward(&self) -> bool {
        self.own_upstream().is_ok()
            && self.snippets.as_ref().is_none_or(|snippets| snippets.returned.is_none())
            && self.policy.as_ref().is_none_or(|policy| policy.direct_response.is_none())
    }

    /// The rule's own checks of client certificates.
    pub(super) fn client_auth(&self) -> &[Arc<ClientAuth>] {
        self.policy.as_ref().map_or(&[], |policy| &policy.client_auth)
    }

    pub(super) fn has_nginx_defaults(&self) -> bool {
        self.policy.as_ref().is_some_and(|policy| policy.has_nginx_defaults)
    }

    /// Why the rule rejects every request, if it does.
    pub(super) fn rejection(&self) -> Option<&str> {
        self.policy.as_ref()?.rejection.as_deref()
    }

    /// The upstream of the chosen backend.
    pub(super) fn own_upstream(&self) -> Result<&Upstream, Failure> {
        match self.backend().map(|backend| &backend.target) {
            _ if self.snippets.as_ref().is_some_and(|snippets| snippets.has_location) => {
                Err(Failure::NoRoute)
            }
            Some(Target::Upstream(upstream)) => Ok(upstream),
            Some(Target::Status(StatusCode::NOT_FOUND)) => Err(Failure::NoRoute),
            Some(Target::Status(status)) if self.rejection().is_some() => Err(Failure::Unsupported(*status)),
            Some(Target::Status(status)) => Err(Failure::InvalidBackend(*status)),
            None => Err(Failure::InvalidBackend(StatusCode::INTERNAL_SERVER_ERROR)),
        }
    }

    /// Applies the response's filters.
    pub(super) fn apply_to_response(&self, headers: &mut HeaderMap) {
        for filter in self.filters() {
            if let Filter::ResponseHeaders(modifier) = filter {
                modify(headers, modifier);
            }
        }
    }

    fn backend(&self) -> Option<&Backend> {
        self.rule.backends.get(self.backend?)
    }

    fn filters(&self) -> impl Iterator<Item = &Filter> {
        self.rule.filters.iter().chain(self.backend().into_iter().flat_map(|backend| &backend.filters))
    }
}

/// Whether the path as it was sent belongs to the rule, however much of the normalisation a backend omits.
fn is_safe_spelling(routes: &Routes, host: &str, request: &Parts, found: &RouteMatch<'_>) -> bool {
    let sent = request.uri.path();
    let Some(decoded) = path::normalize_escapes(sent) else { return false };
    // What `..` removes depends on what else a backend takes for a segment. An authentication service has rules of
    // its own, which are unknown here.
    let has_service = found.handler.policy.as_ref().is_some_and(|policy| policy.access.forward.is_some());
    let has_other_separators = decoded.contains(['%', '\\', ';']);
    if path::may_traverse(sent) && (has_service || has_other_separators || sent.contains("//")) {
        return false;
    }
    // A URL parser takes `//a/b` for the path `/b` on the host `a`.
    let after_host = sent.strip_prefix("//").map(|rest| {
        let rest = rest.trim_start_matches('/');
        path::normalize(rest.find('/').map_or("/", |at| &rest[at..])).unwrap_or_default()
    });
    [sent, &decoded].into_iter().chain(after_host.as_deref()).all(|spelling| {
        routes.rule(host, spelling, request).is_some_and(|rule| Arc::ptr_eq(rule, &found.handler.rule))
    })
}

/// Whether the rule's own path contains the ambiguous characters.
fn is_spelled_out(found: &RouteMatch<'_>, path: &str) -> bool {
    found.is_literal && path::lenient_interpretation(&path[..found.matched]) != PathInterpretation::Same
}

pub(super) fn choose(backends: &[Backend], random: impl FnOnce(u64) -> u64) -> Option<usize> {
    let total: u64 = backends.iter().map(|backend| u64::from(backend.weight)).sum();
    let ticket = if backends.len() > 1 && total > 0 { random(total) } else { 0 };
    let mut sum = 0;
    backends.iter().position(|backend| {
        sum += u64::from(backend.weight);
        ticket < sum
    })
}

fn modify(headers: &mut HeaderMap, modifier: &HeaderModifier) {
    for name in modifier.remove.iter().filter(|name| HeaderModifier::can_change(name)) {
        headers.remove(name);
    }
    for (name, value) in modifier.set.iter().filter(|(name, _)| HeaderModifier::can_change(name)) {
        headers.insert(name, value.clone());
    }
    for (name, value) in modifier.add.iter().filter(|(name, _)| HeaderModifier::can_change(name)) {
        headers.append(name, value.clone());
    }
}

fn replace(modifier: &PathModifier, path: &str, matched: usize) -> String {
    let replaced = match modifier {
        PathModifier::Full(full) => full.clone(),
        PathModifier::Prefix(prefix) => [prefix.trim_end_matches('/'), &path[matched..]].concat(),
    };
    if replaced.starts_with('/') { replaced } else { format!("/{replaced}") }
}

fn with_path(uri: &Uri, path: &str) -> Option<Uri> {
    let target = match uri.query() {
        Some(query) => [path, "?", query].concat(),
        None => path.to_owned(),
    };
    http::uri::PathAndQuery::try_from(target).ok().map(Uri::from)
}

fn location(redirect: &Redirect, target: Option<&Uri>, host: &str, origin: &Origin) -> Option<HeaderValue> {
    let scheme = redirect.scheme.as_ref().map_or(origin.scheme, |scheme| scheme.as_str());
    let usual = if scheme == "https" { 443 } else { 80 };
    let port = redirect.port.unwrap_or(if redirect.scheme.is_some() { usual } else { origin.port });
    let port = if port == usual { String::new() } else { format!(":{port}") };
    let host = redirect.hostname.as_deref().unwrap_or(host);
    // An HTTP/1.0 request need not name a host.
    let site = if host.is_empty() { String::new() } else { format!("{scheme}://{host}{port}") };
    HeaderValue::try_from(site + &target.map(Uri::to_string).unwrap_or_default()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backends_get_their_weights() {
        for (weights, expected) in [(&[3, 0, 1][..], &[0, 0, 0, 2][..]), (&[0, 2], &[1, 1]), (&[1], &[0])] {
            let backend = |weight: &u32| Backend { weight: *weight, ..Target::Status(StatusCode::OK).into() };
            let backends: Vec<_> = weights.iter().map(backend).collect();
            let tickets = 0..expected.len() as u64;
            let chosen: Vec<_> =
                tickets.filter_map(|ticket| choose(&backends, |total| ticket % total)).collect();
            assert_eq!(chosen, expected);
            assert_eq!(choose(&[backend(&0), backend(&0)], |_| 0), None);
        }
    }

    /// The cases of Gateway API's HTTPPathModifier.
    #[test]
    fn prefixes_are_replaced() {
        for (path, replacement, expected) in [
            ("/foo/bar", "/xyz", "/xyz/bar"),
            ("/foo/bar", "/xyz/", "/xyz/bar"),
            ("/foo", "/xyz", "/xyz"),
            ("/foo/", "/xyz", "/xyz/"),
            ("/foo/bar", "", "/bar"),
            ("/foo/", "", "/"),
            ("/foo", "", "/"),
            ("/foo/", "/", "/"),
            ("/foo", "/", "/"),
        ] {
            assert_eq!(replace(&PathModifier::Prefix(replacement.into()), path, "/foo".len()), expected);
        }
    }

    #[test]
    fn a_redirect_names_a_port_unless_it_is_the_schemes_own() {
        for (listener, scheme, port, expected) in [
            (80, None, None, "http://a/p?q"),
            (8080, None, None, "http://a:8080/p?q"),
            (8080, Some("https"), None, "https://a/p?q"),
            (8080, Some("http"), None, "http://a/p?q"),
            (80, Some("https"), Some(8443), "https://a:8443/p?q"),
            (8080, None, Some(80), "http://a/p?q"),
            (80, None, Some(443), "http://a:443/p?q"),
        ] {
            let scheme = scheme.map(|scheme| scheme.parse().unwrap());
            let redirect = Redirect { scheme, hostname: None, port, path: None, status: StatusCode::FOUND };
            let origin = Origin::new([127, 0, 0, 1].into(), listener, false);
            assert_eq!(location(&redirect, Some(&Uri::from_static("/p?q")), "a", &origin).unwrap(), expected);
        }
    }
}
