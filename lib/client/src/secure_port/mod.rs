//! Upstream's secure port: health for anybody, and metrics and z-pages for the tokens that RBAC allows, over HTTPS.

mod args;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use http::{HeaderMap, StatusCode};
use process::server::Server;
use process::{Drain, Health, Reloading, tls};

pub use self::args::{NO_SECURE_PORT, SecurePortArgs, warn_if};
use crate::delegation::{Delegation, Subject};
use crate::{Client, Error};

/// Served without authentication, as upstream's `--authorization-always-allow-paths` are by default.
const ALWAYS_ALLOWED_PATHS: [&str; 3] = ["/healthz", "/readyz", "/livez"];

/// Why the secure port cannot be served.
#[derive(Debug, thiserror::Error)]
pub enum SecurePortError {
    /// `--secure-port` came without a certificate or a key.
    #[error("--secure-port needs --tls-cert-file and --tls-private-key-file")]
    NoCertificate,
    /// The certificate or the key is unusable.
    #[error("cannot use --tls-cert-file and --tls-private-key-file")]
    Tls(#[source] tls::TlsError),
    /// The address is taken, or not this host's.
    #[error("cannot listen on {0}; --bind-address and --secure-port must not overlap --ops-bind-address")]
    Bind(SocketAddr, #[source] std::io::Error),
}

/// Serves until the drain. The certificate and the key are reloaded when their files change.
async fn serve(
    address: SocketAddr,
    (cert, key): (PathBuf, PathBuf),
    allowed: tls::TlsArgs,
    client: Client,
    health: Health,
    drain: &Drain,
) -> Result<(), SecurePortError> {
    let files = [cert.clone(), key.clone()];
    let load = move || allowed.server_config(&tls::read(&cert)?, &tls::read(&key)?, None);
    let config = Reloading::new(files, load).map_err(SecurePortError::Tls)?;
    let server = Server::bind(address).await.map_err(|error| SecurePortError::Bind(address, error))?;
    let guard = from_fn_with_state(Arc::new(Delegation::new(client)), guard);
    let router = process::ops_routes(health).merge(process::zpages::routes()).route_layer(guard);
    drain.spawn("secure port", server.with_tls(config).public().run(router, drain.clone()));
    Ok(())
}

async fn guard(State(delegation): State<Arc<Delegation>>, request: Request, next: Next) -> Response {
    let (head, body) = request.into_parts();
    match rejection(&delegation, head.uri.path(), &head.headers).await {
        Ok(None) => next.run(Request::from_parts(head, body)).await,
        Ok(Some(rejection)) => rejection.into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

async fn rejection(
    delegation: &Delegation,
    path: &str,
    headers: &HeaderMap,
) -> Result<Option<(StatusCode, String)>, Error> {
    if ALWAYS_ALLOWED_PATHS.contains(&path) {
        return Ok(None);
    }
    let Some(user) = delegation.authenticate(headers).await? else {
        return Ok(Some((StatusCode::UNAUTHORIZED, "Unauthorized".to_owned())));
    };
    if delegation.authorize(&user, "get", Subject::Path(path.to_owned())).await? {
        return Ok(None);
    }
    Ok(Some((StatusCode::FORBIDDEN, format!("forbidden: User {:?} cannot get path {path:?}", user.username))))
}
