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
        let reason = match &pod.pod.spec {
            Some(spec) if spec.resource_claims.as_ref().is_some_and(|claims| !claims.is_empty()) => {
                "node(s) cannot allocate spec.resourceClaims (dynamic resource allocation is not supported)"
            }
            Some(spec) if spec.scheduling_group.is_some() => {
                "node(s) cannot honour spec.schedulingGroup (gang scheduling is not supported)"
            }
            _ => return Ok(Cycle::default()),
        };
        Ok(Cycle::filter(move |_| Verdict::never(reason)))
    }
}
