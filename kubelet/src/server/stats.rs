//! `/stats/summary`: the Summary API's usage of the node and its pods.

use std::collections::BTreeMap;
use std::path::Path;

use axum::Json;
use axum::extract::{Query, State};
use axum::response::{IntoResponse, Response};
use client::Object;
use futures_util::future::join_all;
use jiff::Timestamp;
use serde_json::{Value, json};
use tokio::net::UnixStream;

use super::{HttpError, ServerState, accounting, network};
use crate::node::cgroups::{CgroupManager, Group};
use crate::node::machine;
use crate::node::usage::{self, ContainerUsage, DiskUsage, node_memory};
use crate::pods::disk_usage::PodStorage;
use crate::volumes::filesystem_usage;

fn by_pod(all: Vec<ContainerUsage>) -> BTreeMap<(String, String, String), Vec<ContainerUsage>> {
    let mut pods = BTreeMap::<_, Vec<ContainerUsage>>::new();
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

/// `GET /stats/summary`. With `only_cpu_and_memory=true` no disk is measured.
pub(crate) async fn summary(
    State(state): State<ServerState>,
    Query(query): Query<BTreeMap<String, String>>,
) -> Result<Response, HttpError> {
    let has_storage = !super::container_logs::is_true(query.get("only_cpu_and_memory"));
    let shared = state.pods.shared();
    let known: BTreeMap<_, _> =
        state.pods.list().iter().map(|pod| (pod.uid().to_owned(), pod.clone())).collect();
    let images = usage::image_filesystem(&*shared.runtime).await.ok().flatten();
    let image_disk = images.as_ref().map(|(directory, _)| filesystem(directory)).unwrap_or_default();
    let (known, image_disk, node_disk) = (&known, &image_disk, &filesystem(&shared.settings.root_dir));
    let (used, running) =
        tokio::try_join!(state.usage.containers(&*shared.runtime), usage::running(&*shared.runtime))?;
    let created = &BTreeMap::from_iter(running.into_iter().map(|one| (one.id, one.created_at)));
    let pods = by_pod(used).into_iter().map(|((namespace, name, uid), used)| async move {
        let pod = known.get(&uid);
        let sum = |field: fn(&ContainerUsage) -> u64| used.iter().map(field).sum::<u64>();
        let time = used.first().map(|one| one.time).unwrap_or_default();
        let mut stats = json!({
            "podRef": {"name": name, "namespace": namespace, "uid": uid},
            "startTime": pod.and_then(|pod| pod.status.as_ref()?.start_time.clone()),
            "containers": used.iter().map(|one| container(one, created.get(&one.id), image_disk)).collect::<Vec<_>>(),
            "cpu": cpu(time, sum(|one| one.cpu), sum(|one| one.cpu_rate)),
            "memory": memory(time, sum(|one| one.memory), sum(|one| one.memory_usage), sum(|one| one.rss)),
            "ephemeral-storage": {"time": seconds(time), "usedBytes": sum(|one| one.layer.bytes)},
        });
        if let Some(group) = pod.and_then(|pod| shared.cgroups.stats(Some(&**pod))) {
            complete_pod(&mut stats, &group, &used);
        }
        if let Some(pod) = pod.filter(|_| has_storage) {
            let storage = shared
                .events
                .contained(pod, "measuring the pod's disk usage", PodStorage::measure(shared, pod, &used))
                .await;
            add_storage(&mut stats, &storage.unwrap_or_default(), node_disk);
            stats["process_stats"] = json!({"process_count": usage::processes(&shared.cgroups, pod)});
            add_network(&mut stats, &network::pod_interfaces(&shared.cgroups, pod));
        }
        stats
    });
    let pods = join_all(pods).await;
    let mut node = node(&state, node_disk);
    accounting::complete_node(&mut node);
    node["systemContainers"] = system_containers(&state).await;
    if has_storage {
        add_network(&mut node, &network::node_interfaces());
    }
    if let Some((_, used)) = images {
        node["runtime"] =
            json!({"imageFs": fs_stats(image_disk, used), "containerFs": fs_stats(image_disk, used)});
    }
    Ok(Json(json!({"node": node, "pods": pods})).into_response())
}

fn complete_pod(stats: &mut Value, group: &Group<'_>, containers: &[ContainerUsage]) {
    accounting::complete_cgroup(stats, group);
    let children = group.children();
    for (index, container) in containers.iter().enumerate() {
        if let Some(own) = accounting::container_cgroup(&children, &container.id) {
            accounting::complete_cgroup(&mut stats["containers"][index], own);
        }
    }
}

/// The stats of the cgroups of the kubelet, the runtime and all pods.
async fn system_containers(state: &ServerState) -> Value {
    let shared = state.pods.shared();
    let socket = UnixStream::connect(shared.settings.runtime_socket()).await;
    // With socket activation the peer is systemd.
    let runtime = socket.ok().and_then(|socket| socket.peer_cred().ok()?.pid()).filter(|pid| *pid > 1);
    let process = |pid: &str| (cgroup_of(&shared.cgroups, pid), accounting::process_start_time(pid));
    let groups = [
        ("kubelet", process("self")),
        ("runtime", runtime.map(|pid| process(&pid.to_string())).unwrap_or_default()),
        // The kernel records no creation time of a cgroup.
        ("pods", (shared.cgroups.stats(None), accounting::boot_time())),
    ];
    let measured = groups.into_iter().filter_map(|(name, (group, start_time))| {
        let (group, now) = (group?, Timestamp::now());
        let (directory, total) =
            (group.directory("memory")?, accounting::cpu_nanoseconds(&group).unwrap_or(0));
        let rss = accounting::memory_stat(&group, "total_rss", "anon")?;
        let mut stats = json!({
            "name": name,
            "startTime": start_time.map(seconds),
            "cpu": cpu(now, total, state.system_usage.sample(name, total)),
            "memory": memory(now, usage::working_set_in(&directory)?, accounting::memory_usage(&group)?, rss),
        });
        accounting::complete_cgroup(&mut stats, &group);
        Some(stats)
    });
    measured.collect()
}

fn cgroup_of<'a>(cgroups: &'a CgroupManager, pid: &str) -> Option<Group<'a>> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    let path = |hierarchy| text.lines().find_map(|line| line.split_once(':')?.1.strip_prefix(hierarchy));
    cgroups.stats_at(path("memory:").or_else(|| path(":"))?.to_owned())
}

