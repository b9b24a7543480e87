//! Reads, fills and verifies a directory or a device, through a shell in a pod or on this host. Everything here blocks.

use std::ffi::OsString;
use std::io::{self, BufReader, BufWriter, Read, Seek, Write};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, bail, ensure};

use super::checksums::{self, Checksum, Format, Totals};
use super::pod;

// In these scripts, `$1` is the place and `$2` is the marker's name or a number of bytes.
const PACK: &str = r#"exec tar --numeric-owner --xattrs --sparse --sort=name -C "$1" -cf - ."#;
const INSPECT: &str = r#"mkdir -p "$1" && cd "$1" &&
    if [ -e "$2" ]; then echo partial; else find . -mindepth 1 ! -path ./lost+found -printf data -quit; fi"#;
const CLEAR: &str = r#"cd "$1" && find . -xdev -mindepth 1 ! -path ./lost+found ! -path "./$2" -delete"#;
/// Without `--xattrs-include`, tar would drop ACLs and capabilities.
const UNPACK: &str = r#"cd "$1" && touch "$2" && sync "$2" . &&
    tar --numeric-owner --xattrs '--xattrs-include=*' --xattrs-exclude=security.selinux -xpf - && sync -f ."#;
const COMMIT: &str = r#"cd "$1" && rm "$2" && sync ."#;
const PACK_DEVICE: &str = r#"exec cat "$1""#;
const UNPACK_DEVICE: &str = r#"cat >"$1" && sync "$1""#;
const READ_DEVICE: &str = r#"exec head -c "$2" "$1""#;

/// A device is empty if so many of its first bytes are zero. Filesystems and partition tables have their signatures there.
const SIGNATURE_BYTES: u32 = 1 << 20;

/// What an export's shell prints last. `kubectl exec` can lose the end of its output, and still succeed.
const END: &str = "end of the export";

pub(super) struct Place {
    /// The command line of `kubectl exec`, or nothing for this host.
    exec: Vec<OsString>,
    path: PathBuf,
    format: Format,
}

pub(super) enum Outcome {
    Written(Totals),
    /// The place had the same data, and was only read.
    Present(Totals),
}

impl Place {
    pub(super) fn in_pod(exec: &Command, format: Format) -> Self {
        let exec = [exec.get_program()].into_iter().chain(exec.get_args()).map(OsString::from).collect();
        Self { exec, path: pod::PATH.into(), format }
    }

    pub(super) fn on_host(path: PathBuf) -> Self {
        Self { exec: Vec::new(), path, format: Format::Tar }
    }

