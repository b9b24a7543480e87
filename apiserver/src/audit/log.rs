//! The audit log backend: one event per line, in a file that is rotated by size.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime};

use anyhow::Context;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::fmt::strtime::BrokenDownTime;
use jiff::tz::Offset;
use process::Drain;
use tokio::sync::mpsc;
use tracing::error;

use super::count_dropped;
use crate::settings::AuditArgs;

/// The time in a backup's name.
const TIME_FORMAT: &str = "%Y-%m-%dT%H-%M-%S%.3f";
/// Events written at once.
const BATCH: usize = 1_000;
const DAY: Duration = Duration::from_secs(24 * 3600);

/// The log file and its rotation settings.
pub(super) struct Log {
    path: PathBuf,
    /// `None` for the standard output.
    file: Option<File>,
    size: u64,
    max_size: u64,
    /// Rotated files to keep; 0 is no limit, as for `age`.
    backups: usize,
    age: Duration,
    compresses: bool,
    /// Compresses the last backup beside the writer, for which requests wait.
    compression: Option<JoinHandle<io::Result<()>>>,
}

impl Log {
    pub(super) fn open(flags: &AuditArgs) -> anyhow::Result<Self> {
        let path = flags.audit_log_path.clone().unwrap_or_default();
        let mut log = Self {
            file: None,
            size: 0,
            max_size: match flags.audit_log_maxsize {
                0 => u64::MAX,
                megabytes => megabytes.saturating_mul(1 << 20),
            },
            backups: flags.audit_log_maxbackup,
            age: DAY * flags.audit_log_maxage,
            compresses: flags.audit_log_compress,
            compression: None,
            path,
        };
        if log.path != Path::new("-") {
            log.open_file().with_context(|| format!("cannot write {}", log.path.display()))?;
            if let Err(why) = log.remove_old_backups() {
                error!(error = %why, "cannot remove old audit logs");
            }
        }
        Ok(log)
    }

    /// Writes events until shutdown, then flushes the queue.
    pub(super) async fn run(mut self, mut events: mpsc::Receiver<Bytes>, drain: Drain) {
        let mut batch = Vec::new();
        loop {
            let count = tokio::select! {
                count = events.recv_many(&mut batch, BATCH) => count,
                () = drain.draining() => {
                    events.close();
                    events.recv_many(&mut batch, BATCH).await
                }
            };
            if count == 0 {
                return tokio::task::block_in_place(|| self.finish_compression());
            }
            let result = tokio::task::block_in_place(|| self.write(&batch));
            if let Err(why) = result {
                error!(error = %why, "cannot write the audit log");
                count_dropped("log", batch.len());
            }
            batch.clear();
        }
    }

    fn write(&mut self, events: &[Bytes]) -> io::Result<()> {
        let mut text = Vec::with_capacity(events.iter().map(|event| event.len() + 1).sum());
        for event in events {
            text.extend_from_slice(event);
            text.push(b'\n');
        }
        let length = text.len() as u64;
        if self.file.is_some()
            && self.size > 0
            && self.size + length > self.max_size
            && let Err(why) = self.rotate()
        {
            error!(error = %why, "cannot rotate the audit log; continuing with the current file");
        }
        self.size += length;
        match &mut self.file {
            Some(file) => file.write_all(&text),
            None => io::stdout().write_all(&text),
        }
    }

    fn open_file(&mut self) -> io::Result<()> {
        if let Some(directory) = self.path.parent() {
            fs::create_dir_all(directory)?;
        }
        let file = OpenOptions::new().create(true).append(true).mode(0o600).open(&self.path)?;
        self.size = file.metadata()?.len();
        self.file = Some(file);
        Ok(())
    }

    /// Renames `audit.log` to `audit-2026-01-31T12-00-00.000.log`, and removes the oldest backups.
    fn rotate(&mut self) -> io::Result<()> {
        let (stem, extension) = self.names();
        let time = self.next_backup_time().strftime(TIME_FORMAT).to_string();
        let backup = self.path.with_file_name(format!("{stem}{time}{extension}"));
        match fs::rename(&self.path, &backup) {
            // An external log rotation moved it.
            Err(why) if why.kind() == io::ErrorKind::NotFound => return self.open_file(),
            result => result?,
        }
        self.open_file()?;

        // A backup that is being compressed would count twice.
        self.finish_compression();
        let removed = self.remove_old_backups();
        if self.compresses && backup.exists() {
            self.compression = Some(std::thread::Builder::new().spawn(move || compress(&backup))?);
        }
        removed
    }

    fn finish_compression(&mut self) {
        if let Some(Ok(Err(why))) = self.compression.take().map(JoinHandle::join) {
            error!(error = %why, "cannot compress an old audit log");
        }
    }

    fn names(&self) -> (String, String) {
        let part = |part: Option<&std::ffi::OsStr>| part.unwrap_or_default().to_string_lossy().into_owned();
        let extension = part(self.path.extension());
        let extension = if extension.is_empty() { extension } else { format!(".{extension}") };
        (format!("{}-", part(self.path.file_stem())), extension)
    }

