//! The comparison without a file, as `wladm status` makes it. `apply` has the tests with one.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Node;
use serde_json::json;
use wladm_host::health::host_report::HostReport;
use wladm_host::health::{Check, Outcome};
use wladm_host::machine::{Machine, PKI};
use wladm_host::node::host::Host;
use wladm_host::node::leaves;
use wladm_host::node::supervisor::fence::Fence;
use wladm_host::pki::keys::Keys;
use wladm_host::store::history::survey::Side;

use super::kubeconfig::UserKubeconfig;
use super::observed::{ClusterView, ControlPlaneView, HostState, Member};
use super::served::ServedCertificate;
use super::*;

/// A node whose pod network has this problem, unless that is empty.
fn node(name: &str, ready: &str, problem: &str) -> Node {
    let status = if problem.is_empty() { "False" } else { "True" };
    let conditions = json!([{"type": "Ready", "status": ready}, {"type": "PodNetworkProblem", "status": status, "message": problem}]);
    api::decode::from_value(&json!({"metadata": {"name": name}, "status": {"conditions": conditions}}))
        .unwrap()
}

fn seen_from_cp1(nodes: &[Node]) -> ClusterView {
    let host = Host::example("/nonexistent".as_ref());
    ClusterView {
        observer: "cp1".to_owned(),
        nodes: observe::nodes(&host, nodes),
        record: host.cluster,
        ..ClusterView::default()
    }
}

/// The severity and reason of each difference, and its host.
fn status(view: &ClusterView, own: Member) -> Vec<String> {
    let own = Member { name: view.observer.clone(), config: Some(view.record.config.clone()), ..own };
    let hosts = [(own.name.clone(), HostState::Member(own.into()))].into();
    let found = compare(None, &Observed { hosts, cluster: Some(view.clone()), kubeconfig: None });
    found
        .iter()
        .map(|one| {
            format!("{:?} {} {}", one.severity, one.failure.reason, one.host.as_deref().unwrap_or("-"))
        })
        .collect()
}

#[test]
fn both_sides_of_a_split_fail_and_offer_to_stop_the_rehearsal_first() {
    let side = |number: u8, restored| Side {
        history: number.into(),
        members: vec![Machine {
            name: "cp1".to_owned(),
            address: [192, 0, 2, number].into(),
            control_plane: true,
        }],
        restored,
        fresh_start: restored,
    };
    let mut view = seen_from_cp1(&[node("cp1", "True", "")]);
    view.histories = vec![side(1, Some(Timestamp::UNIX_EPOCH)), side(2, None)];

    for _ in 0..2 {
        view.histories.reverse();
        let hosts = [("cp1".to_owned(), HostState::Member(Box::default()))].into();
        let found = compare(None, &Observed { hosts, cluster: Some(view.clone()), ..Observed::default() });
        assert_eq!((found.len(), found[0].severity, &found[0].repair), (1, Severity::Fault, &Repair::Reject));
        let first_choice = found[0].failure.remedy.split_once("`wladm store fence --yes` on ").unwrap().1;
        assert!(first_choice.starts_with("cp1 (192.0.2.1)"), "{first_choice}");
    }
}

#[test]
fn a_fenced_or_removed_member_is_no_healthy_worker() {
    let mut view = seen_from_cp1(&[node("cp1", "True", "")]);
    view.record.control_planes[0].name = "cp2".to_owned();
    let former = Member { control_plane: true, ..Member::default() };

    assert_eq!(status(&view, former.clone()), ["Fault Removed cp1"]);
    assert_eq!(status(&view, Member { fence: Some(Fence::default()), ..former }), ["Fault Fenced cp1"]);
}

#[test]
fn a_lone_witness_is_told_to_give_a_backup() {
    let planes =
        [("cp1", false), ("cp2", false), ("third", true)].map(|(name, is_witness)| ControlPlaneView {
            name: name.to_owned(),
            is_witness,
            store_runs: is_witness,
            store_error: Some(String::new()),
            ..ControlPlaneView::default()
        });
    assert!(
        quorum::loss(&planes).unwrap().failure.remedy.contains("`wladm backup --from-local-data` on third")
    );
}

