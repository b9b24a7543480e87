//! A simulated disk that loses, tears and corrupts writes, and fails calls.
//!
//! What was written but not synced is in memory only: it outlives the member, not the machine.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Cursor, ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::disk::{Disk, DiskFile, SECTOR};

/// What the system copies at a time.
const PAGE: usize = 4_096;

/// A temporary failure of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DiskFault {
    /// No new files, and none may grow.
    Full,
    /// Syncing fails, and what was to be synced never will be unless it is written again.
    Sync,
}

/// The disk of one machine, with the countdown to the machine's crash.
#[derive(Clone, Debug)]
pub(super) struct SimDisk(Arc<Mutex<Contents>>);

#[derive(Debug)]
struct Contents {
    files: BTreeMap<u64, Stored>,
    names: BTreeMap<PathBuf, u64>,
    /// The names that survive a power cut. Any prefix of `renamed` may survive too.
    lasting_names: BTreeMap<PathBuf, u64>,
    renamed: Vec<Vec<(PathBuf, Option<u64>)>>,
    next: u64,
    random: StdRng,
    fault: Option<DiskFault>,
    /// Writes and messages left until the machine dies in the midst of what it does.
    effects_left: Option<u32>,
}

#[derive(Debug, Default)]
struct Stored {
    bytes: Vec<u8>,
    lasting: Vec<u8>,
    /// Sectors that differ.
    unsynced: BTreeSet<usize>,
}

impl SimDisk {
    pub(super) fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(Contents {
            files: BTreeMap::new(),
            names: BTreeMap::new(),
            lasting_names: BTreeMap::new(),
            renamed: Vec::new(),
            next: 0,
            random: StdRng::seed_from_u64(seed),
            fault: None,
            effects_left: None,
        })))
    }

    /// Lets the machine die after so many more writes and messages; None calls that off.
    pub(super) fn crash_after(&self, effects: Option<u32>) {
        self.0.lock().effects_left = effects;
    }

    pub(super) fn set_fault(&self, fault: Option<DiskFault>) {
        self.0.lock().fault = fault;
    }

    pub(super) fn has_fault(&self) -> bool {
        self.0.lock().fault.is_some()
    }

    pub(super) fn is_dead(&self) -> bool {
        self.0.lock().effects_left == Some(0)
    }

    /// Counts an effect on the world. False if the machine did not live to see it.
    pub(super) fn spend(&self) -> bool {
        self.0.lock().spend()
    }

    /// The machine loses power: any part of what was not synced is gone.
    pub(super) fn lose_power(&self) {
        let contents = &mut *self.0.lock();
        let random = &mut contents.random;
        let lost = [0.0, 0.5, 1.0][random.random_range(0..3)];
        for file in contents.files.values_mut() {
            file.lasting.resize(file.bytes.len().max(file.lasting.len()), 0);
            file.bytes.resize(file.lasting.len(), 0);
            for sector in std::mem::take(&mut file.unsynced) {
                let range = sector * SECTOR..((sector + 1) * SECTOR).min(file.bytes.len());
                if random.random_bool(lost) {
                    file.bytes[range.clone()].copy_from_slice(&file.lasting[range]);
                } else {
                    file.lasting[range.clone()].copy_from_slice(&file.bytes[range]);
                }
            }
        }
        let survived = random.random_range(0..=contents.renamed.len());
        for (path, file) in contents.renamed.drain(..).take(survived).flatten() {
            set_name(&mut contents.lasting_names, path, file);
        }
        contents.names = contents.lasting_names.clone();
    }

    /// Flips a bit of something that was once safe. False if there is nothing yet.
    pub(super) fn flip(&self) -> bool {
        let contents = &mut *self.0.lock();
        let random = &mut contents.random;
        let files: Vec<u64> = contents.names.values().copied().collect();
        let Some(file) = contents.files.get_mut(&files[random.random_range(0..files.len())]) else {
            return false;
        };
        let Some(last) = file.lasting.iter().rposition(|byte| *byte != 0) else { return false };
        // Mostly near the end, where it could be mistaken for a write that was interrupted.
        let first = if random.random_bool(0.7) { last.saturating_sub(200) } else { 0 };
        let (range, bit) = (random.random_range(first..=last), 1 << random.random_range(0..8));
        file.lasting[range] ^= bit;
        file.bytes[range] ^= bit;
        true
    }
}

impl Contents {
    fn spend(&mut self) -> bool {
        if let Some(effects_left) = &mut self.effects_left {
            *effects_left = effects_left.saturating_sub(1);
        }
        self.effects_left != Some(0)
    }

    fn change(&mut self) -> io::Result<()> {
        if self.spend() { Ok(()) } else { Err(io::Error::other("the machine is dead")) }
    }

    fn rename(&mut self, changes: Vec<(PathBuf, Option<u64>)>) {
        for (path, file) in &changes {
            set_name(&mut self.names, path.clone(), *file);
        }
        self.renamed.push(changes);
    }

    fn find(&self, path: &Path) -> io::Result<u64> {
        self.names.get(path).copied().ok_or_else(|| ErrorKind::NotFound.into())
    }
}

