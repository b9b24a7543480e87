//! The rules for the Kubernetes release that a cluster serves: it only rises, and a backup is the way back.

use anyhow::{Result, ensure};
use api::Release;
use jiff::civil::Date;
use jiff::{Span, Timestamp, tz::TimeZone};
use serde::{Deserialize, Serialize};

use super::record::ClusterRecord;
use crate::config::ClusterConfig;
use crate::config::kubernetes_version::KubernetesVersion;

/// How long before a release's end of life `wladm status` begins to warn.
const WARNING_DAYS: i32 = 90;

/// The last raise of a cluster's release.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Raise {
    pub from: KubernetesVersion,
    /// The archive from just before, and the host that has it. A cluster whose store is etcd has none.
    pub backup: Option<String>,
}

impl ClusterRecord {
    /// Fails if going to the configuration `new` would break the cluster.
    pub fn validate_change(&self, new: &ClusterConfig) -> Result<()> {
        ensure!(
            new.release() >= self.config.release(),
            "kubernetesVersion cannot go back from {} to {}. {}",
            self.config.release(),
            new.release(),
            self.way_back()
        );
        new.validate_release_flags()?;
        new.validate_change(&self.config)
    }

    /// Says how the cluster can return to an earlier Kubernetes release.
    pub fn way_back(&self) -> String {
        match &self.raise {
            Some(Raise { from, backup: Some(backup) }) => format!(
                "The raise is final. Only a restore of the backup from before it returns to {}, and loses all later \
                 changes: {backup}",
                from.0
            ),
            Some(Raise { from, backup: None }) => {
                format!("The raise is final. Only a snapshot of etcd from before it returns to {}.", from.0)
            }
            None => format!("The cluster was created with {}.", self.config.release()),
        }
    }

    /// A warning if upstream has stopped fixing the served release, or soon will.
    pub fn end_of_life_warning(&self, now: Timestamp) -> Option<String> {
        let release = self.config.release();
        let end: Date = release.end_of_life().parse().expect("the end of life is a date");
        let today = now.to_zoned(TimeZone::UTC).date();
        if today < end - Span::new().days(WARNING_DAYS) {
            return None;
        }

        let verb = if today > end { "reached" } else { "reaches" };
        let remedy = match release < Release::LATEST {
            true => format!(
                "set `kubernetesVersion: \"{}\"` in the configuration, which is final",
                Release::LATEST
            ),
            false => "upgrade Windlass, and then raise kubernetesVersion".to_owned(),
        };
        Some(format!(
            "the cluster serves Kubernetes {release}, which {verb} its end of life on {end}: {remedy}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn raised() -> ClusterRecord {
        let backup = Some("/backups/a.backup on cp1".to_owned());
        let raise = Some(Raise { from: KubernetesVersion(Release::V1_36), backup });
        let mut cluster = ClusterRecord { raise, ..ClusterRecord::default() };
        cluster.config.set_release(Release::V1_37);
        cluster
    }

    #[test]
    fn a_lower_release_is_rejected_with_the_backups_name() {
        let before = ClusterRecord::default();
        let after = raised();
        before.validate_change(&after.config).unwrap();

        let error = after.validate_change(&before.config).unwrap_err().to_string();
        assert!(error.contains("returns to 1.36") && error.ends_with("/backups/a.backup on cp1"), "{error}");
    }

    #[test]
    fn the_warning_begins_ninety_days_before_the_end_of_life() {
        let warning = |cluster: &ClusterRecord, day: &str| {
            cluster.end_of_life_warning(format!("{day}T12:00:00Z").parse().unwrap()).unwrap_or_default()
        };
        let old = ClusterRecord::default();

        assert_eq!(warning(&old, "2027-03-29"), "");
        assert!(
            warning(&old, "2027-03-30").contains("1.36, which reaches its end of life on 2027-06-28: set")
        );
        assert_eq!(warning(&raised(), "2027-06-29"), "");
        assert!(warning(&raised(), "2027-10-29").contains("reached its end of life on 2027-10-28: upgrade"));
    }
}
