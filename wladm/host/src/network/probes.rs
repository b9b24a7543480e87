//! A TCP connection and a DNS query, from an [`Endpoint`] or from the host.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use futures_util::future::select_ok;
use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RData, RecordType};
use tokio::net::{TcpSocket, UdpSocket};
use tokio::time::{sleep, timeout};

use super::endpoint::Endpoint;

/// Each attempt has a source port of its own, so that a Service may choose another backend than one that just died.
const ATTEMPTS: u32 = 5;
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(300);
/// The kernel completes a handshake, however busy the listening process is.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// A resolver's default is 5 s.
const QUERY_TIMEOUT: Duration = Duration::from_secs(4);
const MAX_RESPONSE_BYTES: usize = 512;

/// Connects from `source`, or from the host's own namespace.
pub(crate) async fn connect(source: Option<&Endpoint>, target: SocketAddr) -> io::Result<()> {
    let open = || if target.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
    let attempt = || async move {
        let socket = source.map_or_else(open, |endpoint| endpoint.enter(open))?;
        socket.connect(target).await.map(drop)
    };
    first_success(CONNECT_TIMEOUT, attempt).await
}

/// The addresses that `server` gives for `name`, of the server's own family. A negative response has none.
pub(crate) async fn resolve(source: &Endpoint, server: SocketAddr, name: &str) -> io::Result<Vec<IpAddr>> {
    let (kind, any) = match server {
        SocketAddr::V4(_) => (RecordType::A, IpAddr::from(Ipv4Addr::UNSPECIFIED)),
        SocketAddr::V6(_) => (RecordType::AAAA, IpAddr::from(Ipv6Addr::UNSPECIFIED)),
    };
    let mut query = Message::query();
    query.add_query(Query::query(Name::from_ascii(name).map_err(io::Error::other)?, kind));
    let query = &query.to_vec().map_err(io::Error::other)?;
    let attempt = || async move {
        let socket = source.enter(|| std::net::UdpSocket::bind((any, 0)))?;
        socket.set_nonblocking(true)?;
        let socket = UdpSocket::from_std(socket)?;
        socket.connect(server).await?;
        socket.send(query).await?;
        let mut buffer = [0; MAX_RESPONSE_BYTES];
        let length = socket.recv(&mut buffer).await?;
        let response = Message::from_vec(&buffer[..length]).map_err(io::Error::other)?;
        let addresses = response.answers.iter().filter_map(|record| match &record.data {
            RData::A(address) => Some(IpAddr::from(address.0)),
            RData::AAAA(address) => Some(IpAddr::from(address.0)),
            _ => None,
        });
        Ok(addresses.collect())
    };
    first_success(QUERY_TIMEOUT, attempt).await
}

/// Starts attempts one after the other until one succeeds; a healthy target sees only the first.
async fn first_success<T, F>(limit: Duration, attempt: impl Fn() -> F) -> io::Result<T>
where
    F: Future<Output = io::Result<T>>,
{
    let mut attempts = Vec::new();
    for number in 0..ATTEMPTS {
        let attempt = attempt();
        attempts.push(Box::pin(async move {
            sleep(ATTEMPT_INTERVAL * number).await;
            let result = timeout(limit, attempt).await;
            result.unwrap_or_else(|_| Err(io::Error::new(io::ErrorKind::TimedOut, "no response")))
        }));
    }
    Ok(select_ok(attempts).await?.0)
}
