//! A device plugin or a DRA driver for tests. It speaks the real protocols, and its two devices are
//! /dev/zero under other names.
//!
//! Run it on a node as `windlass-test-devices plugin RESOURCE` or `windlass-test-devices driver NAME`.
//! Each line on standard input names the devices that are unhealthy from then on; at its end the process
//! exits. Each call from the kubelet that changes something is a line on standard output.

mod driver;
mod plugin;

use std::path::Path;

use anyhow::{Result, bail};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::UnixListener;
use tokio::sync::watch;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::service::Routes;
use tonic::transport::Server;

const DEVICES: [&str; 2] = ["dev-0", "dev-1"];
const HOST_DEVICE: &str = "/dev/zero";

type Reply<T> = Result<tonic::Response<T>, tonic::Status>;
/// The last line of standard input.
type Unhealthy = watch::Receiver<String>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [role, name] = &arguments[..] else { bail!("usage: windlass-test-devices plugin|driver NAME") };
    let (lines, unhealthy) = watch::channel(String::new());
    let socket = match role.as_str() {
        "plugin" => plugin::start(name, unhealthy),
        "driver" => driver::start(name, unhealthy)?,
        other => bail!("{other:?} is neither plugin nor driver"),
    };
    let mut input = BufReader::new(tokio::io::stdin()).lines();
    while let Some(line) = input.next_line().await? {
        lines.send_replace(line);
    }
    Ok(std::fs::remove_file(socket)?)
}

fn serve(socket: &Path, routes: Routes) -> Result<()> {
    if socket.exists() {
        std::fs::remove_file(socket)?;
    }
    let incoming = UnixListenerStream::new(UnixListener::bind(socket)?);
    tokio::spawn(Server::builder().add_routes(routes).serve_with_incoming(incoming));
    Ok(())
}
