//! The cells of Pods, Jobs and other workloads.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::age;
use super::cells::{Function, condition, field, is_true, size};
use crate::json::JsonExt;

pub(super) fn lookup(name: &str) -> Option<Function> {
    Some(match name {
        "pod_ready" => |pod, _| {
            let summary = Summary::of(pod);
            format!("{}/{}", summary.ready, summary.total).into()
        },
        "pod_status" => |pod, _| Summary::of(pod).reason.into(),
        "pod_restarts" => |pod, now| {
            let summary = Summary::of(pod);
            match summary.last_restart {
                Some(time) if summary.restarts > 0 => {
                    format!("{} ({} ago)", summary.restarts, now.age(&time.into())).into()
                }
                _ => summary.restarts.to_string().into(),
            }
        },
        "pod_gates" => |pod, _| readiness_gates(pod).into(),
        "ready_replicas" => |workload, _| {
            let number = |value: &Value| value.as_i64().unwrap_or(0);
            let (ready, desired) = (&workload["status"]["readyReplicas"], &workload["spec"]["replicas"]);
            format!("{}/{}", number(ready), number(desired)).into()
        },
        "job_status" => |job, _| job_status(job).into(),
        "job_completions" => |job, _| {
            let succeeded = job["status"]["succeeded"].as_i64().unwrap_or(0);
            match (job["spec"]["completions"].as_i64(), job["spec"]["parallelism"].as_i64()) {
                (Some(desired), _) => format!("{succeeded}/{desired}"),
                (None, Some(parallelism @ 2..)) => format!("{succeeded}/1 of {parallelism}"),
                _ => format!("{succeeded}/1"),
            }
            .into()
        },
        "job_duration" => |job, now| {
            let second = |name: &str| age::epoch_seconds(&job["status"][name]);
            let start = second("startTime");
            let taken = |start| match second("completionTime") {
                Some(end) => age::duration(end - start),
                None => now.since(start),
            };
            start.map(taken).unwrap_or_default().into()
        },
        _ => return None,
    })
}

/// The `Completed` row condition of a pod in a terminal phase.
pub(crate) fn row_condition(pod: &Value) -> Option<Value> {
    let phase = field(&pod["status"], "phase");
    let message = match phase {
        "Succeeded" => "The pod has completed successfully.",
        "Failed" => "The pod failed.",
        _ => return None,
    };
    Some(json!({"type": "Completed", "status": "True", "reason": phase, "message": message}))
}

/// The READY, STATUS and RESTARTS of a pod (upstream's `printPod`).
#[derive(Default)]
struct Summary {
    ready: usize,
    total: usize,
    restarts: i64,
    last_restart: Option<String>,
    reason: String,
}

impl Summary {
    fn of(pod: &Value) -> Self {
        let (spec, status) = (&pod["spec"], &pod["status"]);
        let mut summary = Self { total: size(&spec["containers"]), ..Self::default() };
        let phase = field(status, "phase");
        summary.reason = match field(status, "reason") {
            "" => phase.to_owned(),
            reason => reason.to_owned(),
        };
        if condition(&status["conditions"], "PodScheduled")
            .is_some_and(|found| found["reason"] == "SchedulingGated")
        {
            summary.reason = "SchedulingGated".to_owned();
        }
        let initializing = summary.add_init_containers(spec, status);
        if !initializing || is_true(&status["conditions"], "Initialized") {
            summary.add_containers(status);
        }
        if !pod["metadata"]["deletionTimestamp"].is_null() {
            if status["reason"] == "NodeLost" {
                summary.reason = "Unknown".to_owned();
            } else if !matches!(phase, "Succeeded" | "Failed") {
                summary.reason = "Terminating".to_owned();
            }
        }
        summary
    }

    fn add_restarts(&mut self, container: &Value) {
        self.restarts += container["restartCount"].as_i64().unwrap_or(0);
        let finished = container["lastState"]["terminated"]["finishedAt"].as_str();
        if finished > self.last_restart.as_deref() {
            self.last_restart = finished.map(str::to_owned);
        }
    }

