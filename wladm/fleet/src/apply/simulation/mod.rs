//! Applies random edits of a cluster file to simulated hosts, with hosts off, runs killed, and second users whose
//! plans and files are stale.
//!
//! Comparison, plan and executor are the real ones. The hosts enforce nothing that protects the quorum: they panic
//! where a request would lose it.

mod liar;
mod world;

use std::cell::RefCell;
use std::collections::BTreeSet;

use anyhow::Result;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use wladm_host::cluster_file::{ClusterFile, HostSpec, Role, State};
use wladm_host::config::PodNetwork;
use wladm_host::progress::Timeout;

use self::world::World;
use super::reconcile::{self, Flags, Mode};
use super::skipped::Skipped;
use super::tests::parse;
use crate::model::{Repair, compare};
use crate::upgrade::Options;

const SEEDS: u64 = 60;
const ROUNDS: usize = 10;
const MAX_REMEDIES: usize = 20;
const H1: &str = "{name: h1, role: control-plane}";
const NAMES: [&str; 6] = ["h1", "h2", "h3", "h4", "h5", "h6"];

/// Edits the file, and does what the remedies say.
struct Operator {
    world: RefCell<World>,
    file: ClusterFile,
    random: StdRng,
    /// The reasons of all differences that were seen.
    seen: BTreeSet<String>,
}

impl Operator {
    fn new(seed: u64) -> Self {
        Self {
            world: RefCell::default(),
            file: parse(H1, "").unwrap(),
            random: StdRng::seed_from_u64(seed),
            seen: BTreeSet::new(),
        }
    }

    fn entry(&mut self, name: &str) -> &mut HostSpec {
        self.file.hosts.iter_mut().find(|host| host.name == name).unwrap()
    }

    fn put(&mut self, name: &str, label: u8) {
        let needs_it = !self
            .file
            .hosts
            .iter()
            .any(|host| host.name != name && host.is_control_plane() && host.state == State::Present);
        let role = ["control-plane", "control-plane", "worker", "worker", "witness"]
            [if needs_it { 0 } else { self.random.random_range(0..5) }];
        let labels = if role == "witness" { json!({}) } else { json!({ format!("key{label}"): "value" }) };
        let directory = self.random.random_bool(0.3).then(|| format!("/disk{label}"));
        self.file.hosts.retain(|host| host.name != name);
        let entry = json!({ "name": name, "role": role, "labels": labels, "dataDir": directory });
        println!("{entry}");
        self.file.hosts.push(serde_json::from_value(entry).unwrap());
    }

    /// Makes a valid edit, or lets something happen to a host.
    fn disturb(&mut self) {
        let name = NAMES[self.random.random_range(0..NAMES.len())];
        let value: u8 = self.random.random_range(0..3);
        let kind = self.random.random_range(0..17);
        println!("disturbance {kind} of {name}");
        let world = self.world.get_mut();
        let is_finished = |name: &str| world.installed.get(name).is_some_and(|one| one.is_finished);
        let stays = |host: &HostSpec| {
            host.name != name
                && host.state == State::Present
                && host.is_control_plane()
                && world.nodes.contains_key(&host.name)
                && world.voters.contains(&host.name)
                && is_finished(&host.name)
        };
        let can_go = self.file.host(name).is_some() && self.file.hosts.iter().any(stays);
        let is_up =
            is_finished(name) && self.file.host(name).is_some_and(|host| host.state == State::Present);
        let is_worker = world.installed.get(name).is_some_and(|one| !one.has_store);
        let can_go = can_go && !world.is_abandoned();
        match kind {
            0 => self.file.config.extra_sans = vec![format!("api{value}.example")],
            1 => world.release += 1,
            2 | 3 => world.off.extend([name.to_owned()]),
            4 if can_go => self.entry(name).state = State::Absent,
            5 if can_go => {
                world.off.insert(name.to_owned());
                self.entry(name).state = State::Lost;
            }
            6 if is_up => world.own(name).is_stopped = true,
            7 if is_up && is_worker => world.own(name).is_expired = true,
            8 if can_go && is_worker => drop(world.installed.remove(name)),
            9 => {
                self.file.config.pod_network =
                    [PodNetwork::Auto, PodNetwork::Vxlan, PodNetwork::Wireguard][usize::from(value)]
            }
            10 => self.file.config.cluster_domain = format!("cluster{value}.example"),
            _ => self.put(name, value),
        }
    }

