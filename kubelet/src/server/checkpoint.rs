//! `/checkpoint`: has the runtime archive a running container's state (KEP-2008).

use std::os::unix::fs::DirBuilderExt;

use axum::Json;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::{HttpError, ServerState, Target, TargetPath};
use crate::cri::message::CheckpointContainerRequest;
use crate::host::path_string;

/// Upstream raises a shorter timeout to its `runtimeRequestTimeout`.
const MIN_TIMEOUT_SECONDS: u32 = 120;

/// `POST /checkpoint/NAMESPACE/POD/CONTAINER?timeout=SECONDS`
pub(super) async fn create(
    State(state): State<ServerState>,
    Path(target): TargetPath,
    Query(query): Query<Vec<(String, String)>>,
) -> Result<Json<Value>, HttpError> {
    let (found, shared) = (target.container(&state.pods)?, state.pods.shared());
    let timeout =
        query.iter().rfind(|(key, _)| key == "timeout").map_or(Ok(0), |(_, text)| text.parse::<u32>());
    // The status code is upstream's.
    let timeout = timeout.map_err(|_| {
        HttpError(StatusCode::NOT_FOUND, "cannot parse value of timeout parameter".to_owned())
    })?;
    let Target { namespace, pod, container, .. } = &target;
    let failed = |cause: String| {
        let message = format!("checkpointing of {namespace}/{pod}/{container} failed ({cause})");
        HttpError(StatusCode::INTERNAL_SERVER_ERROR, message)
    };
    let observed = state.observe(&found).await?;
    let instance = observed.latest(container).filter(|one| one.is_running());
    let instance = instance.ok_or_else(|| failed(format!("container {container} not found")))?;

    // An archive holds the container's memory.
    let directory = shared.settings.root_dir.join("checkpoints");
    let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&directory);
    created.map_err(|error| failed(format!("cannot create {}: {error}", directory.display())))?;
    let name = format!("checkpoint-{pod}_{namespace}-{container}-{:.0}.tar", Timestamp::now());
    let location = path_string(&directory.join(name));
    let request = CheckpointContainerRequest {
        container_id: instance.id.clone(),
        location: location.clone(),
        timeout: timeout.max(MIN_TIMEOUT_SECONDS).into(),
    };
    shared.runtime.checkpoint_container(request).await.map_err(|error| failed(error.with_code()))?;
    Ok(Json(json!({"items": [location]})))
}
