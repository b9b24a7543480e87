//! The `backup.restic` field. The repository's password is in a Secret, since every node can read the configuration.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

use super::{BackupConfig, S3Url, is_default};
use crate::text::Text;

/// The restic repository that takes the volumes' data in place of the archives.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ResticConfig {
    pub repository: Text<ResticLocation>,
    /// Where a control plane unpacks a volume for restic.
    #[serde(skip_serializing_if = "is_default")]
    pub work_directory: Option<PathBuf>,
}

/// Where a repository is.
#[derive(Clone, Debug, PartialEq)]
pub enum ResticLocation {
    Directory(PathBuf),
    /// On the server of `backup.s3`.
    Bucket(S3Url),
}

impl ResticConfig {
    pub(super) fn validate(&self, backup: &BackupConfig) -> Result<()> {
        ensure!(backup.volumes.is_some(), "it needs the schedule backup.volumes");
        ensure!(
            self.work_directory.as_ref().is_none_or(|path| path.is_absolute()),
            "workDirectory must be an absolute path"
        );

        if let ResticLocation::Bucket(_) = self.repository.0 {
            let s3 = backup.s3.as_ref().context("an s3:// repository needs backup.s3, for its endpoint")?;
            ensure!(
                s3.server_side_encryption.is_none(),
                "restic cannot ask for backup.s3.serverSideEncryption: use the bucket's default encryption"
            );
        }
        Ok(())
    }
}

impl FromStr for ResticLocation {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.starts_with('/') {
            return Ok(Self::Directory(PathBuf::from(text).components().collect()));
        }
        if !text.starts_with("s3://") {
            return Err("expected an absolute path, or s3://BUCKET/PREFIX");
        }

        // restic takes the prefix as a part of a URL.
        let url: S3Url = text.parse()?;
        if url.prefix.contains(['%', '?', '#']) {
            return Err("the prefix of a restic repository cannot have %, ? or #");
        }
        Ok(Self::Bucket(url))
    }
}

impl fmt::Display for ResticLocation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => path.display().fmt(formatter),
            Self::Bucket(url) => url.fmt(formatter),
        }
    }
}
