//! Tells a store member with a slow disk from a dead one, by the syncs that it measures while `wladm status` runs.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use futures_util::future::join_all;
use process::{https, tls};
use wladm_host::machine::{Machine, STORE_PORT};
use wladm_host::node::host::Host;
use wladm_host::node::leaves;

use super::{Difference, Severity};

/// The histogram of windlass-store and of etcd.
const METRIC: &str = "etcd_disk_wal_fsync_duration_seconds";
/// Near the election timeout.
const SLOW_SECONDS: f64 = 0.5;
/// A single slow sync may be another program's burst.
const MIN_SYNCS: f64 = 2.0;
const TIMEOUT: Duration = Duration::from_secs(3);
const MAX_BODY_BYTES: usize = 1 << 20;
/// The faults that a slow disk explains. Their remedy is for a host that is down.
const SYMPTOMS: [&str; 3] = ["APIServerNotReady", "StoreMemberUnavailable", "NodeNotReady"];

/// How often each member that responds has synced its WAL, and how long that took in all.
#[derive(Debug, Default)]
pub struct Syncs(BTreeMap<String, Totals>);

#[derive(Clone, Copy, Debug, PartialEq)]
struct Totals {
    count: f64,
    seconds: f64,
}

impl Syncs {
    /// Reads the members' metrics. A worker has no access to them.
    pub async fn read(host: &Host) -> Self {
        let Ok(client) = client(host) else { return Self::default() };
        let read = async |machine: &Machine| {
            let request = http::Request::get(format!("{}/metrics", machine.url(STORE_PORT)));
            let request = request.body(Default::default()).ok()?;
            let response = https::send(&client, request, |_| true, MAX_BODY_BYTES, TIMEOUT).await.ok()?;
            Some((machine.name.clone(), Totals::parse(&String::from_utf8_lossy(response.body()))?))
        };
        Self(join_all(host.cluster.store_members().map(read)).await.into_iter().flatten().collect())
    }

    /// Reads again those members that have responded before, so that a dead one costs only one timeout.
    pub async fn read_again(&self, host: &Host) -> Self {
        let mut host = host.clone();
        host.cluster.control_planes.retain(|machine| self.0.contains_key(&machine.name));
        host.cluster.witnesses.retain(|machine| self.0.contains_key(&machine.name));
        Self::read(&host).await
    }

    /// Adds each disk that has been slow between this reading and the `later` one. It is a fault if it has symptoms.
    pub fn explain(&self, later: &Self, differences: &mut Vec<Difference>) {
        for (name, before) in &self.0 {
            let Some(after) = later.0.get(name).filter(|after| after.count >= before.count + MIN_SYNCS)
            else {
                continue;
            };
            let mean = (after.seconds - before.seconds) / (after.count - before.count);
            if mean < SLOW_SECONDS {
                continue;
            }

            let mut severity = Severity::Drift;
            for symptom in differences.iter_mut().filter(|found| found.host.as_ref() == Some(name)) {
                if SYMPTOMS.contains(&symptom.failure.reason.as_str()) {
                    symptom.failure.remedy = format!("{name} is up, so fix its slow disk first");
                    severity = Severity::Fault;
                }
            }

            let cause = format!("the store member on {name} waits {mean:.1} s for each sync of its disk");
            let remedy =
                format!("find what else uses that disk of {name}, or move its `dataDir` to a faster one");
            differences
                .push(Difference { severity, ..Difference::fault("StoreDiskSlow", cause, remedy).on(name) });
        }
    }
}

impl Totals {
    fn parse(metrics: &str) -> Option<Self> {
        let value = |suffix: &str| {
            metrics.lines().find_map(|line| line.strip_prefix(METRIC)?.strip_prefix(suffix)?.parse().ok())
        };
        Some(Self { count: value("_count ")?, seconds: value("_sum ")? })
    }
}

fn client(host: &Host) -> Result<https::Client> {
    let (certificate, key) = leaves::identity(host, leaves::STORE_CLIENT)?;
    let ca = tls::read(&host.pki("store-ca.crt"))?;
    let config = tls::client_config(&ca, Some((&certificate, &key)))?;
    Ok(https::client(config, https::Options::default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_disk_replaces_the_advice_to_remove_its_host() {
        let syncs = |members: [(f64, u32); 4]| {
            let totals = members.map(|(sum, count)| {
                let text =
                    format!("{METRIC}_bucket{{le=\"1\"}} 7\n{METRIC}_sum {sum}\n{METRIC}_count {count}\n");
                Totals::parse(&text).unwrap()
            });
            Syncs(
                ["fast", "restarted", "slow", "stalling"]
                    .map(str::to_owned)
                    .into_iter()
                    .zip(totals)
                    .collect(),
            )
        };
        let before = syncs([(900.0, 1000); 4]);
        let after = syncs([(900.1, 1010), (0.1, 10), (901.4, 1002), (903.0, 1002)]);
        let mut differences = Vec::from(
            ["restarted", "stalling"].map(|name| Difference::fault(SYMPTOMS[1], "", "remove it").on(name)),
        );

        before.explain(&after, &mut differences);
        assert_eq!(differences[0].failure.remedy, "remove it");
        assert_eq!(differences[1].failure.remedy, "stalling is up, so fix its slow disk first");
        assert_eq!(
            Vec::from_iter(
                differences[2..].iter().map(|found| (found.severity, found.failure.cause.as_str()))
            ),
            [
                (Severity::Drift, "the store member on slow waits 0.7 s for each sync of its disk"),
                (Severity::Fault, "the store member on stalling waits 1.5 s for each sync of its disk"),
            ]
        );
    }
}
