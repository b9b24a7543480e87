//! Eviction signals, their thresholds, and the flags that set them.

use std::str::FromStr;
use std::time::Duration;

use api::quantity::{Notation, Quantity};
use process::flags::duration;

pub(crate) use defaults::EVICTION_HARD as DEFAULT_HARD;

/// Flags of node-pressure eviction.
#[derive(Clone, Debug, clap::Args)]
#[group(id = "eviction")]
pub(crate) struct Flags {
    /// Hard eviction thresholds: pods are evicted at once when a signal falls below its minimum. A signal that is
    /// not named has no threshold.
    #[arg(long, value_name = "SIGNAL<LEAST,..", default_value = DEFAULT_HARD)]
    pub(crate) eviction_hard: Thresholds,
    /// Soft eviction thresholds: pods are evicted when a signal stays below one for --eviction-soft-grace-period.
    #[arg(long, value_name = "SIGNAL<LEAST,..", default_value = "")]
    eviction_soft: Thresholds,
    /// How long a soft threshold must be met before a pod is evicted.
    #[arg(long, value_name = "SIGNAL=TIME,..", value_delimiter = ',', value_parser = grace_period)]
    eviction_soft_grace_period: Vec<(Signal, Duration)>,
    /// Maximum grace period of a pod that a soft threshold evicts; if negative, the pod's own applies.
    #[arg(long, value_name = "SECONDS", default_value_t = 0, allow_negative_numbers = true)]
    pub(crate) eviction_max_pod_grace_period: i64,
    /// How far above its threshold a signal must rise before evictions stop.
    #[arg(long, value_name = "SIGNAL=AMOUNT,..", value_delimiter = ',', value_parser = minimum_reclaim)]
    eviction_minimum_reclaim: Vec<(Signal, Amount)>,
    /// How long a pressure condition stays after its thresholds were last met.
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = duration)]
    pub(crate) eviction_pressure_transition_period: Duration,
}

/// An eviction signal: a resource that a node can run out of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Signal {
    /// The machine's memory.
    Memory,
    /// Memory below the limit of the `kubepods` cgroup.
    AllocatableMemory,
    /// Space on the filesystem of `--root-dir`.
    NodeFs,
    /// Inodes on the filesystem of `--root-dir`.
    NodeFsInodes,
    /// Space on the filesystem of images and writable layers.
    ImageFs,
    /// Inodes on the filesystem of images and writable layers.
    ImageFsInodes,
    /// Process IDs.
    Pids,
}

const SIGNALS: [(Signal, &str); 7] = [
    (Signal::Memory, "memory.available"),
    (Signal::AllocatableMemory, "allocatableMemory.available"),
    (Signal::NodeFs, "nodefs.available"),
    (Signal::NodeFsInodes, "nodefs.inodesFree"),
    (Signal::ImageFs, "imagefs.available"),
    (Signal::ImageFsInodes, "imagefs.inodesFree"),
    (Signal::Pids, "pid.available"),
];

/// The resource that a signal measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Resource {
    Memory,
    Storage,
    Inodes,
    Pids,
}

/// An absolute amount, or a share of the capacity.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Amount {
    /// Bytes, inodes or processes, and how they were written.
    Absolute(u64, Notation),
    /// From 0 to 1. In single precision, so that allocatable equals upstream's to the byte.
    Share(f32),
}

/// Thresholds as upstream writes them: `memory.available<100Mi,nodefs.available<10%`.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Thresholds {
    minimum: Vec<(Signal, Amount)>,
    /// Event reason and message for each part that an earlier release accepted and that can have no effect.
    ignored: Vec<(&'static str, String)>,
}

/// One threshold with all that the flags say about it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Threshold {
    pub(crate) signal: Signal,
    pub(crate) minimum: Amount,
    /// Zero for a hard threshold.
    pub(crate) grace: Duration,
    pub(crate) minimum_reclaim: Option<Amount>,
}

impl Flags {
    /// Checks that each soft threshold has a grace period.
    pub(crate) fn validate(&self) -> Result<(), String> {
        match self.eviction_soft.minimum.iter().find(|(signal, _)| self.grace(*signal).is_none()) {
            Some((signal, _)) => Err(format!(
                "--eviction-soft (evictionSoft): {} needs an --eviction-soft-grace-period (evictionSoftGracePeriod)",
                signal.name()
            )),
            None => Ok(()),
        }
    }

    /// Event reason and message for each threshold that has no effect.
    pub(crate) fn ignored(&self) -> impl Iterator<Item = (&'static str, String)> {
        let flags = [("--eviction-hard", &self.eviction_hard), ("--eviction-soft", &self.eviction_soft)];
        flags.into_iter().flat_map(|(flag, thresholds)| {
            let message = move |why: &String| format!("{flag}: {why}; its threshold has no effect");
            thresholds.ignored.iter().map(move |(reason, why)| (*reason, message(why)))
        })
    }

