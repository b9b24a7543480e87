//! The connection that keeps pods between their pre and post hooks, while other connections carry their volumes.
//!
//! Whichever end is working sends heartbeats. They show that it is alive, and extend no deadline. The control plane
//! closes the connection if its copy stalls. However the connection ends, the agent runs the post hooks.

use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use wladm_host::node::host::Host;

use super::Problem;
use super::runner::Runner;
use crate::blocking::detached;
use crate::volumes::layout;
use crate::volumes::transfer::backup_requests::HoldRequest;
use crate::volumes::transfer::pace::Pace;
use crate::volumes::transfer::wire::{read_line, write_line};
use crate::volumes::transfer::{Connection, MAX_TRANSFER_TIME, Request, Transfers};

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
/// How long pods stay paused for a control plane that has lost power.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long pods stay paused for a copy that makes no progress, because a disk hangs at either end.
const MAX_STALL: Duration = Duration::from_mins(2);

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Message {
    Heartbeat,
    /// From the agent: the pre hooks have ended. `since` is by the node's clock.
    Held {
        since: Timestamp,
        problems: Vec<Problem>,
    },
    /// From the control plane: the volumes are copied.
    Release,
    /// From the agent: the post hooks have ended.
    Released {
        problems: Vec<Problem>,
    },
}

/// The control plane's end. Dropping it closes the connection.
pub(super) struct Hold {
    /// The instant from which a change of any of the volumes counts.
    pub since: Timestamp,
    has_progressed: Arc<AtomicBool>,
    stop_heartbeats: Sender<()>,
    heartbeats: JoinHandle<Result<Connection>>,
}

/// A request that the agent has received.
pub(super) struct SentRequest {
    connection: Connection,
    limits: Limits,
}

/// The deadlines of the three phases.
#[derive(Clone, Copy)]
struct Limits {
    pre: Duration,
    copy: Duration,
    post: Duration,
}

impl HoldRequest {
    /// Fails if the agent of `node` cannot be reached.
    pub(super) fn send(self, transfers: &Transfers, node: &str) -> Result<SentRequest> {
        // The margin covers the flush of the disks and the calls to the container runtime.
        let margin = transfers.timeout.max(HEARTBEAT_TIMEOUT);
        let limits = Limits {
            pre: self.pre_limit + margin,
            copy: self.copy_limit + margin,
            post: self.post_limit + margin,
        };
        Ok(SentRequest { connection: transfers.request(node, &Request::Hold(self), margin)?, limits })
    }
}

impl SentRequest {
    /// Waits for the pre hooks, and returns their failures. Blocks.
    pub(super) fn hold(self, transfers: &Transfers, node: &str) -> Result<(Hold, Vec<Problem>)> {
        let started = Instant::now();
        let limit = self.limits.pre;

        // The agent ends its hooks in time, so no tenant can cause this, and the node's next group would fare no better.
        Hold::begin(self).map_err(|error| match started.elapsed() >= limit {
            true => transfers.give_up(node, anyhow!("{node} was not ready for the copy after {limit:.0?}")),
            false => error,
        })
    }
}

impl Hold {
    fn begin(SentRequest { mut connection, limits }: SentRequest) -> Result<(Self, Vec<Problem>)> {
        begin_phase(&mut connection, limits.pre);
        read_line::<Message>(&mut connection).ok().context("the node's agent did not respond")?;
        let Message::Held { since, problems } = receive(&mut connection)? else {
            bail!("the agent sent an unexpected message");
        };

        begin_phase(&mut connection, limits.copy);
        let (stop_heartbeats, stopped) = channel();
        let has_progressed = Arc::new(AtomicBool::new(false));
        let progress = has_progressed.clone();
        let heartbeats = std::thread::Builder::new().spawn(move || {
            let beat = || send(&mut connection, &Message::Heartbeat);
            beat_while_progressing(&stopped, &progress, HEARTBEAT_INTERVAL, beat)?;
            begin_phase(&mut connection, limits.post);
            Ok(connection)
        })?;
        Ok((Self { since, has_progressed, stop_heartbeats, heartbeats }, problems))
    }

    pub(super) fn progress(&self) {
        self.has_progressed.store(true, Ordering::Relaxed);
    }

