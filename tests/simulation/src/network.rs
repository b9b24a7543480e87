//! The simulated link between one process and an API server, with fault injection.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use client::transport::{EventStream, Transport, Write};
use client::{Error, ListOptions, Page, Raw, RawEvent, RawKind, Target, WriteOptions};
use futures_util::future::{BoxFuture, pending, ready};
use futures_util::{FutureExt, StreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::clock::Clock;
use crate::cluster::Cluster;
use crate::host;
use crate::random::{between, chance, millis, pause, pick};
use crate::server::{self, Actor, Change, Selection, Server, rejection};

/// The maximum latency of a request or a response, in milliseconds.
pub(crate) const MAX_LATENCY: u32 = 1500;
/// The maximum delay of a watch event, in milliseconds.
pub(crate) const MAX_LAG: u32 = 5000;
/// The maximum time until a request to an unreachable member fails, in milliseconds.
const MAX_TIMEOUT: u32 = 30_000;

/// Percentages of messages, watch events or hosts that each fault hits.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Faults {
    slow: u32,
    lost: u32,
    conflict: u32,
    lag: u32,
    broken_watch: u32,
    pub(crate) clock_step: u32,
}

impl Faults {
    /// Picks fault rates. Each seed leaves some faults out, since one can hide what another would show.
    pub(crate) fn random() -> Self {
        Self {
            slow: pick(&[0, 3, 15]),
            lost: pick(&[0, 3, 10]),
            conflict: pick(&[0, 10]),
            lag: pick(&[0, 10, 40]),
            broken_watch: pick(&[0, 3, 15]),
            clock_step: pick(&[0, 0, 20, 60]),
        }
    }
}

#[derive(Default)]
struct State {
    is_closed: bool,
    partitioned_until: Duration,
}

#[derive(Clone)]
pub(crate) struct Link {
    /// The cluster that the process runs in, whose faults apply.
    cluster: Cluster,
    /// The cluster whose API server the process calls.
    destination: Cluster,
    pub(crate) actor: Actor,
    state: Arc<Mutex<State>>,
}

impl Link {
    pub(crate) fn new(cluster: &Cluster, actor: Actor) -> Self {
        Self { cluster: cluster.clone(), destination: cluster.clone(), actor, state: Arc::default() }
    }

    /// The link of the same process to the member with this URL. A partition or crash hits both.
    pub(crate) fn to_member(&self, url: &str) -> Self {
        let Actor::Daemon(_, process) = self.actor else { panic!("only a hub's daemon calls members") };
        let destination = self.cluster.members().into_iter().find(|member| member.url() == url);
        Self {
            destination: destination.expect("the member was joined"),
            actor: Actor::Hub(process),
            ..self.clone()
        }
    }

    /// Simulates the process's death: it sends and receives nothing more. Requests in flight still arrive.
    pub(crate) fn close(&self) {
        self.state.lock().is_closed = true;
    }

    pub(crate) fn partition(&self, duration: Duration) {
        self.state.lock().partitioned_until = host::elapsed() + duration;
    }

    fn is_partitioned(&self) -> bool {
        host::elapsed() < self.state.lock().partitioned_until || self.is_cut_off()
    }

    fn is_cut_off(&self) -> bool {
        matches!(self.actor, Actor::Hub(_)) && self.destination.is_cut_off()
    }

    async fn hang_if_closed(&self) {
        if self.state.lock().is_closed {
            pending::<()>().await;
        }
    }

    fn injects(&self, percent: u32, fault: &str, kind: &str) -> bool {
        let hits = chance(percent);
        if hits {
            self.cluster.server().report.fault(fault, format_args!("{kind} for {:?}", self.actor));
        }
        hits
    }

    /// Carries one message; `loss` names the fault of losing it.
    async fn carry(&self, loss: &str, kind: &str) -> Result<(), Error> {
        if self.is_cut_off() && chance(50) {
            pause(0..MAX_TIMEOUT).await;
            return Err(Error::Unreachable("timed out".into()));
        }
        let faults = self.cluster.faults();
        let is_slow = self.is_partitioned() || self.injects(faults.slow, "slow message", kind);
        pause(if is_slow { 50..MAX_LATENCY } else { 1..4 }).await;
        if self.is_partitioned() || self.injects(faults.lost, loss, kind) {
            return Err(Error::Unreachable("connection reset".into()));
        }
        Ok(())
    }

    fn call<T: Send + 'static>(
        &self,
        kind: &'static str,
        serve: impl FnOnce(&mut Server) -> Result<T, Error> + Send + 'static,
    ) -> BoxFuture<'static, Result<T, Error>> {
        assert_ne!(Clock::current(), Clock::default(), "a daemon's task has not inherited its host's clock");
        let link = self.clone();
        Box::pin(async move {
            link.hang_if_closed().await;
            link.carry("lost request", kind).await?;
            let response = serve(&mut link.destination.server());
            link.cluster.check_write_to(&link.destination, link.actor);
            link.carry("lost response", kind).await?;
            response
        })
    }
}

