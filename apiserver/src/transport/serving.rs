//! The serving certificate and the advertise address.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use process::Reloading;
use process::tls::read;
use rustls::ServerConfig;

use super::handshake::request_client_certificate;
use crate::settings::Settings;
use crate::tls::{identity, paths};

/// The advertise address: the flag, the bind address, or the default route's source address.
pub(crate) fn address(settings: &Settings) -> IpAddr {
    let serving = &settings.serving;
    let bound =
        Some(serving.bind_address).filter(|address| !address.is_unspecified() && !address.is_loopback());
    // The address is the endpoint of the `kubernetes` Service, so it must be of that Service's family.
    let is_ipv6 =
        serving.bind_address.is_ipv6() && settings.cluster.service_cluster_ip_range[0].addr().is_ipv6();
    serving.advertise_address.or(bound).or_else(|| routed(is_ipv6)).unwrap_or(Ipv4Addr::LOCALHOST.into())
}

fn routed(is_ipv6: bool) -> Option<IpAddr> {
    let (any, outside): (IpAddr, IpAddr) = if is_ipv6 {
        (Ipv6Addr::UNSPECIFIED.into(), Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1).into())
    } else {
        (Ipv4Addr::UNSPECIFIED.into(), Ipv4Addr::new(10, 255, 255, 255).into())
    };

    // Connecting a UDP socket sends nothing; it only picks a source address.
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((outside, 1)).ok()?;
    Some(socket.local_addr().ok()?.ip()).filter(|address| !address.is_unspecified())
}

/// The server's TLS configuration, reloaded when its certificate or the client CAs change.
pub(crate) fn server(settings: &Settings, address: IpAddr) -> anyhow::Result<Reloading<Arc<ServerConfig>>> {
    let (serving, flags) = (settings.serving.clone(), &settings.authentication);
    let cas = paths([&flags.client_ca_file, &flags.requestheader_client_ca_file]);
    let own = paths([&serving.tls_cert_file, &serving.tls_private_key_file]);
    Reloading::new([own, cas.clone()].concat(), move || {
        let (certificate, key) = match identity(&serving.tls_cert_file, &serving.tls_private_key_file)? {
            Some(given) => given,
            None => self_signed(&serving.cert_dir, address)?,
        };
        let config = serving.tls.server_config(&certificate, &key, None)?;
        if cas.is_empty() {
            return Ok(config);
        }

        let texts = cas.iter().map(|path| read(path)).collect::<Result<Vec<_>, _>>()?;
        Ok(request_client_certificate(&config, &texts.join(&b'\n'))?)
    })
}

fn self_signed(directory: &Path, address: IpAddr) -> anyhow::Result<(Vec<u8>, Vec<u8>)> {
    let (certificate, key) = (directory.join("apiserver.crt"), directory.join("apiserver.key"));
    if let (Ok(certificate), Ok(key)) = (std::fs::read(&certificate), std::fs::read(&key)) {
        return Ok((certificate, key));
    }
    let names = [
        "localhost",
        "127.0.0.1",
        "kubernetes",
        "kubernetes.default",
        "kubernetes.default.svc",
        "kubernetes.default.svc.cluster.local",
    ];
    let names: Vec<_> = names.iter().map(|&name| name.to_owned()).chain([address.to_string()]).collect();
    let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let text = rcgen::CertificateParams::new(names)?.self_signed(&pair)?.pem().into_bytes();
    let secret = pair.serialize_pem().into_bytes();
    if let Err(error) = std::fs::create_dir_all(directory).and_then(|()| std::fs::write(&certificate, &text))
    {
        tracing::warn!(%error, "cannot save the self-signed certificate in --cert-dir");
        return Ok((text, secret));
    }
    write_secret(&key, &secret).with_context(|| format!("cannot write {}", key.display()))?;
    Ok((text, secret))
}

fn write_secret(path: &Path, text: &[u8]) -> std::io::Result<()> {
    use std::io::Write;
    use std::os::unix::fs::OpenOptionsExt;
    std::fs::OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(path)?
        .write_all(text)
}
