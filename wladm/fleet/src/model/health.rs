//! The differences from what every cluster should be: working, on one release, and with its stored configuration.
//!
//! Where one cause makes everything else fail, only the cause is listed.

use wladm_host::cluster::CONTROL_PLANE_LABEL;
use wladm_host::config::Component;
use wladm_host::health::host_report::HostReport;
use wladm_host::health::{Check, Failure, Outcome};
use wladm_host::node::address::RECONNECT_HINT;
use wladm_host::node::ingress;
use wladm_host::node::members::StrayMember;

use super::observed::{
    ClusterView, ControlPlaneView, Member, NOT_INSTALLED, NodeView, Observed, ReleaseState, ServiceView,
};
use super::{Change, Difference, Repair, Severity, certificates, quorum, sandboxes};

/// systemd's words for a service that it will not start again.
const STOPPED: [&str; 2] = ["dead", "failed"];
const STALE: &str = "its services may not run with the cluster's configuration";
const CONFIGURE: &str = "run `wladm apply`, or `wladm config apply --all` on a control plane";

pub(super) fn differences(observed: &Observed) -> Vec<Difference> {
    let Some(view) = &observed.cluster else { return Vec::new() };
    if let Some(removal) = observed.member(&view.observer).and_then(|own| removal(own, view)) {
        return vec![removal];
    }

    // Nothing works on a fenced host, and `wladm apply` joins it anew.
    let members = || {
        observed.hosts.keys().filter_map(|name| observed.member(name)).filter(|member| member.fence.is_none())
    };
    let mut found = Vec::new();
    for member in members() {
        found.extend(of_member(member, view).into_iter().map(|one| one.on(&member.name)));
    }
    found.extend(of_cluster(observed, view));
    // A fault is the reason why a check did not run, if there is one.
    if found.iter().all(|one| one.severity == Severity::Drift) {
        found.extend(members().filter_map(untested));
    }
    found
}

/// The faults of API servers and store members. Upgrades and rollouts wait until there is none.
pub(crate) fn of_control_planes(all: &[ControlPlaneView]) -> Vec<Difference> {
    if let Some(loss) = quorum::loss(all) {
        return vec![loss];
    }
    let mut found = Vec::new();
    for ControlPlaneView { name, api_error, store_error, .. } in all {
        let remedy = match all {
            [_] => format!("see the logs of the store and the API server on {name}"),
            _ => format!(
                "start {name}, or see the logs of its store and API server. If the host is gone, apply the cluster file \
                 with `state: lost` for it, or run `{remove}`",
                remove = command!("wladm node remove {} --force", name)
            ),
        };
        let fault = |reason: &str, cause: String| {
            Difference::fault(reason, cause, &remedy).on(name).with(Repair::Wait)
        };
        found.extend(
            api_error.iter().map(|why| {
                fault("APIServerNotReady", format!("the API server of {name} is not ready: {why}"))
            }),
        );
        found.extend(
            store_error.iter().map(|why| fault("StoreMemberUnavailable", format!("the store member {why}"))),
        );
    }
    found
}

/// The fault of an observer whose store member the cluster no longer has. Its own copy of the record may still list it.
fn removal(own: &Member, view: &ClusterView) -> Option<Difference> {
    let name = &own.name;
    let lacks_vote = view.control_planes.iter().any(|plane| plane.name == *name && plane.lacks_vote);
    let is_removed = !view.has_store(name) || lacks_vote && is_unauthorized(view);
    (own.control_plane && !own.is_unfinished && is_removed).then(|| {
        let cause = format!("the cluster has removed {name}, or was restored without it");
        let remedy = format!("run `wladm reset --force` on {name}, and join it again");
        Difference::fault("Removed", cause, remedy).on(name).with(Repair::Wait)
    })
}

/// Whether an API server rejects the observer's certificate.
fn is_unauthorized(view: &ClusterView) -> bool {
    view.control_planes.iter().any(|plane| plane.is_unauthorized)
}

