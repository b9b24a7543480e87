//! `/metrics/resource`, from which the API server and metrics-server take CPU and memory, and `/metrics/probes`.

use std::collections::{BTreeMap, HashMap};

use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use client::Object;
use jiff::Timestamp;
use prometheus::TextEncoder;
use prometheus::core::Collector;

use super::ServerState;
use super::accounting::{Swap, container_cgroup};
use super::exposition::{Exposition, Family, labels};
use crate::cri::message::Container;
use crate::metrics;
use crate::node::usage::{self, ContainerUsage};

const CONTAINER: [Family; 2] = [
    ("container_cpu_usage_seconds_total", "CPU time of the container in core-seconds"),
    ("container_memory_working_set_bytes", "Working set of the container in bytes"),
];
const POD: [Family; 2] = [
    ("pod_cpu_usage_seconds_total", "CPU time of the pod in core-seconds"),
    ("pod_memory_working_set_bytes", "Working set of the pod in bytes"),
];
const NODE: [Family; 2] = [
    ("node_cpu_usage_seconds_total", "CPU time of the node in core-seconds"),
    ("node_memory_working_set_bytes", "Working set of the node in bytes"),
];
const NODE_SWAP: Family = ("node_swap_usage_bytes", "Swap usage of the node in bytes");
const POD_SWAP: Family = ("pod_swap_usage_bytes", "Swap usage of the pod in bytes");
const CONTAINER_SWAP: Family = ("container_swap_usage_bytes", "Swap usage of the container in bytes");
const CONTAINER_SWAP_LIMIT: Family = ("container_swap_limit_bytes", "Swap limit of the container in bytes");
const STARTED: Family = ("container_start_time_seconds", "Start of the container in seconds since the epoch");
const ERROR: Family =
    ("resource_scrape_error", "1 if there was an error while getting container metrics, 0 otherwise");

/// `GET /metrics/resource`
pub(super) async fn get(State(state): State<ServerState>) -> Exposition {
    let runtime = &*state.pods.shared().runtime;
    let found = tokio::try_join!(usage::list(runtime, None), usage::running(runtime));
    let mut out = Exposition::default();
    out.add(ERROR, String::new(), u8::from(found.is_err()));
    add(&mut out, NODE, "", (usage::node_cpu(), usage::node_memory().0, Timestamp::now()));
    let (used, running) = found.unwrap_or_default();
    add_containers(&mut out, &used, &running);
    add_swap(&mut out, &state, &used);
    out
}

/// `GET /metrics/probes`
pub(super) async fn probes() -> Response {
    let mut families = [metrics::PROBES.collect(), metrics::PROBE_SECONDS.collect()].concat();
    families.retain(|family| !family.get_metric().is_empty());
    match TextEncoder::new().encode_to_string(&families) {
        Ok(text) => ([(header::CONTENT_TYPE, prometheus::TEXT_FORMAT)], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

/// Nanoseconds of CPU, bytes of memory, and when they were measured.
type Amounts = (u64, u64, Timestamp);

fn add(out: &mut Exposition, families: [Family; 2], labels: &str, (cpu, memory, time): Amounts) {
    // A runtime that gives no CPU time gives no timestamp.
    let time = if time.as_second() > 0 { format!(" {}", time.as_millisecond()) } else { String::new() };
    out.add(families[0], labels.to_owned(), format_args!("{}{time}", cpu as f64 / 1e9));
    out.add(families[1], labels.to_owned(), format_args!("{memory}{time}"));
}

fn add_containers(out: &mut Exposition, used: &[ContainerUsage], running: &[Container]) {
    let created: HashMap<_, _> = running.iter().map(|one| (&one.id, one.created_at)).collect();
    let mut used: Vec<_> = used.iter().filter_map(|one| Some((*created.get(&one.id)?, one))).collect();
    // While a force-deleted pod still runs beside its namesake, the newer containers count.
    used.sort_by_key(|(created, _)| *created);
    let newest: BTreeMap<_, _> = used
        .into_iter()
        .map(|entry| ((&entry.1.namespace, &entry.1.pod, &entry.1.container), entry))
        .collect();
    let mut pods = BTreeMap::<String, Amounts>::new();
    for (created, one) in newest.into_values() {
        let pod = labels(&[("namespace", &one.namespace), ("pod", &one.pod)]);
        let own = format!("{},{pod}", labels(&[("container", &one.container)]));
        add(out, CONTAINER, &own, (one.cpu, one.memory, one.time));
        out.add(STARTED, own, created as f64 / 1e9);
        let sum = pods.entry(pod).or_default();
        *sum = (sum.0 + one.cpu, sum.1 + one.memory, sum.2.max(one.time));
    }
    for (labels, amounts) in pods {
        add(out, POD, &labels, amounts);
    }
}

fn add_swap(out: &mut Exposition, state: &ServerState, used: &[ContainerUsage]) {
    let now = Timestamp::now().as_millisecond();
    let mut add = |family, labels: &str, bytes: Option<u64>| {
        if let Some(bytes) = bytes {
            out.add(family, labels.to_owned(), format_args!("{bytes} {now}"));
        }
    };
    add(NODE_SWAP, "", Swap::of_node().map(|swap| swap.usage));
    for pod in state.pods.list() {
        let Some(group) = state.pods.shared().cgroups.stats(Some(&*pod)) else { continue };
        let of_pod = labels(&[("namespace", pod.namespace()), ("pod", pod.name())]);
        add(POD_SWAP, &of_pod, Swap::of_cgroup(&group).map(|swap| swap.usage));
        let children = group.children();
        for one in used.iter().filter(|one| one.uid == pod.uid()) {
            let Some(swap) = container_cgroup(&children, &one.id).and_then(Swap::of_cgroup) else { continue };
            let own = format!("{},{of_pod}", labels(&[("container", &one.container)]));
            add(CONTAINER_SWAP, &own, Some(swap.usage));
            add(CONTAINER_SWAP_LIMIT, &own, swap.limit);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_running_containers_add_up_by_pod() {
        let used = [("new", "a", 1_500), ("old", "a", 9_000), ("b", "b", 500), ("ended", "c", 9_000)];
        let used = used.map(|(id, name, milliseconds)| ContainerUsage {
            id: id.to_owned(),
            pod: "p".to_owned(),
            namespace: "n".to_owned(),
            container: name.to_owned(),
            cpu: milliseconds * 1_000_000,
            time: Timestamp::from_second(9).unwrap(),
            ..ContainerUsage::default()
        });
        let running = [("new", 2_500_000_000), ("old", 1), ("b", 1)].map(|(id, created_at)| Container {
            id: id.to_owned(),
            created_at,
            ..Container::default()
        });
        let mut out = Exposition::default();
        add_containers(&mut out, &used, &running);
        let text = out.text();
        for line in [
            "# TYPE container_memory_working_set_bytes gauge",
            r#"container_cpu_usage_seconds_total{container="a",namespace="n",pod="p"} 1.5 9000"#,
            r#"container_start_time_seconds{container="a",namespace="n",pod="p"} 2.5"#,
            r#"pod_cpu_usage_seconds_total{namespace="n",pod="p"} 2 9000"#,
        ] {
            assert!(text.lines().any(|one| one == line), "{line} in {text}");
        }
    }
}
