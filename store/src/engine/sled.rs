//! Checkpoints in a sled database.

use std::path::Path;

use bytes::Bytes;
use sled::{Db, IVec};

use super::{Engine, EngineError, FrameSource, KEPT, StoredFrames};

/// One tree for each checkpoint, frame number to CRC and frame; and one tree that names the complete
/// ones with their number of frames, written last.
#[derive(Debug)]
pub(crate) struct SledEngine {
    database: Db,
    complete: sled::Tree,
}

impl SledEngine {
    pub(crate) fn open(directory: &Path) -> Result<Self, EngineError> {
        let database = sled::Config::new().path(directory).cache_capacity(64 << 20).open()?;
        let complete = database.open_tree("complete")?;
        let engine = Self { database, complete };
        engine.remove_others()?;
        Ok(engine)
    }

    fn tree_name(index: u64) -> Vec<u8> {
        format!("checkpoint-{index:016x}").into_bytes()
    }

    /// Drops the trees that are not complete checkpoints.
    fn remove_others(&self) -> Result<(), EngineError> {
        let complete: Vec<_> = self.list()?.into_iter().map(Self::tree_name).collect();
        for name in self.database.tree_names() {
            if name.starts_with(b"checkpoint-") && !complete.iter().any(|known| name == known) {
                self.database.drop_tree(name)?;
            }
        }
        Ok(())
    }
}

impl Engine for SledEngine {
    fn save(&self, index: u64, frames: FrameSource<'_>) -> Result<(), EngineError> {
        let name = Self::tree_name(index);
        self.complete.remove(index.to_be_bytes())?;
        self.database.drop_tree(&name)?;
        let tree = self.database.open_tree(&name)?;
        let mut count = 0_u64;
        for frame in frames {
            let frame = frame?;
            let mut value = crc32fast::hash(&frame).to_le_bytes().to_vec();
            value.extend(&frame);
            tree.insert(count.to_be_bytes(), value)?;
            count += 1;
        }
        tree.flush()?;
        self.complete.insert(index.to_be_bytes(), &count.to_be_bytes())?;
        self.complete.flush()?;
        self.prune(KEPT)
    }

    fn remove(&self, index: u64) -> Result<(), EngineError> {
        self.complete.remove(index.to_be_bytes())?;
        self.remove_others()
    }

    fn list(&self) -> Result<Vec<u64>, EngineError> {
        self.complete
            .iter()
            .keys()
            .map(|key| Ok(key?.first_chunk::<8>().map_or(0, |index| u64::from_be_bytes(*index))))
            .collect()
    }

    fn load(&self, index: u64) -> Result<StoredFrames, EngineError> {
        let name = format!("checkpoint-{index:016x}");
        let damaged = |why| EngineError::Damaged { name: name.clone(), why };
        let count = self.complete.get(index.to_be_bytes())?.ok_or_else(|| damaged("it is not complete"))?;
        let count = count.first_chunk::<8>().map_or(0, |count| u64::from_be_bytes(*count));
        let tree = self.database.open_tree(&name)?;
        let read = move |number: u64| {
            let damaged = |why| EngineError::Damaged { name: name.clone(), why };
            let value: IVec = tree.get(number.to_be_bytes())?.ok_or_else(|| damaged("a frame is missing"))?;
            let (crc, frame) =
                value.split_first_chunk::<4>().ok_or_else(|| damaged("a frame is too short"))?;
            if crc32fast::hash(frame) != u32::from_le_bytes(*crc) {
                return Err(damaged("a checksum does not match"));
            }
            Ok(Bytes::copy_from_slice(frame))
        };
        Ok(Box::new((0..count).map(read)))
    }
}
