//! The connection that keeps pods between their pre and post hooks, while other connections carry their volumes.
//!
//! Whichever end is working sends heartbeats. However the connection ends, the agent runs the post hooks.

use std::io::Write;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::Problem;
use super::hooks::PodHooks;
use super::runner::Runner;
use crate::backups::blocking::detached;
use crate::node::host::Host;
use crate::volumes::layout;
use crate::volumes::model::Volume;
use crate::volumes::transfer::wire::{read_line, write_line};
use crate::volumes::transfer::{Connection, Request, Transfers};

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
/// How long pods stay paused for a control plane that has lost power.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(30);
/// Covers the flush of the disks and the calls to the container runtime.
const TIME_MARGIN: Duration = Duration::from_mins(10);

/// What the control plane asks of the agent.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct HoldRequest {
    pub volumes: Vec<Volume>,
    pub pods: Vec<PodHooks>,
    pub pre_limit: Duration,
    pub copy_limit: Duration,
    pub post_limit: Duration,
}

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
    stop_heartbeats: Sender<()>,
    heartbeats: JoinHandle<Result<Connection>>,
}

impl HoldRequest {
    /// Fails if the agent of `node` cannot be reached.
    pub(super) fn send(self, transfers: &mut Transfers, node: &str) -> Result<Connection> {
        let time_limit = self.pre_limit + self.copy_limit + self.post_limit + TIME_MARGIN;
        transfers.request(node, &Request::Hold(self), time_limit)
    }
}

impl Hold {
    /// Waits for the pre hooks of a request that was sent, and returns their failures. Blocks.
    pub(super) fn begin(mut connection: Connection) -> Result<(Self, Vec<Problem>)> {
        connection.get_mut().set_idle_timeout(HEARTBEAT_TIMEOUT);
        // An earlier release's agent closes the connection instead of sending its first heartbeat.
        read_line::<Message>(&mut connection)
            .ok()
            .context("the node's agent did not respond, and may be of an earlier release")?;
        let Message::Held { since, problems } = receive(&mut connection, None)? else {
            bail!("the agent sent an unexpected message");
        };

        let (stop_heartbeats, stopped) = channel();
        let heartbeats = std::thread::Builder::new().spawn(move || {
            while stopped.recv_timeout(HEARTBEAT_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                send(&mut connection, &Message::Heartbeat)?;
            }
            Ok(connection)
        })?;
        Ok((Self { since, stop_heartbeats, heartbeats }, problems))
    }

    /// Waits for the post hooks, and returns their failures. Fails if they may have run before this call. Blocks.
    pub(super) fn release(self) -> Result<Vec<Problem>> {
        drop(self.stop_heartbeats);
        let mut connection = self.heartbeats.join().map_err(|_| anyhow!("a backup thread panicked"))??;

        send(&mut connection, &Message::Release)?;
        match receive(&mut connection, None)? {
            Message::Released { problems } => Ok(problems),
            _ => bail!("the agent sent an unexpected message"),
        }
    }
}

/// The agent's end. Blocks.
pub(crate) fn serve(connection: &mut Connection, host: &Host, request: HoldRequest) -> Result<()> {
    let HoldRequest { volumes, pods, pre_limit, copy_limit, post_limit } = request;
    let runner = Runner::of(host);
    connection.get_mut().set_idle_timeout(HEARTBEAT_TIMEOUT);

    let paused = with_heartbeats(connection, runner.pause(&pods, pre_limit, post_limit))?;
    let (paused, problems) = match paused {
        Ok((paused, problems)) => (Some(paused), problems),
        Err(error) => (None, vec![error.context("its hooks did not run").into()]),
    };

    let hold = || {
        let begin = detached(move || Ok(layout::begin_copy(&volumes)));
        let since = with_heartbeats(connection, begin)??;
        send(connection, &Message::Held { since, problems })?;
        receive(connection, Some(Instant::now() + copy_limit))
    };
    let released = hold();

    let problems = match paused {
        Some(paused) => with_heartbeats(connection, runner.resume(paused))?,
        None => Vec::new(),
    };
    released.context("the backup did not release its pods")?;
    send(connection, &Message::Released { problems })
}

/// Runs `work` to its end, even if the connection fails: a post hook must not overtake its pre hook.
fn with_heartbeats<T>(connection: &mut Connection, work: impl Future<Output = T>) -> Result<T> {
    let heartbeats = async {
        while send(connection, &Message::Heartbeat).is_ok() {
            tokio::time::sleep(HEARTBEAT_INTERVAL).await;
        }
        std::future::pending().await
    };
    crate::block_on(async {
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
fn receive(connection: &mut Connection, deadline: Option<Instant>) -> Result<Message> {
    loop {
        match read_line(connection)? {
            Message::Heartbeat => {}
            message => return Ok(message),
        }
        ensure!(deadline.is_none_or(|deadline| Instant::now() < deadline), "the copy took too long");
    }
}
