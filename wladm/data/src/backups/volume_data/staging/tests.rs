//! Staging on real filesystems, with the agent's end on a thread.

use std::fs;
use std::io::BufReader;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;

use wladm_host::config::Component;

use super::*;
use crate::backups::volume_data::testing::{Disk, shell};

/// Changes the tree in every way that an update must notice. The mapping's page is dirty before the first pass, and is
/// written again after it, when a line has come in.
const WRITER: &str = r#"
import mmap, os, sys
mapped = mmap.mmap(os.open("mapped", os.O_RDWR), 0)
mapped[:3] = b"one"
print(flush=True)
sys.stdin.readline()
mapped[:3] = b"two"
"#;
const BEFORE: &str = "mkdir d gone; echo old | tee mapped same-time linked split d/renamed gone/f >/dev/null
    ln linked linked2; ln split split2; ln -s /etc link; mkfifo fifo; chown 12:34 . linked; chmod 6751 linked
    for name in unchanged shrunk grown punched; do head -c 600000 /dev/urandom >$name; done
    truncate -s 9M sparse; touch -d @5 same-time";
const AFTER: &str =
    "echo new 1<>same-time; touch -d @5 same-time; mv d e; rm -r gone split2; cp -p split split2
    truncate -s 5000 shrunk; echo more >>grown; fallocate -p -o 65536 -l 262144 punched; echo new >added
    echo data | dd of=sparse bs=1M seek=4 conv=notrunc 2>/dev/null; chmod 600 linked";
const DESCRIBE: &str = r"find -printf '%p %y %m %U:%G %T@ %l\n' | sort; find -type f | sort | xargs cksum
    stat -c %i linked linked2 split split2 | uniq | wc -l; du --block-size 200K sparse punched";

#[test]
fn an_updated_copy_is_exact_after_changes_that_neither_size_nor_mtime_shows() {
    for filesystem in ["ext4", "xfs", "tmpfs"] {
        let disk = Disk::new(filesystem);
        let [root, directory, restored] = ["root", "copy", "restored"].map(|name| disk.path().join(name));
        [&root, &directory, &restored].iter().for_each(|path| fs::create_dir(path).unwrap());
        shell(&root, BEFORE);
        let mut writer = std::process::Command::new("python3");
        writer.args(["-c", WRITER]).current_dir(&root);
        let piped = std::process::Stdio::piped;
        let mut writer = writer.stdin(piped()).stdout(piped()).spawn().unwrap();
        io::Read::read_exact(writer.stdout.as_mut().unwrap(), &mut [0]).unwrap();

        // A later `now` makes all files count as settled. Once the clock has ticked, a change gives a new ctime.
        let mut allocated = 0;
        let later = Timestamp::now() + Duration::from_mins(1);
        let mut meter = |bytes| {
            allocated += bytes;
            Ok(())
        };
        tree::stage(&root, &directory, later, &mut meter).unwrap();
        assert_eq!(allocated < 600_000, filesystem == "xfs", "{filesystem}: {allocated}");
        layout::begin_copy(&[]);
        let inode = root.join("unchanged").metadata().unwrap().ino();
        let unchanged = directory.join(shell(&directory, &format!("find -name '*-{inode:x}'")).trim());
        let stamp = || unchanged.metadata().map(|copy| (copy.ctime(), copy.ctime_nsec())).unwrap();
        let before = stamp();

        drop(writer.stdin.take());
        assert!(writer.wait().unwrap().success());
        shell(&root, AFTER);
        let since = layout::begin_copy(&[]);
        let changed = tree::update_stage(&root, &directory, since, &mut |_| Ok(())).unwrap();
        assert_eq!((changed, stamp() == before), (0, filesystem != "tmpfs"), "{filesystem}");

        // The pods have resumed.
        let expected = shell(&root, DESCRIBE);
        shell(&root, "echo late | tee grown unchanged");
        let mut stream = Vec::new();
        tree::pack_stage(&directory, &mut stream).unwrap();
        let found = tree::unpack(&mut &stream[..], &restored).unwrap();
        assert_eq!(shell(&found, DESCRIBE), expected, "{filesystem}");
    }
}

#[test]
fn copies_are_private_stay_above_the_reserve_and_go_with_their_connection_or_after_a_crash() {
    let disk = Disk::new("tmpfs");
    let mut host = Host::example(disk.path());
    host.cluster.config.extra_flags.insert(Component::Kubelet, vec!["--eviction-hard=".to_owned()]);
    let volumes = [Volume::example(&host.volume_directory())];
    let top = host.volume_directory().join(DIRECTORY);
    wladm_host::files::write_public(&volumes[0].path().join("f"), "row").unwrap();
    wladm_host::files::write_public(&top.join("crashed/0/f"), "row").unwrap();

    // Stages the volume, calls `meanwhile`, and returns the tree and the number of changed files.
    let back_up = |since, meanwhile: &str| {
        let (near, far) = UnixStream::pair().unwrap();
        let request = StageRequest { id: 7, volumes: volumes.to_vec() };
        let result = std::thread::scope(|scope| {
            scope.spawn(|| serve(&mut BufReader::new(Box::new(far)), &host, request));
            let timeout = Duration::from_mins(10);
            let mut staging = Staging { id: 7, connection: BufReader::new(Box::new(near)), timeout };
            staging.result(timeout, &|| {})?;
            assert_eq!(shell(&top, "find ! -user $(id -u) -o -perm /77"), "");

            shell(volumes[0].path(), meanwhile);
            let staged = staging.update(1, since, timeout, &|| {})?;
            let mut stream = Vec::new();
            read(&host, 7, 0, &mut stream)?;
            anyhow::Ok((tree::verify(&mut &stream[..])?.bytes, staged.copy(0).1))
        });
        assert_eq!(top.read_dir().unwrap().count(), 0);
        result.map_err(|error| error.to_string())
    };

    assert_eq!(back_up(None, "echo s >>f"), Ok((5, 0)));
    assert_eq!(back_up(Some(Timestamp::UNIX_EPOCH), "true"), Ok((5, 2)));
    for meanwhile in ["head -c 8M /dev/zero >large", "true"] {
        assert!(back_up(None, meanwhile).unwrap_err().contains("a third of what the node's disk has"));
    }

    wladm_host::files::write_public(&top.join("crashed/0/f"), "row").unwrap();
    remove_abandoned(&host);
    assert!(!top.exists());
}
