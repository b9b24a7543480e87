//! Configures the HTTP/1.1 client of a cluster.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use http::Uri;
use process::https::{self, Proxy};
use process::kubeconfig::Identity;
use process::tls;
use rustls::{ClientConfig, RootCertStore};

use super::schema::Cluster;

const DIAL_TIMEOUT: Duration = Duration::from_secs(30);
/// A silent connection is probed this often, so that a watch notices a server that was cut off.
const KEEP_ALIVE: Duration = Duration::from_secs(15);

/// Builds a client for `server`. Without `ca` it trusts the system's roots.
pub(super) fn client(
    server: &Uri,
    cluster: &Cluster,
    ca: Option<&[u8]>,
    identity: Option<&Identity>,
) -> Result<https::Client> {
    let is_insecure = cluster.insecure_skip_tls_verify == Some(true);
    ensure!(
        !is_insecure || ca.is_none(),
        "specifying a root certificates file with the insecure flag is not allowed"
    );
    ca.map(tls::certificates).transpose().context("unable to load root certificates")?;
    let proxy = cluster.proxy_url.clone().map_or(Proxy::Environment, Proxy::Url);
    let is_tls = |uri: &Uri| uri.scheme_str() == Some("https");
    let has_tls = proxy.for_server(server)?.is_some_and(|proxy| is_tls(proxy.uri())) || is_tls(server);
    let identity = identity.map(|(certificate, key)| (&certificate[..], &key[..]));
    if let Some((certificate, key)) = identity {
        tls::certificates(certificate).context("invalid client certificate")?;
        tls::private_key(key).context("invalid client key")?;
    }
    let config = match ca {
        _ if !has_tls => tls::plain_client_config()?,
        Some(ca) => tls::trusting_client_config(ca, identity)?,
        None if is_insecure => tls::unverified_client_config(identity)?,
        None => with_system_roots(identity)?,
    };
    let server_name = cluster.tls_server_name.clone().map(TryInto::try_into).transpose();
    let options = https::Options {
        server_name: server_name.context("invalid tls-server-name")?,
        dial_timeout: Some(DIAL_TIMEOUT),
        tcp_keep_alive: Some(KEEP_ALIVE),
        proxy,
        ..Default::default()
    };
    Ok(https::client(config, options))
}

/// Trusts `SSL_CERT_FILE` and `SSL_CERT_DIR`, or else the system's CAs.
fn with_system_roots(identity: Option<(&[u8], &[u8])>) -> Result<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    ensure!(!roots.is_empty(), "the system has no CA certificates; install them, or set SSL_CERT_FILE");
    let builder =
        ClientConfig::builder_with_provider(tls::provider()).with_safe_default_protocol_versions()?;
    let builder = builder.with_root_certificates(roots);
    Ok(match identity {
        Some((certificate, key)) => tls::with_identity(builder, certificate, key)?,
        None => builder.with_no_client_auth(),
    })
}
