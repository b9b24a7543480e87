//! A moving volume on its node's disk. Its work directory is `.move-ID-NAME`, beside it.
//!
//! A sized volume moves as its image, so even a full one fits. All functions block.

use std::fs::{self, DirBuilder, File};
use std::io::{BufRead, BufReader, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use defaults::path::{GROWING_PREFIX, IMPORTED_PREFIX, LOCK_PREFIX};
use nix::fcntl::{FallocateFlags, PosixFadviseAdvice, fallocate, posix_fadvise};
use tracing::warn;
use wladm_host::node::host::Host;
use wladm_host::{command, files};

use super::protocol::{Ends, Request, Usage};
use super::rsync;
use super::steps::{self, Disk, Place, Step};
use crate::reserve::Reserve;
use crate::volumes::layout::{Destination, ensure_provisioned, image, is_mounted};
use crate::volumes::location::WORK_PREFIX;
use crate::volumes::location::record::{Claim, Departure};

const SECTOR_BYTES: u64 = 512;
/// Bounds the wait for an image to be released by the kubelet's statistics and by udev.
const MAX_POLLS: usize = 100;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct NodeDisk<'a> {
    layout: Destination<'a>,
    node: &'a str,
    request: &'a Request,
    pub is_sized: bool,
    pub work: PathBuf,
    /// The directory of volumes, or its nearest ancestor. `syncfs` reports the write errors since it was opened.
    filesystem: File,
    reserve: Reserve,
}

impl<'a> NodeDisk<'a> {
    pub(crate) fn open(host: &'a Host, request: &'a Request) -> Result<Self> {
        let Request { id, volume, path, .. } = request;
        ensure_provisioned(path, volume)?;
        wladm_host::node::data_links::ensure_present(host)?;
        let mut layout = Destination::new(host, volume, false);
        layout.path.clone_from(path);
        let directory =
            path.ancestors().skip(1).find(|path| path.exists()).context("it is in no directory")?;
        Ok(Self {
            work: layout.sibling(&format!("{WORK_PREFIX}{id}-")),
            layout,
            node: &host.machine.name,
            request,
            is_sized: volume.is_sized(),
            filesystem: File::open(directory)?,
            reserve: Reserve::of(host)?,
        })
    }

    pub(crate) fn path(&self, place: Place) -> PathBuf {
        match place {
            Place::Live if self.is_sized => image(&self.layout.path),
            Place::Live => self.layout.path.clone(),
            Place::Staged => self.work.join(rsync::DATA),
        }
    }

    /// The bytes that the volume's files occupy.
    pub(super) fn used_bytes(&self) -> Result<u64> {
        ensure!(!image(&self.layout.path).exists() || self.is_mounted()?, "its image is not mounted");
        Ok(self.measure()?.bytes)
    }

    /// Fails unless the volume can be sent. Returns what it needs on the target.
    pub(super) fn check_source(&self) -> Result<Usage> {
        rsync::ensure_installed()?;
        self.ensure_whole()?;
        if self.is_sized {
            return Ok(Usage {
                bytes: self.path(Place::Live).metadata()?.len(),
                inodes: 1,
                ..Usage::default()
            });
        }
        self.measure()
    }

    pub(super) fn check_target(&self, usage: Usage) -> Result<()> {
        rsync::ensure_installed()?;
        if self.is_sized {
            let tools = command::run_line("losetup --find").and_then(|_| command::run_line("e2fsck -V"));
            tools.context("sized volumes need loop devices and e2fsprogs")?;
        }
        ensure!(self.layout.accepts()?, "it has earlier data of this volume: move that away");
        self.ensure_space(usage)
    }

    pub(super) fn ensure_space(&self, usage: Usage) -> Result<()> {
        Ok(self.reserve.ensure(
            &self.filesystem,
            usage.bytes.saturating_add(usage.largest_file),
            usage.inodes,
        )?)
    }

