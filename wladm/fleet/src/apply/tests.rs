//! Cluster files, and the plans for them. Hosts whose names begin with `c` are control planes.

use std::path::Path;

use wladm_host::config::ClusterConfig;
use wladm_host::health::host_report::HostReport;
use wladm_host::machine::Machine;
use wladm_host::releases::skew::{dotted, minor_release};

use super::plan::Plan;
use super::*;
use crate::model::compare;
use crate::model::first_run::FirstRun;
use crate::model::kubeconfig::UserKubeconfig;
use crate::model::observed::{
    ClusterView, ControlPlaneView, HostState, Member, NodeView, Observed, ReleaseState, ServiceView,
};

const C1: &str = "{name: c1, role: control-plane}";

pub(super) fn parse(hosts: &str, config: &str) -> Result<ClusterFile> {
    let text = format!("apiVersion: wladm/v1\nkind: Cluster\nconfig: {{{config}}}\nhosts: [{hosts}]");
    ClusterFile::parse(&text, Path::new(""))
}

/// The plan or the error for a cluster of the nodes in `running`, each with an optional `:CONDITION`.
fn planned(hosts: &str, config: &str, running: &str) -> String {
    describe_plan(&parse(hosts, config).unwrap(), &observe(running))
}

fn observe(running: &str) -> Observed {
    let mut observed = Observed::default();
    let mut view = ClusterView::default();
    for node in running.split_whitespace() {
        let (name, condition) = node.split_once(':').unwrap_or((node, ""));
        let member = Member {
            name: if condition == "renamed" { "other" } else { name }.to_owned(),
            control_plane: name.starts_with('c'),
            addresses: vec![[192, 0, 2, if condition == "namesake" { 2 } else { 1 }].into()],
            joined: name != "c1",
            cas: vec![(condition == "foreign").to_string()],
            is_unfinished: condition == "unfinished",
            first_run: if ["unused", "used"].contains(&condition) { FirstRun::Open } else { FirstRun::Over },
            services: vec![ServiceView {
                name: "store".to_owned(),
                state: "dead".to_owned(),
                is_up: !["stopped", "stranded"].contains(&condition),
                unready: (condition == "unready").then(String::new),
                ..ServiceView::default()
            }],
            config: (condition != "stale").then(ClusterConfig::default),
            release: match condition {
                "old" | "ancient" => ReleaseState::Other,
                "newer" => ReleaseState::Newer,
                _ => ReleaseState::Same,
            },
            unsupported: (condition == "ancient").then(|| format!("{name} is too old")),
            ..Member::default()
        };
        let state = match condition {
            "gone" | "gone-ancient" => HostState::Empty,
            "off" | "off-ancient" | "unborn" => HostState::Unreachable(String::new()),
            _ => HostState::Member(member.into()),
        };
        let error = (!matches!(state, HostState::Member(_))).then(String::new);
        observed.hosts.insert(name.to_owned(), state);
        if ["removed", "unborn"].contains(&condition) {
            continue;
        }
        if condition == "elsewhere" {
            observed.kubeconfig = Some(UserKubeconfig::OtherCluster("https://203.0.113.1:6443".to_owned()));
            view.observer = "c1".to_owned();
        }
        view.is_unused |= condition == "unused";
        view.error = view.error.or((condition == "stranded").then(String::new));
        let release = if condition.ends_with("ancient") { "0.4.0" } else { env!("CARGO_PKG_VERSION") };
        let report = Some(HostReport { release: release.to_owned(), configured: true });
        view.nodes.insert(
            name.to_owned(),
            NodeView {
                address: "192.0.2.1".to_owned(),
                is_ready: error.is_none(),
                report,
                ..NodeView::default()
            },
        );
        if name.starts_with('c') {
            view.record.control_planes.push(Machine {
                name: name.to_owned(),
                address: [192, 0, 2, 1].into(),
                control_plane: true,
            });
            view.control_planes.push(ControlPlaneView {
                name: name.to_owned(),
                store_error: error,
                ..ControlPlaneView::default()
            });
        }
    }
    observed.cluster = Some(view).filter(|view| !view.control_planes.is_empty());
    observed
}

