//! The state of each control plane's backups, which its agent keeps in a Node annotation for `wladm status`.

use client::Object;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Node;
use serde::{Deserialize, Serialize};
use wladm_host::cluster::record::ClusterRecord;
use wladm_host::config::BuiltIn;
use wladm_host::node::host::Host;
use wladm_host::terminal::excerpt;

/// The two schedules. They are independent, so that no volume can delay or fail a backup of the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Series {
    State,
    Volumes,
}

impl Series {
    pub(crate) const ALL: [Self; 2] = [Self::State, Self::Volumes];

    /// The name in messages, and of the Node annotation.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::State => "backup",
            Self::Volumes => "volume-backup",
        }
    }

    /// Whether the configuration has `node` write this series, at least as a standby.
    pub(crate) fn is_written_by(self, cluster: &ClusterRecord, node: &str) -> bool {
        cluster.config.has(BuiltIn::Backups)
            && cluster.control_planes.iter().any(|one| one.name == node)
            && (self == Self::State || cluster.config.backup.volumes.is_some())
    }

    /// The control planes for which `node` is a standby: it writes this series only if none of them covers it.
    pub(crate) fn predecessors<'a>(self, cluster: &'a ClusterRecord, node: &str) -> Vec<&'a str> {
        let names = cluster.control_planes.iter().map(|one| one.name.as_str());
        names.take_while(|name| self == Self::Volumes && *name != node).collect()
    }

    /// Whether the standbys of `node` can leave this series to it. One that is down covers it until the next archive is
    /// due, so a reboot causes no backup. This is no lock: two writers cost only a second archive.
    pub(crate) fn is_covered_by(self, node: &Node, now: Timestamp, interval: SignedDuration) -> bool {
        let text = node.metadata.annotations.as_ref().and_then(|all| all.get(&annotation(self)));
        let report = text.and_then(|text| serde_json::from_str::<Report>(text).ok());
        if wladm_host::cluster::is_ready(node) {
            report.is_none_or(|report| now <= report.deadline)
        } else {
            // A time beyond the interval is from a wrong clock, and a host that is down cannot correct it.
            let is_upcoming = |due: Timestamp| now < due && now.duration_until(due) <= interval;
            report.is_some_and(|report| report.failure.is_none() && is_upcoming(report.due))
        }
    }
}

/// The result of a schedule's last round.
#[derive(Serialize, Deserialize)]
pub(crate) struct Report {
    due: Timestamp,
    /// From when the backup is overdue. The reader compares it, so a hung or stopped agent is noticed.
    deadline: Timestamp,
    failure: Option<String>,
    /// Why expired archives stay in the bucket.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retained: Option<String>,
}

impl Report {
    pub(crate) fn new(due: Timestamp, grace: SignedDuration, failure: Option<&str>) -> Self {
        Self {
            due,
            deadline: due.checked_add(grace).unwrap_or(Timestamp::MAX),
            failure: failure.map(excerpt),
            retained: None,
        }
    }
}

/// The failed and overdue backups of the control planes among `nodes`.
pub fn problems(host: &Host, nodes: &[Node], now: Timestamp) -> Vec<String> {
    let problem = |node: &Node, series: Series| {
        let annotations = node.metadata.annotations.as_ref();
        let text = annotations
            .filter(|_| series.is_written_by(&host.cluster, node.name()))?
            .get(&annotation(series))?;
        let state = match serde_json::from_str(text) {
            Ok(Report { failure: Some(failure), .. }) => format!("failed: {}", excerpt(&failure)),
            Ok(Report { due, deadline, .. }) if deadline < now => {
                format!("is overdue since {due:.0}: see the agent's log there")
            }
            Ok(_) => return None,
            Err(_) => format!("is unknown: the annotation {} is malformed", annotation(series)),
        };
        Some(format!("the scheduled {} of {} {state}", series.name(), node.name()))
    };
    nodes.iter().flat_map(|node| Series::ALL.map(|series| problem(node, series))).flatten().collect()
}

/// Says why expired archives of `node` stay in the bucket, which may be protected so on purpose.
pub fn retention_notes(cluster: &ClusterRecord, node: &Node) -> Vec<String> {
    let note = |series: Series| {
        let report: Report =
            serde_json::from_str(node.metadata.annotations.as_ref()?.get(&annotation(series))?).ok()?;
        let why = excerpt(&report.retained?);
        Some(format!(
            "expired archives of {} stay in the bucket unless a lifecycle rule removes them: {why}",
            node.name()
        ))
    };
    Series::ALL
        .into_iter()
        .filter(|series| series.is_written_by(cluster, node.name()))
        .filter_map(note)
        .collect()
}

/// The name of the annotation with the series' [`Report`].
pub(crate) fn annotation(series: Series) -> String {
    format!("windlass.dev/{}", series.name())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_control_planes_failed_or_overdue_backup_is_a_problem() {
        let mut host = Host::example("/nonexistent".as_ref());
        let found = |host: &Host, name: &str, failure, second| {
            let report = Report::new(Timestamp::UNIX_EPOCH, SignedDuration::from_secs(60), failure);
            let annotations = json!({"windlass.dev/backup": serde_json::to_string(&report).unwrap()});
            let node =
                api::decode::from_value(&json!({"metadata": {"name": name, "annotations": annotations}}));
            problems(host, &[node.unwrap()], Timestamp::from_second(second).unwrap()).concat()
        };
        assert_eq!(found(&host, "cp1", None, 60), "");
        assert!(found(&host, "cp1", None, 61).contains("overdue since 1970-01-01T00:00:00Z"));
        assert_eq!(
            found(&host, "cp1", Some("no\nspace"), 0),
            "the scheduled backup of cp1 failed: no\\nspace"
        );
        assert_eq!(found(&host, "worker1", Some("no space"), 61), "");
        host.cluster.config.disable.insert(BuiltIn::Backups);
        assert_eq!(found(&host, "cp1", Some("no space"), 61), "");
    }

    #[test]
    fn a_standby_takes_over_from_a_control_plane_that_is_down_or_overdue() {
        let Host { mut cluster, mut machine, .. } = Host::example("/nonexistent".as_ref());
        machine.name = "cp2".to_owned();
        cluster.control_planes.push(machine);
        cluster.config.backup.volumes = Some(Default::default());
        assert!(Series::Volumes.is_written_by(&cluster, "cp2"));
        assert_eq!(Series::ALL.map(|series| series.predecessors(&cluster, "cp2")), [vec![], vec!["cp1"]]);
        for (ready, failure, second, is_covered) in [
            ("True", None, 60, true),
            ("True", None, 61, false),
            ("Unknown", None, -1, true),
            ("Unknown", Some("not uploaded"), -1, false),
            ("Unknown", None, 0, false),
            ("Unknown", None, -3600, true),
            ("Unknown", None, -3601, false),
        ] {
            let report = Report::new(Timestamp::UNIX_EPOCH, SignedDuration::from_secs(60), failure);
            let node = api::decode::from_value(&json!({
                "metadata": {"annotations": {"windlass.dev/volume-backup": json!(report).to_string()}},
                "status": {"conditions": [{"type": "Ready", "status": ready}]},
            }));
            let now = Timestamp::from_second(second).unwrap();
            let found = Series::Volumes.is_covered_by(&node.unwrap(), now, SignedDuration::from_hours(1));
            assert_eq!(found, is_covered, "{ready} {second}");
        }
    }
}
