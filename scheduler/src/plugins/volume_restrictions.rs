//! Claims that only one pod may use at a time.

use client::Key;

use super::volumes::claims;
use crate::cache::Snapshot;
use crate::framework::{Cycle, Event, Plugin, Verdict};
use crate::node::PodInfo;

const IN_USE: &str = "node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod access mode already in-use by another pod";

/// Keeps a pod pending while another uses one of its `ReadWriteOncePod` claims (KEP-2485).
pub(crate) struct VolumeRestrictions;

impl Plugin for VolumeRestrictions {
    fn name(&self) -> &'static str {
        "VolumeRestrictions"
    }

    fn woken_by(&self) -> &'static [Event] {
        &[Event::PodGone, Event::Volume, Event::Node]
    }

    fn begin<'a>(&self, pod: &'a PodInfo, snapshot: &'a Snapshot) -> Result<Cycle<'a>, String> {
        let mut exclusive = Vec::<Key>::new();
        for key in claims(pod) {
            let claim = snapshot.volumes.claim(&key)?;
            let mut modes = claim.spec.iter().flat_map(|spec| spec.access_modes.iter().flatten());
            if modes.any(|mode| mode == "ReadWriteOncePod") {
                exclusive.push(key);
            }
        }
        let others = snapshot.nodes.iter().flat_map(|node| &node.pods);
        let mut used =
            others.filter(|other| other.key.namespace == pod.key.namespace).flat_map(|other| claims(other));
        if !exclusive.is_empty() && used.any(|key| exclusive.contains(&key)) {
            return Ok(Cycle::filter(|_| Verdict::not_now(IN_USE)));
        }
        Ok(Cycle::default())
    }
}
