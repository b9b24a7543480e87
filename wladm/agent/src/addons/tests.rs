//! What is parsed, applied and pruned, without a cluster.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use flate2::write::GzEncoder;
use jiff::Timestamp;
use serde_json::json;
use wladm_host::files;

use super::directory::Listing;
use super::helm::{self, Action};
use super::inventory::{self, Claim, Inventory, Peers};
use super::manifest::{self, ObjectId, PRUNE};
use super::objects::{CREATED, deleted_kind, reason_to_keep};
use super::{images, reconciler};

const A: &str = "{apiVersion: v1, kind: ConfigMap, metadata: {name: a}, data: {k: one}}";
const B: &str = "{apiVersion: v1, kind: ConfigMap, metadata: {name: b}}";
const CHART: &str = "{apiVersion: wladm/v1, kind: HelmChart, metadata: {name: c}, spec: {trustNamespace: true, chart: chart}}";

/// The names of the objects to apply for a directory with these files.
fn plan(inventory: &mut Inventory, contents: &[(&str, &str)]) -> Vec<String> {
    let directory = tempfile::tempdir().unwrap();
    for (name, text) in contents {
        files::write_public(&directory.path().join(name), text).unwrap();
    }
    let parsed = manifest::read_all(&Listing::of(directory.path()));
    reconciler::plan(&parsed, |one| Ok(one.id.clone()), inventory)
        .into_iter()
        .map(|one| one.id.name)
        .collect()
}

fn inventory(contents: &[(&str, &str)]) -> Inventory {
    let mut inventory = Inventory::default();
    plan(&mut inventory, contents);
    inventory
}

fn id(name: &str) -> ObjectId {
    format!("/ConfigMap//{name}").try_into().unwrap()
}