fn of_member(member: &Member, view: &ClusterView) -> Vec<Difference> {
    if member.is_changing_storage {
        let is_removed = member.control_plane && !view.has_store(&member.name);
        let repair = if is_removed { Repair::Manual } else { Repair::Step(Change::MoveData) };
        let cause = "a change of the data directory or snapshotter is unfinished";
        return vec![Difference::fault("StorageChanging", cause, super::difference::APPLY).with(repair)];
    }
    let relay = |failure: &Failure| relayed(failure, &member.name, view);
    let mut found = Vec::from_iter(member.failures.iter().map(relay));
    if member.is_unfinished {
        let remedy = "repeat the `wladm apply`, `wladm init` or `wladm join` that began it";
        found.push(Difference::drift("Unfinished", "the installation is unfinished", remedy));
    } else if member.config.as_ref() != Some(&view.record.config) {
        found.push(Difference::drift("NotConfigured", STALE, CONFIGURE).with(Repair::Step(Change::Converge)));
    }
    if member.release == ReleaseState::Changing {
        let remedy = "if it was interrupted, run `wladm upgrade`";
        found.push(
            Difference::drift("Upgrading", "an upgrade is unfinished", remedy)
                .with(Repair::Step(Change::Upgrade)),
        );
    }
    if let Some(lockout) = certificates::lockout(member) {
        found.push(lockout);
        return found;
    }
    found.extend(member.certificates.iter().filter_map(certificates::difference));
    found.extend(member.services.iter().filter(|one| !one.is_up).map(|one| service_down(member, one, view)));
    if quorum::loss(&view.control_planes).is_some() {
        return found;
    }
    // The API server is probed with the other control planes.
    for ServiceView { name, unready, log, .. } in
        member.services.iter().filter(|one| one.name != Component::Apiserver.name())
    {
        found.extend(unready.iter().map(|why| {
            Difference::fault("ServiceNotReady", format!("{name} is not ready ({why})"), format!("see {log}"))
        }));
    }
    // The cluster's view has the store's problems too, with their details.
    let failed = member.checks.values().filter_map(Outcome::failure);
    let failed = failed.filter(|one| !view.store.iter().any(|known| known.cause.starts_with(&one.cause)));
    found.extend(failed.map(relay));
    found.extend(member.addons.failures().map(Difference::from));
    if member.addons.is_pending {
        found.push(Difference::drift(
            "AddonPending",
            "add-ons are pending",
            "wait until `wladm addons status` passes",
        ));
    }
    found
}

/// A failure in the words of the host `name`. Another worker's may blame any host, and suggest any command.
fn relayed(failure: &Failure, name: &str, view: &ClusterView) -> Difference {
    let mut failure = failure.clone();
    if name != view.observer && !view.has_store(name) {
        failure.remedy += &format!(" (unverified: this is the report of the worker {name})");
    }
    failure.into()
}

fn service_down(member: &Member, service: &ServiceView, view: &ClusterView) -> Difference {
    let ServiceView { name, state, log, .. } = service;
    let fault = |remedy: String, repair: Repair| {
        Difference::fault("ServiceDown", format!("{name} is {state}"), remedy).with(repair)
    };
    if state == NOT_INSTALLED {
        fault("run `wladm config apply`".to_owned(), Repair::Step(Change::Converge))
    } else if STOPPED.contains(&state.as_str()) {
        let start = format!("run `{start}`", start = command!("systemctl start windlass-{}", name));
        // A restore elsewhere has the others' stores stopped. Started again, they would form a second quorum.
        if member.control_plane && (view.error.is_some() || !view.has_store(&member.name)) {
            return fault(
                format!("unless the cluster was restored without this host, {start}"),
                Repair::Wait,
            );
        }
        fault(start, Repair::Step(Change::Start))
    } else {
        // A killed change of the configuration may have left it with flags that do not work.
        let remedy = if member.config.is_none() { ", and run `wladm config apply`" } else { "" };
        fault(format!("see {log}{remedy}"), Repair::Wait)
    }
}

fn untested(member: &Member) -> Option<Difference> {
    let why = member
        .checks
        .values()
        .find_map(|one| if let Outcome::Pending(why) = one { Some(why) } else { None })?;
    let remedy = format!(
        "if this lasts, run `{why}` on a control plane",
        why = command!("wlctl why node/{}", member.name)
    );
    Some(
        Difference::fault("NotTested", format!("the network was not tested: {why}"), remedy).on(&member.name),
    )
}

