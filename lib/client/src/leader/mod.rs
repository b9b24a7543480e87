//! Leader election through a `Lease`, as client-go's `leaderelection`. It uses the same object and rules, so it works
//! beside upstream's components.

mod args;
mod candidate;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use process::Drain;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use tracing::info;

pub use self::args::{LeaderArgs, LeaseOptions};
use self::candidate::Candidate;
use crate::fence::Fence;
use crate::standby::Standby;
use crate::{Client, Key};

/// How long workers may go on writing after the drain has begun, and how often their end is checked.
const WRITE_GRACE_PERIOD: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Why a daemon must exit with a failure.
#[derive(Debug, thiserror::Error)]
pub enum LeaderError {
    /// Another process leads, or soon may.
    #[error("lost the lease {lease}: {reason}")]
    Lost {
        /// The Lease's namespace and name.
        lease: Key,
        /// Why the Lease was lost.
        reason: String,
    },
    /// Signal handlers could not be installed.
    #[error("cannot wait for signals")]
    Signals(#[from] std::io::Error),
}

/// An election that [`start`] has begun.
#[derive(Debug)]
pub struct Election {
    drain: Drain,
    lost: oneshot::Receiver<LeaderError>,
}

impl Election {
    /// Waits like [`Drain::until_signal`], but fails as soon as the lease is lost.
    pub async fn until_signal(mut self, limit: Duration) -> Result<(), LeaderError> {
        tokio::select! {
            Ok(lost) = &mut self.lost => return Err(lost),
            result = self.drain.until_signal(limit) => result?,
        }
        self.lost.try_recv().map_or(Ok(()), Err)
    }
}

/// Runs `work` once this process holds `lease`, at once if that is `None`, and drops it
/// when the drain begins. Losing the lease begins the drain.
///
/// The client given to `work` writes no object but events unless the lease is held. At the end of a drain
/// the lease is released only if none of that client's writes can still arrive.
pub fn start<F>(
    client: Client,
    lease: Option<LeaseOptions>,
    drain: &Drain,
    work: impl FnOnce(Client) -> F + Send + 'static,
) -> Election
where
    F: Future<Output = ()> + Send + 'static,
{
    let (report, lost) = oneshot::channel();
    let election = Election { drain: drain.clone(), lost };
    let Some(options) = lease else {
        drain.spawn_until_drain("leader", work(client));
        return election;
    };
    let is_warm = options.is_warm;
    let (mut candidate, drain) = (Candidate::new(&client, options), drain.clone());
    election.drain.spawn("lease", async move {
        let standby = Arc::new(Standby::default());
        let mut waiting = Some((work, client.with_fence(candidate.fence.clone())));
        let warm_up = || {
            if let Some((work, mut client)) = waiting.take_if(|_| is_warm) {
                info!("another process holds the leader lease; filling caches as a standby");
                client.standby = Some(standby.clone());
                drain.spawn_until_drain("standby", work(client));
            }
        };
        tokio::select! {
            biased;
            () = drain.draining() => return,
            () = candidate.acquire(warm_up) => {}
        }
        standby.elected.cancel();
        if let Some((work, client)) = waiting {
            drain.spawn_until_drain("leader", work(client));
        }
        let fence = Arc::downgrade(&candidate.fence);
        let drained = async {
            drain.draining().await;
            let started = Instant::now();
            // Every owner but the candidate is a worker's client.
            while fence.strong_count() > 1 && started.elapsed() < WRITE_GRACE_PERIOD {
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            lost = candidate.renew_until_lost() => {
                let _ = report.send(lost);
                drain.begin();
            }
            () = drained => candidate.release().await,
        }
    });
    election
}

/// Waits until the [warm standby](LeaseOptions::warm_standby) that was given `client` is elected, and the client's
/// informers and reflectors have delivered every write from before the election. Await their first lists before this.
/// Returns at once for any other client.
pub async fn leading(client: &Client) {
    if let Some(standby) = &client.standby {
        standby.taken_over().await;
        info!("caches have caught up with the previous leader");
    }
}
