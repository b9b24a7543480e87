//! The reflector, as client-go's `Reflector.ListAndWatch`: lists a collection, watches from that resourceVersion, and
//! relists when the version has expired.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use process::Backoff;
use tokio::sync::MutexGuard;
use tokio::time::Instant;
use tracing::{debug, warn};

use crate::catch_up::CatchUp;
use crate::continuity::{Continuity, OpenWatch};
use crate::projection::PartialMetadata;
use crate::retry::jitter;
use crate::{Client, Error, ListOptions, Raw, RawEvent, RawKind, Target, View};

/// Objects in each page of a list.
const PAGE_SIZE: i64 = 500;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));
/// A longer `Retry-After` is cut to this: the cache is stale meanwhile.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(60);

/// The longest back-off while an unreachable server's watch can still be resumed, which costs it little.
const MAX_RESUME_DELAY: Duration = Duration::from_secs(2);
/// This long after the last event or bookmark the outage is no mere restart, and the usual back-off applies.
const FAST_RESUME_WINDOW: Duration = Duration::from_secs(180);

/// Opening a watch has no deadline. One that takes longer than this releases the reconnect lock to the next.
const MAX_RECONNECT_LOCK_TIME: Duration = Duration::from_secs(60);
/// Consecutive failures before a warning is logged; a server's restart causes fewer.
const WARN_AFTER_FAILURES: u32 = 6;

/// An event of [`list_and_watch`]: [`Delta`] with each list collected into one event.
#[derive(Debug)]
pub enum ReflectorEvent {
    /// The complete collection and its resourceVersion. It replaces all earlier state.
    Replaced(Vec<Raw>, String),
    /// A watch event that follows the last list.
    Changed(RawEvent),
}

/// An event of a paginated list-and-watch.
#[derive(Debug)]
pub enum Delta {
    /// A list is about to be requested. Discard the items of an unfinished one.
    ListBegins,
    /// One object of the list.
    Listed(Raw),
    /// The list is complete at this resourceVersion: objects that it lacked are gone.
    ListEnds(String),
    /// A watch event that follows the last list.
    Changed(RawEvent),
}

/// The reflector's position.
#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    /// A list is needed.
    NeedsList,
    /// Every change up to this resourceVersion was delivered.
    Watching(String),
}

impl State {
    /// The state after a watch has ended: it resumes unless the server no longer knows the resourceVersion.
    fn after(self, error: Option<&Error>) -> Self {
        match error {
            Some(error) if error.is_gone() || error.is_version_too_large() => Self::NeedsList,
            _ => self,
        }
    }
}

/// Lists and watches a collection until the future is dropped, retrying with back-off. For typed objects an
/// [`crate::Informer`] is more convenient.
pub async fn list_and_watch(
    client: &Client,
    target: &Target,
    options: &ListOptions,
    mut on_event: impl FnMut(ReflectorEvent),
) {
    let mut listed = Vec::new();
    let collect = |delta| match delta {
        Delta::ListBegins => listed.clear(),
        Delta::Listed(json) => listed.push(json),
        Delta::ListEnds(version) => on_event(ReflectorEvent::Replaced(std::mem::take(&mut listed), version)),
        Delta::Changed(event) => on_event(ReflectorEvent::Changed(event)),
    };
    list_and_watch_paged(client, target, options, View::Whole, collect).await;
}

/// Lists and watches a collection like [`list_and_watch`], but holds at most one page of a list.
///
/// A client's watches of single objects are reopened one at a time. A kubelet has one for each ConfigMap and Secret in
/// use, and all of a large cluster's at once would keep a restarted server from recovering.
pub async fn list_and_watch_paged(
    client: &Client,
    target: &Target,
    options: &ListOptions,
    view: View,
    on_event: impl FnMut(Delta),
) {
    list_and_watch_with_fallback(client, None, target, options, view, on_event).await;
}

