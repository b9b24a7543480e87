//! The seeds that run with every test run, and the promise that a seed replays exactly.

use std::collections::BTreeSet;
use std::process::Command;

fn simulate(arguments: &str) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_windlass-simulation"));
    let output = command.args(arguments.split(' ')).output().expect("the simulation starts");
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{printed}{}", String::from_utf8_lossy(&output.stderr));
    printed
}

fn checksums(arguments: &str) -> Vec<String> {
    let printed = simulate(&format!("--checksums {arguments}"));
    printed
        .lines()
        .filter_map(|line| Some(line.strip_prefix("checksum ")?.split_once(' ')?.1.to_owned()))
        .collect()
}

#[test]
fn the_invariants_hold_under_every_fault() {
    let printed = simulate("--seeds 96");
    let faults = [
        "broken watch",
        "clock step back",
        "clock step forward",
        "conflict",
        "crash",
        "delayed watch",
        "forbidden write",
        "foreign object",
        "hub outage",
        "lost request",
        "lost response",
        "member loss",
        "partition",
        "recreation",
        "relist",
        "shutdown",
        "slow message",
    ];
    for fault in faults {
        assert!(printed.contains(fault), "no {fault} was injected: {printed}");
    }
}

#[test]
fn a_seed_replays_exactly_when_alone_and_traced() {
    let together = checksums("--seeds 16");
    assert_eq!(together.iter().collect::<BTreeSet<_>>().len(), 16, "seeds differ: {together:?}");
    let alone: Vec<_> = (0..16).flat_map(|seed| checksums(&format!("--seed {seed}"))).collect();
    assert_eq!(alone, together);
}
