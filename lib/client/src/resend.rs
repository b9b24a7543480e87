//! Sends a request again if it met a connection that was shutting down, as Go's HTTP/2 transport does. hyper learns
//! of a GOAWAY only by failing the next request.

use std::error::Error;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use tonic::Status;
use tonic::body::Body;
use tonic::transport::Channel;
use tower::{Service, ServiceExt};

/// One for the stream that the GOAWAY rejects, one that makes hyper notice, and one on a new connection.
const MAX_ATTEMPTS: usize = 3;

/// A channel for calls whose request is a single message.
#[derive(Clone, Debug)]
pub(crate) struct Resending(pub(crate) Channel);

impl Service<Request<Body>> for Resending {
    type Response = Response<Body>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Self::Response, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        Box::pin(send(self.0.clone(), request))
    }
}

async fn send(channel: Channel, request: Request<Body>) -> Result<Response<Body>, Status> {
    let (head, body) = request.into_parts();
    let message = Full::new(body.collect().await?.to_bytes());
    let request = || Request::from_parts(head.clone(), Body::new(message.clone()));
    resend(|| channel.clone().oneshot(request()).boxed())
        .await
        .map_err(|error| Status::from_error(Box::new(error)))
}

/// Repeats `attempt` while the server cannot have processed it.
pub(crate) async fn resend<T, E: Error + 'static, F>(attempt: impl Fn() -> F) -> Result<T, E>
where
    F: Future<Output = Result<T, E>>,
{
    let mut attempts = 1;
    loop {
        match attempt().await {
            Err(error) if attempts < MAX_ATTEMPTS && is_unprocessed(&error) => attempts += 1,
            result => return result,
        }
    }
}

/// Whether the request was never sent, or came after the last stream that the server accepted (RFC 9113, section 8.7).
///
/// hyper cancels a request only before it sends the body. h2 reports the peer's GOAWAY only to such requests and to
/// later streams; an accepted stream whose connection then dies gets an I/O error.
fn is_unprocessed(error: &(dyn Error + 'static)) -> bool {
    let is_go_away = |error: &h2::Error| error.is_go_away() && error.is_remote();
    error.downcast_ref().is_some_and(hyper::Error::is_canceled)
        || error.downcast_ref().is_some_and(is_go_away)
        || error.source().is_some_and(is_unprocessed)
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use hyper_util::client::legacy::Client;
    use hyper_util::rt::TokioExecutor;
    use tokio::net::TcpListener;
    use tokio::task::JoinHandle;

    use super::*;

    #[tokio::test]
    async fn a_call_is_resent_after_a_goaway_but_not_once_the_server_has_it() {
        let (url, server) = serve().await;
        let channel = Channel::from_shared(url).unwrap().connect_lazy();
        check(server, |path| send(channel.clone(), Request::post(path).body(Body::empty()).unwrap())).await;

        let (url, server) = serve().await;
        let pool = &Client::builder(TokioExecutor::new()).http2_only(true).build_http::<String>();
        let request = &|path: &str| Request::post(format!("{url}{path}")).body(String::new()).unwrap();
        check(server, |path| resend(move || pool.request(request(path)))).await;
    }

    async fn serve() -> (String, JoinHandle<Vec<String>>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let server = tokio::spawn(async move {
            let mut paths = Vec::new();
            for responds in [true, false, true] {
                let mut connection = h2::server::handshake(listener.accept().await.unwrap().0).await.unwrap();
                let (request, mut respond) = connection.accept().await.unwrap().unwrap();
                paths.push(request.uri().path().to_owned());
                connection.graceful_shutdown();
                if responds {
                    // An unfinished response keeps the connection open after its GOAWAY.
                    let unfinished = respond.send_response(Response::new(()), false).unwrap();
                    tokio::spawn(async move { (connection.accept().await, request, unfinished) });
                } else {
                    // Writes the GOAWAY; then the connection dies.
                    let _ = connection.accept().now_or_never();
                }
            }
            paths
        });
        (url, server)
    }

    async fn check<T: Debug, E: Debug, F>(server: JoinHandle<Vec<String>>, call: impl Fn(&'static str) -> F)
    where
        F: Future<Output = Result<T, E>>,
    {
        let _watch = call("/watch").await.unwrap();
        call("/lost").await.unwrap_err();
        call("/next").await.unwrap();
        assert_eq!(server.await.unwrap(), ["/watch", "/lost", "/next"]);
    }
}
