//! Snapshots and locks, with the real restic and a repository in a directory.

use std::cell::Cell;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use jiff::Timestamp;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use sha2::{Digest, Sha256};
use tempfile::TempDir;
use wladm_host::config::Component;
use wladm_host::machine::PKI;
use wladm_host::node::host::Host;
use wladm_host::pki::keys::Keys;

use super::fetch::Stream;
use super::workspace::Workspace;
use super::*;
use crate::backups::catalog::Name;
use crate::volumes::model::Volume;
use crate::volumes::transfer::tree;

/// An empty repository of restic 0.14. Its key has the least scrypt cost, which saves half a second in each command.
const CONFIG: &[u8] = include_bytes!("../../../../testdata/restic-config");
const KEY: &[u8] = include_bytes!("../../../../testdata/restic-key.json");
const PASSWORD: &str = "example";

/// A control plane that is configured with an empty repository.
pub(crate) struct Fixture {
    pub host: Host,
    pub path: PathBuf,
    root: TempDir,
}

impl Fixture {
    pub(crate) fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("repository");
        for directory in ["data", "index", "keys", "locks", "snapshots"] {
            fs::create_dir_all(path.join(directory)).unwrap();
        }
        fs::write(path.join("config"), CONFIG).unwrap();
        fs::write(path.join("keys").join(wladm_host::text::hex(&Sha256::digest(KEY))), KEY).unwrap();

        let mut host = Host::example(root.path());
        let backup = format!("{{volumes: {{}}, restic: {{repository: {}}}}}", path.display());
        host.cluster.config.backup = serde_yaml::from_str(&backup).unwrap();
        host.cluster.config.extra_flags.insert(Component::Kubelet, vec!["--eviction-hard=".to_owned()]);
        Keys::create(root.path()).unwrap().write(&host.path(PKI)).unwrap();
        Self { host, path, root }
    }

    pub(crate) fn repository(&self) -> Repository {
        self.open(PASSWORD)
    }

    pub(crate) fn writer(&self, archive: &Name) -> Writer {
        Writer::new(self.repository(), archive.clone()).unwrap()
    }

    pub(crate) fn archive(&self, created: Timestamp) -> Name {
        Name::new(&self.host, created, "scheduled-volumes").unwrap()
    }

    /// A directory that a shell script has filled, and its tree as a node sends it.
    pub(crate) fn tree(&self, script: &str) -> (TempDir, Vec<u8>) {
        let source = tempfile::tempdir_in(&self.root).unwrap();
        shell(source.path(), script);

        let mut data = Vec::new();
        tree::pack(source.path(), Timestamp::MAX, &mut data).unwrap();
        (source, data)
    }

    /// restic as a user runs it.
    pub(crate) fn plain(&self, arguments: &[&str]) -> String {
        let output = self.command(arguments).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    /// The files of the repository below one of its directories.
    pub(crate) fn files(&self, directory: &str) -> Vec<PathBuf> {
        let found = shell(&self.path, &format!("find {directory} -type f ! -name '*-tmp-*'"));
        found.lines().map(|file| self.path.join(file)).collect()
    }

    fn open(&self, password: &str) -> Repository {
        let secrets = Secrets { password: password.to_owned(), s3: None };
        Repository::new(&self.host, &ResticLocation::Directory(self.path.clone()), &secrets).unwrap()
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new("restic");
        command.args(["--no-cache", "--quiet", "--repo"]).arg(&self.path).args(arguments);
        command.env("RESTIC_PASSWORD", PASSWORD).current_dir(&self.root);
        command
    }

    fn back_up(&self, data: &[u8]) -> (Snapshot, tree::Stats) {
        let writer = self.writer(&self.archive(Timestamp::now()));
        let unpacked = writer.receive(&mut &data[..]).unwrap().unwrap();
        let stats = unpacked.stats;
        (writer.store(unpacked, &volume(), true, &|_| Ok(())).unwrap(), stats)
    }

    fn workspaces(&self) -> usize {
        fs::read_dir(self.host.path("/var/lib/windlass/backups/.windlass-restic")).unwrap().count()
    }
}

fn volume() -> Volume {
    Volume::example(Path::new("/volumes"))
}

