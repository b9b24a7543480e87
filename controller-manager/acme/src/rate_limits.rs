//! Earlier orders, which decide when the next may be placed. They are stored where no tenant can write, so
//! neither a restart nor a recreated Ingress resets them. The limits lie below Let's Encrypt's.
//!
//! Due renewals of recorded certificates are exempt from the limits of the namespace and the cluster. Other renewals rest
//! on a Secret, which a tenant can forge, so those limits apply, but count renewals alone.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use client::{Client, Key};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::ConfigMap;
use process::Backoff;
use serde::{Deserialize, Serialize};

use crate::config_map;
use crate::error::Error;

const WEEK: SignedDuration = SignedDuration::from_hours(7 * 24);
/// How long a certificate stays recorded after it is due.
const RENEWAL_WINDOW: SignedDuration = SignedDuration::from_hours(30 * 24);
const ORDER_WINDOW: SignedDuration = SignedDuration::from_hours(3);
/// Orders in [`ORDER_WINDOW`].
const MAX_ACCOUNT_ORDERS: usize = 250;
const MAX_NAMESPACE_ORDERS: usize = 30;
/// Certificates of one week for the same hosts that are not due for renewal. A renewal may add one.
const MAX_DUPLICATES: usize = 4;
/// Let's Encrypt allows five failed validations of a host in this time.
pub(crate) const FAILURE_WINDOW: SignedDuration = SignedDuration::from_hours(1);
/// Consecutive failed orders in [`FAILURE_WINDOW`]. A fallback to DNS-01 may add one.
const MAX_FAILURES: usize = 4;
/// How long a renewal keeps to HTTP-01 if that worked last time, so that a short outage publishes no record.
const FALLBACK_DELAY: SignedDuration = SignedDuration::from_hours(6);
/// A certificate that is due sooner after its issuance has no time for [`FALLBACK_DELAY`].
const MIN_AGE_FOR_DELAY: SignedDuration = SignedDuration::from_hours(3 * 24);
const BACKOFF: Backoff = Backoff::new(Duration::from_mins(5), Duration::from_hours(12));
/// A record that is further ahead is from a wrong clock. Concurrent orders are recorded in any order.
const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(5);
/// Keeps the ConfigMap below 1 MiB.
const MAX_RECORDS: usize = 4_000;
const ENTRY: &str = "orders.json";

/// One order.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Record {
    pub time: Timestamp,
    namespace: String,
    /// A hash of the host names.
    hosts: u64,
    #[serde(default, rename = "isRenewal", skip_serializing_if = "std::ops::Not::not")]
    pub is_renewal: bool,
    /// Whether the certificate was issued, and no host had to fall back from HTTP-01.
    #[serde(default, rename = "byHttp", skip_serializing_if = "std::ops::Not::not")]
    pub is_by_http: bool,
    pub outcome: Outcome,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub(crate) enum Outcome {
    /// Also the state of a running order, so that one that a crash ends counts.
    Failed {
        retry_after: Option<Timestamp>,
    },
    Issued {
        renewal: Timestamp,
    },
}

impl Record {
    pub(crate) fn new(namespace: &str, hosts: &BTreeSet<String>, time: Timestamp) -> Self {
        let hosts =
            process::fnv::hash64(Vec::from_iter(hosts.iter().map(String::as_str)).join(",").as_bytes());
        Self {
            time,
            namespace: namespace.to_owned(),
            hosts,
            is_renewal: false,
            is_by_http: false,
            outcome: Outcome::Failed { retry_after: None },
        }
    }
}

/// The orders at one CA, oldest first.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct History {
    directory: String,
    orders: Vec<Record>,
}

