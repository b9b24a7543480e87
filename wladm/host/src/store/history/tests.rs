//! Which restores prove that a history is replaced.

use super::survey::{Sighting, Survey};
use super::*;
use crate::cluster::record::ClusterRecord;
use crate::files;
use crate::machine::PKI;
use crate::pki::keys::Keys;

fn machine(number: u8) -> Machine {
    Machine { name: format!("cp{number}"), address: [192, 0, 2, 10 + number].into(), control_plane: true }
}

fn cluster() -> ClusterRecord {
    ClusterRecord {
        control_planes: vec![machine(1), machine(2)],
        witnesses: vec![machine(3)],
        ..ClusterRecord::default()
    }
}

/// A member, with each history that its own has replaced and the host that restored.
fn member(number: u8, history: u64, replaced: &[(u64, u8)]) -> Sighting {
    let replaced = replaced
        .iter()
        .map(|&(history, number)| Replaced { history, member: machine(number).name })
        .collect();
    Sighting { machine: machine(number), history, lineage: Lineage { replaced, ..Lineage::default() } }
}

fn seen_from_cp1(others: Vec<Sighting>) -> Survey {
    Survey { own: member(1, 1, &[(0, 1)]), revision: Some(1), others }
}

#[test]
fn a_notice_proves_a_restore_across_a_ca_rotation() {
    for (noticed_history, fences) in [(2, true), (3, false)] {
        let mut response = member(2, 2, &[]);
        response.confirm(member(2, noticed_history, &[(1, 2)]));
        assert_eq!(seen_from_cp1(vec![response]).successor(&cluster(), &[]).is_some(), fences);
    }
}

#[test]
fn only_a_fellow_members_restore_in_place_fences() {
    let overruled = 9;
    for (case, others, expected) in [
        ("one history", vec![member(2, 1, &[])], None),
        ("in place", vec![member(2, 2, &[(1, 2)]), member(3, 1, &[])], Some(2)),
        ("twice, the second time on a new member", vec![member(4, 3, &[(1, 2), (2, 4)])], Some(3)),
        ("a fresh host, or an earlier release", vec![member(2, 2, &[])], None),
        ("a rehearsal that was repeated", vec![member(2, 3, &[(2, 2)])], None),
        ("both restored", vec![member(2, 2, &[(0, 2)])], None),
        ("the replaced side", vec![member(2, 0, &[])], None),
        ("a removed member", vec![member(4, 2, &[(1, 4)])], None),
        ("a clone of a member", vec![member(4, 2, &[(1, 2)]), member(2, 1, &[])], None),
        ("a clone of this host", vec![member(4, 2, &[(1, 1)])], None),
        ("an undone fence", vec![member(2, overruled, &[(1, 2)])], None),
        ("a restore after an undone fence", vec![member(2, 10, &[(1, 2), (overruled, 2)])], Some(10)),
    ] {
        let successor = seen_from_cp1(others).successor(&cluster(), &[overruled]);
        assert_eq!(successor.map(|successor| successor.history), expected, "{case}");
    }
}

#[test]
fn only_the_later_restore_on_a_fresh_host_yields() {
    let time = |second: Option<i64>| second.map(|second| Timestamp::from_second(second).unwrap());
    for (own, other, expected) in
        [(Some(1), None, true), (Some(2), Some(1), true), (Some(1), Some(2), false), (None, None, false)]
    {
        let mut survey = seen_from_cp1(vec![member(2, 2, &[])]);
        survey.own.lineage.fresh_start = time(own);
        survey.others[0].lineage.fresh_start = time(other);
        assert_eq!(survey.yields_to(&survey.others[0]), expected, "{own:?} {other:?}");
    }
}

#[test]
fn a_restore_claims_only_the_histories_that_its_host_was_a_member_of() {
    let root = tempfile::tempdir().unwrap();
    let host = Host::example(root.path());
    let identity = DataDirectory::of(&host).path.join("identity.json");
    let hold =
        |id: u64| files::write_public(&identity, format!(r#"{{"cluster": {id}, "member": 5}}"#)).unwrap();
    let restore = |local: &mut LocalHistory| {
        local.begin_restore(&host, &[machine(2)], Timestamp::UNIX_EPOCH);
        Vec::from_iter(local.lineage.replaced.iter().map(|replaced| replaced.history))
    };
    let mut local = LocalHistory::default();

    hold(1);
    assert!(restore(&mut local).is_empty(), "a host without keys is fresh");

    Keys::create(&host.path(PKI)).unwrap();
    hold(2);
    assert_eq!([restore(&mut local), restore(&mut local)], [[2], [2]]);

    // The store's disk is lost.
    local.id = Some(3);
    files::remove(&identity).unwrap();
    assert_eq!(restore(&mut local), [2, 3]);
    assert_eq!(
        (local.lineage.fresh_start, local.lineage.former),
        (Some(Timestamp::UNIX_EPOCH), vec![machine(2)])
    );
}

#[test]
fn version_1_opens() {
    let all: serde_json::Value =
        serde_json::from_str(include_str!("../../../../testdata/history-v1.json")).unwrap();
    let json = |name: &str| all[name].to_string().into_bytes();
    let local: LocalHistory = LocalHistory::FORMAT.decode(&json("history.json"), "").unwrap();
    let fence: Fence = Fence::FORMAT.decode(&json("fenced.json"), "").unwrap();
    let key = exchange::FORMAT.decode(&json("key"), "").unwrap();

    assert_eq!((local.id, &local.overruled[..], local.credentials.len()), (Some(1), &[3][..], 1));
    assert_eq!(
        seen_from_cp1(vec![key]).successor(&cluster(), &local.overruled).unwrap(),
        fence.successor.unwrap()
    );
}

#[test]
fn damaged_files_neither_lift_a_fence_nor_block_a_recovery() {
    let root = tempfile::tempdir().unwrap();
    let host = Host::example(root.path());
    assert_eq!(Fence::find(&host).unwrap(), None);

    for content in [&b""[..], b"{", b"\xff", br#"{"version": 99, "id": 1}"#] {
        for path in [LocalHistory::PATH, Fence::PATH] {
            files::write_secret(&host.path(path), content).unwrap();
        }
        assert_eq!(LocalHistory::of(&host).id, None);
        assert!(Fence::find(&host).unwrap().is_some());
    }
}

#[test]
fn a_restored_clone_fences_nobody_when_its_original_restarts() {
    let host = Host::example("/nonexistent".as_ref());
    let clone = member(4, 2, &[(1, 2)]);

    for (running, is_fenced) in [(2, false), (3, true)] {
        let mut local = LocalHistory::default();
        local.update(&host, &seen_from_cp1(vec![clone.clone(), member(running, 1, &[])]));
        let successor = seen_from_cp1(vec![clone.clone()]).successor(&cluster(), &local.overruled);
        assert_eq!(successor.is_some(), is_fenced, "cp{running} ran");
    }
}

#[test]
fn a_member_keeps_credentials_for_each_ca_that_an_archive_may_have() {
    let mut local = LocalHistory::default();
    for rotations in 0..2 {
        let root = tempfile::tempdir().unwrap();
        let host = Host::example(root.path());
        crate::node::leaves::issue_all(&host, &Keys::create(&host.path(PKI)).unwrap()).unwrap();

        for _ in 0..2 {
            local.update(&host, &seen_from_cp1(Vec::new()));
            assert_eq!(local.credentials.len(), rotations + 1);
        }
    }
}
