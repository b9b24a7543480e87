//! The lookup of namespaces, which must not miss one that was just created.

use std::sync::Arc;

use super::{Caches, Object, Store};
use crate::error::Error;

/// A namespace, from the store if the cache does not have it yet.
pub(crate) async fn namespace(store: &Store, caches: &Caches, name: &str) -> Result<Arc<Object>, Error> {
    let cache = caches.of("", "namespaces").await?;
    if let Some(found) = cache.get("", name) {
        return Ok(found);
    }
    let newest = store.get(&cache.resource, "", name).await?;
    newest.map(Arc::new).ok_or_else(|| Error::not_found(&*cache.resource, name))
}
