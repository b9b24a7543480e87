//! What `wladm status` says about the volumes' copies. These are warnings: a tenant can cause most of them.

use jiff::Timestamp;
use wladm_host::cluster::record::ClusterRecord;
use wladm_host::health::Failure;
use wladm_host::terminal::excerpt;

use super::directory::{Directory, Located};
use crate::backups::catalog::VOLUMES;
use crate::backups::status::Series;
use crate::volumes::model::{self, Volume};

impl Directory {
    /// One warning for all volumes that the last backup left out, one for those without a recoverable copy, one for those
    /// whose newest may be inconsistent, and one for each control plane that cannot mirror.
    pub fn warnings(&self, cluster: &ClusterRecord, volumes: &[Volume]) -> Vec<Failure> {
        let mut skipped = Vec::new();
        let mut unsaved = Vec::new();
        let mut doubtful = Vec::new();
        let mut fallbacks = Vec::new();
        for volume in volumes.iter().filter(|volume| volume.node().is_some() && !volume.is_being_reclaimed())
        {
            if self.has_skipped(volume) {
                skipped.push(volume);
                continue;
            }

            let mut copies = self.recoverable(volume);
            copies.retain(|located| !located.is_given_up);
            let Some(newest) = copies.iter().max_by_key(|located| located.archive.created) else {
                unsaved.push(volume);
                continue;
            };

            doubtful.extend(newest.copy.doubt().map(|why| (volume, why)));
            let best = copies[0];
            fallbacks
                .extend((best.archive != newest.archive && newest.copy.doubt().is_some()).then_some(best));
        }

        let mut warnings = Vec::from_iter((!unsaved.is_empty()).then(|| no_copy(cluster, &unsaved)));
        if unsaved.iter().any(|volume| self.has_snapshot_on_own_host(volume)) {
            "put backup.restic.repository in S3, or on a network filesystem"
                .clone_into(&mut warnings[0].remedy);
        }
        if !skipped.is_empty() {
            warnings.push(Failure::new(
                "VolumeBackupSkipped",
                format!("the newest backup lacks {}", model::names(skipped)),
                "read the reason in the claim's Events, or with `wladm backup verify`",
            ));
        }
        if let Some((first, why)) = doubtful.first() {
            let names = model::names(doubtful.iter().map(|(volume, _)| *volume));
            let example = if doubtful.len() > 1 { format!("{}: ", first.label()) } else { String::new() };
            let kept = self.oldest_fallback(&fallbacks).unwrap_or_default();
            warnings.push(Failure::new(
                "VolumeBackupInconsistent",
                format!("the newest backup of {names} may be inconsistent ({example}{}){kept}", excerpt(why)),
                "have the schedule run the pods' backup hooks, or stop the pods: see \"Protect volumes\" in the manual",
            ));
        }
        for (node, why) in &self.failures {
            warnings.push(Failure::new(
                "ArchiveNotMirrored",
                format!("{node} may lack a copy of the volume backups: {}", excerpt(why)),
                format!("fix that on {node}, whose agent tries again each minute"),
            ));
        }
        warnings
    }

    /// Whether the newest backup has left the volume out for a reason of its own. Other reasons fail the backup.
    fn has_skipped(&self, volume: &Volume) -> bool {
        let mut archives = self.archives.iter().rev();
        let Some((name, stored)) = archives.find(|(name, _)| name.created <= self.now) else { return false };

        // The PersistentVolume's time is rounded down to a second.
        let created = volume.metadata.creation_timestamp.as_deref();
        let created = created.and_then(|text| text.parse::<Timestamp>().ok());
        created.is_some_and(|created| created.as_second() < name.created.as_second())
            && name.reason.ends_with(VOLUMES)
            && !stored.positions.contains_key(volume.name())
    }

    /// Names the oldest archive that retention keeps as the last consistent copy of a volume.
    fn oldest_fallback(&self, fallbacks: &[Located<'_>]) -> Option<String> {
        let oldest = fallbacks.iter().min_by_key(|best| best.archive.created)?;

        let age = wladm_host::text::age(oldest.archive.created, self.now);
        Some(format!(
            "; {} is kept for the last consistent copy of {}, {age} old",
            oldest.archive,
            oldest.copy.label()
        ))
    }
}

fn no_copy(cluster: &ClusterRecord, volumes: &[&Volume]) -> Failure {
    let first = cluster.control_planes.first().map_or("", |machine| &machine.name);
    let has_no_other_place = cluster.control_planes.len() == 1
        && cluster.config.backup.s3.is_none()
        && volumes.iter().any(|volume| volume.node() == Some(first));

    let remedy = match (Series::Volumes.is_written_by(cluster, first), has_no_other_place) {
        (false, false) => "set backup.volumes in the configuration",
        (false, true) => "set backup.volumes and backup.s3 in the configuration",
        (true, true) => "set backup.s3 in the configuration, or add a control plane",
        (true, false) => "wait for the next scheduled backup, whose time `wladm backup list` shows",
    };
    let names = model::names(volumes.iter().copied());
    Failure::new(
        "VolumeNotBackedUp",
        format!("no backup of {names} is known outside the host of its volume"),
        remedy,
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use wladm_host::node::host::Host;

    use super::super::Holdings;
    use super::*;

    #[test]
    fn a_volume_that_the_newest_complete_backup_left_out_is_a_warning() {
        let cluster = Host::example("/nonexistent".as_ref()).cluster;
        let copy = json!({"volume": "pvc-1", "claim": "default/data", "consistency": "consistent"});

        for (reason, created, expected) in [
            ("volumes", "2020-01-01T00:00:00Z", &["VolumeBackupSkipped"][..]),
            ("volumes", "2020-01-03T00:00:00Z", &[]),
            ("incomplete", "2020-01-01T00:00:00Z", &[]),
        ] {
            let holdings: Holdings = serde_json::from_value(json!({"archives": {
                "c_cp1_20200102T000000.000Z_scheduled-volumes.backup": {"clusterId": "", "bytes": 1, "copies": [copy]},
                format!("c_cp1_20200103T000000.000Z_scheduled-{reason}.backup"): {"clusterId": "", "bytes": 1, "copies": []},
            }}))
            .unwrap();
            let mut directory = Directory { now: Timestamp::now(), ..Directory::default() };
            directory.add("cp1", true, holdings);
            let mut volume = Volume::example("/volumes".as_ref());
            volume.set(&["metadata", "creationTimestamp"], created);

            let warnings = directory.warnings(&cluster, &[volume]);
            let reasons = Vec::from_iter(warnings.iter().map(|warning| warning.reason.to_string()));
            assert_eq!(reasons, expected, "{reason} {created}");
        }
    }
}
