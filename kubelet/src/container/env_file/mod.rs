//! `fileKeyRef`: a variable from a file of `NAME='value'` lines that an earlier container wrote (KEP-3721).

mod syntax;

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsRawFd;
use std::path::Path;

use futures_util::future::OptionFuture;
use k8s_openapi::api::core::v1::FileKeySelector;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};

use crate::spec::budget::Budget;
use crate::volumes::{MountedVolumes, operations};

const MAX_BYTES: u64 = 1 << 20;

/// Reads the selected variable; `None` if it is optional and missing or empty. Errors never quote the file, which
/// may hold secrets.
pub(super) async fn value(
    selector: &FileKeySelector,
    volumes: &MountedVolumes,
    reads: &Budget,
) -> Result<Option<String>, String> {
    let FileKeySelector { key, optional, path, volume_name } = selector;
    let text = volumes.get(volume_name).map(|volume| {
        let (root, path) = (volume.path.clone(), path.clone());
        operations::quick(&volume.path, move || read(&root, &path))
    });
    let found = match OptionFuture::from(text).await {
        Some(Ok(text)) => {
            reads.spend(text.len())?;
            syntax::lookup(&text, key).map(|value| value.map(str::to_owned))
        }
        Some(Err(error)) if error.kind() != io::ErrorKind::NotFound => Err(error.to_string()),
        _ if *optional == Some(true) => Ok(None),
        _ => Err("no such file".to_owned()),
    };
    let file = format!("file {path:?} of volume {volume_name:?}");
    let found = found.map_err(|why| format!("couldn't parse env {file}: {why}"))?;
    match found.filter(|value| !value.is_empty()) {
        None if *optional != Some(true) => {
            Err(format!("environment variable key {key:?} not found in {file}"))
        }
        found => Ok(found),
    }
}

/// The pod controls the volume, so symlinks resolve inside it, and a FIFO or device is never opened.
fn read(volume: &Path, path: &str) -> io::Result<String> {
    let how = OpenHow::new().flags(OFlag::O_PATH | OFlag::O_CLOEXEC).resolve(ResolveFlag::RESOLVE_IN_ROOT);
    let handle = File::from(openat2(File::open(volume)?, path, how)?);
    let metadata = handle.metadata()?;
    if !metadata.is_file() || metadata.len() > MAX_BYTES {
        return Err(io::Error::other(format!("not a regular file of at most {MAX_BYTES} bytes")));
    }
    let mut bytes = Vec::new();
    File::open(format!("/proc/self/fd/{}", handle.as_raw_fd()))?.take(MAX_BYTES).read_to_end(&mut bytes)?;
    Ok(input::decode(&bytes)?.replace("\r\n", "\n"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn only_small_regular_files_inside_the_volume_are_read() {
        let directory = tempfile::tempdir().unwrap();
        let (volume, outside) = (directory.path().join("volume"), directory.path().join("outside"));
        std::fs::create_dir(&volume).unwrap();
        std::fs::write(&outside, "outside").unwrap();
        std::fs::write(volume.join("file"), "inside").unwrap();
        symlink("file", volume.join("link")).unwrap();
        symlink(&outside, volume.join("absolute")).unwrap();
        symlink("../outside", volume.join("relative")).unwrap();
        nix::unistd::mkfifo(&volume.join("fifo"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        File::create(volume.join("large")).unwrap().set_len(MAX_BYTES + 1).unwrap();
        assert_eq!(read(&volume, "link").unwrap(), "inside");
        for name in ["absolute", "relative", "fifo", "large"] {
            assert!(read(&volume, name).is_err(), "{name}");
        }
    }
}