fn of_cluster(observed: &Observed, view: &ClusterView) -> Vec<Difference> {
    let own = &view.observer;
    let is_locked_out = |name: &str| observed.member(name).and_then(certificates::lockout).is_some();
    if is_locked_out(own) {
        return Vec::new();
    }
    let mut found = Vec::from_iter(view.store.iter().cloned().map(Difference::from));
    let is_worker = !view.has_store(own);
    let unreadable = |error: &String, remedy: &str| {
        Difference::fault("APIUnreadable", format!("cannot read the cluster: {error}"), remedy)
            .with(Repair::Wait)
    };
    // A worker that is cut off cannot judge the control planes.
    if let Some(error) = view.error.as_ref().filter(|_| is_worker) {
        if is_unauthorized(view) {
            let cause =
                "the API servers reject the worker's certificate: it was revoked, or the node was removed";
            return vec![Difference::fault("Unauthorized", cause, certificates::readmission(own)).on(own)];
        }
        // A host that has lost its own address needs no other control plane.
        let failures = observed.member(own).map(|member| &member.failures[..]).unwrap_or_default();
        if failures.iter().any(|failure| failure.reason == "AddressChanged") {
            return vec![unreadable(error, "first fix this host's address")];
        }
        return vec![unreadable(error, RECONNECT_HINT)];
    }
    found.extend(of_control_planes(&view.control_planes));
    if let Some(error) = &view.error {
        if quorum::loss(&view.control_planes).is_none() {
            found.push(unreadable(error, "see `wladm store status`, and the API server's log"));
        }
        return found;
    }
    for ControlPlaneView { name, .. } in view.control_planes.iter().filter(|one| one.lacks_vote) {
        let remedy = format!("unless it is joining or leaving, run `wladm store rebuild` on {name}");
        found.push(Difference::drift("NoVote", format!("{name} has no vote in the store"), remedy).on(name));
    }
    for (name, node) in view.nodes.iter().filter(|(name, _)| !is_locked_out(name)) {
        found.extend(of_node(name, node, observed.member(name), view).into_iter().map(|one| one.on(name)));
    }
    for (name, report) in view.witness_reports.iter().filter(|(name, _)| observed.member(name).is_none()) {
        found.extend(of_report(name, Some(report), view).into_iter().map(|one| one.on(name)));
    }
    if !is_worker {
        found.extend(of_membership(view));
    }
    if !view.nodes.contains_key(own) && !view.record.is_witness(own) {
        let remedy = match view.record.control_planes.first().filter(|_| is_worker) {
            Some(server) => format!(
                "if it joined after the restored backup, run `{reconnect}` on {own}. If it was removed, \
                 run `wladm reset` and join again",
                reconnect = command!("wladm address reconnect {}", server.address)
            ),
            None => "see the kubelet's log".to_owned(),
        };
        found.push(Difference::fault("NoNode", format!("the cluster has no node {own}"), remedy).on(own));
    }
    if let Some(cause) =
        ingress::missing_nodes(&view.record, |name| is_worker || view.nodes.contains_key(name))
    {
        found.push(Difference::fault(
            "IngressNodeMissing",
            cause,
            "correct the list with `wladm config apply`, or join it",
        ));
    }
    found.extend(view.served_error.iter().map(|error| {
        Difference::fault(
            "ServedCertificatesUnreadable",
            format!("cannot read the served certificates: {error}"),
            "see the API server's log",
        )
    }));
    found.extend(view.served.iter().filter_map(|one| one.difference(&view.record, view.time)));
    found
}

/// Compares the record with the store's members and with the Nodes. A recorded host without a member, and the observer
/// without a Node, have rules of their own.
fn of_membership(view: &ClusterView) -> Vec<Difference> {
    let mut found = Vec::new();
    for StrayMember { name, url, is_learner, .. } in &view.stray_members {
        let effect =
            if *is_learner { "keeps other control planes from joining" } else { "counts towards the quorum" };
        let cause = format!(
            "the store has a member {name} at {url} that the cluster's record lacks, and which {effect}"
        );
        found.push(Difference::fault(
            "StrayStoreMember",
            cause,
            format!("run `{remove}`", remove = command!("wladm node remove {} --force", name)),
        ));
    }

    let others = view.record.control_planes.iter().filter(|machine| machine.name != view.observer);
    for name in others.map(|machine| &machine.name).filter(|name| !view.nodes.contains_key(*name)) {
        let remedy = format!(
            "unless it is joining, run `wladm status` on {name}. If the host is gone, run `{remove}`",
            remove = command!("wladm node remove {} --force", name)
        );
        found.push(
            Difference::fault("NoNode", format!("the control plane {name} has no Node"), remedy).on(name),
        );
    }

    for (name, node) in view.nodes.iter().filter(|(_, node)| node.is_ready) {
        if view.record.is_witness(name) {
            let remedy = format!(
                "stop the kubelet that registers it, and run `{delete}`",
                delete = command!("wlctl delete node {}", name)
            );
            found.push(
                Difference::drift("WitnessHasNode", format!("the witness {name} has a Node"), remedy)
                    .on(name),
            );
        } else if node.present.labels.contains_key(CONTROL_PLANE_LABEL) && !view.has_store(name) {
            let cause = format!(
                "{name} has the label {CONTROL_PLANE_LABEL}, but is no control plane in the cluster's record"
            );
            let remedy = format!("run `wladm status` on {name}. If it is a worker, remove the label");
            found.push(Difference::drift("NotAControlPlane", cause, remedy).on(name));
        }
    }
    found
}

