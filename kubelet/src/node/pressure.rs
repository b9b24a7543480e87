//! Whether the machine runs out of something.

use std::path::Path;
use std::str::FromStr;

use api::quantity::Quantity;
use nix::sys::statvfs::{Statvfs, statvfs};

/// The signals that are measured.
pub(crate) const SIGNALS: [&str; 6] = [
    "memory.available",
    "nodefs.available",
    "nodefs.inodesFree",
    "imagefs.available",
    "imagefs.inodesFree",
    "pid.available",
];

/// How little may be left of a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Least {
    /// Millionths of the total.
    Share(u64),
    Amount(u64),
}

impl Least {
    fn is_missed(self, left: u64, all: u64) -> bool {
        match self {
            Self::Share(share) => u128::from(left) * 1_000_000 < u128::from(all) * u128::from(share),
            Self::Amount(amount) => left < amount,
        }
    }
}

/// Thresholds as upstream writes them: `memory.available<100Mi,nodefs.available<10%`. A signal that is not
/// named has none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Thresholds(Vec<(String, Least)>);

impl Thresholds {
    /// Signals that were given a threshold but do not exist.
    pub(super) fn unknown(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(name, _)| name.as_str()).filter(|name| !SIGNALS.contains(name))
    }

    /// Whether any of the signals, each with what is left and its total, is below its threshold. `None` if that
    /// depends on one that could not be measured.
    fn check(&self, signals: &[(&str, Option<(u64, u64)>)]) -> Option<bool> {
        let mut verdict = Some(false);
        for &(signal, measured) in signals {
            match measured {
                Some((left, all)) if self.is_missed(signal, left, all) => return Some(true),
                None if self.0.iter().any(|(name, _)| name == signal) => verdict = None,
                _ => {}
            }
        }
        verdict
    }

    fn is_missed(&self, signal: &str, left: u64, all: u64) -> bool {
        self.0.iter().any(|(name, least)| name == signal && least.is_missed(left, all))
    }
}

impl FromStr for Thresholds {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let threshold = |part: &str| {
            let (signal, least) = part.split_once('<').ok_or("must be as SIGNAL<AMOUNT, or SIGNAL<10%")?;
            // Any `imagefs.` name is accepted for compatibility; an event names the unknown ones.
            if !SIGNALS.contains(&signal) && !signal.starts_with("imagefs.") {
                return Err(format!("there is no signal {signal:?}: known are {}", SIGNALS.join(", ")));
            }
            let least = match least.strip_suffix('%') {
                Some(percent) => {
                    let percent = percent.parse::<f64>().ok().filter(|one| one.is_finite() && *one >= 0.0);
                    let percent = percent.ok_or_else(|| format!("{least:?} is no percentage"))?;
                    Least::Share((percent * 10_000.0).round() as u64)
                }
                None => {
                    let amount = Quantity::parse(least).map_err(|error| format!("{least:?}: {error}"))?;
                    Least::Amount(amount.value().try_into().unwrap_or(0))
                }
            };
            Ok((signal.to_owned(), least))
        };
        text.split(',').filter(|part| !part.is_empty()).map(threshold).collect::<Result<_, _>>().map(Self)
    }
}

/// What is running out; `None` where it could not be measured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Pressure {
    /// Memory.
    pub(crate) memory: Option<bool>,
    /// Space for pods, logs and images.
    pub(crate) disk: Option<bool>,
    /// Process ids.
    pub(crate) pids: Option<bool>,
}

impl Pressure {
    /// Looks at the machine, the disk with the kubelet's directory, and the one with the images.
    pub(crate) fn now(root: &Path, images: Option<Statvfs>, thresholds: &Thresholds) -> Self {
        let number = |path: &str| std::fs::read_to_string(path).ok()?.trim().parse::<u64>().ok();
        let info = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
        let memory = |name: &str| {
            let text = info.lines().find_map(|line| line.strip_prefix(name))?;
            text.trim().trim_end_matches(" kB").parse::<u64>().ok().map(|kib| kib << 10)
        };
        let memory = memory("MemAvailable:").zip(memory("MemTotal:"));
        let pids = number("/proc/sys/kernel/pid_max").zip(processes());
        let node = statvfs(root).ok();
        let space = |disk: Statvfs| {
            (disk.blocks_available() * disk.fragment_size(), disk.blocks() * disk.fragment_size())
        };
        let inodes = |disk: Statvfs| (disk.files_available(), disk.files());
        Self {
            memory: thresholds.check(&[("memory.available", memory)]),
            disk: thresholds.check(&[
                ("nodefs.available", node.map(space)),
                ("nodefs.inodesFree", node.map(inodes)),
                ("imagefs.available", images.map(space)),
                ("imagefs.inodesFree", images.map(inodes)),
            ]),
            pids: thresholds
                .check(&[("pid.available", pids.map(|(most, now)| (most.saturating_sub(now), most)))]),
        }
    }
}

/// Processes and threads there are: `/proc/loadavg` has them as `running/all`.
fn processes() -> Option<u64> {
    let load = std::fs::read_to_string("/proc/loadavg").ok()?;
    load.split(' ').nth(3)?.split('/').nth(1)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thresholds_are_amounts_or_parts() {
        let thresholds: Thresholds = "memory.available<100Mi,nodefs.available<10%".parse().unwrap();
        assert!(thresholds.is_missed("memory.available", (100 << 20) - 1, 1 << 40));
        assert!(!thresholds.is_missed("memory.available", 100 << 20, 1 << 40));
        assert!(thresholds.is_missed("nodefs.available", 9, 100));
        assert!(!thresholds.is_missed("nodefs.available", 10, 100));
        assert!(!thresholds.is_missed("pid.available", 0, 100));
        let fraction: Thresholds = "nodefs.available<7.5%".parse().unwrap();
        assert_eq!([74, 75].map(|left| fraction.is_missed("nodefs.available", left, 1000)), [true, false]);
        for wrong in [
            "nodefs.available<-1%",
            "memory.available",
            "memory<1Mi",
            "nodefs.available<x%",
            "nodefs.available<x",
        ] {
            assert!(wrong.parse::<Thresholds>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn the_image_filesystem_counts_where_it_was_measured() {
        let root = std::env::temp_dir();
        let disk = |flag: &str, images| Pressure::now(&root, images, &flag.parse().unwrap()).disk;
        let images = statvfs(&root).ok();
        assert_eq!(disk("imagefs.available<1Ei", images), Some(true));
        assert_eq!(disk("imagefs.inodesFree<1Ei", images), Some(true));
        assert_eq!(disk("imagefs.available<1", images), Some(false));
        assert_eq!(disk("imagefs.available<1", None), None);
        assert_eq!(disk("imagefs.available<1,nodefs.available<1Ei", None), Some(true));
        assert_eq!(disk("nodefs.available<1", None), Some(false));
        let misspelt: Thresholds = "imagefs.free<1,imagefs.available<1".parse().unwrap();
        assert_eq!(misspelt.unknown().collect::<Vec<_>>(), ["imagefs.free"]);
    }
}
