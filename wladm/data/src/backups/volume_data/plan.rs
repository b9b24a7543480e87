//! The order of a backup's volumes, and the namespaces' shares of its space and time.
//!
//! Each namespace in turn may use an equal part of what is left. The smallest go first, so that the largest get what the
//! others did not need. A wrong size changes only the order, and never costs a namespace its equal part.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use tokio::time::timeout;

use super::pause;
use crate::volumes::model::Volume;
use crate::volumes::moves::protocol::used_bytes;
use crate::volumes::transfer::Transfers;

/// A namespace that takes longer to measure counts as the largest.
const MAX_MEASURE_TIME: Duration = Duration::from_mins(1);

/// The volumes of one backup, in groups that are each copied as of one instant. A namespace's groups are adjacent.
pub(super) struct Plan {
    pub groups: Vec<Vec<Volume>>,
}

/// An amount that namespaces use one after the other.
pub(super) struct Shares {
    left: u64,
    /// The namespaces, in their order.
    order: Vec<String>,
    /// The namespace whose turn it is, and what it has left.
    turn: Option<(String, u64)>,
}

impl Plan {
    pub(super) async fn new(transfers: &Transfers) -> Result<Self> {
        let volumes = Volume::list(&transfers.client).await?;
        let mut plan = Self { groups: pause::groups(&transfers.client, &volumes).await };

        let mut namespaces: BTreeMap<&str, Vec<&Volume>> = BTreeMap::new();
        for volume in volumes.iter().filter(|volume| volume.node().is_some()) {
            namespaces.entry(owner(volume)).or_default().push(volume);
        }
        let mut sizes = BTreeMap::new();
        for (namespace, own) in namespaces.iter().filter(|_| namespaces.len() > 1) {
            sizes.insert(*namespace, measure(transfers, own).await);
        }

        plan.groups.sort_by_cached_key(|group| {
            let namespace = owner(&group[0]);
            (sizes.get(namespace).copied(), namespace.to_owned())
        });
        Ok(plan)
    }

    /// The local volumes, in their order.
    pub(super) fn volumes(&self) -> impl Iterator<Item = &Volume> {
        self.groups.iter().flatten().filter(|volume| volume.node().is_some())
    }
}

impl Shares {
    /// Divides `total` among the namespaces of `volumes`, which are in the order of their [`Plan`].
    pub(super) fn new<'a>(total: u64, volumes: impl IntoIterator<Item = &'a Volume>) -> Self {
        let mut order = Vec::from_iter(volumes.into_iter().map(|volume| owner(volume).to_owned()));
        order.dedup();
        Self { left: total, order, turn: None }
    }

    /// What the volume's namespace has left. Its turn begins with the first call.
    pub(super) fn available(&mut self, volume: &Volume) -> u64 {
        let namespace = owner(volume);
        if let Some((_, left)) = self.turn.as_ref().filter(|(current, _)| current == namespace) {
            return *left;
        }

        // A volume may have come to a node after the plan was made.
        let position = self.order.iter().position(|other| other == namespace);
        let waiting = position.map_or(self.order.len() + 1, |position| self.order.len() - position);
        self.turn.insert((namespace.to_owned(), self.left / waiting as u64)).1
    }

    /// Charges the namespace whose turn it is.
    pub(super) fn spend(&mut self, amount: u64) {
        self.left = self.left.saturating_sub(amount);
        if let Some((_, left)) = &mut self.turn {
            *left = left.saturating_sub(amount);
        }
    }
}

/// The namespace that answers for a volume, also after its claim is gone.
pub(super) fn owner(volume: &Volume) -> &str {
    volume.spec.claim_ref.as_ref().and_then(|claim| claim.namespace.as_deref()).unwrap_or_default()
}

/// The bytes of the volumes. One that cannot be measured will hardly be copied either.
async fn measure(transfers: &Transfers, volumes: &[&Volume]) -> u64 {
    let sum = async {
        let mut sum = 0_u64;
        for volume in volumes {
            sum = sum.saturating_add(used_bytes(transfers, volume).await.unwrap_or_default());
        }
        sum
    };

    // A request that reached the node's own timeout would end the copies of all namespaces there.
    timeout(MAX_MEASURE_TIME.min(transfers.timeout / 2), sum).await.unwrap_or(u64::MAX)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// A volume of a claim in `namespace`.
    pub(crate) fn volume(namespace: &str) -> Volume {
        let mut volume = Volume::example("/volumes".as_ref());
        volume.set(&["spec", "claimRef", "namespace"], namespace);
        volume
    }

    #[test]
    fn no_number_of_volumes_takes_another_namespaces_share_and_the_last_gets_the_rest() {
        let wanted = [("small", 10), ("greedy", 40), ("greedy", 40), ("greedy", 40), ("large", 1000)];
        let volumes = wanted.map(|(namespace, _)| volume(namespace));
        let mut shares = Shares::new(120, &volumes);

        let granted = volumes.iter().zip(wanted).map(|(volume, (_, amount))| {
            let granted = shares.available(volume).min(amount);
            shares.spend(granted);
            granted
        });
        assert_eq!(Vec::from_iter(granted), [10, 40, 15, 0, 55]);
    }
}