impl History {
    /// Reads the history. That of another CA counts as empty.
    pub(crate) async fn load(client: &Client, directory: &str) -> Result<Self, Error> {
        let json = client.api::<ConfigMap>().get(&key()).await?.and_then(|stored| stored.data?.remove(ENTRY));
        let warn = |error: &serde_json::Error| tracing::warn!(%error, "discarding the malformed history of ACME orders");
        let stored = json.and_then(|json| serde_json::from_str::<Self>(&json).inspect_err(warn).ok());
        let orders = stored.filter(|stored| stored.directory == directory).unwrap_or_default().orders;
        Ok(Self { directory: directory.to_owned(), orders })
    }

    pub(crate) async fn save(&self, client: &Client) -> Result<(), Error> {
        let json = serde_json::to_string(self).expect("the history has string keys only");
        Ok(config_map::replace(client, key(), [(ENTRY.to_owned(), json)].into()).await?)
    }

    /// Adds an order or replaces its outcome, and drops the records that no limit needs.
    pub(crate) fn record(&mut self, order: &Record) {
        let is_same = |one: &Record| {
            (one.time, one.hosts, &one.namespace) == (order.time, order.hosts, &order.namespace)
        };
        let is_needed = |one: &Record| match one.outcome {
            Outcome::Issued { renewal } => order.time.duration_since(renewal.max(one.time)) < RENEWAL_WINDOW,
            Outcome::Failed { .. } => order.time.duration_since(one.time) < WEEK,
        };
        self.orders.retain(|one| !is_same(one) && is_needed(one));
        self.orders.insert(self.orders.partition_point(|one| one.time <= order.time), order.clone());
        self.orders.drain(..self.orders.len().saturating_sub(MAX_RECORDS));
    }

    /// Whether the order may use DNS-01 for the hosts that HTTP-01 fails for.
    pub(crate) fn allows_fallback(&self, order: &Record) -> bool {
        let same = self
            .orders
            .iter()
            .filter(|earlier| earlier.namespace == order.namespace && earlier.hosts == order.hosts);
        let last = same.rev().find_map(|earlier| match earlier.outcome {
            Outcome::Issued { renewal } => Some((earlier, renewal)),
            Outcome::Failed { .. } => None,
        });
        let Some((issued, due)) = last.filter(|(issued, _)| order.is_renewal && issued.is_by_http) else {
            return true;
        };

        due.duration_since(issued.time) < MIN_AGE_FOR_DELAY
            || !(due..due + FALLBACK_DELAY).contains(&order.time)
    }

    /// Fails with the limit that delays the order longest.
    pub(crate) fn admit(&self, order: &Record, weekly_limit: usize) -> Result<(), Error> {
        let is_own = |one: &&Record| one.namespace == order.namespace;
        let is_issued = |one: &&Record| matches!(one.outcome, Outcome::Issued { .. });
        // A record from the future would delay orders for as long as that clock was ahead, or hide later failures.
        let earlier = self.orders.iter().filter(|one| one.time.duration_since(order.time) <= MAX_CLOCK_SKEW);
        let same = earlier.clone().filter(is_own).filter(|one| one.hosts == order.hosts);
        let last = same.clone().rfind(is_issued).map(|one| one.outcome);
        let is_exempt =
            order.is_renewal && matches!(last, Some(Outcome::Issued { renewal }) if renewal <= order.time);
        let competing = earlier.filter(|one| !is_exempt && one.is_renewal == order.is_renewal);
        let own = competing.clone().filter(is_own);
        let window_end = |one: &Record| one.time + ORDER_WINDOW;
        let duplicates = same.clone().filter_map(|one| match one.outcome {
            Outcome::Issued { renewal } => Some(renewal.min(one.time + WEEK)),
            Outcome::Failed { .. } => None,
        });
        let issued = own.clone().filter(is_issued);
        let issued: BTreeMap<_, _> = issued.map(|one| (one.hosts, one.time + WEEK)).collect();
        let is_counted = issued.get(&order.hosts).is_some_and(|end| *end > order.time);
        let limits = [
            (backoff_end(same), "backing off after a failed or unfinished order"),
            (
                free_at(duplicates, MAX_DUPLICATES + usize::from(order.is_renewal)),
                "too many certificates were issued for these hosts",
            ),
            (
                free_at(issued.into_values(), weekly_limit).filter(|_| !is_counted),
                "the namespace has reached its weekly limit of certificates",
            ),
            (free_at(own.map(window_end), MAX_NAMESPACE_ORDERS), "the namespace has placed too many orders"),
            (
                free_at(competing.map(window_end), MAX_ACCOUNT_ORDERS),
                "the cluster has placed too many orders",
            ),
        ];
        match limits.into_iter().max() {
            Some((Some(until), cause)) if until > order.time => Err(Error::Delayed { until, cause }),
            _ => Ok(()),
        }
    }
}

