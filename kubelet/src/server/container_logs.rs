//! `/containerLogs`: streams a container's log.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Query, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use serde::Deserialize;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

use super::{HttpError, ServerState, TargetPath};
use crate::cri::logs::line::Stream;
use crate::cri::logs::read::{LogOptions, open, send};
use crate::cri::message::ContainerState;
use crate::cri::observed::{Instance, RunState};
use crate::cri::{Runtime, container_status};
use crate::spec::{self, Role};

/// The limit on chunks that are buffered for a slow client.
const MAX_BUFFERED_CHUNKS: usize = 16;
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// `PodLogOptions` as a query.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Options {
    follow: Option<String>,
    previous: Option<String>,
    timestamps: Option<String>,
    tail_lines: Option<u64>,
    limit_bytes: Option<u64>,
    since_seconds: Option<i64>,
    since_time: Option<Timestamp>,
    stream: Option<String>,
}

/// Whether a query value is true, as Go's `ParseBool` reads it.
pub(super) fn is_true(value: Option<&String>) -> bool {
    matches!(value.map(String::as_str), Some("true" | "1" | "t" | "T" | "TRUE" | "True"))
}

impl Options {
    fn log_options(&self) -> LogOptions {
        // A `sinceSeconds` that overflows means the whole log.
        let ago = |seconds| Timestamp::now().checked_sub(SignedDuration::from_secs(seconds)).ok();
        LogOptions {
            follow: is_true(self.follow.as_ref()),
            tail: self.tail_lines,
            since: self.since_time.or_else(|| self.since_seconds.and_then(ago)),
            timestamps: is_true(self.timestamps.as_ref()),
            limit: self.limit_bytes,
            stream: match self.stream.as_deref() {
                Some("Stdout") => Some(Stream::Out),
                Some("Stderr") => Some(Stream::Err),
                _ => None,
            },
        }
    }
}

/// `GET /containerLogs/NAMESPACE/POD/CONTAINER`
pub(crate) async fn get(
    State(state): State<ServerState>,
    path: TargetPath,
    Query(options): Query<Options>,
) -> Result<Response, HttpError> {
    let pod = path.container(&state.pods)?;
    let runtime = state.pods.shared().runtime.clone();
    let observed = state.observe(&pod).await?;
    let previous = is_true(options.previous.as_ref());
    let instance = select_instance(&pod, observed.containers, &path.container, previous)
        .ok_or_else(|| HttpError(StatusCode::BAD_REQUEST, no_log_message(&pod, &path.container, previous)))?;
    stream(runtime, instance, options.log_options()).await
}

/// The newest instance of a container or the one before it. One that has ended and waits to be started
/// again is the previous one already.
fn select_instance(pod: &Pod, all: Vec<Instance>, container: &str, previous: bool) -> Option<Instance> {
    let mut instances =
        all.into_iter().filter(|one| one.name == container && one.run_state != RunState::Created).peekable();
    let pod_spec = spec::of(pod);
    let may_restart = pod.metadata.deletion_timestamp.is_none() && !spec::has_terminal_phase(pod);
    let is_replaced = |newest: &Instance| {
        let found = spec::find_container(pod_spec, container)
            .filter(|(role, _)| may_restart && *role != Role::Ephemeral && newest.has_exited());
        found.is_some_and(|(role, found)| spec::is_replaced(role, &found, pod_spec, newest.exit_code))
    };
    let present = previous && !instances.peek().is_some_and(is_replaced);
    instances.nth(usize::from(present))
}

/// Why there is no log, in upstream's words.
fn no_log_message(pod: &Pod, container: &str, previous: bool) -> String {
    let name = client::Object::name(pod);
    if previous {
        return format!("previous terminated container {container:?} in pod {name:?} not found");
    }
    let status = pod.status.clone().unwrap_or_default();
    let statuses =
        [status.container_statuses, status.init_container_statuses, status.ephemeral_container_statuses];
    let statuses = statuses.into_iter().flatten().flatten();
    let waiting =
        statuses.filter(|status| status.name == container).find_map(|status| status.state?.waiting?.reason);
    let why = match waiting.as_deref() {
        None => return format!("container {container:?} in pod {name:?} is not available"),
        Some("ErrImagePull") => "image can't be pulled",
        Some("ImagePullBackOff") => "trying and failing to pull image",
        Some(reason) => reason,
    };
    format!("container {container:?} in pod {name:?} is waiting to start: {why}")
}

