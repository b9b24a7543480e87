//! Exec, attach and port-forward. The runtime's streaming server does the work; the kubelet proxies the connection,
//! or translates it with [`translate`].

mod idle;
mod runtime_socket;
mod spdy_status;
mod translate;

use axum::Json;
use axum::body::Body;
use axum::extract::{Query, Request, State};
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use hyper_util::rt::TokioIo;
use tracing::debug;

use super::{HttpError, ServerState, TargetPath};
use crate::cri::message::{AttachRequest, ExecRequest, ExecSyncRequest, PortForwardRequest};
use idle::IdleTimeout;
use translate::Streams;

type Parameters = Query<Vec<(String, String)>>;

fn all<'a>(parameters: &'a Parameters, name: &'a str) -> impl Iterator<Item = &'a str> {
    parameters.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_str())
}

impl Streams {
    /// Parses the stream parameters: the kubelet's input, output and error, or stdin, stdout and stderr.
    fn of(parameters: &Parameters) -> Result<Self, HttpError> {
        let on = |names: [&str; 2]| {
            names.iter().any(|name| all(parameters, name).any(|value| value == "1" || value == "true"))
        };
        let tty = on(["tty", "tty"]);
        let streams = Self {
            stdin: on(["input", "stdin"]),
            stdout: on(["output", "stdout"]),
            stderr: on(["error", "stderr"]) && !tty,
            tty,
        };
        let any = streams.stdin || streams.stdout || streams.stderr;
        let message = "you must specify at least 1 of stdin, stdout, stderr";
        if any { Ok(streams) } else { Err(HttpError(StatusCode::BAD_REQUEST, message.to_owned())) }
    }
}

/// The runtime's id of the running container that the path names.
async fn running(state: &ServerState, path: &TargetPath) -> Result<String, HttpError> {
    let pod = path.container(&state.pods)?;
    let observed = state.observe(&pod).await?;
    let found = observed.latest(&path.container).filter(|one| one.is_running()).map(|one| one.id.clone());
    found.ok_or_else(|| {
        HttpError(StatusCode::NOT_FOUND, format!("container not found ({:?})", path.container))
    })
}

/// `POST /exec/...`: a command with its streams.
pub(crate) async fn exec(
    State(state): State<ServerState>,
    path: TargetPath,
    parameters: Parameters,
    request: Request,
) -> Result<Response, HttpError> {
    let streams @ Streams { stdin, stdout, stderr, tty } = Streams::of(&parameters)?;
    let container_id = running(&state, &path).await?;
    let cmd = all(&parameters, "command").map(str::to_owned).collect();
    let wanted = ExecRequest { container_id, cmd, tty, stdin, stdout, stderr };
    let response = state.pods.shared().runtime.exec(wanted).await?;
    proxy_stream(&state, &response.url, request, Some(streams)).await
}

/// `POST /attach/...`: the container's own streams.
pub(crate) async fn attach(
    State(state): State<ServerState>,
    path: TargetPath,
    parameters: Parameters,
    request: Request,
) -> Result<Response, HttpError> {
    let Streams { stdin, stdout, stderr, .. } = Streams::of(&parameters)?;
    let pod = path.container(&state.pods)?;
    let container_id = running(&state, &path).await?;
    // The container's spec decides whether it has a TTY, not the request.
    let found = crate::spec::find_container(crate::spec::of(&pod), &path.container);
    let tty = found.is_some_and(|(_, container)| container.tty == Some(true));
    let stderr = stderr && !tty;
    let wanted = AttachRequest { container_id, stdin, tty, stdout, stderr };
    let response = state.pods.shared().runtime.attach(wanted).await?;
    proxy_stream(&state, &response.url, request, Some(Streams { stdin, stdout, stderr, tty })).await
}