fn set_name(names: &mut BTreeMap<PathBuf, u64>, path: PathBuf, file: Option<u64>) {
    match file {
        Some(file) => drop(names.insert(path, file)),
        None => drop(names.remove(&path)),
    }
}

impl Disk for SimDisk {
    fn create(&self, path: &Path, size: u64) -> io::Result<Box<dyn DiskFile>> {
        let mut contents = self.0.lock();
        contents.change()?;
        if contents.fault == Some(DiskFault::Full) {
            return Err(ErrorKind::StorageFull.into());
        }
        let number = contents.next;
        contents.next += 1;
        let zeros = vec![0; size as usize];
        let file = Stored { bytes: zeros.clone(), lasting: zeros, unsynced: BTreeSet::new() };
        contents.files.insert(number, file);
        contents.rename(vec![(path.to_owned(), Some(number))]);
        Ok(Box::new(SimFile { disk: self.clone(), number }))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let number = self.0.lock().find(path)?;
        Ok(Box::new(SimFile { disk: self.clone(), number }))
    }

    fn read(&self, path: &Path) -> io::Result<Box<dyn Read + Send>> {
        let contents = self.0.lock();
        let number = contents.find(path)?;
        Ok(Box::new(Cursor::new(contents.files[&number].bytes.clone())))
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        let contents = self.0.lock();
        let paths = contents.names.keys().filter(|path| path.parent() == Some(directory));
        Ok(paths.map(|path| path.file_name().unwrap().to_str().unwrap().to_owned()).collect())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut contents = self.0.lock();
        contents.change()?;
        let number = contents.find(from)?;
        contents.rename(vec![(from.to_owned(), None), (to.to_owned(), Some(number))]);
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut contents = self.0.lock();
        contents.change()?;
        contents.rename(vec![(path.to_owned(), None)]);
        Ok(())
    }

    fn sync_directory(&self, _: &Path) -> io::Result<()> {
        let mut contents = self.0.lock();
        contents.change()?;
        if contents.fault == Some(DiskFault::Sync) {
            return Err(io::Error::other("sync failed"));
        }
        contents.renamed.clear();
        contents.lasting_names = contents.names.clone();
        Ok(())
    }

    fn spawn_background(&self, work: Box<dyn FnOnce() + Send>) {
        work();
    }
}

#[derive(Debug)]
struct SimFile {
    disk: SimDisk,
    number: u64,
}

impl SimFile {
    fn contents(&self) -> MutexGuard<'_, Contents> {
        self.disk.0.lock()
    }
}

impl DiskFile for SimFile {
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let contents = &mut *self.contents();
        let (start, survives) = (offset as usize, contents.spend());
        // A machine that dies over a write may have begun it, and has come to the end of some page.
        let whole_pages = |end: usize| (end / PAGE * PAGE).saturating_sub(start);
        let length = match survives {
            true => bytes.len(),
            false => whole_pages(contents.random.random_range(start..=start + bytes.len())),
        };
        let file = contents.files.get_mut(&self.number).expect("files outlive their names");
        let end = start + length;
        if end > file.bytes.len() {
            if contents.fault == Some(DiskFault::Full) {
                return Err(ErrorKind::StorageFull.into());
            }
            file.bytes.resize(end, 0);
        }
        file.bytes[start..end].copy_from_slice(&bytes[..length]);
        file.unsynced.extend(start / SECTOR..end.div_ceil(SECTOR));
        if survives { Ok(()) } else { Err(io::Error::other("the machine is dead")) }
    }

    fn write_sectors_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let contents = &mut *self.contents();
        let (start, result) = (offset as usize, contents.change());
        assert!(start.is_multiple_of(SECTOR) && bytes.len().is_multiple_of(SECTOR), "unaligned direct I/O");
        let file = contents.files.get_mut(&self.number).expect("files outlive their names");
        // The sectors arrive in any order, and only in the disk's volatile cache.
        for (sector, bytes) in (start / SECTOR..).zip(bytes.chunks(SECTOR)) {
            if result.is_ok() || contents.random.random_bool(0.5) {
                file.bytes[sector * SECTOR..][..SECTOR].copy_from_slice(bytes);
                file.unsynced.insert(sector);
            }
        }
        result
    }

    fn sync(&self) -> io::Result<()> {
        let contents = &mut *self.contents();
        contents.change()?;
        let file = contents.files.get_mut(&self.number).expect("files outlive their names");
        let unsynced = std::mem::take(&mut file.unsynced);
        if contents.fault == Some(DiskFault::Sync) {
            return Err(io::Error::other("sync failed"));
        }
        file.lasting.resize(file.bytes.len(), 0);
        for sector in unsynced {
            let range = sector * SECTOR..((sector + 1) * SECTOR).min(file.bytes.len());
            file.lasting[range.clone()].copy_from_slice(&file.bytes[range]);
        }
        Ok(())
    }

    fn clear_from(&self, offset: u64) -> io::Result<()> {
        let contents = &mut *self.contents();
        contents.change()?;
        if contents.fault == Some(DiskFault::Sync) {
            return Err(io::Error::other("sync failed"));
        }
        let file = contents.files.get_mut(&self.number).expect("files outlive their names");
        file.bytes[offset as usize..].fill(0);
        file.lasting.clone_from(&file.bytes);
        file.unsynced.clear();
        Ok(())
    }
}
