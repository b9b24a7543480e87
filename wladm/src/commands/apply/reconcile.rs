//! The loop of `wladm apply`: observe, compare, plan and execute, until no new step is left.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::time::{Instant, sleep};

use super::execute::{Executor, in_parallel};
use super::hosts::Hosts;
use super::plan::Plan;
use super::remote::Request;
use super::step::Step;
use crate::commands::model::file::{ClusterFile, State};
use crate::commands::model::first_run::{self, FirstRun};
use crate::commands::model::observed::Observed;
use crate::commands::model::{Change, Difference, Repair, bullets, compare, kubeconfig, spec};
use crate::commands::prompt;
use crate::commands::upgrade::Options;
use crate::suggestion::suggest;

/// How long a part of the cluster may be down before that fails the run: its host may have just booted.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Mode {
    Check,
    DryRun,
    Ask,
    Yes,
}

pub(super) async fn run(
    file: &ClusterFile,
    hosts: &impl Hosts,
    mode: Mode,
    options: Options,
    move_volumes: bool,
) -> Result<()> {
    let mut last_change = Instant::now();
    let mut observed = observe(file, hosts).await?;
    for name in
        observed.cluster.iter().flat_map(|view| view.nodes.keys()).filter(|name| file.host(name).is_none())
    {
        println!("{name} is not in the file, and stays in the cluster: `state: absent` removes a host.");
    }
    let mut done = BTreeSet::new();
    let key = |step: &Step<'_>| (step.host.name.clone(), step.change.clone());
    let plan = loop {
        let differences = compare(Some(file), &observed);
        ensure!(
            mode != Mode::Check || differences.is_empty(),
            "the cluster differs from its file:{}",
            bullets(&differences)
        );
        let plan = Plan::new(file, &observed, &differences, options.force)?;
        // A step that has not helped is not repeated, so the loop ends.
        let has_new_steps = plan.steps.iter().any(|step| !done.contains(&key(step)));
        if has_new_steps {
            println!("Plan for the cluster {}:", file.config.name);
            for (step, number) in plan.steps.iter().zip(1..) {
                println!("{number:>3}. {step}");
                if move_volumes && step.change == Change::Remove {
                    println!("     Moves its volumes to other nodes first.");
                }
                step.interruptions(file, &observed)
                    .iter()
                    .for_each(|what| println!("     Interrupts {what}."));
            }
            plan.held.iter().for_each(|why| suggest!("The rest must wait. {why}"));
        }
        if mode == Mode::DryRun {
            break plan;
        } else if has_new_steps {
            if mode == Mode::Ask {
                prompt::confirm("", "add --yes to carry out this plan")?;
            }
            Executor { file, observed: &observed, hosts, options, move_volumes }.run(&plan.steps).await?;
            done.extend(plan.steps.iter().map(key));
            last_change = Instant::now();
        } else if differences.iter().any(|one| one.repair == Repair::Wait)
            && last_change.elapsed() < SETTLE_TIMEOUT
        {
            sleep(POLL_INTERVAL).await;
        } else {
            repair_kubeconfig(file, hosts, &mut observed, &differences).await?;
            break plan;
        }
        observed = observe(file, hosts).await?;
    };
    let mut left = compare(Some(file), &observed);
    let has_steps = !plan.steps.is_empty();
    // The steps of a dry run may also bring back what is down.
    left.retain(|one| {
        mode != Mode::DryRun || !has_steps || !matches!(one.repair, Repair::Step(_) | Repair::Wait)
    });
    report(&left, plan.held.filter(|_| !has_steps))?;
    if let Some(founder) =
        first_run::founder(file, &observed).filter(|_| matches!(mode, Mode::Ask | Mode::Yes))
    {
        hosts.call::<()>(founder, Request::SetFirstRun(FirstRun::Over)).await?;
    }
    match (done.is_empty(), left.is_empty()) {
        _ if has_steps => {}
        (true, true) => println!("Nothing to do: the hosts match the file."),
        (true, false) => println!("Nothing to do on the hosts, but see the warnings above."),
        (false, _) => println!("The hosts match the file."),
    }
    Ok(())
}

pub(super) async fn observe(file: &ClusterFile, hosts: &impl Hosts) -> Result<Observed> {
    let tasks = file.hosts.iter().filter(|host| host.state != State::Lost).map(|host| async move {
        let state = hosts.inspect(host).await.with_context(|| format!("cannot inspect {}", host.name))?;
        anyhow::Ok((host.name.clone(), state))
    });
    let mut observed =
        Observed { hosts: in_parallel(tasks).await?.into_iter().collect(), ..Observed::default() };
    if let Some(leader) = spec::leader(file, &observed)
        && let Some(member) = observed.member(&leader.name)
    {
        let view = hosts.view(leader, member.is_unfinished).await?;
        observed.kubeconfig = hosts.kubeconfig(&view.record).await;
        observed.cluster = Some(view);
    }
    Ok(observed)
}

/// Needs no confirmation, since it changes no host.
async fn repair_kubeconfig(
    file: &ClusterFile,
    hosts: &impl Hosts,
    observed: &mut Observed,
    differences: &[Difference],
) -> Result<()> {
    let (Some(leader), Some(view)) = (spec::leader(file, observed), &observed.cluster) else { return Ok(()) };
    for difference in differences {
        if let Repair::Kubeconfig(server) = &difference.repair {
            let arguments = [
                "kubeconfig",
                kubeconfig::USER,
                "--group",
                view.record.config.admin_group(),
                "--server",
                server,
            ];
            hosts.write_kubeconfig(&hosts.wladm(leader, &arguments).await?)?;
            observed.kubeconfig = hosts.kubeconfig(&view.record).await;
        }
    }
    Ok(())
}

/// Warns of the differences that are left, or fails with them.
fn report(left: &[Difference], held: Option<String>) -> Result<()> {
    let (warnings, errors): (Vec<_>, Vec<_>) =
        left.iter().partition(|one| matches!(one.repair, Repair::Manual | Repair::Kubeconfig(_)));
    warnings.iter().for_each(|one| suggest!("Warning: {one}"));
    ensure!(errors.is_empty(), "the cluster differs from its file:{}{}", bullets(held), bullets(&errors));
    Ok(())
}
