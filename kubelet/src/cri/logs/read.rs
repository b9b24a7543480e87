//! Reads and follows a container's log according to `PodLogOptions`. Upstream: `ReadLogs`.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Take};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use jiff::Timestamp;
use tokio::sync::mpsc;

use super::line::{Line, Stream};
use super::rotate;
use crate::host::files::optional;

/// How much is read at once, forwards and backwards.
const CHUNK: usize = 64 << 10;
/// A longer record is passed on in parts. A runtime can be configured not to split long lines.
const MAX_RECORD_BYTES: usize = 1 << 20;
/// How often a followed log is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The parsed `PodLogOptions`.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogOptions {
    pub(crate) follow: bool,
    /// `tailLines`.
    pub(crate) tail: Option<u64>,
    /// `sinceTime` or `sinceSeconds`.
    pub(crate) since: Option<Timestamp>,
    pub(crate) timestamps: bool,
    /// `limitBytes`.
    pub(crate) limit: Option<u64>,
    /// `None` for both streams.
    pub(crate) stream: Option<Stream>,
}

/// Opens a log for [`send`].
pub(crate) async fn open(path: PathBuf, wanted: LogOptions) -> io::Result<Reader> {
    tokio::task::spawn_blocking(move || Reader::open(&path, wanted)).await?
}

/// Sends the wanted part of a log as it is now or, when following, until `ended` says that the container
/// has ended and everything was read. Holds no thread while it waits for the container or the client.
pub(crate) async fn send(
    mut reader: Reader,
    out: &mpsc::Sender<Bytes>,
    ended: impl Fn() -> bool,
) -> io::Result<()> {
    let mut left = reader.wanted.limit.unwrap_or(u64::MAX);
    while left > 0 && !out.is_closed() {
        // Asked before the read, so that the read sees all that the container wrote.
        let is_last = !reader.wanted.follow || ended();
        let part;
        (part, reader) = tokio::task::spawn_blocking(move || (reader.read(), reader)).await?;
        match part? {
            Some(mut shown) => {
                shown.truncate(usize::try_from(left).unwrap_or(usize::MAX));
                left -= shown.len() as u64;
                if !shown.is_empty() && out.send(shown.into()).await.is_err() {
                    break;
                }
            }
            None if is_last && reader.newer.is_none() => break,
            None => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
    Ok(())
}

/// The text of a log's last lines, for the status of a container that left no message.
pub(crate) fn last_lines(path: &str, lines: usize, bytes: usize) -> String {
    let wanted = LogOptions { tail: Some(lines as u64), ..LogOptions::default() };
    let Ok(mut reader) = Reader::open(Path::new(path), wanted) else { return String::new() };
    let mut text = Vec::new();
    while let Ok(Some(part)) = reader.read() {
        text.extend(part);
        text.drain(..text.len().saturating_sub(bytes));
    }
    String::from_utf8_lossy(&text).into_owned()
}

/// A position in a log. Its methods block.
pub(crate) struct Reader {
    path: PathBuf,
    wanted: LogOptions,
    /// Unless following, it ends where the log ended when it was opened.
    file: Take<File>,
    /// The file that has replaced it. The runtime creates that before it has flushed the old one.
    newer: Option<File>,
    /// The start of a record whose end was not read yet.
    rest: Vec<u8>,
    /// The last record shown was partial, so the next one continues its line.
    mid_line: bool,
}

impl Reader {
    fn open(path: &Path, wanted: LogOptions) -> io::Result<Self> {
        // In the middle of a rotation the log exists only under its new name.
        let mut file =
            File::open(path).or_else(|error| File::open(rotate::newest_rotated(path).ok_or(error)?))?;
        let end = file.metadata()?.len();
        let start = wanted.tail.map_or(Ok(0), |lines| tail_start(&file, end, lines))?;
        file.seek(SeekFrom::Start(start))?;
        let file = file.take(if wanted.follow { u64::MAX } else { end - start });
        Ok(Self { path: path.to_owned(), wanted, file, newer: None, rest: Vec::new(), mid_line: false })
    }

    /// Returns the output of the next chunk, which may be empty; `None` at the current end of the log.
    fn read(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut shown = Vec::new();
        if self.file.by_ref().take(CHUNK as u64).read_to_end(&mut self.rest)? > 0 {
            let complete = self.rest.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
            let records: Vec<u8> = self.rest.drain(..complete).collect();
            for line in records.split(|byte| *byte == b'\n').filter_map(Line::parse) {
                self.append_line(line, &mut shown);
            }
            if self.rest.len() > MAX_RECORD_BYTES {
                self.append_unfinished(&mut shown);
            }
        } else if let Some(newer) = self.newer.take() {
            self.file = newer.take(u64::MAX);
            self.rest.clear();
        } else {
            self.newer = if self.wanted.follow { self.successor()? } else { None };
            return Ok(None);
        }
        Ok(Some(shown))
    }

    /// Shows the text of the record whose end was not read yet, and keeps its prefix for the rest of it.
    fn append_unfinished(&mut self, shown: &mut Vec<u8>) {
        let record = std::mem::take(&mut self.rest);
        if let Some(line) = Line::parse(&record).filter(|line| record.len() - line.text.len() < CHUNK) {
            self.rest = record[..record.len() - line.text.len()].to_vec();
            self.append_line(Line { partial: true, ..line }, shown);
        }
    }

    fn append_line(&mut self, line: Line<'_>, shown: &mut Vec<u8>) {
        if self.wanted.stream.is_some_and(|stream| stream != line.stream)
            || self.wanted.since.is_some_and(|since| line.timestamp().is_some_and(|time| time < since))
        {
            return;
        }
        if self.wanted.timestamps && !self.mid_line {
            shown.extend_from_slice(line.padded_time().as_bytes());
            shown.push(b' ');
        }
        shown.extend_from_slice(line.text);
        if !line.partial {
            shown.push(b'\n');
        }
        self.mid_line = line.partial;
    }

    /// The file that continues the open one, if the log was rotated. A slow reader may be several files behind.
    fn successor(&self) -> io::Result<Option<File>> {
        let file = self.file.get_ref();
        // Opened before the rotated files are listed, so that a rotation in between skips none.
        let newest = optional(File::open(&self.path))?;
        if let Some(newest) = &newest
            && newest.metadata()?.ino() == file.metadata()?.ino()
        {
            return Ok(None);
        }

        let name = std::fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()))?;
        if !rotate::is_rotated(&self.path, &name) {
            return Ok(newest);
        }
        let next = rotate::rotated_after(&self.path, &name);
        if file.metadata()?.nlink() == 0 {
            return Err(io::Error::other(
                "rotated files of the log were deleted before the client had read them",
            ));
        }
        Ok(next.map(File::open).transpose()?.or(newest))
    }
}

