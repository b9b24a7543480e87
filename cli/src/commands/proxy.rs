//! `wlctl proxy`: the API on a local port, under the user's credentials.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use clap::Args;
use client::rest::escape;
use http::{Request, Response, StatusCode, header};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use nix::sys::stat::{Mode, umask};
use regex::Regex;
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::Semaphore;
use tokio_util::either::Either;

use crate::output::show;
use crate::session::Session;
use crate::session::forward::{Body, forward, plain, typed};

const DEFAULT_PORT: u16 = 8001;
/// Further connections wait in the listen queue.
const MAX_CONNECTIONS: usize = 400;

#[derive(Args, Debug)]
pub(crate) struct ProxyArgs {
    /// Port to listen on; 0 for any. [default: 8001]
    #[arg(short, long)]
    port: Option<u16>,
    /// Address to listen on.
    #[arg(long, default_value = "127.0.0.1")]
    address: String,
    /// Listen on this Unix socket, which only you can use, instead of a TCP port.
    #[arg(short, long, value_name = "PATH")]
    unix_socket: Option<PathBuf>,
    /// URL prefix under which the API is served.
    #[arg(long, default_value = "/", value_name = "PATH")]
    api_prefix: String,
    /// Directory of static files to serve as well.
    #[arg(short, long, value_name = "DIRECTORY")]
    www: Option<PathBuf>,
    /// URL prefix under which the files of --www are served.
    #[arg(short = 'P', long, default_value = "/static/", value_name = "PATH")]
    www_prefix: String,
    /// Regular expressions for the Host headers to accept.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = r"^localhost$,^127\.0\.0\.1$,^\[::1\]$",
        value_name = "REGEXES"
    )]
    accept_hosts: Vec<Regex>,
    /// Regular expressions for the paths to accept.
    #[arg(long, value_delimiter = ',', default_value = "^.*", value_name = "REGEXES")]
    accept_paths: Vec<Regex>,
    /// Regular expressions for the paths to reject.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "^/api/.*/pods/.*/exec,^/api/.*/pods/.*/attach,^/api/.*/nodes/.*/proxy/run(/|$)",
        value_name = "REGEXES"
    )]
    reject_paths: Vec<Regex>,
    /// Regular expressions for the HTTP methods to reject.
    #[arg(long, value_delimiter = ',', default_value = "^$", value_name = "REGEXES")]
    reject_methods: Vec<Regex>,
    /// Accept every request. Any web page that you visit can then use your credentials.
    #[arg(long)]
    disable_filter: bool,
    /// Accepted for compatibility: the path of the server's URL is always kept.
    #[arg(long, hide = true)]
    append_server_path: bool,
}

impl ProxyArgs {
    pub(crate) async fn run(mut self, session: &Session) -> Result<()> {
        ensure!(
            self.unix_socket.is_none() || self.port.is_none(),
            "cannot set --unix-socket and --port at the same time"
        );
        ensure!(self.www.as_ref().is_none_or(|www| www.is_dir()), "--www must name a directory");
        for prefix in [&mut self.api_prefix, &mut self.www_prefix] {
            *prefix = format!("/{}/", prefix.trim_matches('/')).replace("//", "/");
        }
        if self.disable_filter && self.unix_socket.is_none() {
            eprintln!("Warning: without the request filter, any web page that you visit can use this proxy");
        }
        session.suppress_warnings();
        let listener = self.listen().await?;
        let (shared, slots) = (Arc::new((self, session.clone())), Arc::new(Semaphore::new(MAX_CONNECTIONS)));
        loop {
            let slot = slots.clone().acquire_owned().await?;
            let stream = match &listener {
                Either::Left(listener) => {
                    let stream = listener.accept().await?.0;
                    let _ = stream.set_nodelay(true);
                    Either::Left(stream)
                }
                Either::Right(listener) => Either::Right(listener.accept().await?.0),
            };
            let shared = shared.clone();
            let service = service_fn(move |request| {
                let shared = shared.clone();
                async move { Ok::<_, Infallible>(shared.0.serve(&shared.1, request).await) }
            });
            tokio::spawn(async move {
                // The client reports a broken connection itself.
                let _ = http1::Builder::new()
                    .serve_connection(TokioIo::new(stream), service)
                    .with_upgrades()
                    .await;
                drop(slot);
            });
        }
    }

