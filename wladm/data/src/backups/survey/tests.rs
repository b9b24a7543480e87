//! Reports of real directories, and tables of what follows from reports.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use serde_json::json;
use wladm_host::files;

use super::collect::current_report;
use super::{Silence, Survey, Verdict, shared};
use crate::volumes::finding::Impact;
use crate::volumes::history::{History, Kind};
use crate::volumes::location::record::{Claim, Departure};
use crate::volumes::location::report::{Contents, Holding, QUERY, REPORT, Report};
use crate::volumes::model::{UNVERIFIED, Volume};

const REPORT_V1: &str = include_str!("../../../../testdata/volume-report-v1.json");

impl Survey {
    /// The volume `pvc-1` on `w1`. `nodes` has the words for `w1`, `w2` and so on, separated by commas.
    pub(crate) fn example(nodes: &str) -> Self {
        let nodes = (1..).zip(nodes.split(", ")).filter(|(_, words)| *words != "removed");
        Self {
            directory: "/v".into(),
            volumes: vec![Volume::example(Path::new("/v"))],
            reports: nodes.map(|(number, words)| (format!("w{number}"), report(words))).collect(),
            ..Self::default()
        }
    }
}

fn report(words: &str) -> Result<Report, Silence> {
    let mut holding = Holding::default();
    for word in words.split(' ') {
        match Vec::from_iter(word.split(':'))[..] {
            ["off"] => return Err(Silence::NotReady),
            ["old"] => return Err(Silence::NeverReported),
            ["diskless"] => return Err(Silence::Unreadable("no disk".to_owned())),
            ["none"] => return Ok(Report::default()),
            ["data"] => holding.live = Some(Contents::Files),
            ["empty"] => holding.live = Some(Contents::Empty),
            ["claimed"] => holding.record.claim = claim(),
            ["staged", id] => holding.work.push((id.parse().unwrap(), Some(Contents::Files))),
            ["from", node, id] => _ = holding.record.arrivals.insert(node.to_owned(), id.parse().unwrap()),
            ["to", node, id] => {
                holding.record.departure =
                    Some(Departure { target: node.to_owned(), id: id.parse().unwrap() });
            }
            _ => panic!("unknown word {word}"),
        }
    }
    Ok(Report { volumes: [("pvc-1".to_owned(), holding)].into(), ..Report::default() })
}

fn claim() -> Option<Claim> {
    Report::decode(REPORT_V1).unwrap().volumes["pvc-1"].record.claim.clone()
}

#[test]
fn only_a_move_that_both_nodes_recorded_is_followed() {
    for (nodes, expected, remedy) in [
        ("data, none", "InPlace", ""),
        ("data, empty", "InPlace", ""),
        ("old, none", "Unknown", ""),
        ("diskless, none", "Unknown", "`wladm status` on w1"),
        ("to:w2:1, data from:w1:1, off", "w2", "--node w2`"),
        ("none, data from:w1:1", "Elsewhere", "`wladm volume adopt pvc-1 --node w2`"),
        ("to:w2:1, data", "Elsewhere", "--node w2`"),
        ("to:w2:2, data from:w1:1", "Elsewhere", "--node w2`"),
        ("to:w2:1, none, data from:w1:1", "Elsewhere", "--node w3`"),
        ("to:w2:1, data from:w1:1, data", "Elsewhere", "--node w2` or"),
        ("to:w2:1, removed, data from:w2:2", "Elsewhere", "--node w3`"),
        ("to:w2:1 staged:1, none", "Elsewhere", "--node w1`"),
        ("staged:1, staged:1", "Elsewhere", "--node w1`"),
        ("off, data from:w1:1", "Elsewhere", "`wladm node remove w1 --force`"),
        ("old, data from:w1:1", "Elsewhere", "--node w2 --force`"),
        ("data, data from:w1:1", "Contested", "--node w2 --force` or"),
        ("empty, data", "Contested", "--node w2 --force` or"),
        ("to:w2:1 staged:1, off", "Departed(\"w2\")", "start w2"),
        ("to:w2:1, old", "Departed(\"w2\")", "upgrade w2"),
        ("to:w2:1, removed", "Departed(\"w2\")", "--overwrite"),
        ("to:w2:1 from:w2:2, to:w1:2 from:w1:1", "Missing", "`wladm volume recover w1`"),
        ("none, staged:1", "Missing", "`wlctl delete pvc data -n default`"),
        ("removed, none", "Missing", "`wladm volume recover w1`"),
    ] {
        let survey = Survey::example(nodes);
        let verdict = match survey.verdict(&survey.volumes[0]) {
            Verdict::Proven(replica) => replica.node.to_owned(),
            other => format!("{other:?}"),
        };
        let fault = survey.findings().into_iter().find(|finding| finding.impact == Impact::Fault);
        let printed = fault.map(|finding| finding.failure.remedy).unwrap_or_default();

        assert_eq!(verdict, expected, "{nodes}");
        assert!(printed.contains(remedy) && printed.is_empty() == remedy.is_empty(), "{nodes}: {printed}");
    }
}

