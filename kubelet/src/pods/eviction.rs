//! Orders to end a pod for the node's sake: under pressure, over a storage limit, or for a critical pod.

use std::collections::HashMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::{Notify, watch};
use tracing::warn;

use super::{checkpoint, stop};
use crate::status::publisher::Report;

const FILE: &str = "eviction.json";
const EVICTED: &str = "Evicted";
/// The reason of a pod that made room for a critical one.
pub(crate) const PREEMPTING: &str = "Preempting";
/// How long a caller waits for an evicted pod beyond one and a half grace periods.
const PATIENCE: Duration = Duration::from_secs(30);

/// Why and how a pod is ended as `Failed`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Eviction {
    /// For `status.reason`.
    pub(crate) reason: &'static str,
    /// For `status.message`.
    pub(crate) message: String,
    /// Shortens the pod's own grace period; zero kills at once.
    pub(crate) grace: Option<Duration>,
    /// The message of the `DisruptionTarget` condition, if the pod is to get one.
    pub(crate) disruption: Option<String>,
}

impl Eviction {
    /// The grace period that the pod gets.
    pub(super) fn grace_of(&self, pod: &Pod) -> Duration {
        self.grace.unwrap_or(Duration::MAX).min(stop::grace(pod))
    }

    /// Checkpoints the order. A failure stops nothing: a full disk is a reason to evict.
    pub(super) fn save(&self, directory: &Path) {
        let Self { reason, message, grace, disruption } = self;
        let seconds = grace.map(|grace| grace.as_secs());
        let order =
            json!({"reason": reason, "message": message, "graceSeconds": seconds, "disruption": disruption});
        if let Err(error) = checkpoint::save(&directory.join(FILE), order, true) {
            warn!(directory = %directory.display(), %error, "cannot checkpoint the pod's eviction");
        }
    }

    /// The order that an earlier kubelet did not get to report.
    fn load(directory: &Path) -> Option<Self> {
        let order = checkpoint::load(&directory.join(FILE)).inspect_err(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                warn!(directory = %directory.display(), %error, "cannot read the pod's eviction");
            }
        });
        let order = order.ok()?;
        Some(Self {
            reason: if order["reason"] == PREEMPTING { PREEMPTING } else { EVICTED },
            message: order["message"].as_str().unwrap_or_default().to_owned(),
            grace: order["graceSeconds"].as_u64().map(Duration::from_secs),
            disruption: order["disruption"].as_str().map(str::to_owned),
        })
    }
}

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