#[test]
fn namespaces_come_first_and_charts_last() {
    let list = format!("{{apiVersion: v1, kind: List, items: [{B}, {A}]}}");
    let contents = [
        ("1.yaml", CHART),
        ("2.yml", &list),
        ("sub/3.json", r#"{"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "ns"}}"#),
        ("chart/Chart.yaml", "name: c"),
        ("chart/templates/a.yaml", "{{"),
        (".hidden.yaml", "{{"),
        ("README.md", "{{"),
    ];
    let mut inventory = Inventory::default();
    assert_eq!(plan(&mut inventory, &contents), ["ns", "b", "a", "c"]);
    assert!(!inventory.has_errors() && inventory.files["README.md"].ignored);
}

#[test]
fn a_bad_file_stops_all_pruning_but_no_other_file() {
    for (text, error) in [
        ("a: [".to_owned(), "line"),
        ("a:\n\tb: c".to_owned(), "spaces, not tabs"),
        (" \n".to_owned(), "empty"),
        ("\0\0".to_owned(), "NUL"),
        ("404: Not Found".to_owned(), "apiVersion is missing"),
        ("text".to_owned(), "apiVersion is missing"),
        (format!("{A}\n---\n{{apiVersion: v1, kind: Pod}}"), "document 2: metadata.name is missing"),
        (format!("{A}\n---\n{}", A.replace("one", "two")), "a.yaml declares it differently"),
        (A.replace("name: a", "name: '..'"), "not a valid name"),
        (A.replace("name: a", "name: a, annotations: []"), "must be a map"),
        (A.replace("name: a", &format!("name: a, annotations: {{{PRUNE}: never}}")), "in quotes"),
        (CHART.to_owned(), "does not exist"),
        (CHART.replace("true", "false"), "spec.trustNamespace"),
        (CHART.replace("chart: chart", "chart: c, value: {}"), "unknown field `value`"),
        (CHART.replace("chart: chart", "chart: 'oci://registry.test/c'"), "spec.version"),
    ] {
        let mut inventory = inventory(&[("old.yaml", A)]);
        assert_eq!(plan(&mut inventory, &[("a.yaml", &text), ("b.yaml", B)]), ["b"], "{text}");
        assert!(inventory.files["a.yaml"].errors[0].contains(error), "{inventory:?}");
        assert_eq!(inventory.release(), []);
        plan(&mut inventory, &[("renamed.yaml", B)]);
        assert_eq!(inventory.release(), [id("a")]);
    }
}

#[test]
fn another_control_plane_holds_an_object_until_it_releases_it() {
    let own = inventory(&[("a.yaml", A)]);
    let Claim::Declared(digest) = &own.objects[&id("a")] else { panic!("{own:?}") };
    let reformatted = "kind: ConfigMap\r\ndata: {k: 'one'} # note\r\napiVersion: v1\r\nmetadata: {name: a}";
    for (text, conflicts, holds) in [
        (reformatted, false, true),
        (&A.replace("one", "two"), true, true),
        ("{{", false, true),
        (B, false, false),
    ] {
        let mut peer = own.clone();
        plan(&mut peer, &[("other.yaml", text)]);
        peer.release();
        let peers = Peers([("cp2".to_owned(), peer)].into());
        let found = (peers.conflict(&id("a"), digest).is_some(), peers.holder(&id("a")).is_some());
        assert_eq!(found, (conflicts, holds), "{text}");
    }
}

#[test]
fn data_and_adopted_objects_are_pruned_only_on_request() {
    for (marks, kind, is_pruned) in [
        (json!({CREATED: "true"}), "Deployment", true),
        (json!({}), "Deployment", false),
        (json!({CREATED: "true", PRUNE: "false"}), "Deployment", false),
        (json!({CREATED: "true"}), "Namespace", false),
        (json!({CREATED: "true"}), "PersistentVolumeClaim", false),
        (json!({PRUNE: "true"}), "Namespace", true),
    ] {
        let reason = reason_to_keep(&serde_json::from_value(marks.clone()).unwrap(), &[kind]);
        assert_eq!(reason.is_none(), is_pruned, "{marks} {kind}");
    }
}

#[test]
fn a_chart_changes_with_its_files_and_not_with_its_host() {
    let claims = |version| inventory(&[("c.yaml", CHART), ("chart/Chart.yaml", version)]).objects;
    assert_eq!(claims("version: 1"), claims("version: 1"));
    assert_ne!(claims("version: 1"), claims("version: 2"));
}

#[test]
fn a_stateful_set_that_would_delete_its_claims_is_kept() {
    for (policy, is_kept) in [("Delete", true), ("Retain", false)] {
        let spec = json!({"persistentVolumeClaimRetentionPolicy": {"whenDeleted": policy}});
        let marks = [(CREATED.to_owned(), "true".to_owned())].into();
        assert_eq!(reason_to_keep(&marks, &[deleted_kind("StatefulSet", &spec)]).is_some(), is_kept);
    }
}

#[test]
fn helm_runs_only_for_a_release_that_is_not_current() {
    for (status, source, second, expected) in [
        ("deployed", "2-d", 0, Action::Nothing),
        ("deployed", "2-other", 0, Action::Upgrade(3)),
        ("deployed", "1-d", 0, Action::Upgrade(3)),
        ("failed", "2-d", 1199, Action::BackOff(20)),
        ("failed", "2-d", 1200, Action::Upgrade(3)),
        ("failed", "2-other", 0, Action::Upgrade(3)),
        ("pending-upgrade", "2-d", 360, Action::Wait),
        ("pending-upgrade", "2-d", 600, Action::Unlock),
        ("pending-upgrade", "1-d", 600, Action::Wait),
    ] {
        let labels = json!({"version": "2", "status": status, (helm::SOURCE): source});
        let secret = json!({"metadata": {"labels": labels, "creationTimestamp": "1970-01-01T00:00:00Z"}});
        let (secret, now) =
            (serde_json::from_value(secret).unwrap(), Timestamp::from_second(second).unwrap());
        let watched = Duration::from_secs(second.unsigned_abs());
        assert_eq!(helm::plan(Some(&secret), "d", now, watched, true), expected, "{status} {source}");
    }
}

#[test]
fn a_pending_revision_is_abandoned_by_how_long_it_was_watched_and_not_by_its_date() {
    let labels = json!({"version": "2", "status": "pending-upgrade", (helm::SOURCE): "2-d"});
    let secret = json!({"metadata": {"labels": labels, "creationTimestamp": "1970-01-01T00:00:00Z"}});
    let secret = serde_json::from_value(secret).unwrap();
    let started = tokio::time::Instant::now();

    for offset in [-36_000, 36_000] {
        let mut sighting = helm::Sighting::default();
        let actions = [("a", 0), ("a", 400), ("b", 500), ("b", 1000)].map(|(uid, second)| {
            let watched = sighting.observe(uid, started + Duration::from_secs(second));
            helm::plan(Some(&secret), "d", Timestamp::from_second(offset).unwrap(), watched, false)
        });
        assert_eq!(actions, [Action::Wait, Action::Wait, Action::Wait, Action::Unlock], "{offset}");
    }
}

#[test]
fn a_revision_that_lacked_a_dependency_is_repeated() {
    for (cause, [hook, kind], digest, second, is_starting, expected) in [
        ("failed calling webhook", ["Job", "Pod"], "d", 0, true, Action::Repeat),
        ("failed calling webhook", ["Job", "Pod"], "d", 0, false, Action::BackOff(10)),
        ("failed calling webhook", ["Job", "Pod"], "d", 600, false, Action::Repeat),
        ("failed calling webhook", ["Job", "Pod"], "other", 0, true, Action::Upgrade(2)),
        ("job a failed", ["Job", "Pod"], "d", 0, true, Action::BackOff(10)),
        ("failed calling webhook", ["Secret", "Pod"], "d", 0, true, Action::Upgrade(2)),
        ("failed pre-install: failed calling webhook", ["Secret", "Pod"], "d", 0, true, Action::Repeat),
        ("failed calling webhook", ["Job", "Secret"], "d", 0, true, Action::Upgrade(2)),
    ] {
        let mut gzip = GzEncoder::new(Vec::new(), flate2::Compression::fast());
        let hooks = [json!({"kind": hook, "events": ["pre-install"]})];
        let manifest = format!("---\nkind: {kind}\n");
        let record =
            json!({"version": 1, "info": {"description": cause}, "hooks": hooks, "manifest": manifest});
        serde_json::to_writer(&mut gzip, &record).unwrap();
        let release = BASE64_STANDARD.encode(BASE64_STANDARD.encode(gzip.finish().unwrap()));
        let labels = json!({"version": "1", "status": "failed", (helm::SOURCE): "1-d"});
        let metadata = json!({"labels": labels, "creationTimestamp": "1970-01-01T00:00:00Z"});
        let secret =
            serde_json::from_value(json!({"metadata": metadata, "data": {"release": release}})).unwrap();
        let now = Timestamp::from_second(second).unwrap();
        let action = helm::plan(Some(&secret), digest, now, Duration::ZERO, is_starting);
        assert_eq!(action, expected, "{cause} {second}");
    }
}

#[test]
fn broken_and_looping_links_are_errors() {
    for target in ["missing", "."] {
        let directory = tempfile::tempdir().unwrap();
        for name in ["a", "b", "c"] {
            std::os::unix::fs::symlink(target, directory.path().join(name)).unwrap();
        }
        assert!(manifest::read_all(&Listing::of(directory.path())).values().any(Result::is_err), "{target}");
    }
}

#[test]
fn state_of_version_1_opens() {
    let manifests = br#"{"version": 1, "fingerprint": "f",
        "objects": {"/ConfigMap//a": "held", "/ConfigMap//b": "released", "apps/Deployment/n/c": {"declared": "d"}},
        "files": {"c.yaml": {"ignored": false, "objects": 1, "applied": 1, "errors": []}}}"#;
    assert_eq!(inventory::FORMAT.decode::<Inventory>(manifests, "").unwrap().release(), [id("a"), id("b")]);
    let archives =
        br#"{"version": 1, "archives": {"a.tar": {"stamp": "s", "images": ["a:1"], "error": null}}}"#;
    assert_eq!(
        images::FORMAT.decode::<images::Loaded>(archives, "").unwrap().archives["a.tar"].images,
        ["a:1"]
    );
}

