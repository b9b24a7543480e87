//! `wlctl cp`: a tar archive through `exec`.

mod extract;

use std::io::{BufWriter, ErrorKind};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;

use super::containers::{container, named};
use super::remote::{self, Streams};
use crate::ExitCodeError;
use crate::selection::ResourceInfo;
use crate::session::Session;

#[derive(Args, Debug)]
pub(crate) struct CpArgs {
    /// Source: a local path, or [NAMESPACE/]POD:PATH. The container must have tar.
    source: String,
    /// Destination: a local path, or [NAMESPACE/]POD:PATH. Exactly one of source and destination is in a pod.
    destination: String,
    /// Container name (default: the pod's default container).
    #[arg(short, long)]
    container: Option<String>,
    /// Do not preserve the owner and permissions of files copied into the container.
    #[arg(long)]
    no_preserve: bool,
    /// How often to restart a copy from a container when its connection breaks; negative for no limit.
    #[arg(long, default_value_t = 0, allow_hyphen_values = true)]
    retries: i64,
}

/// The source or destination of a copy.
#[derive(Debug, PartialEq)]
enum FileSpec<'a> {
    Local(&'a str),
    Pod { namespace: Option<&'a str>, pod: &'a str, path: &'a str },
}

fn parse_file_spec(word: &str) -> Result<FileSpec<'_>> {
    let Some((pod, path)) = word.split_once(':').filter(|_| !word.starts_with(['/', '.'])) else {
        ensure!(!word.is_empty(), "filepath can not be empty");
        return Ok(FileSpec::Local(word));
    };
    let (namespace, pod) = pod.split_once('/').map_or((None, pod), |(namespace, pod)| (Some(namespace), pod));
    ensure!(
        !pod.is_empty() && !pod.contains('/'),
        "filespec must match the canonical format: [[namespace/]pod:]file/path"
    );
    ensure!(!path.is_empty(), "filepath can not be empty");
    Ok(FileSpec::Pod { namespace, pod, path })
}

/// Splits a container path into its directory and file name. The name is `.` if the path has none.
fn split(path: &str) -> (String, String) {
    let path = Path::new(path);
    let (directory, name) = match (path.parent(), path.file_name()) {
        (Some(directory), Some(name)) => (directory, Path::new(name)),
        _ => (path, Path::new(".")),
    };
    let directory = directory.to_string_lossy();
    (if directory.is_empty() { ".".to_owned() } else { directory.into() }, name.to_string_lossy().into())
}

/// The container that a copy goes to or comes from.
struct Remote<'a> {
    session: &'a Session,
    pod: ResourceInfo,
    container: String,
}

impl CpArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        let (local, namespace, pod, path, is_upload) =
            match (parse_file_spec(&self.source)?, parse_file_spec(&self.destination)?) {
                (FileSpec::Local(local), FileSpec::Pod { namespace, pod, path }) => {
                    (local, namespace, pod, path, true)
                }
                (FileSpec::Pod { namespace, pod, path }, FileSpec::Local(local)) => {
                    (local, namespace, pod, path, false)
                }
                (FileSpec::Local(_), _) => bail!("one of src or dest must be a remote file specification"),
                _ => bail!("one of src or dest must be a local file specification"),
            };
        ensure!(!is_upload || Path::new(local).exists(), "{local} doesn't exist in local filesystem");
        if is_upload && self.retries != 0 {
            eprintln!("Warning: --retries has no effect on a copy into a container");
        }
        if !is_upload && self.no_preserve {
            eprintln!("Warning: --no-preserve has no effect on a copy from a container");
        }
        let mut session = session.clone();
        if let Some(namespace) = namespace {
            namespace.clone_into(&mut session.namespace);
        }
        let pod = named(&session, pod).await?;
        let remote =
            Remote { container: container(&pod, self.container.as_deref(), false)?, session: &session, pod };
        if is_upload {
            return remote.upload(local.into(), path, self.no_preserve).await;
        }
        let mut attempt = 0;
        loop {
            match remote.download(path, local.into()).await? {
                Err(error) if !error.is::<ExitCodeError>() && attempt != self.retries => {
                    attempt += 1;
                    eprintln!("Starting the copy again, retry {attempt}: {error:#}");
                    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
                }
                ended => return ended,
            }
        }
    }
}

