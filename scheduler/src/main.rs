//! The `windlass-scheduler` binary: flags, logging, the health and metrics ports, and signals.

use std::env::args_os;
use std::path::Path;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser};
use client::kubeconfig::KubeconfigArgs;
use client::leader::LeaderArgs;
use client::secure_port::SecurePortArgs;
use process::logging::{self, LogArgs};
use process::{Drain, Health, OpsArgs};
use tokio::runtime::Builder;
use tracing::warn;
use windlass_scheduler::Config;

#[global_allocator]
static ALLOCATOR: allocator::MiMalloc = allocator::MiMalloc;

/// The Kubernetes scheduler: filters and scores nodes for each pending pod, binds it to the best one, and preempts
/// pods of lower priority if none fits.
#[derive(Debug, Parser)]
#[command(version)]
struct Args {
    /// A KubeSchedulerConfiguration: profiles, plugins and extenders. The --leader-elect-* flags override it.
    #[arg(long, value_name = "FILE", value_parser = read_config)]
    config: Option<Config>,
    #[command(flatten)]
    api: KubeconfigArgs,
    #[command(flatten)]
    leader: LeaderArgs,
    /// Fill the caches only after winning the leader election. Overrides delayCacheUntilActive of --config.
    #[arg(long, num_args = 0..=1, default_missing_value = "true")]
    delay_cache_until_active: Option<bool>,
    #[command(flatten)]
    ops: OpsArgs,
    #[command(flatten)]
    log: LogArgs,
    #[command(flatten)]
    features: process::features::FeatureArgs,
    #[command(flatten)]
    secure_port: SecurePortArgs,
    #[command(flatten)]
    autoscaler: windlass_scheduler::AutoscalerArgs,
}

/// Reads the file while the flags are parsed, so that `--config=FILE --help` checks it: wladm relies on that.
fn read_config(path: &str) -> Result<Config, String> {
    Config::read(Path::new(path)).map_err(|error| format!("{:#}", anyhow::Error::from(error)))
}

/// Responds to `--help` only after the file's `leaderElection` is checked, together with the flags that override it.
fn flags() -> ArgMatches {
    let has_config = args_os().any(|one| one.as_encoded_bytes().starts_with(b"--config"));
    let (help, others): (Vec<_>, Vec<_>) = args_os().partition(|one| has_config && one == "--help");
    let flags = Args::command().get_matches_from(others);
    let lease =
        flags.get_one::<Config>("config").map(|config| config.lease(&flags, windlass_scheduler::LEASE));
    if let Some(Err(error)) = lease {
        clap::Error::raw(ErrorKind::ValueValidation, format!("invalid --config: {error}\n")).exit();
    }
    if help.is_empty() { flags } else { Args::command().get_matches_from(args_os().take(1).chain(help)) }
}

/// This runtime holds the Lease and serves health; scheduling has one of its own.
#[tokio::main(worker_threads = 1)]
async fn main() -> anyhow::Result<()> {
    let workers =
        Builder::new_multi_thread().enable_all().on_thread_park(allocator::collect_if_due).build()?;
    process::count_tasks("workers", workers.handle());
    let result = run(workers.handle().clone()).await;
    workers.shutdown_background();
    result
}

async fn run(workers: tokio::runtime::Handle) -> anyhow::Result<()> {
    let flags = flags();
    let mut args = Args::from_arg_matches(&flags)?;
    logging::init(&args.log);
    args.features.check()?;
    args.features.apply();
    process::zpages::init("kube-scheduler", &[], &Args::command(), &flags);
    process::quarantine_stalls();
    args.secure_port.warn();
    let lease = match &args.config {
        Some(config) => config.lease(&flags, windlass_scheduler::LEASE)?,
        None => args.leader.options(windlass_scheduler::LEASE)?,
    };
    let config = args.config.unwrap_or_default().with_delayed_cache(args.delay_cache_until_active);
    config.warnings().iter().for_each(|warning| warn!("--config: {warning}"));
    if let Some(path) = config.kubeconfig() {
        if flags.value_source("kubeconfig") == Some(ValueSource::CommandLine) && args.api.kubeconfig != path {
            warn!("--kubeconfig has no effect: clientConnection.kubeconfig of --config overrides it");
        }
        args.api.kubeconfig = path.to_owned();
    }
    let (drain, health) = (Drain::new(), Health::new());
    if lease.is_none() || !config.delays_cache() {
        // Without this, /readyz passes until the scheduling task has added its checks, which it does only after the
        // first response to a request for the Lease.
        health.readiness_check(windlass_scheduler::SYNC_CHECK);
    }
    fail_on_shutdown(&health, &drain);
    args.ops.serve(([127, 0, 0, 1], defaults::port::SCHEDULER_OPS).into(), health.clone(), &drain).await?;
    let client = args.api.client("windlass-scheduler")?;
    args.secure_port.serve(&client, &health, &drain).await?;
    // A client's connections run on the runtime that it was made on.
    let worker = {
        let _entered = workers.enter();
        args.api.client("windlass-scheduler")?
    };
    let election =
        windlass_scheduler::start(client, (workers, worker), lease, config, args.autoscaler, health, &drain);
    election.until_signal(windlass_scheduler::DRAIN_LIMIT).await?;
    Ok(())
}

/// Adds upstream's `shutdown` check.
fn fail_on_shutdown(health: &Health, drain: &Drain) {
    let check = health.readiness_check("shutdown");
    check.pass();

    let draining = drain.clone();
    drain.spawn("shutdown check", async move {
        draining.draining().await;
        check.fail("process is shutting down");
    });
}
