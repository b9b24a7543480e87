//! Multipart uploads. An object appears whole or not at all, and the parts of an interrupted upload are removed.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use http::header::ETAG;
use hyper::body::Bytes;
use md5::{Digest, Md5};
use rusty_s3::Method;
use rusty_s3::actions::CreateMultipartUpload;
use serde::{Deserialize, Serialize};
use wladm_host::files;
use wladm_host::format::Format;

use super::request::{Operation, Retry};
use super::response::{ErrorKind, in_amazon_namespace};
use super::{Bucket, PART_BYTES, warn};
use crate::backups::catalog::is_archive;
use crate::blocking::detached;

/// S3's limit.
const MAX_PARTS: u64 = 10_000;
const MARKER_PREFIX: &str = ".wladm-upload-";
/// `.ARCHIVE.uploaded` holds the URL of an upload that the key cannot read back. Without it, a restarted agent would
/// upload again, which a bucket that forbids overwriting rejects.
const RECEIPT_SUFFIX: &str = ".uploaded";
const RECEIPT_FORMAT: Format = Format { name: "upload receipt", version: 1 };
const FORMAT: Format = Format { name: "upload marker", version: 1 };

#[derive(PartialEq, Serialize, Deserialize)]
struct Receipt {
    url: String,
}

/// An unfinished upload, recorded in a file beside its archive. The archive is locked while the upload runs.
#[derive(Serialize, Deserialize)]
struct Marker {
    bucket: String,
    name: String,
    key: String,
    id: String,
}

/// How an object compares with its archive.
enum Comparison {
    Same,
    MissingOrDifferent,
    /// Amazon also denies reading a missing object to a key that cannot list.
    Denied,
}

impl Marker {
    fn operation(&self, method: Method) -> Operation<'_> {
        let mut operation = Operation::new(method, &self.key);
        operation.query.insert("uploadId", &self.id);
        operation
    }
}

impl Bucket {
    /// Uploads the archive at `path`, whose file name is `name`.
    pub(crate) async fn upload(&self, path: &Path, name: &str) -> Result<()> {
        let upload = async {
            let directory = path.parent().context("an archive is in a directory")?;
            self.clean_up(directory).await;
            let file = File::options().read(true).write(true).open(path)?;
            file.try_lock().context("another process is uploading it")?;
            let marker = self.begin(name).await?;
            let marker_path = directory.join(format!("{MARKER_PREFIX}{:016x}", rand::random::<u64>()));
            files::write_secret(&marker_path, FORMAT.encode(&marker)?)?;
            let sent = self.transfer(path, &file, &marker).await;
            if sent.is_ok() || self.abort(&marker).await.is_ok() {
                files::remove(&marker_path)?;
            }
            sent
        };
        upload.await.with_context(|| format!("cannot upload to {}", self.url))
    }

    /// Writes a small object that belongs to an archive. A policy that admits only archives fails no backup.
    pub(crate) async fn put_attachment(&self, name: &str, content: String) -> Result<()> {
        let key = self.key(name);
        let mut operation = Operation::new(Method::Put, &key);
        self.request_encryption(&mut operation);
        operation.headers.insert("content-md5", BASE64_STANDARD.encode(Md5::digest(&content)));
        operation.body = content.into();

        let sent = self.transport.send(&operation, Retry::Briefly).await.map(drop);
        match sent.with_context(|| format!("cannot upload {}{name}", self.url)) {
            Err(error) if ErrorKind::of(&error) == ErrorKind::Denied => {
                warn(&format!("{error:#}"));
                Ok(())
            }
            sent => sent,
        }
    }

