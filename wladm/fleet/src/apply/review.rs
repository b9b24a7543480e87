//! What precedes the question: the plan as the user reads it, and the hosts' checks of the values in it.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use process::terminal::escape_line;
use wladm_host::cluster_file::{ClusterFile, HostSpec, State};
use wladm_host::config::ClusterConfig;
use wladm_host::node::preflight::{self, Findings, Proposal};
use wladm_host::suggestion::suggest;

use super::execute::in_parallel;
use super::hosts::Hosts;
use super::plan::Plan;
use super::remote::Request;
use super::skipped::{Skipped, is_worker};
use super::step::Step;
use super::values;
use crate::model::observed::Observed;
use crate::model::{Change, bullets, first_run, spec};

/// What the user agrees to. It runs only if an inspection under the lock gives an equal one.
#[derive(PartialEq)]
pub(super) struct Review {
    lines: Vec<String>,
    /// The cluster's CAs and configuration, which the lines do not show in full.
    basis: Option<(String, ClusterConfig)>,
}

impl Review {
    pub(super) fn new(file: &ClusterFile, observed: &Observed, plan: &Plan<'_>, move_volumes: bool) -> Self {
        let mut lines = vec![format!("Plan for the cluster {}:", file.config.name)];
        for (step, number) in plan.steps.iter().zip(1..) {
            let mut details = values::of(step, file, observed);
            details.extend(step.effect_on_data(observed, move_volumes).map(str::to_owned));
            details
                .extend(step.interruptions(file, observed).iter().map(|what| format!("Interrupts {what}.")));

            lines.push(format!("{number:>3}. {step}"));
            lines.extend(details.iter().map(|detail| format!("     {}", escape_line(detail))));
        }

        let basis =
            observed.cluster.as_ref().map(|view| (view.record.ca.clone(), view.record.config.clone()));
        Self { lines, basis }
    }

    pub(super) fn print(&self) {
        println!("{}", self.lines.join("\n"));
    }
}

/// Has each host check the values that are new to it, and prints what it finds. Any host may object to a
/// configuration, which all hosts must run. A worker that objects only to its own values is skipped.
pub(super) async fn check_values(
    file: &ClusterFile,
    observed: &Observed,
    plan: &Plan<'_>,
    hosts: &impl Hosts,
    skipped: &Skipped,
) -> Result<()> {
    let view = observed.cluster.as_ref();
    let nodes = view.iter().flat_map(|view| view.nodes.keys());
    let mut names = BTreeSet::from_iter(file.hosts.iter().map(|host| &host.name).chain(nodes));
    names.retain(|name| file.host(name).is_none_or(|host| host.state == State::Present));

    let concerns = |step: &Step<'_>, host: &HostSpec| match step.change {
        Change::Configure(_) | Change::MoveIngress => true,
        Change::Init | Change::Join | Change::Rejoin | Change::Promote => step.host.name == host.name,
        // An interrupted move must be ended, whatever the file says now.
        Change::MoveData => {
            step.host.name == host.name
                && observed.member(&host.name).is_some_and(|member| !member.is_changing_storage)
        }
        _ => false,
    };

    let sets_config = plan
        .steps
        .iter()
        .any(|step| matches!(step.change, Change::Init | Change::Configure(_) | Change::MoveIngress));
    let examine = async |host: &HostSpec| {
        let proposal = Proposal {
            name: host.name.clone(),
            addresses: host.addresses().collect(),
            control_plane: host.has_store(),
            settings: host.settings(),
            config: spec::config(file, observed),
            running: view.map(|view| view.record.config.clone()),
            hosts: names.iter().copied().cloned().collect(),
        };
        let findings = async {
            let findings: Option<Findings> = hosts.call(host, Request::Examine(proposal.into())).await?;
            let findings = findings.unwrap_or_default();
            if is_worker(host, observed) && !sets_config {
                preflight::report(&findings.problems)?;
            }
            Ok(findings)
        };
        anyhow::Ok((host.name.clone(), skipped.absorb(host, observed, findings.await)?.unwrap_or_default()))
    };
    let concerned =
        reachable(file, observed).filter(|host| plan.steps.iter().any(|step| concerns(step, host)));
    let mut all = in_parallel(concerned.map(examine)).await?;
    all.sort_by(|a, b| a.0.cmp(&b.0));

    let mut problems = Vec::new();
    for (name, findings) in all {
        findings.notes.iter().for_each(|note| println!("On {name}: {}", escape_line(note)));
        findings.warnings.iter().for_each(|warning| suggest!("Warning: on {name}: {}", escape_line(warning)));
        problems
            .extend(findings.problems.iter().map(|problem| format!("on {name}: {}", escape_line(problem))));
    }
    preflight::report(&problems)
}

/// Fails if anything suggests that the file's cluster exists, although no host that was inspected is part of it.
pub(super) async fn ensure_first_run(
    file: &ClusterFile,
    observed: &Observed,
    hosts: &impl Hosts,
) -> Result<()> {
    let search = async |host: &HostSpec| {
        let request = Request::FindData(first_run::data_directories(&file.config, host));
        let found: Option<Vec<PathBuf>> =
            hosts.call(host, request).await.with_context(|| host.name.clone())?;
        let describe = |path: &PathBuf| escape_line(&format!("{} has data in {}", host.name, path.display()));
        anyhow::Ok(Vec::from_iter(found.iter().flatten().map(describe)))
    };

    let mut doubts = first_run::doubts(file, observed);
    doubts.extend(in_parallel(reachable(file, observed).map(search)).await?.concat());
    ensure!(
        doubts.is_empty(),
        "a cluster may exist already, so none was created:{}\nIf it runs, list one of its control planes as present. If \
         all of them are gone, run `wladm restore ARCHIVE` on the new one. To create an empty cluster all the same, add \
         --new-cluster",
        bullets(doubts)
    );
    Ok(())
}

fn reachable<'a>(file: &'a ClusterFile, observed: &Observed) -> impl Iterator<Item = &'a HostSpec> {
    file.hosts.iter().filter(|host| host.state == State::Present && !observed.is_unreachable(&host.name))
}
