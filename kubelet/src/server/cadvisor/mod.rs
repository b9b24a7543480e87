//! `/metrics/cadvisor`: the cgroups of the node's pods and containers, read when they are asked for.

mod families;

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use client::Object;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;

use super::exposition::{Exposition, Family, labels};
use super::{HttpError, ServerState, accounting, network, psi};
use crate::cri::labels::{CONTAINER_NAME, POD_UID};
use crate::cri::message::Container;
use crate::node::cgroups::CgroupManager;
use crate::node::{machine, usage};
use crate::spec;
use families::{WORKING_SET, add_cgroup, add_cpu, add_interfaces, add_pressure};

const LAST_SEEN: Family = ("container_last_seen", "When the cgroup was read, in seconds since the epoch.");
const STARTED: Family = ("container_start_time_seconds", "When the container was created, since the epoch.");

/// `GET /metrics/cadvisor`
pub(super) async fn get(State(state): State<ServerState>) -> Result<Exposition, HttpError> {
    let running = usage::running(&*state.pods.shared().runtime).await?;
    let measure = move || {
        let mut out = Exposition::default();
        let cgroups = &state.pods.shared().cgroups;
        add_node(&mut out, cgroups);
        add_pods(&mut out, cgroups, &state.pods.list(), &running);
        out
    };
    tokio::task::spawn_blocking(measure)
        .await
        .map_err(|error| HttpError(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))
}

/// The labels that every sample has. `container` is its name in the pod, its image and its ID.
fn identity(id: &str, pod: Option<&Pod>, [container, image, name]: [&str; 3]) -> String {
    let (namespace, pod) = pod.map(|pod| (pod.namespace(), pod.name())).unwrap_or_default();
    labels(&[
        ("container", container),
        ("id", id),
        ("image", image),
        ("name", name),
        ("namespace", namespace),
        ("pod", pod),
    ])
}

fn add_node(out: &mut Exposition, cgroups: &CgroupManager) {
    let root = identity("/", None, [""; 3]);
    add_cpu(out, &root, usage::node_cpu() as f64 / 1e9);
    out.add(WORKING_SET, root.clone(), usage::node_memory().0);
    add_pressure(out, &root, psi::of_node());
    add_interfaces(out, &root, &network::node_interfaces());
    out.add(("machine_cpu_cores", "Number of logical CPUs of the node."), String::new(), machine::cpus());
    out.add(
        ("machine_memory_bytes", "Memory capacity of the node in bytes."),
        String::new(),
        machine::memory() << 10,
    );
    if let Some(all) = cgroups.stats(None) {
        add_cgroup(out, &identity(&all.path, None, [""; 3]), &all);
    }
}

