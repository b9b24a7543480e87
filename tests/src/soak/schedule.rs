//! The faults of a run, from its seed.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

/// The lab's hosts.
pub const HOSTS: [&str; 5] = ["cp1", "cp2", "cp3", "worker1", "worker2"];
/// The hosts on which nothing is restarted after [`Fault::MoveLeaders`], so that a leak accumulates there.
pub const LONG_LIVED: [&str; 3] = [LEADER, NEVER_RESTARTED, "worker1"];
/// The host that gets the Leases. It is not cut off afterwards either, since a leader that loses its Lease exits.
pub const LEADER: &str = "cp3";
/// The services that elect a leader.
pub const ELECTED: [&str; 3] = ["scheduler", "controller-manager", "ingress-controller"];

/// An API server's caches take half of a run to fill, so one must run from the start for a leak to show.
const NEVER_RESTARTED: &str = "cp2";
const NODE_SERVICES: [&str; 4] = ["containerd", "agent", "kubelet", "proxy"];
const CONTROL_PLANE_SERVICES: [&str; 3] = ["store", "apiserver", "ingress"];
const INTERVAL_SECONDS: usize = 60;

/// A fault. One happens at a time, so the store keeps its quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Cuts a host off the network for at least this long.
    Cut(&'static str, Duration),
    /// Kills everything on a host, and boots it after at least this long.
    Stop(&'static str, Duration),
    /// Kills a host's service, which its init restarts.
    Kill(&'static str, &'static str),
    /// Freezes the other hosts' [`ELECTED`] services until those of [`LEADER`] lead.
    MoveLeaders,
}

/// The faults with their earliest times, in order. The leaders move after a third of the run.
pub fn plan(seed: u64, duration: Duration) -> Vec<(Duration, Fault)> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut faults = vec![(duration / 3, Fault::MoveLeaders)];
    // Drawn without replacement, so that a short run has every kind.
    let mut kinds = [Kind::Cut, Kind::Stop, Kind::Kill];
    for (number, second) in (0..duration.as_secs()).step_by(INTERVAL_SECONDS).enumerate() {
        if number % kinds.len() == 0 {
            kinds.shuffle(&mut random);
        }
        let at = Duration::from_secs(second + random.random_range(5..15));
        faults.push((at, draw(kinds[number % kinds.len()], at >= duration / 3, &mut random)));
    }
    faults.retain(|(at, _)| *at < duration);
    faults.sort_by_key(|(at, _)| *at);
    faults
}

/// Whether a host is a control plane.
pub fn is_control_plane(host: &str) -> bool {
    host.starts_with("cp")
}

/// The daemons of a host.
pub fn services(host: &str) -> Vec<&'static str> {
    let control_plane = CONTROL_PLANE_SERVICES.into_iter().chain(ELECTED).filter(|_| is_control_plane(host));
    control_plane.chain(NODE_SERVICES).collect()
}

#[derive(Clone, Copy)]
enum Kind {
    Cut,
    Stop,
    Kill,
}

fn draw(kind: Kind, have_leaders_moved: bool, random: &mut StdRng) -> Fault {
    let spared: &[&str] = match (kind, have_leaders_moved) {
        (Kind::Cut, false) => &[],
        (Kind::Cut, true) => &[LEADER],
        (Kind::Stop | Kind::Kill, false) => &[NEVER_RESTARTED],
        (Kind::Stop | Kind::Kill, true) => &LONG_LIVED,
    };
    let hosts: Vec<_> = HOSTS.into_iter().filter(|host| !spared.contains(host)).collect();
    let host = *hosts.choose(random).expect("some hosts are never spared");
    // On both sides of the Lease durations, the node grace period and the pods' tolerations.
    let length = Duration::from_secs(random.random_range(1..=45));
    match kind {
        Kind::Cut => Fault::Cut(host, length),
        Kind::Stop => Fault::Stop(host, length),
        Kind::Kill => Fault::Kill(host, services(host).choose(random).expect("a host has services")),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    #[test]
    fn the_seed_determines_the_faults() {
        assert_eq!(plan(1, HOUR), plan(1, HOUR));
        assert_ne!(plan(1, HOUR), plan(2, HOUR));
    }

    #[test]
    fn three_minutes_have_every_kind_of_fault() {
        for seed in 0..50 {
            let faults = plan(seed, HOUR / 20);
            let kinds: HashSet<_> = faults.iter().map(|(_, fault)| std::mem::discriminant(fault)).collect();
            assert_eq!(kinds.len(), 4, "{faults:?}");
        }
    }

    #[test]
    fn one_host_is_never_restarted_and_two_more_are_spared_after_the_leaders_have_moved() {
        let mut stopped = HashSet::new();
        for seed in 0..50 {
            let mut have_moved = false;
            for (_, fault) in plan(seed, HOUR) {
                match (fault, have_moved) {
                    (Fault::MoveLeaders, _) => have_moved = true,
                    (Fault::Stop(host, _) | Fault::Kill(host, _), false) => stopped.extend([host]),
                    (_, false) => {}
                    (Fault::Cut(host, _), true) => assert_ne!(host, LEADER),
                    (Fault::Stop(host, _) | Fault::Kill(host, _), true) => {
                        assert!(!LONG_LIVED.contains(&host))
                    }
                }
            }
        }
        assert_eq!(stopped, ["cp1", "cp3", "worker1", "worker2"].into());
    }
}
