//! Pods that are valid but extreme: what they expand to, what they cost, and that they harm no other.

use std::collections::HashMap;

use super::*;
use crate::container::{self, ContainerContext};
use crate::cri::observed::{Observed, ProbeResults};
use crate::images::ImageUser;
use crate::pods::admission::{Admission, size};
use crate::pods::{plan, sandbox};
use crate::volumes::{MountedVolume, MountedVolumes};
use crate::{spec, status};

fn serve_config_map(node: &Node, bytes: usize) {
    let data = Some([("key".to_owned(), "x".repeat(bytes))].into());
    *node.server.config_map.lock() = Some(ConfigMap { data, ..ConfigMap::default() });
}

/// The first container's environment and arguments, in bytes.
async fn configure(shared: &Shared, pod: &Pod) -> Result<usize, String> {
    let directory = shared.settings.pod_directory("u");
    let ready = MountedVolume {
        path: directory.clone(),
        supports_recursive_read_only: Some(true),
        ..MountedVolume::default()
    };
    let volumes: MountedVolumes =
        spec::of(pod).volumes.iter().flatten().map(|one| (one.name.clone(), ready.clone())).collect();
    let context = ContainerContext {
        pod,
        container: &spec::of(pod).containers[0],
        settings: &shared.settings,
        cgroups: &shared.cgroups,
        cluster: &*shared.cluster,
        services: &[],
        downward: &DownwardContext::default(),
        volumes: &volumes,
        directory: &directory,
        image: "id",
        user: &ImageUser::default(),
        restarts: 0,
        node_memory: 1 << 30,
    };
    let config = container::config(&context).await?;
    Ok(config.envs.iter().map(|one| one.value.len()).chain(config.args.iter().map(String::len)).sum())
}

/// Calls `work` with each generated pod on one node.
fn check(work: impl AsyncFn(&Shared, Pod)) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let _entered = runtime.enter();
    let node = Node::new();
    serve_config_map(&node, 100);
    let pods = node.kubelet();
    extremes::check(&["Pod"], |object| {
        runtime.block_on(work(pods.shared(), client::decode(object.to_string().as_bytes()).unwrap()));
        node.events.lock().clear();
    });
}

#[test]
fn sandboxes_and_containers_of_extreme_pods() {
    check(async |shared, mut pod| {
        // A subPath would be mounted for real.
        for mount in pod.spec.as_mut().unwrap().containers[0].volume_mounts.iter_mut().flatten() {
            (mount.sub_path, mount.sub_path_expr) = (None, None);
        }
        _ = sandbox::config(shared, &pod, 0);
        _ = configure(shared, &pod).await;
    });
}

#[test]
fn volume_contents_of_extreme_pods() {
    check(async |shared, mut pod| {
        if size::check(&pod).is_ok() {
            pod.metadata.uid = Some("u".to_owned());
            // Only those volumes whose files the kubelet writes.
            let failures = shared.volumes.refresh(&pod, &DownwardContext::default()).await.err();
            assert!(
                failures.iter().flatten().all(|failure| failure.message != process::Panicked.to_string())
            );
            shared.volumes.forget("u").await.unwrap();
        }
    });
}

#[test]
fn admission_and_status_of_extreme_pods() {
    check(async |shared, mut pod| {
        let (observed, probe_results) = (&Observed::default(), &|_: &str| ProbeResults::default());
        let old = pod.status.clone().unwrap_or_default();
        let status = status::generate(&status::StatusInputs {
            pod: &pod,
            old: &old,
            unactuated: &Default::default(),
            observed,
            failures: &HashMap::new(),
            probe_results,
            node_addresses: &[],
            runtime: "fake",
            ended: false,
            now: jiff::Timestamp::now(),
        });
        status::terminations::count(&old, &status);
        status::merge::patch("u", &old, &status::merge::merge_with_stored(&pod, &status, true));
        if size::check(&pod).is_ok() {
            plan::plan(&plan::PlanInputs { pod: &pod, observed, status: &status, probe_results });
        }
        // The second of two equal pods is compared with the first.
        for uid in ["u", "v"] {
            pod.metadata.uid = Some(uid.to_owned());
            _ = Admission::default().review(shared, &Arc::new(pod.clone()), observed, &Arc::default()).await;
        }
        for uid in ["u", "v"] {
            shared.allocations.release(uid);
            process::remove_tree(&shared.settings.pod_directory(uid)).unwrap();
        }
    });
}

