//! The requests that have failed lately at each backend of a route, for `wlctl why`.

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use http::HeaderMap;
use http::header::{HOST, LOCATION, SET_COOKIE};
use http::request::Parts;
use jiff::{SignedDuration, Timestamp};
use parking_lot::{Mutex, RwLock};
use serde::Serialize;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::failure::BackendError;
use crate::table::{Source, Table};

const MAX_BACKENDS_PER_ROUTE: usize = 64;
/// Maximum number of the kinds of failure in a backend's history.
const MAX_HISTORY: usize = 4;
/// A kind of failure leaves the history once it has not occurred for this long.
const HISTORY_AGE: SignedDuration = SignedDuration::from_mins(10);
/// A wildcard host has any number of names.
const MAX_UNROUTED_HOSTS: usize = 256;
/// The precision of a success's time. Between two ticks, a successful request writes to no shared memory.
const TICK: Duration = Duration::from_millis(100);

/// The last of `count` failed requests. Whoever may read the route sees it, so it has no query and no client.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct FailedRequest {
    pub time: Timestamp,
    pub count: u64,
    /// The method, the host, and the path as the backend got it.
    pub request: String,
    pub status: u16,
    /// Why the proxy responded itself, if it did.
    pub error: Option<&'static str>,
    pub endpoint: Option<SocketAddr>,
    pub backend_error: Option<BackendError>,
}

/// Which failed requests are counted together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Series {
    /// All since the backend last succeeded.
    Streak,
    /// The recent ones with one status and error, whatever came between them.
    History,
}

/// A series of a route's failed requests.
#[derive(Debug)]
pub(crate) struct Failures {
    pub source: Arc<Source>,
    /// The upstream's name; empty if the requests had none.
    pub backend: Box<str>,
    pub series: Series,
    pub last: FailedRequest,
}

/// The state of all routes that have had a request.
#[derive(Debug)]
pub(crate) struct Outcomes {
    started: Instant,
    routes: RwLock<HashMap<Arc<Source>, Vec<Backend>>>,
    /// By host: the requests that matched none of its paths.
    unrouted: Mutex<HashMap<String, FailedRequest>>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct Backend {
    /// The upstream's name; empty for the rules without one.
    name: Box<str>,
    /// In ticks since the start, counted from 1.
    last_success: AtomicU64,
    is_failing: AtomicBool,
    failure: Mutex<Option<FailedRequest>>,
    history: Mutex<Vec<FailedRequest>>,
}

impl Default for Outcomes {
    fn default() -> Self {
        Self {
            started: Instant::now(),
            routes: RwLock::default(),
            unrouted: Mutex::default(),
            changed: Notify::new(),
        }
    }
}

impl Outcomes {
    pub(super) fn succeeded(&self, source: &Arc<Source>, backend: &str, at: Instant) {
        let tick = ((at - self.started).as_millis() / TICK.as_millis()) as u64 + 1;
        self.update(source, backend, |backend| {
            if backend.last_success.load(Ordering::Relaxed) < tick {
                backend.last_success.store(tick, Ordering::Relaxed);
            }
            if backend.is_failing.load(Ordering::Relaxed) {
                backend.set_failure(|_| None);
                self.changed.notify_one();
            }
        });
    }

    pub(super) fn failed(&self, source: &Arc<Source>, backend: &str, request: FailedRequest) {
        self.update(source, backend, |backend| {
            backend.remember(request.clone());
            backend.set_failure(|last| Some(request.after(last)));
        });
        self.changed.notify_one();
    }

    pub(super) fn unrouted(&self, host: &str, request: FailedRequest) {
        let mut hosts = self.unrouted.lock();
        let last = hosts.remove(host);
        if hosts.len() == MAX_UNROUTED_HOSTS {
            let oldest = hosts.values().map(|request| request.time).min();
            hosts.retain(|_, request| Some(request.time) != oldest);
        }
        hosts.insert(host.to_owned(), request.after(last.as_ref()));
        self.changed.notify_one();
    }

    /// Forgets the routes that are not in `table`.
    pub(super) fn retain(&self, table: &Table) {
        let mut removed: HashSet<Arc<Source>> = self.routes.read().keys().cloned().collect();
        let mut rules = table.listeners.values().flat_map(|listener| listener.routes.rules());
        while let (false, Some(rule)) = (removed.is_empty(), rules.next()) {
            removed.remove(&rule.source);
        }
        self.remove(&removed);
    }

