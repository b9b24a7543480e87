//! Plans a CronJob: which scheduled time is due, and which Jobs to create and delete.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use api::schedule::{Schedule, zone};
use client::{EventType, Object, reference};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::{CronJob, CronJobStatus, Job};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::unknown_fields;

/// Added to each wait, so that the clock is surely past the scheduled time.
const MARGIN: Duration = Duration::from_millis(100);
/// More missed start times than this cause a Warning event.
const MAX_MISSED_STARTS: i64 = 100;
/// A last run that is dated further ahead causes a Warning event.
const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(5);

/// An event about the CronJob.
pub(super) type Event = (EventType, &'static str, String);

#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) status: CronJobStatus,
    pub(super) events: Vec<Event>,
    /// Jobs to delete: history, and those that a new run replaces.
    pub(super) delete: Vec<Arc<Job>>,
    /// The Job to create, and the time it is for.
    pub(super) create: Option<(Job, Timestamp)>,
    pub(super) wait: Option<Duration>,
}

/// The type of the Job's terminal condition: `Complete` or `Failed`.
fn finished_condition(job: &Job) -> Option<&str> {
    crate::controllers::job::terminal_condition(job).map(|condition| condition.type_.as_str())
}

/// Plans one sync. `jobs` are those that the CronJob controls.
pub(super) fn plan(cron: &CronJob, jobs: &[Arc<Job>], now: Timestamp) -> Plan {
    let mut plan = Plan { status: cron.status.clone().unwrap_or_default(), ..Plan::default() };
    let spec = &cron.spec;
    update_active_jobs(cron, jobs, &mut plan);
    for (condition, limit) in
        [("Complete", spec.successful_jobs_history_limit), ("Failed", spec.failed_jobs_history_limit)]
    {
        let mut ended = jobs.to_vec();
        ended.retain(|job| finished_condition(job) == Some(condition) && !job.is_terminating());
        ended.sort_by_key(|job| {
            (job.status.as_ref().and_then(|status| status.start_time.clone()), job.name().to_owned())
        });
        let limit = limit.map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(0));
        let surplus = ended.len().saturating_sub(limit);
        plan.delete.extend(ended.into_iter().take(surplus));
    }
    if cron.is_terminating() || spec.suspend == Some(true) {
        return plan;
    }
    let name = spec.time_zone.as_deref().unwrap_or_default();
    let zone = match zone(name) {
        Ok(zone) => zone,
        Err(error) => {
            let message = format!("invalid timeZone: {name:?}: {error}");
            plan.events.push((EventType::Warning, "UnknownTimeZone", message));
            return plan;
        }
    };
    match Schedule::parse(&spec.schedule, zone) {
        Ok(schedule) => plan_run(cron, &schedule, jobs, now, &mut plan),
        Err(error) => {
            let message = format!("unparseable schedule: {:?} : {error}", spec.schedule);
            plan.events.push((EventType::Warning, "UnparseableSchedule", message));
        }
    }
    plan
}

/// Brings the list of active jobs up to date.
fn update_active_jobs(cron: &CronJob, jobs: &[Arc<Job>], plan: &mut Plan) {
    let mut active = plan.status.active.take().unwrap_or_default();
    let known: HashSet<_> = active.iter().filter_map(|known| known.uid.as_deref()).collect();
    for job in jobs {
        match (finished_condition(job), known.contains(job.uid())) {
            (None, true) => {}
            (None, false) => {
                let message =
                    format!("Saw a job that the controller did not create or forgot: {}", job.name());
                plan.events.push((EventType::Warning, "UnexpectedJob", message));
            }
            (Some(condition), was_active) => {
                if was_active {
                    let message = format!("Saw completed job: {}, condition: {condition}", job.name());
                    plan.events.push((EventType::Normal, "SawCompletedJob", message));
                }
                let completed = job.status.as_ref().and_then(|status| status.completion_time.clone());
                plan.status.last_successful_time = plan.status.last_successful_time.take().max(completed);
            }
        }
    }
    let has_ended: BTreeMap<_, _> =
        jobs.iter().map(|job| (job.uid(), finished_condition(job).is_some())).collect();
    active.retain(|known| {
        let has_ended = known.uid.as_deref().and_then(|uid| has_ended.get(uid));
        if has_ended.is_none() {
            let message = format!("Active job went missing: {}", known.name.as_deref().unwrap_or_default());
            plan.events.push((EventType::Normal, "MissingJob", message));
        }
        has_ended == Some(&false)
    });
    plan.status.active = (!active.is_empty()).then_some(active);
    debug_assert!(jobs.iter().all(|job| job.controller().is_none_or(|owner| owner.uid == cron.uid())));
}

