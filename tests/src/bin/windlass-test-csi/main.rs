//! A CSI node plugin for tests, run on a lab node: `windlass-test-csi DRIVER NODE DIRECTORY`.
//!
//! A volume is the entry of DIRECTORY named by its handle: a directory, or a device node for a block volume.
//! Nodes that see the same DIRECTORY share their volumes. Calls are logged to `DIRECTORY/calls`. Staging
//! hangs while `DIRECTORY/HANDLE.hang` exists, and writes `hanging` to it. The driver ends
//! when its standard input closes, and leaves its mounts.

mod node;

use std::path::PathBuf;

use anyhow::{Context, Result};
use proto::csi::node_server::NodeServer;
use proto::plugin_registration::registration_server::{Registration, RegistrationServer};
use proto::plugin_registration::{InfoRequest, PluginInfo, RegistrationStatus, RegistrationStatusResponse};
use tokio_stream::wrappers::UnixListenerStream;
use tonic::{Request, Response, Status};

const REGISTRY: &str = "/var/lib/kubelet/plugins_registry";

type Reply<T> = Result<Response<T>, Status>;

#[derive(Clone)]
struct Driver {
    name: String,
    node: String,
    directory: PathBuf,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let arguments = <[String; 3]>::try_from(Vec::from_iter(std::env::args().skip(1)));
    let [name, node, directory] = arguments.ok().context("usage: windlass-test-csi DRIVER NODE DIRECTORY")?;
    let socket = PathBuf::from(format!("{REGISTRY}/{name}-reg.sock"));
    std::fs::create_dir_all(REGISTRY)?;
    if socket.exists() {
        std::fs::remove_file(&socket)?;
    }
    let incoming = UnixListenerStream::new(tokio::net::UnixListener::bind(&socket)?);
    let driver = Driver { name, node, directory: directory.into() };
    let server = tonic::transport::Server::builder()
        .add_service(NodeServer::new(driver.clone()))
        .add_service(RegistrationServer::new(driver));
    let (mut input, mut sink) = (tokio::io::stdin(), tokio::io::sink());
    tokio::select! {
        served = server.serve_with_incoming(incoming) => served?,
        closed = tokio::io::copy(&mut input, &mut sink) => closed.map(drop)?,
    }
    Ok(std::fs::remove_file(socket)?)
}

#[tonic::async_trait]
impl Registration for Driver {
    async fn get_info(&self, _: Request<InfoRequest>) -> Reply<PluginInfo> {
        Ok(Response::new(PluginInfo {
            r#type: "CSIPlugin".to_owned(),
            name: self.name.clone(),
            endpoint: String::new(),
            supported_versions: vec!["1.0.0".to_owned()],
        }))
    }

    async fn notify_registration_status(
        &self,
        status: Request<RegistrationStatus>,
    ) -> Reply<RegistrationStatusResponse> {
        if !status.get_ref().plugin_registered {
            eprintln!("not registered: {}", status.get_ref().error);
        }
        Ok(Response::new(RegistrationStatusResponse {}))
    }
}
