//! A node's end of an import. It holds the data to the volume's size and the disk's reserve while it unpacks.

use std::cell::RefCell;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tracing::info;
use wladm_host::node::host::Host;

use super::{Existing, ImportRequest, Listing, Order, Report, Status};
use crate::reserve::Reserve;
use crate::volumes::demand::Demand;
use crate::volumes::layout::{self, Destination};
use crate::volumes::transfer::pace::Pace;
use crate::volumes::transfer::tree::{self, BLOCK_BYTES, Stats};
use crate::volumes::transfer::wire::{ChunkReader, read_line};
use crate::volumes::transfer::{Connection, respond};

/// An interrupted command is noticed within two of these.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
/// How long an import waits for one that was just interrupted to remove its files.
const STAGING_WAIT: Duration = Duration::from_secs(10);
/// How long the control plane has to read a rejection.
const LINGER_TIME: Duration = Duration::from_secs(10);

/// Serves one import. Blocks.
pub(crate) fn serve(connection: &mut Connection, host: &Host, request: &ImportRequest) -> Result<()> {
    let installed = receive(connection, host, request).map(Status::Installed);
    let result = respond(connection, installed);

    match &result {
        Ok(status) => info!(volume = request.volume.name(), ?status, "imported a volume"),
        // Closing a connection that has unread data would reset it, and might discard the response.
        Err(_) => {
            connection.get_mut().set_limits(Pace::fixed(LINGER_TIME), LINGER_TIME);
            _ = io::copy(connection, &mut io::sink());
        }
    }
    result.map(drop)
}

/// Returns the directory that has the earlier data.
fn receive(connection: &mut Connection, host: &Host, request: &ImportRequest) -> Result<Option<PathBuf>> {
    let _guard = layout::lock_staging(STAGING_WAIT)?;
    let destination = Destination::new(host, &request.volume, request.existing != Existing::Nothing);
    ensure!(destination.admits(request.demand)?, "the node has data for it");
    respond(connection, Ok(Status::Accepted))?;

    let restored = destination.install(|staging, reserve| {
        let (root, report) = unpack(connection, request, staging, reserve)?;
        respond(connection, Ok(Status::Verified(report)))?;
        let Order::Commit = read_line(connection).context("the command has ended")?;

        if request.existing == Existing::EmptyDirectory && destination.path.try_exists()? {
            destination.ensure_unused()?;
            fs::remove_dir(&destination.path).context("a pod has written to it meanwhile")?;
        }
        Ok(root)
    })?;
    Ok(restored.replaced)
}

/// Creates the tree in `staging`, verified and durable, and returns its root.
fn unpack(
    connection: &mut Connection,
    request: &ImportRequest,
    staging: &Path,
    reserve: &Reserve,
) -> Result<(PathBuf, Report)> {
    let connection = RefCell::new(connection);
    let report_progress =
        |stats| respond(&mut connection.borrow_mut(), Ok(Status::Progress(stats))).map(drop);
    let disk = File::open(staging)?;
    let mut demand = Demand { stats: Stats::default(), size: request.demand.size };
    let mut reported = Instant::now();

    let mut input = SharedReader(&connection);
    let unpacked =
        tree::untar(&mut ChunkReader::new(&mut input), staging, request.strip_components, &mut |step| {
            admit(&mut demand, step, reserve, &disk)?;
            if reported.elapsed() >= PROGRESS_INTERVAL {
                reported = Instant::now();
                report_progress(demand.stats).context("the command has ended")?;
            }
            Ok(())
        })?;
    ensure!(
        demand.size.is_none() || unpacked.root.metadata()?.mode() & 0o777 != 0,
        "its top directory has the mode 0, which marks a sized volume as lost"
    );

    report_progress(demand.stats)?;
    nix::unistd::syncfs(&disk)?;

    let report = Report {
        digest: unpacked.digest,
        listing: Listing::of(&unpacked.root, unpacked.top_level)?,
        warnings: unpacked.warnings.lines(),
        has_rounded_times: unpacked.has_rounded_times,
    };
    Ok((unpacked.root, report))
}

/// Adds a step to what is unpacked so far. Fails if that would not fit the volume or the disk.
fn admit(demand: &mut Demand, step: Stats, reserve: &Reserve, disk: &File) -> Result<()> {
    let total = &mut demand.stats;
    total.files += step.files;
    total.bytes = total.bytes.saturating_add(step.bytes);
    total.blocks = total.blocks.saturating_add(step.blocks);
    demand.ensure_fits()?;

    // The kubelet will copy a sized volume's directory into an image.
    let image_blocks = if demand.size.is_some() { demand.stats.blocks } else { 0 };
    let bytes = step.blocks.saturating_add(image_blocks).max(1).saturating_mul(BLOCK_BYTES);
    Ok(reserve.ensure(disk, bytes, step.files)?)
}

/// Reads from a connection on which progress is reported between the reads.
struct SharedReader<'a, 'b>(&'a RefCell<&'b mut Connection>);

impl Read for SharedReader<'_, '_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.borrow_mut().read(buffer)
    }
}
