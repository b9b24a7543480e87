//! `wladm status`: this host's services, the control planes, the nodes and the health checks, as they respond now.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use client::{ListOptions, Object};
use futures_util::future::join_all;
use k8s_openapi::api::core::v1::Node;

use crate::cluster::{self, connect};
use crate::config::Component;
use crate::files;
use crate::health::{Check, Failure, Outcome, Report, conditions, readiness, socket};
use crate::machine::{API_PORT, Machine};
use crate::network::readyz;
use crate::node::members::Store;
use crate::node::runtime::Containerd;
use crate::node::{Host, Service, ingress, leaves, services};

const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// A Node condition of the kubelet.
const SANDBOXES_FAIL: &str = "SandboxCreationFailing";
/// Limits on text that a node reports.
const MAX_ADDRESS_CHARS: usize = 253;
const MAX_MESSAGE_CHARS: usize = 1024;

/// Prints the status, and fails with causes and remedies if anything is unhealthy.
pub async fn run() -> Result<()> {
    let host = Host::open()?;
    let Machine { name, address, control_plane } = &host.machine;
    let role = if *control_plane { "a control plane" } else { "a worker" };
    println!("{name} ({address}) is {role} of the cluster {}.\n", host.cluster.config.name);
    // First, since all else fails without the address.
    let mut problems = crate::node::address::problems(&host)?;
    let running = show_services(&host, &mut problems)?;
    services::dropped_flags(&host).for_each(|warning| eprintln!("{warning}"));

    // At once, since each of them may wait for a timeout.
    let planes = join_all(host.cluster.control_planes.iter().map(|one| probe(&host, one)));
    let (planes, nodes, report, store, unready) = tokio::join!(
        planes,
        nodes(&host),
        socket::request(&host),
        crate::store::problems(&host),
        readiness::problems(&host, &running)
    );
    problems.extend(store.iter().map(ToString::to_string).chain(unready));
    let is_cut_off = !control_plane && planes.iter().all(|(api, _)| api.is_err());
    show_control_planes(&host, planes, &mut problems);
    problems.extend(is_cut_off.then(|| crate::node::address::RECONNECT_HINT.to_owned()));
    match nodes {
        Ok(nodes) => {
            show_nodes(&nodes);
            problems.extend(
                ingress::missing_nodes(&host.cluster, |name| nodes.iter().any(|node| node.name() == name))
                    .filter(|_| *control_plane),
            );
            problems.extend(node_problems(&nodes, name, matches!(report, Ok(Some(_)))));
            problems.extend(crate::health::backups::problems(&host, &nodes, jiff::Timestamp::now()));
        }
        Err(error) => problems.push(format!("cannot read the nodes: {error:#}")),
    }
    match report {
        Ok(Some(report)) => show_checks(&report, &mut problems),
        Ok(None) => println!("\nThe agent is of an earlier release and runs no checks: see `wladm upgrade`."),
        Err(error) => problems.push(format!("{error:#}")),
    }
    problems.extend(crate::commands::addons::show(&host));
    if *control_plane && problems.is_empty() {
        let reminder = cluster::previous_release::reminder(&host.connect().await?).await?;
        print!("{}", reminder.map(|text| format!("\n{text}\n")).unwrap_or_default());
    }
    ensure!(problems.is_empty(), "unhealthy:\n- {}{}", problems.join("\n- "), host.supervisor.diagnosis());
    Ok(())
}

/// Returns the services that run, but for the API server, which is probed with the other control planes.
fn show_services(host: &Host, problems: &mut Vec<String>) -> Result<Vec<Service>> {
    let observed = host.supervisor.observe()?;
    println!("{:<24}{:<18}RESTARTS", "SERVICE", "STATE");
    for service in services::all(host) {
        let found = observed.iter().find(|one| one.name == service.name);
        let (state, restarts) = found.map_or(("not installed", 0), |one| (&one.state, one.restarts));
        println!("{:<24}{state:<18}{restarts}", service.name);
        if !found.is_some_and(|one| one.is_up) {
            problems.push(format!("{} is {state}", service.name));
        }
    }
    if Containerd::of(host).is_some_and(Containerd::runs_replaced_binary) {
        problems.push(format!(
            "the running containerd is not the installed one, and may be unable to start pods: the agent restarts it \
             within seconds, and containers keep running. If this lasts, see {}",
            host.supervisor.log(services::AGENT)
        ));
    }
    if let Some(note) = ingress::missing_binary(host) {
        println!("{note}");
    }
    let mut running = host.supervisor.installed()?;
    running.retain(|service| {
        service.name != Component::Apiserver.name()
            && observed.iter().any(|one| one.name == service.name && one.is_up)
    });
    Ok(running)
}

