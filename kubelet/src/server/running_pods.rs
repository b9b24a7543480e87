//! `/runningpods/`: the pods that the runtime runs, whether or not the kubelet wants them. Upstream: `GetRunningPods`.

use std::collections::{BTreeMap, HashMap};

use axum::Json;
use axum::extract::State;
use serde_json::{Value, json};

use super::{HttpError, ServerState};
use crate::cri::labels::{CONTAINER_NAME, POD_NAME, POD_NAMESPACE, POD_UID};
use crate::cri::message::{ListPodSandboxRequest, PodSandboxState};
use crate::node::usage;

/// `GET /runningpods/`
pub(super) async fn get(State(state): State<ServerState>) -> Result<Json<Value>, HttpError> {
    let runtime = &*state.pods.shared().runtime;
    let (sandboxes, containers) = tokio::try_join!(
        runtime.list_pod_sandbox(ListPodSandboxRequest::default()),
        usage::running(runtime)
    )?;
    let ready = sandboxes.items.iter().filter(|one| one.state() == PodSandboxState::SandboxReady);
    let mut pods = BTreeMap::from_iter(ready.filter_map(|one| Some((pod_of(&one.labels)?, Vec::new()))));
    for container in &containers {
        let Some(pod) = pod_of(&container.labels) else { continue };
        let (name, image) =
            (container.labels.get(CONTAINER_NAME), container.image.as_ref().map(|one| &one.image));
        pods.entry(pod).or_default().push(json!({"name": name, "image": image, "resources": {}}));
    }
    let items = Vec::from_iter(pods.into_iter().map(|([namespace, name, uid], containers)| {
        let metadata = json!({"name": name, "namespace": namespace, "uid": uid});
        json!({"metadata": metadata, "spec": {"containers": containers}, "status": {}})
    }));
    Ok(Json(json!({"kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": items})))
}

fn pod_of(labels: &HashMap<String, String>) -> Option<[&String; 3]> {
    Some([labels.get(POD_NAMESPACE)?, labels.get(POD_NAME)?, labels.get(POD_UID)?])
}
