//! The API's rules against recordings of upstream, which are not part of the project: see docs/develop/testing.md.

// A recording that cannot be read is a failed test.
#![allow(clippy::unwrap_used)]

mod creations;
mod types;

use std::path::PathBuf;

fn path(below: &str) -> PathBuf {
    PathBuf::from(std::env::var_os("WINDLASS_RECORDINGS").expect("WINDLASS_RECORDINGS is set")).join(below)
}
