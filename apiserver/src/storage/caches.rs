//! The watch caches of all resources in use, whichever store they are in.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use api::Resource;
use process::Drain;

use super::cache::Cache;
use super::cacher::Cacher;
use super::delegator::SHORT_WAIT;
use super::object::Object;
use super::select::Selection;
use super::store::Store;
use crate::error::Error;

/// The watch caches.
pub(crate) struct Caches {
    store: Store,
    cachers: Vec<Arc<Cacher>>,
    /// The caches of built-in resources, which are never dropped, by group and plural. Each write consults several.
    builtin: HashMap<(&'static str, &'static str), OnceLock<Arc<Cache>>>,
}

impl Caches {
    /// Starts watching the stores.
    pub(crate) fn start(store: Store, drain: &Drain) -> Arc<Self> {
        let cachers = store.clients().map(|kv| Cacher::start(store.clone(), kv.clone(), drain)).collect();
        let builtin =
            api::builtin().iter().map(|one| ((&*one.group, &*one.plural), OnceLock::new())).collect();
        Arc::new(Self { store, cachers, builtin })
    }

    /// The cacher of each store, the main one first.
    pub(crate) fn cachers(&self) -> &[Arc<Cacher>] {
        &self.cachers
    }

    /// The cacher of a resource's store. Revisions of different stores are not comparable.
    pub(crate) fn cacher(&self, resource: &Resource) -> &Arc<Cacher> {
        &self.cachers[self.store.index_of(resource)]
    }

    /// The filled cache of a built-in resource.
    pub(crate) async fn of(&self, group: &str, plural: &str) -> Result<Arc<Cache>, Error> {
        let slot = self.builtin.get(&(group, plural));
        if let Some(cache) = slot.and_then(OnceLock::get).filter(|cache| *cache.ready.borrow()) {
            return Ok(cache.clone());
        }
        // Boxed, so that no caller reserves space for the wait.
        let cache = Box::pin(self.cache(builtin(group, plural)?)).await?;
        if let Some(slot) = slot {
            slot.get_or_init(|| cache.clone());
        }
        Ok(cache)
    }

    /// Reads a built-in object consistently; fails with 404 if it does not exist.
    pub(crate) async fn live(
        &self,
        group: &str,
        plural: &str,
        namespace: &str,
        name: &str,
    ) -> Result<Arc<Object>, Error> {
        let resource = builtin(group, plural)?;
        let found = self.cacher(resource).get(resource, namespace, name, None).await?;
        found.ok_or_else(|| Error::not_found(&**resource, name))
    }

    /// Lists a built-in resource consistently, in the order of keys. An empty `namespace` is all.
    pub(crate) async fn live_list(
        &self,
        group: &str,
        plural: &str,
        namespace: &str,
    ) -> Result<Vec<Arc<Object>>, Error> {
        let cache = self.of(group, plural).await?;
        let cacher = self.cacher(&cache.resource);
        let at = cacher.wait_or_delegate(None, SHORT_WAIT).await?;
        let revision = at.unwrap_or_else(|| cacher.applied());

        let mut objects =
            Box::pin(cacher.list(&cache, &Selection::of(&cache.resource, namespace), at)).await?;
        cacher.load_elided(&cache, &mut objects, revision).await?;
        Ok(objects)
    }

    /// The filled cache of a built-in resource, failing if any object is unreadable. For policies, of which none may be
    /// missed.
    pub(crate) async fn of_readable(&self, group: &str, plural: &str) -> Result<Arc<Cache>, Error> {
        let cache = self.of(group, plural).await?;
        cache.check_readable("", "").map(|()| cache)
    }

    /// The filled cache of a resource. The first call starts it.
    pub(crate) async fn cache(&self, resource: &Arc<Resource>) -> Result<Arc<Cache>, Error> {
        self.cacher(resource).cache(resource).await
    }

    /// Waits until a resource's cache has every write acknowledged before this call.
    pub(crate) async fn fresh(&self, resource: &Resource) -> Result<(), Error> {
        self.cacher(resource).fresh().await
    }

    /// Waits as [`Caches::fresh`] does for all resources of a built-in group, with one read of each of their stores.
    pub(crate) async fn fresh_group(&self, group: &str) -> Result<(), Error> {
        for (index, cacher) in self.cachers.iter().enumerate() {
            if api::builtin().iter().any(|one| one.group == group && self.store.index_of(one) == index) {
                cacher.fresh().await?;
            }
        }
        Ok(())
    }

    /// The cacher of the main store, which has all CRDs and custom resources.
    pub(crate) fn main(&self) -> &Cacher {
        &self.cachers[0]
    }

    /// How many objects of a resource there are, if its cache is in use.
    pub(crate) fn count(&self, resource: &Resource) -> usize {
        self.cacher(resource).existing(resource).map_or(0, |cache| cache.len())
    }

    /// The size of an object, if its cache is in use.
    pub(crate) fn size(&self, resource: &Resource, namespace: &str, name: &str) -> usize {
        let cache = self.cacher(resource).existing(resource);
        cache.and_then(|cache| cache.get_elided(namespace, name)).map_or(0, |object| object.size())
    }

    /// An object, possibly stale, if its cache is in use.
    pub(crate) fn peek(&self, resource: &Resource, namespace: &str, name: &str) -> Option<Arc<Object>> {
        self.cacher(resource).existing(resource)?.get(namespace, name)
    }

    /// An object, possibly stale, or from the store if the cache lacks it.
    pub(crate) async fn get_or_live(
        &self,
        resource: &Arc<Resource>,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Arc<Object>>, Error> {
        match self.cacher(resource).started(resource).get(namespace, name) {
            None => Ok(self.store.get(resource, namespace, name).await?.map(Arc::new)),
            found => Ok(found),
        }
    }

    /// The resources whose caches are in use, and how many objects each has.
    pub(crate) fn counts(&self) -> Vec<(Arc<Resource>, usize)> {
        let caches = self.cachers.iter().flat_map(|cacher| cacher.all());
        caches.map(|cache| (cache.resource.clone(), cache.len())).collect()
    }
}

fn builtin(group: &str, plural: &str) -> Result<&'static Arc<Resource>, Error> {
    let known = api::builtin().iter().find(|resource| resource.plural == plural && resource.group == group);
    known.ok_or_else(|| Error::internal(format!("there is no built-in resource {plural}.{group}")))
}