    /// Forgets the routes that have left the table. Call it for each new table.
    pub(super) fn remove(&self, removed: &HashSet<Arc<Source>>) {
        // A host may now be another namespace's, which must not see the paths of earlier visitors.
        let mut is_changed = !std::mem::take(&mut *self.unrouted.lock()).is_empty();

        for source in removed {
            is_changed |= self.routes.write().remove(source).is_some();
        }
        if is_changed {
            self.changed.notify_one();
        }
    }

    /// Returns once the failures may have changed since the last call.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// The streak and the history of each backend.
    pub(crate) fn failures(&self, now: Timestamp) -> Vec<Failures> {
        let mut failures = Vec::new();
        for (source, backends) in &*self.routes.read() {
            for backend in backends {
                let of = |series, last| Failures {
                    source: source.clone(),
                    backend: backend.name.clone(),
                    series,
                    last,
                };
                failures.extend(backend.failure.lock().clone().map(|last| of(Series::Streak, last)));

                let history = backend.history.lock();
                let recent = history.iter().filter(|last| last.is_recent(now));
                failures.extend(recent.map(|last| of(Series::History, last.clone())));
            }
        }
        failures
    }

    pub(crate) fn unrouted_hosts(&self) -> HashMap<String, FailedRequest> {
        self.unrouted.lock().clone()
    }

    /// The start of the route's last successful request to `backend`, or to any backend if that is empty.
    pub(crate) fn last_success(&self, source: &Source, backend: &str) -> Option<Timestamp> {
        let routes = self.routes.read();
        let backends =
            routes.get(source)?.iter().filter(|known| backend.is_empty() || *known.name == *backend);
        let tick = backends.map(|known| known.last_success.load(Ordering::Relaxed)).max()?.checked_sub(1)?;

        let since_start = Duration::from_millis(tick * TICK.as_millis() as u64);
        Timestamp::now().checked_sub(self.started.elapsed().saturating_sub(since_start)).ok()
    }

    fn update(&self, source: &Arc<Source>, name: &str, change: impl FnOnce(&Backend)) {
        let is_named = |backend: &&Backend| *backend.name == *name;
        if let Some(backend) = self.routes.read().get(source).and_then(|all| all.iter().find(is_named)) {
            return change(backend);
        }

        let mut routes = self.routes.write();
        let backends = routes.entry(source.clone()).or_default();
        if let Some(backend) = backends.iter().find(is_named) {
            return change(backend);
        }

        // The earliest may no longer be a backend of the route.
        if backends.len() == MAX_BACKENDS_PER_ROUTE {
            backends.remove(0);
        }
        let backend = Backend { name: name.into(), ..Backend::default() };
        change(&backend);
        backends.push(backend);
    }
}

impl Backend {
    fn remember(&self, request: FailedRequest) {
        let mut history = self.history.lock();
        history.retain(|known| known.is_recent(request.time));
        let same =
            history.iter().position(|known| (known.status, known.error) == (request.status, request.error));
        let last = same.map(|at| history.remove(at));
        history.push(request.after(last.as_ref()));

        // Any visitor can cause a client error, which must not displace a server's. The oldest is first.
        if history.len() > MAX_HISTORY {
            let client_error = history.iter().position(|known| (400..500).contains(&known.status));
            history.remove(client_error.unwrap_or(0));
        }
    }

    fn set_failure(&self, next: impl FnOnce(Option<&FailedRequest>) -> Option<FailedRequest>) {
        let mut failure = self.failure.lock();
        *failure = next(failure.as_ref());
        self.is_failing.store(failure.is_some(), Ordering::Relaxed);
    }
}

impl FailedRequest {
    fn is_recent(&self, now: Timestamp) -> bool {
        now.duration_since(self.time) < HISTORY_AGE
    }

