//! `/logs/`: the files below the node's log directory, and the logs of its services.

use std::fmt::Write;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use axum::body::Body;
use axum::extract::{self, Query, State};
use axum::http::{StatusCode, Uri, header};
use axum::response::{Html, IntoResponse, Redirect, Response};
use futures_util::{StreamExt, stream};
use tokio::io::AsyncReadExt;
use tokio_util::io::ReaderStream;

use super::journal::{self, LogStream};
use super::log_query::{self, LogQuery};
use super::{HttpError, ServerState};
use crate::host::files::optional;

const ROOT: &str = "/var/log";

/// What a path leads to.
#[derive(Debug)]
enum Found {
    /// With its length at the moment: a log keeps growing.
    File(File, u64),
    /// The page that lists a directory.
    Listing(String),
}

/// `GET /logs/PATH`
pub(super) async fn get(
    State(state): State<ServerState>,
    path: Option<extract::Path<String>>,
    Query(parameters): Query<Vec<(String, String)>>,
    uri: Uri,
) -> Result<Response, HttpError> {
    let settings = &state.pods.shared().settings;
    if !settings.enable_system_log_handler {
        return Err(HttpError(StatusCode::METHOD_NOT_ALLOWED, "logs endpoint is disabled.".to_owned()));
    }
    let query = if settings.enable_system_log_query { log_query::parse(&parameters)? } else { None };
    if query.is_none() && parameters.iter().any(|(key, _)| key == "query") {
        let message =
            format!("log queries need the kubelet's enableSystemLogQuery; name a file below {ROOT}");
        return Err(HttpError(StatusCode::BAD_REQUEST, message));
    }
    let logs = NodeLogs { root: ROOT.into(), journalctl: "journalctl".into() };
    logs.serve(&path.map(|path| path.0).unwrap_or_default(), query, &uri).await
}

/// Where a node's logs are read from.
struct NodeLogs {
    root: PathBuf,
    journalctl: PathBuf,
}

impl NodeLogs {
    async fn serve(&self, path: &str, query: Option<LogQuery>, uri: &Uri) -> Result<Response, HttpError> {
        let found = match query {
            None => self.find(path).await.map_err(rejection)?,
            Some(_) if !matches!(path, "" | "/") => {
                return Err(HttpError(
                    StatusCode::NOT_ACCEPTABLE,
                    "path not allowed in query mode".to_owned(),
                ));
            }
            Some(LogQuery::Services { names, filters }) => {
                return self.services(&names, &filters).await.map_err(rejection);
            }
            Some(LogQuery::File(path)) => {
                optional(self.find(&path).await).map_err(rejection)?.ok_or_else(|| {
                    let message = format!("query: Invalid value: [{path:?}]: no such file or directory");
                    HttpError(StatusCode::NOT_ACCEPTABLE, message)
                })?
            }
        };
        match found {
            Found::Listing(page) if uri.path().ends_with('/') => Ok(Html(page).into_response()),
            // Relative, so that it also holds behind the API server's proxy.
            Found::Listing(_) => {
                let name = uri.path().rsplit('/').next().unwrap_or_default();
                Ok(Redirect::permanent(&format!("./{name}/")).into_response())
            }
            Found::File(file, length) => Ok(respond(vec![contents(file, length)])),
        }
    }

    /// The services' entries in the journal, then the files of those that have none.
    async fn services(&self, names: &[String], filters: &[String]) -> io::Result<Response> {
        let (mut units, mut logs) = (Vec::new(), Vec::new());
        let known = journal::units(&self.journalctl, names).await.unwrap_or_else(|error| {
            // A host need not have a journal.
            if error.kind() != io::ErrorKind::NotFound {
                logs.push(notice(format!("error: journal output not available: {error}")));
            }
            vec![None; names.len()]
        });
        for (name, unit) in names.iter().zip(known) {
            match unit {
                Some(unit) => units.push(unit),
                None if filters.is_empty() => logs.push(self.service_file(name).await?),
                None => logs.push(notice(format!(
                    "options present and query resolved to log files for [{name}]\ntry without specifying options"
                ))),
            }
        }
        if !units.is_empty() {
            logs.insert(0, journal::read(&self.journalctl, &units, filters)?);
        }
        Ok(respond(logs))
    }

    async fn service_file(&self, name: &str) -> io::Result<LogStream> {
        // The last path is that of a lab's node.
        for path in
            [name, &format!("{name}.log"), &format!("{name}/{name}.log"), &format!("windlass/{name}.log")]
        {
            if let Some(Found::File(file, length)) = optional(self.find(path).await)? {
                return Ok(contents(file, length));
            }
        }
        Ok(notice(format!("log not found for {name}")))
    }

    async fn find(&self, path: &str) -> io::Result<Found> {
        let (root, path) = (self.root.clone(), path.to_owned());
        tokio::task::spawn_blocking(move || open(&root, &path)).await?
    }
}

fn contents(file: File, length: u64) -> LogStream {
    ReaderStream::new(tokio::fs::File::from_std(file).take(length)).boxed()
}

fn notice(text: String) -> LogStream {
    stream::iter([Ok(format!("\n{text}\n").into())]).boxed()
}

fn respond(logs: Vec<LogStream>) -> Response {
    let headers =
        [(header::CONTENT_TYPE, "text/plain; charset=utf-8"), (header::X_CONTENT_TYPE_OPTIONS, "nosniff")];
    (headers, Body::from_stream(stream::iter(logs).flatten())).into_response()
}