    async fn run(&self, mode: Mode) -> Result<()> {
        self.run_with(&self.file, mode).await
    }

    async fn run_with(&self, file: &ClusterFile, mode: Mode) -> Result<()> {
        let options = Options { force: false, no_backup: false, timeout: Timeout { timeout: 1 } };
        let new_cluster = self.world.borrow().config.is_none();
        reconcile::run(file, &self.world, Flags { mode, options, move_volumes: false, new_cluster }).await
    }

    /// A second user makes a plan for `stale`, and goes on only after this operator's run.
    async fn race(&mut self, stale: &ClusterFile, mode: Mode, fuel: usize) {
        let before = self.world.get_mut().clone();
        self.apply(fuel).await;
        let after = World { fuel: usize::MAX, ..self.world.get_mut().clone() };

        *self.world.get_mut() = World { meanwhile: Some(after.clone().into()), ..before };
        println!("the second user: {:?}", self.run_with(stale, mode).await);
        let world = self.world.get_mut();
        if let Some(after) = world.meanwhile.take() {
            *world = *after;
        }

        if after.matches(stale) && after.is_used {
            assert_eq!(world.fuel, after.fuel, "a stale plan was carried out");
        }
    }

    /// Runs `apply --check`, a dry run and `apply`. Returns whether the last succeeds.
    async fn apply(&mut self, fuel: usize) -> bool {
        self.world.get_mut().fuel = fuel;
        let before = self.world.get_mut().clone();
        let checked = self.run(Mode::Check).await;
        assert_eq!(checked.is_ok(), before.matches(&self.file), "--check: {checked:?}");
        let _ = self.run(Mode::DryRun).await;
        assert_eq!(*self.world.get_mut(), before, "a run that only looks has changed something");
        let applied = self.run(Mode::Yes).await.map_err(|error| format!("{error:#}"));
        println!("apply: {applied:?}");
        let world = self.world.get_mut();
        assert!(world.fuel == 0 || applied.is_ok() == world.matches(&self.file), "{world:?}");
        world.is_used |= applied.is_ok();
        assert!(
            checked.is_err() || !before.is_used || *world == before,
            "a run with nothing to do has changed something"
        );
        applied.is_ok()
    }

