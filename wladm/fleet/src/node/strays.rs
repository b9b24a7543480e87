//! Names the data on a node that a drain does not move, because no PersistentVolume places it there.

use anyhow::{Result, ensure};
use client::Object;
use k8s_openapi::api::core::v1::Node;
use wladm_data::backups::survey::Survey;
use wladm_data::volumes::finding::{Finding, Impact};

use crate::model::bullets;

/// Fails if the node has such data that may be the only copy, or lacks data that a drain would have to move.
pub(super) fn ensure_none(survey: &Survey, node: &str) -> Result<()> {
    let strays = on_node(survey, node).filter(|finding| finding.impact != Impact::Notice);
    let own = survey.volumes.iter().filter(|volume| volume.node() == Some(node));
    let problems = strays.chain(own.filter_map(|volume| survey.misplaced(volume)));

    let mut lines = Vec::from_iter(problems.map(|finding| finding.failure.to_string()));
    lines.sort();
    lines.dedup();
    ensure!(lines.is_empty(), "the disk of {node} differs from its PersistentVolumes:{}", bullets(lines));
    Ok(())
}

/// A line for all that stays on the node's disk, or may.
pub(super) fn warnings(survey: &Survey, node: &Node) -> Vec<String> {
    let name = node.name();
    let Some(why) = survey.silence(name) else {
        return on_node(survey, name).map(|finding| format!("Warning: {}.", finding.failure.cause)).collect();
    };

    let mut line = format!("It is unknown whether {name} has data without a PersistentVolume ({why}).");
    let last = survey.last_reported_strays(node);
    if !last.is_empty() {
        line += &format!(" It last reported {}.", last.join(", "));
    }
    vec![line]
}

fn on_node(survey: &Survey, node: &str) -> impl Iterator<Item = Finding> {
    survey.findings().into_iter().filter(move |finding| finding.nodes.iter().any(|holder| holder == node))
}