fn shell(directory: &Path, script: &str) -> String {
    let output = Command::new("bash").args(["-ec", script]).current_dir(directory).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    output.stdout.escape_ascii().to_string().replace("\\n", "\n")
}

/// All that a restore must keep of a tree, except its holes.
fn describe(root: &Path) -> String {
    let files = "find . -printf '%p %M %U %G %n %T@ %l\\n' | sort; find . -type f -exec cksum {} + | sort";
    let mut value = [0; 16];
    let attributes = [".", "a/f"].map(|file| {
        let length = rustix::fs::getxattr(root.join(file), "user.note", &mut value[..]).unwrap();
        value[..length].escape_ascii().to_string()
    });
    format!("{} {attributes:?}", shell(root, files))
}

#[test]
fn a_volume_returns_whole_through_wladm_and_through_plain_restic() {
    let fixture = Fixture::new();
    let (source, _) = fixture.tree(
        "mkdir -p a/empty; echo data > a/f; ln a/f hard; ln -s /nowhere soft; mkfifo pipe; touch $'\\xff\\n'; \
         truncate -s 8M sparse; echo x >> sparse; truncate -s 9M sparse; chown -h 3000:70 . a/f soft; \
         chmod 4750 a/f sparse; chmod 2700 . a; touch -d 2001-01-01 a",
    );
    for file in [".", "a/f"] {
        rustix::fs::setxattr(source.path().join(file), "user.note", b"\xff", rustix::fs::XattrFlags::empty())
            .unwrap();
    }
    let mut data = Vec::new();
    tree::pack(source.path(), Timestamp::MAX, &mut data).unwrap();
    let (snapshot, stats) = fixture.back_up(&data);
    assert_eq!(snapshot.host.as_deref(), Some("cp1"));

    // The manual's command, after an edit that gives the snapshot another ID.
    fixture.plain(&["tag", "--add", "keep", &snapshot.id]);
    fixture.plain(&["restore", "latest", "--tag", "claim=default/data,consistent", "--target", "plain"]);
    assert_eq!(describe(&fixture.root.path().join("plain/volume")), describe(source.path()));

    let mut stream = Stream::restore(&fixture.repository(), &snapshot, "pvc-1", stats).unwrap();
    let staging = tempfile::tempdir().unwrap();
    let restored = tree::unpack(&mut stream, staging.path()).unwrap();
    fs::remove_file(staging.path().join("0")).unwrap();
    assert_eq!(describe(&restored), describe(source.path()));
    assert!(restored.join("sparse").metadata().unwrap().blocks() < 100);

    drop(stream);
    assert_eq!(fixture.workspaces(), 0);
    assert!(Stream::restore(&fixture.repository(), &snapshot, "pvc-2", stats).is_err());
}

#[test]
fn a_snapshot_whose_files_were_changed_is_no_copy() {
    let fixture = Fixture::new();
    let (snapshot, stats) = fixture.back_up(&fixture.tree("echo row > f").1);
    fixture.plain(&["tag", "--add", "keep", &snapshot.id]);
    let edited = fixture.repository().list().unwrap().remove(0);
    assert!(edited.is(&snapshot, "pvc-1"));

    // restic 0.14 has no `repair snapshots`, which keeps the tags and the first ID too, but replaces the tree.
    let before_repair = Snapshot { tree: fixture.back_up(&fixture.tree("touch f").1).0.tree, ..snapshot };
    assert!(!edited.is(&before_repair, "pvc-1"));
    let error = Stream::restore(&fixture.repository(), &before_repair, "pvc-1", stats).err().unwrap();
    assert!(error.to_string().contains(&format!("`restic restore {:.8}`", edited.id)), "{error}");
}

#[test]
fn a_second_backup_stores_only_the_changes() {
    let fixture = Fixture::new();
    let size = || -> u64 { fixture.files(".").iter().map(|file| file.metadata().unwrap().len()).sum() };
    let (source, data) = fixture.tree("head -c 4M /dev/urandom | split -b 64K");
    fixture.back_up(&data);
    let before = size();

    shell(source.path(), "echo more | tee -a xab xba xca");
    let mut data = Vec::new();
    tree::pack(source.path(), Timestamp::MAX, &mut data).unwrap();
    fixture.back_up(&data);

    let changed = 3 * (64 << 10);
    assert!((changed..changed * 5 / 4).contains(&(size() - before)), "{}", size() - before);
}

