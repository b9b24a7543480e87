//! A copy of the cluster in which nodes come and go and pods are placed by the scheduler's filters.

use std::sync::Arc;

use crate::cache::Snapshot;
use crate::framework::{Plugin, first_fit};
use crate::node::{NodeInfo, PodInfo};

/// Cheap to clone.
#[derive(Clone)]
pub(super) struct Simulation<'a> {
    plugins: &'a [Box<dyn Plugin>],
    pub(super) snapshot: Snapshot,
}

impl<'a> Simulation<'a> {
    pub(super) fn new(plugins: &'a [Box<dyn Plugin>], snapshot: Snapshot) -> Self {
        Self { plugins, snapshot }
    }

    pub(super) fn len(&self) -> usize {
        self.snapshot.nodes.len()
    }

    /// The node gets the next index.
    pub(super) fn add(&mut self, node: NodeInfo) {
        Arc::make_mut(&mut self.snapshot.nodes).push(Arc::new(node));
    }

    pub(super) fn remove(&mut self, name: &str) -> Option<Arc<NodeInfo>> {
        let index = self.snapshot.nodes.iter().position(|node| node.name() == name)?;
        Some(Arc::make_mut(&mut self.snapshot.nodes).remove(index))
    }

    /// Puts the pod on the first node from index `first` on that it fits, or says why the last one does not do.
    pub(super) fn place(&mut self, pod: &Arc<PodInfo>, first: usize) -> Result<(), String> {
        self.snapshot.effort = Arc::default();
        let index = first_fit(self.plugins, pod, &self.snapshot, first)?;
        Arc::make_mut(&mut Arc::make_mut(&mut self.snapshot.nodes)[index]).add(pod.clone());
        Ok(())
    }
}
