//! The responses to `Inspect` and `InspectCluster` as the first 0.3.0 has them. With `apply --from`, either the
//! workstation or the helper may be of that release.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::cluster::record::ClusterRecord;
use crate::commands::model::labels::NodeMetadata;
use crate::commands::model::observed::{ClusterView, ControlPlaneView, Member, NodeView, ReleaseState};
use crate::config::ClusterConfig;

#[derive(Serialize, Deserialize)]
struct View {
    config: ClusterConfig,
    /// Also the control planes that have no Node.
    nodes: BTreeMap<String, Node>,
}

#[derive(Default, Serialize, Deserialize)]
struct Node {
    control_plane: bool,
    is_ready: bool,
    present: NodeMetadata,
    applied: NodeMetadata,
}

/// Whether a response has the released form.
pub(super) fn matches(response: &Value) -> bool {
    response.get("is_stale").is_some() || response.get("nodes").is_some() && response.get("record").is_none()
}

/// The first 0.3.0 ignores the fields that it does not know.
pub(super) fn encode_member(mut member: Member) -> Value {
    if member.release == ReleaseState::Changing {
        member.release = ReleaseState::Other;
    }
    let mut response = json!(member);
    response["is_stale"] = member.config.is_none().into();
    response
}

pub(super) fn encode_view(view: ClusterView, is_unfinished: bool) -> Result<Value> {
    let mut nodes = BTreeMap::new();
    for (name, NodeView { is_ready, present, applied, .. }) in view.nodes {
        nodes.insert(name, Node { control_plane: false, is_ready, present, applied });
    }
    match view.error {
        Some(error) if !is_unfinished => bail!(error),
        Some(_) => {}
        None => view
            .record
            .store_members()
            .for_each(|one| nodes.entry(one.name.clone()).or_default().control_plane = true),
    }
    Ok(json!(View { config: view.record.config, nodes }))
}

/// `record` is the host's copy.
pub(super) fn decode_member(response: Value, record: ClusterRecord) -> Result<Member> {
    let config = (response["is_stale"] == false).then_some(record.config);
    Ok(Member { config, is_limited: true, ..serde_json::from_value(response)? })
}

/// A control plane counts as healthy while its Node is Ready. The helper's own checks still precede each change.
pub(super) fn decode_view(response: Value, observer: &str, record: ClusterRecord) -> Result<ClusterView> {
    let View { config, nodes } = serde_json::from_value(response)?;
    let mut view = ClusterView {
        observer: observer.to_owned(),
        record: ClusterRecord { config, ..record },
        ..ClusterView::default()
    };
    for (name, Node { control_plane, is_ready, present, applied }) in nodes {
        let is_down = !is_ready && view.record.config.has_pod_network();
        view.control_planes.extend(control_plane.then(|| ControlPlaneView {
            name: name.clone(),
            api_error: is_down.then(|| "its Node is not Ready".to_owned()),
            ..ControlPlaneView::default()
        }));
        view.nodes.insert(name, NodeView { is_ready, present, applied, ..NodeView::default() });
    }
    Ok(view)
}

#[cfg(test)]
mod tests {
    use super::super::remote::{Envelope, FORMAT};
    use super::*;
    use crate::node::host::Host;

    /// Whether `new` has every field of `old`, with its value.
    fn covers(new: &Value, old: &Value) -> bool {
        old.as_object().map_or(new == old, |fields| {
            fields.iter().all(|(name, value)| new.get(name).is_some_and(|one| covers(one, value)))
        })
    }

    #[test]
    fn the_released_messages_are_read_and_written() {
        let all: Value = serde_json::from_str(include_str!("../../../testdata/apply-step-v1.json")).unwrap();
        for request in all["requests"].as_array().unwrap() {
            let old = json!({ "timeout": 1, "request": request });
            let envelope: Envelope = FORMAT.decode(old.to_string().as_bytes(), "").unwrap();
            assert!(!envelope.has_model && covers(&json!(envelope), &old), "{old}");
        }
        let record = Host::example("/".as_ref()).cluster;
        let member = decode_member(all["member"].clone(), record.clone()).unwrap();
        let view = decode_view(all["view"].clone(), "cp1", record).unwrap();
        assert_eq!(
            [&all["member"], &all["view"], &json!(member), &json!(view)].map(matches),
            [true, true, false, false]
        );
        assert!(covers(&encode_member(Member { release: ReleaseState::Changing, ..member }), &all["member"]));
        assert!(covers(&encode_view(view, false).unwrap(), &all["view"]));
    }
}
