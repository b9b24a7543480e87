//! Single situations, brought about step by step on the machines of the simulation.

use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use futures_util::FutureExt;
use proto::etcd::{Member, PutRequest, WatchCreateRequest};
use tokio::sync::oneshot;

use super::disk::Refusal;
use super::machine::{Machine, TICK};
use crate::command::Command;
use crate::disk::Disk;
use crate::engine::Engine;
use crate::input::{Input, Refused};
use crate::leases::Idle;
use crate::raft::{Configuration, MemberChange, Position};
use crate::rpc::{seal, store_checkpoint};
use crate::shared::Shared;
use crate::state::State;
use crate::watch::Watches;

/// Members of which the first leads, on a network without delay.
struct Scene {
    machines: Vec<Machine>,
    time: u64,
    /// Places of those that hear nothing.
    deaf: Vec<usize>,
}

impl Scene {
    fn new(count: u64) -> Self {
        let configuration = Configuration { voters: (1..=count).collect(), ..Default::default() };
        let first = State { configuration, applied: Position { index: 1, term: 1 }, ..Default::default() };
        let machines = (1..=count).map(|id| Machine::new(id, &first, Instant::now(), 1.0)).collect();
        let mut scene = Self { machines, time: 0, deaf: Vec::new() };
        scene.machines.iter_mut().for_each(|machine| machine.start(0).unwrap());
        scene.pass(50);
        scene.give(0, Input::TransferLeadership(Some(1)));
        assert_eq!(scene.shared(0).standing.borrow().leader, 1);
        scene
    }

    fn shared(&self, place: usize) -> Arc<Shared> {
        self.machines[place].member.as_ref().unwrap().shared.clone()
    }

    fn engine(&self) -> Arc<dyn Engine> {
        self.machines[0].member.as_ref().unwrap().engine.clone()
    }

    /// Lets messages go to and fro while no time passes.
    fn talk(&mut self) {
        for place in (0..self.machines.len()).cycle().take(30) {
            self.round(place);
        }
    }

    fn round(&mut self, place: usize) {
        for envelope in self.machines[place].round(self.time).unwrap() {
            let to = envelope.to as usize - 1;
            if !self.deaf.contains(&to) && !self.machines[to].retired {
                self.shared(to).receive(envelope.message).now_or_never();
            }
        }
    }

    /// The first member finds the request in its next round.
    fn ask(&self, change: fn(u64) -> MemberChange, id: u64) -> oneshot::Receiver<Result<(), Refused>> {
        let ((reply, answer), member) = (oneshot::channel(), Member { id, ..Default::default() });
        self.shared(0).give(Input::Members { change: change(id), member, reply }).unwrap();
        answer
    }

    fn pass(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.time += TICK.as_micros() as u64;
            self.talk();
        }
    }

    fn give(&mut self, place: usize, input: Input) {
        self.shared(place).give(input).unwrap();
        self.talk();
    }

    fn put(&mut self, bytes: usize) {
        let request = PutRequest { key: "key".into(), value: vec![1; bytes].into(), ..Default::default() };
        let (reply, _answer) = oneshot::channel();
        self.give(0, Input::Propose { command: Command::Put(request).encode(), reply });
    }

    fn checkpoint(&mut self) -> u64 {
        let index = self.shared(0).housekeeping.checkpoint_now();
        self.talk();
        index.try_recv().unwrap()
    }

    fn damaged_checkpoint(&mut self) -> u64 {
        let index = self.checkpoint();
        let path = format!("/checkpoints/{index:016x}.ckpt");
        self.machines[0].disk.open(Path::new(&path)).unwrap().write_at(b"damage", 20).unwrap();
        index
    }
}

#[test]
fn a_damaged_checkpoint_does_not_count() {
    let mut scene = Scene::new(1);
    scene.put(10);
    scene.damaged_checkpoint();
    scene.machines[0].start(scene.time).unwrap();
    assert_eq!(scene.engine().list().unwrap(), [1]);

    let index = scene.damaged_checkpoint();
    scene.give(0, Input::CheckpointUnreadable);
    assert!(scene.engine().is_whole(index));

    scene.damaged_checkpoint();
    // The machine dies before it has written another one.
    scene.machines[0].disk.set_fuse(Some(2));
    scene.shared(0).housekeeping.make_room();
    scene.talk();
    scene.machines[0].disk.set_fuse(None);
    scene.machines[0].start(scene.time).unwrap();
    scene.talk();
    assert_eq!(scene.shared(0).state.read().kv.revision(), 2);
}