    /// Follows one remedy after another, by its text, until `apply` succeeds.
    async fn repair(&mut self) {
        for _ in 0..MAX_REMEDIES {
            let observed = reconcile::observe(&self.file, &self.world, &Skipped::default()).await.unwrap();
            let mut differences = compare(Some(&self.file), &observed);
            self.seen.extend(differences.iter().map(|one| one.failure.reason.clone()));
            // A conflict is all that `apply` prints.
            differences.sort_by_key(|one| (one.repair != Repair::Reject, one.repair != Repair::Skip));
            let can_start = differences
                .iter()
                .any(|one| one.failure.reason == "ServiceDown" || one.failure.reason == "StorageChanging");
            for one in differences {
                let name = one.host.unwrap_or_default();
                let remedy = one.failure.remedy;
                let world = self.world.get_mut();
                if remedy.starts_with("once the host is up") {
                    world.off.remove(&name);
                } else if remedy.contains("`systemctl start") {
                    world.own(&name).is_stopped = false;
                } else if let Some((_, value)) = one.failure.cause.split_once("set it back to ") {
                    self.file.config.cluster_domain = serde_json::from_str(value).unwrap();
                } else if remedy.contains("once with `state: absent`") {
                    self.entry(&name).state = State::Absent;
                } else if remedy.contains("once with `state: lost`") {
                    self.entry(&name).state = State::Lost;
                } else if remedy.contains("`wladm restore --from-local-data`") && !can_start {
                    let has_data = |host: &&HostSpec| {
                        host.state == State::Present
                            && world.voters.contains(&host.name)
                            && world.installed[&host.name].is_finished
                            && !world.installed[&host.name].settings.witness
                    };
                    let survivor = &self.file.hosts.iter().find(has_data).unwrap().name;
                    world.nodes.retain(|name, _| {
                        !world.voters.contains(name) && !world.learners.contains(name) || name == survivor
                    });
                    // An agent of an earlier release does not fence its host.
                    for (name, own) in world.installed.iter_mut().filter(|(name, _)| *name != survivor) {
                        own.is_fenced |= world.voters.contains(name) && self.random.random_bool(0.7);
                    }
                    world.voters = [survivor.clone()].into();
                    world.learners.clear();
                } else {
                    continue;
                }
                println!("followed for {name}: {remedy}");
                // A valid file has a control plane.
                if !self.file.hosts.iter().any(|host| host.is_control_plane() && host.state == State::Present)
                {
                    let other = self.file.hosts.iter_mut().find(|host| host.state == State::Present);
                    other.unwrap().role = Role::ControlPlane;
                }
                break;
            }
            if self.apply(usize::MAX).await {
                return;
            }
        }
        panic!("the remedies do not converge: {:?}", self.world);
    }
}

#[tokio::test(start_paused = true)]
async fn every_sequence_of_edits_converges() {
    let mut seen = BTreeSet::new();
    let number = |name, default| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let first = number("WINDLASS_FIRST_SEED", 0);
    for seed in first..first + number("WINDLASS_SEEDS", SEEDS) {
        println!("seed {seed}");
        let mut operator = Operator { seen, ..Operator::new(seed) };
        for _ in 0..ROUNDS {
            let mut stale = operator.file.clone();
            for _ in 0..operator.random.random_range(1..5) {
                operator.disturb();
                if operator.random.random_bool(0.7) {
                    stale.clone_from(&operator.file);
                }
            }
            let fuel = operator.random.random_range(0..20);
            match operator.random.random_range(0..4) {
                0 => operator.race(&stale, Mode::Ask, fuel).await,
                1 => operator.race(&stale, Mode::Yes, fuel).await,
                _ => _ = operator.apply(fuel).await,
            }
            if operator.random.random_bool(0.6) {
                operator.repair().await;
            }
        }
        operator.repair().await;
        assert!(operator.apply(0).await);
        seen = operator.seen;
    }
    for reason in [
        "Unreachable",
        "Unfinished",
        "LockedOut",
        "NoQuorum",
        "NotConfigured",
        "HostEmpty",
        "Removed",
        "RoleDiffers",
        "StorageChanging",
        "FirstRunDiffers",
        "FixedSetting",
    ] {
        assert!(seen.contains(reason), "no sequence has met {reason}");
    }
}

async fn running(hosts: &str) -> Operator {
    let mut operator = Operator { file: parse(hosts, "").unwrap(), ..Operator::new(0) };
    assert!(operator.apply(usize::MAX).await);
    operator
}

#[tokio::test(start_paused = true)]
async fn a_yes_covers_only_the_plan_that_was_shown() {
    let promoted = parse(&format!("{H1}, {{name: h2, role: control-plane}}"), "").unwrap();
    let labelled = parse(&format!("{H1}, {{name: h2, labels: {{a: b}}}}"), "").unwrap();

    // After the other user's promotion, the first file has nothing left to do, and the second would undo it.
    for (stale, asks_again) in [(&promoted, false), (&labelled, true)] {
        let operator = running(&format!("{H1}, {{name: h2}}")).await;
        let before = operator.world.borrow().clone();
        operator.run_with(&promoted, Mode::Yes).await.unwrap();
        let after = World { declines: true, ..operator.world.take() };

        operator.world.replace(World { meanwhile: Some(after.clone().into()), ..before });
        assert_eq!(operator.run_with(stale, Mode::Ask).await.is_err(), asks_again);
        assert_eq!(operator.world.take(), after);
    }
}

