//! Tables of failover and surplus, and seeded properties of both.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

use super::divide::{adjust, divide};
use super::*;

const MINUTE: Duration = Duration::from_secs(60);

fn rules(total: u32, strategy: Strategy) -> Rules {
    Rules { total, strategy, is_pinned: false, toleration: MINUTE, stabilization: MINUTE }
}

/// A letter a member: `R`eady for long, `b`ack for a moment, `L`ost for long, `l`ost for a moment, `U`nknown, or ready
/// and not selected (`-`).
fn members(states: &str, recorded: &[u32]) -> Vec<Candidate> {
    let start = Instant::now();
    let now = start + 10 * MINUTE;
    let candidate = |(at, state)| Candidate {
        is_target: state != '-',
        health: match state {
            'R' | '-' => Health::Ready { since: start, seen: now, returned: true },
            'b' => Health::Ready { since: now, seen: now, returned: true },
            'L' => Health::Lost { since: start },
            'l' => Health::Lost { since: now },
            _ => Health::Unknown,
        },
        weight: 1,
        rank: 9 - at as u64,
        recorded: recorded.get(at).copied(),
        running: Running::default(),
    };
    states.chars().enumerate().map(candidate).collect()
}

#[test]
fn a_share_moves_only_from_a_member_that_another_has_outlasted() {
    for (states, recorded, expected, case) in [
        ("RRR", &[][..], Some([2, 2, 2]), "new"),
        ("RRU", &[], Some([2, 2, 2]), "a slow member delays no other"),
        ("RRl", &[], Some([3, 3, 0]), "new while one is lost"),
        ("RRl", &[2, 2, 2], Some([2, 2, 2]), "within the toleration"),
        ("RRL", &[2, 2, 2], Some([3, 3, 0]), "failover"),
        ("RRU", &[3, 3, 0], Some([3, 3, 0]), "the hub restarts after a failover"),
        ("RRl", &[3, 3, 0], Some([3, 3, 0]), "and finds it still lost"),
        ("RRb", &[3, 3, 0], Some([2, 2, 2]), "it returns"),
        ("LLL", &[2, 2, 2], None, "the hub is cut off"),
        ("bLL", &[2, 2, 2], Some([2, 2, 2]), "and regains the first member"),
        ("-LL", &[0, 3, 3], None, "only a target is a witness"),
        ("---", &[2, 2, 2], Some([0, 0, 0]), "no target"),
    ] {
        assert_eq!(
            shares(&rules(6, Strategy::Weighted), &members(states, recorded)),
            expected.map(Vec::from),
            "{case}"
        );
    }
}

#[test]
fn replicas_with_claims_stay_where_they_are() {
    let rules = Rules { is_pinned: true, ..rules(6, Strategy::Weighted) };
    for (states, recorded, expected) in
        [("RRL", [2, 2, 2], [2, 2, 2]), ("RRR", [3, 3, 0], [3, 3, 0]), ("RRR", [4, 0, 0], [4, 1, 1])]
    {
        assert_eq!(shares(&rules, &members(states, &recorded)).unwrap(), expected, "{states}");
    }
}

#[test]
fn free_capacity_moves_only_the_difference() {
    for (states, total, recorded, expected) in [
        ("RRR", 8, &[][..], Some([6, 2, 0])),
        ("RRR", 8, &[0, 4, 4], Some([0, 4, 4])),
        ("RRR", 10, &[0, 4, 4], Some([2, 4, 4])),
        ("RRL", 8, &[0, 4, 4], Some([4, 4, 0])),
        ("RRU", 8, &[0, 4, 4], Some([0, 4, 4])),
        ("RRU", 8, &[], None),
    ] {
        let mut members = members(states, recorded);
        members.iter_mut().zip([30, 10, 0]).for_each(|(member, fits)| member.weight = fits);
        assert_eq!(
            shares(&rules(total, Strategy::FreeCapacity), &members),
            expected.map(Vec::from),
            "{recorded:?}"
        );
    }
}

