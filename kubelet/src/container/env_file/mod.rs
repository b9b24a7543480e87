//! `fileKeyRef`: a variable from a file of `NAME='value'` lines that an earlier container wrote (KEP-3721).

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsRawFd;
use std::path::Path;

use k8s_openapi::api::core::v1::FileKeySelector;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};

use crate::spec::budget::Budget;
use crate::volumes::MountedVolumes;

const MAX_BYTES: u64 = 1 << 20;
const BLANKS: [char; 2] = [' ', '\t'];

/// Reads the selected variable; `None` if it is optional and missing or empty. Errors never quote the file, which
/// may hold secrets.
pub(super) fn value(
    selector: &FileKeySelector,
    volumes: &MountedVolumes,
    reads: &Budget,
) -> Result<Option<String>, String> {
    let FileKeySelector { key, optional, path, volume_name } = selector;
    let found = match volumes.get(volume_name).map(|volume| read(&volume.path, path)) {
        Some(Ok(text)) => {
            reads.spend(text.len())?;
            lookup(&text, key).map(|value| value.map(str::to_owned))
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
    let mut text = String::new();
    File::open(format!("/proc/self/fd/{}", handle.as_raw_fd()))?.take(MAX_BYTES).read_to_string(&mut text)?;
    Ok(text.replace("\r\n", "\n"))
}

/// The first value of the key. A value is literal and may span lines.
fn lookup<'a>(text: &'a str, key: &str) -> Result<Option<&'a str>, String> {
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        if rest.starts_with('#') {
            rest = first_line(rest).1.trim_start();
            continue;
        }
        let Some((name, value, after)) = assignment(rest) else {
            let line = text[..text.len() - rest.len()].matches('\n').count() + 1;
            return Err(format!("line {line} is not NAME='value'"));
        };
        if name == key {
            return Ok(Some(value));
        }
        rest = after.trim_start();
    }
    Ok(None)
}

/// Parses the first assignment into its name, its value and the remaining text.
fn assignment(text: &str) -> Option<(&str, &str, &str)> {
    let (name, rest) = text.split_once('=')?;
    if name.is_empty() || name.contains('\n') || name.ends_with(BLANKS) {
        return None;
    }
    if rest.starts_with(BLANKS) {
        // A shell assigns the empty string here.
        return Some((name, "", first_line(rest).1));
    }
    let (value, rest) = rest.strip_prefix('\'')?.split_once('\'')?;
    let (trailer, rest) = first_line(rest.trim_start_matches(BLANKS));
    (trailer.is_empty() || trailer.starts_with('#')).then_some((name, value, rest))
}

fn first_line(text: &str) -> (&str, &str) {
    text.split_once('\n').unwrap_or((text, ""))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn values_are_single_quoted_and_literal() {
        let text = "# it's a comment\n\n  A='$x=\"y\"' # note\nB='one\nC=two'\nD= 'x'\nA='again'";
        let found = ["A", "B", "C", "D"].map(|key| lookup(text, key).unwrap());
        assert_eq!(found, [Some("$x=\"y\""), Some("one\nC=two"), None, Some("")]);
        for wrong in ["B=x", "B=\"x\"", "B ='x'", "='x'", "B='x", "B='x'y", "B\nC='x'"] {
            assert_eq!(lookup(&format!("A='a'\n{wrong}"), "B").unwrap_err(), "line 2 is not NAME='value'");
        }
    }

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
