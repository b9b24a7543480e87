//! The watch caches of one store, fed by one watch on all its objects (upstream has a reflector per cacher).
//!
//! That stream delivers all changes in revision order, so all caches share one applied revision. A consistent read asks
//! the store for its revision and waits for the caches to reach it. If they lag, `delegator` reads the store.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use api::Resource;
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use process::Drain;
use proto::etcd::{ResponseHeader, WatchCreateRequest};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tracing::{debug, info, warn};

use super::backfill::backfill;
use super::cache::Cache;
use super::fill::fill;
use super::kv::{Kv, KvError, range_end};
use super::store::{Store, is_custom};
use super::store_watch::{Changes, PROGRESS_DELAY, StoreWatch};
use crate::error::Error;
use crate::offload;

/// The longest wait of a read for the caches.
pub(super) const MAX_REVISION_WAIT: Duration = Duration::from_secs(3);
/// The timeout of a KMS plugin for the seed of a change. All caches wait meanwhile, so it is below [`MAX_REVISION_WAIT`].
const KMS_TIMEOUT: Duration = Duration::from_secs(2);
/// How often old events are dropped, and records that could not be read are tried again.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(5);
/// Reads waiting for the store's revision at once.
const MAX_READERS: usize = 10_000;
/// How long a request waits for a cache to be filled.
const MAX_FILL_WAIT: Duration = Duration::from_secs(30);
/// The bytes that a store needs for a change besides its key and value.
const RECORD_OVERHEAD: usize = 140;
/// The revision of a store's first write. Clients use the one before to provoke a 410.
const FIRST_REVISION: i64 = 2;
/// A member that started with data may have been restored, and then reuses the revisions that were lost. Clients are
/// taken to hold such a revision for no longer than this.
const RESTORE_QUARANTINE: Duration = Duration::from_secs(3_600);

/// The watch caches of one store.
pub(crate) struct Cacher {
    pub(super) store: Store,
    pub(crate) kv: Kv,
    by_prefix: RwLock<BTreeMap<String, Arc<Cache>>>,
    /// Every change up to this revision is in the caches.
    applied: watch::Sender<i64>,
    /// The store cluster that `applied` belongs to; `None` from a restore until the caches are refilled.
    cluster: Mutex<Option<Cluster>>,
    /// The store's compacted revision. Lists at an earlier one expire, as they would in the store.
    compacted: AtomicI64,
    /// No history is backfilled from before this revision. After a restore, earlier ones may be of the lost history.
    backfill_floor: AtomicI64,
    written_bytes: AtomicU64,
    max_history_bytes: AtomicU64,
    /// Asks the watch loop to request a progress notification.
    progress_wanted: Notify,
    readers: mpsc::Sender<oneshot::Sender<Result<i64, String>>>,
}

#[derive(Clone, Copy)]
struct Cluster {
    id: u64,
    /// It has not been restored since then: a restore restarts all members, and a running server notices one.
    since: Instant,
}

impl Cacher {
    /// Starts watching the store.
    pub(super) fn start(store: Store, kv: Kv, drain: &Drain) -> Arc<Self> {
        let (readers, waiting) = mpsc::channel(MAX_READERS);
        let caches = Arc::new(Self {
            max_history_bytes: AtomicU64::new(store.max_history_bytes),
            store,
            kv,
            by_prefix: RwLock::default(),
            applied: watch::Sender::new(0),
            cluster: Mutex::default(),
            compacted: AtomicI64::new(0),
            backfill_floor: AtomicI64::new(FIRST_REVISION),
            written_bytes: AtomicU64::new(0),
            progress_wanted: Notify::new(),
            readers,
        });
        drain.spawn_until_drain("revision", notify_readers(caches.clone(), waiting));
        drain.spawn_until_drain("watch cache", caches.clone().watch());
        caches
    }

    /// The cache of a resource, if it is in use.
    pub(super) fn existing(&self, resource: &Resource) -> Option<Arc<Cache>> {
        self.by_prefix.read().get(&self.store.key_prefix(resource)).cloned()
    }

    /// The caches in use.
    pub(super) fn all(&self) -> Vec<Arc<Cache>> {
        self.by_prefix.read().values().cloned().collect()
    }

