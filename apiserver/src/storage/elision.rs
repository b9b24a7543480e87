//! Keeps the data of large Secrets out of the watch cache. Upstream can only disable a resource's cache as a whole.
//!
//! Helm stores each revision of a release as a Secret, and seldom reads it again. The cache holds such a Secret without
//! its `data`, which is enough for selectors and for metadata. A reader of whole objects calls [`Cacher::load_elided`].

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use api::Resource;
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use proto::kv::KeyValue;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tracing::Instrument;

use super::cache::Cache;
use super::cacher::Cacher;
use super::delegator::STORE_PAGES;
use super::kv::{Kv, KvError};
use super::object::Object;
use crate::error::Error;
use crate::offload;

/// Tokens, passwords and most certificates are smaller, and stay in the cache.
const MIN_ELIDED_BYTES: usize = 16 << 10;
/// The newest whole objects are kept up to this size, so that their watchers need not read the store.
const MAX_RECENT_BYTES: usize = 4 << 20;
/// Objects that one request reads from the store at once.
const LOAD_BATCH: usize = 32;
/// Authentication reads bootstrap tokens and the revocation list from the cache, and must not wait for the store.
const EXEMPT_NAMESPACE: &str = "kube-system";

/// What leads from an elided object to the whole one.
#[derive(Debug)]
pub(super) struct Elided {
    /// The size of the whole object.
    pub(super) size: usize,
    /// The revision of the write. The last state of a deleted object has a later one of its own.
    revision: i64,
    /// Readers share one copy for as long as any of them holds it.
    whole: Mutex<Weak<Object>>,
}

/// The whole objects that were written or loaded last.
#[derive(Default)]
pub(super) struct Recent {
    objects: VecDeque<Arc<Object>>,
    bytes: usize,
}

impl Recent {
    fn push(&mut self, object: Arc<Object>) {
        self.bytes += object.size();
        self.objects.push_back(object);
        while self.bytes > MAX_RECENT_BYTES
            && let Some(oldest) = self.objects.pop_front()
        {
            self.bytes -= oldest.size();
        }
    }
}

impl Cache {
    /// The form in which the cache holds an object.
    pub(super) fn elide(&self, whole: Arc<Object>) -> Arc<Object> {
        if !is_elidable(&self.resource, &whole) {
            return whole;
        }

        let mut value = whole.value();
        if let Some(fields) = value.as_object_mut() {
            fields.remove("data");
        }
        let text = super::object::encode(&value);
        let Ok(mut object) = Object::from_stored(&whole.namespace, &whole.name, whole.revision, &text) else {
            return whole;
        };

        let elided = Elided {
            size: whole.size(),
            revision: whole.revision,
            whole: Mutex::new(Arc::downgrade(&whole)),
        };
        object.elided = Some(Arc::new(elided));
        self.recent.lock().push(whole);
        Arc::new(object)
    }
}

fn is_elidable(resource: &Resource, object: &Object) -> bool {
    object.size() >= MIN_ELIDED_BYTES
        && resource.group.is_empty()
        && resource.plural == "secrets"
        && &*object.namespace != EXEMPT_NAMESPACE
}

/// The whole object; `None` if it is elided and would have to be read from the store.
pub(super) fn whole(object: &Arc<Object>) -> Option<Arc<Object>> {
    let Some(elided) = &object.elided else { return Some(object.clone()) };
    let whole = elided.whole.lock().upgrade()?;
    Some(if whole.revision == object.revision { whole } else { Arc::new(whole.at(object.revision)) })
}

impl Cacher {
    /// Replaces the elided ones among `objects` by whole ones. Each must have been current at `revision`, or have been
    /// written later. Fails with [`Error::Expired`] if the store no longer has one.
    pub(crate) async fn load_elided(
        &self,
        cache: &Cache,
        objects: &mut [Arc<Object>],
        revision: i64,
    ) -> Result<(), Error> {
        if objects.iter().all(|object| object.elided.is_none()) {
            return Ok(());
        }
        // Boxed, so that no caller reserves space for it.
        Box::pin(async {
            for batch in objects.chunks_mut(LOAD_BATCH) {
                self.load_batch(cache, batch, revision).await?;
            }
            Ok(())
        })
        .await
    }

