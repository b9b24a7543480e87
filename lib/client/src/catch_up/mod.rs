//! A warm standby's takeover: its reflectors run before the election, and each must then reach a resourceVersion that
//! was read after it. Only versions of one resource are compared, since resources may live in different stores.

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Status;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout_at};

use crate::continuity::OpenWatch;
use crate::projection::PartialMetadata;
use crate::standby::{Hold, Standby};
use crate::transport::EventStream;
use crate::{Client, Error, ListOptions, Target, View};

/// A server sends a bookmark 2 s before a watch's timeout, so this is the shortest timeout that brings one.
const CATCH_UP_SECONDS: u32 = 3;

/// One reflector's part in the takeover. It changes nothing for a reflector that starts after the election.
pub(crate) struct CatchUp {
    standby: Option<Arc<Standby>>,
    /// Set while what the reflector has delivered may lack writes of the previous leader.
    behind: Arc<Mutex<Option<Hold>>>,
    /// A list that began after the election has succeeded. It is delivered before the next watch opens.
    is_relisted: AtomicBool,
}

impl CatchUp {
    pub(crate) fn new(client: &Client) -> Self {
        Self {
            standby: client.standby().cloned(),
            behind: Arc::default(),
            is_relisted: AtomicBool::new(false),
        }
    }

    /// Runs a list. A collection that was never listed, such as one that is not served, delays no takeover.
    pub(crate) async fn list<T>(&self, list: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let hold = self.waiting().map(Standby::hold);
        let listed = list.await;
        match &listed {
            Ok(_) if hold.is_some() => *self.behind.lock() = hold,
            Ok(_) => self.is_relisted.store(true, Ordering::Relaxed),
            Err(error) if error.is_not_found() && hold.is_none() => *self.behind.lock() = None,
            Err(_) => {}
        }
        listed
    }

    /// Opens a watch from a version up to which everything was delivered. The election ends it. The next one either
    /// catches up, or fails with 410 to ask for a list.
    pub(crate) async fn watch(
        &self,
        client: &Client,
        target: &Target,
        options: &ListOptions,
        view: View,
    ) -> Result<OpenWatch, Error> {
        if let Some(standby) = self.waiting() {
            let opened =
                standby.elected.run_until_cancelled(client.watch_for(target, options, view, 0)).await;
            if let Some(watch) = opened {
                return Ok(
                    watch?.map(|events| events.take_until(standby.elected.clone().cancelled_owned()).boxed())
                );
            }
        }
        if self.behind.lock().is_some() && !self.is_relisted.load(Ordering::Relaxed) {
            let probe = ListOptions { resource_version: String::new(), limit: 1, ..options.clone() };
            let newest = match client.list_as(target, &probe, View::Metadata).await {
                Err(error) if error.is_not_found() => return Err(expired()),
                page => page?.resource_version,
            };
            match [&options.resource_version, &newest].map(|version| version.parse::<u64>()) {
                [Ok(reached), Ok(newest)] if reached == newest => {}
                [Ok(reached), Ok(newest)] if reached < newest => {
                    let watch = client.watch_for(target, options, view, CATCH_UP_SECONDS).await?;
                    return Ok(watch.map(|events| self.until_reached(events, newest)));
                }
                _ => return Err(expired()),
            }
        }
        *self.behind.lock() = None;
        client.watch_for(target, options, view, 0).await
    }

    /// Waits out a back-off, which the election cuts short.
    pub(crate) async fn sleep(&self, delay: Duration) {
        match self.waiting() {
            Some(standby) => drop(standby.elected.run_until_cancelled(sleep(delay)).await),
            None => sleep(delay).await,
        }
    }

    fn waiting(&self) -> Option<&Standby> {
        self.standby.as_deref().filter(|standby| !standby.elected.is_cancelled())
    }

    /// Passes events on, and drops the hold once one at `newest` or later was applied: when the next is asked for.
    fn until_reached(&self, events: EventStream, newest: u64) -> EventStream {
        let deadline = Instant::now() + Duration::from_secs(CATCH_UP_SECONDS.into());
        let start = (events, self.behind.clone(), 0);
        stream::try_unfold(start, move |(mut events, behind, reached)| async move {
            if reached >= newest {
                *behind.lock() = None;
                return Ok(events.next().await.transpose()?.map(|event| (event, (events, behind, reached))));
            }
            let event = timeout_at(deadline, events.next()).await.ok().flatten().ok_or_else(expired)??;
            let reached = PartialMetadata::parse(&event.object).map_or(0, |metadata| metadata.revision());
            Ok(Some((event, (events, behind, reached))))
        })
        .boxed()
    }
}

fn expired() -> Error {
    let message = Some("the watch has not caught up with the previous leader's writes".to_owned());
    Error::Api(Box::new(Status {
        code: Some(410),
        reason: Some("Expired".to_owned()),
        message,
        ..Default::default()
    }))
}
