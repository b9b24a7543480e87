//! What a client's request may take, by whichever protocol it comes: size, time, threads, watches.

use std::collections::HashMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::task::block_in_place;

use super::{Handlers, Reply};
use crate::error::Error;
use crate::request::{Request, Verb, Warnings};

/// The largest body a request may have.
pub(crate) const BODY_MAX: usize = 3 << 20;
/// A client must have sent its body by then.
pub(crate) const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// Bodies from this size on are handled apart, so many at once.
const BULKY: usize = 256 << 10;
const BULKY_AT_ONCE: usize = 2;

/// Does what a client asks, unless its time ends first. What is noted on the way goes to `notes`.
pub(crate) async fn run_limited(
    handlers: &Handlers,
    request: &Request,
    notes: &Warnings,
) -> Result<Reply, Error> {
    let result = tokio::time::timeout(time(handlers.request_timeout, request)?, run(handlers, request)).await;
    request.warnings.pour_into(notes);
    result.map_err(|_| {
        notes.terminate();
        Error::timed_out()
    })?
}

fn time(longest: Duration, request: &Request) -> Result<Duration, Error> {
    let text = request.parameter("timeout");
    if text.is_empty() || text.starts_with('-') || request.verb == Verb::Watch {
        return Ok(longest);
    }
    let wanted = process::flags::duration(text).map_err(|_| {
        Error::BadRequest(format!(
            "invalid timeout specified in the request URL - time: invalid duration {text:?}"
        ))
    })?;
    Ok(if wanted.is_zero() { longest } else { wanted.min(longest) })
}

/// A large body can take seconds of work: few of them at once, and not on a thread that serves others.
async fn run(handlers: &Handlers, request: &Request) -> Result<Reply, Error> {
    static PLACES: Semaphore = Semaphore::const_new(BULKY_AT_ONCE);
    let mut work = pin!(super::run(handlers, request));
    if request.body.len() < BULKY {
        return work.await;
    }
    let _place = PLACES.acquire().await;
    poll_fn(|context| block_in_place(|| work.as_mut().poll(context))).await
}

/// How many of something each user has.
#[derive(Default)]
pub(crate) struct PerUser(Mutex<HashMap<String, usize>>);

/// One of them, until it is dropped.
pub(crate) struct Place {
    among: Arc<PerUser>,
    user: String,
}

impl PerUser {
    /// Rejects a user who has `limit` already.
    pub(crate) fn enter(self: &Arc<Self>, user: &str, what: &str, limit: usize) -> Result<Place, Error> {
        let count = *self.0.lock().entry(user.to_owned()).and_modify(|count| *count += 1).or_insert(1);
        let place = Place { among: self.clone(), user: user.to_owned() };
        if count > limit {
            return Err(Error::too_many(format!("user {user:?} has {limit} {what} already")));
        }
        Ok(place)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut counts = self.among.0.lock();
        match counts.get_mut(&self.user) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(counts.remove(&self.user)),
        }
    }
}
