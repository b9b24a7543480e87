//! The proxy's real informers and sync, stopped at each point where the sync waits for the kernel.

use std::pin::pin;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use client::Client;
use futures_util::FutureExt;
use process::Drain;
use tokio::runtime::{Builder, Runtime};
use tokio::task::spawn_blocking;
use windlass_proxy::cluster::Cluster;
use windlass_proxy::sync::NodeNetwork;

use super::api::MemoryApi;
use crate::METRICS;
use crate::lab::Lab;

/// More syncs than the lists and one change can cause.
const MAX_SYNCS: usize = 10;

pub(super) struct SteppedProxy<'a> {
    lab: &'a Lab,
    network: NodeNetwork,
    pub cluster: Cluster,
    runtime: Runtime,
}

impl<'a> SteppedProxy<'a> {
    /// Starts a proxy on the lab's node, and lets it settle.
    pub(super) fn start(lab: &'a Lab, api: &Arc<MemoryApi>) -> Self {
        let runtime = Builder::new_current_thread()
            .enable_all()
            .start_paused(true)
            .max_blocking_threads(1)
            .build()
            .unwrap();
        let cluster = runtime
            .block_on(async { Cluster::watch(&Client::over(api.clone()).unwrap(), "here", &Drain::new()) });

        let mut proxy = Self { lab, network: lab.network(), cluster, runtime };
        proxy.settle();
        proxy
    }

    /// Runs one sync. At each of its waits, what `meanwhile` writes reaches the caches.
    pub(super) fn sync(&mut self, mut meanwhile: impl FnMut() + Send) {
        let stepped = async {
            deliver_events().await;
            let mut sync = pin!(self.network.sync(&self.cluster, &METRICS));
            loop {
                // While the only blocking thread is taken, the sync cannot get past its next call to the kernel.
                let (release, released) = mpsc::channel::<()>();
                spawn_blocking(move || released.recv());
                let outcome = sync.as_mut().now_or_never();
                drop(release);
                if let Some(outcome) = outcome {
                    return outcome.unwrap();
                }

                meanwhile();
                deliver_events().await;
            }
        };
        self.lab.within("node", || self.runtime.block_on(stepped));
    }

    /// Syncs until no change is pending.
    pub(super) fn settle(&mut self) {
        for _ in 0..MAX_SYNCS {
            self.lab.within("node", || self.runtime.block_on(deliver_events()));
            if self.cluster.changed().now_or_never().is_none() {
                return;
            }
            self.sync(|| ());
        }
        panic!("the proxy keeps syncing although nothing changes");
    }
}

/// Paused time moves only once every task is idle, blocking ones included.
async fn deliver_events() {
    tokio::time::sleep(Duration::from_millis(1)).await;
}
