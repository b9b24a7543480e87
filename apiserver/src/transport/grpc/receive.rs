//! Buffers the message of a call, within limits. It names the resource, so it is read before authorization.

use std::sync::{Arc, LazyLock};

use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use futures_util::TryStreamExt;
use http::request::Parts;
use process::server::Peer;
use tokio::sync::{Semaphore, SemaphorePermit};
use tonic::Status;

use crate::auth::Authenticator;
use crate::error::Error;
use crate::handlers::{
    BODY_TIMEOUT, LARGE_BODY_BYTES, MAX_BODY_BYTES, PerUserLimit, Permit, enter_large_body,
};
use crate::request::{User, Warnings};
use crate::revocation::Subscription;

/// The size up to which a message is buffered without authentication.
const MAX_ANONYMOUS_BYTES: usize = 16 << 10;
/// Larger messages that may be buffered at once, in all and per tenant.
const MAX_LARGE_MESSAGES: usize = 256;
const MAX_LARGE_MESSAGES_PER_TENANT: usize = 64;

/// Forwards a call once its message is complete.
pub(super) async fn receive(authenticator: Arc<Authenticator>, request: Request, next: Next) -> Response {
    let is_watch = request.uri().path().ends_with("/Watch");
    let revocation = authenticator.revocations.subscribe(request.extensions().get().filter(|_| is_watch));
    let whole = tokio::time::timeout(BODY_TIMEOUT, buffer_message(&authenticator, request)).await;
    match whole.unwrap_or_else(|_| Err(Error::timed_out())) {
        Ok((request, _large)) => Subscription::guard(revocation, next.run(request).await),
        Err(error) => Status::from(error).into_http(),
    }
}

async fn buffer_message(
    authenticator: &Authenticator,
    request: Request,
) -> Result<(Request, Option<Permit>), Error> {
    let (parts, body) = request.into_parts();
    let (mut chunks, mut message, mut permit) = (body.into_data_stream(), Vec::new(), None);
    let mut large = None;
    while let Some(chunk) = chunks.try_next().await.map_err(|error| Error::BadRequest(error.to_string()))? {
        message.extend_from_slice(&chunk);
        if message.len() > MAX_BODY_BYTES {
            return Err(Error::TooLarge(format!("limit is {MAX_BODY_BYTES}")));
        }
        if message.len() > MAX_ANONYMOUS_BYTES && permit.is_none() {
            permit = Some(Box::pin(acquire_permit(authenticator, &parts)).await?);
        }
        if message.len() > LARGE_BODY_BYTES
            && large.is_none()
            && let Some((user, ..)) = &permit
        {
            large = Some(enter_large_body(user)?);
        }
    }
    Ok((Request::from_parts(parts, message.into()), large))
}

async fn acquire_permit(
    authenticator: &Authenticator,
    parts: &Parts,
) -> Result<(User, Permit, SemaphorePermit<'static>), Error> {
    static SENDERS: LazyLock<Arc<PerUserLimit>> = LazyLock::new(Arc::default);
    static PERMITS: Semaphore = Semaphore::const_new(MAX_LARGE_MESSAGES);
    let peer = parts.extensions.get::<Peer>().ok_or(Error::Unauthorized)?;
    let user = authenticator.user(peer, "", &parts.headers, &Warnings::default()).await?;
    if !user.is_in("system:authenticated") {
        return Err(Error::Unauthorized);
    }
    // Waiting would hold the connection's flow control window, and block calls that have a permit.
    let permit =
        PERMITS.try_acquire().map_err(|_| Error::too_many("too many large messages at once".to_owned()))?;
    let own = SENDERS.enter(user.tenant(), "large messages in flight", MAX_LARGE_MESSAGES_PER_TENANT)?;
    Ok((user, own, permit))
}