    /// Writes the data, and fails unless that was all of it.
    pub(super) fn export(&self, output: &mut dyn Write) -> Result<()> {
        let script = if self.format == Format::Tar { PACK } else { PACK_DEVICE };
        let mut child =
            self.spawn(&format!(r#"({script}) && printf %s "$2""#), END, false, Stdio::piped())?;
        let mut input = child.stdout.take().context("the shell has no output")?;

        let copied = copy_until_end(&mut input, output);
        drop(input);
        succeed(child, "reading the volume").and(copied)
    }

    /// Fills the place if it is empty, and compares it with the input in any case. No earlier data is changed.
    pub(super) fn import(&self, input: &mut dyn Read) -> Result<Outcome> {
        let has_data = self.prepare()?;

        let mut sums = BufWriter::new(tempfile::tempfile()?);
        let mut record = |_: &str, checksum: Checksum| -> Result<()> { Ok(sums.write_all(&checksum)?) };
        let totals = match has_data {
            true => checksums::read(self.format, input, &mut record)?,
            false => self.fill(input, &mut record)?,
        };
        let mut sums = sums.into_inner()?;
        sums.rewind()?;

        let verified = self.verify(totals, &mut BufReader::new(sums));
        if has_data {
            let remedy = if self.exec.is_empty() { "empty the directory" } else { "delete the new claim" };
            verified
                .with_context(|| format!("it has other data, which stays. To copy again, {remedy} first"))?;
            return Ok(Outcome::Present(totals));
        }
        verified.context("the copy is not exact")?;
        if self.format == Format::Tar {
            self.run(COMMIT, checksums::MARKER)?;
        }
        Ok(Outcome::Written(totals))
    }

    /// Removes what an unfinished import has written, and returns whether the place has other data.
    fn prepare(&self) -> Result<bool> {
        if self.format == Format::Device {
            return Ok(self.run(READ_DEVICE, &SIGNATURE_BYTES.to_string())?.iter().any(|byte| *byte != 0));
        }

        match self.run(INSPECT, checksums::MARKER)?.trim_ascii() {
            b"" => Ok(false),
            // A host's directory may have mounts below it.
            b"partial" if self.exec.is_empty() => {
                bail!("an earlier import has not finished. Empty the directory first")
            }
            b"partial" => self.run(CLEAR, checksums::MARKER).map(|_| false),
            _ => Ok(true),
        }
    }

    fn fill(
        &self,
        input: &mut dyn Read,
        record: &mut dyn FnMut(&str, Checksum) -> Result<()>,
    ) -> Result<Totals> {
        let script = if self.format == Format::Tar { UNPACK } else { UNPACK_DEVICE };
        let mut child = self.spawn(script, checksums::MARKER, true, Stdio::null())?;
        let output = child.stdin.take().context("the shell has no input")?;

        let totals = checksums::read(
            self.format,
            &mut BufReader::with_capacity(1 << 16, Tee { input, output }),
            record,
        );
        // Either failure may cause the other, and tar has printed its own.
        let written = succeed(child, "writing the volume");
        let totals = totals?;
        written.map(|()| totals)
    }

    fn verify(&self, totals: Totals, sums: &mut dyn Read) -> Result<()> {
        let script = if self.format == Format::Tar { PACK } else { READ_DEVICE };
        let mut child = self.spawn(script, &totals.bytes.to_string(), false, Stdio::piped())?;
        let mut output = BufReader::new(child.stdout.take().context("the shell has no output")?);

        let mut compare = |name: &str, checksum: Checksum| -> Result<()> {
            let mut expected = Checksum::default();
            ensure!(
                sums.read_exact(&mut expected).is_ok() && expected == checksum,
                "the first difference is at {name}"
            );
            Ok(())
        };
        let found =
            checksums::read(self.format, &mut output, &mut compare).inspect_err(|_| drop(child.kill()));
        let read = succeed(child, "reading the copy");

        ensure!(found? == totals, "its last entries are missing");
        read
    }

    /// Runs a script, and returns its output.
    fn run(&self, script: &str, argument: &str) -> Result<Vec<u8>> {
        let output = self.spawn(script, argument, false, Stdio::piped())?.wait_with_output()?;
        ensure!(output.status.success(), "cannot access the volume ({})", output.status);
        Ok(output.stdout)
    }

    fn spawn(&self, script: &str, argument: &str, has_input: bool, output: Stdio) -> Result<Child> {
        let mut words = self.exec.clone();
        if !words.is_empty() {
            words.extend(has_input.then(|| OsString::from("--stdin")));
            words.push("--".into());
        }
        words.extend(["sh", "-c", script, "sh"].map(OsString::from));

        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).arg(&self.path).arg(argument);
        command.stdin(if has_input { Stdio::piped() } else { Stdio::null() }).stdout(output);
        command.spawn().with_context(|| format!("cannot run {}", words[0].display()))
    }
}

/// Passes on what is read from it.
struct Tee<'a, W> {
    input: &'a mut dyn Read,
    output: W,
}

impl<W: Write> Read for Tee<'_, W> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.input.read(buffer)?;
        let written = self.output.write_all(&buffer[..length]);
        written
            .map(|()| length)
            .map_err(|error| io::Error::other(format!("the volume takes no more data: {error}")))
    }
}

/// Copies all that precedes [`END`], which must be the input's last bytes.
fn copy_until_end(input: &mut dyn Read, output: &mut dyn Write) -> Result<()> {
    const CHUNK_BYTES: u64 = 1 << 20;

    let mut held = Vec::new();
    while (&mut *input).take(CHUNK_BYTES).read_to_end(&mut held)? > 0 {
        let ready = held.len().saturating_sub(END.len());
        output.write_all(&held[..ready])?;
        held.drain(..ready);
    }

    ensure!(held == END.as_bytes(), "the connection to the pod has ended early");
    Ok(output.flush()?)
}

