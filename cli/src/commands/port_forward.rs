//! `wlctl port-forward`. Each local connection gets a SPDY connection of its own, so that none holds up another.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use client::rest::rejection;
use client::spdy;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http::{Request, StatusCode, header};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use nix::libc::linger;
use nix::sys::socket::{Backlog, setsockopt, sockopt};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use super::containers::{named, pod_of};
use super::remote::PING_INTERVAL;
use crate::lookup::Lookup;
use crate::output::show;
use crate::selection::ResourceInfo;
use crate::session::Session;
use crate::time::duration;

/// Further connections wait in the listen queue.
const MAX_CONNECTIONS: usize = 400;

/// Bytes of the error stream that are kept for the message.
const MAX_ERROR_BYTES: usize = 4096;

#[derive(Args, Debug)]
pub(crate) struct PortForwardArgs {
    /// POD or TYPE/NAME, followed by ports as PORT, LOCAL:REMOTE or :REMOTE. REMOTE may be a port name.
    #[arg(value_name = "POD PORT", required = true)]
    words: Vec<String>,
    /// Addresses to listen on: IP addresses or localhost.
    #[arg(long, default_value = "localhost", value_delimiter = ',')]
    address: Vec<String>,
    /// How long to wait for the workload to have a pod.
    #[arg(long, default_value = "1m", value_parser = duration, value_name = "DURATION")]
    pod_running_timeout: Duration,
}

impl PortForwardArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        ensure!(self.words.len() > 1, "TYPE/NAME and list of ports are required for port-forward");
        let owner = named(session, &self.words[0]).await?;
        let pod = pod_of(session, &owner, self.pod_running_timeout).await?;
        let service = (owner.kind.kind == "Service").then_some(&owner.object);
        let ports = self.words[1..]
            .iter()
            .map(|word| ports(word, service, &pod.object))
            .collect::<Result<Vec<_>>>()?;
        let phase = pod.object.text("status.phase");
        ensure!(
            phase == "Running",
            "unable to forward port because pod is not running. Current status={phase}"
        );
        connect(session, &pod).await?;
        let mut interrupt = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::interrupt())?;
        let mut listeners = Vec::new();
        for (local, remote) in ports {
            for listener in self.listen(local).await? {
                let address = listener.local_addr()?;
                show(format!("Forwarding from {address} -> {remote}\n"))?;
                listeners.push(Box::pin(futures_util::stream::unfold(
                    listener,
                    move |listener| async move {
                        Some(((listener.accept().await, address.port(), remote), listener))
                    },
                )));
            }
        }
        let mut incoming = futures_util::stream::select_all(listeners);
        let mut open = FuturesUnordered::new();
        loop {
            tokio::select! {
                Some((accepted, local, remote)) = incoming.next(), if open.len() < MAX_CONNECTIONS => {
                    show(format!("Handling connection for {local}\n"))?;
                    open.push(forward(session, &pod, accepted?.0, local, remote));
                }
                Some(ended) = open.next() => ended?,
                _ = interrupt.recv() => return Ok(()),
            }
        }
    }

    /// Listens on every address. For `localhost`, one of IPv4 and IPv6 is enough.
    async fn listen(&self, mut port: u16) -> Result<Vec<TcpListener>> {
        let mut listeners = Vec::new();
        for address in &self.address {
            let candidates: Vec<IpAddr> = match address.as_str() {
                "localhost" => vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()],
                _ => vec![address.parse().ok().with_context(|| format!("{address} is not a valid IP"))?],
            };
            let before = listeners.len();
            let mut failure = None;
            for candidate in candidates {
                match bind(SocketAddr::new(candidate, port), self.address.len() == 1) {
                    Ok(listener) => {
                        port = listener.local_addr()?.port();
                        listeners.push(listener);
                    }
                    Err(error) => failure = failure.or(Some(error)),
                }
            }
            if let Some(error) = failure.filter(|_| listeners.len() == before) {
                bail!("unable to listen on port {port} of {address}: {error}");
            }
        }
        Ok(listeners)
    }
}

/// Beside other addresses, `::` serves only IPv6, so that `--address 0.0.0.0,::` binds both as with kubectl.
fn bind(address: SocketAddr, is_alone: bool) -> std::io::Result<TcpListener> {
    if address.is_ipv4() || is_alone {
        return process::listen(address);
    }

    let socket = TcpSocket::new_v6()?;
    setsockopt(&socket, sockopt::Ipv6V6Only, &true)?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(i32::from(Backlog::MAXCONN).unsigned_abs())
}

