//! The thread that runs a member's driver: it alone knows the clock and waits.

use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Instant;

use super::{Driver, DriverError};
use crate::input::Input;

/// Inputs taken in one round; more wait for the next.
const INPUTS: usize = 4_096;
/// After a round of so many, more are likely on their way.
const MANY: usize = 4;

/// Runs until told to stop, or until going on could break a promise.
pub(crate) fn run(mut driver: Driver, inputs: &Receiver<Input>) -> Result<(), DriverError> {
    driver.round([], Instant::now())?;
    let (mut arrived, mut is_busy) = (Vec::new(), false);
    while !driver.is_done() {
        let first = match inputs.recv_timeout(driver.patience(Instant::now())) {
            Ok(input) => Some(input),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
        };
        // Where processors are short, whoever brings the next inputs goes first: a round costs nearly the same for many.
        // A lone writer would only wait for whatever else runs on the machine.
        if is_busy {
            std::thread::yield_now();
        }
        // The clock is read after them: the time of a lease must not begin before it was asked for.
        arrived.extend(first.into_iter().chain(inputs.try_iter()).take(INPUTS));
        is_busy = arrived.len() >= MANY;
        driver.round(arrived.drain(..), Instant::now())?;
    }
    Ok(())
}
