//! Collects the observed state on a host. What does not respond is part of the result, and no error.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use client::{Key, ListOptions, Object, Target};
use futures_util::future::{join_all, select_ok};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use wladm_agent::addons;
use wladm_data::backups;
use wladm_host::cluster::claims::{self, NodeIdentity};
use wladm_host::cluster::record::{self, ClusterRecord};
use wladm_host::cluster::{self, connect};
use wladm_host::cluster_file::labels::{self, NodeMetadata};
use wladm_host::config::Component;
use wladm_host::health::host::missing_foundations;
use wladm_host::health::host_report::HostReport;
use wladm_host::health::{Check, Failure, Report, Scope, conditions, readiness, socket};
use wladm_host::machine::{API_PORT, Machine};
use wladm_host::network::readyz;
use wladm_host::node::data_directory::DataDirectory;
use wladm_host::node::data_move::DataMove;
use wladm_host::node::host::Host;
use wladm_host::node::journal::JournalFile;
use wladm_host::node::members::{self, Store};
use wladm_host::node::runtime::Containerd;
use wladm_host::node::supervisor::ServiceHealth;
use wladm_host::node::supervisor::fence::Fence;
use wladm_host::node::{Service, leaves, release, services};
use wladm_host::orders::action::Running;
use wladm_host::orders::staging::Manifest;
use wladm_host::store::history::{LocalHistory, exchange};
use wladm_host::terminal::excerpt;
use wladm_host::{files, store};

use super::first_run::{self, FirstRun};
use super::observed::{
    ClusterView, ControlPlaneView, Member, NOT_INSTALLED, NodeView, ReleaseState, ServiceView,
};
use super::{certificates, node_conditions};

/// Exists from the start of an `init` or `join` of `wladm apply` until it has succeeded.
pub(crate) const INSTALLING: &str = "/etc/windlass/installing";
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for all reads from the API together.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// A Node condition of the kubelet.
const SANDBOXES_FAIL: &str = "SandboxCreationFailing";

/// Observes this host. `wanted` is the release of the running wladm, if the host is to have that.
pub(crate) async fn member(host: &Host, wanted: Option<&Manifest>) -> Result<Member> {
    member_with_checks(host, wanted, Scope::Gating).await
}

/// Like [`member`], with the checks of `scope`.
pub async fn member_with_checks(host: &Host, wanted: Option<&Manifest>, scope: Scope) -> Result<Member> {
    let mut failures = missing_foundations(host)?;
    let agent_log = format!("see {}", host.supervisor.log(services::AGENT));
    if Containerd::on(host).is_some_and(Containerd::runs_replaced_binary) {
        failures.push(Failure::new(
            "RuntimeReplaced",
            "the running containerd is not the installed one, and may be unable to start pods",
            format!("the agent restarts it within seconds, and containers keep running. If this lasts, {agent_log}"),
        ));
    }
    let installed = host.supervisor.installed().unwrap_or_else(|error| {
        failures.push(Failure::new("ServiceEdited", format!("{error:#}"), "run `wladm config apply`"));
        Vec::new()
    });
    let running = host.supervisor.observe()?;
    let probes = services::desired(host).into_iter().map(|one| service(host, one.name, &installed, &running));
    let (services, checks) = tokio::join!(join_all(probes), socket::request_scope(host, scope));
    let checks = checks.unwrap_or_else(|error| {
        failures.push(Failure::new("AgentSilent", format!("{error:#}"), agent_log));
        Report::new()
    });
    Ok(Member {
        services,
        certificates: certificates::of_host(host, Timestamp::now()),
        checks,
        addons: if host.settings.witness {
            addons::report::Report::default()
        } else {
            addons::report::Report::of(host)
        },
        failures,
        ..installation(host, wanted)?
    })
}

/// The part of [`member`] that needs no probe.
fn installation(host: &Host, wanted: Option<&Manifest>) -> Result<Member> {
    let last = if host.settings.witness { services::AGENT } else { Component::Kubelet.name() };
    let is_changing_storage = DataMove::find(host)?.is_some();
    let has_services = is_changing_storage || host.supervisor.observe()?.iter().any(|one| one.name == last);
    Ok(Member {
        name: host.machine.name.clone(),
        addresses: host.addresses().collect(),
        control_plane: host.machine.control_plane,
        joined: host.joined,
        cas: certificates::pins(host.cluster.ca.as_bytes()),
        settings: host.settings.clone(),
        config: host.is_converged()?.then(|| host.cluster.config.clone()),
        is_unfinished: !has_services || Path::new(INSTALLING).exists(),
        is_changing_storage,
        history: host.machine.control_plane.then(|| DataDirectory::of(host).cluster_id()).flatten(),
        fence: Fence::find(host)?,
        unfinished_restore: backups::commands::unfinished_restore(host)?,
        first_run: FirstRun::of(host)?,
        store_members: host.cluster.store_members().map(|member| member.name.clone()).collect(),
        release: release_state(host, wanted)?,
        unsupported: wanted
            .and_then(|_| wladm_host::releases::ensure_supported(host).err())
            .map(|error| format!("{error:#}")),
        ..Member::default()
    })
}

