//! Archives in an S3-compatible bucket. rusty-s3 signs the requests and parses the responses.

mod credentials;
mod request;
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
use rusty_s3::{Credentials, S3Action};

pub(crate) use self::credentials::from_environment as environment_credentials;
use self::request::Transport;
use super::catalog::{self, Name};
use super::reserve::Reserve;
use crate::config::{HttpProxy, S3Config, S3Url};
use crate::node::Host;

/// The size of an upload's parts and of a download's ranges. S3 requires at least 5 MiB.
const PART_BYTES: u64 = 8 << 20;
/// A download up to this size may use the disk's reserve, which must not prevent a restore of the state.
const MAX_UNCHECKED_BYTES: u64 = 64 << 20;
/// A page of a listing has up to 1,000 objects.
const MAX_PAGES: usize = 1000;

/// The objects directly below one prefix of a bucket.
pub(crate) struct Bucket {
    pub url: S3Url,
    signer: rusty_s3::Bucket,
    credentials: Credentials,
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
        let (signer, transport) = (config.bucket()?, Transport::new(config, proxy)?);
        Ok(Self { url: config.url.0.clone(), signer, credentials, transport })
    }

    /// A bucket with the credentials in the cluster's Secret.
    pub(crate) async fn of_cluster(host: &Host, client: &Client, config: &S3Config) -> Result<Self> {
        Self::new(config, credentials::from_secret(client).await?, host.cluster.config.proxy.as_ref())
    }

    /// The names and sizes of the archives.
    pub(crate) async fn list(&self) -> Result<BTreeMap<String, u64>> {
        let mut action = self.signer.list_objects_v2(Some(&self.credentials));
        action.with_prefix(&self.url.prefix);
        action.with_delimiter("/");
        let (mut archives, failed) = (BTreeMap::new(), || format!("cannot list {}", self.url));
        for _ in 0..MAX_PAGES {
            let response = self.transport.send(action.clone(), Bytes::new()).await.with_context(failed)?;
            let page = ListObjectsV2::parse_response(&String::from_utf8_lossy(response.body()));
            let page = page.context("the response is not an S3 listing").with_context(failed)?;
            archives.extend(page.contents.iter().filter_map(|object| {
                let name =
                    object.key.strip_prefix(&self.url.prefix).filter(|name| catalog::is_archive(name))?;
                Some((name.to_owned(), object.size.unwrap_or_default()))
            }));
            let Some(token) = page.next_continuation_token else { return Ok(archives) };
            action.with_continuation_token(token);
        }
        bail!(
            "the listing of {} has more than {MAX_PAGES} pages: give the backups a prefix of their own",
            self.url
        )
    }

    /// Uploads `newest` from `directory` unless the bucket has it, and only then removes the expired archives.
    pub(crate) async fn sync(&self, directory: &Path, newest: &Name, keep: usize) -> Result<()> {
        let (present, name) = (self.list().await?, newest.to_string());
        let path = directory.join(&name);
        if !present.contains_key(&name) || self.verify(&File::open(&path)?, &name).await.is_err() {
            self.upload(&path, &name).await?;
        }
        let names = present.keys().filter_map(|name| Name::parse(name));
        let own = names.filter(|name| name.cluster_id == newest.cluster_id).collect();
        for name in catalog::expired(own, newest, keep) {
            let key = self.key(&name.to_string());
            let action = self.signer.delete_object(Some(&self.credentials), &key);
            let deleted = self.transport.send(action, Bytes::new()).await;
            deleted.with_context(|| format!("cannot delete the expired {}{name}", self.url))?;
        }
        Ok(())
    }

    /// Appends an object to `file`, range by range, so that a broken connection costs only one range.
    pub(crate) async fn download(&self, name: &str, mut file: &File, reserve: &Reserve) -> Result<()> {
        // The error response to a HEAD request has no body that gives the cause.
        self.read(name, 0, 1).await?;
        let size = self.size(name).await?;
        for offset in (0..size).step_by(PART_BYTES as usize) {
            if size > MAX_UNCHECKED_BYTES {
                reserve.ensure(file, size - offset, 0)?;
            }
            file.write_all(&self.read(name, offset, PART_BYTES.min(size - offset)).await?)?;
        }
        Ok(())
    }

    async fn size(&self, name: &str) -> Result<u64> {
        let key = self.key(name);
        let response =
            self.transport.send(self.signer.head_object(Some(&self.credentials), &key), Bytes::new()).await?;
        Ok(response
            .headers()
            .get(CONTENT_LENGTH)
            .context("the response has no Content-Length")?
            .to_str()?
            .parse()?)
    }

    async fn read(&self, name: &str, offset: u64, length: u64) -> Result<Bytes> {
        let key = self.key(name);
        let mut action = self.signer.get_object(Some(&self.credentials), &key);
        action.headers_mut().insert(RANGE.to_string(), format!("bytes={offset}-{}", offset + length - 1));
        let response = self.transport.send(action, Bytes::new()).await?;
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

#[cfg(test)]
mod tests;