fn add_pods(out: &mut Exposition, cgroups: &CgroupManager, pods: &[Arc<Pod>], running: &[Container]) {
    let now = Timestamp::now().as_second();
    for pod in pods {
        let Some(group) = cgroups.stats(Some(&**pod)) else { continue };
        let own = identity(&group.path, Some(&**pod), [""; 3]);
        add_cgroup(out, &own, &group);
        add_interfaces(out, &own, &network::pod_interfaces(cgroups, pod));
        out.add(LAST_SEEN, own, now);
        let children = group.children();
        for container in
            running.iter().filter(|one| one.labels.get(POD_UID).is_some_and(|uid| uid == pod.uid()))
        {
            let child = accounting::container_cgroup(&children, &container.id);
            let (Some(child), Some(name)) = (child, container.labels.get(CONTAINER_NAME)) else { continue };
            let image = spec::find_container(spec::of(pod), name).and_then(|(_, found)| found.image.clone());
            let image = image.as_deref().unwrap_or(&container.image_ref);
            let own = identity(&child.path, Some(&**pod), [name, image, &container.id]);
            add_cgroup(out, &own, child);
            out.add(STARTED, own.clone(), container.created_at / 1_000_000_000);
            out.add(LAST_SEEN, own, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use serde_json::json;

    use super::*;

    const POD: &str = "kubepods/besteffort/podu";

    /// One container on both cgroup versions: tree, file and content.
    const V1: [(&str, &str, &str); 11] = [
        ("cpu,cpuacct", "cpuacct.usage", "2500000000\n"),
        ("cpu,cpuacct", "cpuacct.stat", "user 200\nsystem 50\n"),
        ("cpu,cpuacct", "cpu.stat", "nr_periods 10\nnr_throttled 4\nthrottled_time 500000000\n"),
        ("cpu,cpuacct", "cpu.cfs_quota_us", "50000\n"),
        ("cpu,cpuacct", "cpu.cfs_period_us", "100000\n"),
        ("memory", "memory.usage_in_bytes", "1000\n"),
        ("memory", "memory.limit_in_bytes", "9223372036854771712\n"),
        (
            "memory",
            "memory.stat",
            "rss 1\ntotal_cache 400\ntotal_rss_huge 0\ntotal_rss 600\ntotal_inactive_file 300\n",
        ),
        ("memory", "memory.oom_control", "oom_kill_disable 0\noom_kill 2\n"),
        (
            "blkio",
            "blkio.throttle.io_service_bytes_recursive",
            "0:0 Read 11\n0:0 Write 12\n0:0 Total 23\nTotal 23\n",
        ),
        ("blkio", "blkio.throttle.io_serviced_recursive", "0:0 Read 13\n0:0 Write 14\n"),
    ];
    const V2: [(&str, &str, &str); 7] = [
        (
            "",
            "cpu.stat",
            "usage_usec 2500000\nuser_usec 2000000\nsystem_usec 500000\nnr_periods 10\nnr_throttled 4\nthrottled_usec 500000\n",
        ),
        ("", "cpu.max", "50000 100000\n"),
        ("", "memory.current", "1000\n"),
        ("", "memory.max", "max\n"),
        ("", "memory.stat", "anon_thp 0\nanon 600\nfile_dirty 1\nfile 400\ninactive_file 300\n"),
        ("", "memory.events", "oom 3\noom_kill 2\n"),
        ("", "io.stat", "0:0 rbytes=11 wbytes=12 rios=13 wios=14 dbytes=0 dios=0\n"),
    ];

    fn samples(files: &[(&str, &str, &str)], open: fn(&Path) -> CgroupManager) -> Vec<String> {
        let mount = tempfile::tempdir().unwrap();
        for (tree, file, text) in files {
            for child in ["crio-conmon-abc", "crio-abc", "sandbox"] {
                let directory = mount.path().join(tree).join(POD).join(child);
                std::fs::create_dir_all(&directory).unwrap();
                std::fs::write(directory.join(file), text).unwrap();
            }
        }
        let pod = json!({
            "metadata": {"name": "p", "namespace": "n", "uid": "u"},
            "spec": {"containers": [{"name": "c", "image": "web:1"}]},
            "status": {"qosClass": "BestEffort"},
        });
        let labels = [(POD_UID, "u"), (CONTAINER_NAME, "c")].map(|(key, value)| (key.into(), value.into()));
        let running = Container {
            id: "abc".into(),
            labels: labels.into(),
            created_at: 7_000_000_000,
            ..Default::default()
        };
        let mut out = Exposition::default();
        add_pods(
            &mut out,
            &open(mount.path()),
            &[Arc::new(serde_json::from_value(pod).unwrap())],
            &[running],
        );
        let own =
            format!(r#"container="c",id="/{POD}/crio-abc",image="web:1",name="abc",namespace="n",pod="p""#);
        let text = out.text().replace(&own, "");
        text.lines()
            .filter(|line| !line.starts_with('#') && !line.contains("last_seen"))
            .map(str::to_owned)
            .collect()
    }

    #[test]
    fn both_cgroup_versions_give_the_same_samples() {
        let expected = [
            "container_cpu_cfs_periods_total{} 10",
            "container_cpu_cfs_throttled_periods_total{} 4",
            "container_cpu_cfs_throttled_seconds_total{} 0.5",
            "container_cpu_system_seconds_total{} 0.5",
            "container_cpu_usage_seconds_total{,cpu=\"total\"} 2.5",
            "container_cpu_user_seconds_total{} 2",
            "container_fs_reads_bytes_total{,device=\"0:0\"} 11",
            "container_fs_reads_total{,device=\"0:0\"} 13",
            "container_fs_writes_bytes_total{,device=\"0:0\"} 12",
            "container_fs_writes_total{,device=\"0:0\"} 14",
            "container_memory_cache{} 400",
            "container_memory_rss{} 600",
            "container_memory_usage_bytes{} 1000",
            "container_memory_working_set_bytes{} 700",
            "container_oom_events_total{} 2",
            "container_spec_cpu_period{} 100000",
            "container_spec_cpu_quota{} 50000",
            "container_spec_memory_limit_bytes{} 0",
            "container_start_time_seconds{} 7",
        ];
        assert_eq!(samples(&V1, CgroupManager::v1_in_directory), expected);
        assert_eq!(samples(&V2, CgroupManager::in_directory), expected);
    }
}
