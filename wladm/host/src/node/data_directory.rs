//! The directories of a host's store member. Either may be a mount point, so old data moves into a subdirectory.

use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use jiff::Timestamp;

use crate::config::Component;
use crate::machine::STORE_DATA;
use crate::node::host::Host;
use crate::node::services;

const ASIDE: &str = "replaced-";

/// Where a member keeps its checkpoints and its log.
pub struct DataDirectory {
    pub path: PathBuf,
    pub log: PathBuf,
}

/// A new name for [`DataDirectory::set_aside`].
pub fn aside_name() -> String {
    format!("{ASIDE}{}", Timestamp::now().strftime("%Y%m%dT%H%M%S%.3fZ"))
}

impl DataDirectory {
    /// The directories of the member on `host`, as its flags name them.
    pub fn of(host: &Host) -> Self {
        let flags = services::component(host, Component::Store).arguments;
        let flag = |name: &str| flags.iter().rev().find_map(|flag| flag.strip_prefix(name));
        let path = host.path(flag("--data-dir=").unwrap_or(STORE_DATA));
        Self { log: flag("--wal-dir=").map_or_else(|| path.join("wal"), |log| host.path(log)), path }
    }

    /// Whether a store member has ever started in this directory.
    pub fn has_member(&self) -> bool {
        self.path.join("identity.json").exists()
    }

    /// The cluster ID of the member's data, which each restore changes. `None` if there is no usable data.
    pub fn cluster_id(&self) -> Option<u64> {
        let identity = fs::read(self.path.join("identity.json")).ok()?;
        serde_json::from_slice::<serde_json::Value>(&identity).ok()?["cluster"].as_u64()
    }

    /// Moves everything into the subdirectory `name`, and a log on a disk of its own into one there. Fails while
    /// a member runs. A second call with the same name completes an interrupted one.
    pub fn set_aside(&self, name: &str) -> Result<()> {
        let Ok(directory) = File::open(&self.path) else { return move_entries(&self.log, name, None) };
        directory.try_lock().ok().with_context(|| format!("{} is still in use", self.path.display()))?;
        let device = directory.metadata()?.dev();
        let moves_along = self.log.starts_with(&self.path)
            && self.log.symlink_metadata().is_ok_and(|log| log.is_dir() && log.dev() == device);
        if moves_along {
            return move_entries(&self.path, name, None);
        }
        move_entries(&self.path, name, Some(&self.log))?;
        move_entries(&self.log, name, None)
    }
}

fn move_entries(directory: &Path, name: &str, except: Option<&Path>) -> Result<()> {
    if !directory.exists() {
        return Ok(());
    }
    let aside = directory.join(name);
    let move_all = || {
        for entry in fs::read_dir(directory)?.collect::<Result<Vec<_>, _>>()? {
            let own = entry.file_name();
            let stays = own.to_string_lossy().starts_with(ASIDE) || own == "lost+found";
            if !stays && except != Some(&entry.path()) {
                DirBuilder::new().recursive(true).mode(0o700).create(&aside)?;
                fs::rename(entry.path(), aside.join(own))?;
                File::open(&aside)?.sync_all()?;
            }
        }
        File::open(directory)?.sync_all()
    };
    move_all().with_context(|| format!("cannot move the old data to {}", aside.display()))
}
