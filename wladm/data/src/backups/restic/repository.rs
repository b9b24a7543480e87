//! Runs restic's commands on one repository. All methods block.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{BufReader, Read, Seek};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use client::Client;
use rusty_s3::Credentials;
use serde::Deserialize;
use serde_json::Value;
use sha2::{Digest, Sha256};
use tokio::time::timeout;
use wladm_host::cluster::{NAMESPACE, record};
use wladm_host::config::{HttpProxy, ResticLocation};
use wladm_host::node::host::Host;
use wladm_host::node::preflight;
use wladm_host::terminal::excerpt;

use super::child::{self, Watch};
use super::tags::{Tags, WINDLASS};
use super::workspace::Workspace;
use super::{ROOT, Snapshot};
use crate::backups::{catalog, s3};

const SECRET: &str = "windlass-backup-restic";
const PASSWORD: &str = "RESTIC_PASSWORD";
/// Each restic of this host's wladm holds this file's shared lock.
const RUNNING: &str = "/run/windlass/restic.lock";

const API_TIMEOUT: Duration = Duration::from_secs(30);
/// For a command that moves no data.
const BRIEF: Duration = Duration::from_mins(5);
const MAINTENANCE_TIMEOUT: Duration = Duration::from_hours(12);
/// A backup or restore that is slower than this has stalled.
const MIN_BYTES_PER_SECOND: u64 = 256 << 10;
/// How long a command waits for the lock of a live process.
const LOCK_TIMEOUT: Duration = Duration::from_mins(10);
const LOCK_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// restic has an exit code for this only since 0.17.
const LOCKED: &str = "repository is already locked";
/// How restic begins to say that its list of snapshots is incomplete. It still exits with 0.
const UNLISTED: [&str; 2] = ["could not load snapshot", "Ignoring "];
/// How restic's response to a signal ends. It begins with a terminal's control sequence.
const INTERRUPTED: &str = "received, cleaning up";
/// restic's exit code for a snapshot that lacks files.
const INCOMPLETE: i32 = 3;

/// Some 80,000 snapshots.
const MAX_OUTPUT_BYTES: u64 = 64 << 20;
const MAX_ERROR_BYTES: u64 = 1 << 20;
const SHORT_ID_LENGTH: usize = 8;
const MAX_IDS_PER_COMMAND: usize = 1000;

/// What opens a repository. It reaches restic only through the environment.
pub(crate) struct Secrets {
    pub(super) password: String,
    pub(super) s3: Option<Credentials>,
}

