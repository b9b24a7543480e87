//! Deployments, ReplicaSets, ReplicationControllers, StatefulSets, DaemonSets, Jobs and CronJobs.

use anyhow::Result;
use api::Release;
use serde_json::Value;

use super::pod::{self, CONTROLLED_BY};
use super::text::{ANNOTATIONS, CREATED, HEAD, LABELS, NAME, NAMESPACE, PrefixWriter, concat, fill, or_none};
use super::{related, volume};
use crate::lookup::{Lookup, has_current_template, pod_selector};
use crate::session::Session;
use crate::time::span;

const SELECTOR: &str = "Selector:\t{selector spec.selector}";
/// A Job's completed indexes are cut at the first comma after this many bytes.
const INDEX_BYTES: usize = 50;

pub(super) async fn deployment(text: &mut PrefixWriter, session: &Session, object: &Value) {
    let replicas = "Replicas:\t{spec.replicas} desired | {status.updatedReplicas|0} updated | {status.replicas|0} total | \
                    {status.availableReplicas|0} available | {status.unavailableReplicas|0} unavailable";
    text.lines(0, object, &[NAME, NAMESPACE, CREATED, LABELS, ANNOTATIONS, SELECTOR, replicas]);
    text.lines(
        0,
        &object["spec"],
        &["StrategyType:\t{strategy.type}", "MinReadySeconds:\t{minReadySeconds|0}"],
    );
    let limits = "RollingUpdateStrategy:\t{maxUnavailable} max unavailable, {maxSurge} max surge";
    text.optional(0, object.at("spec.strategy.rollingUpdate"), &[limits]);
    pod::template(text, object.at("spec.template"));
    conditions(text, object);
    let mut sets = children(session, "replicasets.apps", object).await.unwrap_or_default();
    if sets.is_empty() {
        return;
    }
    sets.sort_by_key(|set| set.time("metadata.creationTimestamp"));
    let current = sets.iter().position(has_current_template(object)).map(|index| sets.remove(index));
    for (title, sets) in [("OldReplicaSets", &sets[..]), ("NewReplicaSet", current.as_slice())] {
        let size =
            |set: &Value| fill("{metadata.name} ({status.replicas|0}/{spec.replicas} replicas created)", set);
        text.field(0, title, &or_none(sets.iter().filter_map(size).collect::<Vec<_>>().join(", ")));
    }
}

/// Describes a ReplicaSet or a ReplicationController.
pub(super) async fn replica_set(text: &mut PrefixWriter, session: &Session, object: &Value) -> Result<()> {
    let is_set = object["kind"] == "ReplicaSet";
    text.lines(0, object, &[NAME, NAMESPACE]);
    text.field(0, "Selector", &or_none(pod_selector(object)));
    text.lines(0, object, &[LABELS, ANNOTATIONS]);
    if is_set {
        text.optional(0, object.controller(), CONTROLLED_BY);
    }
    text.lines(0, object, &["Replicas:\t{status.replicas|0} current / {spec.replicas} desired"]);
    match pods_status(text, session, object).await {
        Err(error) if is_set => text.field(0, "Pods Status", &format!("error in fetching pods: {error:#}")),
        result => result?,
    }
    pod::template(text, object.at("spec.template"));
    conditions(text, object);
    Ok(())
}

pub(super) async fn stateful_set(text: &mut PrefixWriter, session: &Session, object: &Value) -> Result<()> {
    let replicas = "Replicas:\t{spec.replicas} desired | {status.replicas|0} total";
    // The lines that kubectl 1.37 adds move the values' column, so an older cluster keeps the output of its own kubectl.
    let added = if session.serves(Release::V1_37).await { &object["spec"] } else { &Value::Null };

    text.lines(0, object, &[NAME, NAMESPACE, CREATED, SELECTOR, LABELS, ANNOTATIONS]);
    text.lines(
        0,
        added,
        &["Service Name:\t{serviceName?}", "Pod Management Policy:\t{podManagementPolicy?}"],
    );
    text.lines(0, object, &[replicas]);
    let strategy = [
        "Update Strategy:\t{type}",
        "  Partition:\t{rollingUpdate.partition?}",
        "  MaxUnavailable:\t{rollingUpdate.maxUnavailable?}",
    ];
    text.lines(0, object.at("spec.updateStrategy"), &strategy);
    let retention = [
        "Persistent Volume Claim Retention Policy:",
        "  WhenDeleted:\t{whenDeleted}",
        "  WhenScaled:\t{whenScaled}",
    ];
    text.optional(0, &added["persistentVolumeClaimRetentionPolicy"], &retention);
    pods_status(text, session, object).await?;
    pod::template(text, object.at("spec.template"));
    let claims = object.items("spec.volumeClaimTemplates");
    text.line(0, if claims.is_empty() { "Volume Claims:\t<none>" } else { "Volume Claims:" });
    for claim in claims {
        text.lines(1, claim, &[NAME]);
        text.field(1, "StorageClass", volume::class_name(claim));
        text.lines(1, claim, &[LABELS, "Annotations:\t{labels metadata.annotations}"]);
        text.lines(
            1,
            &claim["spec"],
            &["Capacity:\t{resources.requests.storage|<default>}", "Access Modes:\t{list accessModes}"],
        );
    }
    Ok(())
}

