//! WireGuard's cross-platform configuration protocol, which wireguard-go serves on a Unix socket.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use super::DEVICE;
use netlink::wireguard::{Device, Key, Update};

const TIMEOUT: Duration = Duration::from_secs(5);
/// A peer takes about 500 bytes.
const MAX_RESPONSE_BYTES: u64 = 16 << 20;

/// A connection to the process that runs the device.
pub(super) struct Uapi(UnixStream);

impl Uapi {
    pub(super) fn connect() -> io::Result<Self> {
        let stream = UnixStream::connect(format!("/var/run/wireguard/{DEVICE}.sock"))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        Ok(Self(stream))
    }

    pub(super) fn get(&mut self) -> io::Result<Device> {
        decode(&self.request("get=1\n\n")?)
            .ok_or_else(|| io::Error::other("wireguard-go sent a malformed response"))
    }

    pub(super) fn set(&mut self, update: &Update) -> io::Result<()> {
        self.request(&format!("set=1\n{}\n\n", encode(update).join("\n"))).map(drop)
    }

    /// Returns the lines before `errno=0`.
    fn request(&mut self, request: &str) -> io::Result<Vec<String>> {
        self.0.write_all(request.as_bytes())?;
        let lines = BufReader::new((&self.0).take(MAX_RESPONSE_BYTES)).lines();
        let lines: io::Result<Vec<_>> =
            lines.take_while(|line| !line.as_ref().is_ok_and(String::is_empty)).collect();
        let mut lines =
            lines.map_err(|error| io::Error::other(format!("no response from wireguard-go: {error}")))?;
        match lines.pop().and_then(|last| last.strip_prefix("errno=")?.parse::<i32>().ok()) {
            Some(0) => Ok(lines),
            Some(number) => Err(io::Error::from_raw_os_error(number.saturating_abs())),
            None => Err(io::Error::other("wireguard-go sent an incomplete response")),
        }
    }
}

fn encode(update: &Update) -> Vec<String> {
    let hex = |key: &Key| key.map(|byte| format!("{byte:02x}")).concat();
    match update {
        Update::Interface { private_key, port } => {
            vec![format!("private_key={}", hex(private_key)), format!("listen_port={port}")]
        }
        Update::RemovePeer(key) => vec![format!("public_key={}", hex(key)), "remove=true".to_owned()],
        Update::SetPeer(key, peer) => {
            let mut lines = vec![format!("public_key={}", hex(key)), "replace_allowed_ips=true".to_owned()];
            lines.extend(peer.allowed_ips.iter().map(|range| format!("allowed_ip={range}")));
            lines.extend(peer.endpoint.map(|endpoint| format!("endpoint={endpoint}")));
            lines.push(format!("persistent_keepalive_interval={}", peer.keepalive_seconds));
            lines
        }
    }
}

fn decode(lines: &[String]) -> Option<Device> {
    let (mut device, mut peer) = (Device::default(), None);
    for line in lines {
        match line.split_once('=')? {
            ("private_key", key) => device.private_key = decode_key(key)?,
            ("listen_port", port) => device.port = port.parse().ok()?,
            ("public_key", key) => peer = Some(device.peers.entry(decode_key(key)?).or_default()),
            ("endpoint", endpoint) => peer.as_mut()?.endpoint = endpoint.parse().ok(),
            ("persistent_keepalive_interval", seconds) => {
                peer.as_mut()?.keepalive_seconds = seconds.parse().ok()?
            }
            ("allowed_ip", range) => _ = peer.as_mut()?.allowed_ips.insert(range.parse().ok()?),
            _ => {}
        }
    }
    Some(device)
}

fn decode_key(hex: &str) -> Option<Key> {
    let bytes = (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok());
    bytes.collect::<Option<Vec<_>>>()?.try_into().ok()
}
