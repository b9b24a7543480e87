//! The steps of a cluster's life, and the choice of the next one.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use anyhow::{Context, Result, ensure};
use rand::RngExt;
use rand::seq::IndexedRandom;

/// Defines an enum with the list of its variants, whose names are also its text form.
macro_rules! choices {
    ($(#[$doc:meta])* $name:ident { $($(#[$variant_doc:meta])* $variant:ident,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $name { $($(#[$variant_doc])* $variant,)* }

        impl $name {
            /// Every variant.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];
        }

        impl FromStr for $name {
            type Err = anyhow::Error;

            fn from_str(text: &str) -> Result<Self> {
                let found = Self::ALL.iter().find(|variant| format!("{variant:?}") == text);
                found.copied().with_context(|| format!("{text:?} is none of {:?}", Self::ALL))
            }
        }
    };
}

choices! {
    /// What the administrator does, or what happens to the hosts between two commands.
    Operation {
        /// Changes the configuration and a host's labels in the file.
        Configure,
        /// Gives a host another `dataDir`.
        MoveData,
        /// Gives a host another role.
        ChangeRole,
        /// Adds a host to the file.
        AddHost,
        /// Applies a file with a mistake, and then the right one.
        Typo,
        /// Applies an earlier file, and then the current one.
        StaleFile,
        /// Moves all hosts to other binaries.
        Upgrade,
        /// Rotates the CAs.
        RotateCa,
        /// Backs up the state and the volumes.
        Backup,
        /// Returns to an archive on a control plane, while the other members are away.
        RestoreArchive,
        /// Continues with one control plane's own data, while the other members are away.
        RestoreSurvivor,
        /// Loses all store members, and restores an archive on a fresh host.
        RestoreFresh,
        /// Loses all store members but one, and restores that member's data on a fresh host.
        RestoreLastCopy,
        /// Overwrites a volume from an archive.
        RestoreVolume,
        /// Loses a database's host, and recovers its volumes on other nodes. The host then returns with its data.
        RecoverVolumes,
        /// Restores an archive on a spare host beside the running cluster, and resets that host.
        Rehearse,
        /// Deploys another database.
        AddDatabase,
        /// Moves a database's volume.
        MoveVolume,
        /// Drains a node, reboots it and uncordons it.
        Drain,
        /// Removes a host, with its volumes moved first.
        Remove,
        /// Loses a host, and installs an empty one under its name.
        Replace,
        /// Replaces a store member's data by a copy of the others'.
        RebuildStore,
        /// Cuts the power of some or all hosts.
        Outage,
        /// Loses all hosts, and brings the cluster and its volumes back from the bucket alone.
        RebuildFromBucket,
        /// Backs up a database on a node without free memory, for which another pod waits.
        FillNode,
    }
}

choices! {
    /// What goes wrong with an operation's main command.
    Disturbance {
        /// The command is killed.
        Kill,
        /// A host loses power during the command.
        PowerCut,
        /// A host is cut off from the others during the command.
        Partition,
        /// A host is off before the command starts.
        HostOff,
        /// A second user starts the same command meanwhile.
        Twice,
        /// A second user has started the same command, and confirms it after the first has ended.
        LateYes,
    }
}

impl Operation {
    /// Whether the operation runs wladm, and so can be disturbed.
    fn has_command(self) -> bool {
        !matches!(self, Self::AddDatabase | Self::Outage)
    }

    /// Whether the operation copies, moves or replaces a volume's data, or rolls back the record of its place.
    fn touches_volumes(self) -> bool {
        use Operation::*;
        matches!(
            self,
            Backup
                | RestoreArchive
                | RestoreFresh
                | RestoreVolume
                | RecoverVolumes
                | MoveVolume
                | Drain
                | Replace
                | RebuildFromBucket
                | FillNode
        )
    }
}

/// An operation and its disturbance, written as `Drain` or `Drain+Kill`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    /// What is done.
    pub operation: Operation,
    /// What goes wrong meanwhile.
    pub disturbance: Option<Disturbance>,
}

impl fmt::Display for Step {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:?}", self.operation)?;
        self.disturbance.map_or(Ok(()), |disturbance| write!(formatter, "+{disturbance:?}"))
    }
}

impl FromStr for Step {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        Ok(match text.split_once('+') {
            Some((operation, disturbance)) => {
                let operation: Operation = operation.parse()?;
                ensure!(operation.has_command(), "{operation:?} has no command to disturb");
                Self { operation, disturbance: Some(disturbance.parse()?) }
            }
            None => Self { operation: text.parse()?, disturbance: None },
        })
    }
}

/// The share of steps that are drawn among the operations on volumes. The others change the cluster around them.
const VOLUME_SHARE: f64 = 0.75;

/// The sequences that have passed: pairs of any operations, and triples of those that touch volumes.
#[derive(Debug, Default)]
pub struct Coverage(BTreeSet<Vec<Operation>>);

impl Coverage {
    /// The line that records a pair, for [`Coverage::from_str`].
    pub fn line(first: Operation, second: Operation) -> String {
        format!("{first:?} {second:?}\n")
    }

