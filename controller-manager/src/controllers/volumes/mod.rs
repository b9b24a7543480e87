//! The PersistentVolume binder: binds claims to existing volumes, and asks the StorageClass's provisioner for new
//! ones. Upstream: `PersistentVolumeController` (`syncClaim`, `syncVolume`).
//!
//! Reads volumes, claims and StorageClasses; for protection the pods that use a claim.

pub(super) mod attach;
pub(super) mod expand;
pub(super) mod local;

mod plan;
mod protection;
mod reclaim;
mod unused;
mod waiting;

use std::sync::Arc;
use std::time::Duration;

use api::volume;
use client::{Change, Client, Error, Index, Key, Next, Object, WorkQueue, reference};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;

use self::plan::Plan;
use self::waiting::WaitingClaims;
use crate::caches::{self, Caches};
use crate::context::{Context, EVENT_REFRESH_PERIOD};
use crate::live;
use crate::setup::{Setup, holds_templates};
use crate::steps::Steps;

pub(super) use self::protection::{
    register_claim_protection, register_class_protection, register_volume_protection,
};

const NAME: &str = "persistentvolume-binder-controller";
/// The requeue delay when the cache is behind, so that no event may follow.
const RESYNC_PERIOD: Duration = Duration::from_secs(15);

pub(super) fn register_binder(setup: &mut Setup) {
    let queue = WorkQueue::new();
    setup.watch(&queue, move |change: &Change<PersistentVolumeClaim>, queue, _| {
        queue.add(change.object().key());
        // The phase of its volume depends on it.
        for claim in [&change.old, &change.new].into_iter().flatten() {
            volume_of(claim).into_iter().for_each(|key| queue.add(key));
        }
    });
    setup.watch(&queue, |change: &Change<PersistentVolume>, queue, _| {
        queue.add(change.object().key());
        claim_of(change.object()).into_iter().for_each(|claim| queue.add(claim));
    });

    let binder = Binder {
        waiting: WaitingClaims::watch(setup, &queue),
        ctx: setup.context("persistentvolume-controller"),
        shared_client: setup.shared_client.clone(),
        by_claim: setup
            .caches
            .volumes
            .index_many(|volume| claim_of(volume).iter().map(Key::to_string).collect()),
        free_by_class: setup
            .caches
            .volumes
            .index(|volume| is_free(volume).then(|| plan::class_of_volume(volume))),
    };
    let subject = |caches: &_, key: &_| {
        caches::subject::<PersistentVolumeClaim>(caches, key)
            .or_else(|| caches::subject::<PersistentVolume>(caches, key))
    };
    // One worker: two would bind one volume to two claims. Claims have a namespace, volumes none.
    setup.workers(NAME, 1, &queue).skip_templates().sync_keys(subject, binder, Binder::sync);
}

fn volume_of(claim: &PersistentVolumeClaim) -> Option<Key> {
    let name = claim.spec.as_ref()?.volume_name.as_deref()?;
    (!name.is_empty()).then(|| Key::new("", name))
}

/// The claim that a volume is bound to or reserved for.
fn claim_of(volume: &PersistentVolume) -> Option<Key> {
    let claim = volume.spec.as_ref()?.claim_ref.as_ref()?;
    Some(Key::new(claim.namespace.clone().unwrap_or_default(), claim.name.clone().unwrap_or_default()))
}

fn is_free(volume: &PersistentVolume) -> bool {
    volume.spec.as_ref().is_some_and(|spec| spec.claim_ref.is_none())
}

fn class_of(caches: &Caches, claim: &PersistentVolumeClaim) -> Option<Arc<StorageClass>> {
    caches.storage_classes.get(&Key::new("", volume::class(claim)?))
}

struct Binder {
    ctx: Context,
    shared_client: Client,
    waiting: WaitingClaims,
    /// Volumes by the claim that they are bound to or reserved for.
    by_claim: Index<PersistentVolume>,
    free_by_class: Index<PersistentVolume>,
}

impl Binder {
    async fn sync(self: Arc<Self>, key: Key) -> Result<Next, Error> {
        if !key.namespace.is_empty() {
            return self.sync_claim(&key).await;
        }

        let next = self.sync_volume(&key).await?;
        self.offer(&key).await?;
        Ok(next)
    }

    /// Syncs the waiting claims that a free volume suits, until one has taken it.
    async fn offer(&self, key: &Key) -> Result<(), Error> {
        let caches = &self.ctx.caches;
        let still_free = || caches.volumes.get(key).filter(|volume| is_free(volume));
        let Some(volume) = still_free() else { return Ok(()) };
        let class_name = plan::class_of_volume(&volume);
        let class = caches.storage_classes.get(&Key::new("", class_name));
        let suits = |claim: &PersistentVolumeClaim| {
            let offered = std::slice::from_ref(&volume);
            !plan::waits_for_consumer(claim, class.as_deref())
                && plan::best_volume(claim, offered, class.as_deref(), &self.reachability(claim)).is_some()
        };

        let mut steps = Steps::default();
        for claim in self.waiting.of_class(class_name) {
            // The workers skip undecodable claims and templates too.
            if !suits(&claim)
                || caches.claims.is_unreadable(&claim.key())
                || holds_templates(caches, &self.shared_client, claim.namespace()).await?
            {
                continue;
            }

            steps.record(self.sync_claim(&claim.key()).await)?;
            if still_free().is_none() {
                break;
            }
        }
        steps.finish()
    }

