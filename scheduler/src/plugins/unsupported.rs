//! Pod fields that constrain placement in ways that are not implemented.

use crate::cache::Snapshot;
use crate::framework::{Cycle, Event, Plugin, Verdict};
use crate::node::PodInfo;

/// Keeps such a pod pending, with the field's name in its event, rather than run it without what it needs.
pub(crate) struct UnsupportedFields;

impl Plugin for UnsupportedFields {
    fn name(&self) -> &'static str {
        "UnsupportedFields"
    }

    fn woken_by(&self) -> &'static [Event] {
        &[]
    }

    fn begin<'a>(&self, pod: &'a PodInfo, _snapshot: &'a Snapshot) -> Result<Cycle<'a>, String> {
        if pod.pod.spec.as_ref().is_none_or(|spec| spec.scheduling_group.is_none()) {
            return Ok(Cycle::default());
        }
        let reason = "node(s) cannot honour spec.schedulingGroup (gang scheduling is not supported)";
        Ok(Cycle::filter(move |_| Verdict::never(reason)))
    }
}
