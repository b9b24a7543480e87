//! The write-ahead log: frames are written, the input's first part overwrites the file at some offset, and it is
//! recovered. The frames' payloads are also read as raft entries.
#![cfg_attr(feature = "libfuzzer", no_main)]
#![allow(dead_code)]

#[path = "../../../store/src/disk.rs"]
mod disk;
#[path = "../../../store/src/raft/frame.rs"]
mod frame;
#[path = "../../../store/src/raft/memory.rs"]
mod memory;
#[path = "../../../store/src/planted.rs"]
mod planted;
#[path = "../../../store/src/raft/types.rs"]
mod types;
#[path = "../../../store/src/wal/mod.rs"]
mod wal;

/// The log records its latency; here that is dropped.
mod metrics {
    pub struct Metrics {
        pub wal_write: (),
        pub wal_sync: (),
    }
    pub static METRICS: Metrics = Metrics { wal_write: (), wal_sync: () };

    pub fn time<T>(_: &(), work: impl FnOnce() -> T) -> T {
        work()
    }
}

use std::io::{self, Cursor, Read};
use std::path::Path;
use std::sync::Arc;

use disk::{Disk, DiskFile};
use parking_lot::Mutex;
use wal::{Load, Wal, WalError};

windlass_api_fuzz::fuzz_target!(|input: &[u8]| {
    let Some((offset, rest)) = input.split_first_chunk::<2>() else { return };
    let documents = windlass_api_fuzz::documents(rest);
    let payloads: Vec<_> = documents[1..].iter().copied().filter(|payload| !payload.is_empty()).collect();

    let mut recovery = frame::Recovery::new(types::Position { index: 1, term: 1 }, &Default::default());
    if payloads.iter().try_for_each(|payload| recovery.frame(payload.to_vec())).is_ok() {
        let _ = recovery.finish().map(|log| log.into_commands().count());
    }

    let file = Segment::default();
    let (mut log, _) = open(&file).expect("an empty log opens");
    for payload in &payloads {
        log.append(1, Load::Busy, |buffer| buffer.extend_from_slice(payload)).expect("memory is writable");
    }
    assert_eq!(open(&file).expect("an intact log opens").1, payloads);
    file.write_at(documents[0], u16::from_le_bytes(*offset).into()).expect("memory is writable");
    if let Ok((mut log, mut frames)) = open(&file) {
        log.append(1, Load::Idle, |buffer| buffer.push(1)).expect("memory is writable");
        frames.push(vec![1]);
        assert_eq!(open(&file).expect("a recovered log opens again").1, frames);
    }
});

fn open(file: &Segment) -> Result<(Wal, Vec<Vec<u8>>), WalError> {
    let mut frames = Vec::new();
    let log = Wal::open(Arc::new(file.clone()), Path::new(""), wal::SEGMENT_SIZE, |_, payload| {
        frames.push(payload);
        Ok::<_, WalError>(())
    })?;
    Ok((log, frames))
}

/// A disk in memory that holds one file: its name and its content.
#[derive(Clone, Debug, Default)]
struct Segment(Arc<Mutex<(Option<String>, Vec<u8>)>>);

impl Disk for Segment {
    fn create(&self, path: &Path, _: u64) -> io::Result<Box<dyn DiskFile>> {
        *self.0.lock() = (Some(path.display().to_string()), Vec::new());
        self.open(path)
    }

    fn open(&self, _: &Path) -> io::Result<Box<dyn DiskFile>> {
        Ok(Box::new(self.clone()))
    }

    fn read(&self, _: &Path) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(Cursor::new(self.0.lock().1.clone())))
    }

    fn list(&self, _: &Path) -> io::Result<Vec<String>> {
        Ok(self.0.lock().0.iter().cloned().collect())
    }

    fn rename(&self, _: &Path, _: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn remove(&self, _: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync_directory(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn spawn_background(&self, work: Box<dyn FnOnce() + Send>) {
        work();
    }
}

impl DiskFile for Segment {
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let (content, range) = (&mut self.0.lock().1, offset as usize..offset as usize + bytes.len());
        content.resize(content.len().max(range.end), 0);
        content[range].copy_from_slice(bytes);
        Ok(())
    }

    fn write_sectors_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_at(bytes, offset)
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn clear_from(&self, offset: u64) -> io::Result<()> {
        self.0.lock().1[offset as usize..].fill(0);
        Ok(())
    }
}
