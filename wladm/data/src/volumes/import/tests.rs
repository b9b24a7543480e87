//! Both ends of an import, over a pair of sockets.

use std::fs;
use std::io::{self, BufReader, Cursor, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::process::Command;
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::Result;
use tempfile::{TempDir, tempdir};
use wladm_host::config::Component;
use wladm_host::node::host::Host;

use super::*;
use crate::volumes::transfer::wire::{ChunkWriter, read_line, write_line};
use crate::volumes::transfer::{Connection, Request, response};

const TIMEOUT: Duration = Duration::from_mins(3);

struct Node {
    host: Host,
    volume: Volume,
    size: Option<u64>,
    _root: TempDir,
}

impl Node {
    fn new() -> Self {
        let root = tempdir().unwrap();
        let mut host = Host::example(root.path());
        host.cluster.config.extra_flags.insert(Component::Kubelet, vec!["--eviction-hard=".to_owned()]);
        fs::create_dir_all(host.path("/var/lib/kubelet/pods")).unwrap();
        Self { volume: Volume::example(&host.volume_directory()), host, size: None, _root: root }
    }

    fn request(&self, existing: Existing) -> ImportRequest {
        let demand = Demand { size: self.size, ..Demand::default() };
        ImportRequest { volume: self.volume.clone(), existing, demand, strip_components: 0 }
    }

    /// Starts an agent, and returns the control plane's socket.
    fn agent(&self) -> (UnixStream, JoinHandle<Result<()>>) {
        let (near, far) = UnixStream::pair().unwrap();
        let host = self.host.clone();
        let agent = std::thread::spawn(move || {
            let mut connection: Connection = BufReader::new(Box::new(far));
            let Request::ExactImport(request) = read_line(&mut connection)? else { panic!("no import") };
            serve(&mut connection, &host, &request)
        });
        (near, agent)
    }

    async fn import(&self, source: Source, existing: Existing) -> Result<(Report, Option<PathBuf>), String> {
        let (socket, _) = self.agent();
        let imported = async {
            let mut upload = Upload::offer(asynchronous(socket), self.request(existing), TIMEOUT).await?;
            let report = upload.send(source, drop).await?;
            anyhow::Ok((report, upload.commit().await?))
        };
        imported.await.map_err(|error| format!("{error:#}"))
    }

    /// The names beside the volume, with its own.
    fn entries(&self) -> Vec<String> {
        let entries = fs::read_dir(self.host.volume_directory()).unwrap();
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        names.filter(|name| name != ".records").collect()
    }
}

fn asynchronous(socket: UnixStream) -> tokio::net::UnixStream {
    socket.set_nonblocking(true).unwrap();
    tokio::net::UnixStream::from_std(socket).unwrap()
}

/// What the script prints in an empty directory.
fn packed(script: &str) -> Vec<u8> {
    let directory = tempdir().unwrap();
    Command::new("sh").args(["-ec", script]).current_dir(&directory).output().unwrap().stdout
}

fn tar(script: &str) -> Source {
    Source::Tar(Box::new(Cursor::new(packed(script))))
}

fn directory(path: &Path) -> Source {
    Source::open(path, &mut drop).unwrap()
}

#[tokio::test]
async fn data_is_replaced_only_on_request_and_not_under_a_pod() {
    let node = Node::new();
    let wrong = "mkdir -p srv/db; echo old > srv/db/f; tar -c .";
    let (report, replaced) = node.import(tar(wrong), Existing::Nothing).await.unwrap();
    let lone = LoneDirectory { path: "srv/db".to_owned(), strip_components: 3 };
    assert_eq!(report.listing.summary(), "srv/");
    assert_eq!((report.listing.lone_directory, replaced), (Some(lone), None));

    let right = || tar("touch $(seq 10 21); tar -c .");
    assert!(node.import(right(), Existing::Nothing).await.unwrap_err().contains("has data"));
    assert!(node.import(right(), Existing::EmptyDirectory).await.unwrap_err().contains("has written to it"));

    let claims = node.host.path("/var/lib/kubelet/pods/u/claims");
    fs::create_dir_all(&claims).unwrap();
    std::os::unix::fs::symlink(node.volume.path(), claims.join("pvc-1")).unwrap();
    assert!(node.import(right(), Existing::Data).await.unwrap_err().contains("UID u uses it"));
    process::remove_tree(&claims).unwrap();
    assert!(
        node.import(tar("tar -c . | head -c 512"), Existing::Data).await.unwrap_err().contains("cut short")
    );
    assert_eq!(node.entries(), ["pvc-1"]);

    let (report, replaced) = node.import(right(), Existing::Data).await.unwrap();
    assert_eq!(report.listing.summary(), "10, 11, 12, 13, 14, 15, 16, 17, 18, 19 and 2 more");
    assert_eq!(report.listing.lone_directory, None);
    assert_eq!(fs::read_to_string(replaced.unwrap().join("pvc-1/srv/db/f")).unwrap(), "old\n");
    assert!(node.volume.path().join("21").exists() && !node.volume.path().join("srv").exists());
}

#[tokio::test]
async fn a_directory_that_changes_during_its_import_is_rejected() {
    let node = Node::new();
    let source = tempdir().unwrap();
    let _socket = UnixListener::bind(source.path().join("socket")).unwrap();
    fs::write(source.path().join("db"), "old").unwrap();

    let opened = directory(source.path());
    fs::write(source.path().join("db"), "new").unwrap();
    assert!(node.import(opened, Existing::Nothing).await.unwrap_err().contains("differs from its source"));
    assert!(!node.volume.path().exists());

    let (report, _) = node.import(directory(source.path()), Existing::Nothing).await.unwrap();
    assert_eq!(report.warnings, [r#"skipped a socket, at "socket""#]);
    assert_eq!(fs::read_to_string(node.volume.path().join("db")).unwrap(), "new");
}

#[tokio::test]
async fn a_rejection_waits_neither_for_a_stalled_source_nor_for_an_endless_one() {
    let mut node = Node::new();
    node.size = Some(16 << 20);
    let (stalled, _writer) = io::pipe().unwrap();
    let absolute = Cursor::new(packed("tar -Pc /etc/passwd")).chain(stalled);
    let large = Cursor::new(packed("truncate -s 1G f; tar -c f | head -c 512")).chain(io::repeat(0));

    let error = node.import(Source::Tar(Box::new(absolute)), Existing::Nothing).await.unwrap_err();
    assert!(error.contains("absolute"), "{error}");
    let error = node.import(Source::Tar(Box::new(large)), Existing::Nothing).await.unwrap_err();
    assert!(error.contains("a volume of 16 MiB holds at most"), "{error}");

    for (signal, cause) in [("available", "not enough disk space"), ("inodesFree", "not enough inodes")] {
        let flags = vec![format!("--eviction-hard=nodefs.{signal}<99%")];
        node.host.cluster.config.extra_flags.insert(Component::Kubelet, flags);
        let has_inodes = nix::sys::statvfs::statvfs(&node.host.volume_directory()).unwrap().files() > 0;

        let result = node.import(tar("tar -cz ."), Existing::Nothing).await;
        assert!(!has_inodes || result.unwrap_err().contains(cause), "{signal}");
    }
}

#[test]
fn an_interrupted_import_leaves_nothing_even_if_all_was_sent() {
    let node = Node::new();
    let (socket, agent) = node.agent();
    let mut connection: Connection = BufReader::new(Box::new(socket));
    write_line(connection.get_mut(), &Request::ExactImport(node.request(Existing::Nothing))).unwrap();

    let mut chunks = ChunkWriter(connection.get_mut());
    chunks.write_all(&packed("touch f; tar -c .")).and_then(|()| chunks.finish()).unwrap();
    while !matches!(response(&mut connection).unwrap(), Status::Verified(_)) {}
    drop(connection);

    agent.join().unwrap().unwrap_err();
    assert_eq!(node.entries(), [""; 0]);
}

#[tokio::test]
async fn another_release_is_told_apart() {
    let node = Node::new();
    let (near, far) = UnixStream::pair().unwrap();
    std::thread::spawn(move || read_line::<serde_json::Value>(&mut BufReader::new(far)));
    let offered = Upload::offer(asynchronous(near), node.request(Existing::Nothing), TIMEOUT).await;
    assert!(offered.err().unwrap().to_string().contains("finish the upgrade"));

    let mut later = serde_json::json!(node.request(Existing::Nothing));
    later["exclude"] = "*.tmp".into();
    assert!(serde_json::from_value::<ImportRequest>(later).is_err());
}

#[test]
fn a_node_cannot_hold_a_small_import_by_reporting_much_work() {
    let time = |bytes, files| upload::finishing_time(1 << 20, Stats { bytes, files, ..Stats::default() });

    assert_eq!(time(20 << 20, 100), Duration::from_secs(10 + 1));
    assert!(time(u64::MAX, u64::MAX) < Duration::from_mins(5));
}
