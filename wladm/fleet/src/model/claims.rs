//! What a host that the file calls a worker says of its own role. It may be a control plane that is being demoted, or
//! it may lie, so it acts for the cluster only if other hosts confirm that role.

use wladm_host::cluster_file::{ClusterFile, HostSpec};

use super::first_run::FirstRun;
use super::observed::{HostState, Observed};

/// Drops what only a store member can know from the response of each worker that nobody confirms as one.
pub(crate) fn discount(file: &ClusterFile, observed: &mut Observed) {
    let workers = file.hosts.iter().filter(|host| !host.has_store());
    let unconfirmed = Vec::from_iter(workers.filter(|host| !is_confirmed(&host.name, file, observed)));

    for host in unconfirmed {
        let Some(HostState::Member(member)) = observed.hosts.get_mut(&host.name) else { continue };
        // `control_plane` stays: it plans the rest of an interrupted demotion, which changes only that host.
        member.is_unconfirmed = true;
        member.first_run = FirstRun::Over;
        member.history = None;
        member.unfinished_restore = None;
    }
}

/// Whether the cluster's record, as other hosts have it, lists `name` as a store member.
fn is_confirmed(name: &str, file: &ClusterFile, observed: &Observed) -> bool {
    let confirms = |host: &HostSpec| {
        observed
            .member(&host.name)
            .is_some_and(|member| member.store_members.iter().any(|member| member == name))
    };
    let may_be_member = |host: &&HostSpec| {
        host.name != name && (observed.member(&host.name).is_some() || observed.is_unreachable(&host.name))
    };

    let (trusted, workers): (Vec<_>, Vec<_>) =
        file.hosts.iter().filter(may_be_member).partition(|host| host.has_store());
    if trusted.is_empty() {
        // All control planes of the file have yet to join.
        workers.into_iter().filter(|host| !observed.is_unreachable(&host.name)).all(confirms)
    } else {
        trusted.into_iter().any(confirms)
    }
}