#[tokio::test]
async fn environment_and_arguments_expand_up_to_a_limit() {
    let node = Node::new();
    serve_config_map(&node, 1 << 20);
    let pods = node.kubelet();
    let doubled = |count: usize| {
        let next =
            (0..count).map(|n| json!({"name": format!("V{}", n + 1), "value": format!("$(V{n})$(V{n})")}));
        [json!({"name": "V0", "value": "x"})].into_iter().chain(next).collect::<Value>()
    };
    let whole = |count| vec![json!({"configMapRef": {"name": "m"}}); count];
    let key = json!({"name": "A", "valueFrom": {"configMapKeyRef": {"name": "m", "key": "key"}}});
    for (mut container, expected) in [
        (json!({"env": doubled(10)}), Some(2047)),
        (json!({"env": doubled(27)}), None),
        (json!({"envFrom": whole(2), "args": ["$(key)"]}), Some(2 << 20)),
        (json!({"envFrom": whole(9)}), None),
        (json!({"envFrom": whole(1), "args": ["$(key)".repeat(8)]}), None),
        (json!({"env": vec![key; 9]}), None),
    ] {
        container["name"] = "c".into();
        let made = configure(pods.shared(), &pod(json!({"containers": [container]}))).await;
        let error =
            "the container's expanded env, envFrom, command and args exceed the limit of 8388608 bytes";
        assert_eq!(made, expected.ok_or_else(|| error.to_owned()));
    }
}

#[tokio::test]
async fn items_that_repeat_a_key_count_across_the_pods_volumes() {
    let node = Node::new();
    serve_config_map(&node, 1 << 20);
    let items: Vec<_> = (0..40).map(|n| json!({"key": "key", "path": format!("f{n}")})).collect();
    let volumes = ["a", "b"].map(|name| json!({"name": name, "configMap": {"name": "m", "items": items}}));
    let mounts = ["a", "b"].map(|name| json!({"name": name, "mountPath": name}));
    let large = pod(json!({"volumes": volumes, "containers": [{"name": "c", "volumeMounts": mounts}]}));
    let failures =
        node.kubelet().shared().volumes.mount(&large, &DownwardContext::default()).await.unwrap_err();
    assert!(
        matches!(&failures[..], [one] if one.volume == "b" && one.message.ends_with("limit of 67108864 bytes"))
    );
}

#[tokio::test]
async fn a_pod_whose_sync_panics_gets_an_event_and_can_be_deleted() {
    let node = Node::new();
    let pods = node.kubelet();
    // No stored pod lacks a spec, so every sync of this one panics.
    let mut broken = Pod { spec: None, ..web() };
    (broken.metadata.name, broken.metadata.uid) = (Some("broken".to_owned()), Some("b".to_owned()));
    pods.update_pod("b", DesiredState::Run(Arc::new(broken.clone())));
    node.until("the event", |node| node.events.lock().contains(&"InternalError ".to_owned())).await;
    pods.update_pod("u", DesiredState::Run(Arc::new(web())));
    node.until("another pod's start", |node| node.called("start init") == 1).await;
    pods.update_pod("b", DesiredState::Run(Arc::new(deleted(&broken))));
    node.until("the deletion", |node| node.server.deleted.lock().contains(&"broken".to_owned())).await;
    pods.update_pod("b", DesiredState::Remove(Some(Arc::new(broken))));
    node.until("the worker's end", |_| !pods.has_worker("b")).await;
}

#[tokio::test]
async fn a_pod_whose_status_is_rejected_can_be_deleted() {
    let node = Node::new();
    *node.server.rejects_statuses.lock() = true;
    let (pods, plain) = node.serving().await;
    pods.update_pod("u", DesiredState::Run(Arc::new(deleted(&plain))));
    node.until("the deletion", |node| node.server.deleted.lock().contains(&"p".to_owned())).await;
}
