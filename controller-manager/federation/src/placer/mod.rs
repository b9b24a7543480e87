//! Places templates in members. Every event, of the hub or of a member, enqueues a template's ID. [`Placer::plan`]
//! decides and assigns tasks to each member's `syncer`, whose workers execute them; `report` writes the results.

mod aggregate;
mod catalog;
mod copy;
mod decision;
mod hub;
mod index;
mod limits;
mod locator;
mod report;
mod status;
mod sync;
mod syncer;
#[cfg(test)]
mod tests;
mod warnings;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use client::{Client, EventType, Informer, Next, Object, Recorder, WorkQueue, reference};
use k8s_openapi::api::core::v1::Namespace;
use parking_lot::{Mutex, RwLock};
use process::Drain;
use tokio::sync::{Notify, watch};

use self::catalog::Catalog;
use self::decision::{Decision, Inputs, MemberState, Progress, Slot, decide};
use self::hub::{Hub, inputs_hash};
use self::index::{DecisionIndex, progress};
pub use self::locator::{Locations, Locator};
use self::syncer::{Collection, Notifier, Syncer, Task};
use self::warnings::Warnings;
use crate::events;
use crate::kinds::{CLAIM, Id};
use crate::member::{Access, Fleet, Health, Member};
use crate::names::{HUB_LABEL, TEMPLATES_LABEL};
use crate::policy::{self, Policy};
use crate::resources::{Placement, State};
use crate::store::{Store, StoreEvent};
use crate::template::Template;

/// The maximum concurrent writes to one member, and to the hub.
const WORKERS: usize = 4;
/// Changes that concern all templates are collected for this long.
const RESYNC_DELAY: Duration = Duration::from_millis(100);
/// How often all templates are resynced without an event.
const RESYNC_PERIOD: Duration = Duration::from_secs(60);

/// How often a template is requeued during a toleration or stabilization period.
const RECHECK_DELAY: Duration = Duration::from_secs(2);
/// Changes within this time share one write of the status.
const REPORT_DELAY: Duration = Duration::from_millis(500);
/// The status delay while members are pending, so that their responses are not reported one by one.
const PENDING_REPORT_DELAY: Duration = Duration::from_secs(3);

struct Placer {
    hub: Hub,
    fleet: Arc<Fleet>,
    /// The syncers by member name.
    syncers: RwLock<Arc<BTreeMap<String, Arc<Syncer>>>>,
    index: Mutex<DecisionIndex>,
    plans: WorkQueue<Id>,
    reports: WorkQueue<Id>,
    /// Namespaces whose policies need their status.
    policy_statuses: WorkQueue<String>,
    recorder: Recorder,
    warnings: Warnings,
    notify: Notifier,
}

/// Runs until it is dropped.
pub(crate) async fn start(
    client: Client,
    shared: Client,
    fleet: Arc<Fleet>,
    recorder: Recorder,
    locator: Locator,
    drain: &Drain,
) {
    let (plans, policy_statuses, resync) = (Id::queue(), WorkQueue::new(), Arc::new(Notify::new()));
    let (due, wake) = (plans.clone(), resync.clone());
    let notify: Notifier = Arc::new(move |event| match event {
        StoreEvent::Changed(id) => due.add(id),
        StoreEvent::Reset => wake.notify_one(),
    });
    let changed_policies = WorkQueue::new();
    let hub = watch_hub(client, &shared, &notify, changed_policies.clone(), drain);
    tokio::join!(hub.namespaces.synced(), hub.policies.synced(), hub.placements.synced());
    let (syncers, index, reports) = (RwLock::default(), Mutex::default(), Id::queue());
    let placer = Arc::new(Placer {
        hub,
        fleet,
        syncers,
        index,
        plans,
        reports,
        policy_statuses,
        recorder,
        warnings: Warnings::default(),
        notify,
    });
    locator.0.get_or_init(|| Arc::downgrade(&placer));
    placer.run(drain);

    let resyncing = placer.clone();
    changed_policies.run("federation-policy-changes", 1, drain, move |namespace: String| {
        resyncing.resync_namespace(&namespace);
        std::future::ready(Ok(Next::Wait))
    });

    let mut members = placer.fleet.subscribe();
    loop {
        placer.start_syncers();
        placer.resync();
        tokio::select! {
            biased;
            _ = members.changed() => {}
            () = resync.notified() => {}
            () = tokio::time::sleep(RESYNC_PERIOD) => {}
        }
        tokio::time::sleep(RESYNC_DELAY).await;
    }
}

