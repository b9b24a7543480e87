//! Watches for other histories of the cluster, keeps this host's clients away from them, and fences this member once
//! its own history is replaced.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::Result;
use futures_util::future::join_all;
use jiff::{SignedDuration, Timestamp};
use process::Drain;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};
use wladm_host::node::host::Host;
use wladm_host::node::journal::JournalFile;
use wladm_host::node::supervisor::fence::Fence;
use wladm_host::store::history::survey::Survey;
use wladm_host::store::history::{LocalHistory, exchange};
use wladm_host::task::{HostWatch, spawn_restarting};

/// Between surveys while a member is missing or another history runs.
const MIN_INTERVAL: Duration = Duration::from_secs(2);
/// Between searches for the former members of a recent restore.
const SEARCH_INTERVAL: Duration = Duration::from_secs(5);
const RECENT: SignedDuration = SignedDuration::from_hours(24);
/// Between the surveys of a complete store. A notice ends the wait at once.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);

/// What other histories keep this member from using.
#[derive(Clone, Debug, PartialEq)]
enum Restriction {
    /// The first survey has not ended. Any other member may have restored while this one was off.
    Unsurveyed,
    Surveyed {
        rivals: Vec<IpAddr>,
        yields_virtual_ip: bool,
    },
}

/// Starts the task on a store member. Returns the host's state without the API servers and the virtual IP that may
/// belong to another history.
pub(crate) fn spawn(current: &HostWatch, drain: &Drain) -> HostWatch {
    let host = current.borrow().clone();
    if !host.machine.control_plane || !host.binaries.has_windlass_store() {
        return current.clone();
    }

    let (restrict, mut restriction) = watch::channel(Restriction::Unsurveyed);
    let (publish, usable) = watch::channel(Restriction::Unsurveyed.apply(host));
    let mut latest = current.clone();
    drain.spawn_until_drain("restriction", async move {
        loop {
            tokio::select! {
                Ok(()) = latest.changed() => {}
                Ok(()) = restriction.changed() => {}
                else => return,
            }
            publish.send_replace(restriction.borrow().apply(latest.borrow().clone()));
        }
    });

    let current = current.clone();
    let agent = drain.clone();
    spawn_restarting(drain, "history", move || run(current.clone(), restrict.clone(), agent.clone()));
    usable
}

/// All that the agent of a fenced member does. Without the balancer, the kubelet reaches neither history.
pub(crate) async fn stay_fenced(host: &Host, fence: &Fence) -> Result<()> {
    warn!("{}: {}", fence.cause("this host"), Fence::remedy("this host"));
    Fence::stop_servers(host)?;
    Drain::new().until_signal(Duration::from_secs(1)).await?;
    Ok(())
}

async fn run(mut current: HostWatch, restrict: watch::Sender<Restriction>, agent: Drain) -> Result<()> {
    loop {
        let host = current.borrow_and_update().clone();
        let mut local = LocalHistory::of(&host);
        let Some(survey) = exchange::survey(&host, &local).await else {
            // A member that has lost its data needs the other API servers.
            set(&restrict, Restriction::Surveyed { rivals: Vec::new(), yields_virtual_ip: false });
            sleep(MIN_INTERVAL).await;
            continue;
        };

        if let Some(successor) = survey.successor(&host.cluster, &local.overruled) {
            warn!(
                restored_on = successor.restored_on,
                "the cluster was restored without this member; fencing it"
            );
            // Blocking stops the agent's other tasks too. The supervisor then starts an agent that finds the fence.
            Fence { since: Timestamp::now(), successor: Some(successor) }.begin(&host)?;
            agent.begin();
            return Ok(());
        }
        set(&restrict, notify_rivals(&host, &local, &survey).await);

        let before = local.clone();
        local.update(&host, &survey);
        if local != before {
            local.save(&host)?;
        }

        sleep(MIN_INTERVAL).await;
        if let Some((revision, pause)) = survey.revision.zip(pause(&host, &survey, Timestamp::now())) {
            tokio::select! {
                ended = timeout(pause, exchange::changed(&host, revision)) => debug!(?ended, "surveying the store members"),
                changed = current.changed() => changed?,
            }
        }
    }
}

