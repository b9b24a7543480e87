//! The fault schedule: a list that a seed determines, and that can be minimized.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::disk::DiskFault;

/// A fault that is injected into a member.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    /// Dies after so many more writes and messages, with the machine's memory or without, and comes back.
    Crash { effects: u32, power: bool, away: u64 },
    /// The member is paused while its clock runs.
    Pause { time: u64 },
    /// All messages from the member are dropped.
    Mute { time: u64 },
    /// All messages to the member are dropped.
    Deaf { time: u64 },
    /// All messages from and to the member are dropped.
    Isolated { time: u64 },
    /// The disk fails calls for a while.
    Disk { fault: DiskFault, time: u64 },
    /// The disk recovers.
    DiskRecovers,
    /// A bit on its disk flips, and it restarts.
    Flip,
    /// Leadership is transferred to the member.
    Lead,
    /// The member is replaced by a new one.
    Replace,
    /// Messages of everybody get lost, late and repeated.
    BadNetwork { time: u64 },
}

/// One entry: at this time, in microseconds, this happens to the member at that slot.
#[derive(Clone, Copy, Debug)]
pub(super) struct Step {
    pub(super) at: u64,
    pub(super) member: usize,
    pub(super) fault: Fault,
}

/// Microseconds during which faults may begin; then everything is repaired.
pub(super) const FAULT_PERIOD: u64 = 8_000_000;

/// How many members a seed's cluster has.
pub(super) fn members(seed: u64) -> usize {
    [3, 3, 3, 1, 3, 5, 3, 3][seed as usize % 8]
}

/// The schedule of a seed.
pub(super) fn schedule(seed: u64) -> Vec<Step> {
    let mut random = StdRng::seed_from_u64(seed);
    let members = members(seed);
    let mut schedule: Vec<_> = match seed % 4 {
        2 => (0..random.random_range(20..80)).map(|_| storm(&mut random, members)).collect(),
        _ => (0..random.random_range(1..12)).map(|_| step(&mut random, members)).collect(),
    };
    schedule.sort_unstable_by_key(|step| step.at);
    schedule
}

/// Elections and short deaths, one upon the other, while messages come late: what a vote must survive.
fn storm(random: &mut StdRng, members: usize) -> Step {
    let (at, member) = (random.random_range(100_000..FAULT_PERIOD), random.random_range(0..members));
    let fault = match random.random_range(0..10) {
        0..4 => Fault::Lead,
        4 => Fault::BadNetwork { time: 1_000_000 },
        _ => Fault::Crash {
            effects: random.random_range(1..12),
            power: random.random(),
            away: random.random_range(100..100_000),
        },
    };
    Step { at, member, fault }
}

fn step(random: &mut StdRng, members: usize) -> Step {
    let (at, member) = (random.random_range(100_000..FAULT_PERIOD), random.random_range(0..members));
    let time = random.random_range(50_000..2_000_000);
    let fault = match random.random_range(0..100) {
        0..35 => Fault::Crash {
            effects: random.random_range(1..200),
            power: random.random(),
            away: random.random_range(1_000..1_500_000),
        },
        35..45 => Fault::Pause { time },
        45..51 => Fault::Mute { time },
        51..57 => Fault::Deaf { time },
        57..67 => Fault::Isolated { time },
        67..71 => Fault::Disk { fault: DiskFault::Full, time },
        71..77 => Fault::Disk { fault: DiskFault::Sync, time },
        77..81 => Fault::Flip,
        81..89 => Fault::Lead,
        89..93 => Fault::Replace,
        _ => Fault::BadNetwork { time },
    };
    Step { at, member, fault }
}