    async fn listen(&self) -> Result<Either<TcpListener, UnixListener>> {
        if let Some(path) = &self.unix_socket {
            let is_stale = std::os::unix::net::UnixStream::connect(path).is_err()
                && std::fs::symlink_metadata(path)
                    .is_ok_and(|old| std::os::unix::fs::FileTypeExt::is_socket(&old.file_type()));
            if is_stale {
                std::fs::remove_file(path)?;
            }
            umask(Mode::S_IRWXG | Mode::S_IRWXO);
            let listener =
                UnixListener::bind(path).with_context(|| format!("listen unix {}", path.display()))?;
            show(format!("Starting to serve on {}\n", path.display()))?;
            return Ok(Either::Right(listener));
        }
        let (host, port) = (self.address.trim_matches(['[', ']']), self.port.unwrap_or(DEFAULT_PORT));
        let listener =
            TcpListener::bind((host, port)).await.with_context(|| format!("listen tcp {host}:{port}"))?;
        show(format!("Starting to serve on {}\n", listener.local_addr()?))?;
        Ok(Either::Left(listener))
    }

    async fn serve(&self, session: &Session, mut request: Request<Incoming>) -> Response<Body> {
        let not_found = || plain(StatusCode::NOT_FOUND, "404 page not found\n");
        let host =
            request.headers().get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
        let Some(path) = decode_path(request.uri().path()) else {
            return redirect_to_single_slashes(request.uri())
                .unwrap_or_else(|| plain(StatusCode::BAD_REQUEST, "Bad Request\n"));
        };
        if let Some(file) = self.file(&path) {
            // The filter keeps web pages of other hosts from learning the names of files.
            if file.is_dir() && !file.join("index.html").exists() && self.accepts("GET", host, &path) {
                return directory_listing(&file, &path).unwrap_or_else(not_found);
            }
            return file_response(file).await.unwrap_or_else(not_found);
        }
        // As in kubectl, a prefix that begins with /api is part of the API's own paths.
        let kept = if self.api_prefix.starts_with("/api") { 0 } else { self.api_prefix.len() - 1 };
        let whole = request.uri().path_and_query().map_or("", |whole| whole.as_str());
        let Some(uri) = whole.starts_with(&self.api_prefix).then(|| whole[kept..].parse().ok()).flatten()
        else {
            return not_found();
        };
        if !self.accepts(request.method().as_str(), host, path.get(kept..).unwrap_or_default()) {
            return plain(StatusCode::FORBIDDEN, "Forbidden\n");
        }
        *request.uri_mut() = uri;
        forward(session, request).await
    }

    /// The file of `--www` that a path names. Where both prefixes match, the longer one wins.
    fn file(&self, path: &str) -> Option<PathBuf> {
        let is_api = path.starts_with(&self.api_prefix) && self.api_prefix.len() > self.www_prefix.len();
        Some(self.www.as_ref().filter(|_| !is_api)?.join(path.strip_prefix(&self.www_prefix)?))
    }

    fn accepts(&self, method: &str, host: &str, path: &str) -> bool {
        let any = |patterns: &[Regex], text: &str| patterns.iter().any(|pattern| pattern.is_match(text));
        let host =
            host.rsplit_once(':').filter(|(_, port)| !port.ends_with(']')).map_or(host, |(host, _)| host);
        self.disable_filter
            || (any(&self.accept_hosts, host)
                && any(&self.accept_paths, path)
                && !any(&self.reject_paths, path)
                && !any(&self.reject_methods, method))
    }
}

/// Redirects a path whose only flaw is repeated slashes, as Go's `ServeMux` does. The filter sees the new request.
fn redirect_to_single_slashes(uri: &http::Uri) -> Option<Response<Body>> {
    let segments: String = uri.path().split_inclusive('/').filter(|segment| *segment != "/").collect();
    // Browsers read `/\host` as another host.
    decode_path(&format!("/{segments}")).filter(|path| !path.contains('\\'))?;
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let mut response = plain(StatusCode::TEMPORARY_REDIRECT, "");
    response.headers_mut().insert(header::LOCATION, format!("/{segments}{query}").parse().ok()?);
    Some(response)
}

/// Percent-decodes a path. Returns `None` for an ambiguous one, which could bypass the filter.
fn decode_path(path: &str) -> Option<String> {
    if api::malformed_escape(path).is_some() {
        return None;
    }

    let path = percent_encoding::percent_decode_str(path).decode_utf8().ok()?.into_owned();
    let is_ambiguous = path.contains("//")
        || path.contains(char::is_control)
        || path.split('/').any(|part| part == "." || part == "..");
    (!is_ambiguous).then_some(path)
}

