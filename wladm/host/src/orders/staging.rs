//! Binaries on their way to a host. A file becomes executable there only after its SHA-256 has matched the manifest's.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io::Read;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, BufReader};

use crate::config::Component;
use crate::files;
use crate::node::host::Host;
use crate::node::release;

pub const WLADM: &str = "wladm";
const WLCTL: &str = "wlctl";
/// Where a host without a package finds the commands.
const COMMANDS: &str = "/usr/local/bin";
const PARTIAL: &str = "partial";
/// The buffer size for copying a binary.
pub const BUFFER_BYTES: usize = 1 << 20;

/// The binaries of one release for one architecture.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Manifest {
    /// As `uname -m` prints it.
    pub architecture: String,
    pub binaries: BTreeMap<String, Binary>,
}

/// The content of a file.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Binary {
    pub sha256: String,
    pub bytes: u64,
}

/// A directory of binaries to send.
pub struct Source {
    pub directory: PathBuf,
    pub manifest: Manifest,
}

/// The directory in which a host receives binaries. Like a package's, they do not run until an upgrade adopts them.
pub struct Staging {
    directory: PathBuf,
    /// Files of this host that may spare a transfer, by the name of a binary.
    local: Vec<(String, PathBuf)>,
}

impl Manifest {
    /// The binaries that `host` runs.
    pub(crate) fn running(host: &Host) -> Result<Self> {
        Self::of(std::env::consts::ARCH, running_paths(host))
    }

    pub(crate) fn for_this_host(releases: &[Self]) -> Result<&Self> {
        let own = std::env::consts::ARCH;
        releases.iter().find(|one| one.architecture == own).with_context(|| no_binaries(own))
    }

    /// Whether the services of both have the same binaries.
    pub fn runs_as(&self, other: &Self) -> bool {
        names().filter(|name| name != WLCTL).all(|name| self.binaries.get(&name) == other.binaries.get(&name))
    }

    fn of(architecture: &str, paths: impl Iterator<Item = (String, PathBuf)>) -> Result<Self> {
        let mut binaries = BTreeMap::new();
        for (name, path) in paths.filter(|(_, path)| path.exists()) {
            binaries.insert(name, Binary { sha256: release::digest(&path)?, bytes: path.metadata()?.len() });
        }
        Ok(Self { architecture: architecture.to_owned(), binaries })
    }
}

impl Binary {
    fn is_at(&self, path: &Path) -> bool {
        path.metadata().is_ok_and(|file| file.len() == self.bytes)
            && release::digest(path).is_ok_and(|sha256| sha256 == self.sha256)
    }
}

impl Source {
    /// Reads the directories of `--from`, or else that of this wladm.
    pub fn read_all(directories: &[PathBuf]) -> Result<Vec<Self>> {
        let own = [release::installed()?];
        let mut sources = Vec::<Self>::new();
        for directory in if directories.is_empty() { &own[..] } else { directories } {
            for name in Component::ALL.map(file_name).into_iter().chain([WLADM.to_owned()]) {
                let path = directory.join(name);
                ensure!(
                    path.is_file(),
                    "{} is missing: --from takes a directory with all binaries",
                    path.display()
                );
            }
            let architecture = architecture(&directory.join(WLADM))?;
            let is_repeated = sources.iter().any(|one| one.manifest.architecture == architecture);
            ensure!(!is_repeated, "--from names two directories for {architecture}");
            let manifest =
                Manifest::of(architecture, names().map(|name| (name.clone(), directory.join(name))))?;
            sources.push(Self { directory: directory.clone(), manifest });
        }
        Ok(sources)
    }
}

impl Staging {
    pub fn open() -> Result<Self> {
        let directory = release::directory()?.join(release::STAGED);
        fs::create_dir_all(&directory).with_context(|| format!("cannot create {}", directory.display()))?;
        let mut local = Vec::from_iter(Host::find(Path::new("/"))?.iter().flat_map(running_paths));
        local.push((WLADM.to_owned(), std::env::current_exe()?));
        Ok(Self { directory, local })
    }

    /// Stages what this host has of `release`, and returns the names of the other binaries.
    pub fn begin(&self, release: &Manifest) -> Result<Vec<String>> {
        let mut missing = Vec::new();
        // A later release may have more binaries.
        for (name, binary) in &release.binaries {
            let path = self.path(name)?;
            if binary.is_at(&path) {
                continue;
            }
            let local = self.local.iter().find(|(own, path)| own == name && binary.is_at(path));
            let partial = self.partial()?;
            match local.map(|(_, local)| fs::hard_link(local.canonicalize()?, &partial)) {
                Some(Ok(())) => fs::rename(partial, path)?,
                _ => missing.push(name.clone()),
            }
        }
        for name in names().filter(|name| !release.binaries.contains_key(name)) {
            files::remove(&self.path(&name)?)?;
        }
        Ok(missing)
    }