    /// Follows the newest backup even if the clock has stepped back: the newest events would otherwise be deleted first.
    fn next_backup_time(&self) -> DateTime {
        let (stem, _) = self.names();
        let after = |path: &PathBuf| {
            let name = path.file_name()?.to_str()?.strip_prefix(&stem)?;
            let (time, _) = BrokenDownTime::parse_prefix(TIME_FORMAT, name).ok()?;
            time.to_datetime().ok()?.checked_add(Duration::from_millis(1)).ok()
        };

        let after_newest = self.list_backups().unwrap_or_default().iter().find_map(after);
        Offset::UTC.to_datetime(Timestamp::now()).max(after_newest.unwrap_or(DateTime::MIN))
    }

    /// The rotated files, newest first.
    fn list_backups(&self) -> io::Result<Vec<PathBuf>> {
        let (stem, extension) = self.names();
        let mut old: Vec<PathBuf> = Vec::new();
        for entry in
            fs::read_dir(self.path.parent().filter(|path| *path != Path::new("")).unwrap_or(Path::new(".")))?
        {
            let path = entry?.path();
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            let is_backup = name
                .strip_prefix(&stem)
                .is_some_and(|rest| rest.starts_with(|one: char| one.is_ascii_digit()));
            if is_backup && (name.ends_with(&extension) || name.ends_with(".gz")) {
                old.push(path);
            }
        }
        // Their names sort by time.
        old.sort();
        old.reverse();
        Ok(old)
    }

    fn remove_old_backups(&self) -> io::Result<()> {
        let old = self.list_backups()?;
        let is_expired = |path: &PathBuf| {
            let age = fs::metadata(path)
                .and_then(|data| data.modified())
                .map(|time| SystemTime::now().duration_since(time));
            !self.age.is_zero() && matches!(age, Ok(Ok(age)) if age > self.age)
        };
        for (at, path) in old.iter().enumerate() {
            if (self.backups > 0 && at >= self.backups) || is_expired(path) {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }
}

fn compress(backup: &Path) -> io::Result<()> {
    let compressed = PathBuf::from(format!("{}.gz", backup.display()));
    let to = OpenOptions::new().create(true).write(true).truncate(true).mode(0o600).open(compressed)?;
    let mut encoder = GzEncoder::new(to, Compression::default());
    io::copy(&mut File::open(backup)?, &mut encoder)?;
    encoder.finish()?;
    fs::remove_file(backup)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::settings::Settings;

    #[test]
    fn full_files_are_rotated_and_the_oldest_removed() {
        let directory = std::env::temp_dir().join(format!("windlass-audit-{}", std::process::id()));
        let path = directory.join("audit.log");
        let mut log = Log {
            path: path.clone(),
            file: None,
            size: 0,
            max_size: 5,
            backups: 2,
            age: Duration::ZERO,
            compresses: true,
            compression: None,
        };
        log.open_file().unwrap();
        for event in ["one", "two", "three", "four", "five", "six", "seven"] {
            log.write(&[Bytes::from(event)]).unwrap();
        }
        log.finish_compression();
        let mut names: Vec<_> =
            fs::read_dir(&directory).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        names.sort();
        let last = fs::read_to_string(&path).unwrap();
        process::remove_tree(&directory).unwrap();
        assert_eq!(names.len(), 3, "{names:?}");
        assert!(names[0].to_string_lossy().ends_with(".log.gz"));
        assert_eq!(last, "seven\n");
    }

    #[test]
    fn a_backup_that_is_dated_ahead_displaces_no_newer_one() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("audit-2999-01-01T00-00-00.000.log.gz"), "old").unwrap();
        let path = format!("--audit-log-path={}/audit.log", directory.path().display());
        let flags = ["", "--etcd-servers=unused", &path, "--audit-log-maxbackup=1"];

        let mut log = Log::open(&Settings::parse_from(flags).audit).unwrap();
        log.write(&[Bytes::from("new")]).unwrap();
        log.rotate().unwrap();

        let backups = log.list_backups().unwrap();
        assert_eq!(Vec::from_iter(backups.iter().map(|path| fs::read_to_string(path).unwrap())), ["new\n"]);
    }

    #[test]
    fn expired_backups_are_removed_at_startup_and_size_zero_is_no_limit() {
        let directory = tempfile::tempdir().unwrap();
        for (name, days) in
            [("audit-2020-01-01T00-00-00.000.log", 31), ("audit-2020-01-03T00-00-00.000.log", 29)]
        {
            File::create(directory.path().join(name))
                .unwrap()
                .set_modified(SystemTime::now() - DAY * days)
                .unwrap();
        }
        let path = format!("--audit-log-path={}/audit.log", directory.path().display());
        let flags = ["", "--etcd-servers=unused", &path, "--audit-log-maxage=30", "--audit-log-maxsize=0"];
        let mut log = Log::open(&Settings::parse_from(flags).audit).unwrap();
        for _ in 0..2 {
            log.write(&[vec![b'x'; 1 << 20].into()]).unwrap();
        }
        assert!(directory.path().join("audit-2020-01-03T00-00-00.000.log").exists());
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 2);
    }
}
