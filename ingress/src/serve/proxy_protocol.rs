//! Reads the header of HAProxy's PROXY protocol, version 1 or 2, and no byte beyond it.

use std::io;
use std::net::{IpAddr, SocketAddr};

use tokio::io::{AsyncRead, AsyncReadExt};

const SIGNATURE: [u8; 12] = *b"\r\n\r\n\0\r\nQUIT\n";
/// The specification's limit on a line of version 1.
const MAX_LINE: usize = 107;
const LOCAL: u8 = 0x20;
const PROXY: u8 = 0x21;
const TCP4: u8 = 0x11;
const TCP6: u8 = 0x21;

/// The client's address, and the load balancer's port to which it connected.
type Ends = (SocketAddr, u16);

/// Returns `None` for the load balancer's own connection, such as a health check.
pub(super) async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<Ends>> {
    let mut start = vec![0; SIGNATURE.len()];
    stream.read_exact(&mut start).await?;
    let parsed = if start == SIGNATURE {
        let [command, family, high, low] = stream.read_u32().await?.to_be_bytes();
        let mut body = vec![0; u16::from_be_bytes([high, low]).into()];
        stream.read_exact(&mut body).await?;
        match (command, family) {
            (PROXY, TCP4) => binary::<4>(&body).map(Some),
            (PROXY, TCP6) => binary::<16>(&body).map(Some),
            (PROXY | LOCAL, _) => Some(None),
            _ => None,
        }
    } else {
        while start.starts_with(b"PROXY ") && !start.ends_with(b"\n") && start.len() < MAX_LINE {
            start.push(stream.read_u8().await?);
        }
        text(&start)
    };
    parsed.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "invalid PROXY protocol header"))
}

fn binary<const N: usize>(body: &[u8]) -> Option<Ends>
where
    IpAddr: From<[u8; N]>,
{
    let port = |at: usize| Some(u16::from_be_bytes(*body.get(at..)?.first_chunk()?));
    let client = SocketAddr::new(IpAddr::from(*body.first_chunk::<N>()?), port(2 * N)?);
    Some((client, port(2 * N + 2)?))
}

fn text(line: &[u8]) -> Option<Option<Ends>> {
    match str::from_utf8(line).ok()?.strip_suffix("\r\n")?.split(' ').collect::<Vec<_>>()[..] {
        ["PROXY", "UNKNOWN", ..] => Some(None),
        ["PROXY", "TCP4" | "TCP6", address, _, port, own_port] => {
            let client = SocketAddr::new(address.parse().ok()?, port.parse().ok()?);
            Some(Some((client, own_port.parse().ok()?)))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_header_is_read_to_its_end_and_no_further() {
        let binary = |rest: &[u8]| [&SIGNATURE, rest].concat();
        for (header, expected) in [
            (b"PROXY TCP4 192.0.2.1 192.0.2.2 7 443\r\n".to_vec(), "Some((192.0.2.1:7, 443))"),
            (b"PROXY TCP6 2001:db8::1 ::1 7 443\r\n".to_vec(), "Some(([2001:db8::1]:7, 443))"),
            (b"PROXY UNKNOWN\r\n".to_vec(), "None"),
            (
                binary(&[0x21, 0x11, 0, 15, 192, 0, 2, 1, 192, 0, 2, 2, 0, 7, 1, 187, 4, 0, 0]),
                "Some((192.0.2.1:7, 443))",
            ),
            (binary(&[0x20, 0, 0, 0]), "None"),
        ] {
            let mut stream = &[&header[..], b"GET"].concat()[..];
            assert_eq!(format!("{:?}", read(&mut stream).await.unwrap()), expected);
            assert_eq!(stream, b"GET");
            for length in 0..header.len() {
                assert!(read(&mut &header[..length]).await.is_err());
            }
        }
        for header in [b"GET / HTTP/1.1\r\n".to_vec(), b"PROXY ".repeat(30), binary(&[0x21, 0x21, 0, 1, 0])] {
            assert_eq!(read(&mut &header[..]).await.unwrap_err().kind(), io::ErrorKind::InvalidData);
        }
    }
}
