//! The members' own conversation: client-streaming gRPC calls whose messages are raft's, as bytes.
//!
//! `Messages` carries them as they come. `Checkpoint` carries one that announces a state, then the frames
//! of that state. `Probe` carries nothing; a member that does not know the caller answers how far it has applied.

mod connect;
mod incoming;
mod outgoing;
mod transfer;

pub(crate) use connect::channel;
pub(crate) use incoming::PeerService;
pub(crate) use outgoing::Peers;
#[cfg(test)]
pub(crate) use transfer::{seal, store_checkpoint};

const SERVICE: &str = "windlass.store.v1.Peer";
const MESSAGES: &str = "/windlass.store.v1.Peer/Messages";
const CHECKPOINT: &str = "/windlass.store.v1.Peer/Checkpoint";
const PROBE: &str = "/windlass.store.v1.Peer/Probe";
/// Says which member the sender is.
const SENDER: &str = "x-member-id";
/// Says which cluster the sender belongs to.
const CLUSTER: &str = "x-cluster-id";
/// The version of this protocol that the sender speaks; 1 if absent.
const VERSION: &str = "x-peer-protocol";
/// Largest message: one entry beyond the size at which messages are cut, and room.
const MAX_MESSAGE: usize = 64 << 20;