/// A pipe between a thread that handles an archive and a command's stream.
fn pipe() -> Result<(UnixStream, tokio::net::UnixStream)> {
    let (blocking, other) = UnixStream::pair()?;
    other.set_nonblocking(true)?;
    Ok((blocking, tokio::net::UnixStream::from_std(other)?))
}

impl Remote<'_> {
    async fn exec(&self, command: &[&str], streams: Streams) -> Result<()> {
        let command: Vec<_> = command.iter().map(|word| (*word).to_owned()).collect();
        remote::run(self.session, &self.pod, &self.container, &command, streams).await
    }

    async fn upload(&self, source: PathBuf, destination: &str, no_preserve: bool) -> Result<()> {
        let tested = self.exec(&["test", "-d", destination], Streams::standard(false, false, true)).await;
        let is_directory = remote::succeeded(tested)?;
        let (directory, name) = if is_directory {
            (destination.to_owned(), split(&source.to_string_lossy()).1)
        } else {
            ensure!(
                !destination.ends_with('/') || source.is_dir(),
                "{destination} is not a directory in the container"
            );
            split(destination)
        };
        let (archive, input) = pipe()?;
        let packed = tokio::task::spawn_blocking(move || {
            let mut builder = tar::Builder::new(BufWriter::new(archive));
            builder.follow_symlinks(false);
            builder.sparse(false);
            let source = source.canonicalize()?;
            if source.is_dir() {
                builder.append_dir_all(name, source)
            } else {
                builder.append_path_with_name(source, name)
            }?;
            builder.into_inner()?.into_inner().map(drop).map_err(|error| error.into_error())
        });
        let defaults: &[&str] = if no_preserve { &["--no-same-permissions", "--no-same-owner"] } else { &[] };
        let command = [&["tar"], defaults, &["-xmf", "-", "-C", &directory]].concat();
        let sent = self
            .exec(&command, Streams { input: Some(Box::new(input)), ..Streams::standard(false, false, true) })
            .await;
        match packed.await? {
            Err(error) if !matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset) => {
                Err(error).context("cannot read the source")
            }
            _ => sent,
        }
    }

    /// Copies from the container. The outer error is a local one, the inner one the container's or the connection's.
    async fn download(&self, source: &str, destination: PathBuf) -> Result<Result<()>> {
        let (directory, name) = split(source);
        let member = format!("./{name}");
        let (archive, output) = pipe()?;
        let unpacked =
            tokio::task::spawn_blocking(move || extract::extract(archive, Path::new(&name), &destination));
        let streams = Streams { output: Box::new(output), ..Streams::standard(false, false, true) };
        let received = self.exec(&["tar", "cf", "-", "-C", &directory, &member], streams).await;
        let is_pipe_closed = received
            .as_ref()
            .is_err_and(|error| error.chain().next().is_some_and(|top| top.is::<std::io::Error>()));
        let unpacked = unpacked.await?;
        if received.is_ok() || is_pipe_closed {
            unpacked?;
        }
        Ok(received)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_name_local_or_remote_files() {
        assert_eq!(parse_file_spec("./a:b").unwrap(), FileSpec::Local("./a:b"));
        assert_eq!(
            parse_file_spec("n/p:/a:b").unwrap(),
            FileSpec::Pod { namespace: Some("n"), pod: "p", path: "/a:b" }
        );
        assert!(
            parse_file_spec(":a").is_err()
                && parse_file_spec("p:").is_err()
                && parse_file_spec("a/b/c:d").is_err()
        );
        for (path, directory, name) in
            [("/a/b/", "/a", "b"), ("b", ".", "b"), ("/", "/", "."), ("a/..", "a/..", ".")]
        {
            assert_eq!(split(path), (directory.to_owned(), name.to_owned()));
        }
    }
}