    /// The filled cache of a resource. The first call starts it.
    pub(super) async fn cache(&self, resource: &Arc<Resource>) -> Result<Arc<Cache>, Error> {
        let cache = self.started(resource);
        if !*cache.ready.borrow() {
            let mut ready = cache.ready.subscribe();
            let filled = tokio::time::timeout(MAX_FILL_WAIT, ready.wait_for(|ready| *ready)).await;
            if !matches!(filled, Ok(Ok(_))) {
                return Err(Error::Unavailable("the store does not respond".to_owned()));
            }
        }
        Ok(cache)
    }

    /// Extends a cache's history back to `revision`, if the store still has that and it fits.
    pub(crate) async fn backfill(&self, cache: &Arc<Cache>, revision: i64) -> Result<(), Error> {
        let mut floor = self.backfill_floor.load(Ordering::Relaxed);
        // Upstream's history begins with the server, but for a custom resource only with its first request.
        if floor > FIRST_REVISION && is_custom(&cache.resource) {
            floor = floor.max(cache.started_at);
        }
        if revision < self.compacted().max(floor) {
            return Ok(());
        }
        offload::io(backfill(&self.kv, cache, revision)).await.map_err(Error::retry_watch)
    }

    /// The cache of a resource, which may not be filled yet.
    pub(crate) fn started(&self, resource: &Arc<Resource>) -> Arc<Cache> {
        self.existing(resource).unwrap_or_else(|| self.start_cache(resource))
    }

    fn start_cache(&self, resource: &Arc<Resource>) -> Arc<Cache> {
        let prefix = self.store.key_prefix(resource);
        let mut all = self.by_prefix.write();
        if let Some(cache) = all.get(&prefix) {
            return cache.clone();
        }
        let mut cache = Cache::new(resource.clone(), prefix.clone(), self.store.encryption.clone());
        cache.started_at = self.applied();
        let cache = Arc::new(cache);
        all.insert(prefix, cache.clone());
        drop(all);
        let (kv, filling, mut applied) = (self.kv.clone(), cache.clone(), self.applied.subscribe());
        // Ends with the first response of the store; the process ends without waiting for it.
        tokio::spawn(async move {
            // A list from before the start of the watch would lack the changes in between.
            let _ = applied.wait_for(|applied| *applied > 0).await;
            while let Err(why) = fill(&kv, &filling, Duration::MAX).await {
                warn!(error = %why, prefix = filling.prefix, "cannot fill a watch cache; retrying");
                tokio::time::sleep(Duration::from_millis(500)).await;
            }
        });
        cache
    }

    /// Ends the watches of a changed CRD's resource, and drops its cache unless the CRD still `exists`.
    pub(crate) fn crd_changed(&self, name: &str, exists: bool) {
        self.by_prefix.write().retain(|_, cache| {
            let resource = &cache.resource;
            let is_it =
                is_custom(resource) && name.split_once('.') == Some((&resource.plural, &resource.group));
            if is_it {
                cache.redefined.send_replace(!exists);
            }
            exists || !is_it
        });
    }

    /// Drops the caches of custom resources unless their CRD, by its name, `exists`.
    pub(crate) fn retain_crds(&self, exists: impl Fn(&str) -> bool) {
        let custom = self.all().into_iter().filter(|cache| is_custom(&cache.resource));
        let names = custom.map(|cache| format!("{}.{}", cache.resource.plural, cache.resource.group));
        names.filter(|name| !exists(name)).for_each(|name| self.crd_changed(&name, false));
    }

    /// The approximate size of all changes that this server has seen.
    pub(crate) fn written_bytes(&self) -> u64 {
        self.written_bytes.load(Ordering::Relaxed)
    }

    /// Sets and returns the limit on the history: `--etcd-max-history-bytes`, or a quarter of the store's quota.
    pub(crate) fn limit_history(&self, quota: Option<u64>) -> u64 {
        let limit = self.store.max_history_bytes.min(quota.map_or(u64::MAX, |quota| quota / 4));
        self.max_history_bytes.store(limit, Ordering::Relaxed);
        limit
    }

    /// The store's cluster ID, and for how long it is known not to have been restored.
    pub(crate) fn store_uptime(&self) -> Option<(u64, Duration)> {
        self.cluster.lock().map(|cluster| (cluster.id, cluster.since.elapsed()))
    }

    /// The revision that all caches have reached.
    pub(crate) fn applied(&self) -> i64 {
        *self.applied.borrow()
    }