fn add_network(stats: &mut Value, interfaces: &[network::Interface]) {
    if let Some(network) = network::summary(interfaces, &seconds(Timestamp::now())) {
        stats["network"] = network;
    }
}

fn add_storage(stats: &mut Value, storage: &PodStorage, node_disk: &Value) {
    stats["ephemeral-storage"] = fs_stats(node_disk, storage.total());
    stats["volume"] = json!(storage.volumes);
    for container in stats["containers"].as_array_mut().into_iter().flatten() {
        if let Some(own) = container["name"].as_str().and_then(|name| storage.containers.get(name)) {
            container["logs"] = fs_stats(node_disk, own.logs);
        }
    }
}

/// `FsStats` of the filesystem that has this directory; null if it cannot be read.
fn filesystem(directory: &Path) -> Value {
    let Ok(usage) = filesystem_usage(directory) else { return Value::Null };
    let mut stats = json!(usage);
    stats["time"] = seconds(Timestamp::now()).into();
    stats
}

/// `FsStats` with the totals of `filesystem` and the usage `used`.
fn fs_stats(filesystem: &Value, used: DiskUsage) -> Value {
    let mut stats = filesystem.clone();
    stats["usedBytes"] = used.bytes.into();
    stats["inodesUsed"] = used.inodes.into();
    stats
}

fn memory(time: Timestamp, working_set: u64, usage: u64, rss: u64) -> Value {
    json!({"time": seconds(time), "usageBytes": usage, "workingSetBytes": working_set, "rssBytes": rss})
}

fn container(used: &ContainerUsage, created_at: Option<&i64>, image_disk: &Value) -> Value {
    json!({
        "name": used.container,
        "startTime": created_at.and_then(|nanos| Timestamp::from_nanosecond((*nanos).into()).ok()).map(seconds),
        "cpu": cpu(used.time, used.cpu, used.cpu_rate),
        "memory": memory(used.time, used.memory, used.memory_usage, used.rss),
        "rootfs": fs_stats(image_disk, used.layer),
    })
}

fn node(state: &ServerState, disk: &Value) -> Value {
    let now = Timestamp::now();
    let shared = state.pods.shared();
    let (total, rate) = state.usage.node_cpu();
    let (used, available) = node_memory();
    json!({
        "nodeName": shared.node.name,
        "startTime": accounting::boot_time().map(seconds),
        "cpu": cpu(now, total, rate),
        "memory": {"time": seconds(now), "availableBytes": available, "usageBytes": used, "workingSetBytes": used},
        "fs": disk,
        "rlimit": {"time": seconds(now), "maxpid": machine::pid_limit(), "curproc": machine::processes()},
    })
}
