//! The gRPC channel to the store: uses one member at a time, and fails over when it fails or another is faster.
//!
//! Slowness alone proves nothing on a loaded machine. A slow member is left only for one that has just served the same
//! read, and its calls under way are failed only if it responds to nothing at all.
//!
//! `docs/decisions/0011-cost-of-a-request.md` says why this is not tonic's channel.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use anyhow::Context as _;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use http::{Request, Response};
use proto::etcd::kv_client::KvClient;
use tokio::sync::Mutex;
use tokio::time::{Duration, Instant, sleep, timeout_at};
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;
use tonic::body::Body;
use tower::Service;
use tracing::{debug, info};

use super::connection::{CALL_TIMEOUT, Connection, Member, Reply};
use super::kv::cheapest_read;
use crate::settings::StoreArgs;

/// Head start of a member over the next one in the search for one that serves.
const STAGGER: Duration = Duration::from_millis(250);
/// After this long, a pending read is also tried on the other members.
const SLOW_READ: Duration = Duration::from_millis(400);
/// The margin by which another member must be faster. After an election all serve again at about the same time.
const FAILOVER_MARGIN: Duration = Duration::from_millis(200);
/// An abandoned member that does not respond for this long is frozen or partitioned.
const SILENCE_TIMEOUT: Duration = Duration::from_millis(1500);

/// Carries the calls of tonic's clients; none is ever sent twice. Clones share the connection.
#[derive(Clone)]
pub(super) struct Channel(Arc<Members>);

struct Members {
    /// In order of preference.
    all: Vec<Member>,
    /// The connection in use, with its member's index. Locked during a search.
    current: Mutex<Option<(usize, Connection)>>,
}

/// A certificate reload replaces the channel. Its watch must end too: no other call would notice a silent member.
impl Drop for Members {
    fn drop(&mut self) {
        self.current.get_mut().iter().for_each(|(_, connection)| connection.abandon());
    }
}

impl Channel {
    /// Checks addresses and certificates; connects with the first call.
    pub(super) fn new(flags: &StoreArgs) -> anyhow::Result<Self> {
        let member = |url: &String| Member::new(url, flags).with_context(|| url.clone());
        let all = flags.etcd_servers.iter().map(member).collect::<anyhow::Result<Vec<_>>>()?;
        Ok(Self(Arc::new(Members { all, current: Mutex::default() })))
    }

    /// Fails over if a member is slow. Poll it beside a cheap linearizable read, for as long as that takes. It abandons
    /// at most one member: the read says nothing about the next.
    pub(super) async fn fail_over_if_slow(&self) -> Infallible {
        while self.0.all.len() > 1 {
            sleep(SLOW_READ).await;
            let current = self.0.current.try_lock().ok().and_then(|current| current.clone());
            if let Some((index, slow)) = current
                && Box::pin(self.replace(index, slow)).await
            {
                break;
            }
        }
        std::future::pending().await
    }

    /// Switches from a slow member to another. False if no other member serves.
    async fn replace(&self, index: usize, slow: Connection) -> bool {
        let silence = AbortOnDropHandle::new(tokio::spawn(is_silent(slow.clone())));
        let Ok(faster) = self.search(self.others(Some(index)).collect()).await else { return false };
        sleep(FAILOVER_MARGIN).await;
        let mut current = self.0.current.lock().await;
        if current.as_ref().is_some_and(|(_, connection)| connection.is(&slow)) {
            info!(from = %slow.uri(), to = %faster.1.uri(), "store member is slow; switching to another");
            *current = Some(faster);
        }
        slow.abandon();
        // Ends within `SILENCE`.
        tokio::spawn(async move {
            if silence.await.unwrap_or(false) {
                slow.sever();
            }
        });
        true
    }

