//! Injects the scheduled faults, and waits for the cluster to converge after each.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use windlass_tests::lab::eventually;
use windlass_tests::soak::restarts;
use windlass_tests::soak::schedule::{self, ELECTED, Fault, LEADER};

use crate::cluster::{Cluster, metric};
use crate::failback;
use crate::run::Run;
use crate::site::Site;

/// The least time between convergence and the next fault. No request may fail in it.
const MIN_PAUSE: Duration = Duration::from_secs(10);
/// How long all requests must have succeeded for the cluster to count as converged.
const STABLE_PERIOD: Duration = Duration::from_secs(5);
/// The default of `wladm lab up --node-monitor-grace-period`.
const NODE_GRACE_PERIOD: Duration = Duration::from_secs(20);

/// Runs the schedule for `duration`. A fault that is overdue by then is left out, but at least half must happen.
pub(crate) fn run(
    cluster: &Cluster,
    run: &Run,
    steady: &Site<'_>,
    seed: u64,
    duration: Duration,
) -> Result<()> {
    let mut daemons = cluster.daemons()?;
    let mut check_restarts = |fault| {
        let before = std::mem::replace(&mut daemons, cluster.daemons()?);
        restarts::unexpected(&before, &daemons, fault).iter().for_each(|restart| run.fail(restart));
        anyhow::Ok(())
    };
    let (plan, mut injected) = (schedule::plan(seed, duration), 0);
    // A leader may notice that it has lost its Lease after convergence, so a fault explains restarts until the next.
    let mut last = None;
    for &(at, fault) in &plan {
        if !run.pause(at.saturating_sub(run.now()).max(MIN_PAUSE)) || run.now() > duration {
            break;
        }
        check_restarts(last.replace(fault))?;
        run.print(format!("{fault:?}"));
        let work = || inject(cluster, run, fault).and_then(|()| converge(cluster, run, steady, fault));
        run.during(fault, work).with_context(|| format!("{fault:?}"))?;
        injected += 1;
    }
    run.pause(duration.saturating_sub(run.now()));
    run.print(format!("injected {injected} of {} faults", plan.len()));
    if run.now() >= duration && injected < plan.len() / 2 {
        run.fail("the cluster converged too slowly for half of the faults");
    }
    failback::wait(cluster).unwrap_or_else(|error| run.fail(error));
    check_restarts(last)
}

fn inject(cluster: &Cluster, run: &Run, fault: Fault) -> Result<()> {
    let (host, length, [begin, end]) = match fault {
        Fault::Cut(host, length) => (host, length, ["cut", "heal"]),
        Fault::Stop(host, length) => (host, length, ["stop", "start"]),
        Fault::Kill(host, service) => return cluster.lab.kill(host, service),
        Fault::MoveLeaders => return move_leaders(cluster),
    };
    cluster.lab.wladm(&format!("node {begin} {host}"))?;
    let since = run.now();
    run.pause(length);
    // A short fault ends before anything has failed over, which is a case of its own.
    let served = if length > NODE_GRACE_PERIOD { wait_until_served(run, since, Some(host)) } else { Ok(()) };
    cluster.lab.wladm(&format!("node {end} {host}"))?;
    served.with_context(|| format!("no failover from {host}"))
}

fn move_leaders(cluster: &Cluster) -> Result<()> {
    let (mut leaders, mut others) = (Vec::new(), Vec::new());
    for ((host, service), daemon) in cluster.daemons()? {
        let pid = daemon.pid.with_context(|| format!("{service} does not run on {host}"))?;
        match ELECTED.contains(&service) {
            true if host == LEADER => leaders.push((service, pid)),
            true => others.push((host, service, pid)),
            false => {}
        }
    }
    let leads = |host, service, pid| {
        anyhow::Ok(metric(&cluster.metrics(host, service, pid)?, "leader_election_master_status") == Some(1))
    };
    let signal =
        |signal| others.iter().try_for_each(|(_, _, pid)| kill(Pid::from_raw(pid.cast_signed()), signal));
    signal(Signal::SIGSTOP)?;
    let moved = eventually(&format!("{LEADER} to lead"), || {
        for &(service, pid) in &leaders {
            ensure!(leads(LEADER, service, pid)?, "its {service} does not");
        }
        Ok(())
    });
    signal(Signal::SIGCONT)?;
    moved?;
    eventually("the former leaders to step down", || {
        for &(host, service, _) in &others {
            ensure!(
                !leads(host, service, cluster.lab.pid(host, service)?.parse()?)?,
                "{service} on {host} leads"
            );
        }
        Ok(())
    })
}

fn converge(cluster: &Cluster, run: &Run, steady: &Site<'_>, fault: Fault) -> Result<()> {
    let ended = run.now();
    // Until its next heartbeat, a node that still looks ready can be marked as lost.
    if let Fault::Cut(host, _) | Fault::Stop(host, _) = fault {
        let last = eventually("the node's Lease", || cluster.heartbeat(host))?;
        eventually("a heartbeat", || {
            ensure!(cluster.heartbeat(host)? != last, "the last was at {last}");
            Ok(())
        })?;
    }
    let is_healthy = || steady.ensure_ready().and_then(|()| cluster.ensure_healthy());
    eventually("convergence", || {
        is_healthy()?;
        wait_until_served(run, run.now(), None)?;
        is_healthy()
    })?;
    run.print(format!("converged {:.0?} after the fault ended", run.now() - ended));
    Ok(())
}

fn wait_until_served(run: &Run, since: Duration, lost: Option<&'static str>) -> Result<()> {
    // A run that has been stopped sends no requests.
    eventually("requests to succeed", || {
        if run.pause(Duration::ZERO) { run.ensure_served(since, STABLE_PERIOD, lost) } else { Ok(()) }
    })
}
