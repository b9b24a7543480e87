//! What must hold for any input.

#[path = "../../../../wladm/data/src/volumes/transfer/tree/mod.rs"]
mod tree;
#[path = "../../../../wladm/data/src/volumes/transfer/wire.rs"]
mod wire;

use std::fs;
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use flate2::Compression;
use flate2::read::GzEncoder;

const MAX_BLOCKS: u64 = 1000;

pub(crate) fn check_chunks(input: &[u8]) {
    let _ = wire::ChunkReader::new(&mut &*input).finish();

    let (mut encoded, mut decoded) = (Vec::new(), Vec::new());
    let mut writer = wire::ChunkWriter(&mut encoded);
    writer.write_all(input).and_then(|()| writer.finish()).expect("memory is writable");
    wire::ChunkReader::new(&mut &*encoded).read_to_end(&mut decoded).expect("our own chunks are read");
    assert!(decoded == input, "nothing is lost");
    let mut truncated = &encoded[..crc32fast::hash(input) as usize % encoded.len()];
    assert!(wire::ChunkReader::new(&mut truncated).finish().is_err(), "truncation is noticed");
}

pub(crate) fn check_records(input: &[u8]) {
    check_confined(|staging| _ = tree::unpack(&mut GzEncoder::new(input, Compression::none()), staging));
}

pub(crate) fn check_archive(input: &[u8]) {
    let mut blocks = 0;
    let mut admit = |step: tree::Stats| {
        blocks = step.blocks.saturating_add(step.files).saturating_add(blocks);
        anyhow::ensure!(blocks <= MAX_BLOCKS, "the volume is full");
        Ok(())
    };
    check_confined(|staging| _ = tree::untar(&mut &*input, staging, 0, &mut admit));
}

/// Nothing beside the staging directory changes, and whatever was unpacked can be removed.
fn check_confined(unpack: impl FnOnce(&Path)) {
    let directory = std::env::temp_dir().join(format!("windlass-fuzz-volume-{}", std::process::id()));
    let (staging, outside) = (directory.join("staging"), directory.join("outside"));
    let observe = || -> io::Result<_> {
        let file = fs::symlink_metadata(&outside)?;
        Ok((
            file.len(),
            file.mode(),
            file.uid(),
            file.nlink(),
            file.mtime(),
            fs::read_dir(&directory)?.count(),
        ))
    };
    let run = || -> io::Result<()> {
        fs::create_dir(&directory)?;
        fs::create_dir(&staging)?;
        fs::write(&outside, "outside")?;
        let before = observe()?;
        unpack(&staging);
        assert_eq!(observe()?, before);
        process::remove_tree(&directory)
    };
    run().expect("the temporary directory is usable");
}
