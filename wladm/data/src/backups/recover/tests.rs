//! Restores between any two steps of moves on real directories, and the guards of a restore and of an adoption.

use std::fs;
use std::path::Path;

use client::Key;
use k8s_openapi::api::core::v1::Node;
use serde_json::{Value, json};
use wladm_host::cluster::record::named;
use wladm_host::files;
use wladm_host::node::Service;
use wladm_host::node::host::Host;

use super::adopt::Adoption;
use super::failover::Loss;
use super::repair::{Action, action};
use super::restored::{isolated, marks};
use crate::backups::survey::{Silence, Survey, Verdict};
use crate::volumes::history::{History, Kind};
use crate::volumes::location::report::Report;
use crate::volumes::model::{REPRIEVED, Volume};
use crate::volumes::moves::disk::NodeDisk;
use crate::volumes::moves::protocol::{Ends, Operation, Request};
use crate::volumes::moves::steps::{Place, Step};

/// They share a pod, and so must stay together.
const VOLUMES: [&str; 2] = ["pvc-1", "pvc-2"];
const INSTALL: Step = Step::Install { must_exist: true };

fn volume(name: &str, host: &Host) -> Volume {
    let node = Node { metadata: named(&host.machine.name), ..Node::default() };
    Volume::provisioned(name, json!({})).unwrap().relocated(&node, &Path::new("/v").join(name))
}

/// Checks that a backup whose PersistentVolumes name `home` leads to `expected`.
fn check_restore(hosts: &[Host], home: &Host, expected: &Host, moment: &str) {
    let scan = |host: &Host| (host.machine.name.clone(), Ok(Report::scan(&host.volume_directory()).unwrap()));
    let survey = Survey {
        directory: "/v".into(),
        volumes: VOLUMES.map(|name| volume(name, home)).into(),
        reports: hosts.iter().map(scan).collect(),
        ..Survey::default()
    };

    for volume in &survey.volumes {
        let node = match survey.verdict(volume) {
            Verdict::InPlace => &home.machine.name,
            Verdict::Proven(replica) => replica.node,
            other => panic!("{moment}: {other:?} in {survey:?}"),
        };
        assert_eq!(node, expected.machine.name, "{moment}: {survey:?}");
    }
}

#[test]
fn any_earlier_backup_leads_to_the_current_copy_after_each_step() {
    let root = tempfile::tempdir().unwrap();
    let hosts = ["w1", "w2", "w3"].map(|name| {
        let mut host = Host::example(&root.path().join(name));
        host.machine.name = name.to_owned();
        fs::create_dir_all(host.path("/var/lib/kubelet/pods")).unwrap();
        host
    });
    for name in VOLUMES {
        files::write_public(&hosts[0].volume_directory().join(name).join("rows"), "").unwrap();
    }

    let mut current = 0;
    let mut homes = vec![current];
    let moves = [(1, false), (1, true), (0, false), (0, true), (1, true), (2, true), (0, false), (1, true)];
    for (id, (target, commits)) in (1..).zip(moves) {
        let source = current;
        let ends =
            Ends { source: hosts[source].machine.name.clone(), target: hosts[target].machine.name.clone() };
        let mut steps = vec![(source, Step::Prepare), (target, Step::Prepare), (source, Step::Fence)];
        if commits {
            steps.extend([(target, Step::Confirm), (target, INSTALL), (source, Step::Discard)]);
        } else {
            steps.extend([(source, INSTALL), (target, Step::Discard)]);
        }

        for ((node, step), name) in steps.into_iter().flat_map(|step| VOLUMES.map(|name| (step, name))) {
            let host = &hosts[node];
            let request = Request {
                id,
                path: host.volume_directory().join(name),
                ends: Some(ends.clone()),
                ..Request::new(&volume(name, &hosts[source]), Operation::Step(step))
            };
            let disk = NodeDisk::open(host, &request).unwrap();
            disk.step(step).unwrap();
            if (node, step) == (target, Step::Prepare) {
                files::write_public(&disk.path(Place::Staged).join("rows"), "").unwrap();
            }
            if step == Step::Confirm {
                let record = &Report::scan(&host.volume_directory()).unwrap().volumes[name].record;
                assert_eq!(record.history, History::default().moved(&ends.source, &ends.target));
                current = target;
                homes.push(target);
            }

            for home in &homes {
                check_restore(
                    &hosts,
                    &hosts[*home],
                    &hosts[current],
                    &format!("move {id}, {step:?} of {name}"),
                );
            }
        }
    }
}