    /// Reads exactly one binary of `release` from `input`.
    pub async fn receive(&self, release: &Manifest, name: &str, input: impl AsyncRead + Unpin) -> Result<()> {
        let binary = release.binaries.get(name).with_context(|| format!("the release has no {name}"))?;
        let (partial, path) = (self.partial()?, self.path(name)?);
        let receive = async {
            let mut file = tokio::fs::File::create(&partial).await?;
            let mut input = BufReader::with_capacity(BUFFER_BYTES, input.take(binary.bytes));
            tokio::io::copy_buf(&mut input, &mut file).await?;
            ensure!(binary.is_at(&partial), "it is incomplete, or its SHA-256 is not {}", binary.sha256);
            file.set_permissions(Permissions::from_mode(0o755)).await?;
            // Never written in place: a running release may be a hard link to the old file.
            Ok(fs::rename(&partial, &path)?)
        };
        let received = receive.await.with_context(|| format!("cannot receive {}", path.display()));
        files::remove(&partial).and(received)
    }

    /// Returns the staged wladm if all staged binaries are those of `release`.
    pub fn verified_wladm(&self, release: &Manifest) -> Result<PathBuf> {
        ensure!(release.binaries.contains_key(WLADM), "the release has no wladm");
        for (name, binary) in &release.binaries {
            ensure!(binary.is_at(&self.path(name)?), "the staged {name} has changed: run the command again");
        }
        self.path(WLADM)
    }

    /// Makes wladm and wlctl available on a host that has no package.
    pub fn link_commands(&self) -> Result<()> {
        for name in [WLADM, WLCTL].into_iter().filter(|name| !crate::command::is_in_path(name)) {
            let (target, link) = (self.path(name)?, Path::new(COMMANDS).join(name));
            if target.exists() {
                symlink(target, &link).with_context(|| format!("cannot create {}", link.display()))?;
            }
        }
        Ok(())
    }

    fn path(&self, name: &str) -> Result<PathBuf> {
        ensure!(crate::network::is_dns_name(name), "{name:?} is not the name of a binary");
        Ok(self.directory.join(name))
    }

    /// The path for an unverified file. What an interrupted run left there may be a link to a running binary.
    fn partial(&self) -> Result<PathBuf> {
        let path = self.directory.join(PARTIAL);
        files::remove(&path).map(|_| path)
    }
}

/// Removes the links of [`Staging::link_commands`] whose targets are gone.
pub fn unlink_commands() -> Result<()> {
    for name in [WLADM, WLCTL] {
        let link = Path::new(COMMANDS).join(name);
        if !link.exists()
            && link.read_link().is_ok_and(|target| target.parent().is_some_and(release::is_staged))
        {
            files::remove(&link)?;
        }
    }
    Ok(())
}

/// The error of a host whose architecture no source has.
pub fn no_binaries(architecture: &str) -> String {
    format!("there are no binaries for {architecture}: give --from once for each architecture")
}

fn file_name(component: Component) -> String {
    format!("windlass-{}", component.name())
}

fn names() -> impl Iterator<Item = String> {
    Component::ALL
        .into_iter()
        .chain([Component::Ingress])
        .map(file_name)
        .chain([WLADM, WLCTL].map(str::to_owned))
}

fn running_paths(host: &Host) -> impl Iterator<Item = (String, PathBuf)> {
    let path =
        |name: &str| if name == WLADM { host.wladm.clone() } else { host.binaries.directory.join(name) };
    names().map(move |name| (name.clone(), path(&name)))
}

/// Reads `e_machine` of an ELF header.
fn architecture(binary: &Path) -> Result<&'static str> {
    let mut header = [0; 20];
    let read = File::open(binary).and_then(|mut file| file.read_exact(&mut header));
    read.with_context(|| format!("cannot read {}", binary.display()))?;
    match header {
        [0x7f, b'E', b'L', b'F', .., 62, 0] => Ok("x86_64"),
        [0x7f, b'E', b'L', b'F', .., 183, 0] => Ok("aarch64"),
        _ => bail!("{} is not a Linux binary for x86_64 or aarch64", binary.display()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_manifests_bytes_are_staged_and_run() {
        let directory = tempfile::tempdir().unwrap();
        let staging = Staging { directory: directory.path().to_owned(), local: Vec::new() };
        // The digest of "abc" in FIPS 180-2.
        let sha256 = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad".to_owned();
        let release = Manifest {
            binaries: [(WLADM.to_owned(), Binary { sha256, bytes: 3 })].into(),
            ..Manifest::default()
        };
        assert_eq!(staging.begin(&release).unwrap(), [WLADM]);
        for wrong in ["ab", "abd"] {
            staging.receive(&release, WLADM, wrong.as_bytes()).await.unwrap_err();
            assert_eq!(fs::read_dir(&staging.directory).unwrap().count(), 0);
        }
        let mut input = "abcnext".as_bytes();
        staging.receive(&release, WLADM, &mut input).await.unwrap();
        assert_eq!(input, b"next");
        assert!(staging.begin(&release).unwrap().is_empty());
        fs::write(staging.verified_wladm(&release).unwrap(), "abd").unwrap();
        staging.verified_wladm(&release).unwrap_err();
        staging.path("../wladm").unwrap_err();
    }
}
