//! Archives with volumes in a bucket. Each has a redacted index there, so the bucket needs no host to say what it holds.

use std::path::Path;

use anyhow::Result;
use tracing::warn;
use wladm_host::node::host::Host;

use super::directory::{Directory, Stored};
use super::index::{FORMAT, Index, SUFFIX};
use super::retention::Retention;
use crate::backups::catalog::{self, Name};
use crate::backups::s3::{Bucket, CANNOT_LIST};

/// How many indexes a recovery reads, from the newest. Only a bucket from which nothing expires has more.
const MAX_INDEXES: usize = 500;

/// Uploads `newest` from `directory` unless the bucket has it, and only then removes the expired archives of its writer.
///
/// Returns a warning if those still take up space.
pub(crate) async fn sync(
    bucket: &Bucket,
    directory: &Path,
    newest: &Name,
    retention: &Retention,
) -> Result<Option<String>> {
    let series = bucket.ensure_uploaded(directory, newest).await?;
    add_index(bucket, &directory.join(newest.to_string())).await?;
    let Some(mut series) = series else { return Ok(Some(CANNOT_LIST.to_owned())) };
    series.retain(|name| name != newest);
    series.push(newest.clone());

    // The key may be unable to read, so the local index comes first.
    let mut indexes = Vec::new();
    for name in &series {
        indexes.push(match Index::read(&directory.join(name.to_string())) {
            Ok(Some(index)) => Some(index),
            _ => read_index(bucket, name).await?,
        });
    }

    let kept = retention.kept(series.iter().zip(indexes.iter().map(Option::as_ref)));
    let expired = series.iter().filter(|name| !kept.contains(name) && *name != newest);
    bucket.delete(expired.cloned().collect(), Some(SUFFIX)).await
}

/// Uploads the index of the archive at `path`, which the bucket has, and notes the upload in the local index.
pub(crate) async fn add_index(bucket: &Bucket, path: &Path) -> Result<()> {
    let url = Some(bucket.url.to_string());
    let Some(index) = Index::read(path)?.filter(|index| index.bucket != url) else { return Ok(()) };

    let name = format!("{}{SUFFIX}", path.file_name().unwrap_or_default().display());
    bucket.put_attachment(&name, FORMAT.encode(&index.redacted())?).await?;
    Index { bucket: url, ..index }.write(path)
}

impl Directory {
    /// Replaces what the control planes remember of the bucket with what it holds.
    pub(crate) async fn add_bucket(&mut self, host: &Host, bucket: &Bucket) -> Result<()> {
        let cluster_id = Some(catalog::cluster_id(&host.keys()?));
        let ancestry = catalog::ancestry(host);
        let mut names = Vec::from_iter(bucket.list().await?.keys().filter_map(|name| Name::parse(name)));
        names.retain(|name| {
            name.has_volumes() && name.cluster_id == cluster_id && name.is_of_history(&ancestry)
        });
        names.sort();

        for (name, stored) in &mut self.archives {
            stored.is_in_bucket = names.contains(name);
        }
        names.retain(|name| !self.archives.contains_key(name));
        for name in names.into_iter().rev().take(MAX_INDEXES) {
            if let Some(index) = read_index(bucket, &name).await? {
                self.archives.insert(name, Stored { is_in_bucket: true, ..Stored::new(index) });
            }
        }
        Ok(())
    }
}

/// `None` if the contents of the archive are unknown.
pub(crate) async fn read_index(bucket: &Bucket, name: &Name) -> Result<Option<Index>> {
    let name = format!("{name}{SUFFIX}");
    let Some(json) = bucket.attachment(&name).await? else { return Ok(None) };
    Ok(FORMAT.decode(&json, &name).inspect_err(|error| warn!("ignoring an index: {error:#}")).ok())
}
