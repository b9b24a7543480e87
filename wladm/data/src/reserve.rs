//! The disk space and inodes that a backup or restore leaves free, so that the kubelet evicts no pod because of it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind, Read};

use anyhow::{Context, Result};
use api::quantity::Quantity;
use nix::sys::statvfs::fstatvfs;
use serde::Deserialize;
use wladm_host::config::Component;
use wladm_host::files;
use wladm_host::node::host::Host;
use wladm_host::node::services;

use super::space;

/// The common suffixes of the `nodefs` and `imagefs` signals.
const BYTES: &str = "fs.available";
const INODES: &str = "fs.inodesFree";

/// A kubelet's eviction thresholds. They count for every disk, as any may share its space with the runtime's images.
/// The default is for a machine without a kubelet, where only the reserve of [`space`] stays free.
#[derive(Default)]
pub(crate) struct Reserve {
    /// Signal and amount.
    thresholds: Vec<(String, String)>,
}

/// A reader that fails once the filesystem of `disk` has only its reserve left.
pub(crate) struct GuardedReader<'a> {
    pub input: &'a mut dyn Read,
    pub reserve: &'a Reserve,
    pub disk: &'a File,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct KubeletConfiguration {
    eviction_hard: Option<BTreeMap<String, String>>,
    eviction_soft: Option<BTreeMap<String, String>>,
    merge_default_eviction_settings: bool,
}

impl Reserve {
    /// Reads the thresholds from the kubelet's flags and configuration file. Blocks.
    pub(crate) fn of(host: &Host) -> Result<Self> {
        let flags = services::component(host, Component::Kubelet).arguments;
        let read = |path: &str| {
            serde_yaml::from_str(&files::read(&host.path(path))?)
                .with_context(|| format!("cannot read the eviction thresholds in {path}"))
        };
        Ok(Self::new(&flags, flag(&flags, "--config=").map(read).transpose()?.unwrap_or_default()))
    }

    /// The bytes that the filesystem of `file` has beyond its reserve, and that reserve.
    pub(crate) fn spare_and_reserve(&self, file: &File) -> io::Result<(u128, u128)> {
        let (stats, (spare, minimum)) = (fstatvfs(file)?, space::spare_and_reserve(file)?);
        let capacity = u128::from(stats.blocks()) * u128::from(stats.fragment_size());
        let reserve = self.amount(BYTES, capacity).max(minimum);
        Ok((spare.saturating_sub(reserve - minimum), reserve))
    }

    /// The bytes that the filesystem of `file` has beyond its reserve.
    pub(crate) fn spare(&self, file: &File) -> io::Result<u64> {
        Ok(self.spare_and_reserve(file)?.0.try_into().unwrap_or(u64::MAX))
    }

    /// Fails unless the filesystem of `file` has this much beyond its reserve.
    pub(crate) fn ensure(&self, file: &File, bytes: u64, inodes: u64) -> io::Result<()> {
        let (stats, (spare, reserve)) = (fstatvfs(file)?, self.spare_and_reserve(file)?);
        let reserved_inodes = self.amount(INODES, stats.files().into());
        let spare_inodes = u128::from(stats.files_available()).saturating_sub(reserved_inodes);
        let message = if spare < bytes.into() {
            let (needed, spare, reserve) = (bytes.div_ceil(1 << 20), spare >> 20, reserve >> 20);
            format!(
                "not enough disk space: {needed} MiB are needed, and {spare} MiB are left above the {reserve} MiB"
            )
        } else if stats.files() > 0 && spare_inodes < inodes.into() {
            // A filesystem without a fixed number of inodes, such as btrfs, reports 0.
            format!(
                "not enough inodes: {inodes} are needed, and {spare_inodes} are left above the {reserved_inodes}"
            )
        } else {
            return Ok(());
        };
        Err(io::Error::new(ErrorKind::StorageFull, message + " that stay free to avoid evictions"))
    }

    fn new(flags: &[String], file: KubeletConfiguration) -> Self {
        let parse = |text: &str| {
            let pairs = text.split(',').filter_map(|part| part.split_once('<'));
            BTreeMap::from_iter(pairs.map(|(signal, amount)| (signal.to_owned(), amount.to_owned())))
        };
        let has_defaults = file.eviction_hard.is_none() || file.merge_default_eviction_settings;
        let mut configured = parse(if has_defaults { defaults::EVICTION_HARD } else { "" });
        configured.extend(file.eviction_hard.unwrap_or_default());
        let hard = flag(flags, "--eviction-hard=").map_or(configured, parse);
        let soft = flag(flags, "--eviction-soft=").map(parse).or(file.eviction_soft);
        Self { thresholds: hard.into_iter().chain(soft.unwrap_or_default()).collect() }
    }

    /// How much of `capacity` stays free for the signals with this suffix.
    fn amount(&self, suffix: &str, capacity: u128) -> u128 {
        let absolute = |amount: &str| match amount.strip_suffix('%') {
            // 0% and 100% turn a signal off.
            Some(percent) => {
                let percent = percent.parse::<f64>().ok().filter(|one| 0.0 < *one && *one < 100.0)?;
                Some((capacity as f64 * percent / 100.0) as u128)
            }
            None => Quantity::parse(amount).ok()?.value().try_into().ok(),
        };
        let own = self.thresholds.iter().filter(|(signal, _)| signal.ends_with(suffix));
        let highest = own.filter_map(|(_, amount)| absolute(amount)).max();
        highest.map_or(0, |highest| highest + capacity * u128::from(defaults::HEADROOM_PERCENT) / 100)
    }
}

impl Read for GuardedReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.reserve.ensure(self.disk, 1, 1)?;
        self.input.read(buffer)
    }
}

fn flag<'a>(flags: &'a [String], prefix: &str) -> Option<&'a str> {
    flags.iter().rev().find_map(|flag| flag.strip_prefix(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_is_above_the_kubelets_highest_threshold() {
        for (flags, file, expected) in [
            ("", "{}", [2000, 1000]),
            ("--eviction-hard=memory.available<100Mi,nodefs.available<100%", "{}", [0, 0]),
            ("--eviction-soft=nodefs.available<3k,nodefs.inodesFree<7.5%", "{}", [3500, 1250]),
            ("", "{kind: KubeletConfiguration, evictionHard: {nodefs.available: 40%}}", [4500, 0]),
            ("", "{evictionHard: {imagefs.available: 1%}, mergeDefaultEvictionSettings: true}", [1500, 1000]),
            ("--eviction-hard=nodefs.available<1%", "evictionHard: {nodefs.available: 40%}", [600, 0]),
        ] {
            let reserve = Reserve::new(&[flags.to_owned()], serde_yaml::from_str(file).unwrap());
            assert_eq!([BYTES, INODES].map(|kind| reserve.amount(kind, 10_000)), expected, "{flags} {file}");
        }
    }
}