/// `POST /portForward/...`: connections to ports of the pod.
pub(crate) async fn port_forward(
    State(state): State<ServerState>,
    path: TargetPath,
    parameters: Parameters,
    request: Request,
) -> Result<Response, HttpError> {
    let pod = path.pod(&state.pods)?;
    let observed = state.observe(&pod).await?;
    let sandbox = observed.sandboxes.into_iter().find(|sandbox| sandbox.ready);
    let missing = || HttpError(StatusCode::NOT_FOUND, format!("pod {:?} has no running sandbox", path.pod));
    let pod_sandbox_id = sandbox.ok_or_else(missing)?.id;
    let port = all(&parameters, "port").chain(all(&parameters, "ports")).flat_map(|ports| ports.split(','));
    let port = port.filter_map(|port| port.parse().ok()).collect();
    let wanted = PortForwardRequest { pod_sandbox_id, port };
    let response = state.pods.shared().runtime.port_forward(wanted).await?;
    proxy_stream(&state, &response.url, request, None).await
}

/// `POST /run/...?cmd=`: runs a command without streams, and returns its output.
pub(crate) async fn run(
    State(state): State<ServerState>,
    path: TargetPath,
    parameters: Parameters,
) -> Result<Response, HttpError> {
    let container_id = running(&state, &path).await?;
    let cmd = all(&parameters, "cmd").flat_map(|command| command.split(' ')).map(str::to_owned).collect();
    let response =
        state.pods.shared().runtime.exec_sync(ExecSyncRequest { container_id, cmd, timeout: 0 }).await?;
    let output = [&response.stdout[..], &response.stderr].concat();
    Ok(Json(String::from_utf8_lossy(&output).into_owned()).into_response())
}

/// Sends the request on to the runtime's streaming server and joins the two connections.
async fn proxy_stream(
    state: &ServerState,
    url: &str,
    mut request: Request,
    streams: Option<Streams>,
) -> Result<Response, HttpError> {
    let bad = |error: &dyn std::fmt::Display| {
        HttpError(StatusCode::BAD_GATEWAY, format!("cannot reach the runtime's streaming server: {error}"))
    };
    let url: Uri = url.parse().map_err(|error| bad(&error))?;
    let authority = url.authority().ok_or_else(|| bad(&"its URL has no host"))?.clone();
    let address = format!("{}:{}", authority.host(), authority.port_u16().unwrap_or(80));
    let (stream, peer) = runtime_socket::connect(&address).await.map_err(|error| bad(&error))?;
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(|error| bad(&error))?;
    state.drain.spawn_until_drain("runtime stream", async move {
        let _ = connection.with_upgrades().await;
    });
    let client = hyper::upgrade::on(&mut request);
    let translation = streams.zip(translate::handshake(request.headers()));
    if translation.is_some() {
        *request.headers_mut() = translate::runtime_headers();
    }
    let mut headers = std::mem::take(request.headers_mut());
    // The client's credentials must not reach the runtime.
    headers.remove(http::header::AUTHORIZATION);
    headers.insert(http::header::HOST, authority.as_str().parse().map_err(|error| bad(&error))?);
    let path = url.path_and_query().map_or("/", |path| path.as_str());
    let upstream = Request::builder().method(request.method()).uri(path).body(Body::empty());
    let mut upstream = upstream.map_err(|error| bad(&error))?;
    *upstream.headers_mut() = headers;
    let mut response = sender.send_request(upstream).await.map_err(|error| bad(&error))?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Ok(response.map(Body::new).into_response());
    }

    let runtime = hyper::upgrade::on(&mut response);
    let idle = state.pods.shared().settings.hardening.streaming_connection_idle_timeout;
    let (translated, websocket_headers) = translation.unzip();
    let expects_status = spdy_status::is_expected(response.headers());
    let session = Box::pin(async move {
        let (client, runtime) = tokio::try_join!(client, runtime).map_err(std::io::Error::other)?;
        let mut client = IdleTimeout::new(TokioIo::new(client), idle);
        let mut runtime = runtime_socket::guard(TokioIo::new(runtime), peer);
        if let Some(streams) = translated {
            return translate::serve(client, runtime, streams).await;
        }
        if expects_status {
            spdy_status::require(&mut client, &mut runtime).await?;
        }
        tokio::io::copy_bidirectional(&mut client, &mut runtime).await.map(drop)
    });
    state.drain.spawn_until_drain("stream", async move {
        let ended = session.await;
        debug!(?ended, "stream ended");
    });

    if let Some(headers) = websocket_headers {
        return Ok((StatusCode::SWITCHING_PROTOCOLS, headers).into_response());
    }
    Ok(response.map(|_| Body::empty()))
}
