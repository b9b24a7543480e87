//! The simulation's model, which checks its invariants at each tick. A copy is the number of writes that it holds.

use std::cell::RefCell;
use std::collections::BTreeMap;

use anyhow::{Context, Result, anyhow, bail, ensure};
use api::local_volume::MOVING_TO;
use k8s_openapi::api::core::v1::Node;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::volumes::fields::{Phase, ReclaimPolicy};
use crate::volumes::journal::Journal;
use crate::volumes::model::Volume;
use crate::volumes::moves::coordinator::Cluster;
use crate::volumes::moves::rsync::Pass;
use crate::volumes::moves::steps::{self, Disk, Place, Step};

const SOURCE: usize = 0;
const TARGET: usize = 1;
const NODES: [&str; 2] = ["w1", "w2"];
const MAX_FAULTS: u32 = 4;
pub(super) const FAULTS: [Fault; 8] = [
    Fault::Call,
    Fault::Delay,
    Fault::Coordinator,
    Fault::Power(SOURCE),
    Fault::Power(TARGET),
    Fault::TargetRemoved,
    Fault::Liar(SOURCE),
    Fault::Liar(TARGET),
];

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Fault {
    /// The API server or agent that serves the call is killed.
    Call,
    /// The call fails, and takes effect later.
    Delay,
    Coordinator,
    /// The node loses unsynced writes, and boots again. Only a call to it notices.
    Power(usize),
    /// The target is lost and removed before all PersistentVolumes name it. Only a call to it notices.
    TargetRemoved,
    /// From now on, the node's agent does as it pleases, and gives any response or none. It is never removed.
    Liar(usize),
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Names {
    has_work_directory: bool,
    copy: Option<Place>,
}

/// A volume's files on one node.
#[derive(Debug, Default)]
struct Files {
    names: Names,
    synced_names: Names,
    /// 0 for a torn copy.
    data: u32,
    synced_data: u32,
    has_pod: bool,
}

struct Claim {
    object: Option<Volume>,
    /// Whether an administrator has changed the reclaim policy to `Retain`.
    is_retained: bool,
    acknowledged: u32,
    nodes: [Files; 2],
}

enum Delayed {
    Save(Journal),
    Step(usize, String, Step),
}

struct State {
    random: SmallRng,
    next_fault: (Fault, u32),
    faults: u32,
    is_coordinator_dead: bool,
    is_target_removed: bool,
    /// Whether pods wait for a marked volume, unlike with another scheduler and kubelet.
    honors_mark: bool,
    journal: Option<Journal>,
    deferred: Option<Journal>,
    liar: Option<usize>,
    /// Whether the liar has claimed to have done what it has not.
    has_lied: bool,
    /// 0 if the liar is only silent, 1 if it also serves some requests, and more if it also lies.
    guile: u64,
    claims: BTreeMap<String, Claim>,
    delayed: Vec<Delayed>,
}

pub(super) struct World {
    pub name: String,
    state: RefCell<State>,
}

struct ModelDisk<'a> {
    world: &'a World,
    node: usize,
    volume: &'a str,
}

impl World {
    pub(super) fn new(seed: u64, fault: Fault, tick: u32) -> Self {
        let claims = Journal::version_1().volumes.into_iter().map(|mut volume| {
            volume.status.get_or_insert_default().phase = Some(Phase::Bound);
            let names = Names { has_work_directory: false, copy: Some(Place::Live) };
            let source = Files { names, synced_names: names, data: 1, synced_data: 1, has_pod: true };
            (
                volume.name().to_owned(),
                Claim {
                    object: Some(volume),
                    is_retained: false,
                    acknowledged: 1,
                    nodes: [source, Files::default()],
                },
            )
        });
        let state = State {
            random: SmallRng::seed_from_u64(seed << 32 | u64::from(tick)),
            next_fault: (fault, tick),
            faults: 0,
            is_coordinator_dead: false,
            is_target_removed: false,
            honors_mark: seed.is_multiple_of(2),
            journal: None,
            deferred: None,
            liar: None,
            has_lied: false,
            guile: seed / 2 % 3,
            claims: claims.collect(),
            delayed: Vec::new(),
        };
        Self { name: format!("seed {seed}, {fault:?} at tick {tick}"), state: state.into() }
    }

    pub(super) fn journal(&self) -> Option<Journal> {
        self.state.borrow().journal.clone()
    }

    pub(super) fn deferred(&self) -> Option<Journal> {
        self.state.borrow().deferred.clone()
    }

    pub(super) fn restart_coordinator(&self) {
        self.state.borrow_mut().is_coordinator_dead = false;
    }