/// The latest scheduled time that has passed without a run, and how many were missed. Upstream:
/// `mostRecentScheduleTime`.
fn due_time(cron: &CronJob, schedule: &Schedule, now: Timestamp) -> Option<(Timestamp, i64)> {
    let spec = &cron.spec;
    let created = cron.metadata.creation_timestamp.as_ref().map_or(now, |time| time.0);
    let last = cron.status.as_ref().and_then(|status| status.last_schedule_time.as_ref());
    let last = last.map_or(created, |time| time.0);
    let limit = spec
        .starting_deadline_seconds
        .and_then(|seconds| now.checked_sub(SignedDuration::from_secs(seconds)).ok());
    let start = limit.map_or(last, |limit| limit.max(last));
    let first = schedule.after(start).filter(|first| *first <= now)?;
    let Some(second) = schedule.after(first).filter(|second| *second <= now) else { return Some((first, 1)) };
    let interval = second.duration_since(first).as_secs().max(1);
    let missed = now.duration_since(first).as_secs() / interval + 1;
    // There may be millions: look at the last few, which keeps `@every` in step, and bisect if the times are irregular.
    let passed = |time: &Timestamp| schedule.after(*time).filter(|next| *next <= now);
    let start =
        now.checked_sub(SignedDuration::from_secs(interval * 2)).map_or(first, |start| start.max(first));
    let recent: Vec<_> = std::iter::successors(passed(&start), passed).take(4).collect();
    if let [.., latest] = recent[..]
        && recent.len() < 4
    {
        return Some((latest, missed));
    }
    let (mut latest, mut idle_from) = (second, now);
    while idle_from.duration_since(latest) > SignedDuration::from_secs(1) {
        let middle = latest + idle_from.duration_since(latest) / 2;
        match passed(&middle) {
            Some(time) => latest = time,
            None => idle_from = middle,
        }
    }
    Some((passed(&latest).unwrap_or(latest), missed))
}

fn plan_run(cron: &CronJob, schedule: &Schedule, jobs: &[Arc<Job>], now: Timestamp, plan: &mut Plan) {
    let spec = &cron.spec;
    let next =
        schedule.after(now).map(|next| Duration::try_from(next.duration_since(now)).unwrap_or_default());
    plan.wait = next.map(|wait| wait + MARGIN);
    let Some((time, missed)) = due_time(cron, schedule, now) else {
        if next.is_none() {
            // Upstream's text, which comes from subtracting two times that do not exist.
            let cause = "time difference between two schedules is less than 1 second";
            let message = format!("invalid schedule: {} : {cause}", spec.schedule);
            plan.events.push((EventType::Warning, "InvalidSchedule", message));
        }

        // As upstream, nothing runs meanwhile: if it is this host's clock that is behind, that would repeat runs.
        let last = plan.status.last_schedule_time.as_ref().or(cron.metadata.creation_timestamp.as_ref());
        if let Some(last) = last.map(|time| time.0).filter(|last| now.duration_until(*last) > MAX_CLOCK_SKEW)
        {
            let message = format!(
                "no Job starts before {last}, since a clock is or was wrong. If all clocks are right, create the CronJob again"
            );
            plan.events.push((EventType::Warning, "ScheduledInTheFuture", message));
        }
        return;
    };
    if missed > MAX_MISSED_STARTS {
        let message =
            "too many missed start times. Set or decrease .spec.startingDeadlineSeconds or check clock skew";
        plan.events.push((EventType::Warning, "TooManyMissedTimes", message.to_owned()));
    }
    let name = format!("{}-{}", cron.name(), time.as_second() / 60);
    let active = plan.status.active.clone().unwrap_or_default();
    if active.iter().any(|job| job.name.as_deref() == Some(&name)) {
        return;
    }
    match spec.concurrency_policy.as_deref() {
        Some("Forbid") if !active.is_empty() => {
            let message =
                "Not starting job because prior execution is running and concurrency policy is Forbid";
            plan.events.push((EventType::Normal, "JobAlreadyActive", message.to_owned()));
            return;
        }
        Some("Replace") => {
            let uids: HashSet<_> = active.iter().filter_map(|known| known.uid.as_deref()).collect();
            plan.delete.extend(jobs.iter().filter(|job| uids.contains(job.uid())).cloned());
            plan.status.active = None;
        }
        _ => {}
    }
    plan.create = Some((job(cron, name, time), time));
}

