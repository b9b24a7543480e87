//! A whole control plane under simulated nodes, alone or in turn with upstream's or another release's: it is filled,
//! timed at a steady rate, restarted, and loses nodes. Wrong results fail the run; times are only reported.

mod balancer;
mod faults;
mod flags;
mod fleet;
mod latency;
mod load;
mod node;
mod phases;
mod plane;
mod protobuf;
mod report;
mod run;
pub(crate) mod simulator;
mod steady;
mod usage;

use std::path::Path;

use anyhow::{Context, Result, ensure};

use crate::contest::{Side, alternate};
use crate::servers::until_signal;
use crate::table::Table;
pub(crate) use flags::Flags;
use flags::{Limits, Phase};
use plane::{Component, Contender};
use run::Run;

/// Runs all rounds and prints the tables, also of a run that fails.
pub(crate) async fn run(flags: &Flags) -> Result<()> {
    // This path stays valid when a build replaces the binary between rounds.
    compare(flags, Path::new("/proc/self/exe")).await
}

async fn compare(flags: &Flags, simulator: &Path) -> Result<()> {
    flags.validate(&Limits::read()?)?;
    let (contenders, mut table) = (contenders(flags)?, Table::default());
    let rounds = async {
        let mut marked = 0;
        for (turn, column) in alternate(flags.rounds.into(), contenders.len() > 1).enumerate() {
            let contender = &contenders[column];
            println!("## {}, round {}\n", contender.name, turn / contenders.len() + 1);
            let mut run = until_signal(Run::start(flags, contender, simulator)).await?;
            let result = until_signal(run_phases(&mut run)).await;
            run.finish(result.is_ok());
            run.report.values.iter().for_each(|(name, value)| table.add(name, column, *value));
            result.with_context(|| format!("{} has failed", contender.name))?;
            marked += run.status.marked_not_ready;
        }
        ensure!(marked == 0, "healthy nodes were marked as not ready {marked} times");
        Ok(())
    };
    let result = rounds.await;
    println!("## Medians and ranges\n");
    table.print(&contenders.iter().map(|contender| contender.name).collect::<Vec<_>>());
    result.inspect(|()| println!("\nThe cluster has converged, and no healthy node was marked as not ready."))
}

fn contenders(flags: &Flags) -> Result<Vec<Contender>> {
    let mut contenders = Vec::new();
    for (flag, name, side, binaries) in [
        ("--ours", "windlass", Side::Windlass, Some(flags.ours.clone())),
        ("--peer", "upstream", Side::Upstream, flags.peer.clone()),
        ("--baseline", "baseline", Side::Windlass, flags.baseline.clone()),
    ] {
        let Some(binaries) = binaries else { continue };
        let contender = Contender { name, side, binaries, is_baseline: flag == "--baseline" };
        for binary in Component::ALL.map(|component| contender.binary(component)) {
            ensure!(binary.is_file(), "{flag}: {} does not exist", binary.display());
        }
        contenders.push(contender);
    }
    Ok(contenders)
}

async fn run_phases(run: &mut Run<'_>) -> Result<()> {
    run.register().await?;
    for phase in run.flags.phases() {
        match phase {
            Phase::Heartbeats => run.heartbeats().await?,
            Phase::Deployments => run.deployments().await?,
            Phase::Fill => run.fill().await?,
            Phase::Steady => run.steady().await?,
            Phase::RollingRestart => run.rolling_restart().await?,
            Phase::RestartStore => run.restart(Component::Store).await?,
            Phase::RestartApiServer => run.restart(Component::ApiServer).await?,
            Phase::RestartScheduler => run.restart(Component::Scheduler).await?,
            Phase::RestartControllerManager => run.restart(Component::ControllerManager).await?,
            // The last phase, which checks all objects itself.
            Phase::LostNodes => return run.lose_rack().await,
        }
    }
    run.check_objects().await
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Needs the binaries of the control plane and of this crate, built with the same profile.
    async fn run_small(extra: &str) {
        let size = "--nodes=20 --pods-per-node=5 --namespaces=2 --rate=10 --seconds=2 --untimed --timeout=2m";
        let mut flags = flags::tests::parse(&format!("{size} {extra}"));
        // target/PROFILE/build/PACKAGE/HASH/out/test-HASH
        flags.ours = std::env::current_exe().unwrap().ancestors().nth(5).unwrap().to_owned();
        compare(&flags, &flags.ours.join("windlass-bench")).await.unwrap();
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_small_cluster_converges_after_restarts_and_lost_nodes() {
        run_small("").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn nodes_leave_a_server_with_and_without_a_shutdown_delay() {
        run_small("--api-servers=2 --drain-time=500ms --phases=rolling-restart").await;
        run_small("--api-servers=2 --phases=rolling-restart").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn protobuf_nodes_fail_over_during_a_rolling_restart() {
        run_small(
            "--api-servers=2 --separate-stores --protobuf --nodes-per-process=10 --phases=rolling-restart",
        )
        .await;
    }
}