pub(crate) struct Repository {
    pub location: ResticLocation,
    pub(super) host: Host,
    /// As restic names the repository.
    url: String,
    options: Vec<String>,
    environment: Vec<(&'static str, OsString)>,
    /// The name in restic's locks. No other host and no other program uses it.
    hostname: String,
    /// For restic's cache and temporary files. A cache that stayed would hide damage.
    workspace: Workspace,
}

/// A snapshot with wladm's tags.
#[derive(Clone, Debug)]
pub(crate) struct Listed {
    pub id: String,
    /// The first ID of a snapshot that a user has edited, or copied from another repository.
    pub original: Option<String>,
    pub tree: String,
    pub tags: Tags,
}

/// How restic has ended.
struct Exit {
    code: Option<i32>,
    stdout: File,
    stderr: String,
}

/// The error of a command that another process's lock has kept from starting.
#[derive(Debug)]
struct Locked(String);

impl Secrets {
    /// Reads the cluster's Secrets. `credentials` replace those for S3.
    pub(crate) async fn read(
        client: &Client,
        location: &ResticLocation,
        credentials: Option<Credentials>,
    ) -> Result<Self> {
        let origin = || format!("cannot get restic's password from the Secret {NAMESPACE}/{SECRET}");
        let data = timeout(API_TIMEOUT, record::read_secret(client, SECRET)).await;
        let data = data.with_context(origin)?.with_context(origin)?;

        let password = data.get(PASSWORD).map_or(&[][..], |value| &value.0);
        let password = decode_password(password).with_context(origin)?;
        ensure!(!password.is_empty(), "{}: create it with the key {PASSWORD}", origin());

        let s3 = match (location, credentials) {
            (ResticLocation::Directory(_), _) => None,
            (ResticLocation::Bucket(_), Some(credentials)) => Some(credentials),
            (ResticLocation::Bucket(_), None) => {
                Some(timeout(API_TIMEOUT, s3::secret_credentials(client)).await??)
            }
        };
        Ok(Self { password, s3 })
    }
}

/// Reads the content of a password file as restic does: it honours a byte order mark, and trims white space.
fn decode_password(bytes: &[u8]) -> Result<String> {
    Ok(input::decode(bytes)?.trim().to_owned())
}

impl Repository {
    /// Prepares the commands, and checks restic's version. It does not reach the repository.
    pub(crate) fn new(host: &Host, location: &ResticLocation, secrets: &Secrets) -> Result<Self> {
        preflight::restic::ensure_installed()?;

        let workspace = Workspace::new(host)?;
        let identity = format!("{}/{}", catalog::cluster_id(&host.keys()?), catalog::writer(host));
        let mut repository = Self {
            location: location.clone(),
            host: host.clone(),
            url: location.to_string(),
            options: Vec::new(),
            environment: vec![
                (PASSWORD, secrets.password.clone().into()),
                ("RESTIC_CACHE_DIR", workspace.path.join("cache").into()),
                ("TMPDIR", workspace.path.clone().into()),
                ("TZ", "UTC".into()),
            ],
            hostname: format!(
                "wladm-{:.40}-{}",
                host.machine.name,
                wladm_host::text::hex(&Sha256::digest(identity)[..6])
            ),
            workspace,
        };
        repository.inherit(&["PATH"]);

        if let ResticLocation::Bucket(url) = location {
            let path = format!("{}/{}", url.bucket, url.prefix);
            repository.configure_s3(&path, secrets.s3.as_ref().context("there are no S3 credentials")?)?;
        }
        Ok(repository)
    }

    /// Fails unless a backup could begin now. Removes the locks of killed runs, which would be in a user's way too.
    pub(crate) fn probe(&self) -> Result<()> {
        let probe = || {
            let locks = self.run(&["list", "locks", "--no-lock"], BRIEF)?;
            ensure!(
                !locks.stderr.contains("Is there a repository"),
                "restic: {}. If the repository is new, create it with `restic init`",
                locks.summary().trim_end_matches('.')
            );

            if locks.output()?.metadata()?.len() > 0 {
                self.remove_stale_locks()?;
                self.past_locks(LOCK_TIMEOUT, &|| self.run(&["list", "keys"], BRIEF))?.output()?;
            }
            anyhow::Ok(())
        };
        probe().with_context(|| format!("cannot use the repository {}", self.location))
    }

    /// Stores the directory [`ROOT`] in `parent`, and returns the snapshot's ID.
    pub(super) fn back_up(&self, parent: &Path, tags: &Tags, bytes: u64, watch: Watch<'_>) -> Result<String> {
        let time = tags.archive.created.strftime("%F %T").to_string();
        let cluster = &self.host.cluster.config.name;
        let tags = tags.to_argument();
        // Each copy has new inodes, so a parent snapshot would save no reading.
        let arguments =
            ["backup", "--json", "--force", "--host", cluster, "--time", &time, "--tag", &tags, ROOT];
        let run = || self.run_in(parent, &arguments, transfer_timeout(bytes), watch);
        let exit = self.past_locks(LOCK_TIMEOUT, &run)?;

        let lines = serde_json::Deserializer::from_reader(BufReader::new(&exit.stdout)).into_iter::<Value>();
        let id = lines.map_while(Result::ok).find_map(|line| Some(line["snapshot_id"].as_str()?.to_owned()));
        let id = id.filter(|id| is_id(id)).map(|id| id[..SHORT_ID_LENGTH].to_owned());
        if let Some(id) = id.as_ref().filter(|_| exit.code == Some(INCOMPLETE)) {
            // No archive will name it. This only keeps a user of plain restic from taking it.
            _ = self.forget(&[id]);
        }

        exit.output()?;
        id.context("restic reported no snapshot")
    }

