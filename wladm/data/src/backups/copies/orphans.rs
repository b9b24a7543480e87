//! The archives in the bucket that no control plane lists, because their writers were lost or removed.

use std::time::Duration;

use anyhow::{Context, Result};
use client::Client;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};
use wladm_host::health::Failure;
use wladm_host::node::host::Host;

use super::directory::{Directory, Stored};
use super::index::Index;
use crate::backups::catalog::Name;
use crate::backups::s3::Bucket;
use crate::volumes::model::Volume;

/// A bucket that is down delays `wladm status`, and the pods that wait after a restore, by this much.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Requests to a bucket cost money, and an agent asks every few seconds for as long as a volume is in doubt.
const MAX_AGE: Duration = Duration::from_mins(10);
const MAX_ERROR_AGE: Duration = Duration::from_mins(1);

/// This process's last reading of the bucket.
static LISTING: Mutex<Option<Listing>> = Mutex::const_new(None);

struct Listing {
    url: String,
    expires: Instant,
    archives: Result<Vec<(Name, Index)>, String>,
}

impl Directory {
    /// Looks in the bucket if the control planes know of no copy of a volume. Returns a warning if that fails.
    pub async fn complete(&mut self, host: &Host, client: &Client, volumes: &[Volume]) -> Option<Failure> {
        let mut local =
            volumes.iter().filter(|volume| volume.node().is_some() && !volume.is_being_reclaimed());
        local.find(|volume| self.best(volume).is_none())?;

        let error = self.add_orphans(host, client).await.err()?;
        Some(Failure::new(
            "BucketUnread",
            format!("the bucket may have other backups of the volumes: {error:#}"),
            "see `wladm backup list`",
        ))
    }

    /// Adds the archives that only the configured bucket knows of, as of a few minutes ago at most.
    pub(crate) async fn add_orphans(&mut self, host: &Host, client: &Client) -> Result<()> {
        let Some(config) = &host.cluster.config.backup.s3 else { return Ok(()) };
        let url = config.url.0.to_string();

        let mut cached = LISTING.lock().await;
        let listing =
            match cached.take().filter(|listing| listing.url == url && Instant::now() < listing.expires) {
                Some(listing) => listing,
                None => {
                    let read = async {
                        let mut found = Self::default();
                        found.add_bucket(host, &Bucket::of_cluster(host, client, config).await?).await?;
                        Ok(found.archives.into_iter().map(|(name, stored)| (name, stored.index)).collect())
                    };
                    let archives = timeout(READ_TIMEOUT, read).await.context("it does not respond").flatten();
                    let expires = Instant::now() + if archives.is_ok() { MAX_AGE } else { MAX_ERROR_AGE };
                    Listing { url, expires, archives: archives.map_err(|error| format!("{error:#}")) }
                }
            };

        for (name, index) in cached.insert(listing).archives.clone().map_err(anyhow::Error::msg)? {
            self.archives.entry(name).or_insert_with(|| Stored { is_in_bucket: true, ..Stored::new(index) });
        }
        Ok(())
    }
}