async fn notify_rivals(host: &Host, local: &LocalHistory, survey: &Survey) -> Restriction {
    let rivals = Vec::from_iter(survey.rivals());
    let notices =
        Vec::from_iter(rivals.iter().map(|rival| exchange::notify(host, local, &survey.own, &rival.machine)));
    let results = join_all(notices).await;

    // A rival that took no notice has no quorum, and could not serve the address.
    let yields_virtual_ip =
        rivals.iter().zip(results).any(|(rival, result)| result.is_ok() && survey.yields_to(rival));
    Restriction::Surveyed {
        rivals: rivals.iter().map(|rival| rival.machine.address).collect(),
        yields_virtual_ip,
    }
}

fn set(restrict: &watch::Sender<Restriction>, restriction: Restriction) {
    if *restrict.borrow() == restriction {
        return;
    }
    if matches!(&restriction, Restriction::Surveyed { rivals, .. } if !rivals.is_empty()) {
        warn!(?restriction, "another history of this cluster is running; see `wladm status`");
    }
    restrict.send_replace(restriction);
}

/// How long the next survey can wait for a notice, if at all.
fn pause(host: &Host, survey: &Survey, now: Timestamp) -> Option<Duration> {
    if !survey.is_complete(&host.cluster) || survey.rivals().next().is_some() {
        return None;
    }

    let lineage = &survey.own.lineage;
    let is_member = |address| host.cluster.store_members().any(|member| member.address == address);
    let misses_former = lineage.former.iter().any(|former| !is_member(former.address));
    Some(match lineage.restored {
        Some(time) if misses_former && time.duration_until(now) < RECENT => SEARCH_INTERVAL,
        _ if misses_former || !survey.others.is_empty() => IDLE_INTERVAL,
        _ => Duration::MAX,
    })
}

impl Restriction {
    fn apply(&self, mut host: Host) -> Host {
        let own = host.machine.address;
        let cluster = &mut host.cluster;
        match self {
            Self::Unsurveyed if host.settings.witness || cluster.control_planes.len() == 1 => {}
            Self::Unsurveyed => {
                cluster.control_planes.retain(|server| server.address == own);
                cluster.config.virtual_ip = None;
            }
            Self::Surveyed { rivals, yields_virtual_ip } => {
                cluster
                    .control_planes
                    .retain(|server| server.address == own || !rivals.contains(&server.address));
                cluster.config.virtual_ip.take_if(|_| *yields_virtual_ip);
            }
        }
        host
    }
}

#[cfg(test)]
mod tests {
    use wladm_host::machine::Machine;

    use super::*;

    #[test]
    fn a_member_uses_no_server_and_no_virtual_ip_that_may_be_of_another_history() {
        let mut host = Host::example("/".as_ref());
        let other = IpAddr::from([192, 0, 2, 12]);
        host.cluster.control_planes.push(Machine {
            name: "cp2".to_owned(),
            address: other,
            control_plane: true,
        });
        host.cluster.config.virtual_ip = Some([192, 0, 2, 10].into());

        for (restriction, expected) in [
            (Restriction::Unsurveyed, (1, false)),
            (Restriction::Surveyed { rivals: Vec::new(), yields_virtual_ip: false }, (2, true)),
            (Restriction::Surveyed { rivals: vec![other], yields_virtual_ip: false }, (1, true)),
            (Restriction::Surveyed { rivals: vec![other], yields_virtual_ip: true }, (1, false)),
        ] {
            let usable = restriction.apply(host.clone());
            assert_eq!(
                (usable.api_servers().len(), usable.cluster.config.virtual_ip.is_some()),
                expected,
                "{restriction:?}"
            );
        }
    }
}