    /// Checks what is on the disks at the end. Returns whether a fault struck, and whether the volumes moved.
    pub(super) fn finish(&self) -> (bool, bool) {
        self.state.borrow_mut().next_fault.1 = u32::MAX;
        (0..MAX_FAULTS).for_each(|_| self.deliver());
        let state = self.state.borrow();
        let has_moved =
            state.claims["pvc-1"].object.as_ref().expect(&self.name).node() == Some(NODES[TARGET]);
        let home = usize::from(has_moved);
        assert!(state.deferred.is_none() || state.liar.is_some(), "{}: the move is left deferred", self.name);

        for Claim { object, is_retained, acknowledged, nodes } in state.claims.values() {
            let object = object.as_ref().expect(&self.name);
            // These two decide whether the data goes with a claim that was deleted meanwhile. No binder has run.
            assert_eq!(object.phase(), Some(&Phase::Bound), "{}", self.name);
            assert_eq!(
                object.spec.reclaim_policy == Some(ReclaimPolicy::Retain),
                *is_retained,
                "{}",
                self.name
            );

            let is_usable =
                object.node() == Some(NODES[home]) && !is_marked(object) && !object.is_terminating();
            assert!(is_usable && state.journal.is_none(), "{}: {object:?}", self.name);
            if let Some(liar) = state.liar {
                // A liar can spoil the data that it has or is given. It keeps no pod from the other node's.
                let is_served = nodes[home].synced_names.copy == Some(Place::Live);
                assert!(home == liar || is_served, "{}: the honest node's copy is not in use", self.name);
                if liar == TARGET && home == SOURCE {
                    assert_eq!(nodes[SOURCE].synced_data, *acknowledged, "{}", self.name);
                }
                continue;
            }

            assert_eq!(nodes[home].synced_data, *acknowledged, "{}", self.name);
            for (node, files) in nodes.iter().enumerate() {
                let expected =
                    Names { has_work_directory: false, copy: (node == home).then_some(Place::Live) };
                assert_eq!([files.names, files.synced_names], [expected; 2], "{}", self.name);
            }
        }
        (state.faults > 0, has_moved)
    }

    /// Lets pods act and a fault strike. Fails if that breaks a call to `node`, or to the API for `None`.
    fn tick(&self, node: Option<usize>) -> Result<()> {
        let state = &mut *self.state.borrow_mut();
        for claim in state.claims.values_mut() {
            // What a pod finds on a liar's disk, or in a copy from there, is up to the liar.
            let is_on_source = claim.object.as_ref().is_some_and(|one| one.node() == Some(NODES[SOURCE]));
            if state.has_lied && !(state.liar == Some(TARGET) && is_on_source) {
                continue;
            }

            for (files, name) in claim.nodes.iter_mut().zip(NODES) {
                let may_start =
                    |one: &Volume| one.node() == Some(name) && !(state.honors_mark && is_marked(one));
                files.has_pod |= files.names.copy == Some(Place::Live)
                    && state.random.random_ratio(1, 25)
                    && claim.object.as_ref().is_some_and(may_start);
                if files.has_pod {
                    assert_eq!(files.data, claim.acknowledged, "{}: a pod misses writes", self.name);
                    claim.acknowledged += 1;
                    (files.data, files.synced_data) = (claim.acknowledged, claim.acknowledged);
                }
            }
            let is_whole =
                |one: &Files| one.synced_names.copy.is_some() && one.synced_data == claim.acknowledged;
            assert!(claim.nodes.iter().any(is_whole), "{}: no whole copy is on disk", self.name);
            assert!(
                !claim.nodes.iter().all(|one| one.names.copy == Some(Place::Live)),
                "{}: two copies are live",
                self.name
            );
        }
        state.next_fault.1 -= 1;
        if let (fault, 0) = state.next_fault {
            state.faults += 1;
            let ticks = if state.faults < MAX_FAULTS { state.random.random_range(1..100) } else { u32::MAX };
            state.next_fault = (FAULTS[state.random.random_range(0..FAULTS.len())], ticks);
            state.strike(fault, node)?;
        }
        ensure!(node != Some(TARGET) || !state.is_target_removed, "the node is gone");
        Ok(())
    }

    fn call<T>(&self, node: Option<usize>, effect: impl FnOnce(&mut State) -> Result<T>) -> Result<T> {
        self.tick(node)?;
        let result = effect(&mut self.state.borrow_mut())?;
        self.tick(node).map(|()| result)
    }

    /// Begins a request of the coordinator. An agent completes one that it has, even if the coordinator dies.
    fn send(&self, request: Option<Delayed>) -> Result<()> {
        if self.state.borrow_mut().random.random_ratio(1, 4) {
            self.deliver();
        }
        ensure!(!self.state.borrow().is_coordinator_dead, "the coordinator is dead");
        if self.state.borrow().next_fault == (Fault::Delay, 1) {
            self.state.borrow_mut().delayed.extend(request);
        }
        self.tick(None)
    }