    async fn connection(&self) -> Result<Connection, Status> {
        let mut current = self.0.current.lock().await;
        if let Some((_, connection)) = &mut *current
            && connection.is_usable()
        {
            return Ok(connection.clone());
        }
        let failed = current.as_ref().map(|(index, _)| *index);
        let found = Box::pin(self.search(self.others(failed).chain(failed).collect())).await?;
        Ok(current.insert(found).1.clone())
    }

    fn others(&self, except: Option<usize>) -> impl Iterator<Item = usize> + use<> {
        (0..self.0.all.len()).filter(move |index| Some(*index) != except)
    }

    /// The first of these members to serve. One that hangs does not hold up the next.
    async fn search(&self, indices: Vec<usize>) -> Result<(usize, Connection), Status> {
        let (mut indices, mut attempts, mut why) =
            (indices.into_iter(), FuturesUnordered::new(), String::new());
        loop {
            if let Some(index) = indices.next() {
                attempts.push(self.attempt(index));
            }
            tokio::select! {
                biased;
                attempt = attempts.next() => match attempt {
                    Some(Ok(found)) => return Ok(found),
                    Some(Err(error)) => {
                        why = format!("{error:#}");
                        debug!(error = why, "cannot connect to a store member");
                    }
                    None => return Err(Status::unavailable(why)),
                },
                () = sleep(STAGGER), if !indices.as_slice().is_empty() => {}
            }
        }
    }

    /// Connects to a member. With several, it must serve a read, so that no write goes to a partitioned or lagging
    /// member or a learner.
    async fn attempt(&self, index: usize) -> anyhow::Result<(usize, Connection)> {
        let mut connection = self.0.all[index].connect().await?;
        if self.0.all.len() > 1
            && let Err(status) = KvClient::new(connection.clone()).range(cheapest_read(false)).await
        {
            anyhow::ensure!(connection.is_usable(), "{}: {}", connection.uri(), status.message());
        }
        Ok((index, connection))
    }
}

/// Whether a member fails to respond even to a serializable read, which needs neither its disk nor its peers.
async fn is_silent(connection: Connection) -> bool {
    let mut client = KvClient::new(connection);
    tokio::select! {
        biased;
        _ = client.range(cheapest_read(true)) => false,
        () = sleep_ignoring_pauses(SILENCE_TIMEOUT) => true,
    }
}