    /// Accounts for the init containers, and returns whether one of them is still blocking the pod.
    fn add_init_containers(&mut self, spec: &Value, status: &Value) -> bool {
        let containers = spec["initContainers"].items();
        let restarting = || containers.iter().filter(|container| container["restartPolicy"] == "Always");
        let sidecar_names: BTreeSet<_> = restarting().map(|container| field(container, "name")).collect();
        self.total += restarting().count();
        // Once the pod runs, only the restarts of sidecars count.
        let mut sidecars = Self::default();
        for (index, container) in status["initContainerStatuses"].items().iter().enumerate() {
            self.add_restarts(container);
            let (terminated, waiting) =
                (&container["state"]["terminated"], field(&container["state"]["waiting"], "reason"));
            let sidecar = sidecar_names.contains(field(container, "name"));
            if sidecar {
                sidecars.add_restarts(container);
            }
            if !terminated.is_null() && terminated["exitCode"].as_i64().unwrap_or(0) == 0 {
                continue;
            }
            if sidecar && container["started"] == true {
                self.ready += usize::from(container["ready"] == true);
                continue;
            }
            self.reason = if !terminated.is_null() {
                format!("Init:{}", termination_reason(terminated))
            } else if !matches!(waiting, "" | "PodInitializing") {
                format!("Init:{waiting}")
            } else {
                format!("Init:{index}/{}", containers.len())
            };
            if is_true(&status["conditions"], "Initialized") {
                (self.restarts, self.last_restart) = (sidecars.restarts, sidecars.last_restart);
            }
            return true;
        }
        (self.restarts, self.last_restart) = (sidecars.restarts, sidecars.last_restart);
        false
    }

    fn add_containers(&mut self, status: &Value) {
        let (mut has_running, mut error) = (false, None);
        for container in status["containerStatuses"].items().iter().rev() {
            self.add_restarts(container);
            let (terminated, waiting) =
                (&container["state"]["terminated"], field(&container["state"]["waiting"], "reason"));
            if !waiting.is_empty() {
                self.reason = waiting.to_owned();
            } else if !terminated.is_null() {
                self.reason = termination_reason(terminated);
                if terminated["exitCode"].as_i64().unwrap_or(0) != 0 {
                    error = Some(self.reason.clone());
                }
            } else if container["ready"] == true && !container["state"]["running"].is_null() {
                has_running = true;
                self.ready += 1;
            }
        }
        if self.reason == "Completed" {
            if has_running && is_true(&status["conditions"], "Ready") {
                self.reason = "Running".to_owned();
            } else if let Some(error) = error {
                self.reason = error;
            } else if has_running {
                self.reason = "NotReady".to_owned();
            }
        }
    }
}

/// The reason, signal or exit code of a terminated container.
fn termination_reason(terminated: &Value) -> String {
    match (field(terminated, "reason"), terminated["signal"].as_i64().unwrap_or(0)) {
        ("", 0) => format!("ExitCode:{}", terminated["exitCode"].as_i64().unwrap_or(0)),
        ("", signal) => format!("Signal:{signal}"),
        (reason, _) => reason.to_owned(),
    }
}

fn readiness_gates(pod: &Value) -> String {
    let gates = pod["spec"]["readinessGates"].items();
    if gates.is_empty() {
        return "<none>".to_owned();
    }
    // If several conditions have the same type, the first wins.
    let conditions = pod["status"]["conditions"].items().iter().rev();
    let statuses: BTreeMap<_, _> = conditions.map(|it| (field(it, "type"), field(it, "status"))).collect();
    let passed =
        gates.iter().filter(|gate| statuses.get(field(gate, "conditionType")) == Some(&"True")).count();
    format!("{passed}/{}", gates.len())
}

fn job_status(job: &Value) -> &'static str {
    let has = |kind: &str| is_true(&job["status"]["conditions"], kind);
    match () {
        () if has("Complete") => "Complete",
        () if has("Failed") => "Failed",
        () if !job["metadata"]["deletionTimestamp"].is_null() => "Terminating",
        () if has("Suspended") => "Suspended",
        () if has("FailureTarget") => "FailureTarget",
        () if has("SuccessCriteriaMet") => "SuccessCriteriaMet",
        () => "Running",
    }
}