#[test]
fn a_parse_error_names_the_place_and_no_value() {
    let secret =
        |value| format!("apiVersion: v1\nkind: Secret\nstringData:\n  pw: {value}\nmetadata: {{name: a}}\n");
    let chart = |fields| CHART.replace("chart: chart", fields);
    for (text, expected) in [
        (secret("*MARK"), "line 4: unknown anchor"),
        (secret("&MARK [*MARK]"), "line 4: an anchor"),
        (secret("!!int MARK"), "line 4: the value"),
        (secret("{{MARK}}"), "line 4: invalid map key"),
        (secret("@MARK"), "line 4"),
        (
            chart("chart: c, values: 'pw: MARK, expected MARK'"),
            "spec: values: invalid type: string, expected a map",
        ),
        (chart("chart: c, version: 7331"), "spec: version: invalid type: integer, expected a string"),
        (chart("chart: c, valuesContent: MARK"), "unknown field `valuesContent`"),
        (chart("chart: c, pw:MARK"), "spec: unknown field, expected"),
        (chart("chart: c, abMARK"), "unknown field `<key without a value>`"),
        (chart("chart: 'oci://u:MARK@a.test/c'"), "helm registry login"),
        (chart("chart: 'u:MARK@a.test/c'"), "spec.chart"),
        (CHART.replace("name: c", "name: c, pw:MARK"), "has no field"),
        (format!("{{kind: List, items: [{}]}}", chart("chart: c, values: MARK")), "spec: values"),
    ] {
        let error = &inventory(&[("a.yaml", &text)]).files["a.yaml"].errors[0];
        assert!(error.contains(expected) && !error.contains("MARK"), "{text}: {error}");
    }
}

