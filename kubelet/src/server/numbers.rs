//! `/stats/summary` and `/metrics/resource`: what metrics-server, `kubectl top` and dashboards read.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

use axum::Json;
use axum::extract::{Query, State};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use client::Object;
use futures_util::future::join_all;
use jiff::Timestamp;
use nix::sys::statvfs::statvfs;
use serde_json::{Value, json};

use super::{Handlers, Refusal};
use crate::node::machine;
use crate::node::storage::{Disk, PodStorage};
use crate::node::usage::{self, Use, node_memory};

fn by_pod(all: Vec<Use>) -> BTreeMap<(String, String, String), Vec<Use>> {
    let mut pods = BTreeMap::<_, Vec<Use>>::new();
    for one in all {
        pods.entry((one.namespace.clone(), one.pod.clone(), one.uid.clone())).or_default().push(one);
    }
    pods
}

fn cpu(time: Timestamp, total: u64, rate: u64) -> Value {
    json!({"time": seconds(time), "usageNanoCores": rate, "usageCoreNanoSeconds": total})
}

fn seconds(time: Timestamp) -> String {
    time.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

async fn containers(handlers: &Handlers) -> Result<Vec<Use>, Refusal> {
    let runtime = &*handlers.pods.shared().runtime;
    let used = handlers.usage.containers(runtime).await;
    used.map_err(|error| Refusal(axum::http::StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))
}

/// `GET /stats/summary`. With `only_cpu_and_memory=true` no disk is measured.
pub(crate) async fn summary(
    State(handlers): State<Handlers>,
    Query(query): Query<BTreeMap<String, String>>,
) -> Result<Response, Refusal> {
    let has_storage = !super::container_logs::yes(query.get("only_cpu_and_memory"));
    let shared = handlers.pods.shared();
    let known: BTreeMap<_, _> =
        handlers.pods.list().iter().map(|pod| (pod.uid().to_owned(), pod.clone())).collect();
    let images = usage::image_filesystem(&*shared.runtime).await.ok().flatten();
    let image_disk = images.as_ref().map(|(directory, _)| filesystem(directory)).unwrap_or_default();
    let (known, image_disk, node_disk) = (&known, &image_disk, &filesystem(&shared.settings.root_dir));
    let pods = by_pod(containers(&handlers).await?).into_iter().map(|((namespace, name, uid), used)| async move {
        let pod = known.get(&uid);
        let sum = |field: fn(&Use) -> u64| used.iter().map(field).sum::<u64>();
        let time = used.first().map(|one| one.time).unwrap_or_default();
        let mut stats = json!({
            "podRef": {"name": name, "namespace": namespace, "uid": uid},
            "startTime": pod.and_then(|pod| pod.status.as_ref()?.start_time.clone()),
            "containers": used.iter().map(|one| container(one, image_disk)).collect::<Vec<_>>(),
            "cpu": cpu(time, sum(|one| one.cpu), sum(|one| one.cpu_rate)),
            "memory": memory(time, sum(|one| one.memory), sum(|one| one.memory_usage), sum(|one| one.rss)),
            "ephemeral-storage": {"time": seconds(time), "usedBytes": sum(|one| one.layer.bytes)},
        });
        if let Some(pod) = pod.filter(|_| has_storage) {
            add_storage(&mut stats, &PodStorage::measure(shared, pod, &used).await, node_disk);
            stats["process_stats"] = json!({"process_count": usage::processes(&shared.cgroups, pod)});
        }
        stats
    });
    let pods = join_all(pods).await;
    let mut node = node(&handlers, node_disk);
    if let Some((_, used)) = images {
        node["runtime"] = json!({"imageFs": part(image_disk, used), "containerFs": part(image_disk, used)});
    }
    Ok(Json(json!({"node": node, "pods": pods})).into_response())
}

fn add_storage(stats: &mut Value, storage: &PodStorage, node_disk: &Value) {
    stats["ephemeral-storage"] = part(node_disk, storage.total());
    stats["volume"] = json!(storage.volumes);
    for container in stats["containers"].as_array_mut().into_iter().flatten() {
        if let Some(own) = container["name"].as_str().and_then(|name| storage.containers.get(name)) {
            container["logs"] = part(node_disk, own.logs);
        }
    }
}

/// `FsStats` of the filesystem that has this directory; null if it cannot be read.
fn filesystem(directory: &Path) -> Value {
    let Ok(disk) = statvfs(directory) else { return Value::Null };
    let bytes = |blocks: u64| blocks.saturating_mul(disk.fragment_size());
    json!({
        "time": seconds(Timestamp::now()),
        "availableBytes": bytes(disk.blocks_available()),
        "capacityBytes": bytes(disk.blocks()),
        "usedBytes": bytes(disk.blocks().saturating_sub(disk.blocks_free())),
        "inodesFree": disk.files_free(),
        "inodes": disk.files(),
        "inodesUsed": disk.files().saturating_sub(disk.files_free()),
    })
}

/// `FsStats` of something on that filesystem.
fn part(filesystem: &Value, used: Disk) -> Value {
    let mut stats = filesystem.clone();
    stats["usedBytes"] = used.bytes.into();
    stats["inodesUsed"] = used.inodes.into();
    stats
}

fn memory(time: Timestamp, working_set: u64, usage: u64, rss: u64) -> Value {
    json!({"time": seconds(time), "usageBytes": usage, "workingSetBytes": working_set, "rssBytes": rss})
}

fn container(used: &Use, image_disk: &Value) -> Value {
    json!({
        "name": used.container,
        "cpu": cpu(used.time, used.cpu, used.cpu_rate),
        "memory": memory(used.time, used.memory, used.memory_usage, used.rss),
        "rootfs": part(image_disk, used.layer),
    })
}

fn node(handlers: &Handlers, disk: &Value) -> Value {
    let now = Timestamp::now();
    let shared = handlers.pods.shared();
    let (total, rate) = handlers.usage.node_cpu();
    let (used, available) = node_memory();
    json!({
        "nodeName": shared.node.name,
        "cpu": cpu(now, total, rate),
        "memory": {"time": seconds(now), "availableBytes": available, "usageBytes": used, "workingSetBytes": used},
        "fs": disk,
        "rlimit": {"time": seconds(now), "maxpid": machine::pid_limit(), "curproc": machine::processes()},
    })
}

/// `GET /metrics/resource`
pub(crate) async fn resource(State(handlers): State<Handlers>) -> Response {
    let found = containers(&handlers).await;
    let failed = found.is_err();
    let (cpu, _) = handlers.usage.node_cpu();
    let text = metrics(&found.unwrap_or_default(), cpu, node_memory().0, failed);
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], text).into_response()
}

