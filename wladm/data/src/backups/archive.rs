//! An archive of `wladm backup`: its manifest, and the checks that it passes before it is used.

use std::fs::File;
use std::io::{self, BufRead, Read};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use wladm_host::cluster::record::ClusterRecord;
use wladm_host::pki::keys::{CAS, Keys};
use wladm_host::store::history::Ancestry;

use super::catalog::Name;
use super::encryption::Identities;
use super::framing;

/// The metadata and keys of an archive.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub created: Timestamp,
    pub reason: String,
    /// The control plane that wrote it.
    pub node: String,
    /// The version of wladm that wrote the archive.
    pub release: String,
    pub cluster: ClusterRecord,
    pub keys: Keys,
    /// Whether volumes follow the snapshot.
    #[serde(default)]
    pub has_volumes: bool,
    /// `None` in the archive of an earlier release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ancestry: Option<Ancestry>,
}

/// An archive whose checksums, configuration and keys have been checked.
pub(crate) struct Archive {
    /// A file or an `s3://` URL.
    pub path: PathBuf,
    pub manifest: Manifest,
    /// The archive's SHA-256, which identifies it.
    pub sum: String,
    file: File,
    identities: Identities,
}

/// Reads the manifest of an unencrypted archive, without checking the rest.
pub(crate) fn manifest(path: &Path) -> Result<Manifest> {
    let read = || parse_manifest(&framing::open(Identities::default().open(&File::open(path)?)?)?.0);
    read().with_context(|| format!("cannot use {}", path.display()))
}

impl Archive {
    /// Opens an archive and verifies all of it.
    pub(crate) fn open(path: &Path, identities: Identities) -> Result<Self> {
        let open = || {
            ensure!(path.metadata()?.is_file(), "it is not a regular file");
            Ok(File::open(path)?)
        };
        Self::from_file(open().with_context(|| format!("cannot use {}", path.display()))?, path, identities)
    }

    /// Verifies all of `file`, which is the archive at `path` or a copy.
    pub(crate) fn from_file(file: File, path: &Path, identities: Identities) -> Result<Self> {
        Self::check(file, path, identities).with_context(|| format!("cannot use {}", path.display()))
    }

    /// Where the cluster comes from that wrote the archive. An earlier release has left a part of that in the file's name.
    pub(crate) fn ancestry(&self) -> Ancestry {
        let name = self.path.file_name().and_then(|name| Name::parse(name.to_str()?));
        let start = name.and_then(|name| name.fresh_start());
        self.manifest.ancestry.clone().unwrap_or(Ancestry { start, ancestors: Vec::new() })
    }

    /// The size of the file.
    pub(crate) fn bytes(&self) -> Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    /// The store's snapshot, from its beginning.
    pub(crate) fn snapshot(&self) -> Result<impl Read> {
        Ok(framing::open(self.identities.open(&self.file)?)?.1)
    }

    /// The volumes' sections, from their beginning.
    pub(crate) fn volume_sections(&self) -> Result<impl BufRead> {
        let (_, mut snapshot) = framing::open(self.identities.open(&self.file)?)?;
        io::copy(&mut snapshot, &mut io::sink())?;
        Ok(snapshot.into_inner().into_inner())
    }

    fn check(file: File, path: &Path, identities: Identities) -> Result<Self> {
        let sum = wladm_host::text::hex(&framing::check(identities.open(&file)?)?);
        let (manifest, snapshot) = framing::open(identities.open(&file)?)?;
        let manifest = parse_manifest(&manifest)?;
        manifest.cluster.config.validate().context("its configuration is invalid")?;
        CAS.iter().try_for_each(|name| manifest.keys.ca(name).map(drop))?;
        framing::check_snapshot(snapshot)?;
        Ok(Self { path: path.to_owned(), manifest, sum, file, identities })
    }
}

fn parse_manifest(line: &[u8]) -> Result<Manifest> {
    serde_json::from_slice(line).context("cannot read its manifest")
}
