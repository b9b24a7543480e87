//! The loop of `wladm apply`: observe, compare, plan and execute, until no new step is left.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::time::{Instant, sleep};
use wladm_host::cluster::record::ClusterRecord;
use wladm_host::cluster_file::{ClusterFile, HostSpec, State};
use wladm_host::suggestion::suggest;

use super::execute::{Executor, in_parallel};
use super::hosts::Hosts;
use super::plan::Plan;
use super::remote::Request;
use super::review::{self, Review};
use super::skipped::{self, Skipped};
use super::step::Step;
use crate::model::first_run::{self, FirstRun};
use crate::model::observed::Observed;
use crate::model::{Change, Difference, Repair, bullets, claims, compare, kubeconfig, spec};
use crate::upgrade::Options;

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

#[derive(Clone, Copy)]
pub(super) struct Flags {
    pub mode: Mode,
    pub options: Options,
    pub move_volumes: bool,
    pub new_cluster: bool,
}

pub(super) async fn run(file: &ClusterFile, hosts: &impl Hosts, flags: Flags) -> Result<()> {
    let outcome = converge(file, hosts, flags).await;
    hosts.unlock().await;
    outcome
}

async fn converge(file: &ClusterFile, hosts: &impl Hosts, flags: Flags) -> Result<()> {
    let Flags { mode, options, move_volumes, mut new_cluster } = flags;
    let mut last_change = Instant::now();
    let skipped = &Skipped::default();
    let mut observed = observe(file, hosts, skipped).await?;
    for name in
        observed.cluster.iter().flat_map(|view| view.nodes.keys()).filter(|name| file.host(name).is_none())
    {
        println!("{name} is not in the file, and stays in the cluster: `state: absent` removes a host.");
    }

    let mut done = BTreeSet::new();
    let mut agreed: Option<Review> = None;
    let mut is_locked = false;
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
        let review = Review::new(file, &observed, &plan, move_volumes);
        let earlier = agreed.take();
        let is_new_plan = has_new_steps && earlier.as_ref() != Some(&review);

        let skipped_before = skipped.count();
        if is_new_plan {
            if earlier.is_some() {
                println!("The cluster has changed since that plan was made, so none of it was carried out.");
            }
            if observed.cluster.is_none() && !new_cluster {
                review::ensure_first_run(file, &observed, hosts).await?;
            }
            review.print();
            plan.held.iter().for_each(|why| suggest!("The rest must wait. {why}"));
            review::check_values(file, &observed, &plan, hosts, skipped).await?;
        }

        if skipped.count() > skipped_before {
            // The plan has steps for that worker, so another is made.
        } else if mode == Mode::DryRun {
            break plan;
        } else if is_new_plan && (mode == Mode::Ask || !is_locked) {
            if mode == Mode::Ask {
                // A question that nobody answers must hold up no other command.
                hosts.unlock().await;
                hosts.confirm().await?;
            }
            lock(file, &observed, hosts).await?;
            is_locked = true;
            agreed = Some(review);
        } else if has_new_steps {
            // The command that this one waited for may have added a store member.
            lock(file, &observed, hosts).await?;
            let executor = Executor { file, observed: &observed, hosts, skipped, options, move_volumes };
            let attempted = executor.run(&plan.steps).await?;
            // A worker that has failed since the check for an earlier cluster is no new sign of one.
            new_cluster |=
                plan.steps.iter().any(|step| matches!(step.change, Change::StartOver | Change::Init));
            done.extend(plan.steps[..attempted].iter().map(key));
            last_change = Instant::now();
        } else if differences.iter().any(|one| one.repair == Repair::Wait)
            && last_change.elapsed() < SETTLE_TIMEOUT
        {
            sleep(POLL_INTERVAL).await;
        } else {
            repair_kubeconfig(file, hosts, &mut observed, &differences).await?;
            break plan;
        }
        observed = observe(file, hosts, skipped).await?;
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

pub(super) async fn observe(file: &ClusterFile, hosts: &impl Hosts, skipped: &Skipped) -> Result<Observed> {
    let tasks = file.hosts.iter().filter(|host| host.state != State::Lost).map(|host| async move {
        let mut state = None;
        if skipped.state_of(host).is_none() {
            // No record is known yet. A store member that the file calls a worker then counts as one that is off.
            let inspected = hosts.inspect(host).await.context("cannot inspect the host");
            state = skipped.absorb(host, &Observed::default(), inspected)?;
        }
        let state = state.or_else(|| skipped.state_of(host)).expect("a host without a state is skipped");
        anyhow::Ok((host.name.clone(), state))
    });
    let mut observed =
        Observed { hosts: in_parallel(tasks).await?.into_iter().collect(), ..Observed::default() };
    claims::discount(file, &mut observed);

    if let Some(leader) = spec::leader(file, &observed)
        && observed.member(&leader.name).is_some()
    {
        let view = hosts.view(leader).await?;
        observed.kubeconfig = hosts.kubeconfig(&view.record).await;
        observed.cluster = Some(view);
    } else {
        observed.kubeconfig = hosts.kubeconfig(&ClusterRecord::default()).await;
    }

    skipped::skip_conflicts(file, &mut observed);
    Ok(observed)
}

/// Locks the present and future store members, which excludes other runs even where no API works. A worker is locked
/// only for its own steps, whatever role it claims, since each session is a process on the workstation.
async fn lock(file: &ClusterFile, observed: &Observed, hosts: &impl Hosts) -> Result<()> {
    let needs_lock = |host: &&HostSpec| {
        host.state == State::Present && host.has_store() && !observed.is_unreachable(&host.name)
            || observed.member(&host.name).is_some_and(|member| {
                member.control_plane && (!member.is_unconfirmed || observed.has_store(&host.name))
            })
    };
    let mut members = Vec::from_iter(file.hosts.iter().filter(needs_lock));

    // Two files may list the hosts in different orders, and their runs would then wait for each other.
    members.sort_by_key(|host| &host.name);
    for host in members {
        hosts.lock(host).await.with_context(|| host.name.clone())?;
    }
    Ok(())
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
    ensure!(
        errors.is_empty(),
        "the cluster differs from its file:{}{}",
        bullets(held),
        bullets(errors.into_iter().map(skipped::describe))
    );
    Ok(())
}
