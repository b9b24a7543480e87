//! Lists a resource from the store into its cache. Decoding runs on a blocking thread while the next page is read, so
//! that a large resource delays no request for another.

use std::sync::Arc;
use std::time::Duration;

use proto::etcd::RangeResponse;
use tokio::task::{JoinError, spawn_blocking};

use super::cache::Cache;
use super::kv::{Kv, KvError, range_end, revision};

/// Objects read at once.
const PAGE_SIZE: i64 = 5_000;
/// A smaller resource is not worth a thread.
const MAX_INLINE_BYTES: usize = 1 << 20;

/// Replaces the contents of a cache. `kms_timeout` is the timeout of a KMS plugin for one record.
pub(super) async fn fill(kv: &Kv, cache: &Arc<Cache>, kms_timeout: Duration) -> Result<(), KvError> {
    let mut pages = Pages { kv, end: range_end(&cache.prefix), limit: PAGE_SIZE, revision: 0 };
    let mut page = pages.read(cache.prefix.as_bytes()).await?;
    pages.revision = revision(page.header);
    let (mut objects, at) = (Default::default(), pages.revision);
    let mut bytes = 0;
    let failed = |error: JoinError| KvError::Rejected(error.to_string());
    loop {
        for record in &page.kvs {
            bytes += record.value.len();
            cache.fetch_key(record, kms_timeout).await;
        }
        let next = page.kvs.last().filter(|_| page.more).map(|last| [&last.key[..], &[0]].concat());
        let (records, decoder) = (page.kvs, cache.clone());
        let decode = move || {
            records.iter().for_each(|record| decoder.decode_into(record, &mut objects));
            objects
        };
        let Some(next) = next else {
            if bytes <= MAX_INLINE_BYTES {
                cache.fill(decode(), at);
                return Ok(());
            }
            let cache = cache.clone();
            return spawn_blocking(move || cache.fill(decode(), at)).await.map_err(failed);
        };
        let decoding = spawn_blocking(decode);
        page = pages.read(&next).await?;
        objects = decoding.await.map_err(failed)?;
    }
}

/// A range of keys, read page by page.
pub(super) struct Pages<'a> {
    pub(super) kv: &'a Kv,
    pub(super) end: Vec<u8>,
    pub(super) limit: i64,
    /// 0 for the newest.
    pub(super) revision: i64,
}

impl Pages<'_> {
    pub(super) async fn read(&mut self, from: &[u8]) -> Result<RangeResponse, KvError> {
        loop {
            match self.kv.range(from, &self.end, self.limit, self.revision).await {
                // Large objects make a page larger than a message may be.
                Err(KvError::TooLarge) if self.limit > 1 => self.limit = (self.limit / 8).max(1),
                page => return page,
            }
        }
    }
}
