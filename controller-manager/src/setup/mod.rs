//! Where controllers register, and the startup order. Upstream: `ControllerContext`.

mod rejections;
mod required_apis;
mod workers;

use std::sync::Arc;
use std::time::Duration;

use client::{Change, Client, Error, Recorder, WorkQueue};
use k8s_openapi::api::core::v1::Node;
use process::{Drain, Reloading};
use tracing::{info, warn};

pub(crate) use self::workers::holds_templates;
use crate::caches::{Caches, Informers, Shared};
use crate::context::Context;
use crate::discovery::RestMapper;
use crate::flags::Flags;
use crate::object_counts::ObjectCounts;

/// How often a reloaded file is checked for a change.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// Drops `status.images`, which is often most of a Node and which no controller reads. This is safe because
/// controllers only patch Nodes.
fn drop_images(node: &mut Node) {
    node.status.iter_mut().for_each(|status| status.images = None);
}

/// Where controllers add themselves: handlers now, workers once the caches are filled.
pub(crate) struct Setup {
    /// Acts as the controller that is being added.
    pub(crate) client: Client,
    /// Acts as the kubeconfig's user, who may list and watch everything.
    pub(crate) shared_client: Client,
    pub(crate) flags: Arc<Flags>,
    pub(crate) cloud: cloud::Provider,
    /// Makes clients for the members of a federation.
    pub(crate) connect: federation::Connect,
    /// Finds the members in which a federation's templates run.
    pub(crate) locator: federation::Locator,
    pub(crate) drain: Drain,
    pub(crate) informers: Informers,
    pub(crate) caches: Arc<Caches>,
    pub(crate) object_counts: Arc<ObjectCounts>,
    /// Records the events about reconciles that panic, overrun or meet undecodable objects.
    pub(crate) failure_recorder: Recorder,
    starts: Vec<Box<dyn FnOnce() + Send>>,
}

impl Setup {
    pub(crate) fn new(client: Client, flags: Flags, drain: Drain) -> Self {
        let mut informers = Informers::new(&client);
        informers.nodes = informers.nodes.trimmed(drop_images);
        let caches = Arc::new(informers.caches());
        let shared_client = client.clone();
        let (cloud, flags) = (flags.provider(), Arc::new(flags));
        let connect = Arc::new(Client::external);
        let failure_recorder = Recorder::new(&client, "controller-manager", "", &drain);
        Self {
            client,
            shared_client,
            flags,
            cloud,
            connect,
            locator: federation::Locator::default(),
            drain,
            informers,
            caches,
            object_counts: Arc::default(),
            failure_recorder,
            starts: Vec::new(),
        }
    }

    /// The context of the controller that is being added. `component` is the name that its events carry.
    pub(crate) fn context(&self, component: &str) -> Context {
        let recorder = Recorder::new(&self.client, component, "", &self.drain);
        Context {
            client: self.client.clone(),
            caches: self.caches.clone(),
            mapper: RestMapper::new(self.client.clone()),
            recorder,
            unconfirmed: Default::default(),
        }
    }

    /// Adds an event handler that feeds `queue` to the shared informer of a kind.
    pub(crate) fn watch<T: Shared, K: Send + 'static>(
        &mut self,
        queue: &WorkQueue<K>,
        handler: impl Fn(&Change<T>, &WorkQueue<K>, &Caches) + Send + Sync + 'static,
    ) {
        let (queue, caches) = (queue.clone(), self.caches.clone());
        T::shared_informer(&mut self.informers)
            .add_event_handler(move |change| handler(change, &queue, &caches));
    }

    /// Calls `start` once the caches have synced and this process leads. Nothing may act before that.
    pub(crate) fn when_synced(&mut self, start: impl FnOnce() + Send + 'static) {
        self.starts.push(Box::new(start));
    }

    /// Runs `task` periodically once the caches have synced. After an error or a panic it runs again in the next
    /// period.
    pub(crate) fn repeat<C, R>(
        &mut self,
        name: &'static str,
        period: Duration,
        state: C,
        task: fn(Arc<C>) -> R,
    ) where
        C: Send + Sync + 'static,
        R: Future<Output = Result<(), Error>> + Send + 'static,
    {
        let (drain, state) = (self.drain.clone(), Arc::new(state));
        self.when_synced(move || {
            drain.spawn_until_drain(name, async move {
                loop {
                    if let Ok(Err(error)) = process::contained_object(name, task(state.clone())).await {
                        warn!(name, %error, "periodic controller run failed; retrying in the next period");
                    }
                    tokio::time::sleep(period).await;
                }
            });
        });
    }

    /// Calls `changed` whenever the text of a file has changed.
    pub(crate) fn on_reload(&self, text: Reloading<String>, changed: impl Fn() + Send + 'static) {
        let mut known = text.current();
        self.drain.spawn_until_drain("reload", async move {
            loop {
                tokio::time::sleep(RELOAD_INTERVAL).await;
                let current = text.current();
                if current != known {
                    known = current;
                    changed();
                }
            }
        });
    }

    /// Starts the informers, calls `on_synced` when their caches have synced, and starts the workers once this
    /// process leads.
    pub(crate) async fn start(self, on_synced: impl FnOnce()) {
        self.informers.start(&self.drain);
        self.caches.synced(&self.shared_client).await;
        info!("caches are synced");
        on_synced();
        client::leader::leading(&self.shared_client).await;
        for start in self.starts {
            start();
        }
    }
}