/// Runs the reflector. Each list tries `preferred` first, and `fallback` if that fails.
pub(crate) async fn list_and_watch_with_fallback(
    client: &Client,
    preferred: Option<&Target>,
    fallback: &Target,
    options: &ListOptions,
    view: View,
    mut on_event: impl FnMut(Delta),
) {
    let mut reflector = Reflector::new(client, preferred, fallback, options, view);
    loop {
        let delta = poll_fn(|context| reflector.poll_next(context)).await;
        // A panic over one object must not end the watch of all others.
        let _ = process::contain(|| on_event(delta));
    }
}

/// [`reflect`] as a generator. It holds no callback, so it is compiled once whether or not the callback is `Send`.
struct Reflector<'a> {
    running: BoxFuture<'a, ()>,
    outbox: Arc<Outbox>,
}

impl<'a> Reflector<'a> {
    fn new(
        client: &'a Client,
        preferred: Option<&'a Target>,
        fallback: &'a Target,
        options: &'a ListOptions,
        view: View,
    ) -> Self {
        let outbox = Arc::<Outbox>::default();
        Self {
            running: Box::pin(reflect(client, preferred, fallback, options, view, outbox.clone())),
            outbox,
        }
    }

    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Delta> {
        let _never_ready = self.running.as_mut().poll(context);
        self.outbox.0.lock().take().map_or(Poll::Pending, Poll::Ready)
    }
}

#[derive(Default)]
struct Outbox(parking_lot::Mutex<Option<Delta>>);

impl Outbox {
    /// Returns once the delta was applied. No waker is needed: whoever takes a delta polls again.
    async fn send(&self, delta: Delta) {
        *self.0.lock() = Some(delta);
        poll_fn(|_| if self.0.lock().is_some() { Poll::Pending } else { Poll::Ready(()) }).await;
    }
}

async fn reflect(
    client: &Client,
    preferred: Option<&Target>,
    fallback: &Target,
    options: &ListOptions,
    view: View,
    outbox: Arc<Outbox>,
) {
    let catch_up = CatchUp::new(client);
    let (mut state, mut target) = (State::NeedsList, fallback);
    let (mut failures, mut continuity) = (0, Continuity::new(Instant::now()));
    let (is_single, mut reconnect_guard) = (options.fields.starts_with("metadata.name="), None);
    loop {
        if is_single && failures > 0 && reconnect_guard.is_none() {
            reconnect_guard = Some(client.reconnect_lock.lock().await);
        }
        let result = match state.clone() {
            State::NeedsList => {
                target = preferred.unwrap_or(fallback);
                let mut listed = catch_up.list(list(client, target, options, view, &outbox)).await;
                if preferred.is_some() && listed.is_err() {
                    target = fallback;
                    listed = catch_up.list(list(client, target, options, view, &outbox)).await;
                }
                if let Ok(version) = &listed {
                    outbox.send(Delta::ListEnds(version.clone())).await;
                    (state, continuity) = (State::Watching(version.clone()), Continuity::new(Instant::now()));
                }
                listed.map(drop)
            }
            State::Watching(version) => {
                let started = Instant::now();
                let options = ListOptions { resource_version: version.clone(), ..options.clone() };
                let opening = Box::pin(catch_up.watch(client, target, &options, view));
                let (reached, result) = match open(opening, &mut reconnect_guard).await {
                    Ok(opened) => watch(opened, version, &mut continuity, &outbox).await,
                    Err(error) if error.code() == Some(429) => (state.clone(), Err(error)),
                    Err(error) if is_outage(&error) && continuity.is_verifiable() => {
                        (state.clone(), Err(error))
                    }
                    Err(error) => (State::NeedsList, Err(error)),
                };
                // A list alone is no recovery: else a watch that always fails would cause a flood of lists.
                if reached != State::NeedsList && (reached != state || started.elapsed() > BACKOFF.max) {
                    failures = 0;
                } else if result.is_ok() {
                    // A server that ends watches as soon as they begin must not be flooded with them.
                    tokio::time::sleep(BACKOFF.initial).await;
                }
                state = reached.after(result.as_ref().err());
                result
            }
        };
        if let Err(error) = result {
            failures += 1;
            // The next in line would fare no better with a server that is down or overloaded.
            if !is_outage(&error) {
                reconnect_guard = None;
            }
            if error.is_gone() {
                debug!(resource = target.resource, "watch resourceVersion expired; relisting");
            } else if failures < WARN_AFTER_FAILURES {
                debug!(resource = target.resource, %error, "watch failed; retrying");
            } else {
                warn!(resource = target.resource, %error, failures, "watch failed; retrying");
            }
            let retry_after = error.retry_after().unwrap_or_default().min(MAX_RETRY_AFTER);
            let resumes = state != State::NeedsList
                && matches!(error, Error::Unreachable(_))
                && continuity.confirmed.elapsed() < FAST_RESUME_WINDOW;
            let delay = BACKOFF.delay(failures).min(if resumes { MAX_RESUME_DELAY } else { BACKOFF.max });
            catch_up.sleep(jitter(delay.max(retry_after))).await;
        }
    }
}

