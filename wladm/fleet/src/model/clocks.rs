//! Compares the hosts' clocks, by the `Date` of a response from each.
//!
//! A wrong clock fails the verification of certificates, and makes a Node NotReady. So each host is asked directly,
//! without verification and without credentials. A false response can cause only a false report. A witness serves only
//! its store, which needs both.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::future::{join_all, ready};
use futures_util::{StreamExt, stream};
use jiff::{SignedDuration, Timestamp};
use process::{https, tls};
use proto::etcd::StatusRequest;
use proto::etcd::maintenance_client::MaintenanceClient;
use tokio::time::{sleep, timeout};
use wladm_host::cluster::connect;
use wladm_host::cluster::discovery::MAX_CLOCK_SKEW;
use wladm_host::machine::{API_PORT, Machine};
use wladm_host::node::host::Host;
use wladm_host::node::members;

use super::Difference;
use super::observed::ClusterView;

const TIMEOUT: Duration = Duration::from_secs(3);
/// Hosts that have not responded by then are left out.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(15);
const MAX_CONCURRENT_HOSTS: usize = 64;
const MAX_BODY_BYTES: usize = 4 << 10;
/// So many control planes can outvote one of their own, so that workers need no vote.
const MIN_DECIDING_CONTROL_PLANES: usize = 3;

/// One host's clock.
#[derive(Debug)]
struct Clock {
    host: String,
    is_control_plane: bool,
    /// How far it is ahead of the observer's.
    offset: SignedDuration,
}

/// The hosts whose clocks are off. A worker judges only its own.
pub async fn differences(host: &Host, view: &ClusterView) -> Vec<Difference> {
    let Ok(tls) = tls::unverified_client_config(None) else { return Vec::new() };
    let client = https::client(tls, https::Options::default());
    let own = &host.machine.name;

    let planes = view.record.control_planes.iter();
    let planes = planes.map(|machine| (&machine.name, SocketAddr::new(machine.address, API_PORT)));
    let workers = view.nodes.iter().filter(|(name, node)| node.report.is_some() && !view.has_store(name));
    let workers = workers.filter_map(|(name, node)| {
        Some((name, SocketAddr::new(node.address.parse::<IpAddr>().ok()?, defaults::port::KUBELET)))
    });

    let read = async |(name, address): (&String, SocketAddr)| {
        let offset = offset(&client, address).await?;
        Some(Clock { host: name.clone(), is_control_plane: view.has_store(name), offset })
    };
    let others = stream::iter(planes.chain(workers).filter(|(name, _)| *name != own)).map(read);
    let others =
        others.buffer_unordered(MAX_CONCURRENT_HOSTS).filter_map(ready).take_until(sleep(TOTAL_TIMEOUT));

    let witnesses =
        view.record.witnesses.iter().filter(|witness| host.machine.control_plane && witness.name != *own);
    let witnesses = join_all(witnesses.map(|witness| witness_clock(host, witness)));

    let (mut clocks, witnesses) = tokio::join!(others.collect::<Vec<_>>(), witnesses);
    clocks.extend(witnesses.into_iter().flatten());
    clocks.sort_by(|one, other| one.host.cmp(&other.host));
    clocks.push(Clock {
        host: own.clone(),
        is_control_plane: view.has_store(own),
        offset: SignedDuration::ZERO,
    });

    let mut found = outliers(&clocks);
    found.retain(|difference| host.machine.control_plane || difference.host.as_ref() == Some(own));
    found
}

async fn offset(client: &https::Client, address: SocketAddr) -> Option<SignedDuration> {
    let request = http::Request::get(format!("https://{address}/livez")).body(Default::default()).ok()?;
    let response = https::send(client, request, |_| true, MAX_BODY_BYTES, TIMEOUT).await.ok()?;

    offset_of_date(response.headers())
}

async fn witness_clock(host: &Host, witness: &Machine) -> Option<Clock> {
    let mut store = MaintenanceClient::new(members::channel(host, witness).ok()?);
    let response = timeout(TIMEOUT, store.status(StatusRequest {})).await.ok()?.ok()?;

    let offset = offset_of_date(response.metadata().as_ref())?;
    Some(Clock { host: witness.name.clone(), is_control_plane: true, offset })
}

fn offset_of_date(headers: &http::HeaderMap) -> Option<SignedDuration> {
    Some(Timestamp::now().duration_until(connect::date(headers).ok()?))
}

/// The clocks that differ from the one with which most others agree. Of equals, that is a control plane's, and the last.
fn outliers(clocks: &[Clock]) -> Vec<Difference> {
    let agree = |one: &Clock, other: &Clock| (one.offset - other.offset).abs() <= MAX_CLOCK_SKEW;
    let planes = Vec::from_iter(clocks.iter().filter(|clock| clock.is_control_plane));
    let voters = if planes.len() >= MIN_DECIDING_CONTROL_PLANES { planes } else { Vec::from_iter(clocks) };

    let votes = |clock: &Clock| voters.iter().filter(|voter| agree(clock, voter)).count();
    let Some(reference) = voters.iter().max_by_key(|clock| (votes(clock), clock.is_control_plane)) else {
        return Vec::new();
    };

    let difference = |Clock { host, offset, .. }: &Clock| {
        let skew = *offset - reference.offset;
        let minutes = SignedDuration::from_mins((skew.as_secs().abs() + 30) / 60);
        let direction = if skew.is_negative() { "behind" } else { "ahead of" };
        let other = &reference.host;

        let cause = format!("the clock of {host} is {minutes:#} {direction} that of {other}");
        let remedy = format!(
            "check the time on {host} and {other}, and synchronize the wrong one, for instance with `timedatectl set-ntp true`"
        );
        Difference::fault("ClockSkew", cause, remedy).on(host)
    };
    clocks.iter().filter(|clock| !agree(clock, reference)).map(difference).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clock_that_most_contradict_is_named() {
        // In seconds ahead of the observer, which is the last.
        for (offsets, expected) in [
            (&[("w1", 59), ("cp1", 0)][..], &[][..]),
            (&[("w1", -2100), ("cp1", 0)], &["w1 is 35m behind that of cp1"]),
            (&[("cp1", -36_001), ("w1", 0)], &["w1 is 10h ahead of that of cp1"]),
            (&[("w1", 600), ("w2", 601), ("cp1", 0)], &["cp1 is 10m behind that of w2"]),
            (&[("cp2", 600), ("cp3", 600), ("cp1", 0)], &["cp1 is 10m behind that of cp3"]),
            (
                &[("cp2", 0), ("cp3", 600), ("w1", 600), ("w2", 600), ("cp1", 0)],
                &[
                    "cp3 is 10m ahead of that of cp1",
                    "w1 is 10m ahead of that of cp1",
                    "w2 is 10m ahead of that of cp1",
                ],
            ),
        ] {
            let clocks = Vec::from_iter(offsets.iter().map(|(host, seconds)| Clock {
                host: (*host).to_owned(),
                is_control_plane: host.starts_with("cp"),
                offset: SignedDuration::from_secs(*seconds),
            }));
            let causes =
                outliers(&clocks).into_iter().map(|found| found.failure.cause.replace("the clock of ", ""));
            assert_eq!(Vec::from_iter(causes), expected, "{offsets:?}");
        }
    }
}