#[test]
fn after_a_start_a_large_state_is_not_rewritten_for_little_log() {
    let mut scene = Scene::new(1);
    scene.put(100_000);
    let before = scene.engine().list().unwrap();
    scene.machines[0].start(scene.time).unwrap();
    scene.put(20_000);
    assert_eq!(scene.engine().list().unwrap(), before);
}

#[test]
fn a_checkpoint_that_changes_on_its_way_is_refused() {
    let (mut scene, receiver) = (Scene::new(1), Scene::new(1).engine());
    scene.put(100);
    let index = scene.checkpoint();
    let sent: Vec<_> = seal(scene.engine().load(index).unwrap()).flatten().collect();
    for place in 0..sent.len() {
        let (mut fewer, mut changed) = (sent.clone(), sent.clone());
        let mut frame = fewer.remove(place).to_vec();
        frame[sent[place].len() / 2] ^= 1;
        changed[place] = frame.into();
        for frames in [fewer, changed] {
            assert!(store_checkpoint(&*receiver, frames.into_iter()).is_err());
        }
    }
    assert_eq!(receiver.list().unwrap(), [1]);

    let state = store_checkpoint(&*receiver, sent.into_iter()).unwrap();
    let shared = Scene::new(1).shared(0);
    let mut shared = Arc::into_inner(shared).unwrap();
    shared.quota = 100;
    shared.replace(state);
    assert!(shared.is_full(), "what is taken over counts against the quota");
}

/// Also at the tick at which raft checks its quorum.
#[test]
fn a_leader_has_an_heir_at_any_time() {
    for ticks in 0..10 {
        let mut scene = Scene::new(3);
        scene.pass(ticks);
        scene.deaf = vec![0];
        scene.pass(1);
        scene.deaf.clear();
        scene.give(0, Input::TransferLeadership(None));
        assert!(scene.shared(0).standing.borrow().leader > 1, "after {ticks} ticks");
    }
}

#[test]
fn a_member_that_lags_cannot_tell_another_that_it_is_out() {
    let mut scene = Scene::new(3);
    let applied = scene.shared(1).state.read().applied.index;
    for (index, is_out) in [(applied - 1, false), (applied + 1, true)] {
        scene.give(1, Input::UnknownAt { by: scene.shared(0).identity.member, index });
        assert_eq!(scene.machines[1].retired, is_out);
    }
}

#[test]
fn an_heir_that_missed_its_call_is_called_again() {
    let mut scene = Scene::new(3);
    scene.deaf = vec![1];
    scene.give(0, Input::TransferLeadership(Some(2)));
    scene.deaf.clear();
    scene.pass(1);
    assert_eq!(scene.shared(0).standing.borrow().leader, 2);
}

#[test]
fn a_member_knows_when_changes_do_not_reach_it() {
    let mut scene = Scene::new(3);
    let led = |scene: &Scene| [0, 1, 2].map(|place| *scene.shared(place).is_led.borrow());
    scene.machines[1].disk.refuse(Some(Refusal::Sync));
    scene.put(10);
    scene.pass(1);
    assert_eq!(led(&scene), [true, false, true]);
    scene.machines[1].disk.refuse(None);
    scene.deaf = vec![2];
    scene.pass(11);
    assert_eq!(led(&scene), [true, true, false]);
}

#[test]
fn a_deposed_leader_calls_no_lease_gone() {
    let mut scene = Scene::new(3);
    let (leases, now) = (&scene.shared(0).leases, Instant::now());
    assert_eq!((leases.renew(7, now), leases.remaining(7, now)), (Ok(None), Ok(None)));
    scene.give(0, Input::TransferLeadership(Some(2)));
    assert_eq!((leases.renew(7, now), leases.remaining(7, now)), (Err(Idle), Err(Idle)));
}

