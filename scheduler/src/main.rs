//! The `windlass-scheduler` process: flags, logs, the operators' port and signals.

use clap::{ArgAction, Parser};
use client::kubeconfig::KubeconfigArgs;
use process::logging::{self, LogArgs};
use process::{Drain, Health, OpsArgs};

/// Assigns pods to nodes: filters the nodes that can take a pod, scores them, binds the pod to the
/// best, and makes room for important pods.
#[derive(Debug, Parser)]
#[command(version)]
struct Args {
    #[command(flatten)]
    api: KubeconfigArgs,
    /// Act only while holding the lease kube-system/kube-scheduler.
    #[arg(long, default_value_t = true, num_args = 0..=1, default_missing_value = "true", action = ArgAction::Set)]
    leader_elect: bool,
    #[command(flatten)]
    ops: OpsArgs,
    #[command(flatten)]
    log: LogArgs,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    logging::init(&args.log);
    let (drain, health) = (Drain::new(), Health::new());
    args.ops.serve(([127, 0, 0, 1], 10259).into(), health.clone(), &drain).await?;
    let client = args.api.client("windlass-scheduler")?;
    let election = windlass_scheduler::start(client, args.leader_elect, health, &drain);
    election.until_signal(windlass_scheduler::DRAIN_LIMIT).await?;
    Ok(())
}