    pub(crate) fn step(&self, step: Step) -> Result<()> {
        let installs = matches!(step, Step::Install { .. });
        let lock =
            (self.is_sized && (installs || step == Step::Fence)).then(|| self.layout.lock()).transpose()?;
        if step == Step::Fence {
            self.ensure_whole()?;
        }

        // A late request finds no work directory, and so changes no record.
        let ends = self.request.ends.as_ref().filter(|_| self.work.exists());
        if let Some(ends) = ends {
            self.record(step, ends)?;
        }
        let result = steps::run(self, step);
        if self.exists(Place::Live)? {
            self.layout.record(|record| record.departure = None);
        } else if let Some(ends) = ends.filter(|_| step == Step::Discard) {
            // A disk that was full has room now.
            self.record(step, ends)?;
        }
        result?;

        // Outside a move, this is how a node learns that its copy was adopted.
        if step == Step::Confirm && self.request.ends.is_none() {
            self.layout.record(|record| record.history = self.request.volume.history());
        }

        if step == Step::Discard && !self.exists(Place::Live)? {
            files::remove(&self.layout.sibling(LOCK_PREFIX))?;
        }
        if lock.is_some()
            && installs
            && self.exists(Place::Live)?
            && let Err(error) = self.mount()
        {
            warn!("cannot mount a moved volume; the kubelet tries again for its next pod: {error:#}");
        }
        Ok(())
    }

    /// Records the move ahead of the step, so that no crash leaves a renamed copy unexplained.
    fn record(&self, step: Step, Ends { source, target }: &Ends) -> Result<()> {
        let id = self.request.id;
        let has_copy = self.exists(Place::Staged)? || self.exists(Place::Live)?;
        match step {
            Step::Fence | Step::Discard if self.node == source => {
                self.layout
                    .record(|record| record.departure = Some(Departure { target: target.clone(), id }));
            }
            // The target gets these steps only after the commit.
            Step::Confirm | Step::Install { .. } if self.node == target && has_copy => {
                self.layout.record(|record| {
                    record.claim = Claim::of(&self.request.volume).or(record.claim.take());
                    record.arrivals.insert(source.clone(), id);
                    // The request has the source's PersistentVolume, unless it only sets a rival copy aside.
                    record.history = match self.request.volume.node() == Some(self.node) {
                        true => self.request.volume.history(),
                        false => self.request.volume.history().moved(source, target),
                    };
                    record.departure = None;
                })
            }
            _ => {}
        }
        Ok(())
    }

    /// Fails unless all of the volume's data is in the one directory or image that a move copies.
    fn ensure_whole(&self) -> Result<()> {
        let path = &self.layout.path;
        let is_changing =
            [IMPORTED_PREFIX, GROWING_PREFIX].iter().any(|prefix| self.layout.sibling(prefix).exists());
        ensure!(
            !is_changing && image(path).exists() == self.is_sized,
            "its image is missing, or is being restored or expanded: start a new pod on the volume first"
        );
        self.ensure_type(Place::Live)?;
        let real = path.with_file_name("").canonicalize()?.join(path.file_name().unwrap_or_default());
        for mount in process::mounts::points(process::mounts::MOUNT_INFO)? {
            let is_own = self.is_sized && mount == real;
            ensure!(
                is_own || !mount.starts_with(&real),
                "another filesystem is mounted at {}",
                mount.display()
            );
        }
        Ok(())
    }

    fn ensure_type(&self, place: Place) -> Result<()> {
        let path = self.path(place);
        let found = path.symlink_metadata().with_context(|| format!("cannot read {}", path.display()))?;
        let is_expected = if self.is_sized { found.is_file() } else { found.is_dir() };
        ensure!(is_expected, "{} is a link or has the wrong file type", path.display());
        Ok(())
    }

    fn measure(&self) -> Result<Usage> {
        let mut find = Command::new("find");
        find.arg(&self.layout.path)
            .args(["-printf", "%b %s %n %y\n"])
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        let mut find = find.spawn().map_err(|error| command::spawn_error("find", error))?;
        let mut usage = Usage::default();
        for line in BufReader::new(find.stdout.take().expect("it is piped")).lines().map_while(Result::ok) {
            let mut numbers = line.split(' ').map_while(|field| field.parse::<u64>().ok());
            let bytes = numbers.next().unwrap_or(0) * SECTOR_BYTES;
            let length = numbers.next().unwrap_or(0);
            let links = numbers.next().filter(|_| !line.ends_with('d')).unwrap_or(1);
            usage.bytes += bytes / links.max(1);
            usage.apparent_bytes = usage.apparent_bytes.saturating_add(length);
            usage.inodes += 1;
            usage.largest_file = usage.largest_file.max(bytes);
        }
        // Its status is no guide, since a pod may delete a file meanwhile.
        find.wait()?;
        ensure!(usage.inodes > 0, "the directory is missing");
        Ok(usage)
    }