fn describe_plan(file: &ClusterFile, observed: &Observed) -> String {
    match Plan::new(file, observed, &compare(Some(file), observed), false) {
        Ok(Plan { steps, held }) => {
            let steps = steps.iter().map(|one| format!("{:?} {}", one.change, one.host.name));
            Vec::from_iter(steps.chain(held.map(|_| "held".to_owned()))).join(", ")
        }
        Err(error) => format!("{error:#}"),
    }
}

#[test]
fn a_plan_has_only_what_is_left_to_do() {
    let hosts = format!("{{name: w1}}, {C1}, {{name: c2, role: control-plane}}");
    for (running, expected) in [
        ("", "Init c1, Join c2, Join w1"),
        ("c1:unfinished", "Init c1, Join c2, Join w1"),
        ("c1 c2:unfinished", "Resume c2, Join w1"),
        ("c2 w1", "Join c1"),
        ("c1 c2 w1 unlisted", ""),
        ("c1 c2 w1:stale", "Converge w1"),
        ("c1 c2 w1:old", "Upgrade c1, Upgrade c2, Upgrade w1"),
    ] {
        assert_eq!(planned(&hosts, "", running), expected, "{running}");
    }
}

#[test]
fn lost_hosts_leave_first_and_live_ones_last() {
    let hosts = format!(
        "{{name: w1, state: absent}}, {{name: w2, labels: {{a: b}}}}, {C1}, {{name: c2, state: lost}}, \
         {{name: w3, state: absent}}, {{name: w4, state: absent}}"
    );
    assert_eq!(
        planned(&hosts, "extraSANs: [a.example]", "c1:old c2:gone w1 w3:removed"),
        r#"Forget c2, Upgrade c1, Configure(["extraSANs"]) c1, Join w2, Label w2, Remove w1, Reset w1, Reset w3"#
    );
}

#[test]
fn hosts_that_contradict_the_file_get_no_plan() {
    for (fields, running, expected) in [
        ("", "w1", "no control plane that stays"),
        ("state: absent", "c1 w1:foreign", "different clusters"),
        ("state: absent", "c1 w1:renamed", "leads to the node other"),
        ("state: absent", "c1 w1:namesake", "leads to another machine"),
        ("role: control-plane", "c1 w1:namesake", "leads to another machine"),
        ("", "c1 w1:elsewhere", "kubeconfig is for another cluster"),
        ("state: lost", "c1 w1", "Ready, not lost"),
        ("", "c1 w1:gone", "state: lost"),
        ("", "c1 w1:removed", "state: absent"),
        ("", "c1 w1:newer", "later release"),
        ("address: 192.0.2.9", "c1 w1", "wladm address change"),
    ] {
        let found = planned(&format!("{C1}, {{name: w1, {fields}}}"), "", running);
        assert!(found.contains(expected), "{found}");
    }
    assert!(planned(C1, "name: other", "c1").contains("name cannot change"));
}

#[test]
fn a_host_that_is_too_old_stops_an_upgrade_and_no_removal() {
    for (others, running, expected) in [
        ("{name: w1}", "c1:old w1:ancient", "held"),
        ("{name: w1}", "c1:old w1:off-ancient", "held"),
        ("{name: w1}", "c1:old w1:gone-ancient", "held"),
        ("{name: w1}", "c1:old w1:old unlisted:ancient", "held"),
        ("{name: w1}, {name: w2}", "c1:old w1:ancient", "held"),
        ("{name: w1, state: absent}", "c1:old w1:ancient", "Remove w1, Reset w1, held"),
        ("{name: w1, state: absent}, {name: w2}", "c1:old w1:ancient", "Remove w1, Reset w1, held"),
        ("{name: w1, state: lost}", "c1:old w1:gone-ancient", "Forget w1, held"),
        ("{name: w1}, {name: w2, state: absent}", "c1:old w1:ancient w2:old", "Remove w2, Reset w2, held"),
        // w2 must not leave before w3 has joined.
        ("{name: w1}, {name: w2, state: absent}, {name: w3}", "c1:old w1:ancient w2:old", "held"),
        // As after the restore of an old archive, the control plane is not upgraded.
        ("{name: w1, state: absent}", "c1 w1:ancient", "Remove w1, Reset w1"),
        ("{name: w1}, {name: w2}", "c1 w1:ancient", "Join w2"),
        ("{name: w1}", "c1 unlisted:off-ancient", "Join w1"),
        ("{name: w1}", "c1:ancient w1:ancient", "c1 is too old"),
    ] {
        let file = parse(&format!("{C1}, {others}"), "").unwrap();
        let mut observed = observe(running);
        skipped::skip_conflicts(&file, &mut observed);

        let found = describe_plan(&file, &observed);
        let is_rejected = found.starts_with("the file cannot be applied") && found.contains("c1 is too old");
        assert_eq!(if is_rejected { "c1 is too old" } else { &found }, expected, "{others} on {running}");
    }
}

