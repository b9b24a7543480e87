//! The kubelet's gRPC servers on Unix sockets.

use std::os::unix::fs::{DirBuilderExt, FileTypeExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::service::TowerToHyperService;
use process::Drain;
use tokio::net::UnixListener;
use tokio::sync::Semaphore;
use tonic::service::Routes;
use tracing::{debug, warn};

use super::authority;

/// The file name of the sockets for device plugins and pod resources.
pub(super) const KUBELET: &str = "kubelet.sock";
/// The limit on open connections of one server; further clients wait.
const MAX_CONNECTIONS: usize = 256;
const ACCEPT_RETRY: Duration = Duration::from_secs(1);

/// Listens on a socket for root alone, in place of an earlier kubelet's. With `clear`, all other sockets
/// in its directory are removed first.
fn listen(socket: &Path, clear: bool) -> io::Result<UnixListener> {
    if std::os::unix::net::UnixStream::connect(socket).is_ok() {
        return Err(io::Error::new(io::ErrorKind::AddrInUse, "another kubelet listens there"));
    }
    let directory = socket.parent().unwrap_or(socket);
    fs::DirBuilder::new().recursive(true).mode(0o750).create(directory)?;
    if clear {
        // Device plugins put their sockets there.
        crate::host::selinux::Label::Shared.apply_if_enabled(directory);
    }
    for entry in fs::read_dir(directory)?.flatten() {
        let is_stale =
            entry.path() == socket || (clear && entry.file_type().is_ok_and(|kind| kind.is_socket()));
        // A plugin may be removing its own.
        if is_stale && let Err(error) = fs::remove_file(entry.path()) {
            debug!(%error, socket = %entry.path().display(), "cannot remove a socket");
        }
    }
    let listener = UnixListener::bind(socket)?;
    fs::set_permissions(socket, fs::Permissions::from_mode(0o600))?;
    Ok(listener)
}

/// Serves on `socket` until the drain. For `clear`, see [`listen`].
pub(crate) fn serve(socket: &Path, clear: bool, routes: Routes, drain: &Drain) -> io::Result<()> {
    let listener = listen(socket, clear)?;
    let (connections, permits) = (drain.clone(), Arc::new(Semaphore::new(MAX_CONNECTIONS)));
    drain.spawn_until_drain("socket", async move {
        while let Ok(permit) = permits.clone().acquire_owned().await {
            let (read, write) = match listener.accept().await {
                Ok((stream, _)) => stream.into_split(),
                Err(error) => {
                    warn!(%error, "cannot accept a connection on a socket of the kubelet");
                    tokio::time::sleep(ACCEPT_RETRY).await;
                    continue;
                }
            };
            let stream = TokioIo::new(tokio::io::join(authority::replaced(read), write));
            let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            let connection = server.serve_connection(stream, TowerToHyperService::new(routes.clone()));
            connections.spawn_until_drain("socket connection", async move {
                if let Err(error) = connection.await {
                    debug!(%error, "connection to a socket of the kubelet failed");
                }
                drop(permit);
            });
        }
    });
    Ok(())
}