async fn file_response(path: PathBuf) -> Option<Response<Body>> {
    let path = if path.is_dir() { path.join("index.html") } else { path };
    let media_type = match path.extension().and_then(|extension| extension.to_str()) {
        Some("html" | "htm") => "text/html; charset=utf-8",
        Some("css") => "text/css",
        Some("js" | "mjs") => "text/javascript",
        Some("json") => "application/json",
        Some("svg") => "image/svg+xml",
        Some("png") => "image/png",
        Some("jpg" | "jpeg") => "image/jpeg",
        Some("txt" | "yaml" | "md") => "text/plain; charset=utf-8",
        _ => "application/octet-stream",
    };
    Some(typed(StatusCode::OK, tokio::fs::read(&path).await.ok()?.into(), media_type))
}

/// Lists a directory as HTML links. `url_path` is its decoded path in the request.
fn directory_listing(directory: &Path, url_path: &str) -> Option<Response<Body>> {
    let entries = directory.read_dir().ok()?.flatten();
    let mut names: Vec<_> = entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    names.sort();
    let base = url_path.trim_end_matches('/').split('/').map(escape).collect::<Vec<_>>().join("/");
    let mut page = "<!doctype html>\n<pre>\n".to_owned();
    for name in names {
        let slash = if directory.join(&name).is_dir() { "/" } else { "" };
        let label = name.replace('&', "&amp;").replace('<', "&lt;");
        page += &format!("<a href=\"{base}/{}{slash}\">{label}{slash}</a>\n", escape(&name));
    }
    Some(typed(StatusCode::OK, (page + "</pre>\n").into(), "text/html; charset=utf-8"))
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches};

    use super::*;

    fn parse(line: &str) -> ProxyArgs {
        let matches = ProxyArgs::augment_args(Command::new("proxy")).get_matches_from(line.split(' '));
        ProxyArgs::from_arg_matches(&matches).unwrap()
    }

    #[test]
    fn the_filter_holds_on_a_unix_socket() {
        let args = parse("proxy --unix-socket=s --reject-methods=DELETE");
        assert!(args.accepts("GET", "localhost", "/api/v1/pods"));
        assert!(!args.accepts("DELETE", "localhost", "/api/v1/pods"));
        assert!(!args.accepts("GET", "localhost", "/api/v1/namespaces/a/pods/b/exec"));
    }

    #[tokio::test]
    async fn a_listing_escapes_file_names() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("<a\">"), "").unwrap();
        let body = directory_listing(directory.path(), "/static/d").unwrap().into_body();
        let page = http_body_util::BodyExt::collect(body).await.unwrap().to_bytes();
        assert!(String::from_utf8_lossy(&page).contains(r#"<a href="/static/d/%3Ca%22%3E">&lt;a"></a>"#));
    }

    #[test]
    fn only_repeated_slashes_are_redirected() {
        let redirect = |uri| redirect_to_single_slashes(&http::Uri::from_static(uri));
        assert_eq!(redirect("//a///b/?c=//").unwrap().headers()[header::LOCATION], "/a/b/?c=//");
        assert!(["//a/../b", "/%2Fa", "//\\a"].into_iter().all(|uri| redirect(uri).is_none()));
    }

    #[test]
    fn the_longer_prefix_wins() {
        let args = parse("proxy --www=w --www-prefix=/ --api-prefix=/api/");
        assert_eq!((args.file("/api/v1"), args.file("/a.js")), (None, Some("w/a.js".into())));
        let args = parse("proxy --www=w");
        assert_eq!((args.file("/api/v1"), args.file("/static/a.js")), (None, Some("w/a.js".into())));
    }

    #[test]
    fn by_default_only_local_hosts_pass_and_no_exec_however_it_is_spelled() {
        let args = parse("proxy");
        let passes = |host, path| decode_path(path).is_some_and(|path| args.accepts("GET", host, &path));
        assert!(passes("localhost:8001", "/api/v1/pods") && passes("[::1]", "/version"));
        assert!(passes("localhost", "/api/v1/nodes/n/proxy/runningpods/"));
        assert!(!passes("example.test:8001", "/version"));
        for path in [
            "/api/v1/namespaces/a/pods/b/%65xec",
            "//api/v1/namespaces/a/pods/b/exec",
            "/api/v1/nodes/n/proxy/run/a/b/c",
            "/static/%2e%2e/x",
            "/%f",
        ] {
            assert!(!passes("localhost", path), "{path}");
        }
    }
}
