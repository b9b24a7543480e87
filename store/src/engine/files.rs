//! Checkpoints as plain files, made under another name and renamed when complete.

use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use super::{Engine, EngineError, FrameSource, KEPT, StoredFrames};
use crate::disk::{Disk, DiskFile};
use crate::format;

const MAGIC: &[u8; 8] = &format::CHECKPOINT.magic();
/// No frame is longer: a length above it is damage.
const MAX_FRAME: usize = 1 << 30;

/// Files named by index in one directory. Each: magic, then frames of length, CRC and payload, then an
/// empty frame whose CRC covers the number of frames.
#[derive(Debug)]
pub(crate) struct FileEngine {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
}

impl FileEngine {
    pub(crate) fn open(disk: Arc<dyn Disk>, directory: &Path) -> Result<Self, EngineError> {
        for name in disk.list(directory).map_err(failed("list", directory))? {
            if name.ends_with(".part") {
                let _ = disk.remove(&directory.join(name));
            }
        }
        Ok(Self { disk, directory: directory.to_owned() })
    }

    fn path(&self, index: u64) -> PathBuf {
        self.directory.join(format!("{index:016x}.ckpt"))
    }

    fn write(&self, path: &Path, frames: FrameSource<'_>) -> Result<(), EngineError> {
        let file = self.disk.create(path, 0).map_err(failed("create", path))?;
        let mut out = BufWriter::with_capacity(1 << 20, Appending { file, end: 0 });
        let mut put = |bytes: &[u8]| out.write_all(bytes).map_err(failed("write", path));
        put(MAGIC)?;
        let mut count = 0_u64;
        for frame in frames {
            let frame = frame?;
            put(&(frame.len() as u32).to_le_bytes())?;
            put(&crc32fast::hash(&frame).to_le_bytes())?;
            put(&frame)?;
            count += 1;
        }
        put(&0_u32.to_le_bytes())?;
        put(&crc32fast::hash(&count.to_le_bytes()).to_le_bytes())?;
        let appending = out.into_inner().map_err(|error| failed("write", path)(error.into_error()))?;
        appending.file.sync().map_err(failed("sync", path))
    }
}

/// A file written from its beginning to its end.
struct Appending {
    file: Box<dyn DiskFile>,
    end: u64,
}

impl Write for Appending {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write_at(bytes, self.end)?;
        self.end += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Engine for FileEngine {
    fn save(&self, index: u64, frames: FrameSource<'_>) -> Result<(), EngineError> {
        let (path, part) = (self.path(index), self.path(index).with_extension("part"));
        if let Err(error) = self.write(&part, frames) {
            let _ = self.disk.remove(&part);
            return Err(error);
        }
        self.disk.rename(&part, &path).map_err(failed("rename", &path))?;
        self.disk.sync_directory(&self.directory).map_err(failed("sync", &path))?;
        self.prune(KEPT)
    }

    fn remove(&self, index: u64) -> Result<(), EngineError> {
        let _ = self.disk.remove(&self.path(index));
        Ok(())
    }

    fn list(&self) -> Result<Vec<u64>, EngineError> {
        let names = self.disk.list(&self.directory).map_err(failed("list", &self.directory))?;
        let index = |name: &String| u64::from_str_radix(name.strip_suffix(".ckpt")?, 16).ok();
        let mut indexes: Vec<_> = names.iter().filter_map(index).collect();
        indexes.sort_unstable();
        Ok(indexes)
    }

    fn load(&self, index: u64) -> Result<StoredFrames, EngineError> {
        let path = self.path(index);
        let file = self.disk.read(&path).map_err(failed("open", &path))?;
        let mut file = BufReader::with_capacity(1 << 20, file);
        let mut magic = [0; 8];
        file.read_exact(&mut magic).map_err(failed("read", &path))?;
        if &magic != MAGIC {
            return Err(EngineError::Damaged {
                name: path.display().to_string(),
                why: "it does not begin like one",
            });
        }
        Ok(Box::new(Reader { file, path, count: 0, ended: false }))
    }
}

struct Reader {
    file: BufReader<Box<dyn Read + Send>>,
    path: PathBuf,
    count: u64,
    ended: bool,
}

impl Reader {
    fn read(&mut self) -> Result<Option<Bytes>, EngineError> {
        let damaged = |why| EngineError::Damaged { name: self.path.display().to_string(), why };
        let mut header = [0; 8];
        self.file.read_exact(&mut header).map_err(|_| damaged("it ends too early"))?;
        let (length, crc) = header.split_at(4);
        let number =
            |bytes: &[u8]| bytes.iter().rev().fold(0_u32, |number, byte| number << 8 | u32::from(*byte));
        let (length, crc) = (number(length) as usize, number(crc));
        if length == 0 {
            let complete = crc == crc32fast::hash(&self.count.to_le_bytes());
            return if complete { Ok(None) } else { Err(damaged("frames are missing")) };
        }
        if length > MAX_FRAME {
            return Err(damaged("a length is impossible"));
        }
        let mut frame = vec![0; length];
        self.file.read_exact(&mut frame).map_err(|_| damaged("it ends too early"))?;
        if crc32fast::hash(&frame) != crc {
            return Err(damaged("a checksum does not match"));
        }
        self.count += 1;
        Ok(Some(frame.into()))
    }
}

impl Iterator for Reader {
    type Item = Result<Bytes, EngineError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.ended {
            return None;
        }
        let next = self.read().transpose();
        self.ended = !matches!(next, Some(Ok(_)));
        next
    }
}

fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> EngineError {
    let name = path.display().to_string();
    move |source| EngineError::Io { action, name, source }
}
