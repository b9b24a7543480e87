//! Exclusive CPUs and the shared pool.

use proto::pod_resources::ListPodResourcesRequest;

use super::*;
use crate::cri::labels::{CONTAINER_NAME, POD_UID};
use crate::cri::message::ContainerState;

async fn kubelet(host: &Arc<Host>, reserved: &str) -> DeviceManager {
    let flags = Flags::parse(&format!("--cpu-manager-policy=static --reserved-cpus={reserved}")).unwrap();
    let cpus = cpu::Policy::new(&flags, cpu::test_sysfs().path(), 0).unwrap();
    host.kubelet("1", Inner { cpus, ..Inner::default() }).await
}

fn pod_requesting(host: &Host, name: &str, cpu: &str, qos: &str) -> Arc<Pod> {
    let spec = json!({"initContainers": [container("init", "cpu", cpu)], "containers": [container("c", "cpu", cpu)]});
    host.pod(name, spec, json!({"qosClass": qos}))
}

async fn cpuset(devices: &DeviceManager, pod: &Pod) -> (String, i64) {
    devices.admit(pod).await.unwrap();
    let resources = configure(devices, pod, "c").await.unwrap().linux.unwrap().resources.unwrap();
    (resources.cpuset_cpus, resources.cpu_quota)
}

#[tokio::test]
async fn exclusive_cpus_leave_the_shared_pool_until_their_pod_ends() {
    let host = Host::new();
    let labels =
        [(POD_UID, "other"), (CONTAINER_NAME, "c")].map(|(key, value)| (key.to_owned(), value.to_owned()));
    let running = Container {
        labels: labels.into(),
        state: ContainerState::ContainerRunning.into(),
        ..Container::default()
    };
    host.containers.lock().push((running, String::new()));
    let shared_pool_is = async |expected: &str| eventually(|| host.containers.lock()[0].1 == expected).await;
    let devices = kubelet(&host, "0").await;
    let pinned = pod_requesting(&host, "pinned", "2", "Guaranteed");
    assert_eq!(cpuset(&devices, &pinned).await, ("1,5".to_owned(), -1));
    shared_pool_is("0,2-4,6-7").await;
    for (cpu, qos) in [("1500m", "Guaranteed"), ("1", "Burstable")] {
        let pod = pod_requesting(&host, qos, cpu, qos);
        assert_eq!(cpuset(&devices, &pod).await, ("0,2-4,6-7".to_owned(), 0));
        assert!(!devices.has_exclusive_cpus(&pod));
    }

    let devices = kubelet(&host, "0").await;
    let listed = lister(&host).list(ListPodResourcesRequest {}).await.unwrap().into_inner().pod_resources;
    assert_eq!(listed[0].containers[0].cpu_ids, [1, 5]);
    let rejection = devices.admit(&pod_requesting(&host, "large", "6", "Guaranteed")).await.unwrap_err();
    assert!(rejection.message.contains("requested=6, available=5"), "{rejection:?}");
    devices.release("pinned").await.unwrap();
    shared_pool_is("0-7").await;

    devices.admit(&pinned).await.unwrap();
    assert!(kubelet(&host, "1").await.pods().is_empty(), "its CPU is reserved now");
}

#[tokio::test]
async fn the_pod_scope_aligns_all_containers_that_run_at_once() {
    for (policy, scope, is_sidecar, expected) in [
        ("single-numa-node", "container", false, Some("1,5 2,6")),
        ("single-numa-node", "pod", false, Some("2,6 3,7")),
        ("single-numa-node", "pod", true, None),
        ("restricted", "pod", true, Some("2,6 3,7")),
    ] {
        let host = Host::new();
        let devices = host.kubelet("1", aligning(policy, scope)).await;
        let [mut init, a, b] = ["init", "a", "b"].map(|name| container(name, "cpu", "2"));
        init["restartPolicy"] = json!(is_sidecar.then_some("Always"));
        let pod = host.pod(
            "p",
            json!({"initContainers": [init], "containers": [a, b]}),
            json!({"qosClass": "Guaranteed"}),
        );
        let cpus = |name| devices.0.checkpoint.read().container("p", name).unwrap().cpus.to_string();
        let found = devices.admit(&pod).await.ok().map(|()| ["a", "b"].map(cpus).join(" "));
        assert_eq!(found.as_deref(), expected, "{policy} {scope} {is_sidecar}");
    }
}

#[tokio::test]
async fn a_new_topology_policy_spares_admitted_pods_and_waits_for_deleted_ones() {
    let host = Host::new();
    let wide = pod_requesting(&host, "wide", "6", "Guaranteed");
    let before = cpuset(&kubelet(&host, "0").await, &wide).await;
    let devices = host.kubelet("2", aligning("single-numa-node", "pod")).await;
    assert_eq!(cpuset(&devices, &wide).await, before);

    host.pods.lock().clear();
    let next = pod_requesting(&host, "next", "4", "Guaranteed");
    let mut admission = std::pin::pin!(devices.admit(&next));
    assert!(futures_util::FutureExt::now_or_never(&mut admission).is_none());
    devices.release("wide").await.unwrap();
    admission.await.unwrap();
}
