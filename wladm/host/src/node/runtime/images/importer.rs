//! Imports the archives of Docker, Podman and buildah with `ctr`, under the names that pods look up.

use std::fs::File;
use std::io::{self, Seek};
use std::os::fd::AsFd;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, anyhow, ensure};

use super::{ctr, qualified};
use crate::command;
use crate::image::archive::architecture;
use crate::node::runtime::installed;

/// The binary for each extension of a compressed archive, which not every ctr reads.
const DECOMPRESSORS: [(&str, &str); 3] = [("gz", "gzip"), ("tgz", "gzip"), ("zst", "zstd")];
/// Parts of ctr's errors for an archive that lacks a platform. It has no exit code for that.
const PLATFORM_ERRORS: [&str; 3] = ["content digest", "might be filtered out", "no match for platform"];

/// Calls `import`, which runs `ctr images import` with the given flag, once or twice.
///
/// By default ctr takes every platform that the machine can run, such as 386 on amd64, and requires the content of each.
/// Docker's containerd store lists all platforms of a pulled image but saves one, so its archives need `--platform`.
/// That flag cannot be the default, since it drops images that exist only for 32 bits.
pub fn with_platform_fallback<T>(import: impl Fn(Option<&str>) -> Result<T>) -> Result<T> {
    let platform = format!("linux/{}", architecture());
    let lacks_platform =
        |error: &anyhow::Error| PLATFORM_ERRORS.iter().any(|part| error.to_string().contains(part));

    let result = match import(None) {
        Err(error) if lacks_platform(&error) => import(Some(&format!("--platform={platform}"))),
        result => result,
    };
    match result {
        Err(error) if lacks_platform(&error) => {
            Err(anyhow!("the archive has no complete image for {platform}: {error}"))
        }
        result => result,
    }
}

/// A `ctr` binary, and the containerd and snapshotter that it imports into.
pub(super) struct Importer<'a> {
    binary: &'a str,
    socket: &'a str,
    snapshotter: Option<&'a str>,
    /// The flag that avoids the transfer service of containerd 2, which does not print names in full.
    local: Option<&'a str>,
}

impl<'a> Importer<'a> {
    pub(super) fn new(binary: &'a str, socket: &'a str, snapshotter: Option<&'a str>) -> Result<Self> {
        let local = (installed::version(Path::new(binary))? >= (2, 0)).then_some("--local");
        Ok(Self { binary, socket, snapshotter, local })
    }

    /// Imports an archive, or standard input for `-`, and returns its images' names. A pipe is buffered in `scratch`.
    pub(super) fn import(&self, archive: &Path, scratch: &Path) -> Result<Vec<String>> {
        let file =
            open_seekable(archive, scratch).with_context(|| format!("cannot read {}", archive.display()))?;
        let printed = with_platform_fallback(|platform| self.run_import(archive, &file, platform))?;

        let names = printed.lines().filter_map(|line| line.strip_prefix("unpacking ")?.split(' ').next());
        let names = names.map(|name| self.qualify(name)).collect::<Result<Vec<_>>>()?;
        ensure!(
            !names.is_empty(),
            "{} has no image with a name: save the image by its tag, not its ID",
            archive.display()
        );
        Ok(names)
    }

    /// Returns what ctr printed.
    fn run_import(&self, archive: &Path, mut file: &File, platform: Option<&str>) -> Result<String> {
        file.rewind()?;
        let mut input = Stdio::from(file.try_clone()?);
        let mut decompressor = None;
        if let Some((_, binary)) =
            DECOMPRESSORS.iter().find(|(suffix, _)| archive.extension() == Some(suffix.as_ref()))
        {
            let child = Command::new(binary)
                .arg("-dcf")
                .stdin(input)
                .stdout(Stdio::piped())
                .stderr(Stdio::piped())
                .spawn();
            let child = decompressor.insert(child.map_err(|error| command::spawn_error(binary, error))?);
            input = child.stdout.take().expect("it is piped").into();
        }

        let mut import = Command::new(self.binary);
        import.args(ctr(self.socket, &["import"])).args(self.local).args(platform);
        import.args(self.snapshotter.map(|name| format!("--snapshotter={name}")));
        let output = import.arg("-").stdin(input).output();
        // Closes the pipe, which ends a decompressor whose output ctr has not read.
        drop(import);

        let decompressed = decompressor.map(Child::wait_with_output).transpose()?;
        let mut output = output.map_err(|error| command::spawn_error(self.binary, error))?;
        output.stderr.extend(decompressed.into_iter().flat_map(|output| output.stderr));
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(
            output.status.success(),
            "containerd did not import {}: {}",
            archive.display(),
            stderr.trim()
        );
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Renames an image such as buildah's `web:1`, which containerd stores as it is and no pod would find.
    fn qualify(&self, name: &str) -> Result<String> {
        let full = qualified(name);
        if full != name {
            let tag = Vec::from_iter(["tag", "--force"].into_iter().chain(self.local).chain([name, &full]));
            command::run(self.binary, &ctr(self.socket, &tag))?;
            command::run(self.binary, &ctr(self.socket, &["remove", name]))?;
        }
        Ok(full)
    }
}

fn open_seekable(archive: &Path, scratch: &Path) -> Result<File> {
    let mut file = if archive == Path::new("-") {
        File::from(io::stdin().as_fd().try_clone_to_owned()?)
    } else {
        File::open(archive)?
    };
    if file.metadata()?.is_file() {
        return Ok(file);
    }

    let context = || format!("cannot copy it to {}", scratch.display());
    let mut copy = tempfile::tempfile_in(scratch).with_context(context)?;
    io::copy(&mut file, &mut copy).with_context(context)?;
    Ok(copy)
}

// The archives hold images for amd64.
#[cfg(all(test, target_arch = "x86_64"))]
mod tests {
    use std::os::fd::AsRawFd;
    use std::time::Duration;

