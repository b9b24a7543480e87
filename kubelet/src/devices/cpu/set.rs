//! A set of logical CPUs, written as the kernel does: `0-3,8`.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Deref;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// Above the kernel's largest `NR_CPUS`.
const MAX_CPUS: u32 = 1 << 16;

/// Logical CPUs by number.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub(crate) struct CpuSet(BTreeSet<u32>);

impl CpuSet {
    /// The CPUs of either set.
    pub(super) fn with(&self, other: &Self) -> Self {
        Self(&self.0 | &other.0)
    }

    /// The CPUs of this set that are also in `other`.
    pub(super) fn within(&self, other: &Self) -> Self {
        Self(&self.0 & &other.0)
    }

    /// The CPUs of this set that are not in `other`.
    pub(super) fn without(&self, other: &Self) -> Self {
        Self(&self.0 - &other.0)
    }
}

impl Deref for CpuSet {
    type Target = BTreeSet<u32>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl FromIterator<u32> for CpuSet {
    fn from_iter<I: IntoIterator<Item = u32>>(cpus: I) -> Self {
        Self(cpus.into_iter().collect())
    }
}

impl FromStr for CpuSet {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut ranges = Vec::new();
        for range in text.split(',').map(str::trim).filter(|range| !range.is_empty()) {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            match (first.parse::<u32>(), last.parse()) {
                (Ok(first), Ok(last)) if first <= last && last < MAX_CPUS => ranges.push((first, last)),
                _ => return Err(format!("{range:?} is not a CPU or a range of CPUs, as in 0-3,8")),
            }
        }
        // Sorted, so that overlapping ranges expand only once.
        ranges.sort_unstable();
        let mut cpus = BTreeSet::new();
        for (first, last) in ranges {
            cpus.extend(cpus.last().map_or(first, |highest: &u32| first.max(highest + 1))..=last);
        }
        Ok(Self(cpus))
    }
}

impl fmt::Display for CpuSet {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cpus: Vec<u32> = self.iter().copied().collect();
        let ranges = cpus.chunk_by(|one, next| one + 1 == *next).map(|run| match run {
            [first, .., last] => format!("{first}-{last}"),
            _ => run[0].to_string(),
        });
        formatter.write_str(&ranges.collect::<Vec<_>>().join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_is_read_and_written_as_the_kernel_does() {
        for (text, expected) in
            [("", ""), ("3\n", "3"), ("4, 0-2,1", "0-2,4"), ("0,1", "0-1"), ("2-3,0-5,4-7", "0-7")]
        {
            assert_eq!(text.parse::<CpuSet>().unwrap().to_string(), expected);
        }
        for text in ["a", "-1", "2-1", "1-2-3", "0-4000000000"] {
            assert!(text.parse::<CpuSet>().is_err(), "{text}");
        }
    }
}