    /// The short ID of a snapshot's root tree.
    pub(super) fn tree(&self, id: &str) -> Result<String> {
        let output = self.run(&["cat", "--no-lock", "snapshot", id], BRIEF)?.output()?;
        let snapshot: Value =
            serde_json::from_reader(BufReader::new(output)).context("cannot read restic's snapshot")?;

        let tree = snapshot["tree"].as_str().filter(|tree| is_id(tree));
        Ok(tree.context("restic's snapshot has no tree")?[..SHORT_ID_LENGTH].to_owned())
    }

    /// Creates the directory [`ROOT`] in `parent`. Takes no lock, so a dead host's lock cannot delay a recovery.
    pub(super) fn restore(&self, id: &str, parent: &Path, bytes: u64) -> Result<()> {
        let arguments = ["restore", "--no-lock", "--target", ".", id];
        self.run_in(parent, &arguments, transfer_timeout(bytes), &|_| Ok(()))?.output().map(drop)
    }

    /// All snapshots that wladm has made, for any cluster.
    pub(crate) fn list(&self) -> Result<Vec<Listed>> {
        let (listed, unreadable) = self.list_readable()?;
        unreadable.map_or(Ok(listed), Err)
    }

    /// Those of [`Self::list`] that restic can read now, and why there may be more.
    pub(super) fn list_readable(&self) -> Result<(Vec<Listed>, Option<anyhow::Error>)> {
        #[derive(Deserialize)]
        struct Entry {
            id: String,
            original: Option<String>,
            tree: String,
            tags: Vec<String>,
        }

        let exit = self.run(&["snapshots", "--no-lock", "--json", "--tag", WINDLASS], BRIEF)?;
        let warning = exit.stderr.lines().find(|line| UNLISTED.iter().any(|start| line.starts_with(start)));
        let unreadable = warning.map(|line| anyhow!("restic: {}", excerpt(line)));
        let entries: Option<Vec<Entry>> = serde_json::from_reader(BufReader::new(exit.output()?))
            .context("cannot read restic's list of snapshots")?;

        let entries = entries.into_iter().flatten().filter(|entry| is_id(&entry.id));
        let parse = |Entry { id, original, tree, tags }| {
            Some(Listed { id, original, tree, tags: Tags::parse(&tags)? })
        };
        Ok((entries.filter_map(parse).collect(), unreadable))
    }

    /// Checks that all snapshots have all their data, and reads the `part`th of `parts` of that.
    ///
    /// Takes no lock: restic loads the snapshots before the index, so a concurrent backup does no harm.
    pub(crate) fn check(&self, part: u32, parts: u32) -> Result<()> {
        let subset = format!("--read-data-subset={part}/{parts}");
        self.run(&["check", "--no-lock", &subset], MAINTENANCE_TIMEOUT)?.output().map(drop)
    }

    /// Forgets snapshots and frees their space. Returns `false` if another process is using the repository.
    pub(crate) fn forget(&self, ids: &[&str]) -> Result<bool> {
        for ids in ids.chunks(MAX_IDS_PER_COMMAND) {
            let arguments = [&["forget", "--prune"], ids].concat();
            match self.past_locks(Duration::ZERO, &|| self.run(&arguments, MAINTENANCE_TIMEOUT)) {
                Err(error) if error.is::<Locked>() => return Ok(false),
                exit => exit?.output()?,
            };
        }
        Ok(true)
    }

    /// Deletes the packs that no snapshot uses, which needs no space. Fails if another process is using the repository.
    pub(crate) fn remove_unused(&self) -> Result<()> {
        let prune = || self.run(&["prune", "--max-repack-size=0"], MAINTENANCE_TIMEOUT);
        self.past_locks(Duration::ZERO, &prune)?.output().map(drop)
    }

