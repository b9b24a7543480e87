//! The `backup` field. Every node can read it, so it holds public keys only, and no S3 credentials.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use jiff::SignedDuration;
use serde::{Deserialize, Serialize};

use super::restic::ResticConfig;
use super::{ConfigDuration, is_default, read_text};
use crate::text::Text;

const MAX_RECIPIENTS: usize = 32;
const DEFAULT_NODE_TIMEOUT: Duration = Duration::from_hours(1);

/// The schedule, encryption and destinations of backups. Unset fields are not serialized, as an earlier wladm rejects
/// them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct BackupConfig {
    pub interval: ConfigDuration,
    /// How many scheduled backups stay.
    pub keep: usize,
    pub directory: PathBuf,
    /// The age public keys to which archives are encrypted.
    #[serde(skip_serializing_if = "is_default")]
    pub recipients: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub s3: Option<S3Config>,
    #[serde(skip_serializing_if = "is_default")]
    pub volumes: Option<VolumeSchedule>,
    /// How long a backup may take to copy all volumes of one node.
    #[serde(skip_serializing_if = "is_default")]
    pub node_timeout: Option<ConfigDuration>,
    /// Whether backups may run hooks and stop pods. If unset, the ConfigMap `windlass-backup` decides.
    #[serde(skip_serializing_if = "is_default")]
    pub consistent_copies: Option<bool>,
    #[serde(skip_serializing_if = "is_default")]
    pub restic: Option<ResticConfig>,
}

/// The schedule of archives that include the local volumes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct VolumeSchedule {
    pub interval: ConfigDuration,
    pub keep: usize,
}

/// The S3-compatible store to which archives are uploaded.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct S3Config {
    pub url: Text<S3Url>,
    pub endpoint: String,
    #[serde(skip_serializing_if = "is_default")]
    pub region: Option<String>,
    /// Whether the bucket is part of the host name, instead of the path.
    #[serde(default, skip_serializing_if = "is_default")]
    pub virtual_hosted: bool,
    /// The PEM bundle that verifies the endpoint, in place of the system's.
    #[serde(skip_serializing_if = "is_default")]
    pub ca: Option<String>,
    /// Read into `ca` when the configuration is loaded.
    #[serde(skip_serializing)]
    pub ca_file: Option<PathBuf>,
    /// Replaces `backup.keep` in the bucket.
    #[serde(skip_serializing_if = "is_default")]
    pub keep: Option<usize>,
    /// The `x-amz-server-side-encryption` header of uploads, which a bucket's policy may require.
    #[serde(skip_serializing_if = "is_default")]
    pub server_side_encryption: Option<String>,
    /// The KMS key for `server_side_encryption`, in place of the store's default.
    #[serde(skip_serializing_if = "is_default")]
    pub kms_key_id: Option<String>,
}

/// `s3://BUCKET/PREFIX`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct S3Url {
    pub bucket: String,
    /// Empty, or ends with a slash.
    pub prefix: String,
}

impl BackupConfig {
    /// The time after which an agent ends any transfer.
    pub const MAX_NODE_TIMEOUT: Duration = Duration::from_hours(12);

    /// `nodeTimeout`, or its default.
    pub fn node_timeout(&self) -> Duration {
        self.node_timeout
            .as_ref()
            .map_or(DEFAULT_NODE_TIMEOUT, |given| given.0.try_into().unwrap_or_default())
    }

    /// Reads `s3.caFile`, relative to `directory`.
    pub(super) fn load(&mut self, directory: &Path) -> Result<()> {
        if let Some(s3) = &mut self.s3
            && let Some(file) = s3.ca_file.take()
        {
            ensure!(s3.ca.is_none(), "backup.s3: give ca or caFile, not both");
            s3.ca = Some(read_text(&directory.join(file)).context("backup.s3.caFile")?);
        }
        Ok(())
    }

