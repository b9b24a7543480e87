//! The version skew policy: a release upgrades from, works beside and rolls back to the previous minor release only,
//! in any patch. Upstream: kubeadm's `EnforceVersionPolicies`.

use std::ops::Range;

use anyhow::{Result, bail};

use crate::node::release;

/// The minor number of the last release that upgrades from every earlier one.
const LAST_UNRESTRICTED: u64 = 5;

/// How another release relates to that of this wladm.
#[derive(Clone, Debug, PartialEq)]
pub enum Skew {
    /// No version is known. An upgrade is also the repair of a wladm that does not run.
    Unknown,
    SameMinor,
    Adjacent,
    /// A host must first be upgraded to each of these minor releases.
    TooOld {
        through: Range<u64>,
    },
    TooNew,
}

impl Skew {
    pub fn of(version: &[u64]) -> Self {
        Self::between(&own_version(), version)
    }

    pub fn is_too_old(&self) -> bool {
        matches!(self, Self::TooOld { .. })
    }

    pub fn is_supported(&self) -> bool {
        !matches!(self, Self::TooOld { .. } | Self::TooNew)
    }

    /// Every release so far has the major number 0.
    fn between(own: &[u64], other: &[u64]) -> Self {
        let (&[own_major, own_minor, ..], &[major, minor, ..]) = (own, other) else { return Self::Unknown };

        if major > own_major || minor > own_minor + 1 {
            Self::TooNew
        } else if minor + 1 < own_minor {
            Self::TooOld { through: LAST_UNRESTRICTED.max(minor + 1)..own_minor }
        } else if minor == own_minor {
            Self::SameMinor
        } else {
            Self::Adjacent
        }
    }
}

/// Fails if this wladm must not work with `host`, which runs `version`, and says how to continue.
pub fn ensure_supported(host: &str, version: &[u64]) -> Result<()> {
    let own = env!("CARGO_PKG_VERSION");
    let running = dotted(version);

    match Skew::of(version) {
        Skew::TooOld { through } => {
            let route = Vec::from_iter(through.map(|minor| format!("0.{minor}.0"))).join(", then ");
            bail!(
                "{host} runs release {running}, which is too old for {own}: go through {route} first, with that \
                 release's own wladm"
            )
        }
        Skew::TooNew => {
            bail!("{host} runs release {running}, which is too new for {own}: use that release's wladm")
        }
        Skew::Unknown | Skew::SameMinor | Skew::Adjacent => Ok(()),
    }
}

/// Fails if one of `hosts`, each with the version that it reports, is too old. A host that claims a later
/// version is no obstacle, since an upgrade brings the others closer to it.
pub fn ensure_none_too_old<'a>(hosts: impl IntoIterator<Item = (&'a str, Vec<u64>)>) -> Result<()> {
    let too_old = hosts.into_iter().filter(|(_, version)| Skew::of(version).is_too_old());
    let problems = Vec::from_iter(
        too_old.filter_map(|(name, version)| Some(ensure_supported(name, &version).err()?.to_string())),
    );

    if problems.is_empty() {
        return Ok(());
    }
    bail!(
        "{}\nA host that is gone, or is to be reset, can be removed instead: see `wladm node remove`.",
        problems.join("\n")
    )
}

/// Writes a version as `1.2.3`.
pub fn dotted(version: &[u64]) -> String {
    Vec::from_iter(version.iter().map(u64::to_string)).join(".")
}

fn own_version() -> Vec<u64> {
    release::version(env!("CARGO_PKG_VERSION"))
}

/// For the tests of every layer: the version that is `offset` minor releases from that of this wladm.
pub fn minor_release(offset: i64) -> Vec<u64> {
    vec![0, own_version()[1].strict_add_signed(offset), 0]
}

#[cfg(test)]
mod tests {
    use super::Skew::{Adjacent, SameMinor, TooNew, TooOld, Unknown};
    use super::*;

    #[test]
    fn only_neighbouring_minor_releases_work_together() {
        for (own, other, expected) in [
            ("0.6.0", "0.6.3", SameMinor),
            ("0.6.2", "0.5.0", Adjacent),
            ("0.6.0", "wladm 0.5.11", Adjacent),
            ("0.6.0", "0.7.0-rc.1", Adjacent),
            ("0.10.0", "0.9.0", Adjacent),
            ("0.6.0", "0.4.9", TooOld { through: 5..6 }),
            ("0.6.0", "0.1.0", TooOld { through: 5..6 }),
            ("0.8.0", "0.2.0", TooOld { through: 5..8 }),
            ("0.10.0", "0.7.1", TooOld { through: 8..10 }),
            ("0.6.0", "0.8.0", TooNew),
            ("0.6.0", "1.0.0", TooNew),
            ("0.6.0", "0.18446744073709551615.0", TooNew),
            ("0.6.0", "", Unknown),
            ("0.6.0", "0.x", Unknown),
        ] {
            assert_eq!(
                Skew::between(&release::version(own), &release::version(other)),
                expected,
                "{own} {other}"
            );
        }
    }

    #[test]
    fn the_policy_covers_this_release() {
        assert_eq!(own_version()[0], 0, "decide which release precedes a new major one");
    }

    #[test]
    fn each_host_that_is_too_old_is_named_with_the_way_on() {
        let hosts = [
            ("cp1", minor_release(-1)),
            ("w1", vec![0, 4, 0]),
            ("w2", vec![0, 3, 0]),
            ("liar", vec![9, 9, 9]),
            ("silent", Vec::new()),
        ];

        let error = ensure_none_too_old(hosts.clone()).unwrap_err().to_string();
        assert!(error.starts_with("w1 runs release 0.4.0") && error.contains("\nw2 runs"), "{error}");
        assert_eq!(error.matches("go through 0.5.0").count(), 2, "{error}");
        ensure_none_too_old(hosts.into_iter().filter(|(name, _)| !name.starts_with('w'))).unwrap();
    }
}
