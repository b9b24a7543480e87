//! Sized volumes on real loop devices, on a tmpfs of 128Mi as the node's disk.

use nix::mount::{MsFlags, mount};

use super::*;

const MI: u64 = 1 << 20;

struct Node {
    root: tempfile::TempDir,
    volumes: SizedVolumes,
}

impl Node {
    /// A node that evicts below 32Mi, and the path of a volume.
    fn new() -> (Self, PathBuf) {
        let root = tempfile::tempdir().unwrap();
        mount(Some("disk"), root.path(), Some("tmpfs"), MsFlags::empty(), Some("size=128m")).unwrap();
        fs::create_dir(root.path().join("pods")).unwrap();
        let space = Space::new(Box::new(|capacity| Some(capacity / 4)));
        let volumes = SizedVolumes::new(Arc::new(VolumeUsers::new(root.path())), space);
        let path = root.path().join("v");
        (Self { root, volumes }, path)
    }

    fn files(&self) -> Vec<String> {
        let mut names = Vec::from_iter(entries(self.root.path()).map(|(name, _)| name));
        names.retain(|name| !name.starts_with(LOCK_PREFIX));
        names.sort();
        names
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        _ = unmount::remove(self.root.path());
    }
}

fn write(path: &Path, mebibytes: usize) -> Result<(), ErrorKind> {
    fs::write(path, vec![1; mebibytes << 20])
        .and_then(|()| File::open(path)?.sync_all())
        .map_err(|error| error.kind())
}

#[track_caller]
fn assert_fails(result: io::Result<()>, text: &str) {
    let message = error_chain(&result.unwrap_err());
    assert!(message.contains(text), "{message}");
}

#[test]
fn a_volume_has_its_size_whatever_others_write() {
    let (node, path) = Node::new();
    let other = path.with_file_name("other");
    [&path, &other].iter().for_each(|path| node.volumes.lock(path).unwrap().create(16 * MI).unwrap());
    assert!(is_empty(&path).unwrap() && path.metadata().unwrap().mode() & 0o777 == 0o777);
    assert_eq!(write(&other.join("data"), 16), Err(ErrorKind::StorageFull));
    assert_eq!(write(&path.with_file_name("log"), 100), Err(ErrorKind::StorageFull));
    assert_eq!(write(&path.join("data"), 9), Ok(()));
}

#[test]
fn a_volume_without_free_blocks_or_inodes_grows_and_never_shrinks() {
    let (node, path) = Node::new();
    let volume = node.volumes.lock(&path).unwrap();
    volume.create(16 * MI).unwrap();
    fs::write(path.join("kept"), "kept").unwrap();
    fs::write(path.join("data"), "").unwrap();
    assert!((0..10_000).any(|name| File::create(path.join(name.to_string())).is_err()));
    assert_eq!(write(&path.join("data"), 20), Err(ErrorKind::StorageFull));
    node.volumes.users.add_user("u", "v", &path, false).unwrap();
    if !ext4::can_resize_online().unwrap() {
        assert_fails(volume.grow(50_000_001), "recreate its pods");
        process::remove_tree(&node.root.path().join("pods/u")).unwrap();
    }
    volume.grow(50_000_001).unwrap();
    volume.grow(16 * MI).unwrap();
    assert_eq!(write(&path.join("data"), 35), Ok(()));
    assert_eq!(fs::read_to_string(path.join("kept")).unwrap(), "kept");
    assert_eq!(node.files(), ["pods", "v", "v.img"]);
}

#[test]
fn a_reservation_that_would_cause_evictions_fails_and_leaves_nothing() {
    let (node, path) = Node::new();
    let volume = node.volumes.lock(&path).unwrap();
    assert_fails(volume.create(100 * MI), "to avoid evictions");
    assert_eq!(node.files(), ["pods"]);
    volume.create(16 * MI).unwrap();
    assert_fails(volume.grow(u64::MAX), "not enough disk space");
    volume.prepare(100 * MI).unwrap();
    assert_eq!(volume.image.metadata().unwrap().len(), 16 * MI);
}

#[test]
fn an_unmounted_volume_returns_with_its_data_or_not_at_all() {
    let (node, path) = Node::new();
    let (volume, away) = (node.volumes.lock(&path).unwrap(), path.with_file_name("away"));
    volume.create(16 * MI).unwrap();
    fs::write(path.join("kept"), "kept").unwrap();
    ext4::unmount(&path).unwrap();

    fs::rename(&volume.image, &away).unwrap();
    assert_fails(volume.prepare(16 * MI), "does not exist");
    fs::write(&volume.image, "damaged").unwrap();
    assert_fails(volume.prepare(16 * MI), "e2fsck failed");
    fs::rename(&away, &volume.image).unwrap();
    fs::write(path.join("stray"), "").unwrap();
    assert_fails(volume.prepare(16 * MI), "would hide");
    fs::remove_file(path.join("stray")).unwrap();

    volume.create(16 * MI).unwrap();
    assert_eq!(fs::read_to_string(path.join("kept")).unwrap(), "kept");
}