/// Maps an error to a response. Missing and out-of-bounds paths get the same 404, which reveals nothing.
fn rejection(error: io::Error) -> HttpError {
    match error.kind() {
        io::ErrorKind::NotFound => HttpError(StatusCode::NOT_FOUND, "404 page not found".to_owned()),
        _ => HttpError(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    }
}

/// Follows links, as those in `containers/`, but opens only directories and regular files below `root`. The
/// check is made on the descriptor, so a link that is changed meanwhile leads nowhere else.
fn open(root: &Path, path: &str) -> io::Result<Found> {
    if path.split('/').any(|part| part == "..") {
        return Err(io::ErrorKind::NotFound.into());
    }
    let target = root.join(path.trim_start_matches('/'));
    let handle = OpenOptions::new().read(true).custom_flags(libc::O_PATH).open(target);
    let handle = handle.map_err(|_| io::ErrorKind::NotFound)?;
    let pinned = PathBuf::from(format!("/proc/self/fd/{}", handle.as_raw_fd()));
    let metadata = handle.metadata()?;
    match pinned.read_link()?.starts_with(root.canonicalize()?) {
        true if metadata.is_dir() => listing(&pinned).map(Found::Listing),
        true if metadata.is_file() => Ok(Found::File(File::open(pinned)?, metadata.len())),
        _ => Err(io::ErrorKind::NotFound.into()),
    }
}

fn listing(directory: &Path) -> io::Result<String> {
    let mut entries = directory.read_dir()?.collect::<io::Result<Vec<_>>>()?;
    entries.sort_by_cached_key(std::fs::DirEntry::file_name);
    let mut page = "<!doctype html>\n<pre>\n".to_owned();
    for entry in entries {
        let name = entry.file_name();
        let slash = if entry.file_type().is_ok_and(|kind| kind.is_dir()) { "/" } else { "" };
        let link = percent_encoding::percent_encode(name.as_bytes(), api::URL_COMPONENT);
        let shown = name.to_string_lossy().replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
        let _ = writeln!(page, "<a href=\"{link}{slash}\">{shown}{slash}</a>");
    }
    Ok(page + "</pre>\n")
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn only_files_and_directories_below_the_root_are_served() {
        let outer = tempfile::tempdir().unwrap();
        let (root, beside) = (outer.path().join("log"), outer.path().join("log2"));
        fs::create_dir_all(root.join("pods")).unwrap();
        fs::write(root.join("pods/0.log"), "line").unwrap();
        fs::write(&beside, "other").unwrap();
        symlink(root.join("pods/0.log"), root.join("in")).unwrap();
        symlink(&beside, root.join("out")).unwrap();
        symlink("..", root.join("up")).unwrap();
        nix::unistd::mkfifo(&root.join("<pipe> 1"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        for path in ["pods/0.log", "/pods/0.log", "in"] {
            let Found::File(file, 4) = open(&root, path).unwrap() else { panic!("{path}") };
            assert_eq!(io::read_to_string(file).unwrap(), "line");
        }
        for path in ["../log2", "out", "up", "up/log2", beside.to_str().unwrap(), "<pipe> 1", "none", "a\0"] {
            assert_eq!(open(&root, path).unwrap_err().kind(), io::ErrorKind::NotFound, "{path}");
        }
        let Found::Listing(page) = open(&root, "").unwrap() else { panic!("no listing") };
        assert!(page.contains("<a href=\"%3Cpipe%3E%201\">&lt;pipe&gt; 1</a>\n<a href=\"in\">"), "{page}");
        assert!(page.contains("<a href=\"pods/\">pods/</a>"), "{page}");
    }

    #[tokio::test]
    async fn a_query_reports_bad_paths_and_a_failing_journal() {
        let root = tempfile::tempdir().unwrap();
        let logs = NodeLogs { root: root.path().into(), journalctl: root.path().join("journalctl") };
        fs::write(root.path().join("a.log"), "file").unwrap();
        let get = async |path: &str, query: &str| {
            let query = log_query::parse(&[("query".into(), query.into())]).ok().unwrap();
            let response = logs.serve(path, query, &Uri::default()).await.into_response();
            let status = response.status().as_u16();
            let body = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
            format!("{status} {}", String::from_utf8_lossy(&body).trim())
        };
        assert_eq!([get("", "/a.log").await, get("", "a").await], ["200 file"; 2]);
        assert_eq!(get("a.log", "a").await, "406 path not allowed in query mode");
        assert!(get("", "/b.log").await.starts_with("406 query: "));
        let with_unit = "[ $# = 1 ] && exec echo a.service; echo entry";
        for (script, expected) in [
            ("echo corrupt >&2; exit 1", "failed (exit status: 1): corrupt\nfile"),
            (with_unit, "200 entry"),
            (&format!("{with_unit}; kill -9 $$"), "entry\n\nerror: journalctl failed (signal: 9 (SIGKILL))"),
        ] {
            process::AtomicFile::new(&logs.journalctl)
                .mode(0o755)
                .write(format!("#!/bin/sh\n{script}\n"))
                .unwrap();
            let response = get("", "a").await;
            assert!(response.ends_with(expected), "{response}");
        }
    }
}
