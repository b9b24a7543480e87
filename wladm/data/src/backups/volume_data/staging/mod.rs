//! Staging copies, which let pods resume before their volumes are compressed and sent.
//!
//! One connection lasts as long as the copies: the agent makes them, updates them when the pods are paused, and removes
//! them however the connection ends. Other connections carry them to the control plane.

use std::fs::{DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{PoisonError, RwLock, RwLockReadGuard};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tracing::{info, warn};
use wladm_host::node::data_links;
use wladm_host::node::host::Host;
use wladm_host::terminal::excerpt;

use crate::reserve::Reserve;
use crate::space;
use crate::volumes::layout;
use crate::volumes::model::Volume;
use crate::volumes::transfer::backup_requests::StageRequest;
use crate::volumes::transfer::pace::Pace;
use crate::volumes::transfer::tree::{self, Stats};
use crate::volumes::transfer::wire::{read_line, write_line};
use crate::volumes::transfer::{Connection, MAX_TRANSFER_TIME, Request, Transfers};

/// In the directory of volumes, so that a reflink is possible.
const DIRECTORY: &str = ".backup-staging";
/// Staging copies may take this part of the disk's spare space. The archive may be on the same disk, and needs twice a
/// volume's size for a moment.
const SPACE_DIVISOR: u64 = 3;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Each [`Area`] holds this for reading. Without any, whatever is in [`DIRECTORY`] was left by a crash.
static IN_USE: RwLock<()> = RwLock::new(());

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Message {
    /// From the agent: the copy advances.
    Progress,
    /// From the agent: the first pass has ended.
    Staged,
    /// From the control plane: the pods are paused, since that instant if a hold has named one.
    Update { since: Option<Timestamp> },
    /// From the agent: the pods may resume. For each volume, so many files have changed during the update.
    Updated { changed: Vec<u64> },
    /// From the agent.
    Failed(String),
}

/// The control plane's end. Dropping it removes the copies.
pub(super) struct Staging {
    id: u64,
    connection: Connection,
    /// How long the agent may be silent.
    timeout: Duration,
}

/// The copies of a group, as of the pause.
pub(super) struct Staged {
    staging: Staging,
    changed: Vec<u64>,
}

impl Staging {
    /// Has the agent of `node` copy the volumes within `limit`, while their pods run. Blocks.
    pub(super) fn begin(
        transfers: &Transfers,
        node: &str,
        volumes: &[Volume],
        limit: Duration,
    ) -> Result<Self> {
        let id = rand::random();
        let request = Request::Stage(StageRequest { id, volumes: volumes.to_vec() });
        let mut staging =
            Self { id, connection: transfers.request(node, &request, limit)?, timeout: transfers.timeout };

        read_line::<Message>(&mut staging.connection).ok().context("the node's agent did not respond")?;
        match staging.result(limit, &|| {})? {
            Message::Staged => Ok(staging),
            _ => bail!("the agent sent an unexpected message"),
        }
    }

    /// Has the copies of `count` volumes brought up to date within `limit`. Blocks.
    pub(super) fn update(
        mut self,
        count: usize,
        since: Option<Timestamp>,
        limit: Duration,
        progress: &dyn Fn(),
    ) -> Result<Staged> {
        self.connection.get_mut().set_limits(Pace::idle(self.timeout), limit);
        send(&mut self.connection, &Message::Update { since })?;

        match self.result(limit, progress)? {
            Message::Updated { changed } if changed.len() == count => Ok(Staged { staging: self, changed }),
            _ => bail!("the agent sent an unexpected message"),
        }
    }

    /// Waits for the end of a pass.
    fn result(&mut self, limit: Duration, progress: &dyn Fn()) -> Result<Message> {
        self.connection.get_mut().set_limits(Pace::idle(self.timeout), limit);
        loop {
            match read_line(&mut self.connection)? {
                Message::Progress => progress(),
                Message::Failed(why) => bail!(excerpt(&why)),
                message => return Ok(message),
            }
        }
    }
}

impl Staged {
    /// The request for the copy of the volume at this position in the group, and how many of its files have changed.
    pub(super) fn copy(&self, index: usize) -> (Request, u64) {
        (Request::SaveStaged { id: self.staging.id, index }, self.changed[index])
    }
}

/// The agent's end. Blocks.
pub(crate) fn serve(connection: &mut Connection, host: &Host, request: StageRequest) -> Result<()> {
    send(connection, &Message::Progress)?;
    let mut area = Area::create(host, request.id).or_else(|error| fail(connection, error))?;

    // The control plane hears of a failure before the removal, which may take long.
    copy(connection, &mut area, &request.volumes).or_else(|error| fail(connection, error))?;

    // Only the end of the connection is to come.
    _ = read_line::<Message>(connection);
    Ok(())
}

/// Writes the tree of a staging copy, and removes that. Blocks.
pub(crate) fn read(host: &Host, id: u64, index: usize, out: &mut dyn Write) -> Result<Stats> {
    let directory = area_path(host, id).join(index.to_string());
    let disk = File::open(&directory).context("its staging copy is gone")?;

    let packed = tree::pack_stage(&directory, &mut Yielding { out, reserve: Reserve::of(host)?, disk });
    remove(&directory);
    packed
}

/// Removes the copies that a crash has left, unless a backup is at work. Blocks.
pub(crate) fn remove_abandoned(host: &Host) {
    if let Ok(_alone) = IN_USE.try_write() {
        remove(&host.volume_directory().join(DIRECTORY));
    }
}

/// The directory of one group's copies, which dropping removes.
struct Area {
    path: PathBuf,
    disk: File,
    reserve: Reserve,
    limit: u64,
    used: u64,
    _in_use: RwLockReadGuard<'static, ()>,
}

/// Ends the sending of a copy whose space the node needs. A reflinked one grows with each write of its pods.
struct Yielding<'a> {
    out: &'a mut dyn Write,
    reserve: Reserve,
    disk: File,
}