    fn deliver(&self) {
        let request = self.state.borrow_mut().delayed.pop();
        _ = match request {
            Some(Delayed::Save(mut journal)) => self.state.borrow_mut().save(&mut journal),
            Some(Delayed::Step(node, volume, step)) => {
                steps::run(&ModelDisk { world: self, node, volume: &volume }, step)
            }
            None => Ok(()),
        };
    }

    /// The response of `node` if it is the liar, and does not serve this request. A timeout is an error like any other.
    fn lie(&self, node: usize) -> Option<Result<()>> {
        let state = &mut *self.state.borrow_mut();
        state.liar.filter(|liar| *liar == node)?;

        match state.random.random_range(0..=state.guile) {
            0 => Some(Err(anyhow!("the agent did not respond"))),
            1 => None,
            _ => {
                state.has_lied = true;
                Some(Ok(()))
            }
        }
    }

    fn object<T>(&self, name: &str, effect: impl FnOnce(&mut Option<Volume>) -> T) -> Result<T> {
        self.send(None)?;
        self.call(None, |state| Ok(effect(&mut state.claims.get_mut(name).unwrap().object)))
    }
}

impl State {
    fn sometimes_retain(&mut self, name: &str) {
        let claim = self.claims.get_mut(name).unwrap();
        if let Some(object) = claim.object.as_mut().filter(|_| self.random.random_ratio(1, 4)) {
            object.spec.reclaim_policy = Some(ReclaimPolicy::Retain);
            claim.is_retained = true;
        }
    }

    fn strike(&mut self, fault: Fault, callee: Option<usize>) -> Result<()> {
        match fault {
            Fault::Call | Fault::Delay => bail!("the connection broke"),
            Fault::Coordinator => self.is_coordinator_dead = true,
            Fault::Power(node) => {
                for files in self.claims.values_mut().map(|claim| &mut claim.nodes[node]) {
                    let Names { mut has_work_directory, mut copy } = files.synced_names;
                    if self.random.random() {
                        has_work_directory = files.names.has_work_directory;
                    }
                    if self.random.random() {
                        copy = files.names.copy;
                    }
                    copy.take_if(|place| *place == Place::Staged && !has_work_directory);
                    let names = Names { has_work_directory, copy };
                    let data = if files.data == files.synced_data { files.data } else { 0 };
                    *files = Files { names, synced_names: names, data, synced_data: data, has_pod: false };
                }
                ensure!(callee != Some(node), "the node lost power");
            }
            Fault::Liar(node) if !self.is_target_removed => _ = self.liar.get_or_insert(node),
            Fault::Liar(_) => {}
            Fault::TargetRemoved if self.liar.is_some() => {}
            Fault::TargetRemoved => {
                let is_original = |one: &Volume| one.node() == Some(NODES[SOURCE]);
                if self.claims.values().any(|claim| claim.object.as_ref().is_none_or(is_original)) {
                    self.is_target_removed = true;
                    self.claims.values_mut().for_each(|claim| claim.nodes[TARGET] = Files::default());
                }
            }
        }
        Ok(())
    }

    fn save(&mut self, journal: &mut Journal) -> Result<()> {
        ensure!(
            self.journal.as_ref().and_then(|one| one.resource_version.clone()) == journal.resource_version,
            "conflict"
        );
        journal.resource_version.get_or_insert_default().push('1');
        self.journal = Some(journal.clone());
        Ok(())
    }
}

impl Cluster for World {
    async fn save(&self, journal: &mut Journal) -> Result<()> {
        self.send(journal.resource_version.is_some().then(|| Delayed::Save(journal.clone())))?;
        self.call(None, |state| state.save(journal))
    }

    async fn forget(&self, journal: &Journal) -> Result<()> {
        self.send(None)?;
        if journal.is_deferred {
            return self.call(None, |state| Ok(state.deferred.take())).map(drop);
        }
        self.call(None, |state| state.save(&mut journal.clone()).map(|()| state.journal = None))
    }

    async fn defer(&self, journal: &Journal) -> Result<()> {
        self.send(None)?;
        if let State { liar: Some(liar), faults: 1, .. } = *self.state.borrow() {
            assert_eq!(journal.awaited_node(), NODES[liar], "{}", self.name);
        }

        let deferred = Journal { is_deferred: true, ..journal.clone() };
        self.call(None, |state| Ok(state.deferred.get_or_insert(deferred).id))?;
        self.forget(journal).await
    }

    async fn node(&self, name: &str) -> Result<Option<Node>> {
        self.send(None)?;
        let mut node = Node::default();
        node.metadata.name = Some(name.to_owned());
        Ok((name == NODES[SOURCE] || !self.state.borrow().is_target_removed).then_some(node))
    }

