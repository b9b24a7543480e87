//! A member's workers, each of which executes the task for one copy.

use std::time::Duration;

use client::{Error, Next};
use tokio::time::Instant;

use super::copy::MemberCopy;
use super::decision::DesiredCopy;
use super::hub::Hub;
use super::syncer::{Applied, Record, Syncer, Task};
use crate::kinds::{CLAIM, DEPLOYMENT, Id, STATEFUL_SET};
use crate::member::Fleet;
use crate::policy;
use crate::resources::State;
use crate::store::Item;
use crate::template::Template;

/// The retry delay after a name conflict. Objects that the hub does not own are not watched.
const CONFLICT_RETRY_DELAY: Duration = Duration::from_secs(10);
/// The minimum interval between applies of the same content, so that a fight with a controller in the member stays
/// cheap.
const MIN_REAPPLY_INTERVAL: Duration = Duration::from_secs(1);
/// The retry delay of a skipped update, which the member's admission may accept later.
const SKIPPED_RETRY_DELAY: Duration = Duration::from_secs(60);
const REMOVAL_RETRY_DELAY: Duration = Duration::from_secs(2);

pub(super) async fn sync(hub: &Hub, fleet: &Fleet, syncer: &Syncer, id: &Id) -> Result<Next, Error> {
    let (record, copy) = (syncer.record(id), syncer.copies.get(id));
    let Some(task) = &record.task else { return Ok(Next::Wait) };
    let next = match (task, copy.as_deref()) {
        (Task::Apply { desired, .. }, copy) if record.is_applied(desired, copy) => Next::Wait,
        (Task::Apply { desired, template_uid, .. }, copy) => {
            let last = record.applied.as_ref().filter(|applied| applied.desired == desired.hash());
            if last.is_some_and(|applied| applied.at.elapsed() < MIN_REAPPLY_INTERVAL) {
                return Ok(Next::After(MIN_REAPPLY_INTERVAL));
            }
            send(hub, syncer, id, (desired, template_uid), copy).await?
        }
        (Task::Remove { inputs_hash }, Some(copy)) => {
            let is_in_use = inputs_hash.is_some()
                && (id.kind().is_dependency()
                    && (has_unread_referrers(hub, fleet, syncer, id) || syncer.may_use(id))
                    || serves_surplus(hub, fleet, syncer, id));
            if is_in_use || !hub.confirms_removal(id, &syncer.name, *inputs_hash).await? {
                return Ok(Next::After(REMOVAL_RETRY_DELAY));
            }
            // The reads took time, in which the copy may have become wanted again.
            if syncer.record(id).task == record.task {
                syncer.session.delete(&id.target(), &copy.uid).await?;
            }
            // The task stays until the watch shows the deletion, so that it is not given again.
            return Ok(Next::After(REMOVAL_RETRY_DELAY));
        }
        (Task::Remove { .. }, None) => Next::Wait,
    };
    let is_done = next == Next::Wait;
    syncer.update_record(id, |now| drop(now.task.take_if(|now| is_done && now == task)));
    Ok(next)
}

/// Whether workloads that may need a dependency are still to be listed, on the hub or in the member. After a restart,
/// on-demand kinds come later than their dependencies.
fn has_unread_referrers(hub: &Hub, fleet: &Fleet, syncer: &Syncer, dependency: &Id) -> bool {
    let Some(member) = fleet.member(&syncer.name) else { return true };
    let namespace = &dependency.namespace;
    let policies = hub.policies.in_namespace(namespace);
    let is_unread = |id: &Id, template: &Template| {
        template.content.dependencies.contains(dependency)
            && !syncer.copies.is_synced(id.kind(), namespace)
            && policy::winner(&policies, id, &template.labels).is_some_and(|policy| policy.targets(&member))
    };
    // Collected first: other code takes the locks of the two stores in the opposite order.
    let mut referrers = Vec::new();
    let is_listed = hub.has_listed_referrers(namespace);
    hub.templates.find(namespace, |id, _| {
        referrers.extend((id.kind().is_on_demand() && id.kind().has_dependencies()).then(|| id.clone()));
        None::<()>
    });
    !is_listed || referrers.iter().any(|id| hub.template(id).is_some_and(|template| is_unread(id, &template)))
}