    /// Records that the store was compacted to a revision.
    pub(crate) fn set_compacted(&self, revision: i64) {
        self.compacted.fetch_max(revision, Ordering::Relaxed);
    }

    /// The compacted revision: the oldest that lists can be served at.
    pub(crate) fn compacted(&self) -> i64 {
        self.compacted.load(Ordering::Relaxed)
    }

    /// The store's revision, which includes every write acknowledged before this call.
    pub(crate) async fn revision(&self) -> Result<i64, Error> {
        let (sender, response) = oneshot::channel();
        let shutting_down = || Error::Unavailable("the server is shutting down".to_owned());
        offload::io(self.readers.send(sender)).await.map_err(|_| shutting_down())?;
        response.await.map_err(|_| shutting_down())?.map_err(Error::Unavailable)
    }

    /// Waits until the caches have every write acknowledged before this call. Fails if they lag, so it is for
    /// controllers, which retry, and not for requests.
    pub(crate) async fn fresh(&self) -> Result<(), Error> {
        let newest = self.revision().await?;
        let is_fresh = self.wait_for_revision(newest, MAX_REVISION_WAIT).await;
        if is_fresh { Ok(()) } else { Err(too_large(newest, self.applied())) }
    }

    /// Whether the store has reached a revision that a client wants to continue from. One that it has not
    /// is from before a restore: waiting for it would skip every change on the way.
    pub(crate) async fn has_reached(&self, revision: i64) -> Result<bool, Error> {
        Ok(revision <= self.applied() || revision <= self.revision().await?)
    }

    /// The store's present header, and whether its history differs from the one in the caches.
    async fn probe(&self) -> Result<(ResponseHeader, bool), KvError> {
        // Taken first: a linearizable read is at least as new as all that was seen before it began.
        let applied = self.applied();
        let header = self.kv.header().await?;
        let cluster = self.cluster.lock().map(|cluster| cluster.id);
        let is_restored = applied > 0 && (header.revision < applied || cluster != Some(header.cluster_id));
        Ok((header, is_restored))
    }

    /// Replaces all caches with what the restored store holds, and cuts off their watchers.
    async fn reset(&self, header: ResponseHeader) -> Result<(), KvError> {
        warn!(from = self.applied(), to = header.revision, "the store was restored; refilling the caches");
        *self.cluster.lock() = None;
        self.backfill_floor.store(header.revision, Ordering::Relaxed);
        self.by_prefix.read().values().for_each(|cache| cache.invalidate());
        self.applied.send_replace(header.revision);
        self.compacted.store(0, Ordering::Relaxed);
        self.kv.forget_lease().await;
        self.refill().await?;
        *self.cluster.lock() = Some(Cluster { id: header.cluster_id, since: Instant::now() });
        Ok(())
    }

    /// Whether the caches reach a revision within `limit`.
    pub(crate) async fn wait_for_revision(&self, revision: i64, limit: Duration) -> bool {
        if self.applied() >= revision {
            return true;
        }
        let mut applied = self.applied.subscribe();
        let wait = async {
            while *applied.borrow_and_update() < revision {
                if !matches!(tokio::time::timeout(PROGRESS_DELAY, applied.changed()).await, Ok(Ok(()))) {
                    self.progress_wanted.notify_one();
                }
            }
        };
        offload::io(tokio::time::timeout(limit, wait)).await.is_ok()
    }

