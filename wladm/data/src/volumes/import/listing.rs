//! The top entries of an imported tree, by which its user sees whether it has the right root.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::Result;
use serde::{Deserialize, Serialize};
use wladm_host::terminal::excerpt;

use crate::volumes::transfer::tree::pinned;

const MAX_NAMES: usize = 10;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Listing {
    /// The first few. That of a directory ends in a slash.
    names: BTreeSet<String>,
    count: u64,
    pub lone_directory: Option<LoneDirectory>,
}

/// The deepest directory that has all of a tree.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LoneDirectory {
    pub path: String,
    /// The value of `--strip-components` that makes it the root.
    pub strip_components: usize,
}

impl Listing {
    /// In the archive, `top_level` components precede the names in `root`.
    pub(super) fn of(root: &Path, top_level: usize) -> Result<Self> {
        let mut names = BTreeSet::new();
        let mut count = 0;
        for entry in fs::read_dir(root)? {
            let entry = entry?;
            let slash = if entry.file_type()?.is_dir() { "/" } else { "" };
            names.insert(format!("{}{slash}", entry.file_name().display()));
            count += 1;
            if names.len() > MAX_NAMES {
                names.pop_last();
            }
        }

        let mut path = PathBuf::new();
        let mut directory = File::open(root)?;
        while let Some(name) = lone_subdirectory(&directory)? {
            directory = File::open(pinned(&directory).join(&name))?;
            path.push(name);
        }

        let depth = path.iter().count();
        let lone = LoneDirectory { path: path.display().to_string(), strip_components: top_level + depth };
        Ok(Self { names, count, lone_directory: (depth > 0).then_some(lone) })
    }

    /// The names, as one line.
    pub fn summary(&self) -> String {
        let names = Vec::from_iter(self.names.iter().take(MAX_NAMES).map(|name| excerpt(name)));
        match self.count.saturating_sub(names.len() as u64) {
            _ if names.is_empty() => "none".to_owned(),
            0 => names.join(", "),
            more => format!("{} and {more} more", names.join(", ")),
        }
    }
}

fn lone_subdirectory(directory: &File) -> Result<Option<OsString>> {
    let entries = fs::read_dir(pinned(directory))?.take(2).collect::<Result<Vec<_>, _>>()?;
    Ok(match &entries[..] {
        [only] if only.file_type()?.is_dir() => Some(only.file_name()),
        _ => None,
    })
}