    pub fn validate(&self) -> Result<()> {
        let second = SignedDuration::from_secs(1);
        ensure!(self.interval.0 >= second, "backup.interval must be at least 1s");
        ensure!(self.keep > 0, "backup.keep must be at least 1; `disable: [backups]` turns them off");
        ensure!(self.directory.is_absolute(), "backup.directory must be an absolute path");
        ensure!(
            (Duration::from_secs(1)..=Self::MAX_NODE_TIMEOUT).contains(&self.node_timeout()),
            "backup.nodeTimeout must be between 1s and 12h"
        );
        self.parse_recipients()?;
        if let Some(volumes) = &self.volumes {
            ensure!(volumes.interval.0 >= second, "backup.volumes.interval must be at least 1s");
            ensure!(volumes.keep > 0, "backup.volumes.keep must be at least 1");
        }
        if let Some(s3) = &self.s3 {
            s3.validate().context("backup.s3")?;
            ensure!(
                !self.recipients.is_empty(),
                "backup.s3 needs backup.recipients, as an archive holds all of the cluster's keys; `age-keygen` \
                 creates a key pair"
            );
        }
        if let Some(restic) = &self.restic {
            restic.validate(self).context("backup.restic")?;
        }
        Ok(())
    }

    /// Whether the recipients are ML-KEM768-X25519 keys, which age does not mix with X25519 ones.
    pub fn is_post_quantum(&self) -> bool {
        self.recipients.iter().any(|text| text.starts_with("age1pq1"))
    }

    /// Parses `recipients`. An error omits the value, which may be a private key.
    #[allow(deprecated, reason = "X25519 is the only native key type of Debian 12's age")]
    pub fn parse_recipients(&self) -> Result<Vec<Box<dyn age::Recipient>>> {
        ensure!(
            self.recipients.len() <= MAX_RECIPIENTS,
            "backup.recipients has more than {MAX_RECIPIENTS} keys"
        );
        let parse = |(index, text): (usize, &String)| -> Result<Box<dyn age::Recipient>> {
            if let Ok(key) = text.parse::<age::x25519::Recipient>() {
                ensure!(!self.is_post_quantum(), "backup.recipients mixes post-quantum and X25519 keys");
                return Ok(Box::new(key));
            }
            let key = text.parse::<age::pq::Recipient>().map_err(|_| {
                anyhow!(
                    "backup.recipients[{index}] is not a public key (age1...), as `age-keygen -y FILE` prints"
                )
            })?;
            Ok(Box::new(key))
        };
        self.recipients.iter().enumerate().map(parse).collect()
    }
}

impl S3Config {
    /// A store with the default for every optional field.
    pub fn new(url: S3Url, endpoint: String) -> Self {
        Self {
            url: Text(url),
            endpoint,
            region: None,
            virtual_hosted: false,
            ca: None,
            ca_file: None,
            keep: None,
            server_side_encryption: None,
            kms_key_id: None,
        }
    }

    pub fn validate(&self) -> Result<()> {
        ensure!(
            self.region.as_deref().is_none_or(is_plain_name),
            "the region is not a name such as eu-central-1"
        );
        ensure!(self.keep != Some(0), "keep must be at least 1");
        let encryption = self.server_side_encryption.as_deref();
        let uses_kms = matches!(encryption, Some("aws:kms" | "aws:kms:dsse"));
        ensure!(
            uses_kms || matches!(encryption, None | Some("AES256")),
            "serverSideEncryption must be AES256, aws:kms or aws:kms:dsse"
        );
        if let Some(id) = &self.kms_key_id {
            ensure!(uses_kms, "kmsKeyId needs `serverSideEncryption: aws:kms`");
            ensure!(
                !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_graphic()),
                "kmsKeyId is not a key's ID or ARN"
            );
        }
        if let Some(ca) = &self.ca {
            ensure!(self.endpoint.starts_with("https://"), "a CA needs an https:// endpoint");
            process::tls::certificates(ca.as_bytes()).context("ca")?;
        }
        self.bucket().map(drop)
    }

    /// The bucket, for signing requests.
    pub fn bucket(&self) -> Result<rusty_s3::Bucket> {
        const EXPECTED: &str =
            "the endpoint must be https://HOST[:PORT] or http://HOST[:PORT], without credentials";
        let (scheme, host) = self.endpoint.trim_end_matches('/').split_once("://").context(EXPECTED)?;
        ensure!(matches!(scheme, "http" | "https") && !host.contains(['@', '/', '?', '#']), EXPECTED);
        let style =
            if self.virtual_hosted { rusty_s3::UrlStyle::VirtualHost } else { rusty_s3::UrlStyle::Path };
        let region = self.region.as_deref().unwrap_or("us-east-1").to_owned();
        rusty_s3::Bucket::new(
            self.endpoint.parse().context(EXPECTED)?,
            style,
            self.url.0.bucket.clone(),
            region,
        )
        .context("the bucket and the endpoint do not form a host name")
    }
}