fn key() -> Key {
    Key::new("kube-system", "windlass-acme-orders")
}

/// The time from which fewer than `limit` of `ends` lie ahead.
fn free_at(ends: impl Iterator<Item = Timestamp>, limit: usize) -> Option<Timestamp> {
    let mut ends = Vec::from_iter(ends);
    ends.sort_unstable();
    ends.get(ends.len().checked_sub(limit)?).copied()
}

fn backoff_end<'a>(orders: impl DoubleEndedIterator<Item = &'a Record>) -> Option<Timestamp> {
    let failures = orders.rev().map_while(|one| match one.outcome {
        Outcome::Failed { retry_after } => Some((one.time, retry_after)),
        Outcome::Issued { .. } => None,
    });
    let failures = Vec::from_iter(failures);
    let &(time, retry_after) = failures.first()?;

    let window_end = failures.get(MAX_FAILURES - 1).map(|(time, _)| *time + FAILURE_WINDOW);
    retry_after.max(window_end).max(Some(time + BACKOFF.delay(failures.len() as u32)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 24 * 60;
    const FAILED: Outcome = Outcome::Failed { retry_after: None };

    fn at(minute: i64) -> Timestamp {
        Timestamp::from_second(minute * 60).unwrap()
    }

    fn issued(renewal: i64) -> Outcome {
        Outcome::Issued { renewal: at(renewal) }
    }

    /// Places an order if it is admitted. The history passes through its stored form.
    fn place(history: &mut History, namespace: &str, host: i64, minute: i64, outcome: Outcome) -> bool {
        let order = Record::new(namespace, &[host.to_string()].into(), at(minute));
        let is_admitted = history.admit(&order, 25).is_ok();
        if is_admitted {
            history.record(&order);
            history.record(&Record { outcome, ..order });
            *history = serde_json::from_str(&serde_json::to_string(history).unwrap()).unwrap();
        }
        is_admitted
    }

    #[test]
    fn failures_back_off_and_retry_after_is_honoured() {
        let history = &mut History::default();
        assert_eq!(
            Vec::from_iter((0..100).filter(|minute| place(history, "a", 0, *minute, FAILED))),
            [0, 5, 15, 35, 75]
        );
        assert!(place(history, "b", 0, 100, Outcome::Failed { retry_after: Some(at(900)) }));
        assert_eq!((100..DAY).find(|minute| place(history, "b", 0, *minute, FAILED)), Some(900));
    }

    #[test]
    fn an_order_under_a_fast_clock_changes_no_later_backoff() {
        for outcome in [FAILED, issued(60 * DAY)] {
            let history = &mut History::default();
            assert!(place(history, "a", 0, 600, outcome));
            assert_eq!(
                Vec::from_iter((0..20).filter(|minute| place(history, "a", 0, *minute, FAILED))),
                [0, 5, 15]
            );
        }
    }

    #[test]
    fn fallbacks_stay_within_five_failed_validations_an_hour() {
        // Each bit says whether an attempt has a fallback, which fails too.
        for fallbacks in 0..64 {
            let history = &mut History::default();
            let mut attempt = 0;
            for minute in 0..DAY {
                if place(history, "a", 0, minute, FAILED) {
                    if (fallbacks >> attempt) & 1 == 1 {
                        history.record(&Record::new(
                            "a",
                            &["0".to_owned()].into(),
                            at(minute) + Duration::from_secs(1),
                        ));
                    }
                    attempt += 1;
                }
            }
            let hours =
                history.orders.windows(6).map(|six| six[5].time.duration_since(six[0].time).as_hours());
            assert!(hours.min().unwrap() >= 1, "{fallbacks:b}");
        }
    }

    #[test]
    fn a_renewal_that_has_time_waits_out_a_short_outage_of_port_80() {
        for (is_by_http, due, now, expected) in [
            (true, 60 * DAY, 60 * DAY + 359, false),
            (true, 60 * DAY, 60 * DAY + 360, true),
            (false, 60 * DAY, 60 * DAY, true),
            (true, DAY, DAY, true),
            // The Secret has an older certificate than the history's last.
            (true, 60 * DAY, DAY, true),
        ] {
            let order =
                |minute| Record { is_renewal: true, ..Record::new("a", &BTreeSet::new(), at(minute)) };
            let mut history = History::default();
            history.record(&Record { is_by_http, outcome: issued(due), ..order(0) });
            history.record(&order(now));
            assert_eq!(history.allows_fallback(&order(now)), expected, "{is_by_http} {due} {now}");
        }
    }

    #[test]
    fn a_secret_that_is_deleted_again_and_again_is_limited_but_a_daily_renewal_is_not() {
        let history = &mut History::default();
        assert_eq!((0..7).filter(|day| place(history, "a", 0, day * DAY, issued(60 * DAY))).count(), 4);
        assert!((7..21).all(|day| place(history, "b", 1, day * DAY, issued((day + 1) * DAY))));
    }

    #[test]
    fn one_namespace_cannot_use_up_the_account() {
        let history = &mut History::default();
        assert_eq!((0..300).filter(|host| place(history, "a", *host, 0, FAILED)).count(), 30);
        assert_eq!((0..300).filter(|host| place(history, "b", *host, 0, issued(DAY))).count(), 25);
        assert_eq!((0..300).filter(|name| place(history, &name.to_string(), 0, 0, FAILED)).count(), 250 - 55);
        assert_eq!([0, 99].map(|host| place(history, "b", host, DAY, issued(60 * DAY))), [true, false]);
        assert!(place(history, "b", 99, 7 * DAY, FAILED));
    }

    #[test]
    fn new_certificates_delay_no_renewal_and_unrecorded_renewals_are_limited() {
        let history = &mut History::default();
        assert!(place(history, "a", 0, 0, issued(60 * DAY)));
        for number in 1..300 {
            place(history, "a", number, 60 * DAY, issued(120 * DAY));
            place(history, &number.to_string(), 0, 60 * DAY, FAILED);
        }
        assert!(!place(history, "a", 0, 60 * DAY, FAILED));
        let mut renew = |host: &i64| {
            let new = Record::new("a", &[host.to_string()].into(), at(60 * DAY));
            let order = Record { is_renewal: true, outcome: issued(120 * DAY), ..new };
            history.admit(&order, 25).map(|()| history.record(&order)).is_ok()
        };
        assert_eq!((1000..1100).filter(&mut renew).count(), 25);
        assert_eq!([renew(&0), renew(&1)], [true, false], "only the first is due");
    }

    #[test]
    fn the_history_fits_a_config_map() {
        let mut order = Record::new(&"n".repeat(63), &BTreeSet::new(), Timestamp::MAX);
        order.is_renewal = true;
        order.is_by_http = true;
        order.outcome = Outcome::Failed { retry_after: Some(Timestamp::MAX) };
        let mut history = History { orders: vec![order.clone(); 2 * MAX_RECORDS], ..History::default() };
        history.record(&Record { hosts: 0, ..order });
        assert!(serde_json::to_string(&history).unwrap().len() < 1 << 20);
    }
}
