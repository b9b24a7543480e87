//! A client that keeps writing, and remembers what was acknowledged.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use k8s_openapi::api::core::v1::ConfigMap;
use windlass_tests::lab::{Lab, eventually};

const INTERVAL: Duration = Duration::from_millis(250);
/// The timeout of a write. After it the write counts as unacknowledged, and the next one opens a new connection.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_WRITES: usize = 10_000;

/// Creates ConfigMaps until it is dropped.
pub(crate) struct Writer {
    acknowledged: Arc<Mutex<Vec<(String, Instant)>>>,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<Result<()>>>,
}

impl Writer {
    /// Starts creating ConfigMaps whose names begin with `prefix`.
    pub(crate) fn start(lab: &Lab, prefix: &'static str) -> Self {
        let (acknowledged, stop) = (Arc::<Mutex<Vec<_>>>::default(), Arc::<AtomicBool>::default());
        let (lab, list, stopped) = (lab.clone(), acknowledged.clone(), stop.clone());
        let write = async move {
            let mut client = lab.client()?;
            for number in (0..MAX_WRITES).take_while(|_| !stopped.load(Ordering::Relaxed)) {
                let name = format!("{prefix}-{number}");
                let map = serde_json::json!({ "metadata": { "namespace": "default", "name": name } });
                let (api, map) = (client.api::<ConfigMap>(), serde_json::from_value(map)?);
                // A machine that is merely slow must get a write through as well.
                let limit = if number % 8 == 7 { WRITE_TIMEOUT * 10 } else { WRITE_TIMEOUT };
                match tokio::time::timeout(limit, api.create(&map)).await {
                    Ok(Ok(_)) => list.lock().map_err(|_| anyhow!("poisoned"))?.push((name, Instant::now())),
                    _ => client = lab.client()?,
                }
                tokio::time::sleep(INTERVAL).await;
            }
            Ok(())
        };
        let run = || tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(write);
        Self { acknowledged, stop, thread: Some(std::thread::spawn(run)) }
    }

    /// The names acknowledged so far, with the times.
    pub(crate) fn acknowledged(&self) -> Vec<(String, Instant)> {
        self.acknowledged.lock().map(|list| list.clone()).unwrap_or_default()
    }

    /// Runs `event`, waits for further writes to succeed and checks that none so far is lost. Prints the longest pause.
    pub(crate) fn assert_survives(
        &self,
        lab: &Lab,
        what: &str,
        event: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        let first = self.acknowledged().len().saturating_sub(1);
        event()?;
        let count = self.acknowledged().len();
        let acknowledged = eventually(&format!("writes after: {what}"), || {
            let acknowledged = self.acknowledged();
            ensure!(acknowledged.len() >= count + 5, "no write succeeds");
            Ok(acknowledged)
        })?;
        let pause = acknowledged[first..].windows(2).map(|pair| pair[1].1 - pair[0].1).max();
        eprintln!("{what}: the longest pause between writes was {:.1?}", pause.unwrap_or_default());
        ensure_stored(lab, &acknowledged)
    }
}

/// Fails unless all of these ConfigMaps exist.
pub(crate) fn ensure_stored(lab: &Lab, acknowledged: &[(String, Instant)]) -> Result<()> {
    let listed = eventually("a list", || lab.kubectl("get configmaps -o name --request-timeout=20s"))?;
    let stored: std::collections::HashSet<_> =
        listed.lines().filter_map(|line| line.split('/').nth(1)).collect();
    let lost: Vec<_> =
        acknowledged.iter().map(|(name, _)| name).filter(|name| !stored.contains(&***name)).collect();
    ensure!(lost.is_empty(), "acknowledged writes are lost: {lost:?}");
    Ok(())
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(Ok(Err(error))) = self.thread.take().map(JoinHandle::join) {
            eprintln!("the writer ended early: {error:#}");
        }
    }
}