#[test]
fn a_check_that_0_4_0_lacks_fails_status_and_never_reaches_apply() {
    let conditions =
        json!([{"type": "Ready", "status": "True"}, {"type": "PathMTUProblem", "status": "True"}]);
    let worker = json!({"metadata": {"name": "w"}, "status": {"conditions": conditions}});
    let view = seen_from_cp1(&[node("cp1", "True", ""), api::decode::from_value(&worker).unwrap()]);
    let failed = Outcome::Failed(wladm_host::health::Failure::new("LargePacketsDropped", "cause", "remedy"));
    let own = Member { checks: [(Check::PathMtu, failed)].into(), ..Member::default() };
    assert_eq!(status(&view, own.clone()), ["Fault LargePacketsDropped cp1", "Fault PathMTUProblem w"]);

    let sent = json!((view, own)).to_string();
    assert!(!sent.contains("PathMtu"), "{sent}");
    let (view, own) = serde_json::from_str(&sent).unwrap();
    assert_eq!(status(&view, own), [""; 0]);
}

#[test]
fn conditions_count_unless_they_are_stale() {
    let nodes = [("cp1", "True"), ("down", "Unknown"), ("up", "True")]
        .map(|(name, ready)| node(name, ready, "no\u{1b}[2J"));
    let view = seen_from_cp1(&nodes);
    let checked =
        Member { checks: [(Check::Dns, Outcome::Passed(String::new()))].into(), ..Member::default() };
    assert_eq!(status(&view, checked), ["Fault NodeNotReady down", "Fault PodNetworkProblem up"]);
    assert_eq!(status(&view, Member::default())[0], "Fault PodNetworkProblem cp1");
    assert_eq!(view.nodes["up"].failing[&Check::PodNetwork].cause, "no^[[2J");
}

#[test]
fn each_problem_of_a_node_fails_before_its_symptoms_and_no_cordon_or_taint_does() {
    let found = |ready: &str, kind: &str| {
        let conditions =
            json!([{"type": "Ready", "status": ready, "message": "PLEG"}, {"type": kind, "status": "True"}]);
        let spec = json!({"unschedulable": true, "taints": [{"key": "own", "effect": "NoExecute"}]});
        let worker = json!({"metadata": {"name": "w"}, "spec": spec, "status": {"conditions": conditions}});
        let view = seen_from_cp1(&[node("cp1", "True", ""), api::decode::from_value(&worker).unwrap()]);

        let mut found = compare(None, &Observed { cluster: Some(view), ..Observed::default() });
        sort_causes_first(&mut found);
        assert!(found.iter().all(|difference| difference.severity == Severity::Fault));
        Vec::from_iter(found.into_iter().map(|difference| difference.failure.reason))
    };

    for kind in ["DiskPressure", "MemoryPressure", "PIDPressure", "NetworkUnavailable", "KernelDeadlock"] {
        assert_eq!(found("True", kind), [kind]);
        assert_eq!(found("False", kind), [kind, "NodeNotReady"]);
        assert_eq!(found("Unknown", kind), ["NodeNotReady"]);
    }
    assert!(found("True", "EtcdIsVoter").is_empty());
}

#[test]
fn the_record_the_members_and_the_nodes_must_agree() {
    let mut view = seen_from_cp1(&["cp1", "former", "third"].map(|name| node(name, "True", "")));
    let machine = |name: &str| Machine { name: name.to_owned(), ..view.record.control_planes[0].clone() };
    let [second, third] = ["cp2", "third"].map(machine);
    view.record.control_planes.push(second);
    view.record.witnesses.push(third);
    view.stray_members.push(Default::default());
    let labels = &mut view.nodes.get_mut("former").unwrap().present.labels;
    labels.insert(wladm_host::cluster::CONTROL_PLANE_LABEL.to_owned(), String::new());

    assert_eq!(
        status(&view, Member::default()),
        [
            "Fault StrayStoreMember -",
            "Fault NoNode cp2",
            "Drift NotAControlPlane former",
            "Drift WitnessHasNode third"
        ]
    );
}

