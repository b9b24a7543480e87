//! `windlass-ingress`: serves Ingresses and Gateway API routes.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use clap::Parser;
use client::kubeconfig::KubeconfigArgs;
use client::leader::LeaderArgs;
use process::logging::{self, LogArgs};
use process::{Drain, Health, OpsArgs};
use tokio::runtime::Builder;
use tracing::info;
use windlass_ingress::{routes, serve, startup};

/// The system's allocator took a tenth of the time of an HTTP/2 request.
#[global_allocator]
static ALLOCATOR: allocator::MiMalloc = allocator::MiMalloc;

/// The default address of health and metrics. It avoids ingress-nginx's host ports, 10245 to 10247 and 10254.
const OPS_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), defaults::port::INGRESS_OPS);
/// The time for the controller to hand over to other replicas at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves Ingresses and Gateway API routes.
#[derive(Debug, Parser)]
#[command(version)]
#[command(mut_arg("leader_elect_resource_namespace", |flag| flag.default_value(routes::LEASE)))]
#[command(mut_arg("leader_elect_resource_name", |flag| flag.help("Name of the leader election Lease; by default windlass-ingress")))]
struct Flags {
    #[command(flatten)]
    api: KubeconfigArgs,
    /// Wait until the --kubeconfig file exists before starting.
    #[arg(long)]
    wait_for_kubeconfig: bool,
    /// When started as root, switch to this user and group ID and drop all capabilities but CAP_NET_BIND_SERVICE.
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u32).range(1..i64::from(u32::MAX)))]
    run_as_user: Option<u32>,
    #[command(flatten)]
    routes: routes::Options,
    #[command(flatten)]
    serve: serve::Options,
    #[command(flatten)]
    leader: LeaderArgs,
    #[command(flatten)]
    ops: OpsArgs,
    #[command(flatten)]
    log: LogArgs,
}

fn main() -> anyhow::Result<()> {
    let flags = Flags::parse();
    logging::init(&flags.log);
    process::quarantine_stalls();
    let awaited = Some(&flags.api.kubeconfig).filter(|path| flags.wait_for_kubeconfig && !path.exists());
    if let Some(directory) =
        awaited.and_then(|path| path.parent()).filter(|path| *path != Path::new("") && !path.exists())
    {
        std::fs::create_dir_all(directory)
            .and_then(|()| std::fs::set_permissions(directory, PermissionsExt::from_mode(0o755)))
            .with_context(|| format!("cannot create {}", directory.display()))?;
    }
    if let Some(id) = flags.run_as_user {
        startup::drop_privileges(id).context("--run-as-user needs root")?;
    }
    if let Some(path) = awaited {
        info!(path = %path.display(), "waiting for the kubeconfig to be created");
        startup::wait_for(path).with_context(|| format!("cannot wait for {}", path.display()))?;
    }
    let runtime =
        Builder::new_current_thread().enable_all().on_thread_park(allocator::collect_if_due).build()?;
    runtime.block_on(run(flags))
}

async fn run(flags: Flags) -> anyhow::Result<()> {
    let (drain, serving, health) = (Drain::new(), Drain::new(), Health::new());
    let (synced, limit) = (health.check("routes"), flags.serve.drain_timeout + Duration::from_secs(1));
    flags.ops.serve(OPS_ADDRESS, health, &drain).await?;
    let (client, lease) = (flags.api.client("windlass-ingress")?, flags.leader.options(routes::LEASE)?);
    let (registry, access_log) = (prometheus::default_registry(), Box::new(std::io::stdout()));
    let server = serve::Server::start(flags.serve, registry, access_log, &serving)?;
    routes::start(flags.routes, &client, lease, &server, synced, &drain)?;
    drain.until_signal(DRAIN_TIMEOUT).await?;
    serving.begin();
    Ok(serving.until_signal(limit).await?)
}