/// Resolves an argument such as `8080:http` to the local port and the pod's. With a Service, the remote port is a Service
/// port.
fn ports(word: &str, service: Option<&Value>, pod: &Value) -> Result<(u16, u16)> {
    let (local, remote) = word.split_once(':').map_or((None, word), |(local, remote)| (Some(local), remote));
    ensure!(!remote.is_empty(), "remote port cannot be empty");
    let number = |value: &Value| value.as_u64().and_then(|port| u16::try_from(port).ok());
    let containers =
        ["containers", "initContainers"].into_iter().filter_map(|list| pod["spec"][list].as_array());
    let declared: Vec<_> =
        containers.flatten().filter_map(|container| container["ports"].as_array()).flatten().collect();
    let in_pod = |name: &str| {
        let found = declared.iter().find(|port| port["name"] == name);
        let found =
            found.with_context(|| format!("Pod '{}' does not have a named port '{name}'", pod.name()))?;
        ensure!(found["protocol"] != "UDP", "UDP protocol is not supported for {name}");
        number(&found["containerPort"]).context("the port has no number")
    };
    let (default, target) = match (service, remote.parse::<u16>()) {
        (None, Ok(port)) => (port, port),
        (None, Err(_)) => in_pod(remote).map(|port| (port, port))?,
        (Some(service), parsed) => {
            let all = service.items("spec.ports").iter();
            let is_selected = |port: &&Value| {
                parsed.as_ref().map_or(port["name"] == remote, |wanted| port["port"] == *wanted)
            };
            let name = service.name();
            let found =
                all.filter(is_selected).min_by_key(|port| port["protocol"] == "UDP").with_context(|| {
                    match parsed {
                        Ok(_) => format!("Service {name} does not have a service port {remote}"),
                        Err(_) => format!("Service '{name}' does not have a named port '{remote}'"),
                    }
                })?;
            ensure!(found["protocol"] != "UDP", "UDP protocol is not supported for {remote}");
            let port = number(&found["port"]).context("the port has no number")?;
            match &found["targetPort"] {
                _ if service["spec"]["clusterIP"] == "None" => (port, port),
                Value::String(name) => (port, in_pod(name)?),
                target => (port, number(target).unwrap_or(port)),
            }
        }
    };
    ensure!(target > 0, "remote port must be > 0");
    let local = match local {
        None => default,
        Some("") => 0,
        Some(local) => local.parse().with_context(|| format!("error parsing local port '{local}'"))?,
    };
    Ok((local, target))
}

async fn connect(session: &Session, pod: &ResourceInfo) -> Result<TokioIo<Upgraded>> {
    let request = Request::post(pod.target().sub("portforward").path())
        .header(header::CONNECTION, "Upgrade")
        .header(header::UPGRADE, spdy::UPGRADE)
        .header(spdy::PROTOCOL_HEADER, "portforward.k8s.io")
        .body(Default::default())?;
    let response = session.client.rest().upgrade(request).await?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Err(rejection(response).await.into());
    }
    Ok(TokioIo::new(hyper::upgrade::on(response).await?))
}

/// Forwards one connection. Fails only if the pod is unreachable; other errors are printed.
async fn forward(
    session: &Session,
    pod: &ResourceInfo,
    client: TcpStream,
    local: u16,
    remote: u16,
) -> Result<()> {
    reset_on_close(&client, true);
    let connection =
        connect(session, pod).await.map_err(|error| anyhow::anyhow!("lost connection to pod: {error:#}"))?;
    if let Err(error) = splice(client, connection, remote).await {
        eprintln!("an error occurred forwarding {local} -> {remote}: {error:#}");
    }
    Ok(())
}

/// Until the pod has ended its response, closing the local connection resets it, even if wlctl is killed. Its client
/// would take an orderly close for the end of the data.
fn reset_on_close(client: &TcpStream, is_enabled: bool) {
    // This can fail only for a connection that has ended.
    _ = setsockopt(client, sockopt::Linger, &linger { l_onoff: is_enabled.into(), l_linger: 0 });
}