#[test]
fn a_surplus_is_removed_once_its_replacements_are_ready() {
    use Strategy::{Duplicate, Weighted};
    for (strategy, total, states, running, expected, case) in [
        (Weighted, 6, "RRR", [(3, 3), (3, 3), (2, 0)], [3, 3, 2], "not ready yet"),
        (Weighted, 6, "RRb", [(3, 3), (3, 3), (2, 2)], [3, 3, 2], "not stable yet"),
        (Weighted, 6, "RRR", [(3, 3), (3, 3), (2, 2)], [2, 2, 2], "replaced"),
        (Weighted, 6, "RRR", [(3, 2), (3, 3), (2, 0)], [3, 3, 2], "a pod of the surplus restarts"),
        (Weighted, 3, "RRR", [(2, 2), (2, 2), (2, 2)], [1, 1, 1], "scaled down"),
        (Weighted, 6, "-RR", [(6, 6), (3, 3), (3, 1)], [2, 3, 3], "moved by the policy"),
        (Duplicate, 3, "-R-", [(3, 3), (3, 1), (0, 0)], [2, 3, 0], "a duplicate is moved"),
        (Duplicate, 3, "-R-", [(3, 3), (1, 1), (0, 0)], [0, 3, 0], "to one with an override"),
    ] {
        let (rules, mut members) = (rules(total, strategy), members(states, &[]));
        for (member, (wanted, ready)) in members.iter_mut().zip(running) {
            member.running = Running { wanted, ready, is_current: true };
        }
        assert_eq!(with_surplus(&rules, &members, &shares(&rules, &members).unwrap()), expected, "{case}");
    }
}

#[test]
fn division_is_exact_and_never_takes_from_a_bystander() {
    assert_eq!(divide(9, &[(2, 0), (1, 1), (0, 2)]), [6, 3, 0]);
    assert_eq!(divide(u32::MAX, &[(u32::MAX, 0), (0, 1)]), [u32::MAX, 0]);
    for seed in 0..2000 {
        let mut random = StdRng::seed_from_u64(seed);
        let parties: Vec<_> =
            (0..random.random_range(2..8)).map(|_| (random.random_range(0..9), random.random())).collect();
        let total = random.random_range(0..60);
        let shares = divide(total, &parties);
        let covers = |more: &[u32], less: &[u32]| more.iter().zip(less).all(|(more, less)| more >= less);
        assert_eq!(shares.iter().sum::<u32>(), total, "seed {seed}");
        assert!(covers(&divide(total + 1, &parties), &shares), "seed {seed}");
        assert!(covers(&divide(total, &parties[1..]), &shares[1..]), "seed {seed}");
        let held: Vec<u32> = parties.iter().map(|_| random.random_range(0..15)).collect();
        let adjusted = adjust(total, &parties, &held);
        assert_eq!(adjusted.iter().sum::<u32>(), total, "seed {seed}");
        assert!(covers(&adjusted, &held) || covers(&held, &adjusted), "seed {seed}");
    }
}

/// Members take their orders, and pods turn ready, in any order, while the weights change.
#[test]
fn moving_replicas_never_leaves_fewer_ready_and_ends_at_the_shares() {
    for seed in 0..500 {
        let mut random = StdRng::seed_from_u64(seed);
        let rules = rules(random.random_range(1..20), Strategy::Weighted);
        let mut members = members("RRRR", &[]);
        members[0].running = Running { wanted: rules.total, ready: rules.total, is_current: true };
        for step in 0..600 {
            let at = random.random_range(0..members.len());
            if step < 200 && random.random_bool(0.1) {
                members[at].weight = random.random_range(0..4);
            }
            let assigned = with_surplus(&rules, &members, &shares(&rules, &members).unwrap());
            let running = &mut members[at].running;
            if random.random() {
                running.is_current &= running.wanted == assigned[at];
                running.wanted = assigned[at];
            } else {
                *running =
                    Running { ready: running.wanted.min(running.ready + 1), is_current: true, ..*running };
            }
            let ready: u32 = members.iter().map(|one| one.running.ready.min(one.running.wanted)).sum();
            assert!(ready >= rules.total, "seed {seed}, step {step}");
        }
        let wanted: Vec<_> = members.iter().map(|one| one.running.wanted).collect();
        assert_eq!(Some(wanted), shares(&rules, &members), "seed {seed}");
    }
}

#[test]
fn a_partition_holds_back_its_number_of_pods_and_scaling_releases_none() {
    let mut candidates = members("RR-R", &[0; 4]);
    candidates.iter_mut().zip([1, 2, 0, 5]).for_each(|(one, weight)| one.weight = weight);
    let held_back = |strategy, total, partition| {
        let rules = rules(total, strategy);
        let shares = shares(&rules, &candidates).unwrap();
        let parts = partitions(&rules, &candidates, &shares, partition);
        Vec::from_iter(parts.into_iter().zip(shares).map(|(part, share)| part.min(share)))
    };
    for (total, partition) in (0..20).flat_map(|total| (0..=total).map(move |partition| (total, partition))) {
        for strategy in [Strategy::Weighted, Strategy::FreeCapacity] {
            assert_eq!(held_back(strategy, total, partition).iter().sum::<u32>(), partition, "of {total}");
        }
        let [before, after] = [total, total + 1].map(|total| held_back(Strategy::Weighted, total, partition));
        assert_eq!(before, after, "{partition} of {total}");
    }
}
