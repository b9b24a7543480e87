//! Holds back a controller while an API that it reads is not served. Its empty cache would pass for "no objects".

use std::sync::LazyLock;

use futures_util::FutureExt;
use prometheus::IntGaugeVec;
use tracing::{info, warn};

use super::Setup;
use crate::caches::Requirements;

static WAITING: LazyLock<IntGaugeVec> = LazyLock::new(|| {
    let help = "1 while a controller has not started because the API server does not serve a resource.";
    process::series::gauges("windlass_controller_waiting_for_api", help, &["name", "resource"])
});

impl Setup {
    /// Calls `register`, and starts the workers that it adds only once the required caches have synced.
    pub(crate) fn register(&mut self, name: &'static str, required: Requirements, register: fn(&mut Self)) {
        let first = self.starts.len();
        register(self);
        let starts = self.starts.split_off(first);
        let start = move || starts.into_iter().for_each(|start| start());
        let (caches, drain) = (self.caches.clone(), self.drain.clone());
        self.when_synced(move || {
            if required(&caches).iter().all(|cache| cache.listed().now_or_never().is_some()) {
                return start();
            }
            drain.spawn_until_drain(name, async move {
                for cache in required(&caches) {
                    if cache.listed().now_or_never().is_none() {
                        let resource = cache.resource();
                        warn!(
                            controller = name,
                            resource, "the controller will not start until the resource is served"
                        );
                        let waiting = WAITING.with_label_values(&[name, &resource]);
                        waiting.set(1);
                        cache.listed().await;
                        waiting.set(0);
                    }
                }
                info!(controller = name, "the required resources are served; starting the controller");
                start();
            });
        });
    }
}
