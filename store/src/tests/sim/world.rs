//! The simulation's event loop: a cluster, its clients and their faults. Time is a number, and a seed decides the rest.

use std::collections::BTreeMap;
use std::time::Instant;

use bytes::Bytes;
use futures_util::FutureExt;
use proto::etcd::Member;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::client::{Client, LeaseDeadlines};
use super::history::{self, Operation};
use super::machine::Machine;
use super::network::NetworkFaults;
use super::observer::Observer;
use super::operator::Operator;
use super::revision_log::RevisionLog;
use super::schedule::{FAULT_PERIOD, Fault, Step, members};
use crate::input::Input;
use crate::raft::{Configuration, Envelope, Position};
use crate::rpc::{seal, store_checkpoint};
use crate::state::State;

/// Microseconds for the cluster to converge after the last fault.
const RECOVERY: u64 = 60_000_000;
const CLIENTS: usize = 4;

enum Event {
    /// A member's time has come, or something has arrived.
    Round(usize),
    /// Time passes for a member.
    Tick(usize),
    Client(usize),
    Observer(usize),
    Operator,
    Fault(Step),
    /// A member that ought to be dead by now.
    Crash(usize),
    Start(usize),
    Deliver(Delivery),
}

struct Delivery {
    from: usize,
    to: usize,
    envelope: Envelope,
    /// The checkpoint that goes with it.
    frames: Option<Vec<Bytes>>,
}

pub(super) struct World {
    time: u64,
    queue: BTreeMap<(u64, u64), Event>,
    events: u64,
    random: StdRng,
    start: Instant,
    machines: Vec<Machine>,
    /// Crashes to come, by slot: whether power is lost, and the downtime.
    pending_crashes: BTreeMap<usize, (bool, u64)>,
    network: NetworkFaults,
    operator: Operator,
    clients: Vec<Client>,
    observers: Vec<Observer>,
    history: Vec<Operation>,
    lease_deadlines: LeaseDeadlines,
    /// For whom each member voted in each term.
    votes: BTreeMap<(usize, u64), u64>,
    revision_log: RevisionLog,
}

/// Runs a schedule, and returns the number of calls that completed. An error names the invariant that was broken.
pub(super) fn run(seed: u64, schedule: &[Step]) -> Result<usize, String> {
    let mut world = World::new(seed);
    for step in schedule {
        world.at(step.at, Event::Fault(*step));
    }
    world.run_until(|world| world.time >= FAULT_PERIOD)?;
    world.repair();
    let deadline = world.time + RECOVERY;
    world.run_until(|world| world.time >= deadline || world.unconverged().is_none())?;
    if let Some(unconverged) = world.unconverged() {
        return Err(format!(
            "nothing is wrong any more, but the cluster does not come to rest: {unconverged}"
        ));
    }
    world.compare_states()?;
    for observer in &world.observers {
        observer.check_progress(world.revision_log.last(), &world.revision_log)?;
    }
    history::check(&world.history, &world.revision_log)?;
    Ok(world.history.iter().filter(|operation| operation.completed.is_some()).count())
}