/// Label sets with their values.
type Samples = Vec<(String, f64)>;

/// The numbers in Prometheus' text format, under upstream's names.
fn metrics(all: &[Use], node_cpu: u64, node_memory: u64, failed: bool) -> String {
    let cpu = |one: &Use| one.cpu as f64 / 1e9;
    let memory = |one: &Use| one.memory as f64;
    let of_containers = |value: fn(&Use) -> f64| -> Samples {
        let labels = |one: &Use| {
            format!("{{container={:?},namespace={:?},pod={:?}}}", one.container, one.namespace, one.pod)
        };
        all.iter().map(|one| (labels(one), value(one))).collect()
    };
    let pods = by_pod(all.to_vec());
    let of_pods = |value: fn(&Use) -> f64| -> Samples {
        let sum = |used: &Vec<Use>| used.iter().map(value).sum();
        pods.iter()
            .map(|((namespace, pod, _), used)| {
                (format!("{{namespace={namespace:?},pod={pod:?}}}"), sum(used))
            })
            .collect()
    };
    let single = |value: f64| vec![(String::new(), value)];
    let error = "1 if there was an error while getting container metrics, 0 otherwise";
    let table = [
        (
            "container_cpu_usage_seconds_total",
            "CPU time of the container in core-seconds",
            of_containers(cpu),
        ),
        (
            "container_memory_working_set_bytes",
            "Working set of the container in bytes",
            of_containers(memory),
        ),
        (
            "node_cpu_usage_seconds_total",
            "CPU time of the node in core-seconds",
            single(node_cpu as f64 / 1e9),
        ),
        ("node_memory_working_set_bytes", "Working set of the node in bytes", single(node_memory as f64)),
        ("pod_cpu_usage_seconds_total", "CPU time of the pod in core-seconds", of_pods(cpu)),
        ("pod_memory_working_set_bytes", "Working set of the pod in bytes", of_pods(memory)),
        ("resource_scrape_error", error, single(f64::from(u8::from(failed)))),
    ];
    let mut text = String::new();
    for (name, help, samples) in table {
        let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
        let _ = write!(text, "# HELP {name} {help}\n# TYPE {name} {kind}\n");
        for (labels, value) in samples {
            let _ = writeln!(text, "{name}{labels} {value}");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_add_up_by_pod() {
        let container = |name: &str, cpu| Use {
            pod: "p".to_owned(),
            namespace: "n".to_owned(),
            container: name.to_owned(),
            cpu,
            ..Use::default()
        };
        let text = metrics(&[container("a", 1_500_000_000), container("b", 500_000_000)], 0, 7, false);
        assert!(
            text.contains(
                "container_cpu_usage_seconds_total{container=\"a\",namespace=\"n\",pod=\"p\"} 1.5\n"
            ),
            "{text}"
        );
        assert!(text.contains("pod_cpu_usage_seconds_total{namespace=\"n\",pod=\"p\"} 2\n"), "{text}");
        assert!(
            text.contains("# TYPE node_memory_working_set_bytes gauge\nnode_memory_working_set_bytes 7\n"),
            "{text}"
        );
    }
}
