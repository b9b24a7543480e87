//! Plain HTTP requests, each on a new connection.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

const MAX_RESPONSE_BYTES: u64 = 64 << 20;

/// An IP address as the host of a URL or before a port: in brackets if it is IPv6.
pub fn url_host(address: &str) -> String {
    if address.contains(':') { format!("[{address}]") } else { address.to_owned() }
}

/// Returns the body of a response with status 200. The error of any other is its status line.
pub fn get(address: SocketAddr, host: &str, path: &str, timeout: Duration) -> Result<String> {
    let mut stream = TcpStream::connect_timeout(&address, timeout).context("cannot connect")?;
    stream.set_read_timeout(Some(timeout))?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: {host}\r\n\r\n").as_bytes())?;
    let response = std::io::read_to_string(stream.take(MAX_RESPONSE_BYTES)).context("no response")?;
    let (head, body) = response.split_once("\r\n\r\n").context("the response is truncated")?;
    let status = head.lines().next().unwrap_or_default();
    ensure!(status.contains(" 200 "), "{status}");
    ensure!(!body.is_empty(), "the response has no body");
    Ok(body.to_owned())
}