pub(super) async fn daemon_set(text: &mut PrefixWriter, session: &Session, object: &Value) -> Result<()> {
    let nodes = "Node-Selector:\t{pairs spec.template.spec.nodeSelector}";
    text.lines(0, object, &[NAME, NAMESPACE, SELECTOR, nodes, LABELS, ANNOTATIONS]);
    let counts = [
        "Desired Number of Nodes Scheduled: {desiredNumberScheduled|0}",
        "Current Number of Nodes Scheduled: {currentNumberScheduled|0}",
        "Number of Nodes Scheduled with Up-to-date Pods: {updatedNumberScheduled|0}",
        "Number of Nodes Scheduled with Available Pods: {numberAvailable|0}",
        "Number of Nodes Misscheduled: {numberMisscheduled|0}",
    ];
    text.lines(0, &object["status"], &counts);
    pods_status(text, session, object).await?;
    pod::template(text, object.at("spec.template"));
    Ok(())
}

pub(super) fn job(text: &mut PrefixWriter, job: &Value) {
    let (spec, status) = (&job["spec"], &job["status"]);
    text.lines(0, job, &[NAME, NAMESPACE, SELECTOR, LABELS, ANNOTATIONS]);
    text.optional(0, job.controller(), CONTROLLED_BY);
    let settings = [
        "Parallelism:\t{parallelism?}",
        "Completions:\t{completions|<unset>}",
        "Completion Mode:\t{completionMode?}",
        "Suspend:\t{suspend?}",
        "Backoff Limit:\t{backoffLimit?}",
        "TTL Seconds After Finished:\t{ttlSecondsAfterFinished?}",
    ];
    text.lines(0, spec, &settings);
    text.lines(0, status, &["Start Time:\t{time startTime?}", "Completed At:\t{time completionTime?}"]);
    if let Some((start, end)) = status.time("startTime").zip(status.time("completionTime")) {
        text.field(0, "Duration", &span(end.as_second() - start.as_second()));
    }
    text.lines(0, spec, &["Active Deadline Seconds:\t{activeDeadlineSeconds?}s"]);
    let counts = ["{active|0} Active", " ({ready?} Ready)", " / {succeeded|0} Succeeded / {failed|0} Failed"];
    text.field(0, "Pods Statuses", &concat(&counts, status));
    if spec["completionMode"] == "Indexed" {
        let indexes = status.text("completedIndexes");
        let cut = indexes.match_indices(',').find(|(index, _)| *index >= INDEX_BYTES);
        let shown = cut.map_or(indexes.to_owned(), |(index, _)| format!("{}...", &indexes[..=index]));
        text.field(0, "Completed Indexes", &or_none(shown));
    }
    pod::template(text, &spec["template"]);
}

pub(super) fn cron_job(text: &mut PrefixWriter, cron: &Value) {
    text.lines(0, cron, HEAD);
    let settings = [
        "Schedule:\t{schedule}",
        "Concurrency Policy:\t{concurrencyPolicy}",
        "Suspend:\t{Bool suspend|<unset>}",
        "Time Zone:\t{timeZone|<unset>}",
        "Successful Job History Limit:\t{successfulJobsHistoryLimit|<unset>}",
        "Failed Job History Limit:\t{failedJobsHistoryLimit|<unset>}",
    ];
    text.lines(0, &cron["spec"], &settings);
    text.field(
        0,
        "Starting Deadline Seconds",
        &fill("{spec.startingDeadlineSeconds?}s", cron).unwrap_or("<unset>".into()),
    );
    let job = cron.at("spec.jobTemplate.spec");
    text.lines(0, job, &["Selector:\t{selector selector|<unset>}", "Parallelism:\t{parallelism|<unset>}"]);
    text.lines(
        0,
        job,
        &["Completions:\t{completions|<unset>}", "Active Deadline Seconds:\t{activeDeadlineSeconds?}s"],
    );
    pod::template(text, &job["template"]);
    text.lines(0, cron, &["Last Schedule Time:\t{time status.lastScheduleTime|<unset>}"]);
    let active: Vec<_> = cron.items("status.active").iter().map(|job| job.text("name")).collect();
    text.field(0, "Active Jobs", &or_none(active.join(", ")));
}

async fn children(session: &Session, kind: &str, owner: &Value) -> Result<Vec<Value>> {
    let mut all = related(session, kind, owner.namespace(), &pod_selector(owner), "").await?;
    all.retain(|child| child.is_controlled_by(owner));
    Ok(all)
}

async fn pods_status(text: &mut PrefixWriter, session: &Session, owner: &Value) -> Result<()> {
    let pods = children(session, "pods", owner).await?;
    let count = |phase: &str| pods.iter().filter(|pod| pod.text("status.phase") == phase).count();
    let [running, waiting, succeeded, failed] = ["Running", "Pending", "Succeeded", "Failed"].map(count);
    text.field(
        0,
        "Pods Status",
        &format!("{running} Running / {waiting} Waiting / {succeeded} Succeeded / {failed} Failed"),
    );
    Ok(())
}

fn conditions(text: &mut PrefixWriter, object: &Value) {
    let title = "Conditions:\n  Type\tStatus\tReason\n  ----\t------\t------";
    text.section(0, title, object.items("status.conditions"), &["{type} \t{status}\t{reason}"]);
}
