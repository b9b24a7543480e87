//! deploy/package/install.sh against a local HTTP server and a directory, with a tarball whose wladm prints its arguments.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

struct Fixture {
    directory: TempDir,
    tarball: PathBuf,
}

impl Fixture {
    fn new() -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
        let name = format!("windlass-1.2.3-linux-{architecture}");
        let wladm = directory.path().join(&name).join("bin/wladm");
        fs::create_dir_all(directory.path().join(&name).join("bin"))?;
        fs::write(&wladm, "#!/bin/sh\nprintf '<%s>' \"$@\"\n[ \"$2\" != --fail ]\n")?;
        fs::set_permissions(&wladm, fs::Permissions::from_mode(0o755))?;
        let pack = format!("tar -cJf {name}.tar.xz {name} && sha256sum {name}.tar.xz > SHA256SUMS");
        ensure!(Command::new("sh").args(["-c", &pack]).current_dir(&directory).status()?.success());
        Ok(Self { tarball: directory.path().join(format!("{name}.tar.xz")), directory })
    }

    fn prefix(&self) -> PathBuf {
        self.directory.path().join("a prefix")
    }

    /// Serves the directory on loopback until the test ends, and returns its URL.
    fn serve(&self) -> Result<String> {
        let (listener, directory) = (TcpListener::bind("127.0.0.1:0")?, self.directory.path().to_owned());
        let url = format!("http://{}/", listener.local_addr()?);
        std::thread::spawn(move || -> Result<()> {
            for stream in listener.incoming() {
                let mut stream = stream?;
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let request = lines.take_while(|line| !line.is_empty()).collect::<String>();
                let path = request.split(' ').nth(1).context("the request has no path")?;
                let body = fs::read(directory.join(&path[1..]));
                let status = if body.is_ok() { "200 OK" } else { "404 Not Found" };
                write!(stream, "HTTP/1.0 {status}\r\n\r\n")?;
                stream.write_all(&body.unwrap_or_default())?;
            }
            Ok(())
        });
        Ok(url)
    }

    /// Returns the script's stdout, or its stderr as the error.
    fn install(&self, arguments: &[&str]) -> Result<String> {
        let output = Command::new("sh")
            .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/package/install.sh"))
            .arg("--prefix")
            .arg(self.prefix())
            .args(arguments)
            .env("no_proxy", "127.0.0.1")
            .output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
    }

    fn ensure_rejected(&self, arguments: &[&str], message: &str) -> Result<()> {
        let error = self.install(arguments).err().with_context(|| format!("{arguments:?} succeeded"))?;
        ensure!(error.to_string().contains(message), "{arguments:?}: {error}");
        ensure!(!self.prefix().exists(), "{arguments:?} installed something");
        Ok(())
    }
}

#[test]
fn installs_from_a_url_and_passes_arguments_and_failures_of_wladm_on() -> Result<()> {
    let fixture = Fixture::new()?;
    let url = fixture.serve()?;
    let stdout = fixture.install(&[&url, "join", "192.0.2.1:6443", "--config", "a b.yaml"])?;
    assert!(stdout.ends_with("<join><192.0.2.1:6443><--config><a b.yaml>"), "{stdout}");
    assert!(fixture.install(&[&url, "init", "--fail"]).is_err());
    Ok(())
}

#[test]
fn a_reinstall_from_a_directory_leaves_hard_links_to_the_old_binary_alone() -> Result<()> {
    let fixture = Fixture::new()?;
    let source = fixture.directory.path().display().to_string();
    fixture.install(&[&source])?;
    let (installed, link) = (fixture.prefix().join("bin/wladm"), fixture.directory.path().join("running"));
    fs::write(&installed, "old")?;
    fs::hard_link(&installed, &link)?;
    fixture.install(&[&source])?;
    assert!(fs::read_to_string(installed)?.starts_with("#!/bin/sh"));
    assert_eq!(fs::read_to_string(link)?, "old");
    Ok(())
}

#[test]
fn bad_arguments_and_downloads_install_nothing() -> Result<()> {
    let fixture = Fixture::new()?;
    let (url, sums) = (fixture.serve()?, fixture.directory.path().join("SHA256SUMS"));
    fixture.ensure_rejected(&[&url, "reset"], "expected init or join")?;
    fixture.ensure_rejected(&["--format", "deb", &url], "only to --format tar")?;
    fixture.ensure_rejected(&[&format!("{url}missing")], "missing/SHA256SUMS")?;
    fs::write(&fixture.tarball, "truncated")?;
    fixture.ensure_rejected(&[&url, "init"], "does not match SHA256SUMS")?;
    fs::remove_file(&fixture.tarball)?;
    fixture.ensure_rejected(&[&url], "cannot get")?;
    let line = fs::read_to_string(&sums)?;
    fs::write(&sums, line.clone() + &line.replace("1.2.3", "1.2.4"))?;
    fixture.ensure_rejected(&[&url], "several versions")?;
    fs::write(&sums, line.replace("linux-a", "linux-x"))?;
    fixture.ensure_rejected(&[&url], "lists no tar package")
}