    async fn volume(&self, name: &str) -> Result<Option<Volume>> {
        self.state.borrow_mut().sometimes_retain(name);
        self.object(name, |object| object.clone())
    }

    async fn mark(&self, volume: &Volume, target: Option<&str>) -> Result<()> {
        self.object(volume.name(), |one| {
            let annotations = &mut one.as_mut().unwrap().metadata.annotations;
            match target {
                Some(target) => annotations.insert(MOVING_TO, target),
                None => annotations.remove(MOVING_TO),
            }
        })
    }

    async fn replace_volume(&self, present: Option<&Volume>, new: &Volume) -> Result<()> {
        if present.is_some() {
            self.object(new.name(), |one| {
                one.as_mut().unwrap().metadata.deletion_timestamp = Some("now".into())
            })?;
            self.object(new.name(), |one| *one = None)?;
        }
        self.object(new.name(), |one| assert!(one.replace(new.clone()).is_none()))
    }

    async fn set_bound(&self, volume: &Volume) -> Result<()> {
        self.object(volume.name(), |object| {
            object.as_mut().unwrap().status.get_or_insert_default().phase = Some(Phase::Bound)
        })
    }

    async fn stop_pods(&self, _: &Journal) -> Result<()> {
        self.send(None)?;
        self.state.borrow_mut().claims.values_mut().for_each(|claim| claim.nodes[SOURCE].has_pod = false);
        Ok(())
    }

    async fn step(&self, _: &Journal, node: &str, volume: &Volume, step: Step) -> Result<()> {
        let node = usize::from(node == NODES[TARGET]);
        if let Some(response) = self.lie(node) {
            return response;
        }
        // A late `Prepare` would leave an empty directory.
        self.send((step != Step::Prepare).then(|| Delayed::Step(node, volume.name().to_owned(), step)))?;
        steps::run(&ModelDisk { world: self, node, volume: volume.name() }, step)
    }

    async fn transfer(&self, _: &Journal, volume: &Volume, pass: Pass) -> Result<()> {
        self.send(None)?;
        // A pass needs the success of both ends, so a source cannot vouch for an honest target's copy.
        if let Some(response) = self.lie(TARGET) {
            return response;
        }
        self.lie(SOURCE).transpose()?;

        let [source, target] =
            [SOURCE, TARGET].map(|node| ModelDisk { world: self, node, volume: volume.name() });
        let place = if pass == Pass::First { Place::Live } else { Place::Staged };
        let data = source
            .with(|files| (files.names.copy == Some(place)).then_some(files.data))?
            .context("missing")?;
        let write = async {
            target.with(|files| {
                (files.names.copy, files.data, files.synced_data) = (Some(Place::Staged), 0, 0)
            })?;
            target.with(|files| files.data = data)
        };
        steps::receive(&target, write).await
    }
}

impl ModelDisk<'_> {
    fn with<T>(&self, effect: impl FnOnce(&mut Files) -> T) -> Result<T> {
        let node = self.node;
        self.world
            .call(Some(node), |state| Ok(effect(&mut state.claims.get_mut(self.volume).unwrap().nodes[node])))
    }
}

impl Disk for ModelDisk<'_> {
    fn exists(&self, place: Place) -> Result<bool> {
        self.with(|files| files.names.copy == Some(place))
    }

    fn has_work_directory(&self) -> Result<bool> {
        self.with(|files| files.names.has_work_directory)
    }

    fn create_work_directory(&self) -> Result<()> {
        self.with(|files| files.names.has_work_directory = true)
    }

    fn remove_work_directory(&self) -> Result<()> {
        self.with(|files| {
            if files.names.copy == Some(Place::Staged) {
                (files.data, files.synced_data) = (0, 0);
            }
        })?;
        self.with(|files| {
            files.names = Names {
                has_work_directory: false,
                copy: files.names.copy.filter(|place| *place == Place::Live),
            }
        })
    }

    fn rename(&self, from: Place, to: Place) -> Result<()> {
        self.with(|files| (files.names.copy == Some(from)).then(|| files.names.copy = Some(to)))?
            .context("missing")
    }

    fn sync_names(&self) -> Result<()> {
        self.with(|files| files.synced_names = files.names)
    }

    fn sync_data(&self) -> Result<()> {
        self.with(|files| (files.synced_names, files.synced_data) = (files.names, files.data))
    }

    fn ensure_unused(&self) -> Result<()> {
        ensure!(!self.with(|files| files.has_pod)?, "a pod uses it");
        Ok(())
    }

    fn unmount(&self) -> Result<()> {
        self.with(|_| ())
    }
}

fn is_marked(volume: &Volume) -> bool {
    volume.moving_to().is_some()
}
