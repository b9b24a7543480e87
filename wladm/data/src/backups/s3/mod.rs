//! Archives in an S3-compatible bucket. rusty-s3 signs the requests and parses the responses.

mod credentials;
mod request;
mod response;
mod upload;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use client::Client;
use http::StatusCode;
use http::header::{CONTENT_LENGTH, RANGE};
use hyper::body::Bytes;
use rusty_s3::actions::ListObjectsV2;
use rusty_s3::{Credentials, Method};
use wladm_host::config::{HttpProxy, S3Config, S3Url};
use wladm_host::node::host::Host;

pub(crate) use self::credentials::{
    from_environment as environment_credentials, from_secret as secret_credentials,
};
use self::request::{Operation, Retry, Transport};
use self::response::{ErrorKind, in_amazon_namespace};
use super::catalog::{self, Name};
use crate::reserve::Reserve;

/// Why expired archives stay in a bucket that cannot be listed.
pub(crate) const CANNOT_LIST: &str = "the key cannot list them";
/// The size of an upload's parts and of a download's ranges. S3 requires at least 5 MiB.
const PART_BYTES: u64 = 8 << 20;
/// A download up to this size may use the disk's reserve, which must not prevent a restore of the state.
const MAX_UNCHECKED_BYTES: u64 = 64 << 20;
/// A page of a listing has up to 1,000 objects.
const MAX_PAGES: usize = 1000;
/// A few archives under a hold must not stop retention, but a key that cannot delete must not try thousands.
const MAX_DENIED_DELETIONS: usize = 16;

/// The objects directly below one prefix of a bucket.
pub(crate) struct Bucket {
    pub url: S3Url,
    server_side_encryption: Option<String>,
    kms_key_id: Option<String>,
    transport: Transport,
}

impl Bucket {
    /// Without the cluster's `proxy`, that of the environment applies.
    pub(crate) fn new(
        config: &S3Config,
        credentials: Credentials,
        proxy: Option<&HttpProxy>,
    ) -> Result<Self> {
        config.validate()?;
        Ok(Self {
            url: config.url.0.clone(),
            server_side_encryption: config.server_side_encryption.clone(),
            kms_key_id: config.kms_key_id.clone(),
            transport: Transport::new(config, credentials, proxy)?,
        })
    }

    /// A bucket with the credentials in the cluster's Secret.
    pub(crate) async fn of_cluster(host: &Host, client: &Client, config: &S3Config) -> Result<Self> {
        Self::new(config, credentials::from_secret(client).await?, host.cluster.config.proxy.as_ref())
    }

    /// The names and sizes of the archives.
    pub(crate) async fn list(&self) -> Result<BTreeMap<String, u64>> {
        let mut operation = Operation::new(Method::Get, "");
        operation.query.insert("list-type", "2");
        operation.query.insert("encoding-type", "url");
        operation.query.insert("prefix", &self.url.prefix);
        operation.query.insert("delimiter", "/");
        let mut archives = BTreeMap::new();
        let failed = || format!("cannot list {}", self.url);
        for _ in 0..MAX_PAGES {
            let response = self.transport.send(&operation, Retry::Briefly).await.with_context(failed)?;
            let page =
                ListObjectsV2::parse_response(&in_amazon_namespace(response.body(), "ListBucketResult"));
            let page = page.context("the response is not an S3 listing").with_context(failed)?;
            archives.extend(page.contents.iter().filter_map(|object| {
                let name =
                    object.key.strip_prefix(&self.url.prefix).filter(|name| catalog::is_archive(name))?;
                Some((name.to_owned(), object.size.unwrap_or_default()))
            }));
            let Some(token) = page.next_continuation_token else { return Ok(archives) };
            operation.query.insert("continuation-token", token);
        }
        bail!(
            "the listing of {} has more than {MAX_PAGES} pages: give the backups a prefix of their own",
            self.url
        )
    }

    /// Uploads `newest` from `directory` unless the bucket has it, and only then removes the expired archives.
    ///
    /// Returns a warning if those still take up space. That is no failure: buckets are protected so on purpose.
    pub(crate) async fn sync(&self, directory: &Path, newest: &Name, keep: usize) -> Result<Option<String>> {
        let Some(mut series) = self.ensure_uploaded(directory, newest).await? else {
            return Ok(Some(CANNOT_LIST.to_owned()));
        };

        // A later date means that a clock is or was wrong, so such an archive neither expires nor displaces another.
        series.retain(|name| name <= newest);
        series.sort();
        self.delete(catalog::expired(series, newest, keep), None).await
    }

    /// Uploads `newest` from `directory` unless the bucket has it. Returns the archives of its series that the bucket
    /// had before, or `None` if the key cannot list them.
    pub(crate) async fn ensure_uploaded(&self, directory: &Path, newest: &Name) -> Result<Option<Vec<Name>>> {
        let listing = match self.list().await {
            Err(error) if ErrorKind::of(&error) == ErrorKind::Denied => None,
            listing => Some(listing?),
        };
        let name = newest.to_string();
        let path = directory.join(&name);
        let is_uploaded = self.has(&path, &name, listing.as_ref()).await;
        if !is_uploaded.with_context(|| format!("cannot check {}{name}", self.url))? {
            self.upload(&path, &name).await?;
        }

        let is_own = |name: &Name| name.cluster_id == newest.cluster_id && name.is_in_series_of(newest);
        Ok(listing
            .map(|listing| listing.keys().filter_map(|name| Name::parse(name)).filter(is_own).collect()))
    }