async fn splice(mut client: TcpStream, connection: impl AsyncRead + AsyncWrite, port: u16) -> Result<()> {
    client.set_nodelay(true)?;
    let (mut from_client, mut to_client) = client.split();
    let (from_pod, to_pod) = tokio::io::split(connection);
    let (mut from_pod, mut to_pod) = (BufReader::new(from_pod), spdy::Writer::new(to_pod));
    let port = port.to_string();
    let headers = |kind| [("streamtype", kind), ("port", port.as_str()), ("requestid", "0")];
    let errors = to_pod.open(&headers("error")).await?;
    to_pod.close(errors).await?;
    let data = to_pod.open(&headers("data")).await?;
    let up = async {
        let (mut buffer, mut is_open) = (vec![0; 32 << 10], true);
        loop {
            tokio::select! {
                read = from_client.read(&mut buffer), if is_open => match read {
                    Ok(0) => {
                        is_open = false;
                        to_pod.close(data).await?;
                    }
                    Ok(count) => to_pod.send(data, &buffer[..count]).await?,
                    Err(_) => return std::io::Result::Ok(()),
                },
                () = tokio::time::sleep(PING_INTERVAL) => to_pod.ping().await?,
            }
        }
    };
    let down = async {
        let (mut open, mut message) = (vec![errors, data], Vec::new());
        while !open.is_empty() {
            let frame = spdy::read(&mut from_pod).await?.context("the connection to the pod ended")?;
            if frame.stream == errors {
                message.extend(frame.data);
                message.truncate(MAX_ERROR_BYTES);
            } else if to_client.write_all(&frame.data).await.is_err() {
                break;
            }
            open.retain(|stream| *stream != frame.stream || !frame.is_last);
        }
        ensure!(message.is_empty(), "{}", String::from_utf8_lossy(&message));
        reset_on_close(to_client.as_ref(), false);
        Ok(())
    };
    tokio::select! {
        ended = down => ended,
        // After a failed write, `down` still delivers what has arrived, and reports how it ended.
        Ok(()) = up => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn ports_are_found_by_number_and_name() {
        let pod = json!({"spec": {"containers": [{"ports": [{"name": "web", "containerPort": 8080}]}]}});
        let service = json!({"spec": {"ports": [
            {"name": "http", "port": 80, "targetPort": "web"},
            {"port": 53, "protocol": "UDP"}, {"port": 53, "protocol": "TCP", "targetPort": 5353}, {"port": 69, "protocol": "UDP"},
        ]}});
        for (word, service, expected) in [
            ("81", None, Some((81, 81))),
            (":web", None, Some((0, 8080))),
            ("http", Some(&service), Some((80, 8080))),
            ("9:53", Some(&service), Some((9, 5353))),
            ("69", Some(&service), None),
            ("8080", Some(&service), None),
            ("70000:1", None, None),
            ("1:", None, None),
        ] {
            assert_eq!(ports(word, service, &pod).ok(), expected, "{word}");
        }
    }

    #[tokio::test]
    async fn a_long_error_from_the_pod_is_cut() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (connection, pod) = tokio::io::duplex(1 << 20);
        let mut pod = spdy::Writer::new(pod);
        // A client numbers its streams 1 and 3: errors, then data.
        pod.send(1, &vec![b'x'; 3 * MAX_ERROR_BYTES]).await.unwrap();
        for stream in [1, 3] {
            pod.close(stream).await.unwrap();
        }
        let error = splice(client, connection, 80).await.unwrap_err();
        assert_eq!(error.to_string(), "x".repeat(MAX_ERROR_BYTES));
    }

    #[tokio::test]
    async fn the_local_connection_is_reset_unless_the_pod_ended_its_response() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let reset = Err(std::io::ErrorKind::ConnectionReset);
        for (error, closed, expected) in
            [("", &[1, 3][..], Ok(4)), ("", &[], reset), ("failed", &[1, 3], reset)]
        {
            let mut frames = Vec::new();
            let mut pod = spdy::Writer::new(&mut frames);
            pod.send(3, b"data").await.unwrap();
            pod.send(1, error.as_bytes()).await.unwrap();
            for stream in closed {
                pod.close(*stream).await.unwrap();
            }

            let mut user = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let (client, _) = listener.accept().await.unwrap();
            reset_on_close(&client, true);
            let ended = splice(client, tokio::io::join(&frames[..], tokio::io::sink()), 80).await;
            assert_eq!(ended.is_ok(), expected.is_ok());
            assert_eq!(user.read_to_end(&mut Vec::new()).await.map_err(|error| error.kind()), expected);
        }
    }
}
