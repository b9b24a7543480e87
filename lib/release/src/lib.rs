//! The Kubernetes releases that Windlass can serve, and the one that this process does (upstream's emulated version).
//!
//! The release selects kinds, fields, gates, defaults and roles. A daemon sets it once, from `--emulated-version`,
//! before it reads any of those tables.

mod gates;

use std::fmt;
use std::str::FromStr;
use std::sync::atomic::{AtomicUsize, Ordering};

pub use gates::Gate;

/// The index in [`Release::ALL`] of the release that this process serves.
static SERVED: AtomicUsize = AtomicUsize::new(0);

/// A minor release of Kubernetes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Release {
    /// Kubernetes 1.36.
    V1_36,
    /// Kubernetes 1.37.
    V1_37,
}

/// What upstream publishes about a release.
struct Facts {
    name: &'static str,
    git_version: &'static str,
    end_of_life: &'static str,
}

impl Release {
    /// All releases, oldest first.
    pub const ALL: &'static [Self] = &[Self::V1_36, Self::V1_37];
    /// The release of a process that sets none, and of a cluster that has recorded none.
    pub const DEFAULT: Self = Self::V1_36;
    /// The release of new clusters.
    pub const LATEST: Self = Self::ALL[Self::ALL.len() - 1];

    const fn facts(self) -> Facts {
        match self {
            Self::V1_36 => Facts { name: "1.36", git_version: "v1.36.2", end_of_life: "2027-06-28" },
            Self::V1_37 => Facts { name: "1.37", git_version: "v1.37.3", end_of_life: "2027-10-28" },
        }
    }

    /// The release that this process serves.
    pub fn served() -> Self {
        Self::ALL[SERVED.load(Ordering::Relaxed)]
    }

    /// Makes this process serve the release, with the gates that it turns on.
    pub fn serve(self) {
        SERVED.store(self.index(), Ordering::Relaxed);
    }

    /// Whether this process serves the release or a later one.
    pub fn is_reached(self) -> bool {
        Self::served() >= self
    }

    /// The position in [`Self::ALL`], for tables that hold a value for each release.
    pub const fn index(self) -> usize {
        self as usize
    }

    /// The major and minor version, as `1.37`.
    pub const fn name(self) -> &'static str {
        self.facts().name
    }

    /// The major and the minor number.
    pub fn numbers(self) -> [&'static str; 2] {
        self.name().split_once('.').unwrap_or_default().into()
    }

    /// The patch release whose behavior Windlass follows, as `v1.37.3`.
    pub const fn git_version(self) -> &'static str {
        self.facts().git_version
    }

    /// The day on which upstream stops fixing the release, as `2027-10-28`.
    pub const fn end_of_life(self) -> &'static str {
        self.facts().end_of_life
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Release {
    type Err = String;

    /// Parses `1.37` or `v1.37`.
    fn from_str(text: &str) -> Result<Self, String> {
        let name = text.strip_prefix('v').unwrap_or(text);
        Self::ALL.iter().copied().find(|release| release.name() == name).ok_or_else(|| {
            let names: Vec<_> = Self::ALL.iter().map(|release| release.name()).collect();
            format!("cannot serve Kubernetes {text:?}: supported releases are {}", names.join(", "))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_is_found_by_its_index_and_its_name() {
        for release in Release::ALL {
            assert_eq!(Release::ALL[release.index()], *release);
            assert_eq!(release.name().parse(), Ok(*release));
            assert!(release.git_version().starts_with(&format!("v{}.", release.numbers().join("."))));
        }
        assert_eq!(Release::DEFAULT.index(), 0);
    }

    #[test]
    fn the_error_lists_the_releases() {
        for text in ["1.35", "1.37.0", "37", ""] {
            assert!(text.parse::<Release>().is_err_and(|error| error.ends_with("1.36, 1.37")), "{text}");
        }
    }
}
