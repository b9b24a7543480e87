//! A volume's data in a backup, which a worker sends: its chunks, and the records that are unpacked as files.
//! The input is also unpacked as the tar archive of an import.
#![cfg_attr(feature = "libfuzzer", no_main)]
#![allow(dead_code, unused_imports)]

// The included modules name these crates.
extern crate self as process;
extern crate self as wladm_host;

mod node;
#[path = "../../../../lib/process/src/remove.rs"]
mod remove;
#[path = "../../../../wladm/data/src/space.rs"]
mod space;
mod transfer;

use remove::remove_tree;

windlass_api_fuzz::fuzz_target!(|input: &[u8]| {
    transfer::check_chunks(input);
    transfer::check_records(input);
    transfer::check_archive(input);
});