impl FromStr for S3Url {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let path = text.strip_prefix("s3://").ok_or("expected s3://BUCKET/PREFIX")?;
        let mut segments = path.strip_suffix('/').unwrap_or(path).split('/');
        let bucket =
            segments.next().filter(|name| is_plain_name(name)).ok_or("the bucket's name is invalid")?;
        // URL parsers and servers normalize these, so the object would get another key.
        if segments.clone().any(|segment| matches!(segment, "" | "." | "..")) {
            return Err("the prefix has an empty, `.` or `..` segment");
        }
        Ok(Self { bucket: bucket.to_owned(), prefix: segments.flat_map(|segment| [segment, "/"]).collect() })
    }
}

impl fmt::Display for S3Url {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "s3://{}/{}", self.bucket, self.prefix)
    }
}

impl Default for BackupConfig {
    fn default() -> Self {
        Self {
            interval: ConfigDuration(SignedDuration::from_hours(12)),
            keep: 6,
            directory: "/var/lib/windlass/backups".into(),
            recipients: Vec::new(),
            s3: None,
            volumes: None,
            node_timeout: None,
            consistent_copies: None,
            restic: None,
        }
    }
}

impl Default for VolumeSchedule {
    fn default() -> Self {
        Self { interval: ConfigDuration(SignedDuration::from_hours(24)), keep: 3 }
    }
}

fn is_plain_name(name: &str) -> bool {
    name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_settings_are_named_without_their_secrets() {
        for (yaml, expected) in [
            ("recipients: [AGE-SECRET-KEY-1hunter2]", "recipients[0] is not a public key"),
            ("s3: {url: 's3://b', endpoint: 'https://s3.test'}", "needs backup.recipients"),
            ("s3: {url: 's3://b', endpoint: 'https://u:hunter2@s3.test'}", "without credentials"),
            ("s3: {url: 's3://b', endpoint: s3.test}", "must be https://HOST"),
            ("s3: {url: 's3://b', endpoint: 'http://192.0.2.1', virtualHosted: true}", "host name"),
            ("s3: {url: 's3://b/a/../c', endpoint: 'https://s3.test'}", "segment"),
            ("s3: {url: 's3://b', endpoint: 'https://s3.test', secretKey: hunter2}", "unknown field"),
            ("s3: {url: 's3://b', endpoint: 'https://s3.test', serverSideEncryption: kms}", "AES256"),
            ("s3: {url: 's3://b', endpoint: 'https://s3.test', kmsKeyId: hunter2}", "kmsKeyId needs"),
            ("volumes: {keep: 0}", "volumes.keep"),
            ("restic: {repository: /r}", "needs the schedule"),
            ("{volumes: {}, restic: {repository: 's3://b/r'}}", "needs backup.s3"),
            (
                "{volumes: {}, restic: {repository: 'rest:https://u:hunter2@r.test'}}",
                "an absolute path, or s3://",
            ),
            ("{volumes: {}, restic: {repository: /r, password: hunter2}}", "unknown field"),
            ("{volumes: {}, restic: {repository: /r, workDirectory: w}}", "workDirectory must be"),
            ("nodeTimeout: -1h", "must not be negative"),
            ("nodeTimeout: 13h", "between 1s and 12h"),
        ] {
            let load = || serde_yaml::from_str::<BackupConfig>(yaml)?.validate();
            let error = format!("{:#}", load().unwrap_err());
            assert!(error.contains(expected) && !error.contains("hunter2"), "{yaml}: {error}");
        }
    }

    #[test]
    fn the_default_has_only_the_fields_of_earlier_releases() {
        let yaml = serde_yaml::to_string(&BackupConfig::default()).unwrap();
        assert_eq!(yaml, "interval: 12h\nkeep: 6\ndirectory: /var/lib/windlass/backups\n");
    }
}