#[test]
fn a_worker_whose_report_would_stop_an_upgrade_is_removed_first() {
    let report = |offset| HostReport { release: dotted(&minor_release(offset)), configured: true };

    // Releases count from this one. The host of w1 itself runs one that is supported.
    for (state, plane, worker, expected) in [
        ("absent", -1, Some(-2), "Remove w1, Reset w1, held"),
        ("absent", -1, None, "Remove w1, Reset w1, held"),
        ("present", -1, Some(-2), "held"),
        ("present", -1, None, "held"),
        ("present", -1, Some(-1), "Upgrade c1, Upgrade w1"),
        ("present", 0, None, "Upgrade c1, Upgrade w1"),
    ] {
        let file = parse(&format!("{C1}, {{name: w1, state: {state}}}"), "").unwrap();
        let mut observed = observe("c1:old w1:old");
        let nodes = &mut observed.cluster.as_mut().unwrap().nodes;
        nodes.get_mut("c1").unwrap().report = Some(report(plane));
        nodes.get_mut("w1").unwrap().report = worker.map(report);

        assert_eq!(describe_plan(&file, &observed), expected, "{state} {plane} {worker:?}");
    }
}

#[test]
fn only_a_given_public_address_is_added_to_a_running_cluster() {
    for (fields, expected) in [
        ("ssh: u@203.0.113.1", true),
        ("ssh: 'ssh://u@203.0.113.1:2222'", true),
        ("ssh: u@203.0.113.1, address: 203.0.113.1", false),
        ("ssh: u@203.0.113.2", false),
    ] {
        let hosts = format!("{{name: c1, role: control-plane, {fields}}}");
        let config = "extraSANs: [203.0.113.1]";
        let file = parse(&hosts, config).unwrap();
        assert_eq!(file.hosts[0].implied_public_address(&file.config).is_some(), expected, "{fields}");
        assert!(!planned(&hosts, config, "c1").contains("publicAddresses"));
    }
    let plan = |address: &str| {
        planned(&format!("{{name: c1, role: control-plane, publicAddress: {address}}}"), "", "c1")
    };
    assert_eq!([plan("203.0.113.1"), plan("192.0.2.1")], [r#"Configure(["publicAddresses"]) c1"#, ""]);
}

#[test]
fn mistakes_in_the_file_are_named() {
    for (host, expected) in [
        ("name: c1", "the name c1 is given twice"),
        ("name: w, ssh: c1", "SSH destination c1 is given twice"),
        ("name: w, ssh: 'ssh://u:pw@w'", "ssh: a password cannot"),
        ("name: w, ssh: -v", "[USER@]HOST"),
        ("name: w, ssh: 'w:2222'", "ssh://"),
        ("name: w, lables: {}", "unknown field `lables`"),
        ("name: w, labels: {'a b': c}", "hosts[1]: labels"),
        ("name: w, taints: ['a:Never']", "NoSchedule"),
        ("name: w, dataDir: disk", "absolute"),
        ("name: w, role: witness, taints: ['a:NoSchedule']", "runs no pods"),
        ("role: worker", "hosts[1]: name"),
    ] {
        let error = format!("{:#}", parse(&format!("{C1}, {{{host}}}"), "").unwrap_err());
        assert!(error.contains(expected), "{error}");
    }
    parse("{name: c1, role: control-plane, state: absent}", "").unwrap_err();
    let file = parse("{name: c1, role: control-plane, labels: {a: 1.10, b: true}}", "").unwrap();
    assert_eq!(file.hosts[0].settings().flags(), ["--label=a=1.10", "--label=b=true"]);
}

#[test]
fn the_install_script_has_the_function_that_installs_packages() {
    assert!(remote::packages_script().contains("\ninstall_dependencies() {"));
}

#[test]
fn the_ingress_moves_only_after_its_node_has_joined() {
    let plan = |running| planned(&format!("{C1}, {{name: w1}}"), "ingress: {nodes: [w1]}", running);
    assert_eq!(plan("c1"), "Join w1, MoveIngress c1");
    assert_eq!(plan("c1 w1:unborn"), "held");
    assert_eq!(plan("c1 w1"), r#"Configure(["ingress"]) c1"#);
}

#[test]
fn a_worker_that_is_off_is_skipped_and_a_control_plane_holds_back_what_needs_it() {
    for (state, running, expected) in [
        ("present", "c1:old c2 c3 w1:off", "Upgrade c1, Upgrade c2, Upgrade c3"),
        ("present", "c1:old c2 c3:off w1", "held"),
        ("present", "c1:stale c2 c3:off w1", "held"),
        ("present", "c1:off c2 c3", "Join w1"),
        ("present", "c1:unborn", ""),
        ("absent", "c1 c2 c3:off w1", "held"),
        ("absent", "c1 c2 c3 w1:unborn", "held"),
    ] {
        let hosts = format!(
            "{C1}, {{name: c2, role: control-plane, state: {state}}}, {{name: c3, role: control-plane}}, {{name: w1}}"
        );
        assert_eq!(planned(&hosts, "", running), expected, "{running}");
    }
}

#[test]
fn stopped_control_planes_start_only_beside_an_api_that_lists_them() {
    let hosts = format!("{C1}, {{name: c2, role: control-plane}}, {{name: c3, role: control-plane}}");
    assert_eq!(planned(&hosts, "", "c1 c2 c3:stopped"), "Start c3");
    assert_eq!(planned(&hosts, "", "c1:off c2:stranded c3:stranded"), "");
}

#[test]
fn a_configuration_waits_for_no_worker_that_is_off() {
    let plan = |running| planned(&format!("{C1}, {{name: w1}}"), "extraSANs: [a.example]", running);
    assert_eq!(["c1 w1:off", "c1 w1:off-ancient"].map(plan), [r#"Configure(["extraSANs"]) c1"#; 2]);
}

#[test]
fn a_failed_probe_removes_no_control_plane_before_its_replacement_has_joined() {
    let hosts =
        format!("{C1}, {{name: c2, role: control-plane, state: absent}}, {{name: c3, role: control-plane}}");
    assert_eq!(planned(&hosts, "", "c1 c2:unready"), "Join c3, Remove c2, Reset c2");
}

#[test]
fn roles_change_with_the_new_store_members_first() {
    for (first, second, running, expected) in [
        ("worker", "control-plane", "c1 w1", "Promote w1, Demote c1"),
        ("worker", "control-plane", "c1 w1:off", "held"),
        ("control-plane", "witness", "c1 w1", "Remove w1, Reset w1, Rejoin w1"),
    ] {
        assert_eq!(
            planned(&format!("{{name: c1, role: {first}}}, {{name: w1, role: {second}}}"), "", running),
            expected
        );
    }
    let warning = |more| {
        parse(&format!("{C1}, {{name: c2, role: control-plane}}, {more}"), "").unwrap().redundancy_warning()
    };
    assert!(warning("").unwrap().contains("witness") && warning("{name: w, role: witness}").is_none());
}

#[test]
fn only_a_whole_and_unused_cluster_starts_over() {
    let plan = |running| planned(&format!("{C1}, {{name: w1}}"), "podRanges: [10.1.0.0/16]", running);
    assert_eq!([plan("c1:unused w1"), plan("c1:unused w1:off")], ["StartOver w1, StartOver c1", "held"]);
    for running in
        ["c1 w1", "c1:used w1", "c1:unused unlisted", "c1:unused w1:foreign", "c1:unused w1:elsewhere"]
    {
        assert!(plan(running).contains(r#"set it back to ["10.244.0.0/16"]"#), "{running}");
    }
}

#[tokio::test]
async fn workers_join_beside_a_control_plane_whose_failure_stops_the_next() {
    let started = &std::cell::RefCell::new(Vec::new());
    let tasks = ["cp2", "cp3", "w1"].into_iter().map(|name| async move {
        started.borrow_mut().push(name);
        tokio::task::yield_now().await;
        anyhow::ensure!(name != "cp2", "failed beside {:?}", started.borrow());
        Ok(())
    });
    assert!(super::execute::overlap(tasks, 2).await.unwrap_err().to_string().contains("w1"));
    assert_eq!(*started.borrow(), ["cp2", "w1"]);
}
