//! The state that one Job sync plans from, and the pods that it creates. Upstream: `syncJobCtx`.

use std::sync::Arc;

use client::Object;
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{Job, JobCondition, JobSpec, JobStatus};
use k8s_openapi::api::core::v1::{self, EnvVar, EnvVarSource, ObjectFieldSelector};

use super::indexes::Indexes;
use crate::pods::{self, Pod};
use crate::unknown_fields;

/// The finalizer that keeps a finished pod until it has been counted.
pub(super) const TRACKING_FINALIZER: &str = "batch.kubernetes.io/job-tracking";
const INDEX: &str = "batch.kubernetes.io/job-completion-index";
const FAILURES: &str = "batch.kubernetes.io/job-index-failure-count";
const IGNORED_FAILURES: &str = "batch.kubernetes.io/job-index-ignored-failure-count";
const INDEX_VARIABLE: &str = "JOB_COMPLETION_INDEX";
/// The API server cuts a longer `generateName`, which would take the index out of a pod's name.
const MAX_PREFIX_LENGTH: usize = 58;

pub(super) struct Observed<'a> {
    pub(super) job: &'a Job,
    pub(super) spec: &'a JobSpec,
    pub(super) status: JobStatus,
    /// All pods that the Job controls, finished ones too.
    pub(super) pods: Vec<Arc<Pod>>,
    pub(super) now: Timestamp,
    /// Whether the status already says how the Job ends.
    has_outcome: bool,
}

/// A pod to create.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PodSlot {
    pub(super) index: Option<i32>,
    /// Earlier failures at this index, and those that a rule ignored, if each index has a limit.
    pub(super) failures: Option<(i32, i32)>,
}

pub(super) fn is_tracked(pod: &Pod) -> bool {
    pod.finalizers.iter().any(|finalizer| finalizer == TRACKING_FINALIZER)
}

/// Failures at the pod's index before it: counted and ignored.
pub(super) fn earlier_failures(pod: &Pod) -> (i32, i32) {
    (
        pod.int_annotations.job_failures.unwrap_or(0).max(0),
        pod.int_annotations.job_ignored_failures.unwrap_or(0).max(0),
    )
}

pub(super) fn condition<'a>(status: &'a JobStatus, kind: &str) -> Option<&'a JobCondition> {
    let mut conditions = status.conditions.iter().flatten();
    conditions.find(|condition| condition.type_ == kind && condition.status == "True")
}

/// The Job's `Complete` or `Failed` condition, once it is true.
pub(in crate::controllers) fn terminal_condition(job: &Job) -> Option<&JobCondition> {
    let mut conditions = job.status.as_ref()?.conditions.iter().flatten();
    conditions.find(|one| matches!(one.type_.as_str(), "Complete" | "Failed") && one.status == "True")
}

impl<'a> Observed<'a> {
    pub(super) fn new(job: &'a Job, pods: Vec<Arc<Pod>>, now: Timestamp) -> Option<Self> {
        let status = job.status.clone().unwrap_or_default();
        let has_outcome =
            ["SuccessCriteriaMet", "FailureTarget"].iter().any(|kind| condition(&status, kind).is_some());
        Some(Self { job, spec: job.spec.as_ref()?, status, pods, now, has_outcome })
    }

    pub(super) fn is_suspended(&self) -> bool {
        self.spec.suspend == Some(true)
    }

    pub(super) fn is_indexed(&self) -> bool {
        self.spec.completion_mode.as_deref() == Some("Indexed")
    }

    /// The pod's completion index, if it is valid for the Job.
    pub(super) fn index(&self, pod: &Pod) -> Option<i32> {
        pod.int_annotations.job_index.filter(|index| (0..self.spec.completions.unwrap_or(0)).contains(index))
    }

    /// Whether only pods that have really ended are replaced, not those that are being deleted.
    pub(super) fn replaces_failed_only(&self) -> bool {
        self.spec.pod_replacement_policy.as_deref() == Some("Failed")
            || self.spec.pod_failure_policy.is_some()
    }

