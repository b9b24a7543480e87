//! Runs the real coordinator and node steps on a model of disks, pods and the API. Each fault strikes before and after
//! each operation in turn. The seed decides what pods do, which unsynced writes survive, and when more faults follow.

mod world;

use anyhow::Result;
use futures_util::FutureExt;

use self::world::{FAULTS, Fault, World};
use super::coordinator::{self, Cluster};
use crate::volumes::journal::{Journal, Phase};

const MAX_ATTEMPTS: usize = 20;

/// What the command does after `copy`, and the agent after a crash.
async fn end(world: &World, mut journal: Journal) -> Result<()> {
    let mut ended = coordinator::publish(world, &mut journal).await;
    if ended.is_ok() {
        ended = coordinator::clean_up(world, &journal).await.map(drop);
    }
    if ended.is_err() && !journal.is_deferred {
        coordinator::defer(world, &mut journal).await?;
    }
    ended
}

/// Returns whether the fault struck, and whether the volumes moved.
async fn run(seed: u64, fault: Fault, tick: u32) -> (bool, bool) {
    let world = World::new(seed, fault, tick);
    _ = coordinator::copy(&world, Journal::version_1()).await;

    // The journal excludes all other moves, so it must go whatever one node does.
    let mut attempts = 0..MAX_ATTEMPTS;
    while let Some(journal) = world.journal() {
        let ended = end(&world, journal).await;
        assert!(attempts.next().is_some(), "{}: the move never ends: {ended:?}", world.name);
        world.restart_coordinator();
    }
    for _ in 0..MAX_ATTEMPTS {
        let Some(journal) = world.deferred() else { break };
        _ = end(&world, journal).await;
        world.restart_coordinator();
    }
    world.finish()
}

#[test]
fn one_whole_copy_survives_every_fault_and_nothing_is_left() {
    let seeds = std::env::var("WINDLASS_SEEDS").map_or(6, |seeds| seeds.parse().unwrap());
    let mut outcomes = [0; 2];
    for seed in 0..seeds {
        for fault in FAULTS {
            let runs = (1..).map(|tick| run(seed, fault, tick).now_or_never().unwrap());
            runs.take_while(|(has_struck, _)| *has_struck)
                .for_each(|(_, moved)| outcomes[usize::from(moved)] += 1);
        }
    }
    println!("undone and finished moves: {outcomes:?}");
    assert!(outcomes.iter().all(|count| *count > 100), "{outcomes:?}");
}

#[test]
fn a_repair_never_returns_to_the_copy_that_was_given_up() {
    for (is_repair, expected) in [(false, "w1"), (true, "w2")] {
        let world = World::new(0, Fault::TargetRemoved, 1);
        let mut journal = Journal { phase: Phase::Committed, is_repair, ..Journal::version_1() };

        let publish = async {
            world.save(&mut journal).await?;
            coordinator::publish(&world, &mut journal).await?;
            world.volume("pvc-1").await
        };
        let volume = publish.now_or_never().unwrap().unwrap().unwrap();
        assert_eq!(volume.node(), Some(expected));
    }
}