#[tokio::test(start_paused = true)]
async fn a_cluster_that_is_out_of_sight_gets_no_successor() {
    for (entry, has_kubeconfig) in [
        ("{name: h1, state: lost}", false),
        ("{name: h1}", false),
        ("{name: h1, state: absent}", false),
        ("", true),
    ] {
        let mut operator = running(H1).await;
        operator.world.get_mut().off.insert("h1".to_owned());
        operator.world.get_mut().kubeconfig.take_if(|_| !has_kubeconfig);
        operator.file = parse(&format!("{{name: h2, role: control-plane}}, {entry}"), "").unwrap();

        let error = operator.run(Mode::Yes).await.unwrap_err();
        assert!(error.to_string().contains("wladm restore"), "{entry}: {error}");
    }
}

#[tokio::test(start_paused = true)]
async fn fenced_members_join_again_wherever_a_run_is_killed() {
    // The cluster counts a fenced member if the user has chosen against that member's restore.
    for (fenced, is_counted) in [(&["h1", "h3"][..], false), (&["h1"], true), (&["h3"], true)] {
        for fuel in 0..25 {
            let mut operator =
                running(&format!("{H1}, {{name: h2, role: control-plane}}, {{name: h3, role: witness}}"))
                    .await;
            let world = operator.world.get_mut();
            fenced.iter().for_each(|name| world.own(name).is_fenced = true);
            world.voters.retain(|name| is_counted || name == "h2");

            operator.apply(fuel).await;
            assert!(operator.apply(usize::MAX).await, "{fenced:?} {fuel}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_upgrade_goes_on_after_one_failing_worker_and_ends_at_the_second() {
    for (broken, last_release) in [(&["h2"][..], 1), (&["h2", "h3"], 0)] {
        let mut operator = running(&format!("{H1}, {{name: h2}}, {{name: h3}}, {{name: h4}}")).await;
        let world = operator.world.get_mut();
        world.release = 1;
        world.broken = broken.iter().map(|name| (*name).to_owned()).collect();

        let error = operator.run(Mode::Yes).await.unwrap_err().to_string();
        assert!(error.contains(broken[broken.len() - 1]) && error.contains("a broken disk"), "{error}");
        assert_eq!(operator.world.get_mut().installed["h4"].release, last_release);
    }
}

#[tokio::test(start_paused = true)]
async fn no_host_is_drained_after_its_replacement_has_failed_to_join() {
    let mut operator = running(&format!("{H1}, {{name: h2}}, {{name: h3}}")).await;
    let world = operator.world.get_mut();
    world.own("h3").is_finished = false;
    world.own("h3").is_stopped = true;
    world.broken.insert("h3".to_owned());
    operator.entry("h2").state = State::Absent;

    let error = operator.run(Mode::Yes).await.unwrap_err().to_string();
    assert!(error.contains("h3 must join first"), "{error}");
    assert!(operator.world.get_mut().nodes.contains_key("h2"));
}

#[tokio::test(start_paused = true)]
async fn a_first_run_with_a_failing_worker_still_starts_over() {
    let mut operator =
        Operator { file: parse(&format!("{H1}, {{name: h2}}"), "").unwrap(), ..Operator::new(0) };
    operator.world.get_mut().broken.insert("h2".to_owned());
    assert!(!operator.apply(usize::MAX).await);

    operator.world.get_mut().broken.clear();
    "other.example".clone_into(&mut operator.file.config.cluster_domain);
    assert!(operator.apply(usize::MAX).await);
}
