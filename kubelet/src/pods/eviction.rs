//! Orders to end a pod for the node's sake: under pressure, over a storage limit, or for a critical pod.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::eviction_order::Eviction;
use crate::status::publisher::Report;

/// How long a caller waits for an evicted pod beyond one and a half grace periods.
const PATIENCE: Duration = Duration::from_secs(30);

struct Line {
    order: watch::Sender<Option<Eviction>>,
    wake: Arc<Notify>,
    reports: watch::Receiver<Report>,
}

/// The way to each pod's worker, by uid.
#[derive(Default)]
pub(crate) struct Evictions(Mutex<HashMap<String, Line>>);

/// An eviction under way.
pub(crate) struct Evicting {
    reports: watch::Receiver<Report>,
    limit: Duration,
}

impl Evicting {
    /// Waits until the pod's report is `done` or nothing is left of it; false if that takes too long.
    pub(crate) async fn until(&mut self, done: fn(&Report) -> bool) -> bool {
        tokio::time::timeout(self.limit, self.reports.wait_for(done)).await.is_ok()
    }
}

impl Evictions {
    /// Orders the eviction; `None` if the pod has no worker. A second order can only shorten the grace period.
    pub(crate) fn order(&self, pod: &Pod, eviction: Eviction) -> Option<Evicting> {
        let lines = self.0.lock();
        let line = lines.get(client::Object::uid(pod))?;
        let grace = eviction.grace_of(pod);
        line.order.send_modify(|order| {
            let first = order.get_or_insert(eviction);
            first.grace = Some(first.grace_of(pod).min(grace));
        });
        line.wake.notify_one();
        Some(Evicting { reports: line.reports.clone(), limit: grace * 3 / 2 + PATIENCE })
    }

    /// Connects a new worker. It gets the order in the pod's directory, if there is one.
    pub(super) fn connect(
        &self,
        uid: &str,
        directory: &Path,
        wake: Arc<Notify>,
        reports: watch::Receiver<Report>,
    ) -> watch::Receiver<Option<Eviction>> {
        let (order, orders) = watch::channel(Eviction::load(directory));
        self.0.lock().insert(uid.to_owned(), Line { order, wake, reports });
        orders
    }

    pub(super) fn disconnect(&self, uid: &str) {
        self.0.lock().remove(uid);
    }
}
