//! What an archive records of a copy, and what that proves of its consistency.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::backups::restic::Snapshot;
use crate::volumes::transfer::tree::Stats;

pub(super) const UNSTAGED: &str = "its pods were paused for the whole copy, for lack of a staging copy";

/// Whether a copy can be trusted to start its application.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Consistency {
    /// The copy has the files as they were at one instant, and the hooks or the stop that were asked for succeeded.
    Consistent,
    /// The reason is one printable line, which completes "may be inconsistent: ".
    MayBeInconsistent(String),
}

/// The record of a saved volume. Earlier releases read it as [`Stats`], and skip the other fields.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct SavedCopy {
    #[serde(flatten)]
    pub stats: Stats,
    #[serde(default)]
    pub method: Method,
    /// Why the hooks or the stop that were asked for did not succeed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// If a pod uses the volume with others: the name of the first of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// Where the data is, if the section has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<Box<Snapshot>>,
    /// Why there was no staging copy, if the pods were therefore paused for the whole copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unstaged: Option<String>,
}

/// How the volume's pods were kept from writing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Method {
    Hooks,
    Stop,
    /// They were not, or by a method of a later release.
    #[default]
    #[serde(other)]
    Live,
}

impl SavedCopy {
    /// A hook's exit code does not show that the writes have paused, so a changed file counts with every method.
    pub(super) fn consistency(&self) -> Consistency {
        let Stats { changed, files, .. } = self.stats;
        let despite = match self.method {
            Method::Hooks => ", although its hooks succeeded",
            Method::Stop => ", although its pods were stopped",
            Method::Live => "",
        };

        match &self.problem {
            Some(problem) => Consistency::MayBeInconsistent(problem.clone()),
            None if changed == 0 => Consistency::Consistent,
            None => Consistency::MayBeInconsistent(format!(
                "{changed} of {files} files changed during the copy{despite}"
            )),
        }
    }
}

impl fmt::Display for SavedCopy {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.consistency(), self.method) {
            (Consistency::MayBeInconsistent(why), _) => write!(formatter, "may be inconsistent: {why}")?,
            (Consistency::Consistent, Method::Hooks) => formatter.write_str("point-in-time, with hooks")?,
            (Consistency::Consistent, Method::Stop) => {
                formatter.write_str("point-in-time, with pods stopped")?
            }
            (Consistency::Consistent, Method::Live) => formatter.write_str("point-in-time")?,
        }
        self.unstaged.iter().try_for_each(|why| write!(formatter, "; {UNSTAGED}: {why}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backups::volume_data::Outcome;

    /// The records of a saved volume that this release writes, with one of an earlier and one of a later release.
    const RECORDS: &str = include_str!("../../../../testdata/backup-volume-outcomes.jsonl");

    #[test]
    fn a_copy_is_consistent_only_without_a_problem_or_a_change() {
        let describe = |line| match serde_json::from_str(line).unwrap() {
            Outcome::Saved(copy) => (copy.consistency() == Consistency::Consistent, copy.to_string()),
            other => panic!("{other:?}"),
        };
        let expected = [
            (true, "point-in-time"),
            (false, "may be inconsistent: 1 of 5 files changed during the copy"),
            (true, "point-in-time, with hooks"),
            (
                false,
                "may be inconsistent: 2 of 5 files changed during the copy, although its hooks succeeded",
            ),
            (false, "may be inconsistent: the pre hook of the pod shop/db-0 failed with exit code 1"),
            (true, "point-in-time, with pods stopped"),
            (true, "point-in-time"),
        ];
        assert_eq!(
            Vec::from_iter(RECORDS.lines().map(describe)),
            expected.map(|(is_consistent, text)| (is_consistent, text.to_owned()))
        );
    }

    #[test]
    fn earlier_releases_read_a_record_as_its_stats() {
        let stats = Stats { files: 5, bytes: 9, blocks: 2, changed: 1 };
        let copy = SavedCopy {
            stats,
            method: Method::Stop,
            problem: Some("why".to_owned()),
            ..SavedCopy::default()
        };

        let record = serde_json::to_value(Outcome::Saved(copy)).unwrap();
        assert_eq!(serde_json::from_value::<Stats>(record["saved"].clone()).unwrap(), stats);
    }
}
