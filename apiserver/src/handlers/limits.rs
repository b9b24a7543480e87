//! Limits on a request over either transport: body size, timeout, memory, and counts per user.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use api::Resource;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use super::{Handlers, Reply, run};
use crate::error::Error;
use crate::offload::{self, UNKNOWN_COST};
use crate::request::{Access, Query, Request, User, Verb, Warnings};

/// The largest body a request may have.
pub(crate) const MAX_BODY_BYTES: usize = 3 << 20;
/// The time that a client has to send its body.
pub(crate) const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// Bodies over this size count against [`MAX_LARGE_BODIES`] per tenant.
pub(crate) const LARGE_BODY_BYTES: usize = 256 << 10;
const MAX_LARGE_BODIES: usize = 64;
/// Protobuf is about this many times denser than JSON.
const PROTOBUF_DENSITY: usize = 4;

/// Runs a request with its timeout, and moves its warnings and annotations to `notes`.
pub(crate) async fn run_limited(
    handlers: &Handlers,
    request: &Request,
    warnings: &Warnings,
) -> Result<Reply, Error> {
    let deadline = Instant::now() + effective_timeout(handlers.request_timeout, request)?;
    request.warnings.set_deadline(deadline);

    let result = timeout_at(deadline, run(handlers, request)).await;
    request.warnings.move_into(warnings);
    result.map_err(|_| {
        warnings.terminate();
        Error::timed_out()
    })?
}

fn effective_timeout(max: Duration, request: &Request) -> Result<Duration, Error> {
    let wanted = if request.verb == Verb::Watch { None } else { requested_timeout(&request.query)? };
    Ok(wanted.map_or(max, |wanted| wanted.min(max)))
}

/// The `timeout` parameter; `None` unless it is positive.
pub(crate) fn requested_timeout(query: &Query) -> Result<Option<Duration>, Error> {
    let text = query.text("timeout");
    if text.is_empty() || text.starts_with('-') {
        return Ok(None);
    }
    let wanted = api::duration::parse_unsigned(text).ok_or_else(|| {
        Error::BadRequest(format!(
            "invalid timeout specified in the request URL - time: invalid duration {text:?}"
        ))
    })?;
    Ok((!wanted.is_zero()).then_some(wanted))
}

/// Counts a body over [`LARGE_BODY_BYTES`], from its arrival to the end of its request.
pub(crate) fn enter_large_body(user: &User) -> Result<Permit, Error> {
    static BODIES: LazyLock<Arc<PerUserLimit>> = LazyLock::new(Arc::default);
    BODIES.enter(user.tenant(), "requests with large bodies", MAX_LARGE_BODIES)
}

/// Waits for the memory and the thread that a write needs, by its body and the stored object. To be called before
/// either is decoded.
pub(crate) async fn reserve(
    handlers: &Handlers,
    resource: &Arc<Resource>,
    access: &Access,
    content_type: &str,
    body: &[u8],
) -> Result<(), Error> {
    if matches!(&*access.verb, "get" | "list" | "watch") {
        return Ok(());
    }
    let namespace = if resource.namespaced { access.namespace.as_str() } else { "" };
    let stored = match access.name.as_str() {
        "" => 0,
        name => handlers.caches.size(&handlers.scheme.stored(resource), namespace, name),
    };
    let density = if content_type.ends_with("protobuf") { PROTOBUF_DENSITY } else { 1 };
    offload::reserve(body.len() * density + stored, handlers.request_timeout).await?;
    let has_cel = handlers.scheme.has_rules(resource)
        || matches!(&*resource.group, "apiextensions.k8s.io" | "admissionregistration.k8s.io")
        || matches!(resource.builtin_kind(), "DeviceClass" | "ResourceClaim" | "ResourceClaimTemplate");
    if has_cel || may_expand(content_type, body) {
        offload::charge(UNKNOWN_COST).await;
    }
    Ok(())
}

/// Whether the body may have YAML aliases, or the `copy` of a JSON patch. An applied configuration is mostly JSON.
fn may_expand(content_type: &str, body: &[u8]) -> bool {
    if content_type.ends_with("json-patch+json") {
        return body.windows(4).any(|word| word == b"copy");
    }
    content_type.ends_with("yaml") && body.contains(&b'&') && body.contains(&b'*')
}

/// Counts a kind of concurrent use per user.
#[derive(Default)]
pub(crate) struct PerUserLimit(Mutex<HashMap<String, usize>>);

/// One counted use, released on drop.
pub(crate) struct Permit {
    limit: Arc<PerUserLimit>,
    user: String,
}

impl PerUserLimit {
    /// Counts one more use. Fails with 429 if the user already has `limit`.
    pub(crate) fn enter(self: &Arc<Self>, user: &str, what: &str, limit: usize) -> Result<Permit, Error> {
        let count = *self.0.lock().entry(user.to_owned()).and_modify(|count| *count += 1).or_insert(1);
        let permit = Permit { limit: self.clone(), user: user.to_owned() };
        if count > limit {
            return Err(Error::too_many(format!("user {user:?} has {limit} {what} already")));
        }
        Ok(permit)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut counts = self.limit.0.lock();
        match counts.get_mut(&self.user) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(counts.remove(&self.user)),
        }
    }
}