fn job(cron: &CronJob, name: String, time: Timestamp) -> Job {
    let spec = &cron.spec;
    let template = spec.job_template.clone();
    let meta = template.metadata.unwrap_or_default();
    let zone = zone(spec.time_zone.as_deref().unwrap_or_default()).ok();
    let zoned = zone.map(|zone| time.to_zoned(zone)).filter(|time| time.offset().seconds() != 0);
    let written =
        zoned.map_or_else(|| time.to_string(), |time| time.strftime("%Y-%m-%dT%H:%M:%S%:z").to_string());
    let mut annotations: BTreeMap<_, _> = meta.annotations.unwrap_or_default();
    annotations.insert("batch.kubernetes.io/cronjob-scheduled-timestamp".to_owned(), written);
    let mut job = Job {
        metadata: ObjectMeta {
            name: Some(name),
            namespace: cron.metadata.namespace.clone(),
            labels: meta.labels,
            annotations: Some(annotations),
            owner_references: Some(vec![cron.controller_reference()]),
            ..Default::default()
        },
        spec: template.spec,
        status: None,
    };
    unknown_fields::inherit(&mut job, "/spec", cron, "/spec/jobTemplate/spec");
    job
}

/// The status once the planned job has been created.
pub(super) fn with_started_job(mut status: CronJobStatus, job: &Job, time: Timestamp) -> CronJobStatus {
    status.active.get_or_insert_default().push(reference(job));
    status.last_schedule_time = Some(time.into());
    status
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn cron(spec: serde_json::Value) -> CronJob {
        let mut whole = json!({"schedule": "*/10 * * * *", "jobTemplate": {}});
        whole.as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
        let active = json!([{"kind": "Job", "name": "c-1", "uid": "j1"}]);
        let status = json!({"active": active, "lastScheduleTime": "2026-01-01T00:00:00Z"});
        serde_json::from_value(
            json!({"metadata": {"name": "c", "uid": "c"}, "spec": whole, "status": status}),
        )
        .unwrap()
    }

    #[test]
    fn only_a_schedule_that_never_occurs_is_invalid() {
        let warning = |schedule| {
            let plan =
                plan(&cron(json!({"schedule": schedule})), &[], "2026-01-02T00:00:00Z".parse().unwrap());
            plan.events.into_iter().find(|event| event.1 == "InvalidSchedule").map(|event| event.2)
        };
        assert_eq!(
            warning("59 23 31 2 *").unwrap(),
            "invalid schedule: 59 23 31 2 * : time difference between two schedules is less than 1 second"
        );
        assert_eq!(warning("59 23 29 2 *"), None);
    }

    #[test]
    fn a_last_run_in_the_future_repeats_no_run_and_is_reported() {
        for (now, is_reported) in [("2025-12-31T14:00:00Z", true), ("2025-12-31T23:59:00Z", false)] {
            let plan = plan(&cron(json!({})), &[], now.parse().unwrap());
            assert!(plan.create.is_none());
            assert_eq!(
                plan.events.iter().any(|event| event.1 == "ScheduledInTheFuture"),
                is_reported,
                "{now}"
            );
        }
    }

    #[test]
    fn the_concurrency_policy_decides_what_happens_to_a_job_that_still_runs() {
        let running = json!({"metadata": {"name": "c-1", "uid": "j1"}});
        let running = [Arc::new(serde_json::from_value::<Job>(running).unwrap())];
        let plan_for = |policy| {
            plan(
                &cron(json!({"concurrencyPolicy": policy})),
                &running,
                "2026-01-01T00:10:01Z".parse().unwrap(),
            )
        };
        assert!(plan_for("Allow").create.is_some() && plan_for("Allow").delete.is_empty());
        assert!(plan_for("Forbid").create.is_none());
        let replaced = plan_for("Replace");
        assert!(replaced.create.is_some() && replaced.delete.len() == 1 && replaced.status.active.is_none());
    }

    #[test]
    fn after_a_long_pause_only_the_last_time_counts() {
        let due_time = |spec| {
            let cron = cron(spec);
            plan(&cron, &[], "2026-03-01T12:34:56Z".parse().unwrap()).create.map(|(_, time)| time.to_string())
        };
        assert_eq!(due_time(json!({})).as_deref(), Some("2026-03-01T12:30:00Z"));
        assert_eq!(due_time(json!({"startingDeadlineSeconds": 60})), None);
        assert_eq!(due_time(json!({"suspend": true})), None);
        assert_eq!(due_time(json!({"schedule": "0 3 * * 1-5"})).as_deref(), Some("2026-02-27T03:00:00Z"));
    }

    #[test]
    fn a_job_is_named_for_its_minute_and_runs_once() {
        let (mut cron, now) = (cron(json!({})), "2026-01-01T00:10:01Z".parse().unwrap());
        let due_time = plan(&cron, &[], now);
        let (job, time) = due_time.create.unwrap();
        assert_eq!((job.name(), job.controller().unwrap().uid.as_str()), ("c-29453770", "c"));
        cron.status = Some(with_started_job(due_time.status, &job, time));
        assert_eq!(json!(cron.status)["lastScheduleTime"], "2026-01-01T00:10:00Z");
        assert!(plan(&cron, &[Arc::new(job)], now).create.is_none());
    }

    mod recorded {
        use super::*;
        use crate::tests::recording::Recording;

        #[test]
        #[ignore = "needs the recordings: set WINDLASS_RECORDINGS"]
        fn one_run_is_as_recorded() {
            let recording = Recording::read("cronjob");
            let (crons, jobs) = (recording.versions::<CronJob>(), recording.versions::<Job>());
            let due_time = plan(&crons[0].1, &[], "2026-11-21T01:25:00.1Z".parse().unwrap());
            let (made, time) = due_time.create.unwrap();
            let recorded = &jobs[0].1;
            assert_eq!(made.metadata.name, recorded.metadata.name);
            assert_eq!(made.metadata.annotations, recorded.metadata.annotations);
            assert_eq!(made.metadata.owner_references, recorded.metadata.owner_references);
            assert_eq!(Some(with_started_job(due_time.status, recorded, time)), crons[1].1.status);
            let done =
                plan(&crons[1].1, &[jobs.last().unwrap().1.clone()], "2026-11-21T01:25:04Z".parse().unwrap());
            assert_eq!(Some(done.status), crons[2].1.status);
            assert!(done.create.is_none() && done.wait > Some(Duration::from_secs(55)));
            let events = recording.component_events("cronjob-controller");
            assert_eq!(format!("{}: {}", done.events[0].1, done.events[0].2), events[1]);
        }
    }

    #[test]
    fn the_latest_of_irregular_times_is_found_after_any_pause() {
        for (schedule, last, expected) in [
            ("* * * 1 *", "0000-01-31T23:58:30Z", "2026-01-31T23:59:00Z"),
            ("* * * 1 *", "2026-01-01T00:00:00Z", "2026-01-31T23:59:00Z"),
            ("7 3 29 2 *", "1970-01-01T00:00:00Z", "2024-02-29T03:07:00Z"),
            ("* * * * *", "0000-01-01T00:00:00Z", "2026-07-01T00:00:00Z"),
        ] {
            let cron = serde_json::json!({"spec": {"schedule": schedule, "timeZone": "UTC"}, "status": {"lastScheduleTime": last}});
            let plan =
                plan(&crate::tests::fixtures::parse(&cron), &[], "2026-07-01T00:00:30Z".parse().unwrap());
            assert_eq!(plan.create.unwrap().1.to_string(), expected, "{schedule} {last}");
        }
    }
}
