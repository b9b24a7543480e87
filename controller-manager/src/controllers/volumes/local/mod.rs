//! The provisioner `windlass.dev/local`: has kubelets create and remove directories, and keeps a PersistentVolume
//! for each. It takes the place of an external provisioner, and has no counterpart in upstream.
//!
//! Reads claims, volumes, StorageClasses and nodes. A key's namespace is the node, its name the volume.

mod command;
mod plan;
#[cfg(test)]
mod tests;
pub(super) mod volume;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use api::volume::{SELECTED_NODE, selected_node};
use client::{Change, Error, EventType, Index, Key, Next, Object, Target, WorkQueue};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use parking_lot::Mutex;
use process::Backoff;
use serde_json::json;
use tokio::time::Instant;

use self::command::Command;
use self::plan::{Observed, Plan, Step};
use super::{claim_of, expand, volume_of};
use crate::caches::{self, Caches};
use crate::context::{Context, EVENT_REFRESH_PERIOD};
use crate::setup::Setup;
use crate::{live, nodes};

const NAME: &str = "local-volume-provisioner-controller";
/// The back-off between attempts for a volume on a node.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(300));

pub(in crate::controllers) fn register(setup: &mut Setup) {
    let queue = WorkQueue::new();
    setup.watch(&queue, move |change: &Change<PersistentVolumeClaim>, queue, caches| {
        for claim in [&change.old, &change.new].into_iter().flatten() {
            if volume::is_requested(claim) {
                queue.add(requested_key(claim));
            } else if let Some(key) = volume_of(claim).and_then(|key| key_of(&*caches.volumes.get(&key)?)) {
                queue.add(key);
            }
        }
    });
    setup.watch(&queue, move |change: &Change<PersistentVolume>, queue, caches| {
        for volume in [&change.old, &change.new].into_iter().flatten() {
            key_of(volume).into_iter().for_each(|key| queue.add(key));

            let claim = reserved_for(volume).and_then(|key| caches.claims.get(&key));
            if let Some(claim) = claim.filter(|claim| volume::is_requested(claim)) {
                queue.add(requested_key(&claim));
            }
        }
    });

    let by_class =
        setup.caches.claims.index(|claim| api::volume::class(claim).filter(|_| volume::is_requested(claim)));
    setup.watch(&queue, move |change: &Change<StorageClass>, queue, _| {
        by_class.get(change.object().name()).iter().for_each(|claim| queue.add(requested_key(claim)));
    });

    let (changed, by_node) = (queue.clone(), setup.caches.volumes.index(volume::node));
    setup.informers.nodes.add_event_handler(move |change| {
        let name = change.object().name();
        let sides = [&change.old, &change.new];
        for volume in sides.into_iter().flatten().flat_map(|node| command::volumes(node)) {
            let [old, new] = sides
                .map(|node| node.as_ref().map(|node| (Command::read(node, volume), nodes::readiness(node))));
            if old != new {
                changed.add(Key::new(name, volume));
            }
        }
        if change.old.is_none() || change.new.is_none() {
            by_node.get(name).iter().for_each(|volume| changed.add(Key::new(name, volume.name())));
        }
    });

    let provisioner = Provisioner {
        ctx: setup.context(volume::PROVISIONER),
        reserved: setup
            .caches
            .volumes
            .index_many(|volume| reserved_for(volume).iter().map(Key::to_string).collect()),
        attempts: Mutex::default(),
    };
    let subject = |caches: &Caches, key: &Key| {
        let claim = || caches.claims_by_uid.get(key.name.strip_prefix(volume::NAME_PREFIX)?).pop();
        caches::subject::<PersistentVolume>(caches, &Key::new("", &*key.name))
            .or_else(|| Some(client::reference(&*claim()?)))
    };
    // One worker: all commands for a node are conditional on its resourceVersion.
    setup.workers(NAME, 1, &queue).sync_keys(subject, provisioner, Provisioner::sync);
}

fn key_of(volume: &PersistentVolume) -> Option<Key> {
    volume::node(volume).map(|node| Key::new(node, volume.name()))
}

/// The key of the volume that is to be provisioned for a claim.
fn requested_key(claim: &PersistentVolumeClaim) -> Key {
    Key::new(selected_node(claim).unwrap_or_default(), volume::name(claim))
}

