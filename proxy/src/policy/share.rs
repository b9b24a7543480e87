//! Divides a limit of the node among its namespaces.

/// The max-min fair share of `total`: the most that each may have so that the sum fits. `None` if all demands fit.
pub(super) fn fair_share(demands: impl Iterator<Item = usize>, mut total: usize) -> Option<usize> {
    let mut demands: Vec<_> = demands.collect();
    demands.sort_unstable();
    for (index, demand) in demands.iter().enumerate() {
        let share = total / (demands.len() - index);
        if *demand > share {
            return Some(share);
        }
        total -= demand;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_largest_demands_are_cut() {
        for (demands, share) in [
            (&[][..], None),
            (&[100, 0, 0], None),
            (&[10, 60, 30], None),
            (&[100, 10], Some(90)),
            (&[100, 10, 100, 0], Some(45)),
        ] {
            assert_eq!(fair_share(demands.iter().copied(), 100), share, "{demands:?}");
        }
    }
}