async fn stream(
    runtime: Arc<dyn Runtime>,
    instance: Instance,
    wanted: LogOptions,
) -> Result<Response, HttpError> {
    let ended = Arc::new(AtomicBool::new(!wanted.follow || instance.has_exited()));
    let reader = open(PathBuf::from(&instance.log_path), wanted).await.map_err(|error| {
        HttpError(
            StatusCode::INTERNAL_SERVER_ERROR,
            format!("unable to read the log {}: {error}", instance.log_path),
        )
    })?;

    // Both tasks live as long as the body is read.
    let (sender, receiver) = mpsc::channel::<Bytes>(MAX_BUFFERED_CHUNKS);
    let sent = AbortOnDropHandle::new(tokio::spawn(async move {
        let _watcher = AbortOnDropHandle::new(tokio::spawn(until_ended(runtime, instance.id, ended.clone())));
        let sent = send(reader, &sender, || ended.load(Ordering::Relaxed)).await;
        sent.inspect_err(|error| warn!(log = instance.log_path, %error, "cannot send a container's log"))
    }));

    // An error aborts the response, so that the client cannot take a part of the log for all of it.
    let end = sent.map(|sent| sent?.map(|()| Bytes::new())).into_stream();
    let body = Body::from_stream(ReceiverStream::new(receiver).map(Ok).chain(end));
    Ok(([(header::CONTENT_TYPE, "text/plain")], body).into_response())
}

/// Sets `ended` once the container is no longer running.
async fn until_ended(runtime: Arc<dyn Runtime>, id: String, ended: Arc<AtomicBool>) {
    while !ended.load(Ordering::Relaxed) {
        tokio::time::sleep(POLL_INTERVAL).await;
        let running = match container_status(&*runtime, &id).await {
            Ok(status) => {
                status.is_some_and(|status| status.state == ContainerState::ContainerRunning as i32)
            }
            Err(error) => !error.is_not_found(),
        };
        ended.store(!running, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn what_waits_to_be_started_again_is_the_previous_instance() {
        let ids = |policy: &str, newest: RunState| {
            let spec = json!({"restartPolicy": policy, "containers": [{"name": "c"}]});
            let pod: Pod = serde_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap();
            let instance =
                |id: &str, run_state| Instance { run_state, ..Instance::just_started(id, "c", "s") };
            let all = vec![instance("2", newest), instance("1", RunState::Exited)];
            [false, true].map(|previous| select_instance(&pod, all.clone(), "c", previous).unwrap().id)
        };
        assert_eq!(ids("Always", RunState::Running), ["2", "1"]);
        assert_eq!(ids("Always", RunState::Exited), ["2", "2"]);
        assert_eq!(ids("Never", RunState::Exited), ["2", "1"]);
    }

    #[test]
    fn since_before_all_time_is_everything() {
        let options = |seconds| Options { since_seconds: Some(seconds), ..Options::default() };
        assert!(options(60).log_options().since.is_some());
        assert!(options(i64::MAX).log_options().since.is_none());
    }

    #[test]
    fn what_never_restarts_is_not_its_own_previous_instance() {
        for (name, phase) in [("debug", "Running"), ("c", "Failed")] {
            let spec = json!({"containers": [{"name": "c"}], "ephemeralContainers": [{"name": "debug"}]});
            let pod =
                serde_json::from_value(json!({"metadata": {}, "spec": spec, "status": {"phase": phase}}));
            let only = Instance { run_state: RunState::Exited, ..Instance::just_started("1", name, "s") };
            assert_eq!(select_instance(&pod.unwrap(), vec![only], name, true), None, "{name}");
        }
    }

    #[test]
    fn a_waiting_ephemeral_container_says_why() {
        let statuses = json!([{"name": "debug", "state": {"waiting": {"reason": "ErrImagePull"}}}]);
        let pod = json!({"metadata": {"name": "p"}, "status": {"ephemeralContainerStatuses": statuses}});
        let message = no_log_message(&serde_json::from_value(pod).unwrap(), "debug", false);
        assert!(message.ends_with("waiting to start: image can't be pulled"), "{message}");
    }

    #[tokio::test]
    async fn a_log_that_cannot_be_read_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("0.log"), "2026-01-01T00:00:00Z stdout F a\n").unwrap();
        let get = async |name: &str| {
            let log_path = directory.path().join(name).display().to_string();
            let instance = Instance { log_path, ..Instance::just_started("1", "c", "s") };
            let runtime = Arc::new(crate::cri::tests::fake::FakeRuntime::default());
            let response = stream(runtime, instance, LogOptions::default()).await.into_response();
            (response.status(), axum::body::to_bytes(response.into_body(), usize::MAX).await.ok())
        };

        assert_eq!(get("0.log").await, (StatusCode::OK, Some("a\n".into())));
        assert_eq!(get("missing").await.0, StatusCode::INTERNAL_SERVER_ERROR);
        assert_eq!(get(".").await, (StatusCode::OK, None), "a directory opens, but reading it fails");
    }
}
