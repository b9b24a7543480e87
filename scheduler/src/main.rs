//! The `windlass-scheduler` process: flags, logs, the operators' port and signals.

use clap::Parser;
use client::kubeadm::SecurePortArgs;
use client::kubeconfig::KubeconfigArgs;
use client::leader::LeaderArgs;
use process::logging::{self, LogArgs};
use process::{Drain, Health, OpsArgs};

/// Assigns pods to nodes: filters the nodes that can take a pod, scores them, binds the pod to the
/// best, and makes room for important pods.
#[derive(Debug, Parser)]
#[command(version)]
struct Args {
    #[command(flatten)]
    api: KubeconfigArgs,
    #[command(flatten)]
    leader: LeaderArgs,
    #[command(flatten)]
    ops: OpsArgs,
    #[command(flatten)]
    log: LogArgs,
    #[command(flatten)]
    secure_port: SecurePortArgs,
    #[command(flatten)]
    autoscaler: windlass_scheduler::AutoscalerArgs,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    logging::init(&args.log);
    args.secure_port.warn();
    let lease = args.leader.options(windlass_scheduler::LEASE)?;
    let (drain, health) = (Drain::new(), Health::new());
    args.ops.serve(([127, 0, 0, 1], 10259).into(), health.clone(), &drain).await?;
    let client = args.api.client("windlass-scheduler")?;
    args.secure_port.serve(&client, &health, &drain).await?;
    let election = windlass_scheduler::start_with_autoscaler(client, lease, args.autoscaler, health, &drain);
    election.until_signal(windlass_scheduler::DRAIN_LIMIT).await?;
    Ok(())
}
