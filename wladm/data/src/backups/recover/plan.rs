//! Decides which volumes a restore covers, and on which node each one ends up.

use anyhow::{Context, Result, ensure};
use clap::Args;

use crate::volumes::model::Volume;

/// Flags of `wladm restore --volumes`.
#[derive(Args, Clone, Debug, Default, PartialEq)]
pub(crate) struct VolumeArgs {
    /// With --volumes: restore only this claim's volume. Can be repeated.
    #[arg(long, value_name = "NAMESPACE/NAME")]
    pub(super) claim: Vec<String>,
    /// With --volumes: move the volumes of --claim to this node; without --claim, those whose Node is gone.
    #[arg(long, value_name = "NODE")]
    pub(super) to_node: Option<String>,
    /// With --volumes: replace the present data, which stays on its node's disk. No pod may be using it.
    #[arg(long)]
    pub(super) overwrite: bool,
}

/// The state of the node that a volume is on now.
#[derive(Clone, Debug)]
pub(super) enum Home {
    Gone,
    Unused,
    /// This pod mounts the claim there.
    UsedBy(String),
}

impl VolumeArgs {
    pub(super) fn selects(&self, volume: &Volume) -> bool {
        self.claim.is_empty() || self.claim.contains(&volume.label())
    }

    /// The node for a volume that is now on `current`. Its agent decides about data that it already has.
    pub(super) fn node<'a>(&'a self, current: &'a str, home: &Home) -> Result<&'a str> {
        let wanted = self.to_node.as_deref();
        if let Home::Gone = home {
            return wanted
                .with_context(|| format!("its node {current} is gone: choose another with --to-node"));
        }
        let Some(wanted) = wanted.filter(|node| *node != current && !self.claim.is_empty()) else {
            return Ok(current);
        };
        let if_lost = format!(
            "if that host is lost, run `{remove}`",
            remove = command!("wladm node remove {} --force", current)
        );
        if let Home::UsedBy(pod) = home {
            anyhow::bail!("the pod {pod} uses it on {current}: scale its workload down, or, {if_lost}");
        }
        ensure!(self.overwrite, "{current} may have newer data: add --overwrite, or, {if_lost}");
        Ok(wanted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_leaves_an_existing_node_only_if_named_unused_and_overwritten() {
        let used = Home::UsedBy("db-0".to_owned());
        for (is_named, to_node, overwrite, home, expected) in [
            (false, None, false, &used, Ok("w1")),
            (false, None, true, &Home::Gone, Err("--to-node")),
            (false, Some("w2"), false, &Home::Gone, Ok("w2")),
            (false, Some("w2"), true, &Home::Unused, Ok("w1")),
            (true, Some("w1"), false, &used, Ok("w1")),
            (true, Some("w2"), false, &Home::Unused, Err("--overwrite")),
            (true, Some("w2"), true, &used, Err("db-0")),
            (true, Some("w2"), true, &Home::Unused, Ok("w2")),
        ] {
            let claim = Vec::from_iter(is_named.then(|| "default/data".to_owned()));
            let args = VolumeArgs { claim, to_node: to_node.map(str::to_owned), overwrite };
            match (args.node("w1", home), expected) {
                (Err(error), Err(word)) => assert!(error.to_string().contains(word), "{error}"),
                (found, expected) => assert_eq!(found.ok(), expected.ok(), "{args:?} {home:?}"),
            }
        }
    }
}