impl Transport for Link {
    fn get(&self, target: &Target) -> BoxFuture<'static, Result<Raw, Error>> {
        let target = target.clone();
        self.call(&server::resource(&target).kind, move |server| Ok(server.get(&target)?.json.clone()))
    }

    fn list(&self, target: &Target, options: &ListOptions) -> BoxFuture<'static, Result<Page, Error>> {
        let selection = Selection::new(target, options);
        self.call(selection.kind, move |server| Ok(server.store.list(&selection)))
    }

    fn watch(
        &self,
        target: &Target,
        options: &ListOptions,
    ) -> BoxFuture<'static, Result<EventStream, Error>> {
        let (link, selection) = (self.clone(), Selection::new(target, options));
        let revision = options.resource_version.parse().expect("a watch follows a list");
        self.call(selection.kind, move |server| {
            let history = server.store.history(selection.kind);
            let position = history.borrow().partition_point(|change| change.revision <= revision);
            // A server need not send bookmarks, and a standby that gets none has to list.
            let bookmark =
                chance(97).then(|| (history.borrow().len(), server.store.revision(selection.kind)));
            let events = stream::try_unfold(
                Watch { link, selection, history, position, bookmark },
                |mut watch| async { Ok(Some((watch.next().await?, watch))) },
            );
            Ok(events.boxed())
        })
    }

    fn write(
        &self,
        target: &Target,
        write: Write,
        options: &WriteOptions<'_>,
    ) -> BoxFuture<'static, Result<Raw, Error>> {
        assert!(!options.dry_run, "dry runs are not simulated");
        let (actor, target, kind) = (self.actor, target.clone(), server::resource(target).kind.as_str());
        if kind == "Event" {
            // No controller reads them, and they would be most of the writes.
            return ready(Err(rejection(403, "Forbidden", &target.name, "events are not simulated"))).boxed();
        }
        let conflicts = kind != "Lease"
            && !target.name.is_empty()
            && self.injects(self.cluster.faults().conflict, "conflict", kind);
        let manager = options.field_manager.to_owned();
        // A task of its own: dropping the call does not recall the request.
        let call = tokio::spawn(self.call(kind, move |server| {
            if conflicts {
                server.edit(Actor::User, &target, |_| {});
            }
            server.write(actor, &target, &write, &manager)
        }));
        call.map(|joined| joined.expect("nothing aborts a request")).boxed()
    }

    fn document(&self, path: &str, _accept: &str) -> BoxFuture<'static, Result<Raw, Error>> {
        let path = path.to_owned();
        self.call("discovery", move |server| Ok(server.document(&path)))
    }
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.actor.fmt(f)
    }
}

/// Delivers the changes of one kind in order; each watch lags by itself.
struct Watch {
    link: Link,
    selection: Selection,
    history: watch::Receiver<Vec<Change>>,
    position: usize,
    /// The position at which a bookmark follows the changes from before the watch, and its revision.
    bookmark: Option<(usize, u64)>,
}

impl Watch {
    async fn next(&mut self) -> Result<RawEvent, Error> {
        let (event, at) = loop {
            if let Some((_, revision)) = self.bookmark.take_if(|(position, _)| *position == self.position) {
                let object = serde_json::json!({"metadata": {"resourceVersion": revision.to_string()}});
                return Ok(RawEvent { kind: RawKind::Bookmark, object: object.to_string().into() });
            }
            let history = self.history.wait_for(|history| history.len() > self.position).await;
            let change = &history.expect("the store outlives its watches")[self.position];
            self.position += 1;
            if let Some(event) = self.selection.event(change) {
                break (event, change.at);
            }
        };
        let (link, kind, faults) = (&self.link, self.selection.kind, self.link.cluster.faults());
        link.hang_if_closed().await;
        if link.injects(faults.broken_watch, "relist", kind) {
            pause(0..between(1..MAX_LAG)).await;
            return Err(rejection(410, "Expired", kind, "too old resource version"));
        }
        if link.is_partitioned() || link.injects(faults.broken_watch, "broken watch", kind) {
            return Err(Error::Unreachable("connection reset".into()));
        }
        let lag = millis(if link.injects(faults.lag, "delayed watch", kind) { 20..MAX_LAG } else { 1..6 });
        if let Some(rest) = (at + lag).checked_sub(host::elapsed()) {
            sleep(rest).await;
        }
        Ok(event)
    }
}
