//! A cluster, its clients and their troubles in one thread. Time is a number, and a seed decides the rest.

mod life;
mod rest;

use std::collections::BTreeMap;
use std::time::Instant;

use bytes::Bytes;
use futures_util::FutureExt;
use proto::etcd::Member;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::chronicle::Chronicle;
use super::client::{Client, Promises};
use super::history::{self, Operation};
use super::machine::Machine;
use super::network::Weather;
use super::observer::Observer;
use super::operator::Operator;
use super::schedule::{Step, TROUBLED, members};
use crate::input::Input;
use crate::raft::{Configuration, Envelope, Position};
use crate::rpc::{seal, store_checkpoint};
use crate::state::State;

/// For everything to be well again once nothing goes wrong any more.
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
    Trouble(Step),
    /// A member that ought to be dead by now.
    Bury(usize),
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
    /// Deaths to come: with the machine's memory or without, and for how long.
    doomed: BTreeMap<usize, (bool, u64)>,
    weather: Weather,
    operator: Operator,
    clients: Vec<Client>,
    observers: Vec<Observer>,
    history: Vec<Operation>,
    promises: Promises,
    /// For whom each member voted in each term.
    votes: BTreeMap<(usize, u64), u64>,
    chronicle: Chronicle,
}

/// Lives through a schedule. An error says which promise was broken.
pub(super) fn run(seed: u64, schedule: &[Step]) -> Result<usize, String> {
    let mut world = World::new(seed);
    for step in schedule {
        world.at(step.at, Event::Trouble(*step));
    }
    world.live_until(|world| world.time >= TROUBLED)?;
    world.repair();
    let deadline = world.time + RECOVERY;
    world.live_until(|world| world.time >= deadline || world.unrest().is_none())?;
    if let Some(unrest) = world.unrest() {
        return Err(format!("nothing is wrong any more, but the cluster does not come to rest: {unrest}"));
    }
    world.compare_states()?;
    for observer in &world.observers {
        observer.check_progress(world.chronicle.last(), &world.chronicle)?;
    }
    history::check(&world.history, &world.chronicle)?;
    Ok(world.history.iter().filter(|operation| operation.answered.is_some()).count())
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
            doomed: BTreeMap::new(),
            weather: Weather::default(),
            operator: Operator::default(),
            clients: std::iter::repeat_with(Client::default).take(CLIENTS).collect(),
            observers: vec![Observer::new("a", "b"), Observer::new("b/1", ""), Observer::new("\0", "\0")],
            history: Vec::new(),
            promises: Promises::new(),
            votes: BTreeMap::new(),
            chronicle: Chronicle::default(),
        };
        (0..world.machines.len()).for_each(|place| {
            world.at(0, Event::Start(place));
            world.at(0, Event::Tick(place));
        });
        (0..CLIENTS).for_each(|place| world.at(0, Event::Client(place)));
        (0..world.observers.len()).for_each(|place| world.at(0, Event::Observer(place)));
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

    fn live_until(&mut self, done: impl Fn(&Self) -> bool) -> Result<(), String> {
        while !done(self) {
            let Some(((time, _), event)) = self.queue.pop_first() else { return Ok(()) };
            self.time = time;
            self.happen(event)?;
        }
        Ok(())
    }

    fn happen(&mut self, event: Event) -> Result<(), String> {
        match event {
            Event::Round(place) => return self.round(place),
            Event::Tick(place) => {
                if self.time >= self.machines[place].busy_until {
                    self.machines[place].end_leases(self.time);
                }
                self.wake(place);
                self.at(self.time + 50_000, Event::Tick(place));
            }
            Event::Client(place) => {
                let machine = self.random.random_range(0..self.machines.len());
                let is_free = !self.clients[place].is_waiting(self.time, &self.history);
                if let Some(member) = self.machines[machine].member.as_ref().filter(|_| is_free) {
                    self.clients[place].act(
                        self.time,
                        &mut self.random,
                        (machine, member),
                        &mut self.history,
                    );
                    self.wake(machine);
                }
                if self.time < TROUBLED + 2_000_000 || !is_free || !self.is_served() {
                    self.after(5_000..100_000, Event::Client(place));
                }
            }
            Event::Observer(place) => {
                let machine = self.observers[place].place();
                let machine = machine.unwrap_or_else(|| self.random.random_range(0..self.machines.len()));
                let Machine { lives, member, .. } = &self.machines[machine];
                match member {
                    Some(member) => {
                        let of = (machine, *lives, member);
                        self.observers[place].look(&mut self.random, of, &self.chronicle)?;
                    }
                    None => self.observers[place].leave(),
                }
                self.after(1_000..200_000, Event::Observer(place));
            }
            Event::Operator => {
                if let Some(removed) = self.operator.act(self.time, &self.machines) {
                    self.retire(removed as usize - 1);
                }
                (0..self.machines.len()).for_each(|place| self.wake(place));
                self.at(self.time + 200_000, Event::Operator);
            }
            Event::Trouble(step) => self.trouble(step),
            Event::Bury(place) => self.bury(place),
            Event::Start(place) => return self.start(place),
            Event::Deliver(delivery) => self.deliver(delivery),
        }
        Ok(())
    }

    fn wake(&mut self, place: usize) {
        if !std::mem::replace(&mut self.machines[place].wakes, true) {
            self.after(10..200, Event::Round(place));
        }
    }

    fn round(&mut self, place: usize) -> Result<(), String> {
        let machine = &mut self.machines[place];
        if machine.busy_until > self.time {
            let time = machine.busy_until;
            self.at(time, Event::Round(place));
            return Ok(());
        }
        machine.wakes = false;
        let sent = machine.round(self.time)?;
        self.observe(place)?;
        for envelope in sent {
            if let Some(term) = envelope.vote()
                && *self.votes.entry((place, term)).or_insert(envelope.to) != envelope.to
            {
                return Err(format!("member {} voted twice in term {term}", place + 1));
            }
            self.send(place, envelope);
        }
        let machine = &mut self.machines[place];
        if let Some(member) = &machine.member {
            let now = (self.time, machine.now(self.time));
            for client in &mut self.clients {
                client.listen(now, (place, member), &mut self.history, &mut self.promises);
            }
        }
        machine.busy_until = self.time + self.random.random_range(50..1_000);
        if machine.disk.is_dead() {
            self.bury(place);
        } else if machine.retired {
            machine.member = None;
        }
        Ok(())
    }

    /// Compares what a member shows with what is known.
    fn observe(&mut self, place: usize) -> Result<(), String> {
        let machine = &mut self.machines[place];
        let Some(member) = &mut machine.member else { return Ok(()) };
        let state = member.shared.state.read();
        self.chronicle.note(machine.id, &state.kv.records_after(member.revision))?;
        member.revision = state.kv.revision();
        let leases = state.kv.leases().map(|(id, _)| id).collect();
        for ended in member.leases.difference(&leases) {
            if self.promises.get(ended).is_some_and(|until| *until > self.time) {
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
        let delays = self.weather.delays(&mut self.random, self.time, is_repeatable);
        if delays.is_empty() && frames.is_some() {
            let _ = member.shared.give(Input::CheckpointSent { member: envelope.to, arrived: false });
        }
        for delay in delays {
            let (envelope, frames) = (envelope.clone(), frames.clone());
            self.at(self.time + delay, Event::Deliver(Delivery { from, to, envelope, frames }));
        }
    }

    fn deliver(&mut self, delivery: Delivery) {
        let Delivery { from, to, envelope, frames } = delivery;
        let connected = self.weather.connects(from, to, self.time);
        let receiver = self.machines[to].member.as_ref().filter(|_| connected);
        let message = envelope.message;
        let arrived = match (receiver, frames) {
            (Some(receiver), Some(frames)) => {
                let state = store_checkpoint(&*receiver.engine, seal(frames.into_iter().map(Ok)).flatten());
                state.is_ok_and(|state| {
                    receiver.shared.give(Input::Offer { message, state: Box::new(state) }).is_ok()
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
                let _ = sender.shared.give(report);
            }
        }
        self.wake(to);
    }
}