    fn after(self, last: Option<&Self>) -> Self {
        Self { count: last.map_or(1, |last| last.count.saturating_add(1)), ..self }
    }
}

/// Whether a browser that follows the response would send the same request again.
pub(super) fn redirects_to_itself(request: &Parts, is_tls: bool, response: &HeaderMap) -> bool {
    let scheme = if is_tls { "https://" } else { "http://" };
    let target = || {
        let location = response.get(LOCATION)?.to_str().ok()?;
        let host = request.headers.get(HOST)?.to_str().ok()?;
        if location.starts_with('/') {
            Some(location)
        } else {
            location.strip_prefix(scheme)?.strip_prefix(host)
        }
    };

    let own = request.uri.path_and_query().map_or("/", |path| path.as_str());
    request.method.is_safe() && !response.contains_key(SET_COOKIE) && target() == Some(own)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hosts_next_owner_sees_no_earlier_request() {
        let outcomes = Outcomes::default();
        outcomes.unrouted("shop.test", request());
        outcomes.retain(&Table::default());
        assert!(outcomes.unrouted_hosts().is_empty());
    }

    #[test]
    fn only_a_redirect_that_changes_nothing_is_a_loop() {
        for (method, is_tls, location, cookie, expected) in [
            ("GET", true, "https://shop.test/a?b", false, true),
            ("GET", false, "/a?b", false, true),
            ("GET", false, "https://shop.test/a?b", false, false),
            ("GET", true, "https://shop.test/a", false, false),
            ("GET", true, "/a?b", true, false),
            ("POST", true, "/a?b", false, false),
        ] {
            let request = http::Request::builder()
                .method(method)
                .uri("/a?b")
                .header(HOST, "shop.test")
                .body(())
                .unwrap();
            let mut response = HeaderMap::from_iter([(LOCATION, location.parse().unwrap())]);
            response.extend(cookie.then(|| (SET_COOKIE, "a=b".parse().unwrap())));
            assert_eq!(
                redirects_to_itself(&request.into_parts().0, is_tls, &response),
                expected,
                "{method} {location}"
            );
        }
    }

    fn request() -> FailedRequest {
        FailedRequest {
            time: Timestamp::now(),
            count: 1,
            request: "GET shop.test/".to_owned(),
            status: 502,
            error: None,
            endpoint: None,
            backend_error: None,
        }
    }

    fn counts(outcomes: &Outcomes, series: Series, now: Timestamp) -> Vec<String> {
        let own = outcomes.failures(now).into_iter().filter(|failures| failures.series == series);
        own.map(|Failures { backend, last, .. }| format!("{backend} {}x{}", last.count, last.status))
            .collect()
    }

    #[test]
    fn neither_a_success_nor_client_errors_erase_a_server_error() {
        let (outcomes, source) = (Outcomes::default(), Arc::new(Source::default()));
        let start = Timestamp::UNIX_EPOCH;
        for status in [500, 400, 401, 500, 403, 404, 404] {
            outcomes.failed(&source, "web", FailedRequest { time: start, status, ..request() });
            outcomes.succeeded(&source, "web", Instant::now());
        }
        assert_eq!(
            counts(&outcomes, Series::History, start),
            ["web 1x401", "web 2x500", "web 1x403", "web 2x404"]
        );

        let later = start + HISTORY_AGE;
        assert!(counts(&outcomes, Series::History, later).is_empty());
        outcomes.failed(&source, "web", FailedRequest { time: later, status: 500, ..request() });
        assert_eq!(counts(&outcomes, Series::History, later), ["web 1x500"]);
    }

    #[test]
    fn a_success_ends_the_streak_of_its_own_backend_only() {
        let (outcomes, source) = (Outcomes::default(), Arc::new(Source::default()));
        let counts = || counts(&outcomes, Series::Streak, Timestamp::now());
        for backend in ["api", "web", "api"] {
            outcomes.failed(&source, backend, request());
        }
        assert_eq!(counts(), ["api 2x502", "web 1x502"]);

        outcomes.succeeded(&source, "web", Instant::now());
        assert_eq!(counts(), ["api 2x502"]);
        assert_eq!(
            ["api", "web", ""].map(|name| outcomes.last_success(&source, name).is_some()),
            [false, true, true]
        );

        outcomes.retain(&Table::default());
        assert!(counts().is_empty());
    }

    #[test]
    fn visitors_cannot_grow_the_state() {
        let (outcomes, source) = (Outcomes::default(), Arc::new(Source::default()));
        for name in (0..1000).map(|number| number.to_string()) {
            outcomes.unrouted(&name, request());
            outcomes.failed(&source, &name, request());
        }
        assert!(outcomes.unrouted_hosts().len() <= MAX_UNROUTED_HOSTS);
        assert_eq!(counts(&outcomes, Series::Streak, Timestamp::now()).len(), MAX_BACKENDS_PER_ROUTE);
    }
}