/// Starts the caches of the hub. `changed_policies` gets the namespace of each policy whose spec changes.
fn watch_hub(
    client: Client,
    shared: &Client,
    notify: &Notifier,
    changed_policies: WorkQueue<String>,
    drain: &Drain,
) -> Hub {
    let (names, seen) = watch::channel(BTreeSet::new());
    let of_namespaces = notify.clone();
    let of_placements = notify.clone();
    let namespaces = Informer::<Namespace>::new(shared).labels(&format!("{TEMPLATES_LABEL}=true")).on_change(
        move |change| {
            let name = change.object().name();
            names.send_if_modified(|names| {
                if change.new.is_some() { names.insert(name.to_owned()) } else { names.remove(name) }
            });
            of_namespaces(StoreEvent::Reset);
        },
    );
    let policies = Informer::<Policy>::new(shared).on_change(move |change| {
        let [old, new] =
            [&change.old, &change.new].map(|side| side.as_ref().map(|it| it.object.metadata.generation));
        if old != new {
            changed_policies.add_after(change.object().object.namespace().to_owned(), RESYNC_DELAY);
        }
    });
    let catalog = Arc::new(Catalog::default());
    let kinds = catalog.clone();
    let placements = Informer::<Placement>::new(shared).without_managed_fields().on_change(move |change| {
        Hub::subject(&kinds, change.object())
            .into_iter()
            .for_each(|id| of_placements(StoreEvent::Changed(id)));
    });
    let hub = Hub {
        client,
        shared: shared.clone(),
        catalog,
        namespaces: namespaces.start(drain),
        policies: policies.start(drain),
        placements: placements.start(drain),
        templates: Arc::new(Store::new()),
    };
    hub.watch_templates(seen, notify.clone(), drain);
    hub
}

impl Placer {
    /// Reports a queue's panics and overruns as events on the template.
    fn supervise(&self, queue: &WorkQueue<Id>) {
        let (recorder, templates) = (self.recorder.clone(), self.hub.templates.clone());
        queue.supervise(move |id, failure| {
            events::report(&recorder, id, templates.get(id).map(|template| template.uid.clone()), failure);
        });
    }

    fn run(self: &Arc<Self>, drain: &Drain) {
        self.supervise(&self.plans);
        self.supervise(&self.reports);
        let (recorder, policies) = (self.recorder.clone(), self.hub.policies.clone());
        self.policy_statuses.supervise(move |namespace, failure| {
            for policy in policies.in_namespace(namespace) {
                events::warn(&recorder, reference(&policy.object), failure);
            }
        });
        let (planner, reporter, policy_reporter) = (self.clone(), self.clone(), self.clone());
        self.plans.run("federation-controller", 1, drain, move |id| {
            let next = planner.plan(&id);
            // A plan never waits, so a long queue would otherwise keep the thread.
            async move {
                tokio::task::coop::consume_budget().await;
                Ok(next)
            }
        });
        self.reports.run("federation-status", WORKERS, drain, move |id| {
            let placer = reporter.clone();
            async move {
                let decision = placer.index.lock().decisions.get(&id).cloned();
                let next = placer.warnings.record(&placer.recorder, &id, decision.as_deref());
                report::report(&placer.hub, &id, decision.as_deref()).await.map(|()| next)
            }
        });
        self.policy_statuses.run("federation-policies", 1, drain, move |namespace: String| {
            let placer = policy_reporter.clone();
            async move { report::report_policies(&placer.hub, &placer.recorder, &namespace).await }
        });
    }

    /// Starts a syncer, with its own workers, for each session that has none.
    fn start_syncers(self: &Arc<Self>) {
        let (before, mut syncers) = (self.syncers.read().clone(), BTreeMap::new());
        for member in self.fleet.members() {
            let Some(session) = &member.session else { continue };
            let known = before.get(&member.name).filter(|syncer| Arc::ptr_eq(&syncer.session, session));
            let syncer = known.cloned().unwrap_or_else(|| {
                let syncer = Syncer::start(&member.name, session.clone(), self.notify.clone());
                let (placer, served) = (self.clone(), syncer.clone());
                self.supervise(&syncer.queue);
                syncer.queue.run("federation-members", WORKERS, &session.drain, move |id| {
                    let (placer, syncer) = (placer.clone(), served.clone());
                    async move {
                        syncer.session.until_end(sync::sync(&placer.hub, &placer.fleet, &syncer, &id)).await
                    }
                });
                syncer
            });
            syncer.watch_namespaces(self.prune_collections(&member, &syncer));
            let collections = member.collections.read().clone();
            let on_demand: BTreeSet<_> =
                collections.iter().filter_map(|entry| entry.split('/').next()).collect();
            member.namespaces.write().retain(|name| {
                self.hub.namespace(name).is_some()
                    || on_demand.contains(name.as_str())
                    || syncer.may_have(name)
            });
            syncers.insert(member.name.clone(), syncer);
        }
        *self.syncers.write() = Arc::new(syncers);
    }

