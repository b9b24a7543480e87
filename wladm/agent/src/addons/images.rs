//! Loads the archives of the image directory into the host's containerd, each once.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, anyhow};
use process::Backoff;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout_at};
use tracing::{info, warn};
use wladm_host::files;
use wladm_host::format::Format;
use wladm_host::node::host::Host;
use wladm_host::node::runtime::{PAUSE_ARCHIVE, images};
use wladm_host::task::HostWatch;

use super::IMAGES;
use super::directory::Listing;

pub(crate) const FORMAT: Format = Format { name: "image archive state", version: 1 };
const FILE: &str = "/etc/windlass/addons/images.json";
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(600));

/// The result of the last attempt for each archive.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Loaded {
    pub archives: BTreeMap<String, Archive>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Archive {
    /// The file's stamp in the listing.
    pub stamp: Option<String>,
    pub images: Vec<String>,
    pub error: Option<String>,
}

impl Loaded {
    pub(crate) fn read(host: &Host) -> Result<Self> {
        let text = files::read_optional(&host.path(FILE))?;
        text.map_or_else(|| Ok(Self::default()), |text| FORMAT.decode(text.as_bytes(), FILE))
    }
}

/// Lists the directory without wladm's own files.
pub(crate) fn list(host: &Host) -> Listing {
    let mut listing = Listing::of(&host.path(IMAGES));
    let own = [PAUSE_ARCHIVE, images::PINNED].map(Path::new);
    listing.files.retain(|name, _| !own.contains(&Path::new(IMAGES).join(name).as_path()));
    listing
}

pub(crate) fn is_archive(name: &str) -> bool {
    [".tar", ".tar.gz", ".tgz", ".tar.zst"].iter().any(|suffix| name.ends_with(suffix))
}

pub(crate) async fn run(current: HostWatch, mut changes: watch::Receiver<()>) -> Result<()> {
    let (mut seen, mut retry) = (BTreeMap::new(), None::<(Instant, Duration)>);
    loop {
        let host = current.borrow().clone();
        let listing = list(&host);
        let is_changed = listing.files != seen;
        if is_changed || retry.is_some_and(|(due, _)| due <= Instant::now()) {
            if !Listing::of(&host.path(IMAGES)).is_settled().await {
                continue;
            }
            seen.clone_from(&listing.files);
            let is_complete = spawn_blocking(move || load_all(&host, &listing)).await??;
            let delay = BACKOFF.next_or_initial(retry.filter(|_| !is_changed).map(|(_, delay)| delay));
            retry = (!is_complete).then(|| (Instant::now() + delay, delay));
        }
        match retry {
            Some((due, _)) => timeout_at(due, changes.changed()).await.unwrap_or(Ok(()))?,
            None => changes.changed().await?,
        }
    }
}

/// Loads the archives that have changed, or whose images containerd lacks. Returns whether all are loaded.
fn load_all(host: &Host, listing: &Listing) -> Result<bool> {
    let (mut loaded, present) = (Loaded::read(host)?, images::names(host));
    loaded.archives.retain(|name, _| listing.files.contains_key(name));
    for (name, stamp) in listing.files.iter().filter(|(name, _)| is_archive(name)) {
        let known = loaded.archives.remove(name).filter(|known| known.stamp.as_ref() == stamp.as_ref().ok());
        // The names outlast an error, so that a containerd that starts late causes no second import.
        let mut names = known.map(|known| known.images).unwrap_or_default();
        let mut load = || -> Result<()> {
            stamp.as_ref().map_err(|why| anyhow!("{why}"))?;
            let present = present.as_ref().map_err(|error| anyhow!("{error:#}"))?;
            if names.is_empty() || !names.iter().all(|name| present.contains(name)) {
                names.clear();
                names = images::import(host, &listing.path(name))?;
                info!(archive = name, images = ?names, "loaded an image archive");
            }
            Ok(())
        };
        let error = load().err().map(|error| format!("{error:#}"));
        if let Some(error) = &error {
            warn!(archive = name, error, "cannot load an image archive");
        }
        loaded.archives.insert(name.clone(), Archive { stamp: stamp.clone().ok(), images: names, error });
        files::write_secret(&host.path(FILE), FORMAT.encode(&loaded)?)?;
    }
    Ok(loaded.archives.values().all(|archive| archive.error.is_none()))
}