    fn configure_s3(&mut self, path: &str, credentials: &Credentials) -> Result<()> {
        let config = self.host.cluster.config.clone();
        let s3 = config
            .backup
            .s3
            .with_context(|| format!("the server of {} is unknown: set backup.s3", self.url))?;
        self.url = format!("s3:{}/{path}", s3.endpoint.trim_end_matches('/'));

        let lookup = if s3.virtual_hosted { "dns" } else { "path" };
        self.options.push(format!("--option=s3.bucket-lookup={lookup}"));
        self.options.push(format!("--option=s3.region={}", s3.region.as_deref().unwrap_or("us-east-1")));
        if let Some(ca) = s3.ca {
            let file = self.workspace.path.join("ca.crt");
            fs::write(&file, ca)?;
            self.options.push(format!("--cacert={}", file.display()));
        }

        // With these set, restic asks no metadata service.
        let mut variables = vec![
            ("AWS_ACCESS_KEY_ID", Some(credentials.key().to_owned())),
            ("AWS_SECRET_ACCESS_KEY", Some(credentials.secret().to_owned())),
            ("AWS_SESSION_TOKEN", credentials.token().map(str::to_owned)),
        ];
        self.inherit(&["SSL_CERT_FILE", "SSL_CERT_DIR"]);
        match config.proxy {
            Some(HttpProxy { http, https, no_proxy }) => variables.extend([
                ("HTTP_PROXY", http),
                ("HTTPS_PROXY", https),
                ("NO_PROXY", Some(no_proxy.join(","))),
            ]),
            None => self.inherit(&HttpProxy::VARIABLES),
        }
        self.environment
            .extend(variables.into_iter().filter_map(|(name, value)| Some((name, value?.into()))));
        Ok(())
    }

    fn inherit(&mut self, names: &[&'static str]) {
        self.environment.extend(names.iter().filter_map(|name| Some((*name, std::env::var_os(name)?))));
    }

    /// Calls `run` until no lock is in its way, and removes the locks of dead processes.
    fn past_locks(&self, lock_timeout: Duration, run: &dyn Fn() -> Result<Exit>) -> Result<Exit> {
        let deadline = Instant::now() + lock_timeout;
        let mut exit = run()?;
        while exit.is_locked() {
            self.remove_stale_locks()?;
            exit = run()?;

            if exit.is_locked() {
                if Instant::now() >= deadline {
                    return Err(anyhow::Error::msg(Locked(exit.summary())));
                }
                std::thread::sleep(LOCK_POLL_INTERVAL);
            }
        }
        Ok(exit)
    }

    /// Removes the locks of this host's wladm unless it runs a restic, and those that nobody has refreshed for 30 minutes.
    fn remove_stale_locks(&self) -> Result<()> {
        let running = self.open_running()?;
        if running.try_lock().is_err() {
            return Ok(());
        }

        // restic sends SIGHUP to the process ID in a lock, which another process may have by now.
        let unlock = || self.spawn(&self.workspace.path, &["unlock"], running, BRIEF, &|_| Ok(()));
        child::without_other_processes(unlock)?.output().map(drop)
    }

    fn run(&self, arguments: &[&str], limit: Duration) -> Result<Exit> {
        self.run_in(&self.workspace.path, arguments, limit, &|_| Ok(()))
    }

    fn run_in(
        &self,
        directory: &Path,
        arguments: &[&str],
        limit: Duration,
        watch: Watch<'_>,
    ) -> Result<Exit> {
        let running = self.open_running()?;
        running.lock_shared()?;
        self.spawn(directory, arguments, running, limit, watch)
    }

    /// restic inherits the lock of `running`, which then lasts as long as restic does.
    fn spawn(
        &self,
        directory: &Path,
        arguments: &[&str],
        running: File,
        limit: Duration,
        watch: Watch<'_>,
    ) -> Result<Exit> {
        let mut stdout = tempfile::tempfile_in(&self.workspace.path)?;
        let mut stderr = tempfile::tempfile_in(&self.workspace.path)?;
        let mut command = Command::new("restic");
        command.args(["--quiet", "--repo", &self.url]).args(&self.options).args(arguments);
        command.current_dir(directory).env_clear().envs(self.environment.iter().cloned());
        command.stdin(running).stdout(stdout.try_clone()?).stderr(stderr.try_clone()?);

        let start = Instant::now();
        let watch = |read| {
            ensure!(start.elapsed() < limit, "it did not finish in {limit:.0?}");
            ensure!(
                stdout.metadata()?.len() + stderr.metadata()?.len() < MAX_OUTPUT_BYTES,
                "it prints too much"
            );
            watch(read)
        };
        let status = child::run(&mut command, self.hostname.clone(), &watch);

        let mut text = Vec::new();
        stdout.rewind()?;
        stderr.rewind()?;
        stderr.take(MAX_ERROR_BYTES).read_to_end(&mut text)?;
        let stderr = Vec::from_iter(String::from_utf8_lossy(&text).lines().map(message)).join("\n");
        let mut exit = Exit { code: None, stdout, stderr };
        match status {
            Ok(status) if status.code().is_none() => bail!("restic {} has ended with {status}", arguments[0]),
            Ok(status) => exit.code = status.code(),
            Err(error) => bail!("restic {} was stopped, as {error:#}. {}", arguments[0], exit.summary()),
        }
        Ok(exit)
    }

    fn open_running(&self) -> Result<File> {
        let path = self.host.path(RUNNING);
        fs::create_dir_all(path.parent().expect("the path has a directory"))?;
        File::create(&path).with_context(|| format!("cannot open {}", path.display()))
    }
}

impl Listed {
    /// Whether this has the data of the snapshot that an archive names for `volume`.
    pub(crate) fn is(&self, snapshot: &Snapshot, volume: &str) -> bool {
        self.stems_from(snapshot, volume) && self.tree.starts_with(&snapshot.tree)
    }

