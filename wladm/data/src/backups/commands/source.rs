//! The flags that say how to reach and decrypt an archive, which is a file or an `s3://` URL.

use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, ensure};
use clap::Args;
use process::terminal::built;
use wladm_host::config::{S3Config, S3Url, read_text};
use wladm_host::node::host::Host;
use wladm_host::text::Text;

use crate::backups::archive::Archive;
use crate::backups::encryption::Identities;
use crate::backups::s3::{self, Bucket};
use crate::reserve::Reserve;

/// Where downloads go unless TMPDIR is set. /tmp is often in memory.
const DOWNLOAD_DIRECTORY: &str = "/var/tmp";
const VARIABLES: &str = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";

/// Flags for reading an archive.
#[derive(Args, Debug, Default, PartialEq)]
pub(super) struct SourceArgs {
    /// A private key file of `age-keygen`, to decrypt the archive. Can be repeated.
    #[arg(long, short, value_name = "FILE")]
    identity: Vec<PathBuf>,
    #[command(flatten)]
    pub s3: S3Args,
}

/// Flags for reaching a bucket without the cluster's configuration.
#[derive(Args, Debug, Default, PartialEq)]
pub(super) struct S3Args {
    /// The server of an s3:// URL; needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY [default: the configuration's
    /// backup.s3]
    #[arg(long, value_name = "URL")]
    s3_endpoint: Option<String>,
    /// The bucket's region [default: us-east-1]
    #[arg(long, value_name = "REGION", requires = "s3_endpoint")]
    s3_region: Option<String>,
    /// The PEM bundle that verifies the S3 server [default: the system's]
    #[arg(long, value_name = "FILE", requires = "s3_endpoint")]
    s3_ca_file: Option<PathBuf>,
    /// Put the bucket in the host name instead of the path.
    #[arg(long, requires = "s3_endpoint")]
    s3_virtual_hosted: bool,
}

/// The location as text, if it is an `s3://` URL.
pub(super) fn as_s3_url(location: &Path) -> Option<&str> {
    location.to_str().filter(|text| text.starts_with("s3://"))
}

/// A file without a name, for an archive from another host.
pub(super) fn download_file() -> Result<File> {
    let directory = download_directory();
    tempfile::tempfile_in(&directory)
        .with_context(|| format!("cannot write to {} (TMPDIR)", directory.display()))
}

fn download_directory() -> PathBuf {
    std::env::var_os("TMPDIR").map_or_else(|| DOWNLOAD_DIRECTORY.into(), PathBuf::from)
}

impl SourceArgs {
    /// The arguments by which another command opens `location` in the same way, quoted for a shell.
    pub(super) fn arguments_for(&self, location: &Path) -> String {
        // Options follow the location, so `--` cannot protect it.
        let prefix = if location.to_string_lossy().starts_with('-') { "./" } else { "" };
        command!("{}{} {}", prefix, location.display(), built(&self.flags()))
    }

    /// The flags by which another command reaches and decrypts the same archives, quoted for a shell.
    pub(super) fn flags(&self) -> String {
        let S3Args { s3_endpoint, s3_region, s3_ca_file, s3_virtual_hosted } = &self.s3;
        let mut words =
            Vec::from_iter(self.identity.iter().map(|file| command!("--identity {}", file.display())));
        words.extend(s3_endpoint.iter().map(|url| command!("--s3-endpoint {}", url)));
        words.extend(s3_region.iter().map(|region| command!("--s3-region {}", region)));
        words.extend(s3_ca_file.iter().map(|file| command!("--s3-ca-file {}", file.display())));
        words.extend(s3_virtual_hosted.then(|| "--s3-virtual-hosted".to_owned()));
        words.join(" ")
    }

    /// Opens and verifies an archive. A download stays encrypted, in a file without a name.
    pub(super) async fn open(&self, location: &Path) -> Result<Archive> {
        let identities = self.identities()?;
        let Some(url) = as_s3_url(location) else {
            self.s3.ensure_unset()?;
            return Archive::open(location, identities);
        };
        let split = url.rsplit_once('/').filter(|(prefix, name)| *prefix != "s3:/" && !name.is_empty());
        let (prefix, name) = split.with_context(|| {
            format!("name an archive that `{backup}` shows", backup = command!("wladm backup list {}", url))
        })?;
        self.ensure_identity(name)?;
        let bucket = self.s3.bucket(prefix.parse().map_err(|error| anyhow!("{url}: {error}"))?).await?;
        let failed = || format!("cannot download {url} to {} (TMPDIR)", download_directory().display());
        let file = download_file()?;
        // Only root can read the host's state, and a host need not have any.
        let reserve = Host::open().and_then(|host| Reserve::of(&host)).unwrap_or_default();
        bucket.download(name, &file, &reserve).await.with_context(failed)?;
        Archive::from_file(file, location, identities)
    }

    pub(super) fn identities(&self) -> Result<Identities> {
        Identities::read(&self.identity)
    }

    /// Fails, ahead of a download, if the archive of this name is encrypted and no key is given.
    pub(super) fn ensure_identity(&self, name: &str) -> Result<()> {
        ensure!(
            !name.ends_with(".age") || !self.identity.is_empty(),
            "{name} is encrypted: give --identity FILE"
        );
        Ok(())
    }
}

impl S3Args {
    /// Fails if a flag is given that has no effect without a URL.
    pub(super) fn ensure_unset(&self) -> Result<()> {
        ensure!(self.s3_endpoint.is_none(), "--s3-endpoint needs an s3:// URL");
        Ok(())
    }

    /// The bucket at `url`. The cluster's credentials are used for its configured endpoint only.
    pub(super) async fn bucket(&self, url: S3Url) -> Result<Bucket> {
        let credentials = s3::environment_credentials()?;
        if let Some(endpoint) = &self.s3_endpoint {
            let config = S3Config {
                region: self.s3_region.clone(),
                ca: self.s3_ca_file.as_deref().map(read_text).transpose()?,
                virtual_hosted: self.s3_virtual_hosted,
                ..S3Config::new(url, endpoint.clone())
            };
            if let Some(credentials) = credentials {
                return Bucket::new(&config, credentials, None);
            }

            // A restore prints a command with its own flags, which the user may run in another shell.
            let is_configured = |host: &Host| {
                host.cluster.config.backup.s3.as_ref().is_some_and(|s3| s3.endpoint == *endpoint)
            };
            let missing = || format!("--s3-endpoint needs credentials: {VARIABLES}");
            let host = Host::open_store_member().ok().filter(is_configured).with_context(missing)?;
            return with_cluster_credentials(&host, &config).await;
        }
        let unknown = || format!("the server of {url} is unknown: give --s3-endpoint, and {VARIABLES}");
        let host = Host::open_store_member().ok().with_context(unknown)?;
        let configured = host.cluster.config.backup.s3.clone().with_context(unknown)?;
        let config = S3Config { url: Text(url), ..configured };
        if let Some(credentials) = credentials {
            return Bucket::new(&config, credentials, host.cluster.config.proxy.as_ref());
        }
        with_cluster_credentials(&host, &config).await
    }
}

async fn with_cluster_credentials(host: &Host, config: &S3Config) -> Result<Bucket> {
    let client =
        host.connect().await.with_context(|| format!("cannot read the S3 credentials, so {VARIABLES}"))?;
    Bucket::of_cluster(host, &client, config).await
}