#[test]
fn a_restored_deletion_is_held_back_until_the_disk_shows_that_it_happened() {
    let mut volume = Volume::example(Path::new("/v"));
    volume.set(&["spec", "claimRef", "uid"], "c");
    volume.set(&["spec", "persistentVolumeReclaimPolicy"], "Delete");
    let bound = json!({"metadata": {"uid": "c"}});
    let deleted = json!({"metadata": {"uid": "c", "deletionTimestamp": "2026-01-01T00:00:00Z"}});
    let namespace = serde_json::from_value(deleted.clone()).unwrap();
    for (claim, namespace, policy) in [
        (&bound, None, None),
        (&bound, Some(&namespace), Some("Retain")),
        (&deleted, None, Some("Retain")),
        (&Value::Null, None, Some("Retain")),
    ] {
        let claim: Option<_> = serde_json::from_value(claim.clone()).unwrap();
        assert_eq!(
            marks(&volume, claim.as_ref(), namespace)["spec"]["persistentVolumeReclaimPolicy"].as_str(),
            policy
        );
    }

    volume.set(&["metadata", "annotations", REPRIEVED], "true");
    assert_eq!(action(&Survey::example("none"), &volume), Some(Action::Release));
    for nodes in ["data", "old", "off", "diskless", "removed", "none, data"] {
        assert_eq!(action(&Survey::example(nodes), &volume), None, "{nodes}");
    }
}

#[test]
fn an_adoption_needs_a_whole_copy_and_gives_up_another_only_by_force() {
    for (nodes, force, claim, expected) in [
        ("none, data", false, None, None),
        ("removed, data", false, None, None),
        ("data, to:w1:1 staged:1", true, None, None),
        ("data, data", false, None, Some("add --force")),
        ("old, data", false, None, Some("add --force")),
        ("off, data", true, None, Some("node remove w1")),
        ("data, none", true, None, Some("no copy")),
        ("none, staged:1", true, None, Some("no copy")),
        ("none, off", true, None, Some("unknown")),
        ("none, data", true, Some("other"), Some("bound to default/data")),
    ] {
        let mut survey = Survey::example(nodes);
        survey.volumes[0].set(&["spec", "claimRef", "uid"], "c");
        let claim = claim.map(|name| Key::new("default", name));
        let adoption = Adoption { volume: "pvc-1".to_owned(), node: "w2".to_owned(), claim, force };

        match (adoption.check(&survey), expected) {
            (Ok(replica), None) => assert_eq!(replica.node, "w2"),
            (Err(error), Some(words)) => assert!(error.to_string().contains(words), "{nodes}: {error}"),
            (result, _) => panic!("{nodes}: {result:?}"),
        }
    }
}

#[test]
fn extra_flags_do_not_expose_the_api_server_that_skips_webhooks() {
    let arguments = ["--bind-address=::", "--enable-admission-plugins=ValidatingAdmissionWebhook", "--v=2"];
    let server =
        json!({"name": "apiserver", "program": "", "arguments": arguments, "once": false, "after": []});
    let Service { arguments, .. } = isolated(serde_json::from_value(server).unwrap());
    let with = |word| Vec::from_iter(arguments.iter().filter(|argument| argument.contains(word)));

    assert_eq!(with("--bind-address"), ["--bind-address=127.0.0.1"]);
    assert_eq!(with("ValidatingAdmissionWebhook"), with("--disable-admission-plugins"));
    assert_eq!(with("--v"), ["--v=2"]);
}

/// Applies a merge patch of labels and annotations.
fn annotate(volume: &mut Volume, patch: &Value) {
    for field in ["labels", "annotations"] {
        for (key, value) in patch["metadata"][field].as_object().into_iter().flatten() {
            volume.set(&["metadata", field, key], value.clone());
        }
    }
}

