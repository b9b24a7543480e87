//! Holds a request to the checks of client certificates that its host and its rule have, and names the client to the
//! backend.

use std::sync::Arc;

use annotations::paths::CHALLENGE_PATH;
use http::header::{CONNECTION, CONTENT_LENGTH};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, Version};

use super::exchange::Client;
use super::failure::Failure;
use super::forwarded;
use super::policy::{Effects, RequestContext};
use super::route::{Route, SentUri};
use crate::table::{ClientAuth, ClientAuthMode, ClientErrorPage, Defect, Identity, Routes};

/// What becomes of a request that is not rejected.
pub(super) enum Passage {
    Admitted,
    Redirected(StatusCode, HeaderValue),
    /// The request and its route are now those of the error page, and its body must be dropped.
    ErrorPage,
}

/// A client's certificate as one check sees it.
type Seen<'a> = Option<(&'a Identity, Result<(), Defect>)>;

/// Applies the checks to a routed request.
pub(super) fn admit(
    client: &Client,
    host: &str,
    route: &mut Route,
    request: &mut Parts,
    effects: &mut Effects,
) -> Result<Passage, Failure> {
    let listener = client.listener.load();
    let gate = Gate { client, host, routes: &listener.routes };
    let Some((check, failure)) = gate.first_failure(route, request, None) else {
        gate.name_client(route, &mut request.headers);
        return Ok(Passage::Admitted);
    };

    gate.close_connection(request, effects);
    if !matches!(failure, Failure::NoCertificate | Failure::InvalidCertificate(_)) {
        return Err(failure);
    }
    if !gate.is_tls()
        && let Some((status, location)) = route.apply(&mut request.clone(), host, &client.origin)?
    {
        return Ok(Passage::Redirected(status, location));
    }

    match check.error_page.as_ref().ok_or(failure)? {
        ClientErrorPage::Redirect(location) => Ok(Passage::Redirected(StatusCode::FOUND, location.clone())),
        ClientErrorPage::Path(target) => {
            *route = gate.error_page(&check, target, request).ok_or(failure)?;
            match_subject(&check, gate.see(&check))?;
            gate.name_client(route, &mut request.headers);
            Ok(Passage::ErrorPage)
        }
    }
}

/// Applies the checks of an authentication service's route. The subrequest has no certificate for those that its
/// request has not passed.
pub(super) fn admit_subrequest(
    context: RequestContext<'_>,
    routes: &Routes,
    host: &str,
    route: &Route,
    headers: &mut HeaderMap,
) -> Result<(), Failure> {
    let is_new = |check: &&Arc<ClientAuth>| !contains(context.route.client_auth(), check);
    let of_host = covering(routes, host).filter(|_| host != context.host);
    for check in of_host.chain(route.client_auth()).filter(is_new) {
        check_certificate(check, None)?;
        match_subject(check, None)?;
    }

    if let Some(check) = route.client_auth().iter().find(is_new) {
        set_headers(check, None, headers);
    }
    Ok(())
}

/// A connection, with the host of one of its requests.
#[derive(Clone, Copy)]
struct Gate<'a> {
    client: &'a Client,
    host: &'a str,
    routes: &'a Routes,
}

impl<'a> Gate<'a> {
    fn first_failure(
        self,
        route: &Route,
        request: &Parts,
        waived: Option<&Arc<ClientAuth>>,
    ) -> Option<(Arc<ClientAuth>, Failure)> {
        let is_challenge = route.policy.as_ref().is_some_and(|policy| policy.is_challenge);
        if is_challenge && !self.is_tls() && route.path(request).starts_with(CHALLENGE_PATH) {
            return None;
        }

        covering(self.routes, self.host)
            .chain(route.client_auth())
            .filter(|check| waived.is_none_or(|waived| !Arc::ptr_eq(waived, check)))
            .find_map(|check| self.judge(check).err().map(|failure| (check.clone(), failure)))
    }

    fn judge(self, check: &ClientAuth) -> Result<(), Failure> {
        let seen = self.see(check);
        if !self.is_tls() {
            return match_subject(check, seen).and(check_certificate(check, seen));
        }

        let result = check_certificate(check, seen).and_then(|()| match_subject(check, seen));
        // The hosts of a Gateway's listener may share a connection. Those of nginx may not.
        let may_share = matches!(check.mode, ClientAuthMode::ValidOnly | ClientAuthMode::InsecureFallback)
            && self.client.certificate.is_some()
            && result.is_ok();
        let is_misdirected = self.has_other_name() && !may_share || self.is_outdated();
        if check.asks() && is_misdirected { Err(Failure::Misdirected) } else { result }
    }