    /// Forgets the member's on-demand collections that have nothing left to place or remove, and returns the others.
    fn prune_collections(&self, member: &Member, syncer: &Syncer) -> BTreeSet<Collection> {
        let mut wanted = BTreeSet::new();
        member.collections.write().retain(|entry| {
            let Some((namespace, kind)) = entry.split_once('/') else { return false };
            let is_deleted = self.hub.namespace(namespace).is_none();
            if is_deleted && syncer.session.access(namespace) == Access::Missing {
                return false;
            }
            let Some(kind) = self.hub.catalog.get(kind) else { return true };
            // A denied collection may have copies from an earlier grant, which the next grant lets the hub remove.
            let is_done = is_deleted
                && (syncer.denial(kind, namespace).is_some() || syncer.copies.lacks(kind, namespace));
            !is_done && wanted.insert((namespace.to_owned(), kind))
        });
        wanted
    }

    /// Enqueues all templates and policies.
    fn resync(&self) {
        let mut ids: BTreeSet<_> = self.index.lock().decisions.keys().cloned().collect();
        ids.extend(self.hub.templates.ids());
        ids.extend(
            self.hub
                .placements
                .list()
                .iter()
                .filter_map(|placement| Hub::subject(&self.hub.catalog, placement)),
        );
        self.syncers.read().values().for_each(|syncer| ids.extend(syncer.copies.ids()));
        ids.into_iter().for_each(|id| self.plans.add(id));
        for policy in self.hub.policies.list() {
            self.policy_statuses.add_after(policy.object.namespace().to_owned(), RESYNC_DELAY);
        }
    }

    /// Enqueues the templates and policies of one namespace, beyond which a policy has no effect.
    fn resync_namespace(&self, namespace: &str) {
        self.hub.templates.find(namespace, |id, _| {
            self.plans.add(id.clone());
            None::<()>
        });
        self.policy_statuses.add_after(namespace.to_owned(), RESYNC_DELAY);
    }

    /// Decides about one template from the caches and assigns the members their tasks. Never waits for a member.
    fn plan(&self, id: &Id) -> Next {
        if self.hub.catalog.is_retired(id.kind()) {
            self.index.lock().put(id, None);
            self.syncers.read().values().for_each(|syncer| syncer.forget(id));
            return self.warnings.record(&self.recorder, id, None);
        }
        if !self.hub.is_synced(id) {
            return Next::Wait;
        }
        let (mut index, syncers) = (self.index.lock(), self.syncers.read().clone());
        let syncer = |member: &Member| syncers.get(&member.name).filter(|syncer| is_usable(syncer, member));
        let member_state = |member: Arc<Member>| MemberState {
            // Read before the copy: a list that finishes in between must not make the copy seem absent.
            is_synced: syncer(&member)
                .is_some_and(|syncer| syncer.copies.is_synced(id.kind(), &id.namespace)),
            copy: syncer(&member).and_then(|syncer| syncer.copies.get(id)),
            has_namespace: match syncer(&member).map(|syncer| syncer.session.access(&id.namespace)) {
                Some(Access::Open) => true,
                Some(Access::Missing | Access::Foreign) => false,
                _ => member.collections.read().contains(&collection(id)),
            },
            inherited: index.inherited(id, &member.name),
            member,
        };
        let members: Vec<_> = self.fleet.members().into_iter().map(member_state).collect();
        let (policies, before) =
            (self.hub.policies.in_namespace(&id.namespace), index.decisions.get(id).cloned());
        let mut decision = self.hub.template(id).map(|template| {
            let recorded = match before.as_ref().filter(|before| before.template.uid == template.uid) {
                Some(before) => before.shares(),
                None => self.recorded(id, &template.uid),
            };
            let policy = policy::winner(&policies, id, &template.labels).cloned();
            decide(&Inputs { id, template, policy, members: &members, recorded, before: before.as_deref() })
        });
        let template = decision.as_ref().map(|decision| decision.template.clone());
        for member_state in &members {
            let MemberState { member, copy, .. } = member_state;
            let slot = decision.as_mut().and_then(|decision| decision.slots.get_mut(&member.name));
            let (is_unwanted, syncer) = (slot.is_none(), syncer(member));
            let is_remembered = copy.is_some() && self.remembers(member, &id.namespace);
            let task = match (slot, &template) {
                (Some(slot), Some(template)) => {
                    self.advance(&index, id, template, member_state, syncer, slot)
                }
                _ => {
                    let policies = policies.iter().map(|policy| &policy.object);
                    let is_open =
                        syncer.is_some_and(|syncer| syncer.session.access(&id.namespace) == Access::Open);
                    let is_removable =
                        copy.as_ref().is_some_and(|copy| !copy.is_terminating) && id.kind() != CLAIM;
                    let inputs_hash =
                        || template.as_ref().map(|template| inputs_hash(template, policies, &member.labels));
                    (is_removable && is_open && is_remembered)
                        .then(|| Task::Remove { inputs_hash: inputs_hash() })
                }
            };
            match syncers.get(&member.name) {
                Some(syncer) if is_unwanted && copy.is_none() => syncer.forget(id),
                Some(syncer) => syncer.assign(id, task),
                None => {}
            }
        }
        before.iter().for_each(|before| self.report_retained(id, before, decision.as_ref()));
        self.schedule_reports(id, before.as_deref(), decision.as_ref());
        let is_provisional = decision.as_ref().is_some_and(|decision| decision.is_provisional);
        index.put(id, decision.map(Arc::new)).into_iter().for_each(|other| self.plans.add(other));
        if is_provisional { Next::After(RECHECK_DELAY) } else { Next::Wait }
    }