#[test]
fn a_url_with_credentials_reaches_helm_in_a_file() {
    for (chart, repo, expected) in [
        ("c", Some("https://u:MARK@a.test"), Some("addon/c")),
        ("https://a.test/c.tgz?token=MARK", None, Some("addon/archive")),
        ("oci://a.test/c@sha256:0", None, None),
        ("c", Some("https://a.test"), None),
    ] {
        let scratch = tempfile::tempdir().unwrap();
        let spec = serde_json::json!({"chart": chart, "repo": repo});
        let chart: super::helm::Chart = serde_json::from_value(spec).unwrap();
        assert_eq!(chart.alias(scratch.path()).unwrap().as_deref(), expected);
        let file = std::fs::read_to_string(scratch.path().join(".repositories")).unwrap_or_default();
        assert_eq!(file.contains("MARK"), expected.is_some());
    }
}

#[test]
fn only_the_errors_of_an_earlier_release_are_withheld() {
    let earlier = br#"{"version": 1, "fingerprint": "f", "objects": {},
        "files": {"a.yaml": {"ignored": false, "objects": 1, "applied": 0, "errors": ["got MARK"]}}}"#;
    let earlier = Inventory::decode(earlier, "").unwrap();
    assert!(earlier.has_errors() && !format!("{earlier:?}").contains("MARK"), "{earlier:?}");
    let own = inventory(&[("a.yaml", "a: [")]);
    assert_eq!(Inventory::decode(inventory::FORMAT.encode(&own).unwrap().as_bytes(), "").unwrap(), own);
}