    fn see(self, check: &ClientAuth) -> Seen<'a> {
        let presented = self.client.certificate.as_deref().filter(|_| check.asks())?;
        presented.identity.as_ref().zip(presented.verify(&check.trust, jiff::Timestamp::now().as_second()))
    }

    /// Only a rule's own checks name the client, so that no other namespace's CA vouches for anybody.
    fn name_client(self, route: &Route, headers: &mut HeaderMap) {
        let own = route.client_auth();
        if let Some(check) = own.iter().rfind(|check| check.asks()).or(own.first()) {
            set_headers(check, self.see(check), headers);
        }
    }

    /// Turns a request into one for the error page of `check`, whose rule must have that check and no other that fails.
    fn error_page(self, check: &Arc<ClientAuth>, target: &Uri, request: &mut Parts) -> Option<Route> {
        request.uri = target.clone();
        request.extensions.remove::<SentUri>();
        request.headers.remove(CONTENT_LENGTH);
        if request.method != Method::HEAD {
            request.method = Method::GET;
        }

        let route =
            Route::find(self.routes, self.host, request, |total| rand::random_range(0..total)).ok()?;
        let is_open = contains(route.client_auth(), check)
            && self.first_failure(&route, request, Some(check)).is_none();
        is_open.then_some(route)
    }

    /// Ends the connection after the response, if another handshake could have another result.
    fn close_connection(self, request: &Parts, effects: &mut Effects) {
        let could_differ = self.client.certificate.is_some() || self.is_outdated();
        if request.version != Version::HTTP_2 {
            effects.response_headers.push((CONNECTION, HeaderValue::from_static("close")));
        } else if could_differ && !self.has_other_name() {
            self.client.closing.cancel();
        }
    }

    /// Not `X-Forwarded-Proto`: a proxy that ends TLS has no certificate to show.
    fn is_tls(self) -> bool {
        self.client.origin.scheme == "https"
    }

    fn has_other_name(self) -> bool {
        self.client.server_name.as_ref().is_some_and(|name| name != self.host)
    }

    /// Whether the connection is from before its server name began to ask for certificates.
    fn is_outdated(self) -> bool {
        let name = self.client.server_name.as_deref().unwrap_or_default();
        self.is_tls()
            && self.client.certificate.is_none()
            && self.routes.demands(name).any(|demand| demand.check.asks())
    }
}

/// The checks that hold for every rule of a host.
fn covering<'a>(routes: &'a Routes, host: &str) -> impl Iterator<Item = &'a Arc<ClientAuth>> + use<'a> {
    routes.demands(host).take_while(|demand| demand.covers_host).map(|demand| &demand.check)
}

fn contains(checks: &[Arc<ClientAuth>], check: &Arc<ClientAuth>) -> bool {
    checks.iter().any(|known| Arc::ptr_eq(known, check))
}

fn check_certificate(check: &ClientAuth, seen: Seen<'_>) -> Result<(), Failure> {
    use ClientAuthMode::{Closed, InsecureFallback, Off, On, Optional, OptionalNoCa, ValidOnly};

    match (check.mode, seen.map(|(_, result)| result)) {
        (Closed, _) => Err(Failure::NoClientCa),
        (Off | InsecureFallback, _) | (Optional | OptionalNoCa, None) | (_, Some(Ok(()))) => Ok(()),
        (On | ValidOnly, None) => Err(Failure::NoCertificate),
        (OptionalNoCa, Some(Err(defect))) if defect.is_untrusted() => Ok(()),
        (_, Some(Err(defect))) => Err(Failure::InvalidCertificate(defect)),
    }
}

fn match_subject(check: &ClientAuth, seen: Seen<'_>) -> Result<(), Failure> {
    let subject = seen.map_or(&[][..], |(identity, _)| identity.subject.as_bytes());
    let matches = check.subject.as_ref().is_none_or(|pattern| pattern.matches(subject));
    if matches { Ok(()) } else { Err(Failure::WrongSubject) }
}

fn set_headers(check: &ClientAuth, seen: Seen<'_>, headers: &mut HeaderMap) {
    // Even a trusted proxy's, which may only have passed them on.
    forwarded::remove(headers, forwarded::names_tls_client);

    let verdict = match seen {
        None => HeaderValue::from_static("NONE"),
        Some((_, Ok(()))) => HeaderValue::from_static("SUCCESS"),
        Some((_, Err(defect))) => {
            format!("FAILED:{}", defect.text()).try_into().expect("the text is printable")
        }
    };
    headers.insert("ssl-client-verify", verdict);

    let Some((identity, _)) = seen else { return };
    let names = [("ssl-client-subject-dn", &identity.subject), ("ssl-client-issuer-dn", &identity.issuer)];
    let certificate = check.passes_certificate.then_some(("ssl-client-cert", &identity.certificate));
    for (name, value) in names.into_iter().chain(certificate).filter(|(_, value)| !value.is_empty()) {
        headers.insert(name, value.clone());
    }
}
