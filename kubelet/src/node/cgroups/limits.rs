//! The limits of one cgroup, and the control files that hold them.

use api::pod::Amounts;
use api::quantity::Quantity;

use super::{SWAP_MAX, weight};
use crate::cri::message::HugepageLimit;
use crate::spec::resources::UNLIMITED;

/// The limits to set in a cgroup. A field that is 0 is left unchanged.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Limits {
    pub(super) shares: i64,
    /// Microseconds per `period`.
    pub(super) quota: i64,
    /// Microseconds; set only along with `quota`.
    pub(super) period: i64,
    /// Bytes.
    pub(super) memory: i64,
    pub(super) pids: i64,
    /// Bytes, on cgroup v2. Here 0 is a limit, and `None` leaves it unchanged.
    pub(super) swap: Option<i64>,
}

impl Limits {
    /// The control files of CPU, memory and PIDs with their contents, in the order of writing.
    pub(super) fn files(&self, unified: bool) -> Vec<(&'static str, String)> {
        let or_max = |limit: i64| if limit == UNLIMITED { "max".to_owned() } else { limit.to_string() };
        let files = if unified {
            vec![
                (self.shares, "cpu.weight", weight(self.shares).to_string()),
                (self.quota, "cpu.max", format!("{} {}", or_max(self.quota), self.period)),
                (self.memory, "memory.max", or_max(self.memory)),
            ]
        } else {
            vec![
                (self.shares, "cpu.shares", self.shares.to_string()),
                (self.quota, "cpu.cfs_period_us", self.period.to_string()),
                (self.quota, "cpu.cfs_quota_us", self.quota.to_string()),
                (self.memory, "memory.limit_in_bytes", self.memory.to_string()),
            ]
        };
        let files = files.into_iter().chain([(self.pids, "pids.max", or_max(self.pids))]);
        let swap = self.swap.map(|swap| (SWAP_MAX, or_max(swap)));
        files.filter(|(value, ..)| *value != 0).map(|(_, file, text)| (file, text)).chain(swap).collect()
    }
}

/// A limit for each page size; 0 for one that `amounts` does not name.
pub(super) fn huge_pages(sizes: &[i64], amounts: &Amounts) -> Vec<HugepageLimit> {
    let size_of = |name: &str| Some(Quantity::parse(name.strip_prefix("hugepages-")?).ok()?.value());
    let limit = |size: &i64| {
        let amount = amounts.iter().find(|(name, _)| size_of(name) == Some(*size));
        let (shift, unit) =
            [(30, "GB"), (20, "MB")].into_iter().find(|(shift, _)| size >> shift > 0).unwrap_or((10, "KB"));
        HugepageLimit {
            page_size: format!("{}{unit}", size >> shift),
            limit: amount.map_or(0, |(_, amount)| amount.value().unsigned_abs()),
        }
    };
    sizes.iter().map(limit).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::machine::page_sizes;

    #[test]
    fn each_cgroup_version_has_its_own_files_and_unlimited_value() {
        let texts = |limits: &Limits, unified| -> Vec<_> {
            limits.files(unified).into_iter().map(|(file, text)| format!("{file}={text}")).collect()
        };
        let set = Limits { shares: 1024, quota: 50_000, memory: 4096, pids: 9, period: 100_000, swap: None };
        assert_eq!(
            texts(&set, true),
            ["cpu.weight=39", "cpu.max=50000 100000", "memory.max=4096", "pids.max=9"]
        );
        let lifted = Limits { quota: UNLIMITED, memory: UNLIMITED, pids: UNLIMITED, shares: 0, ..set };
        assert_eq!(texts(&lifted, true), ["cpu.max=max 100000", "memory.max=max", "pids.max=max"]);
        assert_eq!(
            texts(&lifted, false),
            ["cpu.cfs_period_us=100000", "cpu.cfs_quota_us=-1", "memory.limit_in_bytes=-1", "pids.max=max"]
        );
        assert_eq!(texts(&Limits { shares: 2, ..Limits::default() }, false), ["cpu.shares=2"]);
    }

    #[test]
    fn a_page_size_that_was_not_asked_for_is_denied() {
        let directory = tempfile::tempdir().unwrap();
        for name in ["hugepages-1048576kB", "hugepages-2048kB", "hugepages-64kB"] {
            std::fs::create_dir(directory.path().join(name)).unwrap();
        }
        let amounts = [("hugepages-2Mi".to_owned(), Quantity::from_value(4 << 20))].into();
        let limits = huge_pages(&page_sizes(directory.path()), &amounts);
        let limits: Vec<_> = limits.iter().map(|one| (one.page_size.as_str(), one.limit)).collect();
        assert_eq!(limits, [("64KB", 0), ("2MB", 4 << 20), ("1GB", 0)]);
    }
}