    /// Records an event for each member that keeps what is no longer placed there: a claim, or a copy of a denied kind.
    fn report_retained(&self, id: &Id, before: &Decision, now: Option<&Decision>) {
        let syncers = self.syncers.read().clone();
        for (name, slot) in
            before.slots.iter().filter(|(name, _)| now.is_none_or(|now| !now.slots.contains_key(*name)))
        {
            let (reason, message) = match syncers.get(name).and_then(|it| it.denial(id.kind(), &id.namespace))
            {
                Some(why) => ("CopyRetained", format!("if {name} has a copy, it stays: {why}")),
                None if id.kind() == CLAIM && slot.copy.is_some() => (
                    "ClaimRetained",
                    format!("the claim and its data stay in {name} until it is deleted there"),
                ),
                None => continue,
            };
            let template = events::reference(id, Some(before.template.uid.clone()));
            self.recorder.event(template, EventType::Warning, reason, message);
        }
    }

    /// The shares that an earlier process left in the Placement.
    fn recorded(&self, id: &Id, template_uid: &str) -> BTreeMap<String, u32> {
        let placement = self.hub.placements.get(&id.placement()).filter(|placement| {
            placement.status.divided && placement.controller().is_some_and(|owner| owner.uid == template_uid)
        });
        let clusters = placement.iter().flat_map(|placement| &placement.status.clusters);
        clusters.filter_map(|cluster| Some((cluster.name.clone(), cluster.replicas?))).collect()
    }

    /// Whether the hub has, or had, the namespace of a copy. One restored from a backup may never have heard of it.
    fn remembers(&self, member: &Member, namespace: &str) -> bool {
        let mut known = member.namespaces.write();
        known.contains(namespace)
            || self.hub.namespace(namespace).is_some() && known.insert(namespace.to_owned())
    }