    /// Whether this is the snapshot that an archive names for `volume`, or any edit of it.
    pub(super) fn stems_from(&self, snapshot: &Snapshot, volume: &str) -> bool {
        let mut ids = [&self.id].into_iter().chain(&self.original);
        self.tags.volume == volume && ids.any(|id| id.starts_with(&snapshot.id))
    }
}

impl Exit {
    fn is_locked(&self) -> bool {
        self.code != Some(0) && self.stderr.contains(LOCKED)
    }

    /// The standard output of a command that has succeeded.
    fn output(self) -> Result<File> {
        match self.code {
            Some(0) => Ok(self.stdout),
            _ if self.stderr.contains("wrong password") => {
                Err(anyhow!("restic: {}. Correct the Secret {NAMESPACE}/{SECRET}", self.summary()))
            }
            _ => Err(anyhow!("restic: {}", self.summary())),
        }
    }

    /// restic's verdict, and the first error that led to it.
    fn summary(&self) -> String {
        let is_informative = |line: &&str| !line.is_empty() && !line.ends_with(INTERRUPTED);
        let mut lines = self.stderr.lines().map(str::trim).filter(is_informative);
        let mut first = lines.next().unwrap_or_default().to_owned();
        if first.ends_with(':') {
            first = format!("{first} {}", lines.next().unwrap_or_default());
        }

        match lines.find_map(|line| line.strip_prefix("Fatal: ")) {
            Some(verdict) => excerpt(&format!("{verdict:.300} ({first:.300})")),
            None => excerpt(&format!("{:.600}", first.trim_start_matches("Fatal: "))),
        }
    }
}

impl std::fmt::Display for Locked {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "restic: {}. The lock of a host that has died expires after 30 minutes", self.0)
    }
}

/// The text in a line of the standard error. With `--json`, restic writes its errors as JSON, also fatal ones since 0.18.
pub(super) fn message(line: &str) -> String {
    let json: Value = serde_json::from_str(line).unwrap_or_default();
    json["message"].as_str().or(json["error"]["message"].as_str()).unwrap_or(line).to_owned()
}

fn transfer_timeout(bytes: u64) -> Duration {
    Duration::from_mins(30) + Duration::from_secs(bytes / MIN_BYTES_PER_SECOND)
}

/// An empty ID would match every snapshot.
fn is_id(text: &str) -> bool {
    text.len() >= SHORT_ID_LENGTH && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_file_means_what_it_does_to_restic() {
        for bytes in
            [&b" a b\n"[..], b"\xef\xbb\xbfa b\r\n", b"\xff\xfea\0 \0b\0\r\0\n\0", b"\xfe\xff\0a\0 \0b"]
        {
            assert_eq!(decode_password(bytes).unwrap(), "a b");
        }
        assert!(decode_password(b"caf\xe9").is_err());
    }
}