/// The claim that an imported or adopted volume waits for.
fn reserved_for(volume: &PersistentVolume) -> Option<Key> {
    let uid = volume.spec.as_ref()?.claim_ref.as_ref()?.uid.as_deref();
    if uid.is_none_or(str::is_empty) && volume::node(volume).is_some() { claim_of(volume) } else { None }
}

struct Provisioner {
    ctx: Context,
    /// Volumes by the claim that they are [`reserved_for`].
    reserved: Index<PersistentVolume>,
    /// The time of the last attempt and the back-off that follows it.
    attempts: Mutex<HashMap<Key, (Instant, Duration)>>,
}

impl Provisioner {
    async fn sync(self: Arc<Self>, key: Key) -> Result<Next, Error> {
        let mut observed = self.cached(&key);
        if let Some((claim, reserved)) = self.reservation(&observed) {
            let message = format!(
                "the PersistentVolume {reserved} has data for this claim: give it the claim's size and access modes, or delete it"
            );
            self.ctx.recorder.event(
                client::reference(claim),
                EventType::Warning,
                "ProvisioningFailed",
                message,
            );
            return Ok(Next::After(EVENT_REFRESH_PERIOD));
        }

        let mut plan = plan::plan(&observed, Timestamp::now());
        if self.delay(&key, &plan).is_none() && plan.steps.iter().any(|step| *step != Step::Withdraw) {
            observed = self.live(observed).await?;
            plan = plan::plan(&observed, Timestamp::now());
            // No event may follow a stale cache: a relist skips a claim that came and went.
            plan.recheck = plan.recheck.or(plan.steps.is_empty().then_some(super::RESYNC_PERIOD));
        }
        if let Some(delay) = self.delay(&key, &plan) {
            return Ok(Next::After(delay));
        }
        let mut steps = plan.steps.iter();
        if let Some(first) = steps.next() {
            self.execute(&observed, first).await?;
        }
        if plan.is_attempt() {
            self.record_attempt(&key);
        } else if plan.steps.contains(&Step::GrowClaim) {
            self.attempts.lock().remove(&key);
        }
        if let Some((about, kind, reason, message)) = plan.event {
            self.ctx.recorder.event(about, kind, reason, message);
        }
        for step in steps {
            self.execute(&observed, step).await?;
        }
        Ok(plan.recheck.map_or(Next::Wait, Next::After))
    }