    /// Whether the bucket has the archive at `path`, by the best evidence that the key's permissions allow.
    pub(super) async fn has(
        &self,
        path: &Path,
        name: &str,
        listing: Option<&BTreeMap<String, u64>>,
    ) -> Result<bool> {
        let file = File::open(path)?;
        if listing.is_some_and(|sizes| !sizes.contains_key(name)) {
            return Ok(false);
        }
        Ok(match (self.compare(&file, name, Retry::Briefly).await?, listing) {
            (Comparison::Same, _) => true,
            (Comparison::MissingOrDifferent, _) => false,
            (Comparison::Denied, Some(sizes)) => sizes[name] == file.metadata()?.len(),
            (Comparison::Denied, None) => {
                let (receipt, url) = self.receipt(path, name);
                RECEIPT_FORMAT.read(&receipt)? == Some(url)
            }
        })
    }

    /// Compares an object's size and its end with `file`. Reading all of a large one would double the traffic.
    async fn compare(&self, file: &File, name: &str, retry: Retry) -> Result<Comparison> {
        let size = file.metadata()?.len();
        let length = size.min(PART_BYTES);
        let end = read_part(file, size - length, length).await?;
        let is_same = async {
            anyhow::Ok(
                self.size(name, retry).await? == size
                    && self.read(name, size - length, length, retry).await? == end,
            )
        };
        match is_same.await {
            Ok(true) => Ok(Comparison::Same),
            Err(error) if ErrorKind::of(&error) == ErrorKind::Denied => Ok(Comparison::Denied),
            Err(error) if ErrorKind::of(&error) != ErrorKind::NotFound => Err(error),
            _ => Ok(Comparison::MissingOrDifferent),
        }
    }

    /// The path and the content of an archive's receipt.
    fn receipt(&self, path: &Path, name: &str) -> (PathBuf, Receipt) {
        let url = self.transport.bucket.object_url(&self.key(name));
        (path.with_file_name(format!(".{name}{RECEIPT_SUFFIX}")), Receipt { url: url.into() })
    }