    pub(super) fn has_failed(&self, pod: &Pod) -> bool {
        let is_lost = pod.is_terminating() && pods::phase(pod) != "Succeeded" && !self.replaces_failed_only();
        // A Job that ends deletes its own pods, and the cache may show them with their finalizer for a while.
        pods::phase(pod) == "Failed" || is_lost && !self.has_outcome
    }

    pub(super) fn active(&self) -> Vec<Arc<Pod>> {
        self.pods.iter().filter(|pod| pods::is_active(pod)).cloned().collect()
    }

    pub(super) fn terminating(&self) -> i32 {
        count(self.pods.iter().filter(|pod| pod.is_terminating() && !pods::is_finished(pod)))
    }

    /// Pods that have ended in this way and wait to be counted.
    pub(super) fn uncounted(&self, ended: impl Fn(&Pod) -> bool) -> Vec<Arc<Pod>> {
        let is_valid = |pod: &Pod| !self.is_indexed() || self.index(pod).is_some();
        self.pods.iter().filter(|pod| is_tracked(pod) && is_valid(pod) && ended(pod)).cloned().collect()
    }

    /// The indexes that have succeeded, those not yet in the status among them. One that is stored as failed stays so.
    pub(super) fn succeeded_indexes(&self) -> Indexes {
        let [mut indexes, failed] =
            [&self.status.completed_indexes, &self.status.failed_indexes].map(|text| {
                Indexes::parse(text.as_deref().unwrap_or_default(), self.spec.completions.unwrap_or(0))
            });
        let new = self.uncounted(|pod| pods::phase(pod) == "Succeeded");
        new.iter()
            .filter_map(|pod| self.index(pod))
            .filter(|index| !failed.contains(*index))
            .for_each(|index| indexes.insert(index));
        indexes
    }

    /// The pod for a slot.
    pub(super) fn new_pod(&self, slot: PodSlot) -> v1::Pod {
        let mut pod =
            pods::from_template(&self.spec.template, self.job.controller_reference(), self.job.namespace());
        unknown_fields::inherit(&mut pod, "/spec", self.job, unknown_fields::POD_SPEC);
        let finalizers = pod.metadata.finalizers.get_or_insert_default();
        if !finalizers.iter().any(|finalizer| finalizer == TRACKING_FINALIZER) {
            finalizers.push(TRACKING_FINALIZER.to_owned());
        }
        let Some(index) = slot.index else { return pod };
        let name = format!("{}-{index}", self.job.name());
        let suffix = format!("-{index}-");
        let length = MAX_PREFIX_LENGTH - suffix.len();
        pod.metadata.generate_name = Some(format!("{:.length$}{suffix}", self.job.name()));
        let annotations = pod.metadata.annotations.get_or_insert_default();
        annotations.insert(INDEX.to_owned(), index.to_string());
        if let Some((failures, ignored)) = slot.failures {
            annotations.insert(FAILURES.to_owned(), failures.to_string());
            if ignored > 0 {
                annotations.insert(IGNORED_FAILURES.to_owned(), ignored.to_string());
            }
        }
        pod.metadata.labels.get_or_insert_default().insert(INDEX.to_owned(), index.to_string());
        let spec = pod.spec.get_or_insert_default();
        spec.hostname = Some(name);
        let containers = spec.init_containers.iter_mut().flatten().chain(&mut spec.containers);
        for container in containers {
            let variables = container.env.get_or_insert_default();
            if !variables.iter().any(|variable| variable.name == INDEX_VARIABLE) {
                variables.push(index_variable());
            }
        }
        pod
    }
}

fn index_variable() -> EnvVar {
    let field = ObjectFieldSelector { field_path: format!("metadata.labels['{INDEX}']"), api_version: None };
    let source = EnvVarSource { field_ref: Some(field), ..Default::default() };
    EnvVar { name: INDEX_VARIABLE.to_owned(), value: None, value_from: Some(source) }
}

pub(super) fn count<T>(items: impl Iterator<Item = T>) -> i32 {
    i32::try_from(items.count()).unwrap_or(i32::MAX)
}