    /// Watches the store until shutdown, reconnecting and relisting as needed.
    async fn watch(self: Arc<Self>) {
        loop {
            let why = match self.watch_once().await {
                Err(KvError::WatchCompacted(_)) => {
                    info!("watch revision was compacted; relisting");
                    match self.refill().await {
                        Ok(()) => continue,
                        Err(why) => why,
                    }
                }
                Err(why) => why,
                Ok(()) => KvError::Unavailable("the watch ended".to_owned()),
            };
            debug!(error = %why, "watch of the store failed; retrying");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    async fn watch_once(&self) -> Result<(), KvError> {
        if self.applied() == 0 {
            let header = self.kv.header().await?;
            let (uptime, began_empty) = self.kv.uptime().await?;
            if !began_empty && uptime < RESTORE_QUARANTINE {
                self.backfill_floor.fetch_max(header.revision, Ordering::Relaxed);
            }
            let now = Instant::now();
            let since = now.checked_sub(uptime).unwrap_or(now);
            *self.cluster.lock() = Some(Cluster { id: header.cluster_id, since });
            self.applied.send_replace(header.revision);
        }
        let everything = format!("{}/", self.store.prefix);
        let create = WatchCreateRequest {
            range_end: range_end(&everything).into(),
            key: everything.into(),
            start_revision: self.applied() + 1,
            progress_notify: true,
            ..Default::default()
        };
        let mut watch = StoreWatch::open(&self.kv, create).await?;
        // Only now: a restore after this check breaks the watch, and so leads to another check.
        if let (header, true) = self.probe().await? {
            return self.reset(header).await;
        }
        let mut housekeeping = tokio::time::interval(HOUSEKEEPING_INTERVAL);
        loop {
            tokio::select! {
                _ = housekeeping.tick() => {
                    self.all().iter().for_each(|cache| cache.trim_history(Instant::now()));
                    self.refill_unreadable().await?;
                }
                changes = watch.next() => self.apply(changes?).await,
                () = self.progress_wanted.notified() => watch.request_progress(),
            }
        }
    }

    async fn apply(&self, Changes { events, reached }: Changes) {
        let records = events.iter().filter_map(|event| event.kv.as_ref());
        let bytes: usize =
            records.map(|record| record.key.len() + record.value.len() + RECORD_OVERHEAD).sum();
        let written_before = self.written_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        let mut records = events.into_iter().filter_map(|event| event.kv).peekable();
        while let Some(first) = records.next() {
            let Some(cache) = self.cache_for_key(&first.key) else { continue };
            let (prefix, revision, mut batch) = (cache.prefix.as_bytes(), first.mod_revision, vec![first]);
            while let Some(next) =
                records.next_if(|next| next.mod_revision == revision && next.key.starts_with(prefix))
            {
                batch.push(next);
            }
            for record in &batch {
                cache.fetch_key(record, KMS_TIMEOUT).await;
            }
            cache.change_all(batch);
        }
        self.applied.send_if_modified(|applied| {
            let has_advanced = reached > *applied;
            *applied = reached.max(*applied);
            has_advanced
        });
        // A compaction keeps half of the limit, which fast writes use up between two periodic bookmarks.
        let round = |written: u64| written.checked_div(self.max_history_bytes.load(Ordering::Relaxed) / 4);
        if round(written_before) != round(self.written_bytes()) {
            self.all().iter().for_each(|cache| cache.request_bookmarks());
        }
    }

    fn cache_for_key(&self, key: &Bytes) -> Option<Arc<Cache>> {
        let key = std::str::from_utf8(key).ok()?;
        let caches = self.by_prefix.read();
        let (prefix, cache) = caches.range::<str, _>((Bound::Unbounded, Bound::Included(key))).next_back()?;
        key.starts_with(prefix.as_str()).then(|| cache.clone())
    }

    /// Refills the caches whose unreadable records can now be decrypted.
    async fn refill_unreadable(&self) -> Result<(), KvError> {
        for cache in self.all() {
            if cache.can_decrypt_more() {
                fill(&self.kv, &cache, KMS_TIMEOUT).await?;
            }
        }
        Ok(())
    }

    async fn refill(&self) -> Result<(), KvError> {
        let now = self.kv.revision().await?;
        for cache in self.all() {
            fill(&self.kv, &cache, KMS_TIMEOUT).await?;
        }
        self.applied.send_replace(now);
        Ok(())
    }
}

/// Batches consistent reads: reads the store's revision once for all readers that were waiting before the read began.
async fn notify_readers(
    caches: Arc<Cacher>,
    mut waiting: mpsc::Receiver<oneshot::Sender<Result<i64, String>>>,
) {
    let mut readers = Vec::new();
    while waiting.recv_many(&mut readers, MAX_READERS).await > 0 {
        let newest = match caches.probe().await {
            Ok((header, false)) => Ok(header.revision),
            Ok((_, true)) => Err("the store was restored and the caches are being refilled".to_owned()),
            Err(why) => Err(why.to_string()),
        };
        for reader in readers.drain(..) {
            let _ = reader.send(newest.clone());
        }
    }
}

pub(super) fn too_large(wanted: i64, current: i64) -> Error {
    let cause =
        serde_json::json!({"reason": "ResourceVersionTooLarge", "message": "Too large resource version"});
    let message = format!("Too large resource version: {wanted}, current: {current}");
    Error::Timeout { message, retry_after: 1, causes: vec![cause], source: None }
}