    fn is_mounted(&self) -> Result<bool> {
        let path = &self.layout.path;
        Ok(path.try_exists()? && is_mounted(path, &path.metadata()?)?)
    }

    /// Mounts the image as the kubelet would for a pod, so that backups also find a volume without one.
    fn mount(&self) -> Result<()> {
        if self.is_mounted()? {
            return Ok(());
        }
        let image = self.path(Place::Live);
        if self.loop_device()?.is_empty() {
            command::run("e2fsck", &[Path::new("-p"), &image])?;
        }
        let options = "-oloop,noinit_itable,errors=remount-ro";
        DirBuilder::new().recursive(true).mode(0o0).create(&self.layout.path)?;
        command::run("mount", &[Path::new("-text4"), Path::new(options), &image, &self.layout.path])?;
        // Not every filesystem has direct I/O, which only saves memory.
        _ = command::run("losetup", &["--direct-io=on", self.loop_device()?.trim()]);
        Ok(())
    }

    /// Empty if the image has none.
    fn loop_device(&self) -> Result<String> {
        command::run("losetup", &["-nONAME", "--associated", &self.path(Place::Live).to_string_lossy()])
    }

    fn release_image(&self) -> Result<()> {
        let path = &self.layout.path;
        if self.is_mounted()? {
            nix::mount::umount(path).context("cannot unmount its image")?;
        }
        if path.try_exists()? {
            // This also detaches its mounts in other namespaces.
            fs::remove_dir(path).context("cannot remove its mount point")?;
        }
        ensure!(self.loop_device()?.is_empty(), "its image is still mounted elsewhere");
        Ok(())
    }
}

impl Disk for NodeDisk<'_> {
    fn exists(&self, place: Place) -> Result<bool> {
        Ok(self.path(place).try_exists()?)
    }

    fn has_work_directory(&self) -> Result<bool> {
        Ok(self.work.try_exists()?)
    }

    fn create_work_directory(&self) -> Result<()> {
        Ok(DirBuilder::new().recursive(true).mode(0o700).create(&self.work)?)
    }

    fn remove_work_directory(&self) -> Result<()> {
        // A half-deleted copy must not pass for a whole one.
        match fs::rename(self.path(Place::Staged), self.work.join("discarded")) {
            Ok(()) => self.sync_names()?,
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::StorageFull) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(process::remove_tree(&self.work)?)
    }

    fn rename(&self, from: Place, to: Place) -> Result<()> {
        Ok(fs::rename(self.path(from), self.path(to))?)
    }

    fn sync_names(&self) -> Result<()> {
        if self.has_work_directory()? {
            File::open(&self.work)?.sync_all()?;
        }
        Ok(self.filesystem.sync_all()?)
    }

    fn sync_data(&self) -> Result<()> {
        self.ensure_type(Place::Staged)?;
        if self.is_sized {
            let image = File::options().write(true).open(self.path(Place::Staged))?;
            let length = image.metadata()?.len().try_into()?;
            fallocate(&image, FallocateFlags::empty(), 0, length)
                .context("cannot reserve the volume's size")?;
        }
        nix::unistd::syncfs(&self.filesystem).context("cannot write the copy to disk")
    }

    fn ensure_unused(&self) -> Result<()> {
        self.layout.ensure_unused()
    }

    fn unmount(&self) -> Result<()> {
        if !self.is_sized {
            return Ok(());
        }
        if self.is_mounted()? {
            // Unmounting reports no write errors.
            nix::unistd::syncfs(File::open(&self.layout.path)?)?;
        }
        let mut polls = 0..MAX_POLLS;
        while let Err(error) = self.release_image() {
            polls.next().ok_or(error)?;
            std::thread::sleep(POLL_INTERVAL);
        }
        // The loop device wrote past the page cache, where the first pass may have left older data.
        let image = File::open(self.path(Place::Live))?;
        image.sync_all()?;
        Ok(posix_fadvise(&image, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?)
    }
}
