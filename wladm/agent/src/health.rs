//! Runs the health checks periodically and on request, and reports them by Node condition, event and metric.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use client::kubeconfig::{KubeconfigArgs, ProtocolArg};
use client::{Client, EventType, Key, Object, PatchKind, Recorder};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use process::{Drain, Health, OpsArgs};
use prometheus::{IntGaugeVec, register_int_gauge_vec};
use tokio::time::{sleep_until, timeout};
use tracing::{debug, info, warn};
use wladm_host::health::conditions::{self, Debouncer, State};
use wladm_host::health::host_report::HostReport;
use wladm_host::health::round::{Checker, bounded};
use wladm_host::health::{Check, Outcome, Report, Scope, socket};
use wladm_host::machine::ETC;
use wladm_host::node::host::Host;
use wladm_host::task::{HostWatch, spawn_restarting};

use super::addons;
use super::probe_schedule::ProbeSchedule;

const METRICS_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 10243);
const INTERVAL: Duration = Duration::from_secs(60);
/// The interval while a check fails or waits.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The host's components have no API server until the next agent starts, so the last write gets little time.
const SIGN_OFF_TIMEOUT: Duration = Duration::from_secs(1);

static FAILING: LazyLock<IntGaugeVec> = LazyLock::new(|| {
    let help = "1 if the check failed in its last round, 0 if it passed. Absent if it did not run.";
    register_int_gauge_vec!("windlass_health_check_failing", help, &["check"]).expect("the name is used once")
});

/// Starts the checks and the metrics endpoint.
pub(crate) async fn spawn(client: &Client, current: &HostWatch, probes: Arc<ProbeSchedule>, drain: &Drain) {
    // The host's components depend on the agent, so a port that is taken must not stop it.
    if let Err(error) =
        (OpsArgs { ops_bind_address: None }).serve(METRICS_ADDRESS, Health::new(), drain).await
    {
        warn!("the agent serves no metrics: {error:#}");
    }
    let recorder = Recorder::new(client, "wladm", &current.borrow().machine.name, drain);
    let (client, current) = (client.clone(), current.clone());
    spawn_restarting(drain, "health", move || {
        run(client.clone(), recorder.clone(), current.clone(), probes.clone())
    });
}

/// Marks the node's conditions as unknown, if an API server responds soon.
pub(crate) async fn sign_off(host: &Host) {
    let write = async {
        let client = host.connect().await?;
        let node = client.api::<Node>().get(&Key::new("", &host.machine.name)).await?;
        let node = node.context("the node is gone")?;
        let reported = Check::ALL.into_iter().filter(|check| conditions::find(&node, *check).is_some());
        write_changes(&client, &node, reported.map(|check| (check, State::stopped())).collect()).await
    };
    if !matches!(timeout(SIGN_OFF_TIMEOUT, write).await, Ok(Ok(_))) {
        info!("the node's health conditions keep their last values");
    }
}

async fn run(
    client: Client,
    recorder: Recorder,
    current: HostWatch,
    probes: Arc<ProbeSchedule>,
) -> Result<()> {
    let kubeconfig = current.borrow().path(ETC).join("proxy.conf");
    let node_reader = KubeconfigArgs { kubeconfig, api_protocol: ProtocolArg::Rest }.client("wladm")?;
    let (mut checker, mut debouncer) = (Checker::new(client.clone(), node_reader), Debouncer::default());
    let listener = socket::Listener::bind()?;
    let mut due = Instant::now();
    loop {
        let request = tokio::select! {
            biased;
            accepted = listener.accept() => Some(accepted?),
            () = sleep_until(due.into()) => None,
        };
        let scope = request.as_ref().map_or(Scope::All, |request| request.scope);
        let host = current.borrow().clone();
        let ((node, mut report), store) =
            tokio::join!(checker.run(&host, scope, request.is_some()), wladm_host::store::problems(&host));
        if let Some(problem) = store.into_iter().next() {
            report.insert(Check::Store, Outcome::Failed(problem.failure));
        }
        if let Some(outcome @ Outcome::Passed(_)) = report.get_mut(&Check::Host)
            && let Some(failure) = addons::report::Report::of(&host).failures().next()
        {
            *outcome = Outcome::Failed(failure);
        }

        // A worker checks the store only on request, so its condition and metric would be stale.
        let mut lasting = report.clone();
        lasting.retain(|check, _| *check != Check::Store || host.machine.control_plane);
        set_metric(&lasting);
        let states = debouncer.settle(&lasting, Instant::now());
        let mut is_settled =
            lasting.values().all(|one| matches!(one, Outcome::Passed(_) | Outcome::Skipped(_)));
        if let Some(node) = node {
            probes.observe(&host, &node);
            if let Err(error) = HostReport::publish(&client, &node).await {
                warn!("cannot report the host's release and configuration: {error:#}");
            }
            match write_changes(&client, &node, states).await {
                Ok(changes) => {
                    changes.iter().for_each(|(check, state)| announce(&recorder, &node, *check, state))
                }
                Err(error) => {
                    warn!("cannot write the node's health conditions: {error:#}");
                    is_settled = false;
                }
            }
        }
        report.remove(&Check::Host);
        // After the write, so that a node that joins next finds this one's condition.
        if let Some(request) = request
            && let Err(error) = request.respond(report).await
        {
            debug!("the command that requested the checks has gone: {error:#}");
        }

        let delay = if is_settled { INTERVAL } else { RETRY_INTERVAL }.mul_f64(rand::random_range(0.9..1.1));
        let next = Instant::now() + delay;
        // A round of some checks must not put off the others.
        due = if scope == Scope::All { next } else { due.min(next) };
    }
}

/// Writes those of `states` that the node does not have yet, and returns them.
async fn write_changes(
    client: &Client,
    node: &Node,
    mut states: Vec<(Check, State)>,
) -> Result<Vec<(Check, State)>> {
    if let Some(patch) = conditions::peers_patch(node, &states) {
        bounded(client.api::<Node>().patch(&node.key(), PatchKind::Merge, &patch)).await?;
    }

    states.retain(|(check, state)| !state.is_reported(node, *check));
    if !states.is_empty() {
        let patch = conditions::patch(node, &states, Timestamp::now());
        bounded(client.api::<Node>().patch_status(&node.key(), PatchKind::Strategic, &patch)).await?;
    }
    Ok(states)
}

/// Logs and records a problem, or the end of one that `before` still reports.
fn announce(recorder: &Recorder, before: &Node, check: Check, state: &State) {
    let (node, name) = (client::reference(before), check.name());
    if state.status == "True" {
        warn!(check = name, reason = state.reason, "health check failed: {}", state.message);
        recorder.event(node, EventType::Warning, &state.reason, &state.message);
    } else if state.status == "False" && conditions::problem(before, check).is_some() {
        info!(check = name, "health check passes again");
        recorder.event(node, EventType::Normal, &state.reason, format!("The {name} check passes again"));
    }
}

fn set_metric(report: &Report) {
    for (check, outcome) in report {
        let label = [check.name()];
        match outcome {
            Outcome::Passed(_) => FAILING.with_label_values(&label).set(0),
            Outcome::Failed(_) => FAILING.with_label_values(&label).set(1),
            // Fails if the series is absent already.
            Outcome::Skipped(_) | Outcome::Pending(_) => drop(FAILING.remove_label_values(&label)),
        }
    }
}