fn succeed(mut child: Child, what: &str) -> Result<()> {
    let status = child.wait()?;
    ensure!(status.success(), "{what} failed ({status})");
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::os::unix::fs::{FileExt, PermissionsExt, symlink};
    use std::path::Path;

    use rustix::fs::{XattrFlags, getxattr, setxattr};

    use super::*;

    fn pack(directory: &Path) -> Vec<u8> {
        let mut archive = Vec::new();
        Place::on_host(directory.to_owned()).export(&mut archive).unwrap();
        archive
    }

    fn import(directory: &Path, mut archive: &[u8]) -> Result<Outcome> {
        Place::on_host(directory.to_owned()).import(&mut archive)
    }

    /// An ACL in the kernel's format, which lets the user 0 read.
    fn acl() -> Vec<u8> {
        let entries: [(u16, u16, u32); 5] = [(1, 7, !0), (2, 4, 0), (4, 0, !0), (16, 4, !0), (32, 0, !0)];
        let encode = |(tag, mode, id): (u16, u16, u32)| {
            [&tag.to_le_bytes()[..], &mode.to_le_bytes(), &id.to_le_bytes()].concat()
        };
        [2_u32.to_le_bytes().to_vec(), entries.map(encode).concat()].concat()
    }

    fn tree() -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        fs::create_dir(path("shared")).unwrap();
        fs::write(path("shared/private"), "text").unwrap();
        fs::write(path(&"long".repeat(50)), "").unwrap();
        fs::hard_link(path("shared/private"), path("twin")).unwrap();
        symlink("shared", path("link")).unwrap();
        File::create(path("sparse")).unwrap().write_all_at(b"end", 1 << 30).unwrap();

        setxattr(path("shared/private"), "user.sum", b"a\nb", XattrFlags::empty()).unwrap();
        setxattr(path("sparse"), "system.posix_acl_access", &acl(), XattrFlags::empty()).unwrap();
        fs::write(path("shared/plain"), "text").unwrap();
        for directory in ["shared", "."] {
            setxattr(path(directory), "system.posix_acl_default", &acl(), XattrFlags::empty()).unwrap();
        }
        root
    }

    #[test]
    fn a_copy_keeps_attributes_and_gains_no_acl_and_a_second_one_changes_nothing() {
        let source = tree();
        let target = tempfile::tempdir().unwrap();
        let archive = pack(source.path());
        let attribute = |name: &str, key: &str| {
            let mut value = [0; 64];
            getxattr(target.path().join(name), key, &mut value[..])
                .ok()
                .map(|length| value[..length].to_vec())
        };

        assert!(
            matches!(import(target.path(), &archive).unwrap(), Outcome::Written(totals) if totals.entries == 8)
        );
        assert_eq!(attribute("twin", "user.sum").unwrap(), b"a\nb");
        assert_eq!(attribute("sparse", "system.posix_acl_access"), Some(acl()));
        assert_eq!(attribute("shared/plain", "system.posix_acl_access"), None);
        assert!(!target.path().join(checksums::MARKER).exists());
        assert!(matches!(import(target.path(), &archive).unwrap(), Outcome::Present(_)));
    }

    #[test]
    fn each_kind_of_difference_is_found_and_the_data_stays() {
        let changes: [fn(&Path); 4] = [
            |file| fs::set_permissions(file, fs::Permissions::from_mode(0o666)).unwrap(),
            |file| setxattr(file, "user.more", b"1", XattrFlags::empty()).unwrap(),
            |file| File::open(file).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap(),
            |file| {
                let file = File::options().write(true).open(file).unwrap();
                let time = file.metadata().unwrap().modified().unwrap();
                file.write_all_at(b"1", 1 << 20).unwrap();
                file.set_modified(time).unwrap();
            },
        ];

        for change in changes {
            let tree = tree();
            let archive = pack(tree.path());
            change(&tree.path().join("sparse"));

            let error = format!("{:#}", import(tree.path(), &archive).err().unwrap());
            assert!(error.contains("other data") && error.ends_with("at ./sparse"), "{error}");
        }
    }

    #[test]
    fn a_device_is_written_only_if_it_is_known_to_be_empty() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("device");
        let device = Place { exec: Vec::new(), path: path.clone(), format: Format::Device };
        let import = |mut data: &[u8]| device.import(&mut data);

        assert!(import(b"first").is_err() && !path.exists());
        fs::write(&path, [0; 64]).unwrap();
        assert!(matches!(import(b"first").unwrap(), Outcome::Written(_)));
        assert!(matches!(import(b"first").unwrap(), Outcome::Present(_)));
        assert!(import(b"other").is_err());
        assert_eq!(fs::read(&path).unwrap(), b"first");
    }

    #[test]
    fn an_export_fails_if_kubectl_loses_its_end_and_succeeds() {
        let device = tempfile::NamedTempFile::new().unwrap();
        fs::write(&device, [7; 4096]).unwrap();
        let export = |filter: &str| {
            let exec = ["sh", "-c", &format!(r#""$@" | {filter}"#)].map(OsString::from).to_vec();
            let mut data = Vec::new();
            Place { exec, path: device.path().to_owned(), format: Format::Device }
                .export(&mut data)
                .map(|()| data)
        };

        assert_eq!(export("cat").unwrap(), [7; 4096]);
        assert!(export("head -c 2048").unwrap_err().to_string().contains("ended early"));
    }

    #[test]
    fn a_cut_stream_is_never_taken_for_the_data() {
        let archive = pack(tree().path());
        let target = tempfile::tempdir().unwrap();

        let error = import(target.path(), &archive[..4096]).err().unwrap();
        assert!(format!("{error:#}").contains("cut short"), "{error:#}");
        assert!(import(target.path(), &archive).err().unwrap().to_string().contains("has not finished"));
    }
}