    /// Waits for the post hooks, and returns their failures. Fails if they may have run before this call. Blocks.
    pub(super) fn release(self) -> Result<Vec<Problem>> {
        drop(self.stop_heartbeats);
        let mut connection = self.heartbeats.join().map_err(|_| anyhow!("a backup thread panicked"))??;

        send(&mut connection, &Message::Release)?;
        match receive(&mut connection)? {
            Message::Released { problems } => Ok(problems),
            _ => bail!("the agent sent an unexpected message"),
        }
    }
}

/// The agent's end. Blocks.
pub(crate) fn serve(connection: &mut Connection, host: &Host, request: HoldRequest) -> Result<()> {
    let HoldRequest { volumes, pods, pre_limit, copy_limit, post_limit } = request;
    let runner = Runner::of(host);
    begin_phase(connection, MAX_TRANSFER_TIME);

    let paused = with_heartbeats(connection, runner.pause(&pods, pre_limit, post_limit))?;
    let (paused, problems) = match paused {
        Ok((paused, problems)) => (Some(paused), problems),
        Err(error) => (None, vec![error.context("its hooks did not run").into()]),
    };

    let hold = || {
        let begin = detached(move || Ok(layout::begin_copy(&volumes)));
        let since = with_heartbeats(connection, begin)??;
        send(connection, &Message::Held { since, problems })?;
        begin_phase(connection, copy_limit.max(HEARTBEAT_TIMEOUT));
        receive(connection)
    };
    let released = hold();
    begin_phase(connection, MAX_TRANSFER_TIME);

    let problems = match paused {
        Some(paused) => with_heartbeats(connection, runner.resume(paused))?,
        None => Vec::new(),
    };
    released.context("the backup did not release its pods")?;
    send(connection, &Message::Released { problems })
}

/// Calls `beat` at each `interval` until `stopped` is disconnected. Fails after [`MAX_STALL`] without progress.
fn beat_while_progressing(
    stopped: &Receiver<()>,
    has_progressed: &AtomicBool,
    interval: Duration,
    mut beat: impl FnMut() -> Result<()>,
) -> Result<()> {
    let mut idle_beats = 0;
    while stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
        idle_beats = if has_progressed.swap(false, Ordering::Relaxed) { 0 } else { idle_beats + 1 };
        ensure!(HEARTBEAT_INTERVAL * idle_beats <= MAX_STALL, "the copy made no progress for {MAX_STALL:?}");
        beat()?;
    }
    Ok(())
}

/// Runs `work` to its end, even if the connection fails: a post hook must not overtake its pre hook.
fn with_heartbeats<T>(connection: &mut Connection, work: impl Future<Output = T>) -> Result<T> {
    let heartbeats = async {
        while send(connection, &Message::Heartbeat).is_ok() {
            tokio::time::sleep(HEARTBEAT_INTERVAL).await;
        }
        std::future::pending().await
    };
    wladm_host::block_on(async {
        tokio::select! {
            biased;
            never = heartbeats => never,
            result = work => Ok(result),
        }
    })
}

fn send(connection: &mut Connection, message: &Message) -> Result<()> {
    write_line(connection.get_mut(), message)?;
    Ok(connection.get_mut().flush()?)
}

/// Reads the next message that is not a heartbeat.
fn receive(connection: &mut Connection) -> Result<Message> {
    loop {
        match read_line(connection)? {
            Message::Heartbeat => {}
            message => return Ok(message),
        }
    }
}

fn begin_phase(connection: &mut Connection, limit: Duration) {
    connection.get_mut().set_limits(Pace::idle(HEARTBEAT_TIMEOUT), limit);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeats_end_two_minutes_after_the_last_progress() {
        let (_running, stopped) = channel();
        let has_progressed = AtomicBool::new(true);
        let mut beats = 0;

        let result = beat_while_progressing(&stopped, &has_progressed, Duration::ZERO, || {
            beats += 1;
            has_progressed.store(beats < 1000, Ordering::Relaxed);
            Ok(())
        });
        assert!(result.unwrap_err().to_string().contains("no progress"));
        assert_eq!(beats, 1000 + 60);
    }
}