impl Area {
    fn create(host: &Host, id: u64) -> Result<Self> {
        data_links::ensure_present(host)?;
        remove_abandoned(host);
        let _in_use = IN_USE.read().unwrap_or_else(PoisonError::into_inner);

        let reserve = Reserve::of(host)?;
        let disk = File::open(host.volume_directory()).context("cannot read the directory of volumes")?;
        reserve.ensure(&disk, 1, 1)?;
        let limit = reserve.spare(&disk)? / SPACE_DIVISOR;

        let path = area_path(host, id);
        create_private(&path)?;
        Ok(Self { path, disk, reserve, limit, used: 0, _in_use })
    }

    /// Accounts for `bytes` that are about to be written.
    fn allocate(&mut self, bytes: u64) -> Result<()> {
        if bytes == 0 {
            return Ok(());
        }

        self.used += bytes;
        ensure!(
            self.used <= self.limit,
            "it needs more than {}, a third of what the node's disk has above its reserve",
            space::display(self.limit)
        );
        Ok(self.reserve.ensure(&self.disk, bytes, 1)?)
    }

    /// Calls `pass` for each volume, with its root, the directory of its copy, and a meter that reports the progress.
    fn for_each<T>(
        &mut self,
        connection: &mut Connection,
        volumes: &[Volume],
        pass: impl Fn(&Path, &Path, tree::Meter<'_>) -> Result<T>,
    ) -> Result<Vec<T>> {
        let mut results = Vec::new();
        let mut reported = Instant::now();
        for (index, volume) in volumes.iter().enumerate() {
            let directory = self.path.join(index.to_string());
            create_private(&directory)?;

            let mut meter = |bytes| {
                if reported.elapsed() >= PROGRESS_INTERVAL {
                    reported = Instant::now();
                    send(connection, &Message::Progress)?;
                }
                self.allocate(bytes)
            };
            results.push(layout::with_root(volume, |root| pass(root, &directory, &mut meter))?);
        }
        Ok(results)
    }
}

impl Drop for Area {
    fn drop(&mut self) {
        remove(&self.path);
    }
}

impl Write for Yielding<'_> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.reserve.ensure(&self.disk, 1, 0)?;
        self.out.write(data)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

fn copy(connection: &mut Connection, area: &mut Area, volumes: &[Volume]) -> Result<()> {
    // The control plane pauses the pods, or fetches the copies, for hours. TCP's keepalive notices if it is gone.
    connection.get_mut().set_limits(Pace::idle(MAX_TRANSFER_TIME), MAX_TRANSFER_TIME);
    area.for_each(connection, volumes, |root, directory, meter| {
        tree::stage(root, directory, Timestamp::now(), meter)
    })?;

    // The pause begins with a flush of the disk, which must not have to write the copies. The second flush here writes
    // what the pods have added during the first.
    nix::unistd::syncfs(&area.disk)?;
    send(connection, &Message::Progress)?;
    layout::begin_copy(volumes);
    send(connection, &Message::Staged)?;

    let Message::Update { since } = read_line(connection)? else {
        bail!("the control plane sent an unexpected message");
    };
    let started = Instant::now();
    let since = since.unwrap_or_else(|| layout::begin_copy(volumes));
    let changed = area.for_each(connection, volumes, |root, directory, meter| {
        tree::update_stage(root, directory, since, meter)
    })?;

    info!(elapsed = ?started.elapsed(), area.used, "brought a backup's staging copies up to date");
    send(connection, &Message::Updated { changed })
}

fn fail<T>(connection: &mut Connection, error: anyhow::Error) -> Result<T> {
    _ = send(connection, &Message::Failed(excerpt(&format!("{error:#}"))));
    Err(anyhow!("no staging copy: {error:#}"))
}

fn send(connection: &mut Connection, message: &Message) -> Result<()> {
    write_line(connection.get_mut(), message)?;
    Ok(connection.get_mut().flush()?)
}

fn area_path(host: &Host, id: u64) -> PathBuf {
    host.volume_directory().join(DIRECTORY).join(format!("{id:016x}"))
}

fn create_private(directory: &Path) -> Result<()> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(directory);
    created.with_context(|| format!("cannot create {}", directory.display()))
}

fn remove(directory: &Path) {
    if let Err(error) = process::remove_tree(directory) {
        warn!("cannot remove the staging copy {}: {error}", directory.display());
    }
}

#[cfg(test)]
mod tests;