    /// All thresholds, the most urgent first. Where pods have less memory than the machine, the hard memory
    /// threshold applies to theirs too.
    pub(crate) fn thresholds(&self, has_reserved_memory: bool) -> Vec<Threshold> {
        let threshold = |&(signal, minimum): &(Signal, Amount), grace| Threshold {
            signal,
            minimum,
            grace,
            minimum_reclaim: last(&self.eviction_minimum_reclaim, signal),
        };
        let hard = self.eviction_hard.minimum.iter().map(|one| threshold(one, Duration::ZERO));
        let soft =
            self.eviction_soft.minimum.iter().filter_map(|one| Some(threshold(one, self.grace(one.0)?)));
        let of_pods = hard.clone().filter(|one| has_reserved_memory && one.signal == Signal::Memory);
        let of_pods = of_pods.map(|one| Threshold { signal: Signal::AllocatableMemory, ..one });
        let mut all: Vec<_> = hard.chain(soft).chain(of_pods).collect();
        all.sort_by_key(|one| (one.urgency(), one.signal));
        all
    }

    /// The highest hard or soft threshold for the space on a disk of `capacity` bytes.
    pub(crate) fn disk_threshold(&self, capacity: u64) -> Option<u64> {
        let all = self.thresholds(false).into_iter();
        all.filter(|one| one.signal.resource() == Resource::Storage).map(|one| one.minimum.of(capacity)).max()
    }

    fn grace(&self, signal: Signal) -> Option<Duration> {
        last(&self.eviction_soft_grace_period, signal)
    }
}

fn last<T: Copy>(pairs: &[(Signal, T)], signal: Signal) -> Option<T> {
    pairs.iter().rfind(|(named, _)| *named == signal).map(|(_, value)| *value)
}

impl Threshold {
    pub(crate) fn is_hard(&self) -> bool {
        self.grace.is_zero()
    }

    /// Lower is more urgent: memory before the rest, and within each, hard before soft.
    pub(crate) fn urgency(&self) -> (bool, bool) {
        (self.signal.resource() != Resource::Memory, !self.is_hard())
    }
}

impl Signal {
    pub(crate) fn name(self) -> &'static str {
        SIGNALS.iter().find(|(signal, _)| *signal == self).expect("every signal has a name").1
    }

    pub(crate) fn resource(self) -> Resource {
        match self {
            Self::Memory | Self::AllocatableMemory => Resource::Memory,
            Self::NodeFs | Self::ImageFs => Resource::Storage,
            Self::NodeFsInodes | Self::ImageFsInodes => Resource::Inodes,
            Self::Pids => Resource::Pids,
        }
    }

    pub(crate) fn is_of_images(self) -> bool {
        matches!(self, Self::ImageFs | Self::ImageFsInodes)
    }
}

impl FromStr for Signal {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let known = || SIGNALS.map(|(_, name)| name).join(", ");
        let found = SIGNALS.iter().find(|(_, name)| *name == text).map(|(signal, _)| *signal);
        found.ok_or_else(|| format!("there is no signal {text:?}: known are {}", known()))
    }
}

impl Resource {
    /// The resource's name in messages and requests.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Storage => "ephemeral-storage",
            Self::Inodes => "inodes",
            Self::Pids => "pids",
        }
    }

    pub(crate) fn is_disk(self) -> bool {
        matches!(self, Self::Storage | Self::Inodes)
    }
}

impl Amount {
    /// The absolute amount for this capacity.
    pub(crate) fn of(self, capacity: u64) -> u64 {
        match self {
            Self::Absolute(amount, _) => amount,
            Self::Share(share) => (capacity as f64 * f64::from(share)) as u64,
        }
    }
}

impl FromStr for Amount {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Some(percent) = text.strip_suffix('%') {
            let percent = percent.parse::<f64>().ok().filter(|one| one.is_finite() && *one >= 0.0);
            return Ok(Self::Share(
                percent.ok_or_else(|| format!("{text:?} is no percentage"))? as f32 / 100.0,
            ));
        }
        let (amount, notation) =
            Quantity::parse_with_notation(text).map_err(|error| format!("{text:?}: {error}"))?;
        Ok(Self::Absolute(amount.value().try_into().unwrap_or(0), notation))
    }
}

impl Thresholds {
    /// How much of this capacity the signal's threshold keeps free.
    pub(crate) fn of(&self, signal: Signal, capacity: u64) -> u64 {
        last(&self.minimum, signal).map_or(0, |minimum| minimum.of(capacity))
    }
}

