//! Connects the volumes to the node: CSI drivers, attachments and the local provisioner.

use std::path::PathBuf;
use std::sync::Arc;

use client::{Cache, Change, Client, Informer, Key, WorkQueue};
use k8s_openapi::api::core::v1::{Node, NodeStatus};
use process::Drain;
use tokio::sync::Notify;

use super::Volumes;
use super::csi::Csi;
use super::provisioner::{self, Provisioner};
use crate::events::Events;
use crate::plugins::Watcher;

/// Orders that are carried out at once, so that a long deletion holds up no creation.
const PROVISIONER_WORKERS: usize = 4;

/// Flags for volumes.
#[derive(Clone, Debug, clap::Args)]
#[group(id = "volume-flags")]
pub(crate) struct Flags {
    /// Directory for the volumes of the windlass.dev/local provisioner. Its mode is set to 0700.
    #[arg(long, default_value = "/var/lib/windlass/volumes")]
    pub(crate) local_volume_dir: PathBuf,
}

/// What [`Volumes::start`] needs.
pub(crate) struct Start {
    /// The API server.
    pub(crate) client: Client,
    /// The node's name.
    pub(crate) node: String,
    /// Flags.
    pub(crate) flags: Flags,
    /// Where events go.
    pub(crate) events: Events,
    /// Rung when the Node's status must be reported.
    pub(crate) news: Arc<Notify>,
}

/// The parts that exist after [`Volumes::start`].
pub(super) struct Started {
    pub(super) csi: Arc<Csi>,
    pub(super) node: Cache<Node>,
    pub(super) key: Key,
    pub(super) drain: Drain,
}

impl Volumes {
    /// Rebuilds the state of CSI volumes from disk, and watches the Node. Call it once, before any pod's worker
    /// runs and before the first status report.
    pub(crate) fn start(&self, start: Start, watcher: &mut Watcher, drain: &Drain) {
        let key = Key::new("", start.node.as_str());
        let csi = Csi::start(&start, &self.root, self.waiting.clone(), drain);
        watcher.handle("CSIPlugin", csi.drivers());

        let provisioner = Arc::new(Provisioner {
            client: start.client.clone(),
            node: key.clone(),
            directory: start.flags.local_volume_dir,
            users: self.users.clone(),
        });
        let queue = WorkQueue::<String>::new();
        queue.run("local-volumes", PROVISIONER_WORKERS, drain, move |name| {
            provisioner.clone().reconcile(name)
        });

        let (told, waiting) = (csi.clone(), self.waiting.clone());
        let informer = Informer::<Node>::new(&start.client).fields(&format!("metadata.name={}", key.name));
        let informer = informer.on_change(move |change: &Change<Node>| {
            let Some(new) = &change.new else { return };
            provisioner::ordered(new).for_each(|name| queue.add(name.to_owned()));
            let volumes = |node: &Node| {
                node.status
                    .as_ref()
                    .map(|status| (status.volumes_attached.clone(), status.volumes_in_use.clone()))
            };
            if change.old.as_ref().is_none_or(|old| volumes(old) != volumes(new)) {
                told.node_changed();
                waiting.ring();
            }
        });
        let started = Started { csi, node: informer.start(drain), key, drain: drain.clone() };
        assert!(self.started.set(started).is_ok(), "volumes are started once");
    }

    /// Sets `volumesInUse`. The status must be written, or given up, before the next call.
    pub(crate) fn advertise(&self, status: &mut NodeStatus) {
        if let Some(started) = self.started.get() {
            status.volumes_in_use = Some(started.csi.advertise()).filter(|names| !names.is_empty());
        }
    }
}