    use super::*;

    const ARCHIVES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../testdata/images");
    const WEB: &str = "docker.io/library/web:1";

    /// A containerd without CRI, which is killed on drop.
    struct Daemon(Child);

    impl Daemon {
        fn start(binary: &Path, directory: &Path, socket: &str) -> Result<Self> {
            let config = format!(
                "version = 2\nroot = '{0}/root'\nstate = '{0}/state'\nimports = []\ngrpc.address = '{socket}'\n\
                 ttrpc.address = '{socket}.ttrpc'\n\
                 disabled_plugins = ['io.containerd.grpc.v1.cri', 'io.containerd.internal.v1.opt', 'io.containerd.nri.v1.nri']",
                directory.display()
            );
            std::fs::write(directory.join("config.toml"), config)?;

            let flags = ["--config=config.toml", "--log-level=error"];
            let mut daemon = Self(Command::new(binary).args(flags).current_dir(directory).spawn()?);
            while !Path::new(socket).exists() {
                ensure!(daemon.0.try_wait()?.is_none(), "containerd has exited");
                std::thread::sleep(Duration::from_millis(20));
            }
            Ok(daemon)
        }
    }

    impl Drop for Daemon {
        fn drop(&mut self) {
            self.0.kill().and_then(|()| self.0.wait()).expect("containerd is a child of the test");
        }
    }

    #[test]
    fn the_archives_of_each_engine_load_into_the_systems_containerd() -> Result<()> {
        load_archives(&installed::find("containerd").unwrap())
    }

    #[test]
    fn the_archives_of_each_engine_load_into_containerd_2() -> Result<()> {
        let directory = std::env::var("WINDLASS_TEST_CONTAINERD").expect("deploy/test sets this variable");
        load_archives(&Path::new(&directory).join("containerd"))
    }

    fn load_archives(containerd: &Path) -> Result<()> {
        let directory = tempfile::tempdir()?;
        let scratch = directory.path();
        let socket = format!("{}/socket", scratch.display());
        let _daemon = Daemon::start(containerd, scratch, &socket)?;
        let binary = containerd.with_file_name("ctr").display().to_string();
        let importer = Importer::new(&binary, &socket, Some("native"))?;

        let archive = |name: &str| Path::new(ARCHIVES).join(name).with_extension("tar");
        let pulled = archive("docker-containerd");
        let compressed = scratch.join("pulled.tar.gz");
        Command::new("gzip").stdin(File::open(&pulled)?).stdout(File::create(&compressed)?).status()?;
        let (pipe, writer) = io::pipe()?;
        let mut cat = Command::new("cat").arg(&pulled).stdout(writer).spawn()?;

        for (path, expected) in [
            (pulled, &[WEB][..]),
            (compressed, &[WEB]),
            (format!("/proc/self/fd/{}", pipe.as_raw_fd()).into(), &[WEB]),
            (archive("docker-classic"), &[WEB]),
            (archive("podman-docker"), &["localhost/web:1"]),
            (archive("podman-oci"), &["localhost/web:1"]),
            (archive("buildah-docker"), &[WEB, "localhost/web:1"]),
            (archive("buildah-oci"), &[WEB]),
            (archive("386"), &[WEB, "localhost/one:386"]),
        ] {
            assert_eq!(importer.import(&path, scratch)?, expected, "{path:?}");
            let stored = command::run(&binary, &ctr(&socket, &["list", "--quiet"]))?;
            assert_eq!(Vec::from_iter(stored.lines()), expected, "{path:?}");
            // The next archive must not find this one's content.
            command::run(&binary, &ctr(&socket, &[&["remove", "--sync"], expected].concat()))?;
        }
        cat.wait()?;

        let error =
            importer.import(&archive("arm64"), scratch).expect_err("the platform differs").to_string();
        assert!(error.contains("no complete image for linux/amd64"), "{error}");
        Ok(())
    }
}
