//! Applies a rule's policy to a request, before it is forwarded.

use std::net::{IpAddr, SocketAddr};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::header::{AUTHORIZATION, WWW_AUTHENTICATE};
use http::request::Parts;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, Uri};

use super::balance;
use super::exchange::Client;
use super::failure::Failure;
use super::forward_auth::{self, Verdict};
use super::forwarded::is_https;
use super::response::{Content, redirect};
use super::route::Route;
use crate::table::{Access, Admission, BasicAuth, DirectResponse, Policy, Template, Variables, path};

/// A routed request's surroundings.
#[derive(Clone, Copy)]
pub(super) struct RequestContext<'a> {
    pub client: &'a Client,
    pub route: &'a Route,
    pub host: &'a str,
    /// The client's address, beyond trusted proxies.
    pub address: IpAddr,
    /// How often the request has passed a Windlass ingress before.
    pub hops: usize,
}

/// What a policy leaves for the rest of the exchange.
#[derive(Debug, Default)]
pub(super) struct Effects {
    /// Added to the response, also to the proxy's own.
    pub response_headers: Vec<(HeaderName, HeaderValue)>,
    pub preferred_endpoint: Option<SocketAddr>,
    admission: Option<Admission>,
}

impl<'a> RequestContext<'a> {
    /// Returns a response if the request is not to be forwarded.
    pub(super) async fn apply(
        self,
        policy: &Policy,
        request: &mut Parts,
        effects: &mut Effects,
    ) -> Result<Option<Response<Content>>, Failure> {
        match &policy.direct_response {
            Some(DirectResponse::Text(text)) => return Ok(Some(Response::new(Content::Text(text.clone())))),
            Some(DirectResponse::Redirect(status, location)) => {
                return Ok(Some(redirect(*status, header_value(location, &self.variables(request))?)));
            }
            None => {}
        }
        if let Some(limiter) = &policy.rate_limiter {
            effects.admission = limiter.admit(self.address, tokio::time::Instant::now());
            effects.admission.as_ref().ok_or(Failure::RateLimited)?;
        }
        if let Some(sign_in) = self.authorize(&policy.access, request, effects).await? {
            return Ok(Some(redirect(StatusCode::FOUND, sign_in)));
        }
        if policy.access.basic.is_some() {
            request.headers.remove(AUTHORIZATION);
        }
        if let Some(affinity) = &policy.affinity {
            effects.preferred_endpoint =
                balance::preferred_endpoint(affinity, self.route.upstream()?, &self.variables(request));
        }
        self.rewrite(policy, request).map(|()| None)
    }

    /// Changes the request's target and headers.
    pub(super) fn rewrite(self, policy: &Policy, request: &mut Parts) -> Result<(), Failure> {
        if policy.rewrite.is_none() && policy.request_headers.is_empty() {
            return Ok(());
        }
        let variables = self.variables(request);
        let headers = render_headers(&policy.request_headers, &variables)?;
        if let Some(target) = &policy.rewrite {
            request.uri = rewritten(&target.render(&variables), request.uri.query())?;
        }
        set_headers(&mut request.headers, headers);
        Ok(())
    }

    pub(super) fn variables(self, request: &'a Parts) -> Variables<'a> {
        let path = self.route.path(request);
        let groups = self.route.policy.as_ref().and_then(|policy| policy.captures.as_ref()?.captures(path));
        Variables {
            request,
            client: self.address,
            source: &self.route.rule.source,
            backend: self.route.upstream().map_or("", |upstream| upstream.name()),
            is_https: is_https(&request.headers),
            host: self.host,
            path,
            groups,
        }
    }

    /// Checks the address lists. Returns whether they spare the client the authentication.
    pub(super) fn check_address(self, access: &Access) -> Result<bool, Failure> {
        let is_allowed = access.allowed.as_ref().map(|allowed| allowed.contains(self.address));
        if access.denied.as_ref().is_some_and(|denied| denied.contains(self.address))
            || is_allowed == Some(false) && !(access.satisfy_any && access.authenticates())
        {
            return Err(Failure::Forbidden);
        }
        Ok(access.satisfy_any && is_allowed == Some(true))
    }

    /// Returns where to sign in, if the client must.
    async fn authorize(
        self,
        access: &Access,
        request: &mut Parts,
        effects: &mut Effects,
    ) -> Result<Option<HeaderValue>, Failure> {
        let mut is_satisfied = self.check_address(access)?;
        if let Some(basic) = access.basic.as_ref().filter(|_| !is_satisfied) {
            if has_password(basic, &request.headers).await {
                is_satisfied = access.satisfy_any;
            } else {
                effects.response_headers.push((WWW_AUTHENTICATE, basic.challenge.clone()));
                if !access.satisfy_any || access.forward.is_none() {
                    return Err(Failure::Unauthorized);
                }
            }
        }
        let Some(auth) = &access.forward else { return Ok(None) };
        let verdict = match is_satisfied {
            true => Verdict::Allowed(HeaderMap::new()),
            false => Box::pin(forward_auth::check(self, auth, request, effects)).await?,
        };
        match verdict {
            Verdict::Allowed(granted) => forward_auth::copy_identity(auth, &granted, &mut request.headers),
            Verdict::SignIn(location) => return Ok(Some(location)),
        }
        Ok(None)
    }
}

pub(super) fn header_value(template: &Template, variables: &Variables<'_>) -> Result<HeaderValue, Failure> {
    template.render(variables).try_into().map_err(|_| Failure::InvalidFilter)
}

pub(super) fn render_headers(
    templates: &[(HeaderName, Template)],
    variables: &Variables<'_>,
) -> Result<Vec<(HeaderName, HeaderValue)>, Failure> {
    templates.iter().map(|(name, template)| Ok((name.clone(), header_value(template, variables)?))).collect()
}

/// Replaces headers; an empty value removes one.
pub(super) fn set_headers(headers: &mut HeaderMap, new: Vec<(HeaderName, HeaderValue)>) {
    for (name, value) in new {
        _ = if value.is_empty() { headers.remove(name) } else { headers.insert(name, value) };
    }
}

/// The URI for a rendered target and the request's query.
pub(super) fn rewritten(target: &[u8], query: Option<&str>) -> Result<Uri, Failure> {
    let target = str::from_utf8(target).map_err(|_| Failure::InvalidPath)?;
    let root = if target.starts_with('/') { "" } else { "/" };
    let text = match (target.strip_suffix('?'), query) {
        (None, Some(query)) => [root, target, if target.contains('?') { "&" } else { "?" }, query].concat(),
        (stripped, _) => [root, stripped.unwrap_or(target)].concat(),
    };
    let uri = PathAndQuery::try_from(text).map_err(|_| Failure::InvalidPath)?;
    // `/static(.*)` to `/files/$1` would turn `/static../x` into `/files/../x`.
    if path::may_traverse(uri.path()) { Err(Failure::AmbiguousPath) } else { Ok(uri.into()) }
}

async fn has_password(basic: &BasicAuth, headers: &HeaderMap) -> bool {
    let decoded = headers.get(AUTHORIZATION).and_then(|value| {
        let (scheme, encoded) = value.to_str().ok()?.split_once(' ')?;
        BASE64_STANDARD.decode(encoded.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))
    });
    let decoded = decoded.unwrap_or_default();
    let Some(colon) = decoded.iter().position(|byte| *byte == b':') else { return false };
    basic.users.verify(&basic.permits.password_hashes, &decoded[..colon], &decoded[colon + 1..]).await
}