/// Observes the cluster from this host.
pub async fn cluster(host: &Host) -> ClusterView {
    let read = async { tokio::time::timeout(READ_TIMEOUT, read_api(host)).await.context("no response")? };
    let local = LocalHistory::of(host);
    // At once, since each of them may wait for a timeout.
    let (read, mut planes, problems, survey) =
        tokio::join!(read, control_planes(host), store::problems(host), exchange::survey(host, &local));
    let view = read.unwrap_or_else(|error| ClusterView {
        error: Some(format!("{error:#}")),
        record: host.cluster.clone(),
        ..ClusterView::default()
    });
    if view.record.store_members().ne(host.cluster.store_members()) {
        planes = control_planes(&Host { cluster: view.record.clone(), ..host.clone() }).await;
    }

    // A host enters the record before the store, so the record is read again after the members.
    let mut stray_members = Vec::new();
    if host.machine.control_plane
        && view.error.is_none()
        && let Ok(store) = Store::connect(host, None).await
        && let Ok(record) = async { ClusterRecord::fetch(&host.connect().await?).await }.await
    {
        stray_members = store.strays(&record);
    }

    ClusterView {
        stray_members,
        observer: host.machine.name.clone(),
        time: Timestamp::now(),
        control_planes: planes,
        histories: survey.map(|survey| survey.sides()).unwrap_or_default(),
        former_cas: local.lineage.former_cas,
        store: problems.iter().map(store::Problem::detailed).collect(),
        ..view
    }
}

/// Asks all API servers and store members. A worker cannot ask the store; API servers do that for it.
pub async fn control_planes(host: &Host) -> Vec<ControlPlaneView> {
    let machines = &host.cluster.control_planes;
    let asked = || host.cluster.store_members().filter(|_| host.machine.control_plane);
    let (apis, stores, statuses) = tokio::join!(
        join_all(machines.iter().map(|one| api_server(host, one))),
        join_all(asked().map(|one| Store::through(host, one))),
        join_all(asked().map(|one| members::status(host, one)))
    );
    let membership = stores.iter().flatten().next();
    let text = |error: &anyhow::Error| format!("{error:#}");
    let view = |(index, machine): (usize, &Machine)| ControlPlaneView {
        name: machine.name.clone(),
        is_witness: host.cluster.is_witness(&machine.name),
        api_error: apis.get(index).and_then(|api| api.as_ref().err()).map(text),
        is_unauthorized: apis
            .get(index)
            .and_then(|api| api.as_ref().err())
            .is_some_and(readyz::is_unauthorized),
        store_error: stores.get(index).and_then(|store| store.as_ref().err()).map(text),
        store_runs: statuses.get(index).is_some_and(Result::is_ok),
        lacks_vote: membership.is_some_and(|store| store.member(machine).is_none_or(|one| one.is_learner)),
    };
    host.cluster.store_members().enumerate().map(view).collect()
}

async fn api_server(host: &Host, machine: &Machine) -> Result<()> {
    let ca = files::read(&host.pki("ca.crt"))?;
    let ask = async |server: SocketAddr| {
        let client = connect::client(&server.to_string(), &ca, leaves::credentials(host)?)?;
        readyz::get(&client, "/readyz", PROBE_TIMEOUT).await
    };
    select_ok(host.endpoints_of(machine, API_PORT).into_iter().map(|server| Box::pin(ask(server))))
        .await
        .map(drop)
}

async fn service(host: &Host, name: String, installed: &[Service], running: &[ServiceHealth]) -> ServiceView {
    let found = running.iter().find(|one| one.name == name);
    let is_up = found.is_some_and(|one| one.is_up);
    let unready = match installed.iter().find(|one| is_up && one.name == name) {
        Some(service) => readiness::why_not_ready(host, service).await,
        None => None,
    };
    ServiceView {
        state: found.map_or(NOT_INSTALLED, |one| &one.state).to_owned(),
        is_up,
        restarts: found.map_or(0, |one| one.restarts),
        unready,
        log: host.supervisor.log(&name),
        name,
    }
}