/// Sleeps in steps, so that a pause of this process or of its machine counts as one step.
pub(crate) async fn sleep_ignoring_pauses(duration: Duration) {
    const STEP: Duration = Duration::from_millis(100);
    for _ in 0..duration.as_millis() / STEP.as_millis() {
        sleep(STEP).await;
    }
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Reply>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Self::Response, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let (channel, deadline) = (self.clone(), Instant::now() + CALL_TIMEOUT);
        let span = telemetry::Span::client(request.uri().path().trim_start_matches('/'));
        span.inject(request.headers_mut());
        Box::pin(async move {
            let result = match timeout_at(deadline, channel.connection()).await {
                Ok(Ok(connection)) => connection.exchange(request, deadline).await,
                Ok(Err(status)) => Err(status),
                Err(_) => Err(Status::unavailable("no member was reached in time")),
            };
            result.inspect_err(|status| span.fail(status))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use axum::Router;
    use axum::routing::any;
    use clap::{Args, Command, FromArgMatches};
    use http_body_util::{BodyExt, Full};
    use process::Drain;
    use process::server::Server;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::storage::connection::Probe;

    const RANGE: &str = "/etcdserverpb.KV/Range";

    /// A member that responds with its name, the request body, and the gRPC status in the path.
    async fn member(name: &'static str, drain: &Drain) -> String {
        member_with(name, drain, Router::new().route(RANGE, any(async || [("grpc-status", "0")]))).await
    }

    async fn member_with(name: &'static str, drain: &Drain, routes: Router) -> String {
        let server = Server::bind(([127, 0, 0, 1], 0).into()).await.unwrap();
        let url = format!("http://{}", server.address().unwrap());
        let response = async move |uri: http::Uri, body: String| {
            (
                [("grpc-status", &uri.path()[1..]), ("name", name)]
                    .map(|(key, value)| (key, value.to_owned())),
                body,
            )
        };
        let silent = any(async || axum::body::Body::new(endless()));
        drain.spawn("member", server.run(routes.route("/silent", silent).fallback(response), drain.clone()));
        url
    }

    fn endless() -> Body {
        Body::new(axum::body::Body::from_stream(futures_util::stream::pending::<Result<String, Status>>()))
    }

    fn channel(urls: &[String]) -> anyhow::Result<Channel> {
        let flags = StoreArgs::augment_args(Command::new("")).get_matches_from([
            "",
            "--etcd-servers",
            &urls.join(","),
        ]);
        Channel::new(&StoreArgs::from_arg_matches(&flags)?)
    }

    async fn call_member(channel: &mut Channel, status: &str) -> Result<String, Status> {
        let text = bytes::Bytes::from("x".repeat(1 << 20));
        let request = Request::post(format!("/{status}")).body(Body::new(Full::new(text.clone()))).unwrap();
        let (head, body) = channel.call(request).await?.into_parts();
        assert!(body.collect().await?.to_bytes() == text);
        Ok(head.headers["name"].to_str().unwrap().to_owned())
    }

    #[tokio::test]
    async fn calls_stay_with_a_member_until_it_fails_and_never_go_to_a_dead_or_frozen_one() {
        let frozen = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let drains = [Drain::new(), Drain::new()];
        let urls = [
            member("0", &drains[0]).await,
            member("1", &drains[1]).await,
            format!("http://{}", frozen.local_addr().unwrap()),
            "http://127.0.0.1:1".to_owned(),
        ];
        let mut channel = channel(&urls).unwrap();
        let first = call_member(&mut channel, "0").await.unwrap();
        // More than the windows hold. What is wrong with a request (3) says nothing about the member.
        for status in ["3"; 20].into_iter().chain(["14"]) {
            assert_eq!(call_member(&mut channel, status).await.unwrap(), first);
        }
        let second = call_member(&mut channel, "0").await.unwrap();
        assert_ne!(second, first);

        let stop = async |name: &str| {
            let drain = drains[name.parse::<usize>().unwrap()].clone();
            drain.begin();
            drain.until_signal(CALL_TIMEOUT * 10).await.unwrap();
        };
        stop(&second).await;
        assert_eq!(call_member(&mut channel, "0").await.unwrap(), first);
        drop(frozen);
        stop(&first).await;
        assert_eq!(call_member(&mut channel, "0").await.unwrap_err().code(), tonic::Code::Unavailable);
    }

    #[tokio::test]
    async fn a_call_that_is_never_finished_takes_the_watch_along_to_another_member() {
        let drain = Drain::new();
        let mut channel = channel(&[member("0", &drain).await, member("1", &drain).await]).unwrap();
        let first = call_member(&mut channel, "0").await.unwrap();
        let mut open = async |body| channel.call(Request::post("/silent").body(body).unwrap()).await.unwrap();
        for response in [open(Body::empty()).await, open(endless()).await] {
            let ended = tokio::time::timeout(CALL_TIMEOUT * 5, response.into_body().collect()).await.unwrap();
            assert!(ended.unwrap_err().message().ends_with("cancelled"));
        }
        assert_ne!(call_member(&mut channel, "0").await.unwrap(), first);
    }

    #[tokio::test]
    async fn a_member_that_serves_no_read_gets_no_call() {
        let drain = Drain::new();
        let learner = Router::new().route(RANGE, any(async || [("grpc-status", "9")]));
        let behind = Router::new().route(RANGE, any(std::future::pending::<()>));
        let urls = [
            member_with("learner", &drain, learner).await,
            member_with("behind", &drain, behind).await,
            member("voter", &drain).await,
        ];
        assert_eq!(call_member(&mut channel(&urls).unwrap(), "0").await.unwrap(), "voter");
    }

    /// The first of two members, which is in use, stalls a probe and a write. Whether the write gets its response.
    async fn write_outlives_the_change(is_frozen: bool) -> bool {
        let (drain, released) = (Drain::new(), CancellationToken::new());
        let (reads, waiting) = (Arc::new(AtomicUsize::new(0)), released.clone());
        let read = any(move || {
            let hangs = reads.fetch_add(1, Ordering::Relaxed) > 0 && is_frozen;
            async move {
                if hangs {
                    std::future::pending::<()>().await;
                }
                [("grpc-status", "0")]
            }
        });
        let routes = Router::new().route(RANGE, read).route("/write", any(move || waiting.cancelled_owned()));
        let other = Router::new().route(RANGE, any(async || [("grpc-status", "0")]));
        let urls = [member_with("0", &drain, routes).await, member_with("1", &drain, other).await];
        let mut channel = channel(&urls).unwrap();
        *channel.0.current.lock().await = Some(channel.attempt(0).await.unwrap());

        let write = channel.connection().await.unwrap();
        let request = Request::post("/write").body(Body::empty()).unwrap();
        let write = tokio::spawn(write.exchange(request, Instant::now() + CALL_TIMEOUT * 100));
        let probe = channel.call(Request::post("/silent").extension(Probe).body(Body::empty()).unwrap());
        tokio::select! {
            ended = async { probe.await?.into_body().collect().await } => assert!(ended.is_err()),
            never = channel.fail_over_if_slow() => match never {},
        }
        assert_eq!(call_member(&mut channel, "0").await.unwrap(), "1");
        if !is_frozen {
            sleep_ignoring_pauses(SILENCE_TIMEOUT).await;
            released.cancel();
        }
        tokio::time::timeout(CALL_TIMEOUT * 5, write).await.unwrap().unwrap().is_ok()
    }

    #[tokio::test]
    async fn a_slow_member_is_left_and_only_a_silent_one_loses_its_writes() {
        assert_eq!(
            tokio::join!(write_outlives_the_change(false), write_outlives_the_change(true)),
            (true, false)
        );
    }

    #[tokio::test]
    async fn a_read_that_hangs_at_one_member_does_not_count_against_the_next() {
        let drain = Drain::new();
        let mut channel = channel(&[member("0", &drain).await, member("1", &drain).await]).unwrap();
        *channel.0.current.lock().await = Some(channel.attempt(0).await.unwrap());
        let timer = channel.clone();
        let _timer = AbortOnDropHandle::new(tokio::spawn(async move { timer.fail_over_if_slow().await }));
        let index = async || channel.0.current.lock().await.as_ref().unwrap().0;
        while index().await == 0 {
            sleep(FAILOVER_MARGIN / 4).await;
        }
        for _ in 0..20 {
            sleep(FAILOVER_MARGIN / 4).await;
            assert_eq!(index().await, 1);
        }
        assert_eq!(call_member(&mut channel, "0").await.unwrap(), "1");
    }

    #[tokio::test]
    async fn a_watch_ends_with_its_channel() {
        let mut channel = channel(&[member("0", &Drain::new()).await]).unwrap();
        let watch = channel.call(Request::post("/silent").body(endless()).unwrap()).await.unwrap();
        drop(channel);
        let ended = tokio::time::timeout(CALL_TIMEOUT, watch.into_body().collect()).await.unwrap();
        assert!(ended.unwrap_err().message().ends_with("cancelled"));
    }

    #[test]
    fn an_address_needs_a_known_scheme_and_tls_an_ca() {
        assert!(channel(&["https://127.0.0.1:2379".to_owned()]).is_err());
        assert!(channel(&["127.0.0.1:2379".to_owned()]).is_err());
        assert!(channel(&["unix:///run/store.sock".to_owned()]).is_ok());
    }
}