/// Whether the server is down, starting or overloaded, which says nothing about the request.
fn is_outage(error: &Error) -> bool {
    matches!(error, Error::Unreachable(_)) || error.code() == Some(429) || error.retry_after().is_some()
}

/// Delivers the objects of a list, and returns its resourceVersion.
async fn list(
    client: &Client,
    target: &Target,
    options: &ListOptions,
    view: View,
    outbox: &Outbox,
) -> Result<String, Error> {
    outbox.send(Delta::ListBegins).await;
    let mut options = ListOptions { limit: PAGE_SIZE, ..options.clone() };
    loop {
        let page = match client.list_as(target, &options, view).await {
            // Paging again could expire again; a single response cannot.
            Err(error) if error.is_gone() && !options.continue_token.is_empty() => {
                outbox.send(Delta::ListBegins).await;
                options = ListOptions { limit: 0, continue_token: String::new(), ..options };
                continue;
            }
            page => page?,
        };
        for json in page.items {
            outbox.send(Delta::Listed(json)).await;
        }
        if page.continue_token.is_empty() {
            return Ok(page.resource_version);
        }
        options.continue_token = page.continue_token;
        options.resource_version.clear();
    }
}

/// Opens a watch, and releases `reconnect_guard` once it is open.
async fn open(
    mut opening: impl Future<Output = Result<OpenWatch, Error>> + Unpin,
    reconnect_guard: &mut Option<MutexGuard<'_, ()>>,
) -> Result<OpenWatch, Error> {
    let in_time = tokio::time::timeout(MAX_RECONNECT_LOCK_TIME, &mut opening).await;
    let opened = match in_time {
        Ok(opened) => opened,
        Err(_) => {
            *reconnect_guard = None;
            opening.await
        }
    };
    opened.inspect(|_| *reconnect_guard = None)
}