#[test]
fn a_wrong_password_and_a_missing_repository_are_named() {
    let fixture = Fixture::new();
    let error = format!("{:#}", fixture.open("hunter2").probe().unwrap_err());
    assert!(error.contains("wrong password") && !error.contains("hunter2"), "{error}");

    fs::remove_file(fixture.path.join("config")).unwrap();
    let error = format!("{:#}", fixture.repository().probe().unwrap_err());
    assert!(error.contains("`restic init`"), "{error}");
}

#[test]
fn an_error_of_a_later_restic_is_shown_as_text() {
    let text = "Fatal: wrong password or no key found";
    let recorded =
        r#"{"message_type":"exit_error","code":12,"message":"Fatal: wrong password or no key found"}"#;
    assert_eq!([recorded, text].map(repository::message), [text; 2]);
}

#[test]
fn a_lock_stays_while_its_process_lives_and_no_longer() {
    let fixture = Fixture::new();
    let repository = fixture.repository();
    let locks = || fixture.files("locks").len();
    let id = fixture.back_up(&fixture.tree("echo row > f").1).0.id;

    // This backup would take hours.
    let parent = tempfile::tempdir().unwrap();
    fs::create_dir(parent.path().join(ROOT)).unwrap();
    File::create(parent.path().join(ROOT).join("zeros")).unwrap().set_len(1 << 40).unwrap();
    let tags = repository.list().unwrap().remove(0).tags;
    let is_killed = Cell::new(false);
    let suspend_and_kill = |_| {
        let Some(lock) = fixture.files("locks").pop().filter(|_| !is_killed.get()) else { return Ok(()) };
        let lock = fixture.plain(&["cat", "--no-lock", "lock", lock.file_name().unwrap().to_str().unwrap()]);
        let pid = serde_json::from_str::<Value>(&lock)?["pid"].as_i64().unwrap();
        let pid = Pid::from_raw(pid.try_into()?);

        kill(pid, Signal::SIGSTOP)?;
        let outcome = (repository.forget(&[&id]).ok(), locks());
        kill(pid, Signal::SIGKILL)?;
        is_killed.set(true);
        assert_eq!(outcome, (Some(false), 1));
        Ok(())
    };
    let error = repository.back_up(parent.path(), &tags, 0, &suspend_and_kill).unwrap_err();
    assert!(error.to_string().contains("SIGKILL"), "{error:#}");
    assert_eq!(locks(), 1);

    // A user's restic holds its lock until its input ends.
    let mut user = fixture.command(&["backup", "--stdin"]).stdin(Stdio::piped()).spawn().unwrap();
    while locks() < 2 {
        assert_eq!(user.try_wait().unwrap(), None);
    }
    repository.probe().unwrap();
    assert_eq!((repository.forget(&[&id]).unwrap(), locks()), (false, 1));
    std::io::Write::write_all(&mut user.stdin.take().unwrap(), b"theirs").unwrap();
    assert!(user.wait().unwrap().success());

    let stop = |_| if locks() == 0 { Ok(()) } else { Err(anyhow::anyhow!("the disk is full")) };
    let error = repository.back_up(parent.path(), &tags, 0, &stop).unwrap_err();
    let error = error.to_string();
    assert!(error.contains("the disk is full") && !error.contains("cleaning up"), "{error}");

    assert!(repository.forget(&[&id]).unwrap());
    assert_eq!((locks(), repository.list().unwrap().len(), fixture.files("snapshots").len()), (0, 0, 1));
}

#[test]
fn only_the_directories_of_killed_runs_are_removed() {
    let fixture = Fixture::new();
    let live = Workspace::new(&fixture.host).unwrap();
    fs::create_dir_all(live.path.with_file_name("killed").join("volume")).unwrap();

    remove_abandoned(&fixture.host).unwrap();
    assert_eq!((fixture.workspaces(), live.path.metadata().unwrap().mode() & 0o777), (1, 0o700));
}
