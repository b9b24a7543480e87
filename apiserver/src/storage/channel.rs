//! The way to the store: one member at a time, and the next as soon as that one fails.
//!
//! `docs/decisions/0011-cost-of-a-request.md` says why this is not tonic's channel.

use std::sync::Arc;
use std::task::{Context, Poll};

use anyhow::Context as _;
use futures_util::future::BoxFuture;
use http::{Request, Response};
use tokio::sync::Mutex;
use tokio::time::{Duration, Instant, timeout_at};
use tonic::Status;
use tonic::body::Body;
use tower::Service;
use tracing::debug;

use super::connection::{Answer, Connection, Member};
use crate::settings::StoreArgs;

/// How long one call may take, the search for a member included.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Carries the calls of tonic's clients; none is ever sent twice. Clones share the connection.
#[derive(Clone)]
pub(super) struct Channel(Arc<Mutex<Members>>);

struct Members {
    /// The first was tried last.
    all: Vec<Member>,
    connection: Option<Connection>,
}

/// New certificates make a new channel. No call would notice if the member of a watch that stayed here fell silent.
impl Drop for Members {
    fn drop(&mut self) {
        self.connection.iter().for_each(Connection::abandon);
    }
}

impl Channel {
    /// Checks addresses and certificates; connects with the first call.
    pub(super) fn new(flags: &StoreArgs) -> anyhow::Result<Self> {
        let member = |url: &String| Member::new(url, flags).with_context(|| url.clone());
        let mut all = flags.etcd_servers.iter().map(member).collect::<anyhow::Result<Vec<_>>>()?;
        // Servers with the same flags spread over the members.
        rand::seq::SliceRandom::shuffle(&mut all[..], &mut rand::rng());
        Ok(Self(Arc::new(Mutex::new(Members { all, connection: None }))))
    }

    async fn connection(&self) -> Result<Connection, Status> {
        let mut members = self.0.lock().await;
        if let Some(connection) = &mut members.connection
            && connection.is_usable()
        {
            return Ok(connection.clone());
        }
        members.connection = None;
        let mut why = String::new();
        for _ in 0..members.all.len() {
            members.all.rotate_left(1);
            match Box::pin(members.all[0].connect()).await {
                Ok(connection) => return Ok(members.connection.insert(connection).clone()),
                Err(error) => why = format!("{error:#}"),
            }
            debug!(why, "cannot reach a member of the store");
        }
        Err(Status::unavailable(why))
    }
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Answer>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Self::Response, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let (channel, deadline) = (self.clone(), Instant::now() + CALL_TIMEOUT);
        Box::pin(async move {
            let found = timeout_at(deadline, channel.connection()).await;
            found
                .map_err(|_| Status::unavailable("no member was reached in time"))??
                .call(request, deadline)
                .await
        })
    }
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::routing::any;
    use clap::{Args, Command, FromArgMatches};
    use http_body_util::{BodyExt, Full};
    use process::Drain;
    use process::server::Server;

    use super::*;
    use crate::storage::connection::Probe;

    /// A member that says its name and the body again, with the status that the path names.
    async fn member(name: &'static str, drain: &Drain) -> String {
        let server = Server::bind(([127, 0, 0, 1], 0).into()).await.unwrap();
        let url = format!("http://{}", server.address().unwrap());
        let answer = async move |uri: http::Uri, body: String| {
            (
                [("grpc-status", &uri.path()[1..]), ("name", name)]
                    .map(|(key, value)| (key, value.to_owned())),
                body,
            )
        };
        let silent = any(async || axum::body::Body::new(endless()));
        drain.spawn(
            "member",
            server.run(Router::new().route("/silent", silent).fallback(answer), drain.clone()),
        );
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

    async fn ask(channel: &mut Channel, status: &str) -> Result<String, Status> {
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
        let first = ask(&mut channel, "0").await.unwrap();
        // More than the windows hold. What is wrong with a request (3) says nothing about the member.
        for status in ["3"; 20].into_iter().chain(["14"]) {
            assert_eq!(ask(&mut channel, status).await.unwrap(), first);
        }
        let second = ask(&mut channel, "0").await.unwrap();
        assert_ne!(second, first);

        let stop = async |name: &str| {
            let drain = drains[name.parse::<usize>().unwrap()].clone();
            drain.begin();
            drain.until_signal(CALL_TIMEOUT * 10).await.unwrap();
        };
        stop(&second).await;
        assert_eq!(ask(&mut channel, "0").await.unwrap(), first);
        drop(frozen);
        stop(&first).await;
        assert_eq!(ask(&mut channel, "0").await.unwrap_err().code(), tonic::Code::Unavailable);
    }

    #[tokio::test]
    async fn a_call_that_is_never_finished_takes_the_watch_along_to_another_member() {
        let drain = Drain::new();
        let mut channel = channel(&[member("0", &drain).await, member("1", &drain).await]).unwrap();
        let first = ask(&mut channel, "0").await.unwrap();
        let mut open = async |body| channel.call(Request::post("/silent").body(body).unwrap()).await.unwrap();
        for answer in [open(Body::empty()).await, open(endless()).await] {
            let ended = tokio::time::timeout(CALL_TIMEOUT * 5, answer.into_body().collect()).await.unwrap();
            assert!(ended.unwrap_err().message().ends_with("given up"));
        }
        assert_ne!(ask(&mut channel, "0").await.unwrap(), first);
    }

    #[tokio::test]
    async fn a_probe_leaves_a_silent_member_before_the_call_timeout() {
        let drain = Drain::new();
        let mut channel = channel(&[member("0", &drain).await, member("1", &drain).await]).unwrap();
        let first = ask(&mut channel, "0").await.unwrap();
        let request = Request::post("/silent").extension(Probe).body(Body::empty()).unwrap();
        let probe = async { channel.call(request).await?.into_body().collect().await };
        tokio::time::timeout(CALL_TIMEOUT * 9 / 10, probe).await.unwrap().unwrap_err();
        assert_ne!(ask(&mut channel, "0").await.unwrap(), first);
    }

    #[tokio::test]
    async fn a_watch_ends_with_its_channel() {
        let mut channel = channel(&[member("0", &Drain::new()).await]).unwrap();
        let watch = channel.call(Request::post("/silent").body(endless()).unwrap()).await.unwrap();
        drop(channel);
        let ended = tokio::time::timeout(CALL_TIMEOUT, watch.into_body().collect()).await.unwrap();
        assert!(ended.unwrap_err().message().ends_with("given up"));
    }

    #[test]
    fn an_address_needs_a_known_scheme_and_tls_an_authority() {
        assert!(channel(&["https://127.0.0.1:2379".to_owned()]).is_err());
        assert!(channel(&["127.0.0.1:2379".to_owned()]).is_err());
        assert!(channel(&["unix:///run/store.sock".to_owned()]).is_ok());
    }
}
