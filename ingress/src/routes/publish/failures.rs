//! Publishes a replica's failed requests in a ConfigMap. The API server shows each route's to whoever may read it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use client::{Client, Key, PatchKind, Target, WriteOptions};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::ConfigMap;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, sleep_until};
use tracing::debug;

use super::exposure::{self, NAME};
use crate::routes::cluster::Cluster;
use crate::routes::objects::ingress::MANAGER;
use crate::routes::plan::{Classes, HOST_CONFLICT, Report};
use crate::routes::state::{Shared, State};
use crate::serve::outcomes::{FailedRequest, Failures, Outcomes, Series};
use crate::table::Source;

/// Any visitor can make a request fail, so after a burst the ConfigMap is written at most this often.
const WRITE_INTERVAL: Duration = Duration::from_secs(5);
const WRITE_BURST: u32 = 30;
/// During an upgrade, the permission may come after the replica.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
const MAX_FAILURES: usize = 256;
const MAX_AGE: SignedDuration = SignedDuration::from_hours(1);

/// An item of a namespace's list.
#[derive(Serialize)]
struct Entry {
    kind: &'static str,
    name: String,
    #[serde(flatten)]
    content: Content,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Content {
    Streak(Requests),
    History { recent: Requests },
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Requests {
    /// `NAMESPACE/SERVICE:PORT`; empty if the request had no backend.
    backend: Box<str>,
    last_success: Option<Timestamp>,
    #[serde(flatten)]
    request: FailedRequest,
}

impl Entry {
    fn new(Failures { source, backend, series, last }: Failures, last_success: Option<Timestamp>) -> Self {
        let requests = Requests { backend, last_success, request: last };
        let content = match series {
            Series::Streak => Content::Streak(requests),
            Series::History => Content::History { recent: requests },
        };
        Self { kind: source.kind, name: source.name.clone(), content }
    }
}

/// Keeps the ConfigMap of the replica on `node` current. It exists even if empty, which shows that the replica reports.
pub(crate) async fn run(client: &Client, shared: &Shared, outcomes: &Outcomes, node: &str) {
    let name = format!("failures-{node}");
    let target = Target::of::<ConfigMap>().in_namespace(NAME).named(&name);
    let options = WriteOptions { field_manager: MANAGER, force: true, ..WriteOptions::default() };

    let mut changed = shared.changed.subscribe();
    while exposure::slice_of(&shared.state.lock().cluster, node).is_none() {
        _ = changed.changed().await;
    }

    let mut published = Value::Null;
    // When the writes so far would have ended, had each taken the whole interval.
    let mut paid_until = Instant::now();
    loop {
        let desired = config_map(&shared.state.lock(), outcomes, &name, node);
        if desired != published {
            let written = client.patch(&target, PatchKind::Apply, desired.to_string().into(), &options).await;
            if let Err(error) = written {
                debug!(%error, "cannot publish the failed requests; retrying");
                sleep(RETRY_INTERVAL).await;
                continue;
            }
            published = desired;
        }

        paid_until = paid_until.max(Instant::now()) + WRITE_INTERVAL;
        if let Some(next) = paid_until.checked_sub(WRITE_INTERVAL * WRITE_BURST) {
            sleep_until(next).await;
        }
        outcomes.changed().await;
    }
}

fn config_map(state: &State, outcomes: &Outcomes, name: &str, node: &str) -> Value {
    let owner = state
        .cluster
        .nodes
        .get(&Key::new("", node))
        .map(|object| json!({"apiVersion": "v1", "kind": "Node", "name": node, "uid": object.uid}));
    let data = by_namespace(state, outcomes).into_iter();

    json!({
        "apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"namespace": NAME, "name": name, "ownerReferences": Vec::from_iter(owner)},
        "data": Value::from_iter(data.map(|(namespace, entries)| (namespace, json!(entries).to_string()))),
    })
}

fn by_namespace(state: &State, outcomes: &Outcomes) -> BTreeMap<String, Vec<Entry>> {
    let now = Timestamp::now();
    let mut failures = outcomes.failures(now);
    failures.extend(unrouted(state, outcomes));
    failures.retain(|failures| now.duration_since(failures.last.time) < MAX_AGE);
    failures.sort_by_key(|failures| (failures.series, Reverse(failures.last.time)));

    // Each namespace's newest streak comes first, so that no namespace hides another's.
    let mut counts = BTreeMap::<String, usize>::new();
    let mut ranked = Vec::from_iter(failures.into_iter().map(|failure| {
        let rank = counts.entry(failure.source.namespace.clone()).or_default();
        *rank += 1;
        (*rank, failure)
    }));
    ranked.sort_by_key(|(rank, _)| *rank);

    let mut entries = BTreeMap::<_, Vec<_>>::new();
    for (_, failures) in ranked.into_iter().take(MAX_FAILURES) {
        let last_success = outcomes.last_success(&failures.source, &failures.backend);
        entries
            .entry(failures.source.namespace.clone())
            .or_default()
            .push(Entry::new(failures, last_success));
    }
    entries
}

/// The requests that matched no path of a host, for each Ingress that serves the host.
fn unrouted(state: &State, outcomes: &Outcomes) -> Vec<Failures> {
    let Some(report) = state.report() else { return Vec::new() };
    let hosts = outcomes.unrouted_hosts();
    if hosts.is_empty() {
        return Vec::new();
    }

    let mut failures = Vec::new();
    for (host, keys) in readers(&state.cluster, report, |host| hosts.contains_key(host)) {
        for Key { namespace, name } in keys.into_iter().cloned() {
            let source = Arc::new(Source { kind: "Ingress", namespace, name });
            failures.push(Failures {
                source,
                backend: Box::default(),
                series: Series::Streak,
                last: hosts[host].clone(),
            });
        }
    }
    failures
}

/// For each wanted host, the Ingresses whose reports may show its unrouted requests.
pub(crate) fn readers<'a>(
    cluster: &'a Cluster,
    report: &Report,
    is_wanted: impl Fn(&str) -> bool,
) -> BTreeMap<&'a str, Vec<&'a Key>> {
    let classes = Classes::of(cluster);
    let conflicts = report.warnings.iter().filter(|warning| warning.reason == HOST_CONFLICT);
    let refused = HashSet::<&Key>::from_iter(conflicts.map(|warning| &warning.key));
    let served = cluster
        .ingresses
        .iter()
        .filter(|(key, ingress)| classes.select(&ingress.body).is_some() && !refused.contains(key));

    // An Ingress may be newer than the served table, and then has no warning yet. Only exclusive hosts have holders.
    let holds = |namespace: &str, host: &str| {
        report.holdings.is_empty() || report.holdings.get(namespace).is_some_and(|held| held.contains(host))
    };

    let mut owners = BTreeMap::<&str, Vec<&Key>>::new();
    for (key, ingress) in served {
        let names = ingress.body.spec.rules.iter().map(|rule| &*rule.host);
        for host in names.filter(|host| is_wanted(host) && holds(&key.namespace, host)) {
            let keys = owners.entry(host).or_default();
            keys.extend((keys.last() != Some(&key)).then_some(key));
        }
    }

    // Or a namespace could see the paths of another's visitors by naming its host.
    owners.retain(|_, keys| keys.iter().all(|key| key.namespace == keys[0].namespace));
    owners
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_streak_looks_like_one_to_an_earlier_release() {
        let time = "2027-01-01T00:00:00Z";
        let entry = |series| {
            let last = FailedRequest {
                time: time.parse().unwrap(),
                count: 2,
                request: "GET shop.test/".to_owned(),
                status: 500,
                error: None,
                endpoint: None,
                backend_error: None,
            };
            let source =
                Arc::new(Source { kind: "Ingress", namespace: "a".to_owned(), name: "shop".to_owned() });
            json!(Entry::new(Failures { source, backend: "a/web:80".into(), series, last }, None))
        };

        let streak = json!({
            "kind": "Ingress", "name": "shop", "backend": "a/web:80", "lastSuccess": null, "time": time, "count": 2,
            "request": "GET shop.test/", "status": 500, "error": null, "endpoint": null, "backendError": null,
        });
        assert_eq!(entry(Series::Streak), streak);

        let history = entry(Series::History);
        assert_eq!(history["recent"]["time"], time);
        assert_eq!([&history["name"], &history["backend"]], [&streak["name"], &Value::Null]);
    }
}