impl World {
    fn new(seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed ^ 0xABCD);
        let start = Instant::now();
        let voters: Vec<u64> = (1..=members(seed) as u64).collect();
        let first = State {
            members: voters.iter().map(|id| (*id, Member { id: *id, ..Default::default() })).collect(),
            configuration: Configuration { voters: voters.clone(), ..Default::default() },
            applied: Position { index: 1, term: 1 },
            ..Default::default()
        };
        let mut machine = |id: &u64| Machine::new(*id, &first, start, random.random_range(0.95..1.05));
        let machines: Vec<_> = voters.iter().map(&mut machine).collect();
        let mut world = Self {
            time: 0,
            queue: BTreeMap::new(),
            events: 0,
            random,
            start,
            machines,
            pending_crashes: BTreeMap::new(),
            network: NetworkFaults::default(),
            operator: Operator::default(),
            clients: std::iter::repeat_with(Client::default).take(CLIENTS).collect(),
            observers: vec![Observer::new("a", "b"), Observer::new("b/1", ""), Observer::new("\0", "\0")],
            history: Vec::new(),
            lease_deadlines: LeaseDeadlines::new(),
            votes: BTreeMap::new(),
            revision_log: RevisionLog::default(),
        };
        (0..world.machines.len()).for_each(|slot| {
            world.at(0, Event::Start(slot));
            world.at(0, Event::Tick(slot));
        });
        (0..CLIENTS).for_each(|slot| world.at(0, Event::Client(slot)));
        (0..world.observers.len()).for_each(|slot| world.at(0, Event::Observer(slot)));
        world.at(0, Event::Operator);
        world
    }

    fn at(&mut self, time: u64, event: Event) {
        self.events += 1;
        self.queue.insert((time, self.events), event);
    }

    fn after(&mut self, delay: std::ops::Range<u64>, event: Event) {
        let time = self.time + self.random.random_range(delay);
        self.at(time, event);
    }

    fn run_until(&mut self, done: impl Fn(&Self) -> bool) -> Result<(), String> {
        while !done(self) {
            let Some(((time, _), event)) = self.queue.pop_first() else { return Ok(()) };
            self.time = time;
            self.dispatch(event)?;
        }
        Ok(())
    }

    fn dispatch(&mut self, event: Event) -> Result<(), String> {
        match event {
            Event::Round(slot) => return self.round(slot),
            Event::Tick(slot) => {
                if self.time >= self.machines[slot].busy_until {
                    self.machines[slot].end_leases(self.time);
                }
                self.wake(slot);
                self.at(self.time + 50_000, Event::Tick(slot));
            }
            Event::Client(slot) => {
                let machine = self.random.random_range(0..self.machines.len());
                let is_free = !self.clients[slot].is_waiting(self.time, &self.history);
                if let Some(member) = self.machines[machine].member.as_ref().filter(|_| is_free) {
                    self.clients[slot].act(self.time, &mut self.random, (machine, member), &mut self.history);
                    self.wake(machine);
                }
                if self.time < FAULT_PERIOD + 2_000_000 || !is_free || !self.is_served() {
                    self.after(5_000..100_000, Event::Client(slot));
                }
            }
            Event::Observer(slot) => {
                let machine = self.observers[slot].slot();
                let machine = machine.unwrap_or_else(|| self.random.random_range(0..self.machines.len()));
                let Machine { incarnation, member, .. } = &self.machines[machine];
                match member {
                    Some(member) => {
                        let of = (machine, *incarnation, member);
                        self.observers[slot].poll(&mut self.random, of, &self.revision_log)?;
                    }
                    None => self.observers[slot].leave(),
                }
                self.after(1_000..200_000, Event::Observer(slot));
            }
            Event::Operator => {
                if let Some(removed) = self.operator.act(self.time, &self.machines) {
                    self.retire(removed as usize - 1);
                }
                (0..self.machines.len()).for_each(|slot| self.wake(slot));
                self.at(self.time + 200_000, Event::Operator);
            }
            Event::Fault(step) => self.fault(step),
            Event::Crash(slot) => self.crash(slot),
            Event::Start(slot) => return self.start(slot),
            Event::Deliver(delivery) => self.deliver(delivery),
        }
        Ok(())
    }

    fn wake(&mut self, slot: usize) {
        if !std::mem::replace(&mut self.machines[slot].wakes, true) {
            self.after(10..200, Event::Round(slot));
        }
    }

    fn round(&mut self, slot: usize) -> Result<(), String> {
        let machine = &mut self.machines[slot];
        if machine.busy_until > self.time {
            let time = machine.busy_until;
            self.at(time, Event::Round(slot));
            return Ok(());
        }
        machine.wakes = false;
        let sent = machine.round(self.time)?;
        self.observe(slot)?;
        for envelope in sent {
            if let Some(term) = envelope.vote()
                && *self.votes.entry((slot, term)).or_insert(envelope.to) != envelope.to
            {
                return Err(format!("member {} voted twice in term {term}", slot + 1));
            }
            self.send(slot, envelope);
        }
        let machine = &mut self.machines[slot];
        if let Some(member) = &machine.member {
            let now = (self.time, machine.now(self.time));
            for client in &mut self.clients {
                client.listen(now, (slot, member), &mut self.history, &mut self.lease_deadlines);
            }
        }
        machine.busy_until = self.time + self.random.random_range(50..1_000);
        if machine.disk.is_dead() {
            self.crash(slot);
        } else if machine.retired {
            machine.member = None;
        }
        Ok(())
    }

    /// Compares what a member shows with what is known.
    fn observe(&mut self, slot: usize) -> Result<(), String> {
        let machine = &mut self.machines[slot];
        let Some(member) = &mut machine.member else { return Ok(()) };
        let state = member.shared.state.read();
        self.revision_log.note(machine.id, &state.kv.records_after(member.revision))?;
        member.revision = state.kv.revision();
        let leases = state.kv.leases().map(|(id, _)| id).collect();
        for ended in member.leases.difference(&leases) {
            if self.lease_deadlines.get(ended).is_some_and(|until| *until > self.time) {
                return Err(format!("member {} ended lease {ended} early, at {}", machine.id, self.time));
            }
        }
        member.leases = leases;
        Ok(())
    }

    fn send(&mut self, from: usize, envelope: Envelope) {
        let to = envelope.to as usize - 1;
        let Some(member) = &self.machines[from].member else { return };
        let load = |index| member.engine.load(index).ok()?.collect::<Result<Vec<_>, _>>().ok();
        let frames = envelope.checkpoint.map(|index| load(index).unwrap_or_default());
        let is_repeatable = envelope.checkpoint.is_none() && envelope.is_repeatable();
        let delays = self.network.delays(&mut self.random, self.time, is_repeatable);
        if delays.is_empty() && frames.is_some() {
            let _ = member.shared.send_input(Input::CheckpointSent { member: envelope.to, arrived: false });
        }
        for delay in delays {
            let (envelope, frames) = (envelope.clone(), frames.clone());
            self.at(self.time + delay, Event::Deliver(Delivery { from, to, envelope, frames }));
        }
    }

    fn deliver(&mut self, delivery: Delivery) {
        let Delivery { from, to, envelope, frames } = delivery;
        let connected = self.network.connects(from, to, self.time);
        let receiver = self.machines[to].member.as_ref().filter(|_| connected);
        let message = envelope.message;
        let arrived = match (receiver, frames) {
            (Some(receiver), Some(frames)) => {
                let state = store_checkpoint(&*receiver.engine, seal(frames.into_iter().map(Ok)).flatten());
                state.is_ok_and(|state| {
                    receiver.shared.send_input(Input::Snapshot { message, state: Box::new(state) }).is_ok()
                })
            }
            (Some(receiver), None) => receiver.shared.receive(message).now_or_never().is_some(),
            (None, _) => false,
        };
        if let Some(sender) = &self.machines[from].member {
            let member = envelope.to;
            let report = match envelope.checkpoint {
                Some(_) => Some(Input::CheckpointSent { member, arrived }),
                None => (!arrived).then_some(Input::Unreachable(member)),
            };
            if let Some(report) = report {
                let _ = sender.shared.send_input(report);
            }
        }
        self.wake(to);
    }

    fn start(&mut self, slot: usize) -> Result<(), String> {
        let machine = &mut self.machines[slot];
        if machine.retired || machine.member.is_some() {
            return Ok(());
        }
        if let Err(error) = machine.start(self.time) {
            if machine.disk.is_dead() {
                self.crash(slot);
                return Ok(());
            }
            if machine.disk.has_fault() {
                self.at(self.time + 500_000, Event::Start(slot));
                return Ok(());
            }
            if !machine.flipped {
                return Err(format!(
                    "member {} does not start, though its disk is sound: {error:#}",
                    machine.id
                ));
            }
            self.replace(slot);
            self.retire(slot);
            return Ok(());
        }
        self.wake(slot);
        Ok(())
    }

    fn retire(&mut self, slot: usize) {
        self.machines[slot].retired = true;
        self.machines[slot].member = None;
    }

    /// A new machine is to take the slot of this one.
    fn replace(&mut self, slot: usize) {
        let new = self.machines.len() as u64 + 1;
        let rate = self.random.random_range(0.95..1.05);
        self.machines.push(Machine::new(new, &State::default(), self.start, rate));
        self.operator.replace(self.machines[slot].id, new);
        self.at(self.time, Event::Start(new as usize - 1));
        self.at(self.time, Event::Tick(new as usize - 1));
    }

    fn fault(&mut self, Step { member: slot, fault, .. }: Step) {
        let until = |time| self.time + time;
        let machine = &mut self.machines[slot];
        match fault {
            Fault::Crash { effects, power, away } => {
                machine.disk.crash_after(Some(effects));
                self.pending_crashes.insert(slot, (power, away));
                self.at(self.time + 1_000_000, Event::Crash(slot));
            }
            Fault::Pause { time } => machine.busy_until = until(time),
            Fault::Mute { time } => self.network.mute(slot, until(time)),
            Fault::Deaf { time } => self.network.deafen(slot, until(time)),
            Fault::Isolated { time } => {
                let until = until(time);
                self.network.mute(slot, until);
                self.network.deafen(slot, until);
            }
            Fault::BadNetwork { time } => self.network.worsen(until(time)),
            Fault::Disk { fault, time } => {
                machine.disk.set_fault(Some(fault));
                let well = Step { at: until(time), member: slot, fault: Fault::DiskRecovers };
                self.at(well.at, Event::Fault(well));
            }
            Fault::DiskRecovers => machine.disk.set_fault(None),
            Fault::Flip => {
                // More than one damaged disk may cost more than the cluster can bear.
                let sound = self.machines.len() > 1 && !self.machines.iter().any(|machine| machine.flipped);
                if sound && self.operator.is_idle() && self.machines[slot].disk.flip() {
                    self.machines[slot].flipped = true;
                    self.pending_crashes.insert(slot, (true, 10_000));
                    self.crash(slot);
                }
            }
            Fault::Lead => {
                if let Some(member) = &machine.member {
                    let _ = member.shared.send_input(Input::TransferLeadership(Some(machine.id)));
                }
            }
            Fault::Replace => {
                if self.operator.is_idle() && !machine.retired {
                    self.replace(slot);
                }
            }
        }
    }

    /// Carries out a pending crash.
    fn crash(&mut self, slot: usize) {
        let Some((power, away)) = self.pending_crashes.remove(&slot) else { return };
        let machine = &mut self.machines[slot];
        machine.disk.crash_after(None);
        machine.member = None;
        self.clients.iter_mut().for_each(|client| client.lose(slot));
        if power {
            machine.disk.lose_power();
        }
        self.at(self.time + away, Event::Start(slot));
    }

    /// Ends all faults, and restarts the members that are down.
    fn repair(&mut self) {
        self.network.clear();
        self.queue.retain(|_, event| !matches!(event, Event::Fault(_)));
        for slot in 0..self.machines.len() {
            self.crash(slot);
            self.machines[slot].disk.set_fault(None);
            self.machines[slot].busy_until = 0;
            self.at(self.time, Event::Start(slot));
        }
    }

    /// Whether a call has completed since the faults were repaired.
    fn is_served(&self) -> bool {
        let served = |one: &Operation| one.invoked > FAULT_PERIOD + 1_000_000 && one.completed.is_some();
        self.history.iter().rev().any(served)
    }

    /// Returns why the cluster has not converged: members differ, clients or observers still wait, or a lease is left.
    fn unconverged(&self) -> Option<String> {
        if self.queue.values().any(|event| matches!(event, Event::Client(_))) {
            return Some("clients are still asking".to_owned());
        }
        if !self.is_served() {
            return Some(format!("nobody has been served since. {}", self.describe_members()));
        }
        if !self.operator.is_idle() {
            return Some(format!("members are being replaced: {:?}", self.operator));
        }
        let mut expected = None;
        for machine in self.machines.iter().filter(|machine| !machine.retired) {
            let Some(member) = &machine.member else { return Some(format!("member {} is down", machine.id)) };
            let state = member.shared.state.read();
            if *expected.get_or_insert(state.applied) != state.applied {
                let status = *member.shared.raft_status.borrow();
                return Some(format!(
                    "member {} is at {:?}, others at {expected:?}: {status:?}",
                    machine.id, state.applied
                ));
            }
            if let Some((lease, _)) = state.kv.leases().next() {
                return Some(format!("lease {lease} has not ended"));
            }
        }
        let last = self.revision_log.last();
        self.observers.iter().find_map(|observer| observer.check_progress(last, &self.revision_log).err())
    }

    /// Describes each member's view of the cluster.
    fn describe_members(&self) -> String {
        let status = |machine: &Machine| {
            let Some(member) = &machine.member else { return format!("{} is down", machine.id) };
            let state = member.shared.state.read();
            let (status, known) = (*member.shared.raft_status.borrow(), &state.configuration);
            format!("{} has applied {:?}, {status:?}, {known:?}", machine.id, state.applied)
        };
        self.machines.iter().map(status).collect::<Vec<_>>().join("; ")
    }

    fn compare_states(&self) -> Result<(), String> {
        let members = self.machines.iter().filter_map(|machine| machine.member.as_ref());
        let states: Vec<_> = members.map(|member| member.shared.state.read()).collect();
        let digest = |state: &State| {
            let leases: Vec<_> = state.kv.leases().map(|(id, lease)| format!("{id} {lease:?}")).collect();
            (
                state.kv.hash(0),
                state.kv.revision(),
                leases,
                state.members.clone(),
                state.configuration.clone(),
            )
        };
        let digests: Vec<_> = states.iter().map(|state| digest(state)).collect();
        if digests.windows(2).any(|pair| pair[0] != pair[1]) {
            return Err(format!("members have different states: {digests:?}"));
        }
        if digests.first().is_some_and(|digest| digest.1 != self.revision_log.last()) {
            return Err(format!("revision {} was lost", self.revision_log.last()));
        }
        Ok(())
    }
}