/// A member that is no longer selected keeps its Services, NetworkPolicies and the like as long as it keeps replicas.
fn serves_surplus(hub: &Hub, fleet: &Fleet, syncer: &Syncer, id: &Id) -> bool {
    let Some(member) = fleet.member(&syncer.name) else { return true };
    let is_leaving =
        |id: &Id, _: &MemberCopy| (id.kind().is_divisible() && hub.excludes(id, &member)).then_some(());
    let is_unsure =
        |kind| !syncer.copies.is_synced(kind, &id.namespace) || !hub.templates.is_synced(kind, &id.namespace);
    id.kind().pod_spec.is_none()
        && hub.excludes(id, &member)
        && ([DEPLOYMENT, STATEFUL_SET].into_iter().any(is_unsure)
            || syncer.copies.find(&id.namespace, is_leaving).is_some())
}

async fn send(
    hub: &Hub,
    syncer: &Syncer,
    id: &Id,
    (desired, template_uid): (&DesiredCopy, &str),
    copy: Option<&MemberCopy>,
) -> Result<Next, Error> {
    // A template that was deleted and created again may differ in what cannot change, and a Job or Pod is to run again.
    let predecessor = copy.filter(|copy| copy.template_uid != template_uid && id.kind() != CLAIM);
    if let Some(copy) = predecessor.filter(|_| id.kind().runs_once()) {
        return replace(hub, syncer, id, template_uid, copy).await;
    }
    let (target, object) = (id.target(), || desired.render(id, template_uid));
    let result = syncer.session.apply(&target, object(), copy.map(|copy| copy.uid.as_str())).await;
    // What is invalid in itself is no reason to delete a copy that runs.
    if let Some(copy) = predecessor
        && result.as_ref().is_err_and(|error| error.code() == Some(422))
        && syncer.session.would_create(&target, object()).await
    {
        return replace(hub, syncer, id, template_uid, copy).await;
    }
    let unreadable = || Error::Protocol("the applied object lacks the hub's annotation".to_owned());
    let fail = |state, why: String| {
        syncer.update_record(id, |record| record.failure = Some((desired.hash(), (state, Some(why)))))
    };
    let stays_idle = copy.is_some_and(|copy| copy.is_idle)
        && desired.replicas.or(desired.content.replicas).unwrap_or(0) == 0;
    match result.and_then(|json| Ok((MemberCopy::read(id, &json).ok_or_else(unreadable)?, json))) {
        Ok((written, json)) => {
            let MemberCopy { revision, fingerprint, .. } = written;
            let applied = Some(Applied {
                desired: desired.hash(),
                content: desired.content.clone(),
                at: Instant::now(),
                revision,
                fingerprint,
            });
            syncer.copies.observe(id, revision, json, written);
            syncer.update_record(id, |record| {
                *record = Record { task: record.task.take(), applied, failure: None }
            });
            Ok(Next::Wait)
        }
        Err(error) if copy.is_none() && (error.is_conflict() || error.is_already_exists()) => {
            fail(
                State::Conflict,
                format!("the member has a {} of this name that the hub did not create", id.kind().name),
            );
            Ok(Next::After(CONFLICT_RETRY_DELAY))
        }
        // Creating the copy anew could lose a volume that binds meanwhile, or run a Job again.
        Err(error) if stays_idle && is_about_content(&error) => {
            fail(State::Applied, format!("the idle copy rejects the update, and stays as it is: {error}"));
            Ok(Next::After(SKIPPED_RETRY_DELAY))
        }
        Err(error) => {
            if !error.is_conflict() {
                fail(
                    if error.is_outcome_unknown() { State::Pending } else { State::Failed },
                    error.to_string(),
                );
            }
            Err(error)
        }
    }
}

/// Whether validation or admission has rejected a write. Only its message tells a missing permission from those.
fn is_about_content(error: &Error) -> bool {
    matches!(error.code(), Some(400 | 403 | 422)) && !error.to_string().contains("cannot patch resource")
}

async fn replace(
    hub: &Hub,
    syncer: &Syncer,
    id: &Id,
    template_uid: &str,
    copy: &MemberCopy,
) -> Result<Next, Error> {
    if hub.live_template(id).await?.is_some_and(|template| template.uid == template_uid) {
        syncer.session.delete(&id.target(), &copy.uid).await?;
    }
    Ok(Next::After(REMOVAL_RETRY_DELAY))
}