    /// Reads a small object that belongs to an archive. `None` if it is missing, or the key may not read it.
    pub(crate) async fn attachment(&self, name: &str) -> Result<Option<Bytes>> {
        match self.transport.send(&Operation::new(Method::Get, &self.key(name)), Retry::Briefly).await {
            Ok(response) => Ok(Some(response.into_body())),
            Err(error) if matches!(ErrorKind::of(&error), ErrorKind::NotFound | ErrorKind::Denied) => {
                Ok(None)
            }
            Err(error) => Err(error.context(format!("cannot read {}{name}", self.url))),
        }
    }

    /// Deletes by key and never by version, so that versioning still protects the archives. Returns why some stay.
    /// `attachment` is the suffix of an object that goes with each archive.
    pub(crate) async fn delete(
        &self,
        mut expired: Vec<Name>,
        attachment: Option<&str>,
    ) -> Result<Option<String>> {
        // Retention locks end for the oldest first.
        expired.sort();
        let mut warning = None;
        let mut denied = 0;
        for name in expired {
            let key = self.key(&name.to_string());
            match self.transport.send(&Operation::new(Method::Delete, &key), Retry::Briefly).await {
                Ok(response) => {
                    if response.headers().get("x-amz-delete-marker").is_some_and(|value| value == "true") {
                        warning
                            .get_or_insert_with(|| "the bucket keeps them as noncurrent versions".to_owned());
                    }
                    if let Some(suffix) = attachment {
                        self.delete_attachment(&format!("{key}{suffix}")).await;
                    }
                }
                Err(error) => match ErrorKind::of(&error) {
                    // Unlike Amazon, Google reports an object that is already gone.
                    ErrorKind::NotFound => {}
                    ErrorKind::Denied => {
                        warning = Some(format!("cannot delete {name}: {error:#}"));
                        denied += 1;
                    }
                    _ => return Err(error.context(format!("cannot delete the expired {}{name}", self.url))),
                },
            }
            if denied == MAX_DENIED_DELETIONS {
                break;
            }
        }
        Ok(warning)
    }

    /// An attachment that stays is small, and is never read without its archive.
    async fn delete_attachment(&self, key: &str) {
        let deleted = self.transport.send(&Operation::new(Method::Delete, key), Retry::Briefly).await;
        if let Some(error) = deleted.err().filter(|error| ErrorKind::of(error) != ErrorKind::NotFound) {
            warn(&format!("cannot delete {key}: {error:#}"));
        }
    }

    /// Appends an object to `file`, range by range, so that a broken connection costs only one range.
    pub(crate) async fn download(&self, name: &str, mut file: &File, reserve: &Reserve) -> Result<()> {
        // The error response to a HEAD request has no body that gives the cause.
        self.read(name, 0, 1, Retry::Briefly).await?;
        let size = self.size(name, Retry::ThroughOutage).await?;
        for offset in (0..size).step_by(PART_BYTES as usize) {
            if size > MAX_UNCHECKED_BYTES {
                reserve.ensure(file, size - offset, 0)?;
            }
            let length = PART_BYTES.min(size - offset);
            file.write_all(&self.read(name, offset, length, Retry::ThroughOutage).await?)?;
        }
        Ok(())
    }

    async fn size(&self, name: &str, retry: Retry) -> Result<u64> {
        let key = self.key(name);
        let response = self.transport.send(&Operation::new(Method::Head, &key), retry).await?;
        Ok(response
            .headers()
            .get(CONTENT_LENGTH)
            .context("the response has no Content-Length")?
            .to_str()?
            .parse()?)
    }

    async fn read(&self, name: &str, offset: u64, length: u64, retry: Retry) -> Result<Bytes> {
        let key = self.key(name);
        let mut operation = Operation::new(Method::Get, &key);
        operation.headers.insert(RANGE.to_string(), format!("bytes={offset}-{}", offset + length - 1));
        let response = self.transport.send(&operation, retry).await?;
        let is_range = offset == 0 || response.status() == StatusCode::PARTIAL_CONTENT;
        ensure!(
            is_range && response.body().len() as u64 == length,
            "the server did not send the requested range"
        );
        Ok(response.into_body())
    }

    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.url.prefix)
    }
}

/// Warns in the agent's log, or on the standard error of a command, which has no log.
fn warn(text: &str) {
    if tracing::enabled!(tracing::Level::ERROR) {
        tracing::warn!("{text}");
    } else {
        wladm_host::terminal::note(&format!("warning: {text}"));
    }
}

#[cfg(test)]
pub(crate) mod mock;
#[cfg(test)]
mod tests;
