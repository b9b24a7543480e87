//! Requests to the housekeeping thread.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender};

use tokio::sync::oneshot;

pub(crate) enum Order {
    Sweep,
    /// The same, answered once everything is freed.
    SweepNow(oneshot::Sender<()>),
    Checkpoint,
    /// The same, whoever else asked; answered with the checkpoint's index.
    CheckpointNow(Sender<u64>),
    /// The disk is full.
    MakeRoom,
    Stop,
}

/// The way to the thread. Orders it already has are not given twice.
#[derive(Debug)]
pub(crate) struct Orders {
    orders: Sender<Order>,
    /// Bytes of log after which a checkpoint is due, at least.
    log_between: u64,
    pub(crate) sweep: AtomicBool,
    pub(crate) checkpoint: AtomicBool,
    /// Bytes of log applied since the last checkpoint.
    pub(crate) applied: AtomicU64,
    /// Bytes of the last checkpoint, about.
    pub(crate) state_size: AtomicU64,
}

impl Orders {
    /// The orders, and the end where [`run`] receives them.
    pub(crate) fn new(log_between: u64) -> (Self, Inbox) {
        let (orders, inbox) = std::sync::mpsc::channel();
        let orders = Self {
            orders,
            log_between,
            sweep: AtomicBool::new(false),
            checkpoint: AtomicBool::new(false),
            applied: AtomicU64::new(0),
            state_size: AtomicU64::new(0),
        };
        (orders, Inbox(inbox))
    }

    /// A state of that size was read from a checkpoint.
    pub(crate) fn loaded(&self, bytes: usize) {
        self.state_size.store(bytes as u64, Ordering::Relaxed);
    }

    /// Something was compacted.
    pub(crate) fn sweep(&self) {
        if !self.sweep.swap(true, Ordering::AcqRel) {
            let _ = self.orders.send(Order::Sweep);
        }
    }

    /// Frees what was compacted. Answered when that is done, or never if the member stops.
    pub(crate) fn sweep_now(&self) -> oneshot::Receiver<()> {
        let (done, answer) = oneshot::channel();
        let _ = self.orders.send(Order::SweepNow(done));
        answer
    }

    /// An entry of that size was applied; checkpoints follow from that. After a start this counts what the
    /// newest checkpoint lacks, too: a member that ends often would never write one otherwise.
    pub(crate) fn applied(&self, bytes: usize) {
        let applied = self.applied.fetch_add(bytes as u64, Ordering::Relaxed) + bytes as u64;
        if applied >= self.log_between.max(self.state_size.load(Ordering::Relaxed)) {
            self.checkpoint();
        }
    }

    /// A checkpoint is needed now.
    pub(crate) fn checkpoint(&self) {
        if !self.checkpoint.swap(true, Ordering::AcqRel) {
            let _ = self.orders.send(Order::Checkpoint);
        }
    }

    /// The log does not fit on the disk any more.
    pub(crate) fn make_room(&self) {
        let _ = self.orders.send(Order::MakeRoom);
    }

    /// Writes a checkpoint of what has been applied by now. Its index comes back, or nothing if that fails.
    pub(crate) fn checkpoint_now(&self) -> Receiver<u64> {
        let (reply, index) = std::sync::mpsc::channel();
        let _ = self.orders.send(Order::CheckpointNow(reply));
        index
    }

    /// Ends the thread after what it is doing.
    pub(crate) fn stop(&self) {
        let _ = self.orders.send(Order::Stop);
    }
}

/// Where the thread receives its orders.
#[derive(Debug)]
pub(crate) struct Inbox(pub(crate) Receiver<Order>);