#[test]
fn a_host_that_is_down_is_named_with_its_claims_and_their_recovery() {
    let down = |nodes| {
        let mut findings = Survey::example(nodes).findings().into_iter();
        findings.find(|finding| finding.failure.reason == "VolumeHostDown").map(|finding| finding.failure)
    };

    let failure = down("off, none").unwrap();
    assert!(failure.cause.contains("default/data") && failure.remedy.contains("`wladm volume recover w1`"));
    assert_eq!(["data, off", "old, none", "off, data"].map(down), [None, None, None]);
}

#[test]
fn an_archive_fills_a_volume_only_if_no_disk_may_have_newer_data() {
    for (nodes, is_restored, may_fill) in [
        ("none, none", true, true),
        ("removed, none", true, true),
        ("none, off", false, true),
        ("none, off", true, false),
        ("none, old", true, false),
        ("old, old", true, false),
        ("none, diskless", true, false),
        ("none, data", false, false),
        ("removed, data", true, false),
        ("to:w2:1, removed", true, false),
        ("staged:1, none", true, false),
        ("off, to:w1:1 staged:1", false, false),
        ("off, staged:1", false, true),
    ] {
        let mut survey = Survey::example(nodes);
        survey.volumes[0].set(&["metadata", "labels", UNVERIFIED], is_restored.then_some("true"));
        assert_eq!(survey.objection_to_restore(&survey.volumes[0], &[]).is_none(), may_fill, "{nodes}");
    }
}

#[test]
fn the_data_of_a_recreated_claim_comes_before_an_archive() {
    for (nodes, may_fill) in
        [("none, data claimed", false), ("none, empty claimed", true), ("none, data", true)]
    {
        let mut survey = Survey::example(nodes);
        survey.volumes[0].set(&["metadata", "name"], "pvc-0");
        survey.volumes[0].set(&["spec", "local", "path"], "/v/pvc-0");
        let remedy = survey.misplaced(&survey.volumes[0]).unwrap().failure.remedy;

        assert_eq!(survey.objection_to_restore(&survey.volumes[0], &[]).is_none(), may_fill, "{nodes}");
        assert_eq!(remedy.contains("adopt pvc-1 --node w2 --claim default/data`"), !may_fill, "{remedy}");
    }
}

#[test]
fn no_remedy_deletes_a_claim_whose_node_is_only_silent() {
    for (nodes, is_restored) in
        [("off, data claimed", false), ("off, data claimed", true), ("old, data claimed", true)]
    {
        let mut survey = Survey::example(nodes);
        survey.volumes[0].set(&["metadata", "name"], "pvc-0");
        survey.volumes[0].set(&["metadata", "labels", UNVERIFIED], is_restored.then_some("true"));
        survey.volumes[0].set(&["spec", "local", "path"], "/v/pvc-0");

        let objection = survey.objection_to_restore(&survey.volumes[0], &[]);
        assert_eq!(objection.is_some(), is_restored, "{nodes}");
        assert!(objection.is_none_or(|why| why.contains("backup") && !why.contains("delete")), "{nodes}");
    }
}

#[test]
fn a_copy_that_a_recovery_gave_up_comes_after_all_others() {
    // The volume was recovered from `lost` to the other node. The remedy has these words in this order.
    for (nodes, lost, is_restored, expected, remedy) in [
        ("removed, to:w1:1 staged:1", "w2", false, "Missing", "`wladm volume recover w1`"),
        ("off, data", "w2", false, "Unknown", ""),
        ("data, data", "w2", true, "InPlace", ""),
        ("data, off", "w1", true, "GivenUp", "start w2, use a backup, given up, --node w1`"),
        ("data, data", "w1", true, "GivenUp", "--node w2 --force`, use a backup, given up, --node w1`"),
        // Nothing vouches for a third node's directory, or for one that an earlier release has moved.
        ("off, data, data", "w2", false, "Elsewhere", "--node w3, --from-backup, given up, --node w2"),
        ("removed, data from:w1:1", "w2", false, "Elsewhere", "--node w2, --from-backup"),
        // An earlier release has adopted the copy again.
        ("data, none", "w1", false, "InPlace", ""),
    ] {
        let mut survey = Survey::example(nodes);
        let target = if lost == "w1" { "w2" } else { "w1" };
        let history = History::default().then(Kind::Recovery, target, None, &[lost]);
        survey.volumes[0] = survey.volumes[0].clone().with_history(&history);
        survey.volumes[0].set(&["metadata", "labels", UNVERIFIED], is_restored.then_some("true"));

        let volume = &survey.volumes[0];
        assert_eq!(format!("{:?}", survey.verdict(volume)), expected, "{nodes}");
        let printed = survey.misplaced(volume).map(|finding| finding.failure.remedy).unwrap_or_default();
        let rest = remedy.split(", ").try_fold(&*printed, |rest, words| Some(rest.split_once(words)?.1));
        assert!(rest.is_some() && printed.is_empty() == remedy.is_empty(), "{nodes}: {printed}");
        assert!(expected != "Missing" || !printed.contains("adopt"), "{printed}");
    }
}

