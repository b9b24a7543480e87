//! The chores: freeing what was compacted, and writing checkpoints so that the log can be cut off. One
//! thread does both in turn, since a checkpoint relies on nothing being freed while it is written.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tracing::{error, info};

use crate::engine::{Engine, EngineError};
use crate::input::Input;
use crate::metrics::{METRICS, time};
use crate::orders::{Inbox, Order};
use crate::shared::Shared;
use crate::state::StateDump;

/// A checkpoint is written after this many bytes of log, or once there is as much log as state.
pub(crate) const LOG_BETWEEN_CHECKPOINTS: u64 = 128 << 20;
/// Changes freed before others get a turn at the state.
const SWEEP: usize = 100;
/// The longest such turn.
const PAUSE: Duration = Duration::from_micros(300);
/// Bytes of a checkpoint's frame, about; the state is locked while one is gathered.
const FRAME: usize = 256 << 10;

/// Works until told to stop.
pub(crate) fn run(inbox: &Inbox, shared: &Arc<Shared>, engine: &dyn Engine) {
    while let Ok(order) = inbox.0.recv() {
        if let Order::Stop = order {
            return;
        }
        carry_out(order, shared, engine);
    }
}

/// Does what there is to do, without waiting for more.
#[cfg(test)]
pub(crate) fn run_pending(inbox: &Inbox, shared: &Arc<Shared>, engine: &dyn Engine) {
    inbox.0.try_iter().for_each(|order| carry_out(order, shared, engine));
}

fn carry_out(order: Order, shared: &Arc<Shared>, engine: &dyn Engine) {
    let orders = &shared.housekeeping;
    match order {
        Order::Sweep => {
            orders.sweep.store(false, Ordering::Release);
            sweep(shared);
        }
        Order::SweepNow(done) => {
            sweep(shared);
            let _ = done.send(());
        }
        Order::Checkpoint => {
            attempt(shared, engine);
            orders.checkpoint.store(false, Ordering::Release);
        }
        Order::CheckpointNow(reply) => {
            if let Some(index) = attempt(shared, engine) {
                let _ = reply.send(index);
            }
        }
        Order::MakeRoom => {
            keep_newest(shared, engine);
            if attempt(shared, engine).is_some() {
                keep_newest(shared, engine);
            }
            let _ = shared.give(Input::RoomMade);
        }
        Order::Stop => {}
    }
}

fn sweep(shared: &Shared) {
    let mut began = Instant::now();
    while shared.sweep(SWEEP) {
        METRICS.freed.inc_by(SWEEP as u64);
        // Half of the time is left to writers, who would otherwise find the lock taken again.
        std::thread::sleep(began.elapsed().min(PAUSE));
        began = Instant::now();
    }
}

fn attempt(shared: &Arc<Shared>, engine: &dyn Engine) -> Option<u64> {
    let applied = shared.housekeeping.applied.swap(0, Ordering::Relaxed);
    match checkpoint(shared, engine) {
        Ok(index) => Some(index),
        Err(error) => {
            let source = std::error::Error::source(&error).map(ToString::to_string);
            error!(%error, source, "no checkpoint was written; the log goes on growing");
            shared.housekeeping.applied.fetch_add(applied / 2, Ordering::Relaxed);
            if error.is_full() {
                keep_newest(shared, engine);
            }
            None
        }
    }
}

/// Does without the checkpoint before the newest and the log between them, which are there in case that is damaged:
/// so it is read first.
fn keep_newest(shared: &Shared, engine: &dyn Engine) {
    let prune = || -> Result<u64, EngineError> {
        if let [older, .., newest] = engine.list()?[..]
            && engine.is_whole(newest)
        {
            engine.remove(older)?;
        }
        Ok(engine.list()?.first().copied().unwrap_or_default())
    };
    match prune() {
        Ok(kept) => drop(shared.give(Input::Release(kept))),
        Err(error) => error!(%error, "no old checkpoint can be removed"),
    }
}

fn checkpoint(shared: &Arc<Shared>, engine: &dyn Engine) -> Result<u64, EngineError> {
    let (mut dump, epoch) = {
        let state = shared.state.read();
        (StateDump::begin(&state), shared.epoch.load(Ordering::Acquire))
    };
    let (position, configuration) = (dump.position, dump.configuration.clone());
    let existing = engine.list()?;
    if existing.last() != Some(&position.index) || !engine.is_whole(position.index) {
        let mut bytes = 0;
        let mut frames = std::iter::from_fn(|| {
            let state = shared.state.read();
            if shared.epoch.load(Ordering::Acquire) != epoch {
                return Some(Err(EngineError::Source("another member's state replaced it".to_owned())));
            }
            let frame = dump.next(&state, FRAME)?;
            bytes += frame.len() as u64;
            Some(Ok(frame))
        });
        time(&METRICS.checkpoint, || engine.save(position.index, &mut frames))?;
        shared.housekeeping.state_size.store(bytes, Ordering::Relaxed);
        info!(index = position.index, bytes, "wrote a checkpoint");
    }
    // The checkpoint before this one stays, and the log from there on.
    let release = engine.list()?.first().copied().unwrap_or_default();
    let _ = shared.give(Input::Checkpointed { position, configuration });
    let _ = shared.give(Input::Release(release));
    Ok(position.index)
}