    async fn load_batch(&self, cache: &Cache, batch: &mut [Arc<Object>], revision: i64) -> Result<(), Error> {
        let mut missing = Vec::new();
        for object in batch {
            match (whole(object), object.elided.clone()) {
                (Some(whole), _) => *object = whole,
                (None, Some(elided)) => missing.push((object, elided)),
                (None, None) => unreachable!("an object that is not elided is whole"),
            }
        }
        if missing.is_empty() {
            return Ok(());
        }

        let reads: Vec<_> = missing
            .iter()
            .map(|(object, elided)| {
                let key = format!("{}{}", cache.prefix, object.key());
                read_record(self.kv.clone(), key, elided.revision, revision)
            })
            .collect();
        let records = offload::io(spawn_with_permit(&STORE_PAGES, try_join_all(reads))).await??;

        for ((object, elided), record) in missing.into_iter().zip(records) {
            offload::io(cache.fetch_key(&record, Duration::MAX)).await;
            offload::charge(record.value.len()).await;
            let loaded = Arc::new(cache.open(&object.key(), &record)?);

            // Another reader may have been faster, and then its copy is shared.
            {
                let mut shared = elided.whole.lock();
                if shared.strong_count() == 0 {
                    *shared = Arc::downgrade(&loaded);
                    cache.recent.lock().push(loaded.clone());
                }
            }
            *object = whole(object).unwrap_or_else(|| Arc::new(loaded.at(object.revision)));
        }
        Ok(())
    }
}

/// Runs `work` under a permit, in a task that ends when the caller is dropped.
///
/// A watch is not polled while its client reads nothing, and must not hold a permit meanwhile.
async fn spawn_with_permit<T: Send + 'static>(
    permits: &'static Semaphore,
    work: impl Future<Output = T> + Send + 'static,
) -> Result<T, Error> {
    let limited = async move {
        let _permit = permits.acquire().await;
        work.await
    };

    let mut task = JoinSet::new();
    task.spawn(limited.in_current_span());
    task.join_next().await.expect("the set has one task").map_err(Error::internal)
}

/// Reads the record that was written at `written`, and was still current at `revision` if that is later.
async fn read_record(kv: Kv, key: String, written: i64, revision: i64) -> Result<KeyValue, KvError> {
    let read = |revision| kv.range(key.as_bytes(), b"", 0, revision);
    let mut response = match read(written.max(revision)).await {
        // A compaction leaves the newest value of each key.
        Err(KvError::Compacted) => read(0).await?,
        response => response?,
    };
    response.kvs.pop().filter(|record| record.mod_revision == written).ok_or(KvError::Compacted)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::storage::Selection;

    fn secret(key: &str, revision: i64, bytes: usize) -> KeyValue {
        let metadata = json!({"name": key.split_once('/').unwrap().1, "labels": {"owner": "helm"}});
        let secret = json!({"kind": "Secret", "apiVersion": "v1", "metadata": metadata,
            "type": "helm.sh/release.v1", "data": {"release": "A".repeat(bytes)}});
        KeyValue {
            key: format!("/secrets/{key}").into(),
            mod_revision: revision,
            version: 1,
            value: crate::storage::object::encode(&secret).into(),
            ..KeyValue::default()
        }
    }

    #[test]
    fn the_cache_holds_a_bounded_amount_of_large_secrets_and_never_passes_one_off_as_whole() {
        let resource = api::resource::find("", "v1", "secrets").unwrap();
        let cache = Cache::new(resource.clone(), "/secrets/".to_owned(), Arc::default());
        cache.fill(Default::default(), 1);
        cache.change(secret("a/small", 2, 100));
        cache.change(secret("kube-system/large", 3, 1 << 20));
        (0..20).for_each(|index| cache.change(secret(&format!("b/large{index}"), 4 + index, 1 << 20)));

        let page = cache.page(&Selection::of(resource, "b"), None, usize::MAX, None, 0).unwrap();
        assert!(page.objects.iter().all(|object| object.json().len() < 200 && object.size() > 1 << 20));
        assert!(page.objects.iter().all(|object| object.labels()["owner"] == "helm"));
        assert_eq!(page.objects[0].fields(&resource.selectable_fields)["type"], "helm.sh/release.v1");
        assert_eq!(page.objects.iter().filter_map(whole).count(), 3);

        let data =
            |namespace, name| Some(cache.get(namespace, name)?.value()["data"]["release"].as_str()?.len());
        assert_eq!(data("a", "small"), Some(100));
        assert_eq!(data("kube-system", "large"), Some(1 << 20));
        assert_eq!(data("b", "large19"), Some(1 << 20));
        assert!(cache.get("b", "large0").is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn a_reader_that_is_no_longer_polled_releases_its_permit() {
        static PERMITS: Semaphore = Semaphore::const_new(1);
        let second = Duration::from_secs(1);
        let mut stalled = Box::pin(spawn_with_permit(&PERMITS, tokio::time::sleep(second * 2)));
        assert!(tokio::time::timeout(second, &mut stalled).await.is_err());
        assert_eq!(PERMITS.available_permits(), 0);

        tokio::time::sleep(second * 2).await;
        assert_eq!(PERMITS.available_permits(), 1);
        assert!(stalled.await.is_ok());
    }
}