/// Delivers events until the stream ends; returns the state reached and why it ended.
async fn watch(
    OpenWatch { mut events, store }: OpenWatch,
    version: String,
    continuity: &mut Continuity,
    outbox: &Outbox,
) -> (State, Result<(), Error>) {
    if !continuity.resume(store, Instant::now()) {
        debug!(version, "the store may have been restored; relisting");
        return (State::NeedsList, Ok(()));
    }
    // Only the last event's version counts, so the others are not parsed here.
    let mut last = None;
    let result = loop {
        let event = match events.next().await {
            Some(Ok(event)) => event,
            Some(Err(error)) => break Err(error),
            None => break Ok(()),
        };
        (last, continuity.confirmed) = (Some(event.object.clone()), Instant::now());
        if event.kind != RawKind::Bookmark {
            outbox.send(Delta::Changed(event)).await;
        }
    };
    let version_of = |json: Raw| Some(PartialMetadata::parse(&json)?.resource_version);
    match last.map_or(Some(version), |json| version_of(json).filter(|reached| !reached.is_empty())) {
        Some(reached) => (State::Watching(reached), result),
        None => (State::NeedsList, Err(Error::Protocol("an event without a resourceVersion".to_owned()))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Page;
    use crate::tests::{Mock, status};
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Status;

    #[test]
    fn only_an_unknown_version_makes_it_list_again() {
        let at = State::Watching("7".to_owned());
        let gone = Error::Api(Box::new(Status { code: Some(410), ..Default::default() }));
        assert_eq!(at.clone().after(Some(&gone)), State::NeedsList);
        assert_eq!(at.clone().after(Some(&Error::Unreachable("".into()))), at);
        let future = br#"{"code": 504, "details": {"causes": [{"reason": "ResourceVersionTooLarge"}]}}"#;
        assert_eq!(at.clone().after(Some(&Error::from_status_json(future))), State::NeedsList);
        assert_eq!(at.clone().after(None), at);
    }

    #[tokio::test(start_paused = true)]
    async fn an_expired_continue_token_leads_to_one_full_list() {
        let page = |items: &[&'static str], token: &str| {
            let items = items.iter().map(|item| Raw::from(*item)).collect();
            Ok(Page { items, resource_version: "9".to_owned(), continue_token: token.to_owned() })
        };
        let mock = Mock::default();
        mock.state().pages.extend([page(&["a"], "next"), Err(status(410, "Expired")), page(&["a", "b"], "")]);
        let (client, target, options) = (mock.client(), Target::default(), ListOptions::default());
        let mut events = Vec::new();
        let reflecting = list_and_watch(&client, &target, &options, |event| events.push(event));
        tokio::time::timeout(BACKOFF.initial / 2, reflecting).await.unwrap_err();
        assert!(matches!(&events[..], [ReflectorEvent::Replaced(items, _)] if *items == ["a", "b"]));
        assert_eq!(mock.state().limits, [PAGE_SIZE, PAGE_SIZE, 0]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_watch_that_cannot_be_opened_leads_to_lists_with_back_off() {
        let mock = Mock::default();
        let (client, target, options) = (mock.client(), Target::default(), ListOptions::default());
        tokio::time::timeout(BACKOFF.initial * 62, list_and_watch(&client, &target, &options, drop))
            .await
            .unwrap_err();
        // After 0, 1, 3, 7, 15 and 31 times the first delay, plus jitter.
        assert_eq!(mock.state().limits.len(), 6);
    }

    #[tokio::test(start_paused = true)]
    async fn watches_of_single_objects_wait_for_the_one_that_tries_the_server() {
        let mock = Mock::default();
        let (client, target) = (mock.client(), Target::default());
        let options = ListOptions { fields: "metadata.name=a".to_owned(), ..ListOptions::default() };
        // One attempt each, and four more by whichever has the turn.
        mock.state().pages.extend((0..14).map(|_| Err(Error::Unreachable("".into()))));
        let listed = [(); 10].map(|()| std::cell::Cell::new(false));
        let each =
            listed.iter().map(|listed| list_and_watch(&client, &target, &options, |_| listed.set(true)));
        let mut all = futures_util::future::join_all(each);
        tokio::time::timeout(BACKOFF.initial * 30, &mut all).await.unwrap_err();
        assert_eq!(mock.state().limits.len(), 14);
        tokio::time::timeout(BACKOFF.initial * 30, &mut all).await.unwrap_err();
        assert!(listed.iter().all(std::cell::Cell::get));
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_list_of_the_preferred_collection_falls_back_at_once() {
        let mock = Mock::default();
        mock.state().pages.push_back(Err(status(403, "Forbidden")));
        let (client, target, options) = (mock.client(), Target::default(), ListOptions::default());
        let reflecting =
            list_and_watch_with_fallback(&client, Some(&target), &target, &options, View::Whole, drop);
        tokio::time::timeout(BACKOFF.initial / 2, reflecting).await.unwrap_err();
        assert_eq!(mock.state().limits.len(), 2);
    }
}
