//! An HTTP/2 connection to one store member, and that member's health.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use anyhow::{Context as _, bail};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use h2::client::{Builder, SendRequest};
use h2::{Ping, PingPong, RecvStream, SendStream};
use http::{HeaderMap, Request, Response, Uri};
use http_body_util::BodyExt;
use hyper::body::Frame;
use process::Coalescing;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use tokio_rustls::TlsConnector;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tonic::body::Body;
use tonic::{Code, Status};
use tower::Service;
use tracing::warn;

use crate::settings::StoreArgs;
use crate::tls;

/// How long one call may take, the search for a member included.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// etcd disconnects clients that ping more often than every five seconds.
const PING_INTERVAL: Duration = Duration::from_secs(10);
const PING_TIMEOUT: Duration = Duration::from_secs(5);
/// The HTTP/2 flow control window of a stream; the connection's follows.
const STREAM_WINDOW: u32 = 4 << 20;
const CONNECTION_WINDOW: u32 = 16 << 20;
/// Holders of a connection that carries a single call: its task, the channel, the watch and that call.
const IDLE_HOLDERS: usize = 4;

/// Marks a read that is cancelled when its member is abandoned, to be retried on the next.
#[derive(Clone, Copy)]
pub(super) struct Probe;

/// The address and TLS settings of a store member.
pub(super) struct Member {
    uri: Uri,
    /// The path of a `unix://` address.
    socket: Option<String>,
    tls: Option<TlsConnector>,
    has_others: bool,
}

trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> Socket for S {}

impl Member {
    pub(super) fn new(url: &str, flags: &StoreArgs) -> anyhow::Result<Self> {
        let socket = url.strip_prefix("unix://").map(str::to_owned);
        let uri: Uri = if socket.is_some() { "http://localhost" } else { url }.parse()?;
        let tls = match uri.scheme_str() {
            Some("http") => None,
            Some("https") => {
                let ca =
                    process::tls::read(flags.etcd_cafile.as_deref().context("--etcd-cafile is missing")?)?;
                let identity = tls::identity(&flags.etcd_certfile, &flags.etcd_keyfile)?;
                let identity = identity.as_ref().map(|(certificate, key)| (&certificate[..], &key[..]));
                let mut config = process::tls::client_config(&ca, identity)?;
                config.alpn_protocols = vec![b"h2".to_vec()];
                Some(Arc::new(config).into())
            }
            _ => bail!("the URL must begin with http://, https:// or unix://"),
        };
        Ok(Self { uri, socket, tls, has_others: flags.etcd_servers.len() > 1 })
    }

    /// Returns once the member itself has responded: the kernel accepts connections for a frozen process, too.
    pub(super) async fn connect(&self) -> anyhow::Result<Connection> {
        let connect = async {
            let mut builder = Builder::new();
            builder.initial_window_size(STREAM_WINDOW).initial_connection_window_size(CONNECTION_WINDOW);
            let socket = Coalescing::new(self.open().await?);
            let (sender, mut wire) = builder.enable_push(false).handshake(socket.clone()).await?;
            let pings = wire.ping_pong().expect("nobody has taken it before");
            // HTTP/2 would make a system call for each transaction that is waiting.
            let wire = poll_fn(move |context| {
                socket.cork();
                let ended = wire.poll_unpin(context);
                socket.uncork(context);
                ended
            });
            let health = Arc::new(MemberHealth {
                uri: self.uri.clone(),
                has_others: self.has_others,
                failure: CancellationToken::new(),
                severed: CancellationToken::new(),
            });
            let (holders, (responded, alive)) = (health.clone(), oneshot::channel());
            // Ends with the last call of the last holder, or when the member falls silent.
            tokio::spawn(async move {
                let ended = tokio::select! {
                    biased;
                    ended = process::after_others(wire, || Arc::strong_count(&holders) > IDLE_HOLDERS) => {
                        ended.map_err(|error| process::error_chain(&error))
                    }
                    () = keep_alive(pings, responded) => Err("the member does not respond to pings".to_owned()),
                    () = holders.severed.cancelled() => Err("the member does not respond, while others do".to_owned()),
                };
                if let Err(why) = ended {
                    warn!(error = why, member = %holders.uri, "lost the connection to the store");
                }
            });
            alive.await.ok().context("the member closed the connection; does it accept --etcd-certfile?")?;
            Ok(Connection { sender, health })
        };
        timeout(CONNECT_TIMEOUT, connect)
            .await
            .context("no response in time")
            .flatten()
            .context(self.uri.clone())
    }

    async fn open(&self) -> anyhow::Result<Box<dyn Socket>> {
        if let Some(path) = &self.socket {
            return Ok(Box::new(UnixStream::connect(path).await?));
        }
        let host = self.uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let port = self.uri.port_u16().unwrap_or(if self.tls.is_some() { 443 } else { 80 });
        let stream = TcpStream::connect((host, port)).await?;
        stream.set_nodelay(true)?;
        let Some(tls) = &self.tls else { return Ok(Box::new(stream)) };
        Ok(Box::new(tls.connect(ServerName::try_from(host.to_owned())?, stream).await?))
    }
}

/// Pings periodically. Signals the first pong, and returns when one times out.
async fn keep_alive(mut pings: PingPong, responded: oneshot::Sender<()>) {
    let mut responded = Some(responded);
    while let Ok(Ok(_)) = timeout(PING_TIMEOUT, pings.ping(Ping::opaque())).await {
        responded.take().map(|first| first.send(()));
        tokio::time::sleep(PING_INTERVAL).await;
    }
}