#[test]
fn progress_is_reported_though_writes_go_on() {
    let mut scene = Scene::new(1);
    let mut watches = Watches::new(scene.shared(0));
    watches.create(WatchCreateRequest { key: "key".into(), ..Default::default() });
    let turn = |watches: &mut Watches| {
        let mut responses = Vec::new();
        watches.gather();
        while watches.next(&mut responses) {}
        let events = responses.iter().flat_map(|response| response.decoded().unwrap());
        events.map(|event| event.kv.unwrap().mod_revision).collect::<Vec<_>>()
    };
    scene.put(1);
    let revision = watches.hold();
    scene.put(1);
    assert!(!watches.release());
    assert_eq!(turn(&mut watches), [2]);
    scene.put(1);
    assert!(turn(&mut watches).is_empty() && watches.release());
    assert_eq!(watches.progress(revision).unwrap().header.unwrap().revision, 2);
    assert_eq!(turn(&mut watches), [3, 4]);
}

#[test]
fn a_voter_is_out_only_when_those_that_stay_have_agreed_as_well() {
    let mut scene = Scene::new(3);
    scene.deaf = vec![1];
    let mut answer = scene.ask(MemberChange::Remove, 3);
    scene.pass(2);
    assert_eq!(scene.shared(0).state.read().configuration.in_transit(), Some(3));
    assert!(answer.try_recv().is_err() && scene.shared(0).state.read().members.contains_key(&3));
    scene.deaf.clear();
    scene.pass(2);
    assert_eq!(answer.try_recv(), Ok(Ok(())));
    assert!(!scene.shared(0).state.read().members.contains_key(&3));
}

#[test]
fn the_last_of_two_leads_after_a_restart() {
    let mut scene = Scene::new(2);
    let mut answer = scene.ask(MemberChange::Remove, 2);
    scene.pass(3);
    assert_eq!((answer.try_recv(), scene.machines[1].retired), (Ok(Ok(())), true));
    scene.machines[0].start(scene.time).unwrap();
    scene.pass(50);
    assert!(scene.shared(0).standing.borrow().alone);
}

/// Here the write of the entry is what commits it.
#[test]
fn a_single_member_remembers_that_a_change_was_committed() {
    let mut scene = Scene::new(1);
    scene.deaf = vec![1];
    let mut answer = scene.ask(MemberChange::AddLearner, 2);
    scene.talk();
    assert_eq!(answer.try_recv(), Ok(Ok(())));
    scene.machines[0].start(scene.time).unwrap();
    // So that nothing can be committed anew.
    scene.machines[0].disk.refuse(Some(Refusal::Sync));
    scene.talk();
    assert_eq!(scene.shared(0).state.read().configuration.learners, [2]);
}

#[test]
fn a_leader_confirms_its_own_removal() {
    for count in [2, 3] {
        let mut scene = Scene::new(count);
        let mut answer = scene.ask(MemberChange::Remove, 1);
        scene.pass(5);
        assert_eq!((answer.try_recv(), scene.machines[0].retired), (Ok(Ok(())), true));
    }
}

#[test]
fn a_member_that_commits_its_own_removal_stays_until_another_knows() {
    for restarts in [false, true] {
        let mut scene = Scene::new(2);
        let _answer = scene.ask(MemberChange::Remove, 2);
        scene.round(0);
        scene.round(1);
        // The second takes the lead in the middle of the change: the first restarts, and has no tick for a while.
        scene.machines[0].start(scene.time + 40 * TICK.as_micros() as u64).unwrap();
        let knows = |scene: &Scene, place| !scene.shared(place).state.read().configuration.includes(2);
        for _ in 0..40 {
            scene.time += TICK.as_micros() as u64;
            scene.round(0);
            for envelope in scene.machines[1].round(scene.time).unwrap() {
                if !knows(&scene, 1) {
                    scene.shared(0).receive(envelope.message).now_or_never();
                }
            }
        }
        assert!(knows(&scene, 1) && !knows(&scene, 0));
        let removal = scene.shared(1).state.read().applied.index;
        if restarts {
            scene.machines[1].start(scene.time).unwrap();
        }
        scene.pass(50);
        assert!(scene.shared(0).standing.borrow().alone);
        scene.shared(1).state.write().configuration.learners.push(3);
        scene.give(1, Input::UnknownAt { by: 3, index: removal });
        assert!(!scene.machines[1].retired, "what a learner knows helps no voter");
        scene.give(1, Input::UnknownAt { by: scene.shared(0).identity.member, index: removal });
        assert!(scene.machines[1].retired);
    }
}