#[test]
fn a_damaged_record_hides_no_volume() {
    let root = tempfile::tempdir().unwrap();
    files::write_public(&root.path().join("pvc-1/f"), "data").unwrap();
    for record in ["", r#"{"version": 2}"#, r#"{"departure": {"target": "w2 ", "id": 7}}"#] {
        files::write_public(&root.path().join(".records/pvc-1"), record).unwrap();
        let published = Report::scan(root.path()).unwrap().encode();
        assert_eq!(Report::decode(&published).unwrap(), report("data").unwrap(), "{record}");
    }
}

#[test]
fn data_without_a_volume_is_named_unless_it_changed_during_the_survey() {
    let mut survey = Survey::example("data claimed, empty");
    survey.volumes[0].set(&["metadata"], json!({"name": "an-administrators"}));
    assert!(survey.findings().is_empty());

    survey.volumes.clear();
    let [finding] = &survey.findings()[..] else { panic!("not one finding") };
    assert!(finding.failure.remedy.contains("`wladm volume adopt pvc-1 --node w1 --claim default/data`"));

    let survey = survey.since(Survey::example("data"), &["w1".to_owned()]);
    assert!(survey.findings().is_empty());
    assert!(survey.report("w2").is_none(), "it was not asked");
}

#[test]
fn shared_directories_are_compared_with_their_volumes() {
    let root = tempfile::tempdir().unwrap();
    let mut survey = Survey::example("none");
    survey.volumes[0].spec.local = None;
    survey.volumes[0].set(&["spec", "hostPath"], json!({"path": root.path().join("pvc-1")}));
    let reasons = |name: &str| {
        let found = shared::compare(&survey, root.path(), &[(name.to_owned(), root.path().join(name))]);
        Vec::from_iter(found.into_iter().map(|finding| finding.failure.reason))
    };

    assert!(reasons("pvc-1").is_empty());
    assert_eq!(reasons("pvc-2"), ["VolumeUnclaimed", "VolumeMissing"]);
}

#[test]
fn a_disk_with_records_of_version_1_gives_the_report_of_version_1() {
    let root = tempfile::tempdir().unwrap();
    let path = |name: &str| root.path().join(name);
    for file in [".move-7-pvc-1/data/f", "pvc-2.img", ".imported-pvc-4/f", ".deleting-pvc-5/f", "other/f"] {
        files::write_public(&path(file), "data").unwrap();
    }
    for mount_point in ["pvc-2", "pvc-6"] {
        DirBuilder::new().mode(0o0).create(path(mount_point)).unwrap();
    }
    fs::create_dir(path("pvc-3")).unwrap();
    files::write_public(&path(".records/pvc-1"), include_str!("../../../../testdata/volume-record-v1.json"))
        .unwrap();
    files::write_public(&path(".records/pvc-5"), "{}").unwrap();

    let report = Report { query: "q1".to_owned(), ..Report::scan(root.path()).unwrap() };
    assert_eq!(Report::decode(&report.encode()).unwrap(), Report::decode(REPORT_V1).unwrap());
    assert!(!path(".records/pvc-5").exists());

    std::os::unix::fs::symlink(path("unmounted"), path("link")).unwrap();
    assert!(Report::scan(&path("link/volumes")).is_err());
    assert_eq!(Report::scan(&path("new")).unwrap(), Report::default());
}

#[test]
fn a_report_counts_only_if_it_is_valid_and_responds_to_the_last_query() {
    let silence = |annotations| {
        let status = json!({"conditions": [{"type": "Ready", "status": "True"}]});
        let node = json!({"metadata": {"annotations": annotations}, "status": status});
        current_report(&serde_json::from_value(node).unwrap()).err()
    };

    assert_eq!(silence(json!({QUERY: "q1", REPORT: REPORT_V1})), None);
    assert_eq!(silence(json!({QUERY: "q2", REPORT: REPORT_V1})), Some(Silence::NoResponse));
    assert_eq!(silence(json!({QUERY: "q1"})), Some(Silence::NeverReported));
    for name in ["pvc-2", "default/data", "w2"] {
        let report = REPORT_V1.replace(name, &format!("{name} --force"));
        assert!(matches!(silence(json!({QUERY: "q1", REPORT: report})), Some(Silence::Failed(_))), "{name}");
    }
}
