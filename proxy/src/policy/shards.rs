//! Spreads the ranges of large namespaces over sets of their own. The kernel takes quadratic time to fill a concatenated
//! interval set, and linear time for each removal, and holds the ruleset's lock meanwhile.

use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

use super::{Direction, EGRESS, INGRESS};
use crate::nft::Element;

/// The shards of each direction. A new connection of an isolated pod may be looked up in all of them.
const SHARDS: usize = 16;
/// The most ranges of the namespaces that are not sharded, which is about the size of a full shard.
pub(super) const MAX_UNSHARDED_RANGES: usize = 3_000;

/// The names of a direction's shards.
pub(super) fn names(direction: &Direction) -> &'static [String; SHARDS] {
    static NAMES: LazyLock<[[String; SHARDS]; 2]> = LazyLock::new(|| {
        [INGRESS, EGRESS]
            .map(|direction| std::array::from_fn(|shard| format!("{}-{shard}", direction.ranges)))
    });
    &NAMES[usize::from(direction.ranges == EGRESS.ranges)]
}

/// Moves each range among `elements` to its shard, which stays the same while the process runs.
pub(super) fn spread(elements: &mut [Element]) {
    // Keyed, so that no policy can be written to fill a single shard.
    static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    for direction in [INGRESS, EGRESS] {
        for element in elements.iter_mut().filter(|element| element.set == direction.ranges) {
            element.set = &names(&direction)[HASHER.hash_one(&element.key) as usize % SHARDS];
        }
    }
}
