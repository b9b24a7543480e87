//! Runs a controller's sync for the keys of its queue, and decides which keys are skipped.

use std::fmt::Display;
use std::future::ready;
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use client::{Client, Error, EventType, Key, Next, Object, WorkQueue};
use futures_util::TryFutureExt;
use futures_util::future::{BoxFuture, Either};
use k8s_openapi::api::core::v1::{Namespace, ObjectReference};
use parking_lot::Mutex;
use tracing::warn;

use super::Setup;
use super::rejections::Rejections;
use crate::caches::{Caches, Shared, subject};
use crate::steps::SyncError;

/// How often a key is retried while its object, or a dependent, cannot be decoded.
const UNDECODABLE_RETRY_DELAY: Duration = Duration::from_secs(30);

/// Boxed, so that the workers' code exists once for each type of key, and an idle worker holds no future.
type Reconcile<K> = Box<dyn Fn(K) -> BoxFuture<'static, Result<Next, SyncError>> + Send + Sync>;
/// Finds the object that gets the Warning event if a key's sync panics, overruns or is skipped.
type Subject<K> = Arc<dyn Fn(&Caches, &K) -> Option<ObjectReference> + Send + Sync>;

/// The workers of one queue. They start once the caches have synced.
#[must_use]
pub(crate) struct Workers<'a, K> {
    setup: &'a mut Setup,
    name: &'static str,
    count: usize,
    queue: WorkQueue<K>,
    /// Gives a key's namespace, if it matters whether that holds federation templates.
    namespace_of: Option<fn(&K) -> &str>,
    /// Whether the other namespaces are skipped, instead of those of templates.
    wants_templates: bool,
    skips_undecodable: bool,
}

impl Setup {
    pub(crate) fn workers<K>(
        &mut self,
        name: &'static str,
        count: usize,
        queue: &WorkQueue<K>,
    ) -> Workers<'_, K> {
        Workers {
            setup: self,
            name,
            count,
            queue: queue.clone(),
            namespace_of: None,
            wants_templates: false,
            skips_undecodable: true,
        }
    }
}

impl<K: Clone + Eq + Hash + Ord + Display + Send + Sync + 'static> Workers<'_, K> {
    /// By default a key is skipped while its object, or a dependent, cannot be decoded: the caches would show an old
    /// version or none.
    pub(crate) fn include_undecodable(self) -> Self {
        Self { skips_undecodable: false, ..self }
    }

    /// Calls `sync` for each key. `subject` finds the key's object, if it stands for a single one.
    pub(crate) fn sync_keys<C: Send + Sync + 'static, R, E>(
        self,
        subject: impl Fn(&Caches, &K) -> Option<ObjectReference> + Send + Sync + 'static,
        controller: impl Into<Arc<C>>,
        sync: impl Fn(Arc<C>, K) -> R + Send + Sync + 'static,
    ) where
        R: Future<Output = Result<Next, E>> + Send + 'static,
        E: Into<SyncError> + Send + 'static,
    {
        let controller = controller.into();
        self.start(
            Arc::new(subject),
            Box::new(move |key| Box::pin(sync(controller.clone(), key).err_into())),
        );
    }

    fn start(self, subject: Subject<K>, reconcile: Reconcile<K>) {
        let Self { setup, name, count, queue, namespace_of, wants_templates, skips_undecodable } = self;
        let (caches, recorder, object) =
            (setup.caches.clone(), setup.failure_recorder.clone(), subject.clone());
        queue.supervise(move |key, failure| {
            if let Some(object) = object(&caches, key) {
                recorder.event(object, EventType::Warning, failure.reason(), format!("{name}: {failure}"));
            }
        });
        let (caches, recorder) = (setup.caches.clone(), setup.failure_recorder.clone());
        let rejections = Mutex::new(Rejections::new());
        let shared = Arc::new((
            caches,
            recorder,
            setup.shared_client.clone(),
            subject,
            reconcile,
            queue.clone(),
            rejections,
        ));
        let gated = move |key: K| {
            let shared = shared.clone();
            async move {
                let (caches, recorder, client, subject, reconcile, queue, rejections) = &*shared;
                if skips_undecodable
                    && let Some(object) = subject(caches, &key).filter(|it| caches.is_unreadable(it))
                {
                    let message = "not reconciled: this object, or one that it controls, cannot be decoded";
                    recorder.event(object, EventType::Warning, "Undecodable", message);
                    return Ok(Next::After(UNDECODABLE_RETRY_DELAY));
                }

                let namespace = namespace_of.map(|of| of(&key));
                if let Some(namespace) = namespace
                    && holds_templates(caches, client, namespace).await? != wants_templates
                {
                    return Ok(Next::Wait);
                }

                let result = reconcile(key.clone()).await.map_err(|SyncError { error, next }| {
                    if let Next::After(delay) = next {
                        queue.add_after(key.clone(), delay);
                    }
                    error
                });

                let Some(namespace) = namespace else { return result };
                match &result {
                    Ok(_) => {
                        let woken = rejections.lock().remove(namespace, &key, &mut rand::rng());
                        woken.into_iter().for_each(|other| queue.add(other));
                    }
                    Err(error) if error.code() == Some(403) => {
                        if let Some(delay) = rejections.lock().insert(namespace, &key, &mut rand::rng()) {
                            warn!(name, %key, %error, ?delay, "many reconciles in this namespace are forbidden; retrying");
                            return Ok(Next::After(delay));
                        }
                    }
                    Err(_) => {}
                }
                result
            }
        };
        let drain = setup.drain.clone();
        setup.when_synced(move || queue.run(name, count, &drain, gated));
    }
}

impl Workers<'_, Key> {
    /// Skips the namespaces of a federation's templates, which run in member clusters and not here.
    pub(crate) fn skip_templates(self) -> Self {
        Self { namespace_of: Some(|key| &key.namespace), ..self }
    }

    /// Skips all namespaces but those of a federation's templates.
    pub(crate) fn only_templates(self) -> Self {
        Self { wants_templates: true, ..self.skip_templates() }
    }

    /// Calls `sync` with the cached object of each key, if there is one.
    pub(crate) fn sync_objects<T: Shared, C: Send + Sync + 'static, R, E>(
        self,
        controller: impl Into<Arc<C>>,
        sync: impl Fn(Arc<C>, Arc<T>) -> R + Send + Sync + 'static,
    ) where
        R: Future<Output = Result<Next, E>> + Send + 'static,
        E: Into<SyncError> + Send + 'static,
    {
        let cache = T::cache(&self.setup.caches).clone();
        self.sync_keys::<C, _, E>(subject::<T>, controller, move |controller, key| match cache.get(&key) {
            Some(object) => Either::Left(sync(controller, object)),
            None => Either::Right(ready(Ok(Next::Wait))),
        });
    }
}

/// The label is immutable, so the cache is trusted unless the namespace is terminating and may have been recreated.
pub(crate) async fn holds_templates(
    caches: &Caches,
    client: &Client,
    namespace: &str,
) -> Result<bool, Error> {
    let key = Key::new("", namespace);
    Ok(match caches.namespaces.get(&key) {
        Some(cached) if !cached.is_terminating() => federation::holds_templates(&cached),
        _ if namespace.is_empty() => false,
        _ => client.api::<Namespace>().get(&key).await?.as_ref().is_some_and(federation::holds_templates),
    })
}