#[test]
fn the_one_node_that_others_miss_is_named_instead_of_them() {
    let missing = |name: &str, missed: &str| {
        let mut node = node(name, "True", "cause. Remedy: x");
        node.metadata.annotations = Some([("windlass.dev/unreachable-peers".into(), missed.into())].into());
        node.status.as_mut().unwrap().conditions.as_mut().unwrap()[1].reason =
            Some("SomeNodesUnreachable".into());
        node
    };
    let nodes = [missing("cp1", "bad"), node("bad", "True", ""), missing("b", "bad"), missing("c", "b,bad")];
    let found = |nodes: &[Node]| status(&seen_from_cp1(nodes), Member::default());
    assert_eq!(found(&nodes), ["Fault PodsUnreachable bad", "Fault PodNetworkProblem c"]);
    assert_eq!(found(&nodes[..2]), ["Fault PodNetworkProblem cp1"], "one report decides nothing");

    // An agent of 0.5.0 names no peers, so its own failure is reported.
    let mut earlier = nodes[..3].to_vec();
    earlier[0].metadata.annotations = None;
    assert_eq!(found(&earlier), ["Fault PodNetworkProblem b", "Fault PodNetworkProblem cp1"]);
}

#[test]
fn a_rollout_is_drift_even_beside_an_agent_that_reports_nothing() {
    let mut view = seen_from_cp1(&["cp1", "old", "stale"].map(|name| node(name, "True", "")));
    for (name, configured) in [("cp1", true), ("stale", false)] {
        view.nodes.get_mut(name).unwrap().report =
            Some(HostReport { release: "9.0.0".to_owned(), configured });
    }
    assert_eq!(status(&view, Member::default()), ["Drift ReleaseDiffers old", "Drift NotConfigured stale"]);
}

#[test]
fn a_stale_witness_is_drift() {
    let report = |release: &str, configured| HostReport { release: release.to_owned(), configured };
    let mut view = seen_from_cp1(&[node("cp1", "True", "")]);
    view.nodes.get_mut("cp1").unwrap().report = Some(report("9.0.0", true));
    for (name, release, configured) in
        [("good", "9.0.0", true), ("old", "8.0.0", true), ("stale", "9.0.0", false)]
    {
        view.witness_reports.insert(name.to_owned(), report(release, configured));
    }
    assert_eq!(status(&view, Member::default()), ["Drift ReleaseDiffers old", "Drift NotConfigured stale"]);
}

#[test]
fn a_workers_expired_certificate_is_named_instead_of_its_effects() {
    let root = tempfile::tempdir().unwrap();
    let mut host = Host::example(root.path());
    host.machine.control_plane = false;
    leaves::issue_all(&host, &Keys::create(&host.path(PKI)).unwrap()).unwrap();
    let after = |days: i64| Member {
        certificates: certificates::of_host(&host, Timestamp::now() + SignedDuration::from_hours(24 * days)),
        ..Member::default()
    };
    let mut view = ClusterView { observer: "w".to_owned(), ..seen_from_cp1(&[node("w", "True", "")]) };
    assert!(status(&view, after(250)).is_empty());
    assert_eq!(status(&view, after(340))[0], "Drift CertificateExpiring w");
    view.error = Some("401 Unauthorized".to_owned());
    view.control_planes = vec![ControlPlaneView {
        api_error: view.error.clone(),
        is_unauthorized: true,
        ..ControlPlaneView::default()
    }];
    assert_eq!(status(&view, after(366)), ["Fault LockedOut w"]);
    assert_eq!(status(&view, after(0)), ["Fault Unauthorized w"]);
}