fn loss_of_w1() -> Loss {
    Loss { nodes: vec!["w1".to_owned()], overrides_disks: false, undecided: Vec::new() }
}

#[test]
fn a_recovery_in_place_is_recognized_only_while_its_node_reports_the_data() {
    for (nodes, kind, left, expected) in [
        ("data", Kind::Recovery, "w1", true),
        ("none", Kind::Recovery, "w1", false),
        ("off", Kind::Recovery, "w1", false),
        ("data", Kind::Recovery, "w2", false),
        ("data", Kind::Restore, "w1", false),
    ] {
        let survey = Survey::example(nodes);
        let volume =
            survey.volumes[0].clone().with_history(&History::default().then(kind, "w1", None, &[left]));
        assert_eq!(loss_of_w1().is_refilled(&survey, &volume), expected, "{nodes} {kind:?} {left}");
    }
}

#[test]
fn a_remedy_asks_for_the_key_of_encrypted_archives() {
    for (has_encrypted_archives, flag) in [(false, ""), (true, " --identity KEY_FILE")] {
        let survey = Survey { has_encrypted_archives, ..Survey::example("off, none") };
        let remedy = &survey.findings()[0].failure.remedy;
        assert!(remedy.contains(&format!("`wladm volume recover w1{flag}`")), "{remedy}");
    }
}

#[test]
fn a_backup_replaces_a_lost_hosts_volume_unless_another_disk_has_it() {
    for (nodes, earlier_target, may_recover) in [
        ("off, none", None, true),
        ("removed, none, off", None, true),
        ("off, data", None, false),
        ("off, data", Some("w2"), true),
        ("off, data, data", Some("w2"), false),
    ] {
        let mut survey = Survey::example(nodes);
        let volume = &mut survey.volumes[0];
        let patch = earlier_target
            .map(|target| volume.recovering(target, jiff::Timestamp::UNIX_EPOCH))
            .unwrap_or_default();
        annotate(volume, &patch);
        assert_eq!(
            loss_of_w1().objection(&survey, &survey.volumes[0]).is_none(),
            may_recover,
            "{nodes} {earlier_target:?}"
        );
    }
}

#[test]
fn a_recovered_volume_settles_once_its_lost_host_is_back_or_removed() {
    for (nodes, expected) in
        [("off, data", None), ("data, data", Some(Action::Settle)), ("removed, data", Some(Action::Settle))]
    {
        let mut survey = Survey::example(nodes);
        let mut volume = survey.volumes[0].clone();
        annotate(&mut volume, &Volume::unverified(None));
        annotate(&mut volume, &survey.volumes[0].recovering("w2", jiff::Timestamp::UNIX_EPOCH));
        survey.volumes[0] =
            volume.relocated(&Node { metadata: named("w2"), ..Node::default() }, volume.path());

        assert_eq!(survey.verdict(&survey.volumes[0]), Verdict::InPlace, "{nodes}");
        assert_eq!(action(&survey, &survey.volumes[0]), expected, "{nodes}");

        survey.reports.insert("w2".to_owned(), Err(Silence::NoResponse));
        assert_eq!(action(&survey, &survey.volumes[0]), None, "{nodes}");
    }
}

#[test]
fn the_pods_of_a_restored_volume_wait_until_no_node_is_known_to_have_newer_data() {
    for (nodes, has_stragglers, expected) in [
        ("data, none", false, Some(Action::Settle)),
        ("data, off", false, Some(Action::Settle)),
        ("data, off", true, None),
        ("data, data", false, None),
        ("off, none", false, None),
        ("old, none", false, Some(Action::Unhold)),
    ] {
        let mut survey = Survey { has_stragglers, ..Survey::example(nodes) };
        let patch = marks(&survey.volumes[0], None, None);
        annotate(&mut survey.volumes[0], &patch);

        assert!(survey.volumes[0].awaits_verification());
        assert_eq!(action(&survey, &survey.volumes[0]), expected, "{nodes}");

        let recovered = History::default().then(Kind::Recovery, "w2", None, &["w1"]);
        survey.histories.insert("pvc-1".to_owned(), recovered);
        assert_eq!(action(&survey, &survey.volumes[0]), None, "{nodes}, after a recovery");
    }
}
