//! Multipart uploads. An object appears whole or not at all, and the parts of an interrupted upload are removed.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use futures_util::TryFutureExt;
use http::StatusCode;
use http::header::ETAG;
use hyper::body::Bytes;
use md5::{Digest, Md5};
use rusty_s3::S3Action;
use rusty_s3::actions::CreateMultipartUpload;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::request::Rejection;
use super::{Bucket, PART_BYTES};
use crate::backups::blocking::detached;
use crate::files;
use crate::format::Format;

/// S3's limit.
const MAX_PARTS: u64 = 10_000;
const MARKER_PREFIX: &str = ".wladm-upload-";
const FORMAT: Format = Format { name: "upload marker", version: 1 };

/// An unfinished upload, recorded in a file beside its archive. The archive is locked while the upload runs.
#[derive(Serialize, Deserialize)]
struct Marker {
    bucket: String,
    name: String,
    key: String,
    id: String,
}

impl Bucket {
    /// Uploads the archive at `path`, whose file name is `name`.
    pub(crate) async fn upload(&self, path: &Path, name: &str) -> Result<()> {
        let upload = async {
            let directory = path.parent().context("an archive is in a directory")?;
            self.abort_abandoned(directory).await;
            let file = File::options().read(true).write(true).open(path)?;
            file.try_lock().context("another process is uploading it")?;
            let marker = self.begin(name).await?;
            let marker_path = directory.join(format!("{MARKER_PREFIX}{:016x}", rand::random::<u64>()));
            files::write_secret(&marker_path, FORMAT.encode(&marker)?)?;
            // Only the object proves that the upload is complete: a response can end after its status 200.
            let sent = self.send_parts(&file, &marker).and_then(|()| self.verify(&file, name)).await;
            if sent.is_ok() || self.abort(&marker).await.is_ok() {
                files::remove(&marker_path)?;
            }
            sent
        };
        upload.await.with_context(|| format!("cannot upload to {}", self.url))
    }

    /// Compares an object's size and its end with `file`. Reading all of a large one would double the traffic.
    pub(super) async fn verify(&self, file: &File, name: &str) -> Result<()> {
        let size = file.metadata()?.len();
        let length = size.min(PART_BYTES);
        let is_same = self.size(name).await? == size
            && self.read(name, size - length, length).await?
                == read_part(file, size - length, length).await?;
        ensure!(is_same, "the uploaded object differs from the archive");
        Ok(())
    }

    async fn begin(&self, name: &str) -> Result<Marker> {
        let key = self.key(name);
        let action = self.signer.create_multipart_upload(Some(&self.credentials), &key);
        let response = self.transport.send(action, Bytes::new()).await?;
        let created = CreateMultipartUpload::parse_response(&String::from_utf8_lossy(response.body()));
        let id = created.context("the response has no upload ID")?.upload_id().to_owned();
        Ok(Marker { bucket: self.signer.base_url().to_string(), name: name.to_owned(), key, id })
    }

    async fn send_parts(&self, file: &File, Marker { key, id, .. }: &Marker) -> Result<()> {
        let (size, credentials) = (file.metadata()?.len(), Some(&self.credentials));
        let (part_bytes, mut etags) = (PART_BYTES.max(size.div_ceil(MAX_PARTS)), Vec::new());
        for (number, offset) in (1..).zip((0..size).step_by(part_bytes.try_into()?)) {
            let part = read_part(file, offset, part_bytes.min(size - offset)).await?;
            // A presigned URL does not cover the body, and a bucket with Object Lock requires the header.
            let (mut action, copy) = (self.signer.upload_part(credentials, key, number, id), part.clone());
            let checksum = detached(move || Ok(BASE64_STANDARD.encode(Md5::digest(copy)))).await?;
            action.headers_mut().insert("content-md5", checksum);
            let response = self.transport.send(action, part).await?;
            etags.push(response.headers().get(ETAG).context("a part got no ETag")?.to_str()?.to_owned());
        }
        let etags = Vec::from_iter(etags.iter().map(String::as_str));
        let action = self.signer.complete_multipart_upload(credentials, key, id, etags.into_iter());
        let body = action.clone().body();
        // A retry after a lost response finds the upload gone. The object is verified in any case.
        ignore_not_found(self.transport.send(action, body.into()).await)
    }

    async fn abort(&self, Marker { key, id, .. }: &Marker) -> Result<()> {
        let action = self.signer.abort_multipart_upload(Some(&self.credentials), key, id);
        ignore_not_found(self.transport.send(action, Bytes::new()).await)
    }

    /// Aborts the uploads of killed or disconnected runs, whose parts the store would keep and bill.
    async fn abort_abandoned(&self, directory: &Path) {
        let Ok(entries) = fs::read_dir(directory) else { return };
        for entry in entries {
            let Ok(entry) = entry else { return };
            if entry.file_name().to_string_lossy().starts_with(MARKER_PREFIX)
                && let Err(error) = self.abort_if_abandoned(&entry.path()).await
            {
                warn!("cannot abort an interrupted upload: {error:#}");
            }
        }
    }

    async fn abort_if_abandoned(&self, path: &Path) -> Result<()> {
        let marker: Marker = FORMAT.decode(files::read(path)?.as_bytes(), &path.to_string_lossy())?;
        let is_running =
            File::open(path.with_file_name(&marker.name)).is_ok_and(|file| file.try_lock_shared().is_err());
        if !is_running && marker.bucket == self.signer.base_url().as_str() {
            self.abort(&marker).await?;
            files::remove(path)?;
        }
        Ok(())
    }
}

async fn read_part(file: &File, offset: u64, length: u64) -> Result<Bytes> {
    let (file, mut part) = (file.try_clone()?, vec![0; length.try_into()?]);
    detached(move || Ok(file.read_exact_at(&mut part, offset).map(|()| part.into())?)).await
}

fn ignore_not_found<T>(result: Result<T>) -> Result<()> {
    match result {
        Err(error)
            if error.downcast_ref().is_some_and(|one: &Rejection| one.status == StatusCode::NOT_FOUND) =>
        {
            Ok(())
        }
        result => result.map(drop),
    }
}