    /// Tells whether the claim's selected node, if it has one, can use a volume.
    fn reachability(&self, claim: &PersistentVolumeClaim) -> impl Fn(&PersistentVolume) -> bool + use<> {
        let node = volume::selected_node(claim).map(|name| self.ctx.caches.node(name));
        move |volume| match &node {
            None => true,
            Some(node) => node.as_ref().is_some_and(|node| volume::is_accessible_from(volume, node)),
        }
    }

    /// The volumes that a claim could be bound to.
    fn volumes_for(
        &self,
        claim: &PersistentVolumeClaim,
        class: Option<&StorageClass>,
    ) -> Vec<Arc<PersistentVolume>> {
        if let Some(named) = volume_of(claim) {
            return Vec::from_iter(self.ctx.caches.volumes.get(&named));
        }

        let mut volumes = self.by_claim.get(&claim.key().to_string());
        if !plan::waits_for_consumer(claim, class) {
            volumes.extend(self.free_by_class.get(volume::class(claim).unwrap_or_default()));
        }
        volumes
    }

    async fn sync_claim(&self, key: &Key) -> Result<Next, Error> {
        let Some(claim) = self.ctx.caches.claims.get(key) else { return Ok(Next::Wait) };
        let class = class_of(&self.ctx.caches, &claim);
        let is_reachable = self.reachability(&claim);
        let volumes = self.volumes_for(&claim, class.as_deref());

        let mut plan = plan::claim(&claim, &volumes, class.as_deref(), &is_reachable);
        if let (Some("Lost"), Some(volume)) = (plan.status.phase.as_deref(), volume_of(&claim)) {
            let live = self.ctx.api::<PersistentVolume>().get(&volume).await?.map(Arc::new);
            plan = plan::claim(&claim, live.as_slice(), class.as_deref(), &is_reachable);
        }
        if plan.waits
            && let Some(defaulted) = plan::with_default_class(&claim, &self.ctx.caches.storage_classes.list())
        {
            self.ctx.update(&defaulted).await?;
            return Ok(Next::Wait);
        }
        self.execute(&claim, plan).await
    }

    async fn execute(&self, claim: &PersistentVolumeClaim, plan: Plan) -> Result<Next, Error> {
        if let Some((kind, reason, message)) = plan.event {
            self.ctx.recorder.event(reference(claim), kind, reason, message);
        }
        if let Some(volume) = &plan.volume {
            // Bound to a claim that is gone, the volume would be released and reclaimed.
            live::confirm(&self.ctx.client, claim).await?;
            self.ctx.update(volume).await?;
            self.sync_volume(&volume.key()).await?;
        }
        let mut current = claim.clone();
        if let Some(updated) = plan.claim {
            current = self.ctx.update(&updated).await?;
        }
        if current.status.as_ref() != Some(&plan.status) {
            let updated = PersistentVolumeClaim { status: Some(plan.status), ..current };
            self.ctx.update_status(&updated).await?;
        }

        // Claims that were created together do not repeat their Events together.
        let refresh = || EVENT_REFRESH_PERIOD.mul_f64(rand::random_range(1.0..1.5));
        Ok(if plan.waits { Next::After(refresh()) } else { Next::Wait })
    }

    async fn sync_volume(&self, key: &Key) -> Result<Next, Error> {
        let Some(volume) = self.ctx.caches.volumes.get(key) else { return Ok(Next::Wait) };
        let owner = claim_of(&volume);
        let mut claim =
            owner.as_ref().and_then(|owner| self.ctx.caches.claims.get(owner)).map(Arc::unwrap_or_clone);
        let is_settled = claim.as_ref().and_then(volume_of).as_ref() == Some(key);
        let seems_released = plan::phase(&volume, claim.as_ref()) == "Released";
        if let Some(owner) = owner.as_ref().filter(|_| seems_released) {
            // A released volume may be wiped, so the claim's absence is confirmed by a live read.
            claim = self.ctx.api::<PersistentVolumeClaim>().get(owner).await?;
        }
        if let Some(free) = claim.as_ref().and_then(|claim| plan::unreserved(&volume, claim)) {
            self.ctx.update(&free).await?;
            return Ok(Next::Wait);
        }
        let phase = plan::phase(&volume, claim.as_ref());
        let failure = reclaim::failure(&volume).filter(|_| phase == "Released");
        let phase = if failure.is_some() { "Failed" } else { phase };
        let mut status = volume.status.clone().unwrap_or_default();
        if status.phase.as_deref() != Some(phase) {
            status.phase = Some(phase.to_owned());
            status.reason = reclaim::reason(&volume, phase).map(str::to_owned);
            status.message = failure.as_ref().map(|(_, message)| message.clone());
            status.last_phase_transition_time = Some(Timestamp::now().into());
            let updated = PersistentVolume { status: Some(status), ..PersistentVolume::clone(&volume) };
            self.ctx.update_status(&updated).await?;
            if let Some((reason, message)) = failure {
                self.ctx.warn(&*volume, reason, message);
            }
        }
        // Until the cached claim names this volume, no event would announce that claim's end.
        let is_unwatched = phase == "Bound" && (seems_released || !is_settled);
        Ok(if is_unwatched { Next::After(RESYNC_PERIOD) } else { Next::Wait })
    }
}
