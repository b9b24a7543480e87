//! How members die, come back and are replaced.

use rand::Rng;

use super::super::machine::Machine;
use super::super::schedule::{Step, Trouble};
use super::{Event, World};
use crate::input::Input;
use crate::state::State;

impl World {
    pub(super) fn start(&mut self, place: usize) -> Result<(), String> {
        let machine = &mut self.machines[place];
        if machine.retired || machine.member.is_some() {
            return Ok(());
        }
        if let Err(error) = machine.start(self.time) {
            if machine.disk.is_dead() {
                self.bury(place);
                return Ok(());
            }
            if machine.disk.refuses() {
                self.at(self.time + 500_000, Event::Start(place));
                return Ok(());
            }
            if !machine.flipped {
                return Err(format!(
                    "member {} does not start, though its disk is sound: {error:#}",
                    machine.id
                ));
            }
            self.replace(place);
            self.retire(place);
            return Ok(());
        }
        self.wake(place);
        Ok(())
    }

    pub(super) fn retire(&mut self, place: usize) {
        self.machines[place].retired = true;
        self.machines[place].member = None;
    }

    /// A new machine is to take the place of this one.
    pub(super) fn replace(&mut self, place: usize) {
        let new = self.machines.len() as u64 + 1;
        let rate = self.random.random_range(0.95..1.05);
        self.machines.push(Machine::new(new, &State::default(), self.start, rate));
        self.operator.replace(self.machines[place].id, new);
        self.at(self.time, Event::Start(new as usize - 1));
        self.at(self.time, Event::Tick(new as usize - 1));
    }

    pub(super) fn trouble(&mut self, Step { member: place, trouble, .. }: Step) {
        let until = |time| self.time + time;
        let machine = &mut self.machines[place];
        match trouble {
            Trouble::Crash { effects, power, away } => {
                machine.disk.set_fuse(Some(effects));
                self.doomed.insert(place, (power, away));
                self.at(self.time + 1_000_000, Event::Bury(place));
            }
            Trouble::Pause { time } => machine.busy_until = until(time),
            Trouble::Mute { time } => self.weather.mute(place, until(time)),
            Trouble::Deaf { time } => self.weather.deafen(place, until(time)),
            Trouble::Isolated { time } => {
                let until = until(time);
                self.weather.mute(place, until);
                self.weather.deafen(place, until);
            }
            Trouble::BadNetwork { time } => self.weather.worsen(until(time)),
            Trouble::Disk { refusal, time } => {
                machine.disk.refuse(Some(refusal));
                let well = Step { at: until(time), member: place, trouble: Trouble::DiskWell };
                self.at(well.at, Event::Trouble(well));
            }
            Trouble::DiskWell => machine.disk.refuse(None),
            Trouble::Flip => {
                // More than one damaged disk may cost more than the cluster can bear.
                let sound = self.machines.len() > 1 && !self.machines.iter().any(|machine| machine.flipped);
                if sound && self.operator.is_idle() && self.machines[place].disk.flip() {
                    self.machines[place].flipped = true;
                    self.doomed.insert(place, (true, 10_000));
                    self.bury(place);
                }
            }
            Trouble::Lead => {
                if let Some(member) = &machine.member {
                    let _ = member.shared.give(Input::TransferLeadership(Some(machine.id)));
                }
            }
            Trouble::Replace => {
                if self.operator.is_idle() && !machine.retired {
                    self.replace(place);
                }
            }
        }
    }

    /// Ends a life that was to end.
    pub(super) fn bury(&mut self, place: usize) {
        let Some((power, away)) = self.doomed.remove(&place) else { return };
        let machine = &mut self.machines[place];
        machine.disk.set_fuse(None);
        machine.member = None;
        self.clients.iter_mut().for_each(|client| client.lose(place));
        if power {
            machine.disk.lose_power();
        }
        self.at(self.time + away, Event::Start(place));
    }

    /// From here on nothing goes wrong.
    pub(super) fn repair(&mut self) {
        self.weather.clear();
        self.queue.retain(|_, event| !matches!(event, Event::Trouble(_)));
        for place in 0..self.machines.len() {
            self.bury(place);
            self.machines[place].disk.refuse(None);
            self.machines[place].busy_until = 0;
            self.at(self.time, Event::Start(place));
        }
    }
}