#[test]
fn every_served_certificate_warns_and_only_the_default_one_fails() {
    let day = |day: i64| Timestamp::from_second(day * 86_400).unwrap();
    let mut cluster = seen_from_cp1(&[]).record;

    for (config, secret, worst) in [
        ("{}", "kube-system/windlass-default-certificate", Severity::Fault),
        ("{}", "shop/windlass-default-certificate", Severity::Drift),
        ("extraFlags: {ingress: [--default-ssl-certificate=edge/own]}", "edge/own", Severity::Fault),
    ] {
        cluster.config = serde_yaml::from_str(config).unwrap();
        let served = ServedCertificate {
            secret: secret.to_owned(),
            not_after: day(90),
            ..ServedCertificate::default()
        };
        let found = [65, 80, 91].map(|now| served.difference(&cluster, day(now)).map(|found| found.severity));
        assert_eq!(found, [None, Some(Severity::Drift), Some(worst)], "{secret}");

        let failing = ServedCertificate { renewal_error: Some("CAA".to_owned()), ..served };
        let found = failing.difference(&cluster, day(61)).unwrap();
        assert!(found.severity == worst && found.to_string().contains("its renewal fails: CAA"), "{found:?}");
    }
}

#[test]
fn ingresses_and_gateways_name_served_secrets() {
    let references = json!([{"name": "a"}, {"name": "b", "namespace": "other"}]);
    for (spec, expected) in [
        (json!({"tls": [{"secretName": "a"}, {}]}), "shop/a"),
        (json!({"listeners": [{}, {"tls": {"certificateRefs": references}}]}), "shop/a,other/b"),
    ] {
        let found = served::secrets_of("", &json!({"metadata": {"namespace": "shop"}, "spec": spec}));
        assert_eq!(wladm_host::text::comma_separated(found.iter().map(|(key, _)| key)), expected);
    }
}

#[test]
fn only_a_generated_kubeconfig_is_replaced_and_a_chosen_server_stays() {
    let [own, gone, tunnel] =
        ["https://192.0.2.11:6443", "https://192.0.2.12:6443", "https://127.0.0.1:7443"];
    let write = |server: &str| Some(Repair::Kubeconfig(server.to_owned()));
    for (server, is_generated, is_outdated, fails, expected) in [
        (gone, true, false, false, None),
        (gone, true, false, true, write(own)),
        (gone, false, true, true, Some(Repair::Manual)),
        (tunnel, true, true, true, write(tunnel)),
        (own, true, false, true, Some(Repair::Manual)),
    ] {
        let error = fails.then(String::new);
        let kubeconfig =
            Some(UserKubeconfig::Present { server: server.to_owned(), is_generated, is_outdated, error });
        let observed = Observed { cluster: Some(seen_from_cp1(&[])), kubeconfig, ..Observed::default() };
        assert_eq!(kubeconfig::difference(None, &observed).map(|one| one.repair), expected, "{observed:?}");
    }
}

#[test]
fn a_worker_hides_no_split_by_claiming_a_fenced_members_address() {
    let side = |number: u8| Side {
        history: number.into(),
        members: vec![Machine {
            name: format!("cp{number}"),
            address: [192, 0, 2, number].into(),
            control_plane: true,
        }],
        restored: None,
        fresh_start: None,
    };
    let view = ClusterView { histories: vec![side(1), side(2)], ..seen_from_cp1(&[]) };

    for claimed_name in ["w1", "cp2"] {
        let leader = Member { name: "cp1".to_owned(), history: Some(1), ..Member::default() };
        let liar = Member {
            name: claimed_name.to_owned(),
            addresses: vec![[192, 0, 2, 2].into()],
            fence: Some(Fence::default()),
            is_unconfirmed: true,
            ..Member::default()
        };
        let hosts = [("cp1", leader), ("w1", liar)]
            .map(|(name, member)| (name.to_owned(), HostState::Member(member.into())));

        let found =
            compare(None, &Observed { hosts: hosts.into(), cluster: Some(view.clone()), kubeconfig: None });
        assert_eq!(found[0].failure.reason, "SplitHistory", "{claimed_name}");
    }
}

#[test]
fn a_workers_words_are_shown_as_unverified() {
    let problem = "cp1 is corrupt. Remedy: reset it";
    let view = seen_from_cp1(&[node("cp1", "True", problem), node("w1", "True", problem)]);

    let found = compare(None, &Observed { cluster: Some(view), ..Observed::default() });
    let remedies = Vec::from_iter(found.iter().map(|difference| difference.failure.remedy.as_str()));
    assert_eq!(remedies, ["reset it", "reset it (unverified: this is the report of the worker w1)"]);
}