    /// The claim and an imported or adopted volume that is reserved for it, if it would otherwise get an empty one.
    fn reservation<'a>(&self, observed: &'a Observed) -> Option<(&'a PersistentVolumeClaim, String)> {
        let is_waiting =
            |claim: &&PersistentVolumeClaim| volume::is_requested(claim) && selected_node(claim).is_some();
        let claim = observed.claim.as_deref().filter(is_waiting).filter(|_| observed.volume.is_none())?;

        Some((claim, self.reserved.get(&claim.key().to_string()).first()?.name().to_owned()))
    }

    /// How long back-off still delays the plan.
    fn delay(&self, key: &Key, plan: &Plan) -> Option<Duration> {
        let (last, delay) = *self.attempts.lock().get(key).filter(|_| plan.is_attempt())?;
        delay.checked_sub(last.elapsed()).filter(|left| !left.is_zero())
    }

    fn record_attempt(&self, key: &Key) {
        let mut attempts = self.attempts.lock();
        attempts.retain(|_, (last, _)| last.elapsed() < 2 * BACKOFF.max);
        let delay = BACKOFF.next_or_initial(attempts.get(key).map(|(_, delay)| *delay));
        attempts.insert(key.clone(), (Instant::now(), delay));
    }

    fn cached(&self, key: &Key) -> Observed {
        let caches = &self.ctx.caches;
        let volume = caches.volumes.get(&Key::new("", &*key.name));
        let claim = match &volume {
            Some(volume) => claim_of(volume).and_then(|key| caches.claims.get(&key)),
            None => {
                key.name.strip_prefix(volume::NAME_PREFIX).and_then(|uid| caches.claims_by_uid.get(uid).pop())
            }
        };
        let node = caches.node(&key.namespace);
        let class = claim.as_ref().and_then(|claim| super::class_of(caches, claim));
        let next_node = volume.as_deref().filter(|volume| volume::is_shared(volume)).and_then(|volume| {
            let mut others = caches.nodes.list();
            others.retain(|node| {
                node.name() != key.namespace
                    && nodes::readiness(node) == Some(true)
                    && api::volume::is_accessible_from(volume, node)
            });
            // In a circle, so that each node gets its turn.
            let names = others.iter().map(|node| node.name());
            names.min_by_key(|name| (*name < key.namespace.as_str(), *name)).map(str::to_owned)
        });
        Observed {
            name: key.name.clone(),
            node_name: key.namespace.clone(),
            node,
            volume,
            claim,
            class,
            next_node,
        }
    }

    async fn live(&self, cached: Observed) -> Result<Observed, Error> {
        let node = match cached.node_name.as_str() {
            "" => None,
            name => self.ctx.api::<Node>().get(&Key::new("", name)).await?.map(Arc::new),
        };
        let volume = self.ctx.api::<PersistentVolume>().get(&Key::new("", &*cached.name)).await?;
        let claims = self.ctx.api::<PersistentVolumeClaim>();
        let is_named = |claim: &PersistentVolumeClaim| volume::name(claim) == cached.name;
        let mut claim = None;
        if let Some(volume) = &volume {
            if let Some(key) = claim_of(volume) {
                claim = claims.get(&key).await?;
            }
        } else if let Some(known) = cached.claim.as_deref().filter(|claim| is_named(claim)) {
            claim = claims.get(&known.key()).await?.filter(is_named);
        } else {
            let keep = |found: PersistentVolumeClaim| {
                if is_named(&found) {
                    claim = Some(found);
                }
            };
            live::scan(&self.ctx.client, &Target::of::<PersistentVolumeClaim>(), "", keep).await?;
        }
        let class = claim.as_ref().and_then(|claim| super::class_of(&self.ctx.caches, claim));
        Ok(Observed { node, volume: volume.map(Arc::new), claim: claim.map(Arc::new), class, ..cached })
    }

    async fn execute(&self, observed: &Observed, step: &Step) -> Result<(), Error> {
        let ctx = &self.ctx;
        match (step, observed.volume.as_deref(), observed.claim.as_deref()) {
            (Step::Command(command), ..) => self.command(observed, Some(command)).await?,
            (Step::SizedCommand(command, bytes), ..) => {
                self.command(observed, Some(&format!("{command}:{bytes}"))).await?
            }
            (Step::CreateShared(path), ..) => {
                self.command(observed, Some(&format!("create-shared:{path}"))).await?
            }
            (Step::Reassign(node), Some(volume), _) => {
                let mut volume = volume.clone();
                volume
                    .metadata
                    .annotations
                    .get_or_insert_default()
                    .insert(volume::NODE.to_owned(), node.clone());
                ctx.update(&volume).await?;
            }
            (Step::DeleteIfEmpty, ..) => {
                self.command(observed, Some(&format!("delete-if-empty:{:.0}", Timestamp::now()))).await?
            }
            (Step::Withdraw, ..) => self.command(observed, None).await?,
            (Step::CreateVolume(volume), ..) => drop(ctx.create(&**volume).await?),
            (Step::Reschedule, _, Some(claim)) => {
                let mut claim = claim.clone();
                claim.metadata.annotations.get_or_insert_default().remove(SELECTED_NODE);
                ctx.update(&claim).await?;
            }
            (Step::DeleteVolume, Some(volume), _) => ctx.delete(volume).await?,
            (Step::RemoveFinalizer, Some(volume), _) => {
                ctx.set_finalizer(volume, volume::FINALIZER, false).await?;
            }
            (Step::GrowVolume, Some(volume), Some(claim)) => {
                let mut volume = volume.clone();
                volume.spec.get_or_insert_default().capacity = expand::requests(claim).cloned();
                ctx.update(&volume).await?;
            }
            (Step::GrowClaim, Some(volume), Some(claim)) => {
                let mut claim = claim.clone();
                claim.status.get_or_insert_default().capacity =
                    volume.spec.as_ref().and_then(|spec| spec.capacity.clone());
                ctx.update_status(&claim).await?;
            }
            _ => unreachable!("a step is planned only for objects that were observed"),
        }
        Ok(())
    }

    async fn command(&self, observed: &Observed, command: Option<&str>) -> Result<(), Error> {
        let node = observed.node.as_deref().expect("commands are planned only for a node that exists");
        let metadata = json!({"annotations": {command::annotation(&observed.name): command}});
        self.ctx.patch_metadata(node, metadata).await.map(drop)
    }
}