/// What a node reports lags behind, so an inspection of its `member` takes precedence.
fn of_node(name: &str, node: &NodeView, member: Option<&Member>, view: &ClusterView) -> Vec<Difference> {
    let remedy = "fix the cause, and try it there with `wladm backup`, adding --volumes for a volume backup";
    let mut found =
        Vec::from_iter(node.backups.iter().map(|cause| Difference::fault("BackupFailed", cause, remedy)));
    if !node.is_ready {
        let next = if node.kubelet_error.is_some() || member.is_some() {
            "the host is up, so see the logs of its kubelet and container runtime"
        } else {
            "start the host, or run `wladm status` there"
        };
        let remedy = format!(
            "{next}. On a control plane, `{why}` shows what the cluster knows",
            why = command!("wlctl why node/{}", name)
        );
        let repair = if view.record.config.has_pod_network() { Repair::Wait } else { Repair::Manual };
        let why = node.kubelet_error.as_ref().map(|error| format!(" ({error})")).unwrap_or_default();
        found.push(
            Difference::fault("NodeNotReady", format!("{name} is not Ready{why}"), remedy).with(repair),
        );
    }

    // The conditions of a silent kubelet are stale.
    if node.is_ready || node.kubelet_error.is_some() {
        found.extend(node.problems.iter().cloned().map(Difference::from));
    }
    if !node.is_ready {
        // The agent outlives a kubelet that has stopped, but not its host.
        let last = node.failing.get(&Check::Host).filter(|_| member.is_none());
        found.extend(last.map(|failure| {
            let cause = format!("its agent last reported that {}", failure.cause);
            relayed(&Failure { cause, ..failure.clone() }, name, view)
        }));
        return found;
    }
    if !node.missed_by.is_empty() {
        found.push(Difference::fault(
            "PodsUnreachable",
            format!("{} nodes cannot reach the pods of {name} and miss no other node, so the fault is probably there", node.missed_by.len()),
            format!(
                "run `wladm status` on {name}, and check that its firewall and network admit the pod ranges, and UDP port \
                 {} from the other nodes only",
                if view.record.config.has_wireguard() { defaults::port::WIREGUARD } else { defaults::port::VXLAN }
            ),
        ));
    }
    if member.is_none_or(|member| member.checks.is_empty()) {
        let is_explained = || view.nodes.values().any(|other| other.missed_by.iter().any(|one| one == name));
        let failing =
            node.failing.iter().filter(|(check, _)| **check != Check::PodNetwork || !is_explained());
        found.extend(failing.map(|(_, failure)| relayed(failure, name, view)));
    }
    found.extend(node.sandbox_error.iter().map(|why| Difference::from(sandboxes::failure(name, why))));
    if member.is_none() {
        found.extend(of_report(name, node.report.as_ref(), view));
    }
    found
}

fn of_report(name: &str, report: Option<&HostReport>, view: &ClusterView) -> Vec<Difference> {
    let mut found = Vec::new();
    let release = |report: Option<&HostReport>| {
        report.map_or("an unknown release".to_owned(), |one| format!("release {}", one.release))
    };
    let own = view.nodes.get(&view.observer).map(|node| release(node.report.as_ref()));
    if let Some(own) = own.filter(|own| *own != release(report)) {
        let cause = format!("{name} runs {}, and {} runs {own}", release(report), view.observer);
        found.push(Difference::drift(
            "ReleaseDiffers",
            cause,
            "run the later release's `wladm apply` or `wladm upgrade --all`",
        ));
    }
    if report.is_some_and(|report| !report.configured) {
        found.push(Difference::drift("NotConfigured", STALE, CONFIGURE));
    }
    found
}
