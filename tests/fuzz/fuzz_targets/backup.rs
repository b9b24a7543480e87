//! Backup archives: any bytes as a file, and as the content of a well-formed archive.
#![cfg_attr(feature = "libfuzzer", no_main)]

#[path = "../../../wladm/data/src/backups/framing.rs"]
mod framing;

use std::io::{Cursor, Read};

windlass_api_fuzz::fuzz_target!(|input: &[u8]| {
    let _ = framing::check(Cursor::new(input));
    // Listing backups reads an archive without checking it.
    if let Ok((_, snapshot)) = framing::open(Cursor::new(input)) {
        let _ = framing::check_snapshot(snapshot);
    }

    let mut archive = Vec::new();
    framing::write(&mut archive, "{}", |out| Ok(out.write_all(input)?)).expect("memory is writable");
    framing::check(Cursor::new(&archive)).expect("our own archive passes");
    let (manifest, mut snapshot) =
        framing::open(Cursor::new(archive.clone())).expect("our own archive opens");
    let mut content = Vec::new();
    snapshot.read_to_end(&mut content).expect("our own archive decompresses");
    assert!(manifest == b"{}\n" && content == input, "nothing is lost");

    let position = crc32fast::hash(input) as usize % archive.len();
    assert!(framing::check(Cursor::new(&archive[..position])).is_err(), "a truncated archive is rejected");
    archive[position] ^= 1;
    assert!(framing::check(Cursor::new(&archive)).is_err(), "a flipped bit is noticed");
});
