//! A model of all kubelets: bound pods start, run to their end if they have one, and stop when deleted.

use client::Target;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::DeleteOptions;
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::object::{Fields, set_condition};
use crate::random::{chance, pause};
use crate::server::{Actor, Server, target_of};

/// A pod with this image never starts.
pub(crate) const BROKEN_IMAGE: &str = "broken";

enum Step {
    Start,
    End(&'static str),
    Remove,
}

/// Takes pods one step further at a time, each at its own pace.
pub(crate) async fn run(cluster: Cluster) {
    let [mut pods, mut nodes] = ["Pod", "Node"].map(|kind| cluster.server().store.history(kind));
    loop {
        pause(10..700).await;
        if !advance(&mut cluster.server()) {
            tokio::select! {
                _ = pods.changed() => {}
                _ = nodes.changed() => {}
            }
        }
    }
}

/// Returns whether any pod had a step to take.
fn advance(server: &mut Server) -> bool {
    let has_node = |pod: &&Value| server.store.get("Node", "", pod.spec("nodeName").text()).is_some();
    let pods = server.store.all("Pod").filter(has_node);
    let steps: Vec<_> = pods.filter_map(|pod| Some((next_step(pod)?, target_of(pod)))).collect();
    for (step, pod) in steps.iter().filter(|_| chance(50)) {
        take(server, step, pod);
    }
    !steps.is_empty()
}

fn next_step(pod: &Value) -> Option<Step> {
    match pod.status("phase").text() {
        _ if pod.is_finished() => {
            (pod.meta("deletionGracePeriodSeconds").number() > 0).then_some(Step::Remove)
        }
        _ if pod.is_terminating() => Some(Step::End("Failed")),
        "Pending" if pod.image() != BROKEN_IMAGE => Some(Step::Start),
        "Running" if pod.spec("restartPolicy") == "Never" => {
            Some(Step::End(if chance(20) { "Failed" } else { "Succeeded" }))
        }
        _ => None,
    }
}

fn take(server: &mut Server, step: &Step, target: &Target) {
    let serial = server.report.writes;
    let pod = server.get(target).expect("the pod was just seen");
    let clock = server.clock_of(pod.value.spec("nodeName").text());

    match step {
        Step::Start => server.edit(Actor::Kubelet, target, |pod| {
            let address = format!("10.244.{}.{}", serial / 256, serial % 256);
            let status = &mut pod["status"];
            status["phase"] = "Running".into();
            status["startTime"] = clock.time_in(0);
            status["podIPs"] = json!([{"ip": address}]);
            status["podIP"] = address.into();
            set_condition(pod, "Ready", "True", clock);
        }),
        Step::End(phase) => server.edit(Actor::Kubelet, target, |pod| {
            pod["status"]["phase"] = (*phase).into();
            set_condition(pod, "Ready", "False", clock);
        }),
        Step::Remove => {
            let at_once = DeleteOptions { grace_period_seconds: Some(0), ..Default::default() };
            server.delete(Actor::Kubelet, target, &at_once).expect("the pod was just seen");
        }
    }
}
