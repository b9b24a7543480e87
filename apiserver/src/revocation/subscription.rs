//! Ends watches, logs and tunnels when their client's certificate is revoked.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::{Body, HttpBody};
use axum::response::Response;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hyper::body::Frame;
use rustls::pki_types::CertificateDer;
use tokio::sync::watch;

use super::RevocationList;

/// Watches the revocation list for one client.
#[derive(Clone)]
pub(crate) struct Subscription {
    pub(super) list: watch::Receiver<Option<RevocationList>>,
    /// Not empty; the leaf is first.
    pub(super) chain: Arc<[CertificateDer<'static>]>,
}

impl Subscription {
    /// Completes when the certificate is revoked; never for `None`.
    pub(crate) async fn revoked(subscription: Option<Self>) {
        if let Some(Self { mut list, chain }) = subscription {
            while list.changed().await.is_ok() {
                if list.borrow_and_update().as_ref().is_some_and(|list| list.contains(&chain[0])) {
                    return;
                }
            }
        }
        std::future::pending().await
    }

    /// Makes a streamed response fail once the certificate is revoked.
    pub(crate) fn guard(subscription: Option<Self>, response: Response) -> Response {
        let body = response.body();
        if subscription.is_none() || body.is_end_stream() || body.size_hint().exact().is_some() {
            return response;
        }
        let revoked = FuturesUnordered::from_iter([Self::revoked(subscription)]);
        response.map(|body| Body::new(Guarded { body, revoked }))
    }
}

struct Guarded<F> {
    body: Body,
    /// `FuturesUnordered` polls its future only when that is woken, so a frame takes no lock that streams share.
    revoked: FuturesUnordered<F>,
}

impl<F: Future> HttpBody for Guarded<F> {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if self.revoked.poll_next_unpin(context).is_ready() {
            return Poll::Ready(Some(Err(axum::Error::new("the client certificate was revoked"))));
        }
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}