    /// The lines that record the pair and the triple that the last operation of `passed` completes.
    pub fn lines(passed: &[Operation]) -> String {
        let [.., previous, last] = passed else { return String::new() };
        let triple = match last_on_volumes(passed, 3)[..] {
            [first, second, third] if last.touches_volumes() => format!("{first:?} {second:?} {third:?}\n"),
            _ => String::new(),
        };
        Self::line(*previous, *last) + &triple
    }

    /// Draws one of the `possible` operations: one that has not yet followed `previous`, and of those one that has
    /// run least. Half of the steps are disturbed.
    pub fn draw(
        &self,
        previous: Operation,
        possible: &[Operation],
        random: &mut impl RngExt,
    ) -> Option<Step> {
        self.continue_sequence(&[previous], possible, random)
    }

    /// Draws the step after `passed`. Most steps complete a new triple of operations on volumes, and the others a
    /// new pair.
    pub fn draw_after(
        &self,
        passed: &[Operation],
        possible: &[Operation],
        random: &mut impl RngExt,
    ) -> Option<Step> {
        let (on_volumes, others): (Vec<_>, Vec<_>) =
            possible.iter().copied().partition(|operation| operation.touches_volumes());

        if others.is_empty() || !on_volumes.is_empty() && random.random_bool(VOLUME_SHARE) {
            self.continue_sequence(&last_on_volumes(passed, 2), &on_volumes, random)
        } else {
            self.draw(*passed.last()?, &others, random)
        }
    }

    fn continue_sequence(
        &self,
        start: &[Operation],
        possible: &[Operation],
        random: &mut impl RngExt,
    ) -> Option<Step> {
        let rank = |operation: &Operation| {
            let sequence = [start, &[*operation]].concat();
            let is_alike = |known: &&Vec<_>| known.len() == sequence.len() && known.last() == Some(operation);
            (self.0.contains(&sequence), self.0.iter().filter(is_alike).count())
        };
        let best = possible.iter().map(rank).min()?;
        let candidates = Vec::from_iter(possible.iter().filter(|operation| rank(operation) == best));

        let operation = **candidates.choose(random)?;
        let disturbance =
            Disturbance::ALL.choose(random).copied().filter(|_| random.random() && operation.has_command());
        Some(Step { operation, disturbance })
    }
}

/// The last `count` operations of `passed` that touch volumes, in their order.
fn last_on_volumes(passed: &[Operation], count: usize) -> Vec<Operation> {
    let mut operations =
        Vec::from_iter(passed.iter().copied().filter(|operation| operation.touches_volumes()));
    operations.split_off(operations.len().saturating_sub(count))
}

impl fmt::Display for Coverage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [pairs, triples] =
            [2, 3].map(|length| self.0.iter().filter(|known| known.len() == length).count());
        let all_pairs = Operation::ALL.len().pow(2);
        let all_triples = last_on_volumes(Operation::ALL, usize::MAX).len().pow(3);
        write!(formatter, "{pairs} of {all_pairs} pairs, and {triples} of {all_triples} triples on volumes")
    }
}

impl FromStr for Coverage {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let sequence = |line: &str| {
            let operations = line.split(' ').map(str::parse).collect::<Result<Vec<_>>>()?;
            ensure!((2..=3).contains(&operations.len()), "{line:?} is neither a pair nor a triple");
            Ok(operations)
        };
        text.lines().map(sequence).collect::<Result<_>>().map(Self)
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;

    #[test]
    fn no_pair_is_repeated_while_another_is_untried() {
        let mut random = StdRng::seed_from_u64(1);
        let mut recorded = String::new();
        let mut drawn = BTreeSet::new();

        for _ in Operation::ALL {
            let coverage: Coverage = recorded.parse().unwrap();
            let step = coverage.draw(Operation::Backup, Operation::ALL, &mut random).unwrap();
            assert!(drawn.insert(step.operation), "{step}");
            assert_eq!(step.to_string().parse::<Step>().unwrap(), step);
            recorded += &Coverage::line(Operation::Backup, step.operation);
        }
    }

    #[test]
    fn no_triple_on_volumes_is_repeated_while_another_is_untried() {
        let passed = [Operation::MoveVolume, Operation::Configure, Operation::Backup];
        let on_volumes = last_on_volumes(Operation::ALL, usize::MAX);
        let mut random = StdRng::seed_from_u64(1);
        let mut recorded = String::new();
        let mut drawn = BTreeSet::new();

        while drawn.len() < on_volumes.len() {
            let coverage: Coverage = recorded.parse().unwrap();
            let operation = coverage.draw_after(&passed, Operation::ALL, &mut random).unwrap().operation;
            assert!(!operation.touches_volumes() || drawn.insert(operation), "{operation:?}");
            recorded += &Coverage::lines(&[&passed[..], &[operation]].concat());
        }
        assert!(recorded.contains("MoveVolume Backup RecoverVolumes\n"), "{recorded}");
    }

    #[test]
    fn a_misspelt_step_is_an_error() {
        for text in ["", "drain", "Drain+", "Drain+Kill+Kill", "Kill", "Outage+Kill"] {
            assert!(text.parse::<Step>().is_err(), "{text}");
        }
    }
}