impl FromStr for Thresholds {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut all = Self::default();
        for part in text.split(',').filter(|part| !part.is_empty()) {
            let (name, minimum) = part.split_once('<').ok_or("must be as SIGNAL<AMOUNT, or SIGNAL<10%")?;
            match (name.parse::<Signal>(), minimum.parse()?) {
                (Err(_), _) if name.starts_with("imagefs.") => {
                    all.ignored.push(("UnknownEvictionSignal", format!("there is no signal {name:?}")));
                }
                (Err(error), _) => return Err(error),
                (Ok(_), Amount::Share(share)) if share > 1.0 => {
                    all.ignored.push(("InvalidEvictionThreshold", format!("{part} is above 100%")));
                }
                // Upstream's two ways to turn a signal off.
                (Ok(_), Amount::Share(share)) if share == 0.0 || share == 1.0 => {}
                (Ok(signal), minimum) => all.minimum.push((signal, minimum)),
            }
        }
        Ok(all)
    }
}

fn grace_period(text: &str) -> Result<(Signal, Duration), String> {
    let (signal, time) = text.split_once('=').ok_or("must be as SIGNAL=TIME")?;
    Ok((signal.parse()?, duration(time)?))
}

fn minimum_reclaim(text: &str) -> Result<(Signal, Amount), String> {
    let (signal, amount) = text.split_once('=').ok_or("must be as SIGNAL=AMOUNT, or SIGNAL=5%")?;
    match amount.parse()? {
        _ if amount.starts_with('-') => Err(format!("{amount} must not be negative")),
        Amount::Share(share) if share >= 1.0 => Err(format!("{amount} must be below 100%")),
        amount => Ok((signal.parse()?, amount)),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use clap::Parser;

    use super::*;
    use crate::settings::Settings;

    pub(crate) fn flags(text: &str) -> Result<Flags, String> {
        let arguments = ["kubelet"].into_iter().chain(text.split_whitespace());
        let flags = Settings::try_parse_from(arguments).map_err(|error| error.to_string())?.eviction;
        flags.validate().map(|()| flags)
    }

    #[test]
    fn thresholds_are_amounts_or_shares() {
        for (text, expected) in [("100Mi", 100 << 20), ("10%", 100), ("7.5%", 75), ("0%", 0), ("100%", 0)] {
            let thresholds: Thresholds = format!("nodefs.available<{text}").parse().unwrap();
            assert_eq!(thresholds.of(Signal::NodeFs, 1000), expected, "{text}");
            assert_eq!(thresholds.of(Signal::Memory, 1000), 0);
        }
    }

    #[test]
    fn bad_flags_are_errors() {
        for (text, expected) in [
            ("--eviction-hard=nodefs.available<-1%", "no percentage"),
            ("--eviction-hard=nodefs.available<x", "\"x\""),
            ("--eviction-hard=memory.available", "SIGNAL<AMOUNT"),
            ("--eviction-hard=memory<1Mi", "there is no signal \"memory\""),
            ("--eviction-soft=memory.available<1Gi", "needs an --eviction-soft-grace-period"),
            ("--eviction-soft-grace-period=memory.available=5", "with units"),
            ("--eviction-minimum-reclaim=memory.available=-1Mi", "must not be negative"),
            ("--eviction-minimum-reclaim=memory.available=100%", "must be below 100%"),
        ] {
            let error = flags(text).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn thresholds_that_cannot_hold_are_named_and_evict_nothing() {
        let flags = flags("--eviction-hard=imagefs.free<1,nodefs.available<150%").unwrap();
        let reasons: Vec<_> = flags.ignored().map(|(reason, _)| reason).collect();
        assert_eq!(reasons, ["UnknownEvictionSignal", "InvalidEvictionThreshold"]);
        assert_eq!(flags.thresholds(true), []);
    }

    #[test]
    fn memory_comes_first_and_hard_before_soft() {
        let flags = flags(
            "--eviction-hard=pid.available<9,memory.available<1Mi --eviction-soft=nodefs.available<9,memory.available<1Gi \
             --eviction-soft-grace-period=memory.available=1m,nodefs.available=2m",
        );
        let flags = flags.unwrap();
        let order = |reserved| {
            flags.thresholds(reserved).iter().map(|one| (one.signal, one.grace.as_secs())).collect::<Vec<_>>()
        };
        assert_eq!(
            order(false),
            [(Signal::Memory, 0), (Signal::Memory, 60), (Signal::Pids, 0), (Signal::NodeFs, 120)]
        );
        assert_eq!(
            order(true)[..3],
            [(Signal::Memory, 0), (Signal::AllocatableMemory, 0), (Signal::Memory, 60)]
        );
    }
}