    /// Amazon rejects these headers on the parts of an upload.
    fn request_encryption<'a>(&'a self, operation: &mut Operation<'a>) {
        if let Some(algorithm) = &self.server_side_encryption {
            operation.headers.insert("x-amz-server-side-encryption", algorithm);
        }
        if let Some(id) = &self.kms_key_id {
            operation.headers.insert("x-amz-server-side-encryption-aws-kms-key-id", id);
        }
    }

    async fn begin(&self, name: &str) -> Result<Marker> {
        let key = self.key(name);
        let mut operation = Operation::new(Method::Post, &key);
        operation.query.insert("uploads", "");
        self.request_encryption(&mut operation);
        let response = match self.transport.send(&operation, Retry::Briefly).await {
            Err(error) if ErrorKind::of(&error) == ErrorKind::Denied => {
                bail!("{error:#}; the bucket's policy may require backup.s3.serverSideEncryption or kmsKeyId")
            }
            response => response?,
        };
        let text = in_amazon_namespace(response.body(), "InitiateMultipartUploadResult");
        let created =
            CreateMultipartUpload::parse_response(&text).context("the response has no upload ID")?;
        let bucket = self.transport.bucket.base_url().to_string();
        Ok(Marker { bucket, name: name.to_owned(), key: key.clone(), id: created.upload_id().to_owned() })
    }

    async fn transfer(&self, path: &Path, file: &File, marker: &Marker) -> Result<()> {
        let etags = self.send_parts(file, marker).await?;
        let completed = match self.complete(marker, &etags).await {
            Err(error) if ErrorKind::of(&error) == ErrorKind::Transient => return Err(error),
            completed => completed,
        };
        // A retry after a lost response finds the upload gone, which each store reports in its own way. So the object
        // decides, if the key may read it.
        match (self.compare(file, &marker.name, Retry::ThroughOutage).await?, completed) {
            (Comparison::Same, _) => Ok(()),
            (_, Err(error)) => Err(error),
            (Comparison::MissingOrDifferent, Ok(())) => bail!("the uploaded object differs from the archive"),
            (Comparison::Denied, Ok(())) => {
                warn("this S3 key cannot read the uploaded archive, so a restore needs another key");
                let (receipt, url) = self.receipt(path, &marker.name);
                files::write_secret(&receipt, RECEIPT_FORMAT.encode(&url)?).map(drop)
            }
        }
    }

    /// Returns the ETags. All parts but the last have one size, as R2 requires.
    async fn send_parts(&self, file: &File, marker: &Marker) -> Result<Vec<String>> {
        let size = file.metadata()?.len();
        let part_bytes = PART_BYTES.max(size.div_ceil(MAX_PARTS));
        let mut etags = Vec::new();
        for offset in (0..size).step_by(part_bytes.try_into()?) {
            let part = read_part(file, offset, part_bytes.min(size - offset)).await?;
            let mut operation = marker.operation(Method::Put);
            operation.query.insert("partNumber", (etags.len() + 1).to_string());
            operation.body = part.clone();
            // A presigned URL does not cover the body, and a bucket with Object Lock requires the header.
            let checksum = detached(move || Ok(BASE64_STANDARD.encode(Md5::digest(part)))).await?;
            operation.headers.insert("content-md5", checksum);
            let response = self.transport.send(&operation, Retry::ThroughOutage).await?;
            etags.push(response.headers().get(ETAG).context("a part got no ETag")?.to_str()?.to_owned());
        }
        Ok(etags)
    }

    async fn complete(&self, marker: &Marker, etags: &[String]) -> Result<()> {
        let Marker { key, id, .. } = marker;
        let bucket = &self.transport.bucket;
        let body = bucket.complete_multipart_upload(None, key, id, etags.iter().map(String::as_str)).body();
        let mut operation = marker.operation(Method::Post);
        operation.headers.insert("content-type", "application/xml");
        operation.body = body.into();
        let response = self.transport.send(&operation, Retry::ThroughOutage).await?;
        // A response can end after its status 200.
        let is_confirmed =
            String::from_utf8_lossy(response.body()).contains("<CompleteMultipartUploadResult");
        ensure!(is_confirmed, "the store did not confirm the upload");
        Ok(())
    }

    async fn abort(&self, marker: &Marker) -> Result<()> {
        match self.transport.send(&marker.operation(Method::Delete), Retry::Briefly).await {
            Err(error) if ErrorKind::of(&error) != ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Aborts the uploads of killed or disconnected runs, whose parts the store would keep and bill, and removes the
    /// receipts of deleted archives.
    async fn clean_up(&self, directory: &Path) {
        let Ok(entries) = fs::read_dir(directory) else { return };
        for entry in entries {
            let Ok(entry) = entry else { return };
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.starts_with(MARKER_PREFIX)
                && let Err(error) = self.abort_if_abandoned(&entry.path()).await
            {
                warn(&format!("cannot abort an interrupted upload: {error:#}"));
            }
            let archive = name.strip_prefix('.').and_then(|name| name.strip_suffix(RECEIPT_SUFFIX));
            if archive.is_some_and(|name| is_archive(name) && !directory.join(name).exists()) {
                let _ = fs::remove_file(entry.path());
            }
        }
    }

    async fn abort_if_abandoned(&self, path: &Path) -> Result<()> {
        let marker: Marker = FORMAT.decode(files::read(path)?.as_bytes(), &path.to_string_lossy())?;
        let is_running =
            File::open(path.with_file_name(&marker.name)).is_ok_and(|file| file.try_lock_shared().is_err());
        if is_running || marker.bucket != self.transport.bucket.base_url().as_str() {
            return Ok(());
        }
        let aborted = self.abort(&marker).await;
        // With a key that cannot abort, markers would pile up.
        if aborted.as_ref().err().is_none_or(|error| ErrorKind::of(error) == ErrorKind::Denied) {
            files::remove(path)?;
        }
        aborted
    }
}

async fn read_part(file: &File, offset: u64, length: u64) -> Result<Bytes> {
    let (file, mut part) = (file.try_clone()?, vec![0; length.try_into()?]);
    detached(move || Ok(file.read_exact_at(&mut part, offset).map(|()| part.into())?)).await
}
