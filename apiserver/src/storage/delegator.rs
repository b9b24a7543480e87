//! Reads that the store serves when the watch cache lags, or no longer has the revision (upstream's `CacheDelegator`).

use std::sync::Arc;
use std::time::Duration;

use api::Resource;
use tokio::sync::Semaphore;

use super::cache::{Cache, Page};
use super::cacher::{Cacher, MAX_REVISION_WAIT, too_large};
use super::elision;
use super::fill::Pages;
use super::kv::{KvError, range_end};
use super::object::Object;
use super::select::Selection;
use crate::error::Error;
use crate::offload;

/// How long a read that is cheap for the store waits for the cache.
pub(super) const SHORT_WAIT: Duration = Duration::from_millis(100);
const MAX_STORE_PAGE: usize = 500;
/// Pages read from the stores at once. When all kubelets list together, most so queue until the cache has caught up.
pub(super) static STORE_PAGES: Semaphore = Semaphore::const_new(4);

impl Cacher {
    /// Reads an object as of revision `minimum` or later; `None` is a consistent read.
    pub(crate) async fn get(
        &self,
        resource: &Arc<Resource>,
        namespace: &str,
        name: &str,
        minimum: Option<i64>,
    ) -> Result<Option<Arc<Object>>, Error> {
        let cache = self.started(resource);
        if minimum.is_none() && self.store.encryption.may_have_lost_key(resource)
            || self.wait_or_delegate(minimum, SHORT_WAIT).await?.is_some()
            || !*cache.ready.borrow()
        {
            return Ok(self.store.get(resource, namespace, name).await?.map(Arc::new));
        }
        let Some(cached) = cache.get_elided(namespace, name) else {
            return cache.check_readable(namespace, name).map(|()| None);
        };
        match elision::whole(&cached) {
            None => Ok(self.store.get(resource, namespace, name).await?.map(Arc::new)),
            whole => Ok(whole),
        }
    }

    /// Waits for the cache to reach `minimum`, by default the store's revision. If it lags, returns the revision at
    /// which to list instead.
    pub(crate) async fn list_revision(
        &self,
        selection: &Selection,
        minimum: Option<i64>,
    ) -> Result<Option<i64>, Error> {
        let wait = if selection.key().is_some() { SHORT_WAIT } else { MAX_REVISION_WAIT };
        self.wait_or_delegate(minimum, wait).await
    }

    pub(super) async fn wait_or_delegate(
        &self,
        minimum: Option<i64>,
        wait: Duration,
    ) -> Result<Option<i64>, Error> {
        let wanted = match minimum {
            Some(minimum) => minimum,
            None => self.revision().await?,
        };
        if self.wait_for_revision(wanted, wait).await {
            return Ok(None);
        }
        let newest = self.revision().await?;
        if newest >= wanted {
            return Ok(Some(newest));
        }
        // As upstream, a revision in the future gets the whole timeout to arrive.
        let has_arrived = self.wait_for_revision(wanted, MAX_REVISION_WAIT - wait).await;
        if has_arrived { Ok(None) } else { Err(too_large(wanted, newest)) }
    }

    /// Up to `limit` objects that may be selected, after the key `after`: at revision `at`, else as the cache has them.
    /// Fails with [`Error::Expired`] if the revision is compacted.
    pub(crate) async fn page(
        &self,
        cache: &Cache,
        selection: &Selection,
        after: Option<&str>,
        limit: usize,
        at: Option<i64>,
    ) -> Result<Page, Error> {
        if at.is_some_and(|at| at < self.compacted()) {
            return Err(KvError::Compacted.into());
        }
        let mut permit = None;
        loop {
            if let Some(page) = cache.page(selection, after, limit, at, self.applied()) {
                let name = selection.fields.exact("metadata.name").unwrap_or_default();
                return cache
                    .check_readable(selection.scope.prefix.trim_end_matches('/'), name)
                    .map(|()| page);
            }
            if permit.is_some() {
                let at = at.expect("a cache always has its present state");
                return Box::pin(self.page_from_store(cache, selection, after, limit, at)).await;
            }
            permit = Some(offload::io(STORE_PAGES.acquire()).await);
        }
    }

    /// All objects of a selection, in the order of their keys. `at` is as for [`Cacher::page`].
    pub(crate) async fn list(
        &self,
        cache: &Cache,
        selection: &Selection,
        at: Option<i64>,
    ) -> Result<Vec<Arc<Object>>, Error> {
        let mut found = Vec::new();
        let mut after = None;
        loop {
            let Page { objects, remaining, .. } =
                self.page(cache, selection, after.as_deref(), usize::MAX, at).await?;
            after = objects.last().map(|object| object.key());
            found.extend(if selection.needs_conversion { objects } else { selection.filter(objects).await });
            if remaining == 0 {
                return Ok(found);
            }
        }
    }

    async fn page_from_store(
        &self,
        cache: &Cache,
        selection: &Selection,
        after: Option<&str>,
        limit: usize,
        revision: i64,
    ) -> Result<Page, Error> {
        let only = selection.key().filter(|_| after.is_none());
        let first = format!("{}{}", cache.prefix, only.as_ref().unwrap_or(&selection.scope.prefix));
        let end = if only.is_some() { Vec::new() } else { range_end(&first) };
        let from = after.map_or(first, |after| format!("{}{after}\0", cache.prefix));
        let mut pages = Pages { kv: &self.kv, end, limit: limit.min(MAX_STORE_PAGE) as i64, revision };
        let response = pages.read(from.as_bytes()).await?;
        let mut objects = Vec::new();
        for record in &response.kvs {
            offload::io(cache.fetch_key(record, Duration::MAX)).await;
            offload::charge(record.value.len()).await;
            let key = cache.suffix(record).ok_or_else(|| Error::internal("a stored key is not UTF-8"))?;
            objects.push(Arc::new(cache.open(key, record)?));
        }
        let remaining = usize::try_from(response.count).unwrap_or(0).saturating_sub(objects.len());
        Ok(Page { objects, revision, remaining })
    }
}
