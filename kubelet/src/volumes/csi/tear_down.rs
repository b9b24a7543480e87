//! Unpublishes and unstages volumes that pods have released, with retries.

use std::sync::Arc;
use std::time::Duration;

use process::{Backoff, error_chain};
use proto::csi::{NodeUnpublishVolumeRequest, NodeUnstageVolumeRequest};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};
use tracing::warn;

use super::driver::request;
use super::record::Layout;
use super::{Csi, Record, Volume};
use crate::error::Result;
use crate::host::path_string;

const TEAR_DOWN_RETRY: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(120));

impl Csi {
    /// Starts to unpublish the pod's volumes, and waits at most `wait` for that. Retries continue after an error,
    /// and a later call returns their result.
    pub(in crate::volumes) async fn release(
        self: &Arc<Self>,
        uid: &str,
        wait: Duration,
    ) -> Result<(), String> {
        self.tokens.forget(uid);
        let (mut changes, deadline) = (self.changes.subscribe(), Instant::now() + wait);
        for volume in self.state.lock().volumes.values_mut() {
            let users = volume.users.iter_mut().filter(|((owner, _), _)| owner == uid);
            if users.fold(false, |is_new, (_, user)| !std::mem::replace(&mut user.is_leaving, true) | is_new)
            {
                self.schedule_tear_down(volume);
            }
        }
        while let Some((name, error)) = self.remaining(uid) {
            let error = match error {
                Some(error) => error,
                None if timeout_at(deadline, changes.changed()).await.is_ok() => continue,
                None => "the driver has not unpublished it yet".to_owned(),
            };
            return Err(format!("UnmountVolume.TearDown failed for volume {name:?} : {error}"));
        }
        Ok(())
    }

    /// Starts or wakes the volume's teardown task.
    pub(super) fn schedule_tear_down(self: &Arc<Self>, volume: &mut Volume) {
        if let Some(wake) = &volume.tear_down {
            return wake.notify_one();
        }
        let wake = volume.tear_down.insert(Arc::default()).clone();
        let task = self.clone().tear_down(volume.record.unique_name(), volume.lock.clone(), wake);
        self.drain.spawn_until_drain("csi teardown", task);
    }

    /// A volume that the pod still uses, with the last error; one that has failed comes first.
    fn remaining(&self, uid: &str) -> Option<(String, Option<String>)> {
        let state = self.state.lock();
        let users =
            state.volumes.values().flat_map(|volume| &volume.users).filter(|((owner, _), _)| owner == uid);
        let ((_, name), user) = users.max_by_key(|(_, user)| user.error.is_some())?;
        Some((name.clone(), user.error.clone()))
    }

    async fn tear_down(self: Arc<Self>, name: String, lock: Arc<tokio::sync::Mutex<()>>, wake: Arc<Notify>) {
        let mut registered = self.registry.registered.subscribe();
        let mut delay = TEAR_DOWN_RETRY.initial;
        loop {
            let guard = lock.lock().await;
            let attempt =
                process::contained(self.attempt(&name)).await.unwrap_or_else(|panicked| Err(panicked.into()));
            drop(guard);
            match attempt {
                Ok(true) => return,
                Ok(false) => continue,
                Err(error) => {
                    warn!(volume = name, error = error_chain(&error), "cannot tear down a CSI volume")
                }
            }
            tokio::select! {
                () = sleep(delay) => delay = TEAR_DOWN_RETRY.next(delay),
                () = wake.notified() => {}
                _ = registered.changed() => delay = TEAR_DOWN_RETRY.initial,
            }
        }
    }

    /// Makes one teardown attempt under the volume's lock. Returns whether nothing is left to do.
    async fn attempt(&self, name: &str) -> Result<bool> {
        let (record, leaving, is_unused) = {
            let mut state = self.state.lock();
            let Some(volume) = state.volumes.get_mut(name) else { return Ok(true) };
            let users = volume.users.iter_mut().filter(|(_, user)| user.is_leaving);
            let leaving: Vec<_> = users
                .map(|(key, user)| {
                    user.published = None;
                    (key.clone(), user.record.clone())
                })
                .collect();
            if leaving.is_empty() && !volume.users.is_empty() {
                volume.tear_down = None;
                return Ok(true);
            }
            // Even a failed unstage may have undone a part.
            volume.is_staged &= !volume.users.is_empty();
            (volume.record.clone(), leaving, volume.users.is_empty())
        };
        if is_unused {
            return self.unstage_and_forget(&record).await;
        }
        let mut result = Ok(false);
        for (key, record) in leaving {
            match self.unpublish(&record, &key.0).await {
                // The pod may have come back meanwhile, and waits for the lock.
                Ok(()) => {
                    _ = self.with_volume(&record, |volume| {
                        volume.users.retain(|other, user| *other != key || !user.is_leaving)
                    })
                }
                Err(error) => {
                    self.with_user(&record, &key.0, |user| user.error = Some(error_chain(&error)));
                    result = Err(error);
                }
            }
            self.changes.send_replace(());
        }
        result
    }

    async fn unpublish(&self, record: &Record, uid: &str) -> Result<()> {
        if self.layout.is_published(record, uid) {
            let driver = self.registry.get(&record.driver)?;
            let unpublish = request(NodeUnpublishVolumeRequest {
                volume_id: record.handle.clone(),
                target_path: path_string(&self.layout.target(record, uid)),
            });
            driver.call("NodeUnpublishVolume", driver.client().node_unpublish_volume(unpublish)).await?;
        }
        let uid = uid.to_owned();
        self.on_disk(record, move |layout, record| layout.end_publish(record, &uid)).await
    }

    /// Unstages the volume and, unless a pod has come for it meanwhile, lets it be detached.
    async fn unstage_and_forget(&self, record: &Record) -> Result<bool> {
        let name = record.unique_name();
        if let Err(error) = self.unstage(record).await {
            let message = format!("UnmountDevice failed for volume {name:?} : {}", error_chain(&error));
            self.events.node_warning(&self.layout.node, "FailedUnmountDevice", message);
            return Err(error);
        }
        let mut state = self.state.lock();
        if state.volumes.get(&name).is_some_and(|volume| !volume.users.is_empty()) {
            return Ok(false);
        }
        state.volumes.remove(&name);
        if state.advertised.contains(&name) {
            self.status_changed.notify_one();
        }
        Ok(true)
    }

    async fn unstage(&self, record: &Record) -> Result<()> {
        if self.on_disk(record, |layout, record| Ok(layout.has_unknown_user(record))).await? {
            return Err("a pod with an unreadable vol_data.json may still use it".into());
        }
        if self.layout.is_staged(record) {
            let driver = self.registry.get(&record.driver)?;
            // Upstream's kubelet also writes the record for drivers that do not stage.
            if driver.capabilities().await?.stage {
                let unstage = request(NodeUnstageVolumeRequest {
                    volume_id: record.handle.clone(),
                    staging_target_path: path_string(&self.layout.staging(record)),
                });
                driver.call("NodeUnstageVolume", driver.client().node_unstage_volume(unstage)).await?;
            }
        }
        self.on_disk(record, Layout::end_use).await
    }
}
