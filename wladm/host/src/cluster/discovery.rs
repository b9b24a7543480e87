//! Token-based discovery, as in kubeadm: a joining host finds the pinned CA in the server's TLS handshake. No
//! credential is sent before the server has proved, on a second connection, that it has a certificate of that CA.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::{Client, Credentials};
use jiff::{SignedDuration, Timestamp};
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::connect;
use super::token::Token;
use crate::machine::API_PORT;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(20);
/// Well inside the five minutes by which signed certificates are backdated.
pub const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(1);
const SET_CLOCK: &str = "synchronize the clocks, for instance with `timedatectl set-ntp true`";

/// A verified API server.
pub struct VerifiedServer {
    /// Authenticates with the token.
    pub client: Client,
    /// The address that responded.
    pub peer: IpAddr,
}

/// Connects to `address`: `HOST`, `HOST:PORT` or an `https://` URL.
pub async fn contact(address: &str, token: &Token) -> Result<VerifiedServer> {
    let (host, port) = split(address)?;
    let authority = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    let shown = tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake(&host, port)).await;
    let (peer, chain) = shown.unwrap_or_else(|_| Err(anyhow!("no response"))).with_context(|| {
        format!("cannot reach an API server at {authority}: check the address, and that no firewall blocks the port")
    })?;
    let Some(ca) = chain.iter().find(|one| crate::pki::pin(one).is_ok_and(|pin| pin == token.pin)) else {
        bail!(
            "the server at {authority} does not have the CA that the token pins: the token is another \
             cluster's or older than a CA rotation. Create one there with `wladm token create`"
        );
    };
    let (_, leaf) = x509_parser::parse_x509_certificate(&chain[0])?;
    let (from, until) = (leaf.validity().not_before, leaf.validity().not_after);
    ensure!(
        leaf.validity().is_valid(),
        "the server's certificate is valid from {from} to {until}, and this host's clock says {:.0}: {SET_CLOCK}",
        Timestamp::now()
    );
    let credentials = Credentials { token: Some(token.bearer()), ..Credentials::default() };
    let client = connect::client(&authority, &pem(ca), credentials)?;
    check_clock(&client).await.with_context(|| format!("cannot use the API server at {authority}"))?;
    Ok(VerifiedServer { client, peer })
}

/// A client without credentials that trusts whichever CA the server shows. Its responses prove nothing.
pub(super) async fn unverified_client(address: IpAddr) -> Result<Client> {
    let (_, chain) = handshake(&address.to_string(), API_PORT).await?;
    let cas = String::from_iter(chain.iter().skip(1).map(pem));
    connect::client(&SocketAddr::new(address, API_PORT).to_string(), &cas, Credentials::default())
}

pub(crate) fn pem(certificate: &CertificateDer<'_>) -> String {
    format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", STANDARD.encode(certificate))
}

fn split(address: &str) -> Result<(String, u16)> {
    let address = address.strip_prefix("https://").unwrap_or(address).trim_end_matches('/');
    if let Ok(ip) = address.trim_matches(['[', ']']).parse::<IpAddr>() {
        return Ok((ip.to_string(), API_PORT));
    }
    if let Ok(socket) = address.parse::<SocketAddr>() {
        return Ok((socket.ip().to_string(), socket.port()));
    }
    let (host, port) =
        address.split_once(':').map_or((address, Ok(API_PORT)), |(host, port)| (host, port.parse()));
    let port = port.ok().filter(|_| crate::network::is_dns_name(&host.to_lowercase()));
    Ok((host.to_owned(), port.with_context(|| format!("{address:?} is not HOST or HOST:PORT"))?))
}

async fn handshake(host: &str, port: u16) -> Result<(IpAddr, Vec<CertificateDer<'static>>)> {
    // Nothing is sent on this connection, and the certificates that it shows are checked against the pin.
    let config = process::tls::unverified_client_config(None)?;
    let socket = TcpStream::connect((host, port)).await?;
    let peer = socket.peer_addr()?.ip();
    let name = ServerName::try_from(host.to_owned())?;
    let stream = TlsConnector::from(Arc::new(config)).connect(name, socket).await?;
    Ok((peer, stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec()))
}