fn release_state(host: &Host, wanted: Option<&Manifest>) -> Result<ReleaseState> {
    Ok(match wanted.map(|wanted| (wanted, Running::of(host))) {
        Some((_, Ok(running))) if running.version > release::version(env!("CARGO_PKG_VERSION")) => {
            ReleaseState::Newer
        }
        _ if wladm_host::releases::is_pending(host)? => ReleaseState::Changing,
        Some((wanted, Ok(running))) if running.manifest.runs_as(wanted) => ReleaseState::Same,
        // An interrupted reset leaves a host without binaries.
        Some(_) => ReleaseState::Other,
        None => ReleaseState::Same,
    })
}

async fn read_api(host: &Host) -> Result<ClusterView> {
    let client = host.connect().await?;
    let mut view = ClusterView { record: ClusterRecord::fetch(&client).await?, ..ClusterView::default() };
    if !host.machine.control_plane {
        let own = client.api::<Node>().get(&Key::new("", &host.machine.name)).await?;
        view.nodes = nodes(host, own.as_slice());
        return Ok(view);
    }
    let mut all = Vec::new();
    for json in client.list(&Target::of::<Node>(), &ListOptions::default()).await?.items {
        // A typed list would silently omit a Node that does not decode, and so hide it from rollouts.
        all.push(match client::decode(&json) {
            Ok(node) => node,
            Err(_) => {
                let name = serde_json::from_slice::<NodeIdentity>(&json)?.metadata.name;
                Node { metadata: record::named(&name), ..Node::default() }
            }
        });
    }
    view.nodes = nodes(host, &all);
    for Machine { name, .. } in &view.record.witnesses {
        let node = cluster::witness::as_node(&client, name).await?;
        view.witness_reports.extend(HostReport::read(&node).map(|report| (name.clone(), report)));
    }
    for claim in claims::list(&client, false).await? {
        view.nodes.entry(claim.node).and_modify(|node| node.is_unproved = !claim.unproved.is_empty());
    }
    for volume in client.api::<PersistentVolume>().list("", &ListOptions::default()).await? {
        let name = volume.metadata.annotations.unwrap_or_default().remove(api::local_volume::NODE);
        view.nodes.entry(name.unwrap_or_default()).and_modify(|node| node.has_volumes = true);
    }
    let applied = record::read_secret(&client, labels::APPLIED).await?;
    for (name, node) in &mut view.nodes {
        node.applied = NodeMetadata::applied(&applied, name)?;
    }
    match super::served::read(&client, &view.record).await {
        Ok(served) => view.served = served,
        Err(error) => view.served_error = Some(format!("{error:#}")),
    }
    view.is_unused =
        FirstRun::of(host)? != FirstRun::Over && first_run::is_unused(&client).await.unwrap_or(false);
    Ok(view)
}

pub(super) fn nodes(host: &Host, all: &[Node]) -> BTreeMap<String, NodeView> {
    let missed = conditions::missed_nodes(all);
    let failure = |node: &Node, check: Check| {
        let message = conditions::problem(node, check)?;
        let (cause, remedy) = message
            .split_once(defaults::message::REMEDY_SEPARATOR)
            .unwrap_or((message, "run `wladm status` there"));
        Some((check, Failure::new(check.condition(), excerpt(cause), excerpt(remedy))))
    };
    let view = |node: &Node| NodeView {
        address: excerpt(cluster::addresses(node).next().unwrap_or("-")),
        is_ready: cluster::is_ready(node),
        kubelet_error: node_conditions::kubelet_error(node).map(excerpt),
        problems: node_conditions::problems(node),
        failing: Check::ALL.into_iter().filter_map(|check| failure(node, check)).collect(),
        sandbox_error: conditions::message_if_true(node, SANDBOXES_FAIL).map(excerpt),
        missed_by: missed.get(node.name()).into_iter().flatten().map(|name| (*name).to_owned()).collect(),
        backups: backups::status::problems(host, std::slice::from_ref(node), Timestamp::now()),
        notes: backups::status::retention_notes(&host.cluster, node),
        report: HostReport::read(node),
        present: NodeMetadata::of(node),
        ..NodeView::default()
    };
    all.iter().map(|node| (node.name().to_owned(), view(node))).collect()
}