#[test]
fn a_restored_directory_is_imported_only_if_it_fits() {
    for is_interrupted in [false, true] {
        let (node, path) = Node::new();
        let volume = node.volumes.lock(&path).unwrap();
        DirBuilder::new().mode(0o700).create(&path).unwrap();
        std::os::unix::fs::chown(&path, Some(7), None).unwrap();
        write(&path.join("data"), 17).unwrap();
        assert_fails(volume.prepare(16 * MI), "cannot copy");
        assert_eq!(node.files(), ["pods", "v"]);
        if is_interrupted {
            volume.build(32 * MI, Some(&path)).unwrap();
            fs::rename(&path, volume.imported()).unwrap();
            assert!(names(node.root.path()).any(|name| name == "v"));
            volume.mount().unwrap();
            assert!(unmount::is_mounted(&path).unwrap());
        }
        volume.prepare(32 * MI).unwrap();
        let root = path.metadata().unwrap();
        assert_eq!((root.uid(), root.mode() & 0o777), (7, 0o700));
        assert!(fs::read(path.join("data")).unwrap() == vec![1; 17 << 20]);
        assert_eq!(node.files(), ["pods", "v", "v.img"]);
    }
}

#[test]
fn an_import_has_space_for_the_data_of_an_expanded_volume() {
    let (_node, path) = Node::new();
    let image = path.with_extension("img");
    fs::create_dir(&path).and_then(|()| File::create(&image)?.set_len(128 * MI)).unwrap();
    // A volume that began with 16Mi holds 119Mi at 128Mi, and one with the default journal 107Mi.
    ext4::format(&image, 119 * MI).and_then(|()| ext4::mount(&image, &path)).unwrap();
    assert!(crate::volumes::stats::filesystem_usage(&path).unwrap().available_bytes >= Some(119 * MI));
}

#[test]
fn the_copy_of_a_full_expanded_volume_is_imported_at_the_same_size() {
    let (node, path) = Node::new();
    let (volume, copy) = (node.volumes.lock(&path).unwrap(), path.with_file_name("copy"));
    volume.create(16 * MI).and_then(|()| volume.grow(24 * MI)).unwrap();
    let space = crate::volumes::stats::filesystem_usage(&path).unwrap().available_bytes.unwrap();
    fs::create_dir(&copy).and_then(|()| fs::write(copy.join("data"), vec![1; space as usize])).unwrap();
    node.volumes.lock(&copy).unwrap().prepare(24 * MI).unwrap();
    assert_eq!(copy.join("data").metadata().unwrap().len(), space);
}

#[test]
fn a_volume_in_use_is_not_deleted() {
    let (node, path) = Node::new();
    let volume = node.volumes.lock(&path).unwrap();
    volume.create(16 * MI).unwrap();
    fs::write(path.join("data"), "").unwrap();
    assert_eq!(volume.delete_if_empty().unwrap_err().kind(), ErrorKind::DirectoryNotEmpty);
    node.volumes.users.add_user("u", "v", &path, false).unwrap();
    assert_fails(volume.delete(), "in use");
    process::remove_tree(&node.root.path().join("pods/u")).unwrap();
    volume.delete().unwrap();
    assert_eq!(node.files(), ["pods", "v"]);
    assert!(!unmount::is_mounted(&path).unwrap());
}

#[test]
fn an_import_waits_for_a_bind_mount_but_not_for_a_waiting_pod() {
    let (node, path) = Node::new();
    let (volume, target) = (node.volumes.lock(&path).unwrap(), path.with_file_name("container"));
    node.volumes.users.add_user("u", "v", &path, false).unwrap();
    fs::create_dir(&path).and_then(|()| fs::create_dir(&target)).unwrap();
    mount(Some(&path), &target, None::<&str>, MsFlags::MS_BIND, None::<&str>).unwrap();
    assert_fails(volume.prepare(16 * MI), "in use");
    ext4::unmount(&target).unwrap();
    volume.prepare(16 * MI).unwrap();
    assert!(unmount::is_mounted(&path).unwrap());
}

#[test]
fn an_import_reserves_the_size_once_the_directory_is_gone() {
    let (node, path) = Node::new();
    let volume = node.volumes.lock(&path).unwrap();
    fs::create_dir(&path).unwrap();
    write(&path.join("data"), 20).unwrap();
    volume.prepare(80 * MI).unwrap();
    assert!(volume.image.metadata().unwrap().blocks() * 512 >= 80 * MI);
}

#[test]
fn an_import_locks_out_a_restore_and_keeps_a_directory_that_it_did_not_copy() {
    let (node, path) = Node::new();
    let volume = node.volumes.lock(&path).unwrap();
    assert!(File::open(path.with_file_name(".lock-v")).unwrap().try_lock().is_err());
    fs::create_dir(&path).unwrap();
    let source = File::open(&path).unwrap();
    fs::write(volume.staging().0, "").unwrap();
    fs::remove_dir(&path).and_then(|()| fs::create_dir(&path)).unwrap();
    assert_fails(volume.commit_import(&source), "replaced");
    assert_eq!(node.files(), ["pods", "v"]);
}

#[test]
fn an_import_without_an_image_is_moved_aside() {
    let (node, path) = Node::new();
    let volume = node.volumes.lock(&path).unwrap();
    fs::create_dir_all(volume.imported().join("kept")).unwrap();
    volume.mount().unwrap();
    let aside = node.files().into_iter().find(|name| name.starts_with("replaced-")).unwrap();
    assert!(path.with_file_name(aside).join("kept").exists());
}
