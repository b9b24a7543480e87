//! `wladm status`: prints what this host observes of itself and the cluster, and the differences in that.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use clap::{Args, ValueEnum};
use serde_json::{Value, json};
use wladm_fleet::model::observed::{ClusterView, ControlPlaneView, HostState, Member, Observed};
use wladm_fleet::model::slow_disks::Syncs;
use wladm_fleet::model::{self, Difference, Repair, Severity, bullets, observe};
use wladm_host::health::{Outcome, Scope};
use wladm_host::machine::Machine;
use wladm_host::node::host::Host;
use wladm_host::node::{ingress, preflight, services};
use wladm_host::store::history::exchange;
use wladm_host::suggestion::adapt;

/// Flags of `wladm status`.
#[derive(Args, Debug)]
pub struct StatusArgs {
    /// Output format.
    #[arg(long, short, value_enum, default_value = "text")]
    output: OutputFormat,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum OutputFormat {
    /// For people.
    Text,
    /// For scripts.
    Json,
}

impl StatusArgs {
    /// Prints the status, warns of drift, and fails with the faults.
    pub async fn run(self) -> Result<()> {
        let host = Host::open()?;
        let (syncs, member, view, unverified) = tokio::join!(
            Syncs::read(&host),
            observe::member_with_checks(&host, None, Scope::All),
            observe::cluster(&host),
            exchange::unverified(&host)
        );
        let member = member?;
        let hosts = [(member.name.clone(), HostState::Member(member.clone().into()))].into();
        let mut differences =
            model::compare(None, &Observed { hosts, cluster: Some(view.clone()), kubeconfig: None });

        let sandboxes = try_cluster(&host, &member, &view, &mut differences).await;
        let checks = member.checks.iter().map(|(check, outcome)| (check.name(), outcome));
        let checks =
            Vec::from_iter(checks.chain(sandboxes.get(&member.name).map(|outcome| ("sandbox", outcome))));
        syncs.explain(&syncs.read_again(&host).await, &mut differences);
        model::sort_causes_first(&mut differences);

        let (faults, drift): (Vec<_>, Vec<_>) =
            differences.iter().partition(|one| one.severity == Severity::Fault);
        match self.output {
            // Unescaped: JSON has its own escapes.
            OutputFormat::Json => std::println!(
                "{}",
                process::terminal::escape_json(&format!(
                    "{:#}",
                    to_json(&member, &view, &checks, &differences)
                ))
            ),
            // The cluster that a fenced host reaches is not its own.
            OutputFormat::Text if member.fence.is_some() => show_host(&host, &member),
            OutputFormat::Text => {
                show_host(&host, &member);
                show_cluster(&member, &view);
                if !member.settings.witness {
                    show_checks(&member, &checks);
                }
                drift.iter().for_each(|difference| eprintln!("Warning: {}", adapt(&difference.to_string())));
                notes(&view).for_each(|note| eprintln!("Note: {}", adapt(note)));
            }
        }
        for Machine { name, address, .. } in unverified {
            let warning = format!(
                "a store runs at {address}, the address of the former member {name}, and does not accept this host. If \
                 it is this cluster's with other CAs, both sides take writes. To keep this side, run \
                 `wladm store fence` on {name}"
            );
            eprintln!("Warning: {}", adapt(&warning));
        }
        preflight::directories_at_risk(&host).iter().for_each(|risk| eprintln!("Warning: {}", adapt(risk)));
        if let Some(warning) = host.cluster.end_of_life_warning(jiff::Timestamp::now()) {
            eprintln!("Warning: {warning}");
        }
        host.cluster.config.hardening_warnings().iter().for_each(|warning| eprintln!("{warning}"));
        ensure!(faults.is_empty(), "unhealthy:{}{}", bullets(&faults), host.supervisor.diagnosis());
        Ok(())
    }
}

/// Adds what asks every host, and so is no part of the observation that `wladm apply` polls. Returns the outcome of
/// each node's sandbox.
async fn try_cluster(
    host: &Host,
    member: &Member,
    view: &ClusterView,
    differences: &mut Vec<Difference>,
) -> BTreeMap<String, Outcome> {
    // The cluster that such a host reaches may not be its own.
    if member.fence.is_some() || differences.iter().any(|found| found.repair == Repair::Reject) {
        return BTreeMap::new();
    }

    let as_control_plane = async {
        if !member.control_plane || member.settings.witness || view.error.is_some() {
            return Vec::new();
        }
        let (volumes, serving) =
            tokio::join!(super::volume::differences(host), model::serving::differences(host));
        [volumes, serving].concat()
    };
    let (found, clocks, sandboxes) = tokio::join!(
        as_control_plane,
        model::clocks::differences(host, view),
        model::sandboxes::check(host, view)
    );

    differences.extend(found.into_iter().chain(clocks));
    model::sandboxes::update(differences, &sandboxes)
}

/// Names each field, since the observed state has the configuration with its passwords.
fn to_json(
    member: &Member,
    view: &ClusterView,
    checks: &[(&str, &Outcome)],
    differences: &[Difference],
) -> Value {
    let services = member
        .services
        .iter()
        .map(|one| json!({ "name": one.name, "state": one.state, "restarts": one.restarts }));
    let planes = view.control_planes.iter().map(|one| {
        let witness = one.is_witness;
        let ready = if witness { &one.store_error } else { &one.api_error }.is_none();
        json!({ "name": one.name, "witness": witness, "ready": ready, "store": store_role(member, one) })
    });
    let nodes = view.nodes.iter().map(|(name, node)| {
        let release = node.report.as_ref().map(|report| &report.release);
        json!({ "name": name, "address": node.address, "ready": node.is_ready, "release": release })
    });
    let checks = checks.iter().map(|(name, outcome)| {
        let (result, detail) = describe(outcome);
        json!({ "name": name, "result": result, "detail": detail })
    });
    json!({
        "cluster": view.record.config.name,
        "kubernetesVersion": view.record.config.release().name(),
        "host": member.name,
        "healthy": differences.iter().all(|one| one.severity == Severity::Drift),
        "differences": differences,
        "notes": Vec::from_iter(notes(view)),
        "services": Vec::from_iter(services),
        "controlPlanes": Vec::from_iter(planes),
        "nodes": Vec::from_iter(nodes),
        "checks": Vec::from_iter(checks),
    })
}

/// What may be intended, and so is no difference.
fn notes(view: &ClusterView) -> impl Iterator<Item = &String> {
    view.nodes.values().flat_map(|node| &node.notes)
}

fn show_host(host: &Host, member: &Member) {
    let Machine { name, address, .. } = &host.machine;
    let role = host.role();
    println!("{name} ({address}) is {role} of the cluster {}.\n", host.cluster.config.name);
    println!("{:<24}{:<18}RESTARTS", "SERVICE", "STATE");
    for service in &member.services {
        println!("{:<24}{:<18}{}", service.name, service.state, service.restarts);
    }
    if let Some(note) = ingress::missing_binary(host) {
        println!("{note}");
    }
    services::dropped_flags(host).for_each(|warning| eprintln!("{warning}"));
}

fn show_cluster(member: &Member, view: &ClusterView) {
    // An IPv6 address has up to 39 characters.
    let members = view.record.store_members().map(|machine| machine.address.to_string().len());
    let longest = members.chain(view.nodes.values().map(|node| node.address.len())).max().unwrap_or_default();
    let width = longest.clamp(16, 39) + 2;

    println!("\n{:<24}{:<width$}{:<14}STORE", "CONTROL PLANE", "ADDRESS", "API SERVER");
    for (machine, plane) in view.record.store_members().zip(&view.control_planes) {
        let api = if plane.is_witness {
            "(witness)"
        } else if plane.api_error.is_none() {
            "ready"
        } else {
            "not ready"
        };
        let store = store_role(member, plane).unwrap_or("-");
        println!("{:<24}{:<width$}{api:<14}{store}", machine.name, machine.address.to_string());
    }
    if view.error.is_none() {
        println!("\n{:<24}{:<width$}STATUS", "NODE", "ADDRESS");
    }
    for (name, node) in &view.nodes {
        let mut status = vec![if node.is_ready { "Ready" } else { "NotReady" }];
        status.extend(node.problems.iter().map(|problem| problem.reason.as_str()));
        status.extend(node.failing.keys().map(|check| check.condition()));
        println!("{name:<24}{:<width$}{}", node.address, status.join(","));
    }
}

fn show_checks(member: &Member, checks: &[(&str, &Outcome)]) {
    if member.checks.is_empty() {
        println!("\nThe agent ran no checks.");
    } else {
        println!("\n{:<24}{:<18}DETAIL", "CHECK", "RESULT");
    }
    for (name, outcome) in checks {
        let (result, detail) = describe(outcome);
        println!("{name:<24}{result:<18}{detail}");
    }
    member.addons.show();
}

/// `None` on a worker, which cannot ask the store.
fn store_role(observer: &Member, plane: &ControlPlaneView) -> Option<&'static str> {
    observer.control_plane.then_some(match plane {
        ControlPlaneView { store_error: Some(_), .. } => "unavailable",
        ControlPlaneView { lacks_vote: true, .. } => "learner",
        _ => "voter",
    })
}

fn describe(outcome: &Outcome) -> (&'static str, &str) {
    match outcome {
        Outcome::Passed(detail) => ("passed", detail),
        Outcome::Skipped(why) => ("skipped", why),
        Outcome::Pending(why) => ("not run", why),
        Outcome::Failed(failure) => ("failed", &failure.reason),
    }
}
