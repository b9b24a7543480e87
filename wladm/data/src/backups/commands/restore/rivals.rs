//! Finds the store members that still run, beside which a restore would start a second history.

use std::time::Duration;

use futures_util::future::join_all;
use proto::etcd::StatusResponse;
use tokio::net::TcpStream;
use tokio::time::timeout;
use wladm_host::machine::{Machine, STORE_PORT};
use wladm_host::node::host::Host;
use wladm_host::node::members;
use wladm_host::node::preflight::Problems;

/// Timeout for another member's store to accept a connection.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// What a restore starts from.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Source {
    Archive,
    LocalData,
}

/// Reports the other `members` whose store still runs.
pub(super) async fn still_running(host: &Host, members: &[Machine], source: Source) -> Problems {
    let probe = async |member: &Machine| {
        timeout(PROBE_TIMEOUT, TcpStream::connect((member.address, STORE_PORT))).await.ok()?.ok()?;
        let (own, other) = tokio::join!(members::status(host, &host.machine), members::status(host, member));
        let better = other.ok().filter(|_| source == Source::LocalData);
        let advice =
            better.and_then(|other| advice(host, own.ok().as_ref(), member, &other)).unwrap_or_default();
        let Machine { name, address, .. } = member;
        Some(format!(
            "the store of {name} still runs at {address}. {advice}To replace its state, run `wladm store fence --yes` on \
             {name}, or power that host off"
        ))
    };

    let others = members.iter().filter(|member| host.addresses().all(|own| own != member.address));
    let mut problems: Vec<_> = join_all(others.map(probe)).await.into_iter().flatten().collect();
    problems.sort();
    problems.dedup();
    problems
}

/// Says why the data of `member` may be a better start than this host's.
fn advice(
    host: &Host,
    own: Option<&StatusResponse>,
    member: &Machine,
    other: &StatusResponse,
) -> Option<String> {
    let name = &member.name;
    if other.leader != 0 {
        return Some("It has a quorum, and may have writes that this host lacks. ".to_owned());
    }

    let command = if host.cluster.is_witness(name) {
        format!("run `wladm backup --from-local-data` on {name}, and restore that archive here")
    } else {
        format!("run `wladm restore --from-local-data` on {name} instead")
    };
    match own {
        Some(own) if own.raft_index >= other.raft_index => None,
        Some(_) => Some(format!("It has writes that this host lacks: to keep them, {command}. ")),
        None => Some(format!("It may have writes that this host lacks: to keep them, {command}. ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_survivor_that_is_behind_is_sent_to_the_one_that_is_ahead() {
        let mut host = Host::example("/".as_ref());
        let other = Machine { name: "cp2".to_owned(), ..host.machine.clone() };
        let at = |raft_index| StatusResponse { raft_index, ..StatusResponse::default() };

        assert_eq!(advice(&host, Some(&at(7)), &other, &at(7)), None);
        assert!(
            advice(&host, Some(&at(6)), &other, &at(7))
                .unwrap()
                .contains("restore --from-local-data` on cp2")
        );
        host.cluster.witnesses.push(other.clone());
        assert!(
            advice(&host, Some(&at(6)), &other, &at(7)).unwrap().contains("backup --from-local-data` on cp2")
        );
    }
}
