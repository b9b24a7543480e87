//! The watch caches of all resources in use, fed by one watch on the whole store (upstream has a reflector per cacher).
//!
//! That stream delivers all changes in revision order, so all caches share one applied revision. A consistent read asks
//! the store for its revision and waits for the caches to reach it; it reads no object from the store.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use api::Resource;
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use process::Drain;
use proto::etcd::watch_request::RequestUnion;
use proto::etcd::{ResponseHeader, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio_stream::wrappers::ReceiverStream;
use tracing::{debug, info, warn};

use super::cache::Cache;
use super::kv::{KvError, range_end, revision};
use super::store::{Store, is_custom};
use crate::error::Error;
use crate::offload;

/// After this long without an event, a waiting reader requests a progress notification.
const PROGRESS_DELAY: Duration = Duration::from_millis(20);
/// A read that would have to wait longer for the caches fails.
const MAX_REVISION_WAIT: Duration = Duration::from_secs(3);
/// The timeout of a KMS plugin for the seed of a change. All caches wait meanwhile, so it is below [`MAX_REVISION_WAIT`].
const KMS_TIMEOUT: Duration = Duration::from_secs(2);
/// How often records that could not be read are tried again.
const UNREADABLE_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Reads waiting for the store's revision at once.
const MAX_READERS: usize = 10_000;
/// Objects read at once.
const FILL_PAGE_SIZE: i64 = 5_000;

/// The watch caches.
pub(crate) struct Caches {
    store: Store,
    by_prefix: RwLock<BTreeMap<String, Arc<Cache>>>,
    /// Every change up to this revision is in the caches.
    applied: watch::Sender<i64>,
    /// The ID of the store cluster that `applied` belongs to; `None` from a restore until the caches are refilled.
    cluster: Mutex<Option<u64>>,
    /// The store's compacted revision. Lists at an earlier one expire, as they would in the store.
    compacted: AtomicI64,
    /// Asks the watch loop to request a progress notification.
    progress_wanted: Notify,
    readers: mpsc::Sender<oneshot::Sender<Result<i64, String>>>,
}

impl Caches {
    /// Starts watching the store.
    pub(crate) fn start(store: Store, drain: &Drain) -> Arc<Self> {
        let (readers, waiting) = mpsc::channel(MAX_READERS);
        let caches = Arc::new(Self {
            store,
            by_prefix: RwLock::default(),
            applied: watch::Sender::new(0),
            cluster: Mutex::default(),
            compacted: AtomicI64::new(0),
            progress_wanted: Notify::new(),
            readers,
        });
        drain.spawn_until_drain("revision", notify_readers(caches.clone(), waiting));
        drain.spawn_until_drain("watch cache", caches.clone().watch());
        caches
    }

    /// The filled cache of a built-in resource.
    pub(crate) async fn of(&self, group: &str, plural: &str) -> Result<Arc<Cache>, Error> {
        let known =
            api::builtin().iter().find(|resource| resource.group == group && resource.plural == plural);
        let resource = known
            .ok_or_else(|| Error::internal(format!("there is no built-in resource {plural}.{group}")))?;
        self.cache(resource).await
    }

    /// The filled cache of a built-in resource, failing if any object is unreadable. For policies, of which none may be
    /// missed.
    pub(crate) async fn of_readable(&self, group: &str, plural: &str) -> Result<Arc<Cache>, Error> {
        let cache = self.of(group, plural).await?;
        cache.check_readable("", "").map(|()| cache)
    }

    /// The filled cache of a resource. The first call starts it.
    pub(crate) async fn cache(&self, resource: &Arc<Resource>) -> Result<Arc<Cache>, Error> {
        let prefix = self.store.key_prefix(resource);
        let found = self.by_prefix.read().get(&prefix).cloned();
        let cache = match found {
            Some(cache) => cache,
            None => self.start_cache(resource, prefix),
        };
        if !*cache.ready.borrow() {
            let mut ready = cache.ready.subscribe();
            let filled = tokio::time::timeout(Duration::from_secs(30), ready.wait_for(|ready| *ready)).await;
            if !matches!(filled, Ok(Ok(_))) {
                return Err(Error::Unavailable("the store does not respond".to_owned()));
            }
        }
        Ok(cache)
    }

    fn start_cache(&self, resource: &Arc<Resource>, prefix: String) -> Arc<Cache> {
        let mut all = self.by_prefix.write();
        if let Some(cache) = all.get(&prefix) {
            return cache.clone();
        }
        let cache = Arc::new(Cache::new(resource.clone(), prefix.clone(), self.store.encryption.clone()));
        all.insert(prefix, cache.clone());
        drop(all);
        let (store, filling) = (self.store.clone(), cache.clone());
        // Ends with the first response of the store; the process ends without waiting for it.
        tokio::spawn(async move {
            while let Err(why) = fill(&store, &filling, Duration::MAX).await {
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

    /// How many objects of a resource there are, if its cache is in use.
    pub(crate) fn count(&self, resource: &Resource) -> usize {
        self.by_prefix.read().get(&self.store.key_prefix(resource)).map_or(0, |cache| cache.len())
    }

    /// The size of an object, if its cache is in use.
    pub(crate) fn size(&self, resource: &Resource, namespace: &str, name: &str) -> usize {
        let cache = self.by_prefix.read().get(&self.store.key_prefix(resource)).cloned();
        cache.and_then(|cache| cache.get(namespace, name)).map_or(0, |object| object.size())
    }

    /// The resources whose caches are in use, and how many objects each has.
    pub(crate) fn counts(&self) -> Vec<(Arc<Resource>, usize)> {
        let caches = self.by_prefix.read();
        caches.values().map(|cache| (cache.resource.clone(), cache.len())).collect()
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

    /// Waits until the caches have every write acknowledged before this call; returns their revision.
    pub(crate) async fn fresh(&self) -> Result<i64, Error> {
        let (sender, response) = oneshot::channel();
        let shutting_down = || Error::Unavailable("the server is shutting down".to_owned());
        offload::io(self.readers.send(sender)).await.map_err(|_| shutting_down())?;
        let newest = response.await.map_err(|_| shutting_down())?.map_err(Error::Unavailable)?;
        if self.wait_for_revision(newest, MAX_REVISION_WAIT).await {
            Ok(self.applied())
        } else {
            Err(too_large(newest, self.applied()))
        }
    }

    /// Waits for a revision that a client named.
    pub(crate) async fn at_least(&self, revision: i64) -> Result<i64, Error> {
        if self.wait_for_revision(revision, MAX_REVISION_WAIT).await {
            Ok(self.applied())
        } else {
            Err(too_large(revision, self.applied()))
        }
    }

    /// Whether the store has reached a revision that a client wants to continue from. One that it has not
    /// is from before a restore: waiting for it would skip every change on the way.
    pub(crate) async fn has_reached(&self, revision: i64) -> Result<bool, Error> {
        Ok(revision <= self.applied() || revision <= self.fresh().await?)
    }

    /// The store's present header, and whether its history differs from the one in the caches.
    async fn probe(&self) -> Result<(ResponseHeader, bool), KvError> {
        // Taken first: a linearizable read is at least as new as all that was seen before it began.
        let applied = self.applied();
        let header = self.store.kv.header().await?;
        let is_restored =
            applied > 0 && (header.revision < applied || *self.cluster.lock() != Some(header.cluster_id));
        Ok((header, is_restored))
    }

    /// Replaces all caches with what the restored store holds, and cuts off their watchers.
    async fn reset(&self, header: ResponseHeader) -> Result<(), KvError> {
        warn!(from = self.applied(), to = header.revision, "the store was restored; refilling the caches");
        *self.cluster.lock() = None;
        self.by_prefix.read().values().for_each(|cache| cache.invalidate());
        self.applied.send_replace(header.revision);
        self.compacted.store(0, Ordering::Relaxed);
        self.store.kv.forget_lease().await;
        self.refill().await?;
        *self.cluster.lock() = Some(header.cluster_id);
        Ok(())
    }

    async fn wait_for_revision(&self, revision: i64, limit: Duration) -> bool {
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
                Err(KvError::Compacted) => {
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
            let header = self.store.kv.header().await?;
            *self.cluster.lock() = Some(header.cluster_id);
            self.applied.send_replace(header.revision);
        }
        let (requests, outgoing) = mpsc::channel(4);
        let everything = format!("{}/", self.store.prefix);
        let create = WatchCreateRequest {
            range_end: range_end(&everything).into(),
            key: everything.into(),
            start_revision: self.applied() + 1,
            progress_notify: true,
            ..Default::default()
        };
        // The channel is new, so it has capacity.
        let _ = requests.try_send(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
        let mut responses = self.store.kv.watch(ReceiverStream::new(outgoing)).await?;
        // Only now: a restore after this check breaks the watch, and so leads to another check.
        if let (header, true) = self.probe().await? {
            return self.reset(header).await;
        }
        let mut retry = tokio::time::interval(UNREADABLE_RETRY_INTERVAL);
        loop {
            tokio::select! {
                _ = retry.tick() => self.refill_unreadable().await?,
                response = responses.message() => match response? {
                    Some(response) => self.apply_response(response).await?,
                    None => return Ok(()),
                },
                () = self.progress_wanted.notified() => {
                    let progress = RequestUnion::ProgressRequest(WatchProgressRequest {});
                    let _ = requests.try_send(WatchRequest { request_union: Some(progress) });
                }
            }
        }
    }

    async fn apply_response(&self, response: WatchResponse) -> Result<(), KvError> {
        if response.compact_revision > 0 {
            return Err(KvError::Compacted);
        }
        if response.canceled {
            return Err(KvError::Unavailable(response.cancel_reason));
        }
        let mut reached =
            if response.events.is_empty() && !response.created { revision(response.header) } else { 0 };
        let events = response.decoded().map_err(|error| KvError::Unavailable(error.to_string()))?;
        let mut records = events.into_iter().filter_map(|event| event.kv).peekable();
        while let Some(first) = records.next() {
            reached = first.mod_revision;
            let Some(cache) = self.cache_for_key(&first.key) else { continue };
            let (prefix, mut batch) = (cache.prefix.as_bytes(), vec![first]);
            while let Some(next) =
                records.next_if(|next| next.mod_revision == reached && next.key.starts_with(prefix))
            {
                batch.push(next);
            }
            for record in &batch {
                self.store.encryption.current().fetch_key(&cache.resource, &record.value, KMS_TIMEOUT).await;
            }
            cache.change_all(batch);
        }
        self.applied.send_if_modified(|applied| {
            let has_advanced = reached > *applied;
            *applied = reached.max(*applied);
            has_advanced
        });
        Ok(())
    }

    fn cache_for_key(&self, key: &Bytes) -> Option<Arc<Cache>> {
        let key = std::str::from_utf8(key).ok()?;
        let caches = self.by_prefix.read();
        let (prefix, cache) = caches.range::<str, _>((Bound::Unbounded, Bound::Included(key))).next_back()?;
        key.starts_with(prefix.as_str()).then(|| cache.clone())
    }

    /// Refills the caches whose unreadable records can now be decrypted.
    async fn refill_unreadable(&self) -> Result<(), KvError> {
        let caches: Vec<_> = self.by_prefix.read().values().cloned().collect();
        for cache in caches {
            if cache.can_decrypt_more() {
                fill(&self.store, &cache, KMS_TIMEOUT).await?;
            }
        }
        Ok(())
    }

    async fn refill(&self) -> Result<(), KvError> {
        let now = self.store.kv.revision().await?;
        let caches: Vec<_> = self.by_prefix.read().values().cloned().collect();
        for cache in caches {
            fill(&self.store, &cache, KMS_TIMEOUT).await?;
        }
        self.applied.send_replace(now);
        Ok(())
    }
}

/// Lists a resource into its cache. `key_wait` is the timeout of a KMS plugin for one record.
async fn fill(store: &Store, cache: &Cache, kms_timeout: Duration) -> Result<(), KvError> {
    let (end, mut limit) = (range_end(&cache.prefix), FILL_PAGE_SIZE);
    let (mut objects, mut from, mut at) = (Default::default(), cache.prefix.clone().into_bytes(), 0);
    loop {
        let page = match store.kv.range(&from, &end, limit, at).await {
            // Large objects make a page larger than a message may be.
            Err(KvError::TooLarge) if limit > 1 => {
                limit = (limit / 8).max(1);
                continue;
            }
            page => page?,
        };
        if at == 0 {
            at = revision(page.header);
        }
        for record in &page.kvs {
            store.encryption.current().fetch_key(&cache.resource, &record.value, kms_timeout).await;
            cache.decode_into(record, &mut objects);
        }
        match page.kvs.last() {
            Some(last) if page.more => {
                from = last.key.to_vec();
                from.push(0);
            }
            _ => break,
        }
    }
    cache.fill(objects, at);
    Ok(())
}

/// Batches consistent reads: reads the store's revision once for all readers that were waiting before the read began.
async fn notify_readers(
    caches: Arc<Caches>,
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

fn too_large(wanted: i64, current: i64) -> Error {
    let cause =
        serde_json::json!({"reason": "ResourceVersionTooLarge", "message": "Too large resource version"});
    let message = format!("Too large resource version: {wanted}, current: {current}");
    Error::Timeout { message, retry_after: 1, causes: vec![cause], source: None }
}