async fn check_clock(client: &Client) -> Result<()> {
    let before = Timestamp::now();
    let response = client.rest().send(http::Request::get("/version").body(Default::default())?).await;
    let response = response.map_err(|error| {
        anyhow!("{error}. If its certificate lacks that name, use a control plane's IP address or add it to extraSANs")
    })?;
    let server_time = connect::date(response.headers())?;
    ensure!(
        (before - MAX_CLOCK_SKEW..=Timestamp::now() + MAX_CLOCK_SKEW).contains(&server_time),
        "its clock says {server_time}, this host's {before:.0}: {SET_CLOCK}"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;
    use crate::pki::{Ca, Subject};

    #[test]
    fn addresses_are_read_in_every_usual_form() {
        for (text, host, port) in [
            ("192.0.2.1", "192.0.2.1", 6443),
            ("https://api.example.com:443/", "api.example.com", 443),
            ("fd00::1", "fd00::1", 6443),
            ("[fd00::1]:7443", "fd00::1", 7443),
        ] {
            assert_eq!(split(text).unwrap(), (host.to_owned(), port));
        }
        assert!(split("http://a").is_err() && split("a:b").is_err() && split("").is_err());
    }

    /// Contacts a server that shows the pinned CA and says it is `date`; its own certificate is of that CA or not.
    async fn outcome(is_genuine: bool, date: Timestamp) -> (Result<()>, String) {
        let [pinned, other] = ["ca", "ca"].map(|name| Ca::create(name).unwrap());
        let signer = if is_genuine { &pinned } else { &other };
        let subject = Subject { addresses: vec!["127.0.0.1".to_owned()], ..Subject::user("server", None) };
        let leaf = Ca::new(&signer.public, &signer.private)
            .unwrap()
            .issue(&subject, HANDSHAKE_TIMEOUT * 100)
            .unwrap();
        let chain = leaf.public + &pinned.public;
        let mut config =
            process::tls::server_config(chain.as_bytes(), leaf.private.as_bytes(), None).unwrap();
        Arc::get_mut(&mut config).unwrap().alpn_protocols.clear();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let pin = crate::pki::pin(&process::tls::certificates(pinned.public.as_bytes()).unwrap()[0]).unwrap();
        let token = format!("abc123.0123456789abcdef.{pin}").parse().unwrap();
        let serve = async {
            let mut request = [0; 4096];
            for _ in 0..2 {
                let socket = listener.accept().await.unwrap().0;
                if let Ok(mut stream) = tokio_rustls::TlsAcceptor::from(config.clone()).accept(socket).await
                    && let Ok(1..) = stream.read(&mut request).await
                {
                    let date = date.strftime("%a, %d %b %Y %T GMT");
                    let response = format!("HTTP/1.1 200 OK\r\nDate: {date}\r\nContent-Length: 0\r\n\r\n");
                    stream.write_all(response.as_bytes()).await.unwrap();
                }
            }
            String::from_utf8_lossy(&request).into_owned()
        };
        tokio::join!(async { contact(&address, &token).await.map(drop) }, serve)
    }

    #[tokio::test]
    async fn the_token_goes_only_to_a_server_with_a_certificate_of_the_pinned_ca() {
        let (result, request) = outcome(true, Timestamp::now()).await;
        assert!(result.is_ok() && request.contains("abc123.0123456789abcdef"), "{result:?}");
        let (result, request) = outcome(false, Timestamp::now()).await;
        assert!(result.is_err() && !request.contains("abc123"));
    }

    #[tokio::test]
    async fn a_wrong_clock_is_named() {
        let (result, _) = outcome(true, Timestamp::now() + SignedDuration::from_hours(1)).await;
        assert!(format!("{:#}", result.unwrap_err()).contains("synchronize the clocks"));
    }
}
