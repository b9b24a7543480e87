//! What an import could not keep, in one line for each cause however many entries it concerns.

use std::collections::BTreeMap;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use super::archive::quoted;

/// The names of attributes are part of a cause, and an archive can have any number of them.
pub(crate) const MAX_CAUSES: usize = 16;
const OTHER_CAUSES: &str = "skipped further attributes";

/// For each cause, the first entry and the number of further ones.
#[derive(Debug, Default)]
pub struct Warnings(BTreeMap<String, (String, u64)>);

impl Warnings {
    pub(super) fn add(&mut self, cause: &str, relative: &Path) {
        let is_listed = self.0.len() + 1 < MAX_CAUSES || self.0.contains_key(cause);
        let cause = if is_listed { cause } else { OTHER_CAUSES };
        let path = Some(relative.as_os_str().as_bytes()).filter(|path| !path.is_empty());

        let entry = self.0.entry(cause.to_owned()).and_modify(|(_, more)| *more += 1);
        entry.or_insert_with(|| (quoted(path.unwrap_or(b".")), 0));
    }

    pub(crate) fn lines(&self) -> Vec<String> {
        let line = |(cause, (first, more)): (&String, &(String, u64))| match more {
            0 => format!("{cause}, at {first}"),
            _ => format!("{cause}, at {first} and {more} more"),
        };
        self.0.iter().map(line).collect()
    }
}
