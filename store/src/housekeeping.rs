//! The housekeeping thread: frees compacted revisions, and writes checkpoints so that the WAL can be truncated. One
//! thread does both in turn, since a checkpoint relies on nothing being freed while it is written.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tracing::{error, info};

use crate::engine::{Engine, EngineError};
use crate::housekeeping_queue::{Task, TaskReceiver};
use crate::input::Input;
use crate::metrics::{METRICS, time};
use crate::shared::Shared;
use crate::state::StateDump;

/// A checkpoint is written after this many bytes of log, or once there is as much log as state.
pub(crate) const LOG_BETWEEN_CHECKPOINTS: u64 = 128 << 20;
/// Changes that are freed under one hold of the state's lock.
const SWEEP_BATCH: usize = 100;
/// The longest pause between two such batches.
const MAX_SWEEP_PAUSE: Duration = Duration::from_micros(300);
/// Bytes of a checkpoint's frame, about; the state is locked while one is gathered.
const FRAME_SIZE: usize = 256 << 10;
/// The heap is trimmed after a compaction unless the store has ever been larger than this. A trim blocks the driver's
/// allocations for a time that grows with the heap, and must stay far below the election timeout.
const MAX_TRIMMED_STORE_BYTES: usize = 128 << 20;

/// Runs tasks until it gets [`Task::Stop`].
pub(crate) fn run(inbox: &TaskReceiver, shared: &Arc<Shared>, engine: &dyn Engine) {
    let mut peak_bytes = 0;
    while let Ok(task) = inbox.0.recv() {
        if let Task::Stop = task {
            return;
        }
        let is_compaction = matches!(task, Task::Sweep);
        peak_bytes = peak_bytes.max(shared.state.read().kv.size());
        execute(task, shared, engine);
        if is_compaction && peak_bytes <= MAX_TRIMMED_STORE_BYTES {
            process::trim_heap();
        }
    }
}

/// Runs the queued tasks, without waiting for more.
#[cfg(test)]
pub(crate) fn run_pending(inbox: &TaskReceiver, shared: &Arc<Shared>, engine: &dyn Engine) {
    inbox.0.try_iter().for_each(|task| execute(task, shared, engine));
}

fn execute(task: Task, shared: &Arc<Shared>, engine: &dyn Engine) {
    let tasks = &shared.housekeeping;
    match task {
        Task::Sweep => {
            tasks.sweep.store(false, Ordering::Release);
            sweep(shared);
        }
        Task::SweepNow(done) => {
            sweep(shared);
            let _ = done.send(());
        }
        Task::Checkpoint => {
            try_checkpoint(shared, engine);
            tasks.checkpoint.store(false, Ordering::Release);
        }
        Task::CheckpointNow(reply) => {
            if let Some(index) = try_checkpoint(shared, engine) {
                let _ = reply.send(index);
            }
        }
        Task::ReclaimSpace => {
            keep_newest(shared, engine);
            if try_checkpoint(shared, engine).is_some() {
                keep_newest(shared, engine);
            }
            let _ = shared.send_input(Input::SpaceReclaimed);
        }
        Task::Stop => {}
    }
}

fn sweep(shared: &Shared) {
    let mut began = Instant::now();
    while shared.sweep(SWEEP_BATCH) {
        METRICS.freed.inc_by(SWEEP_BATCH as u64);
        // Half of the time is left to writers, who would otherwise find the lock taken again.
        std::thread::sleep(began.elapsed().min(MAX_SWEEP_PAUSE));
        began = Instant::now();
    }
}

fn try_checkpoint(shared: &Arc<Shared>, engine: &dyn Engine) -> Option<u64> {
    let applied = shared.housekeeping.applied.swap(0, Ordering::Relaxed);
    match checkpoint(shared, engine) {
        Ok(index) => Some(index),
        Err(error) => {
            error!(error = process::error_chain(&error), "cannot write a checkpoint; the WAL keeps growing");
            shared.housekeeping.applied.fetch_add(applied / 2, Ordering::Relaxed);
            if error.is_full() {
                keep_newest(shared, engine);
            }
            None
        }
    }
}

/// Removes the older checkpoint and the WAL up to the newest. They are the fallback if the newest is damaged, so that
/// is verified first.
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
        Ok(kept) => drop(shared.send_input(Input::Release(kept))),
        Err(error) => {
            error!(error = process::error_chain(&error), "cannot remove the older checkpoint to free space")
        }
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
                return Some(Err(EngineError::Source("a snapshot from the leader replaced it".to_owned())));
            }
            let frame = dump.next(&state, FRAME_SIZE)?;
            bytes += frame.len() as u64;
            Some(Ok(frame))
        });
        time(&METRICS.checkpoint, || engine.save(position.index, &mut frames))?;
        shared.housekeeping.state_size.store(bytes, Ordering::Relaxed);
        info!(index = position.index, bytes, "wrote a checkpoint");
    }
    // The checkpoint before this one stays, and the log from there on.
    let release = engine.list()?.first().copied().unwrap_or_default();
    let _ = shared.send_input(Input::Checkpointed { position, configuration });
    let _ = shared.send_input(Input::Release(release));
    Ok(position.index)
}