/// Whether a control plane's API server is ready, and the role of its store member.
type Probed = (Result<()>, Result<&'static str>);

fn show_control_planes(host: &Host, probed: Vec<Probed>, problems: &mut Vec<String>) {
    println!("\n{:<24}{:<18}{:<14}STORE", "CONTROL PLANE", "ADDRESS", "API SERVER");
    for (machine, (api, store)) in host.cluster.control_planes.iter().zip(probed) {
        let api_word = if api.is_ok() { "ready" } else { "not ready" };
        let store_word = *store.as_ref().unwrap_or(&"unavailable");
        println!("{:<24}{:<18}{api_word:<14}{store_word}", machine.name, machine.address.to_string());
        problems.extend(api.err().map(|error| format!("the API server of {}: {error:#}", machine.name)));
        problems.extend(store.err().map(|error| format!("the store member {error:#}")));
    }
}

fn show_nodes(nodes: &[Node]) {
    println!("\n{:<24}{:<18}STATUS", "NODE", "ADDRESS");
    for node in nodes {
        let ready = if cluster::is_ready(node) { "Ready" } else { "NotReady" };
        let failing = Check::ALL.into_iter().filter(|check| conditions::problem(node, *check).is_some());
        let status = Vec::from_iter([ready].into_iter().chain(failing.map(Check::condition))).join(",");
        let address = printable(cluster::addresses(node).next().unwrap_or("-"), MAX_ADDRESS_CHARS);
        println!("{:<24}{address:<18}{status}", node.name());
    }
}

/// What the nodes report. The conditions of the node `own` are left out if it `is_checked`, as they lag behind.
fn node_problems(nodes: &[Node], own: &str, is_checked: bool) -> Vec<String> {
    let (mut problems, missed) = (Vec::new(), conditions::missed_nodes(nodes));
    for (name, reporters) in &missed {
        problems.push(format!(
            "{} nodes cannot reach the pods of {name} and miss no other node, so the fault is probably there: run \
             `wladm status` on {name}, and check that its firewall and network admit the pod ranges and UDP port 8472, \
             or 8473 with WireGuard",
            reporters.len()
        ));
    }
    let explained = BTreeSet::from_iter(missed.into_values().flatten());
    for node in nodes {
        let name = node.name();
        if !cluster::is_ready(node) {
            problems
                .push(format!("{name} is not Ready: see `wlctl why node/{name}`, and `wladm status` there"));
            continue;
        }
        let checks = Check::ALL.into_iter().filter(|_| name != own || !is_checked);
        let checks = checks.filter(|check| *check != Check::PodNetwork || !explained.contains(name));
        for message in checks.filter_map(|check| conditions::problem(node, check)) {
            problems.push(format!("on {name}: {}", printable(message, MAX_MESSAGE_CHARS)));
        }
        if let Some(message) = conditions::message_if_true(node, SANDBOXES_FAIL) {
            let message = printable(message, MAX_MESSAGE_CHARS);
            problems.push(format!("{name} cannot start pods ({message}): see its container runtime's log"));
        }
    }
    if nodes.iter().all(|node| node.name() != own) {
        problems.push(format!("the cluster has no node {own}: it was removed, or has not registered"));
    }
    problems
}

fn show_checks(report: &Report, problems: &mut Vec<String>) {
    println!("\n{:<24}{:<18}DETAIL", "CHECK", "RESULT");
    let mut pending = None;
    for (check, outcome) in report {
        let (result, detail) = match outcome {
            Outcome::Passed(detail) => ("passed", detail),
            Outcome::Skipped(why) => ("skipped", why),
            Outcome::Pending(why) => ("not run", &**pending.insert(why)),
            Outcome::Failed(failure) => ("failed", &failure.reason),
        };
        println!("{:<24}{result:<18}{detail}", check.name());
        // The store's problems are listed already, with their details.
        let is_new = |failure: &&Failure| !problems.iter().any(|known| known.starts_with(&failure.cause));
        problems.extend(outcome.failure().filter(is_new).map(ToString::to_string));
    }
    // Another problem is the reason, if there is one.
    if problems.is_empty() {
        problems.extend(pending.map(|why| format!("the network was not tested: {why}")));
    }
}

/// Text that a node wrote, safe for a terminal.
fn printable(text: &str, max_chars: usize) -> String {
    let escape = |c: char| {
        if c.is_ascii_graphic() || c == ' ' { c.to_string() } else { c.escape_default().to_string() }
    };
    text.chars().take(max_chars).map(escape).collect()
}

/// A worker cannot ask the store.
async fn probe(host: &Host, machine: &Machine) -> Probed {
    let api = async {
        let authority = std::net::SocketAddr::new(machine.address, API_PORT).to_string();
        let ca = files::read(&host.pki("ca.crt"))?;
        let client = connect::client(&authority, &ca, leaves::credentials(host)?)?;
        readyz::get(&client, "/readyz", PROBE_TIMEOUT).await
    };
    let store = async {
        if !host.machine.control_plane {
            return Ok("-");
        }
        let store = Store::through(host, machine).await?;
        Ok(if store.member(machine).is_some_and(|member| member.is_learner) { "learner" } else { "voter" })
    };
    tokio::join!(api, store)
}

/// All nodes; a worker may read only its own.
async fn nodes(host: &Host) -> Result<Vec<Node>> {
    let nodes = host.connect().await?.api::<Node>();
    if host.machine.control_plane {
        return Ok(nodes.list("", &ListOptions::default()).await?);
    }
    Ok(nodes.get(&client::Key::new("", &host.machine.name)).await?.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn conditions_count_unless_they_are_stale() {
        let node = |name: &str, ready: &str| {
            let problem =
                json!({"type": "ClusterDNSProblem", "status": "True", "message": "no `DNS`\u{1b}[2J"});
            let conditions = json!([{"type": "Ready", "status": ready}, problem]);
            api::decode::from_value(
                &json!({"metadata": {"name": name}, "status": {"conditions": conditions}}),
            )
            .unwrap()
        };
        let nodes = [node("own", "True"), node("up", "True"), node("down", "Unknown")];
        assert_eq!(
            node_problems(&nodes, "own", true),
            [
                "on up: no `DNS`\\u{1b}[2J",
                "down is not Ready: see `wlctl why node/down`, and `wladm status` there"
            ]
        );
        assert!(node_problems(&nodes, "own", false)[0].starts_with("on own: "));
    }

    #[test]
    fn the_one_node_that_others_miss_is_named_instead_of_them() {
        let node = |name: &str, missed: &str| {
            let message = format!(
                "pods of this node cannot reach the pods of {missed}, although the hosts reach each other. Remedy: x"
            );
            let status = if missed.is_empty() { "False" } else { "True" };
            let problem = json!({"type": "PodNetworkProblem", "status": status, "message": message});
            let conditions = json!([{"type": "Ready", "status": "True"}, problem]);
            api::decode::from_value(
                &json!({"metadata": {"name": name}, "status": {"conditions": conditions}}),
            )
            .unwrap()
        };
        let nodes = [node("a", "bad"), node("b", "bad"), node("bad", ""), node("c", "a, bad")];
        let problems = node_problems(&nodes, "a", false);
        let [first, second] = &problems[..] else { panic!("{problems:?}") };
        assert!(first.starts_with("2 nodes cannot reach the pods of bad ") && second.starts_with("on c: "));
        assert!(
            node_problems(&nodes[1..3], "b", false)[0].starts_with("on b: "),
            "one report decides nothing"
        );
    }
}
