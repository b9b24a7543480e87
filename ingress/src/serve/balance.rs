//! Overrides weights and round-robin: canaries by header or cookie, and session affinity.

use std::net::{IpAddr, SocketAddr};

use http::{HeaderMap, HeaderValue};
use jiff::{SignedDuration, Timestamp};

use crate::table::{Affinity, Canary, Rule, Target, Upstream, Variables, cookies};

/// The most cookies of the affinity's name that are tried. Each path of a site may have set one.
const MAX_COOKIES: usize = 4;

/// The index of the backend that a request to a rule with a canary must take, if its weights do not decide.
pub(super) fn canary_backend(
    rule: &Rule,
    canary: &Canary,
    affinity: Option<&Affinity>,
    headers: &HeaderMap,
) -> Option<usize> {
    let upstream = |index: usize| match &rule.backends.get(index)?.target {
        Target::Upstream(upstream) => Some(&**upstream),
        Target::Status(_) => None,
    };
    if upstream(1).is_none_or(Upstream::is_empty) {
        return Some(0);
    }
    let by_session = || {
        let Affinity::Cookie { name, .. } = affinity? else { return None };
        (0..2).find(|index| upstream(*index).and_then(|upstream| session(upstream, name, headers)).is_some())
    };
    let by_word = |word: &[u8]| ["never", "always"].iter().position(|known| known.as_bytes() == word);
    let by_header = || {
        let (name, expected) = canary.header.as_ref()?;
        let value = headers.get(name)?.as_bytes();
        expected.as_ref().map_or_else(|| by_word(value), |expected| expected.matches(value).then_some(1))
    };
    by_session().or_else(by_header).or_else(|| by_word(cookies(headers, canary.cookie.as_ref()?).next()?))
}

/// The endpoint to try first.
pub(super) fn preferred_endpoint(
    affinity: &Affinity,
    upstream: &Upstream,
    variables: &Variables<'_>,
) -> Option<SocketAddr> {
    match affinity {
        Affinity::Cookie { name, .. } => session(upstream, name, &variables.request.headers),
        Affinity::Hash(key) => {
            // Rendezvous hashing: only the keys of an endpoint that leaves or joins move.
            let key = process::fnv::hash64(&variables.render(key));
            upstream.select(|endpoints| endpoints.iter().max_by_key(|endpoint| hash(key, endpoint)))
        }
    }
}

/// The `Set-Cookie` that keeps a client on `endpoint`, through any replica.
pub(super) fn session_cookie(
    affinity: &Affinity,
    upstream: &Upstream,
    endpoint: SocketAddr,
    is_https: bool,
    now: Timestamp,
) -> Option<HeaderValue> {
    let Affinity::Cookie { name, path, expires, attributes } = affinity else { return None };
    let (id, path) = (hash(seed(upstream), &endpoint), path.as_deref().unwrap_or("/"));
    let secure = if is_https && !attributes.contains("; Secure") { "; Secure" } else { "" };
    let end = expires.and_then(|seconds| now.checked_add(SignedDuration::from_secs(seconds.into())).ok());
    let expires =
        end.map(|end| end.strftime("; Expires=%a, %d-%b-%y %H:%M:%S GMT").to_string()).unwrap_or_default();

    format!("{name}={id:016x}; Path={path}{expires}{attributes}{secure}").try_into().ok()
}

fn session(upstream: &Upstream, cookie: &str, headers: &HeaderMap) -> Option<SocketAddr> {
    cookies(headers, cookie).take(MAX_COOKIES).find_map(|value| {
        let (id, seed) = (u64::from_str_radix(str::from_utf8(value).ok()?, 16).ok()?, seed(upstream));
        upstream.select(|endpoints| endpoints.iter().find(|endpoint| hash(seed, endpoint) == id))
    })
}

fn seed(upstream: &Upstream) -> u64 {
    process::fnv::hash64(upstream.name().as_bytes())
}

/// Every replica and release must compute this alike. The mixer is SplitMix64's, since FNV leaves similar inputs ordered.
fn hash(seed: u64, endpoint: &SocketAddr) -> u64 {
    let address = match endpoint.ip() {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    };
    [(address >> 64) as u64, address as u64, endpoint.port().into()].into_iter().fold(seed, |hash, word| {
        let steps = [(30, 0xbf58_476d_1ce4_e5b9), (27, 0x94d0_49bb_1331_11eb), (31, 1)];
        steps
            .into_iter()
            .fold(hash ^ word, |hash, (shift, factor)| (hash ^ hash >> shift).wrapping_mul(factor))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::Protocol;

    /// The date is the example of `ngx.cookie_time` in lua-nginx-module's manual.
    #[test]
    fn a_session_cookie_expires_at_a_date() {
        let affinity =
            Affinity::Cookie { name: "a".into(), path: None, expires: Some(35), attributes: "".into() };
        let upstream = Upstream::new("web", Protocol::Http1);
        let now = Timestamp::from_second(1_290_079_620).unwrap();

        let cookie = session_cookie(&affinity, &upstream, ([10, 0, 0, 1], 80).into(), false, now).unwrap();
        assert!(cookie.as_bytes().ends_with(b"; Path=/; Expires=Thu, 18-Nov-10 11:27:35 GMT"), "{cookie:?}");
    }
}