    /// Updates a slot's progress, and returns the task for its member.
    fn advance(
        &self,
        index: &DecisionIndex,
        id: &Id,
        template: &Template,
        MemberState { member, is_synced, .. }: &MemberState,
        syncer: Option<&Arc<Syncer>>,
        slot: &mut Slot,
    ) -> Option<Task> {
        let is_lost = matches!(member.health, Health::Lost { .. });
        slot.is_known = is_lost || *is_synced;
        if id.kind().is_on_demand() && member.collections.write().insert(collection(id)) {
            (self.notify)(StoreEvent::Reset);
        }
        let due = match (&slot.desired, syncer) {
            _ if is_lost => Err((State::Lost, None)),
            (Err(hold), syncer) => {
                syncer.inspect(|syncer| syncer.hold(id, hold));
                Err(hold.clone())
            }
            (_, None) => Err(pending("the member is being probed")),
            (Ok(desired), Some(syncer)) => {
                self.check_access(id, syncer, *is_synced).map(|()| (desired, syncer))
            }
        };
        let (desired, syncer) = match due {
            Ok(due) => due,
            Err(progress) => {
                slot.is_known |= syncer.is_some() && id.kind().is_on_demand() && progress.0 != State::Pending;
                slot.progress = progress;
                return None;
            }
        };
        let (record, copy) = (syncer.record(id), slot.copy.as_deref());
        let mut dependencies = desired
            .content
            .dependencies
            .iter()
            .filter(|dependency| self.hub.templates.get(dependency).is_some());
        let settled = if copy.is_some_and(|copy| copy.is_terminating) {
            Some(pending("an earlier copy is being deleted"))
        } else if id.kind().runs_once() && template.has_ended() {
            Some((
                State::Applied,
                copy.is_none().then(|| format!("the {} has ended, and is not run again", id.kind())),
            ))
        } else if record.is_applied(desired, copy) {
            let state = if slot.is_surplus { State::Surplus } else { State::Applied };
            let uncounted = copy
                .filter(|copy| template.is_mandatory && copy.is_uncounted)
                .map(|_| pending("the member has not counted its usage"));
            Some(uncounted.or(slot.notice.clone()).unwrap_or((state, None)))
        } else {
            let limit = copy.is_none().then(|| limits::blocker(&self.hub, index, id, &member.name));
            limit.flatten().or_else(|| dependencies.find_map(|dependency| syncer.blocker(dependency)))
        };
        let task = Task::Apply {
            desired: desired.clone(),
            template_uid: template.uid.clone(),
            is_copy_idle: copy.map(|copy| copy.is_idle),
        };
        let (failure, task) =
            (record.failure.filter(|(of, _)| *of == desired.hash()), settled.is_none().then_some(task));
        // Only a skipped update fails, and yet counts as applied.
        slot.is_update_skipped = settled.is_none() && matches!(failure, Some((_, (State::Applied, _))));
        slot.progress = settled.or(failure.map(|(_, progress)| progress)).unwrap_or_default();
        task
    }

    /// Checks that the copy can be read and written. Requests its namespace if that is missing.
    fn check_access(&self, id: &Id, syncer: &Syncer, is_synced: bool) -> Result<(), Progress> {
        let name = &id.namespace;
        match syncer.session.access(name) {
            Access::Open if is_synced => Ok(()),
            Access::Open => Err(match syncer.denial(id.kind(), name) {
                Some(why) => (State::Failed, Some(why)),
                None => pending(&format!("the member has not listed its {}", id.kind().resource)),
            }),
            Access::Foreign => {
                let label = format!("{HUB_LABEL}={}", self.fleet.hub_id);
                Err((
                    State::Conflict,
                    Some(format!("the member has a namespace {name} without the label {label}")),
                ))
            }
            Access::Failed(why) => Err((State::Failed, Some(format!("namespace {name}: {why}")))),
            Access::Missing => {
                self.hub.namespace(name).inspect(|like| syncer.session.request(like));
                Err(pending("waits for its namespace"))
            }
            Access::Pending => Err(pending("waits for its namespace")),
        }
    }

    fn schedule_reports(&self, id: &Id, before: Option<&Decision>, now: Option<&Decision>) {
        let delay = match now {
            Some(now) if now.is_sticky && before.is_none_or(|before| before.shares() != now.shares()) => {
                Duration::ZERO
            }
            _ if progress(now).any(|(_, (state, _))| *state == State::Pending) => PENDING_REPORT_DELAY,
            _ => REPORT_DELAY,
        };
        self.reports.add_after(id.clone(), delay);
        if before.map(|before| before.template.content.hash) != now.map(|now| now.template.content.hash) {
            self.policy_statuses.add_after(id.namespace.clone(), REPORT_DELAY);
        }
    }
}

/// The entry of [`Member::collections`] that covers a template.
fn collection(id: &Id) -> String {
    format!("{}/{}", id.namespace, id.kind())
}

fn pending(why: &str) -> Progress {
    (State::Pending, Some(why.to_owned()))
}

/// Whether the member is ready, and the syncer belongs to its current session.
fn is_usable(syncer: &Syncer, member: &Member) -> bool {
    member.health.is_ready()
        && member.session.as_ref().is_some_and(|session| Arc::ptr_eq(session, &syncer.session))
}