/// The offset of the last `lines` complete records before `end`. Scans backwards, so a long log costs no more.
fn tail_start(file: &File, end: u64, lines: u64) -> io::Result<u64> {
    let (mut position, mut found) = (end, 0);
    let mut buffer = vec![0; CHUNK];
    while position > 0 {
        let step = position.min(CHUNK as u64);
        position -= step;
        let part = &mut buffer[..usize::try_from(step).unwrap_or(CHUNK)];
        file.read_exact_at(part, position)?;
        for (index, _) in part.iter().enumerate().rev().filter(|(_, byte)| **byte == b'\n') {
            if found == lines {
                return Ok(position + index as u64 + 1);
            }
            found += 1;
        }
    }
    Ok(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    fn log(lines: &[&str]) -> tempfile::NamedTempFile {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        for (second, line) in lines.iter().enumerate() {
            writeln!(file, "2026-01-01T00:00:0{second}Z stdout {line}").unwrap();
        }
        file
    }

    fn shown(file: &tempfile::NamedTempFile, wanted: &LogOptions) -> String {
        let (sender, mut receiver) = mpsc::channel(16);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(send(Reader::open(file.path(), wanted.clone()).unwrap(), &sender, || true)).unwrap();
        drop(sender);
        let mut text = Vec::new();
        while let Ok(part) = receiver.try_recv() {
            text.extend_from_slice(&part);
        }
        String::from_utf8(text).unwrap()
    }

    #[test]
    fn shows_what_the_options_ask_for() {
        let file = log(&["F a", "P b", "F c", "F d"]);
        assert_eq!(shown(&file, &LogOptions::default()), "a\nbc\nd\n");
        assert_eq!(
            shown(&file, &LogOptions { tail: Some(1), timestamps: true, ..LogOptions::default() }),
            "2026-01-01T00:00:03.000000000Z d\n"
        );
        let since = "2026-01-01T00:00:02Z".parse().unwrap();
        assert_eq!(
            shown(&file, &LogOptions { since: Some(since), follow: true, ..LogOptions::default() }),
            "c\nd\n"
        );
        assert_eq!(shown(&file, &LogOptions { limit: Some(3), ..LogOptions::default() }), "a\nb");
        assert_eq!(shown(&file, &LogOptions { tail: Some(0), ..LogOptions::default() }), "");
        assert_eq!(last_lines(file.path().to_str().unwrap(), 2, 100), "c\nd\n");
    }

    #[test]
    fn a_long_line_has_one_timestamp() {
        let wanted = LogOptions { timestamps: true, ..LogOptions::default() };
        assert_eq!(shown(&log(&["P a", "P b", "F c"]), &wanted), "2026-01-01T00:00:00.000000000Z abc\n");
    }

    #[test]
    fn the_tail_of_a_growing_log_has_the_wanted_length() {
        let mut file = log(&["F a", "F b", "F c"]);
        write!(file, "2026-01-01T00:00:03Z std").unwrap();
        let mut reader =
            Reader::open(file.path(), LogOptions { tail: Some(2), ..LogOptions::default() }).unwrap();
        writeln!(file, "out F d\n2026-01-01T00:00:04Z stdout F e").unwrap();
        assert_eq!(reader.read().unwrap().unwrap(), b"b\nc\n");
        assert_eq!(reader.read().unwrap(), None);
    }

    #[test]
    fn a_follower_that_arrives_during_a_rotation_loses_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("0.log");
        let mut old = File::create(directory.path().join("0.log.20260101-000000")).unwrap();
        writeln!(old, "2026-01-01T00:00:00Z stdout F a").unwrap();
        let mut reader = Reader::open(&path, LogOptions { follow: true, ..LogOptions::default() }).unwrap();
        let mut available = || std::iter::from_fn(|| reader.read().unwrap()).flatten().collect::<Vec<u8>>();
        std::fs::write(&path, "2026-01-01T00:00:02Z stdout F c\n").unwrap();
        assert_eq!(available(), b"a\n");
        writeln!(old, "2026-01-01T00:00:01Z stdout F b").unwrap();
        assert_eq!(available(), b"b\nc\n");
    }

    #[test]
    fn followers_outnumber_the_blocking_threads() {
        let file = log(&["F a"]);
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_time().max_blocking_threads(1).build().unwrap().block_on(async {
            let (sender, mut receiver) = mpsc::channel(1);
            let wanted = LogOptions { follow: true, ..LogOptions::default() };
            let follow = || send(Reader::open(file.path(), wanted.clone()).unwrap(), &sender, || false);
            let client = async move { Ok([receiver.recv().await.unwrap(), receiver.recv().await.unwrap()]) };
            assert_eq!(tokio::try_join!(client, follow(), follow()).unwrap().0, ["a\n", "a\n"]);
        });
    }

    #[test]
    fn a_line_of_any_length_is_read_whole_in_bounded_memory() {
        let (file, text) = (tempfile::NamedTempFile::new().unwrap(), "x".repeat(3 * MAX_RECORD_BYTES));
        std::fs::write(&file, format!("2026-01-02T03:04:05Z stdout F {text}end\n")).unwrap();
        let (mut reader, mut all) = (Reader::open(file.path(), LogOptions::default()).unwrap(), Vec::new());
        while let Some(part) = reader.read().unwrap() {
            assert!(reader.rest.len() <= MAX_RECORD_BYTES);
            all.extend(part);
        }
        assert!(all == format!("{text}end\n").as_bytes());
        assert_eq!(last_lines(file.path().to_str().unwrap(), 80, 6), "xxend\n");
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_that_is_several_rotations_behind_gets_every_line_or_an_error() {
        for (deleted, expected, is_complete) in [(0, "0\n1\n2\n3\n", true), (2, "0\n", false)] {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("0.log");
            let rotated = |index| directory.path().join(format!("0.log.20260101-00000{index}"));
            let write =
                |index| std::fs::write(&path, format!("2026-01-01T00:00:00Z stdout F {index}\n")).unwrap();
            write(0);
            let reader = Reader::open(&path, LogOptions { follow: true, ..LogOptions::default() }).unwrap();
            for index in 0..3 {
                std::fs::rename(&path, rotated(index)).unwrap();
                write(index + 1);
            }
            (0..deleted).for_each(|index| std::fs::remove_file(rotated(index)).unwrap());

            let (sender, mut receiver) = mpsc::channel(16);
            assert_eq!(send(reader, &sender, || true).await.is_ok(), is_complete);
            assert_eq!(
                Vec::from_iter(std::iter::from_fn(|| receiver.try_recv().ok()).flatten()),
                expected.as_bytes()
            );
        }
    }
}