/// A connection to a member. Calls in flight continue when it is dropped.
#[derive(Clone)]
pub(super) struct Connection {
    sender: SendRequest<Bytes>,
    health: Arc<MemberHealth>,
}

struct MemberHealth {
    uri: Uri,
    has_others: bool,
    failure: CancellationToken,
    severed: CancellationToken,
}

impl Connection {
    /// Whether it takes calls, and none has shown that another member may do better.
    pub(super) fn is_usable(&mut self) -> bool {
        let is_closed =
            matches!(self.sender.poll_ready(&mut Context::from_waker(Waker::noop())), Poll::Ready(Err(_)));
        !is_closed && !self.health.failure.is_cancelled()
    }

    pub(super) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.health, &other.health)
    }

    pub(super) fn uri(&self) -> &Uri {
        &self.health.uri
    }

    /// Fails all calls in flight. Their writes may have been committed, or may still be.
    pub(super) fn sever(&self) {
        self.health.severed.cancel();
    }

    /// Ends its watch and its probes; other calls are still served.
    pub(super) fn abandon(&self) {
        self.health.failure.cancel();
    }

    /// Makes one call. Dropping the future or the response cancels it.
    pub(super) async fn exchange(
        self,
        request: Request<Body>,
        deadline: Instant,
    ) -> Result<Response<Reply>, Status> {
        let (Self { mut sender, health }, (mut head, body)) = (self, request.into_parts());
        let is_probe = health.has_others && head.extensions.get::<Probe>().is_some();
        let mut uri = health.uri.clone().into_parts();
        uri.path_and_query = head.uri.path_and_query().cloned();
        head.uri = Uri::from_parts(uri).expect("a member has scheme and host, a call has a path");
        let sent = sender.send_request(Request::from_parts(head, ()), false);
        let (response, stream) = sent.map_err(|error| health.fail(error))?;
        // A single message is there at once, and needs no task.
        let mut sending = Box::pin(send(body, stream));
        let (_sending, mut expiry) = match sending.as_mut().now_or_never() {
            Some(_) if is_probe => {
                (None, timeout_at(deadline, health.failure.clone().cancelled_owned()).map(drop).boxed())
            }
            Some(_) => (None, sleep_until(deadline).boxed()),
            // A watch has no deadline, but goes where the other calls go: a member whose disk hangs just falls silent.
            None => (
                Some(AbortOnDropHandle::new(tokio::spawn(sending))),
                health.failure.clone().cancelled_owned().boxed(),
            ),
        };
        let response = tokio::select! {
            biased;
            response = timeout_at(deadline, response) => response.map_err(|_| health.fail("no response in time"))?,
            () = &mut expiry => return Err(health.fail("the call was cancelled")),
        };
        let response = response.map_err(|error| health.fail(error))?;
        health.observe_status(response.headers());
        Ok(response.map(|stream| Reply { stream, health, expiry, _sending }))
    }
}

/// For calls that must go to this very member.
impl Service<Request<Body>> for Connection {
    type Response = Response<Reply>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Self::Response, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        self.clone().exchange(request, Instant::now() + CALL_TIMEOUT).boxed()
    }
}

/// Does not wait for the member to read: messages are in memory anyway, and those of a watch are few.
async fn send(mut body: Body, mut stream: SendStream<Bytes>) -> Option<()> {
    let mut next = body.frame().await;
    while let Some(frame) = next {
        let ahead = body.frame().now_or_never();
        let is_last = matches!(ahead, Some(None));
        stream.send_data(frame.ok()?.into_data().ok()?, is_last).ok()?;
        next = match ahead {
            Some(frame) => Some(frame?),
            None => body.frame().await,
        };
    }
    stream.send_data(Bytes::new(), true).ok()
}

impl MemberHealth {
    fn fail(&self, why: impl std::fmt::Display) -> Status {
        self.failure.cancel();
        Status::unavailable(format!("{}: {why}", self.uri))
    }

    /// Marks the member as failed on the gRPC codes of partitioned, stopping or learner members.
    fn observe_status(&self, headers: &HeaderMap) {
        let code = headers
            .get(Status::GRPC_STATUS)
            .filter(|_| self.has_others)
            .map(|code| Code::from_bytes(code.as_bytes()));
        if let Some(Code::Unavailable | Code::DeadlineExceeded | Code::FailedPrecondition | Code::Unknown) =
            code
        {
            self.failure.cancel();
        }
    }
}

/// The response body of a call.
pub(super) struct Reply {
    stream: RecvStream,
    health: Arc<MemberHealth>,
    /// Completes at the call's deadline, or when its member is abandoned.
    expiry: BoxFuture<'static, ()>,
    _sending: Option<AbortOnDropHandle<Option<()>>>,
}

impl hyper::body::Body for Reply {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Self { stream, health, expiry, .. } = self.get_mut();
        let frame = match stream.poll_data(context) {
            Poll::Ready(Some(data)) => Poll::Ready(data.and_then(|data| {
                stream.flow_control().release_capacity(data.len())?;
                Ok(Some(Frame::data(data)))
            })),
            Poll::Ready(None) => stream.poll_trailers(context).map_ok(|trailers| {
                trailers.inspect(|trailers| health.observe_status(trailers)).map(Frame::trailers)
            }),
            Poll::Pending => {
                return expiry.poll_unpin(context).map(|()| Some(Err(health.fail("the call was cancelled"))));
            }
        };
        frame.map_err(|error| health.fail(error)).map(Result::transpose)
    }
}
