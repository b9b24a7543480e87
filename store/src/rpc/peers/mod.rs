//! The peer protocol, in place of etcd's `rafthttp`: client-streaming gRPC calls that carry encoded raft messages.
//!
//! `Messages` carries ordinary messages. `Checkpoint` carries a snapshot message, and then the frames of that state.
//! `Probe` carries nothing; a member that does not know the sender responds with its applied index.
//!
//! Each call names the sender's peer URL. A member that cannot reach the sender at the URLs in its membership tries
//! that one: it may have missed a member update, or lack the quorum for one.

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
/// Metadata key of the sender's member ID.
const SENDER: &str = "x-member-id";
/// Metadata key of the URL at which the sender can be reached; absent until it knows its own.
const SENDER_URL: &str = "x-peer-url";
/// Metadata key of the sender's cluster ID.
const CLUSTER: &str = "x-cluster-id";
/// The version of this protocol that the sender speaks; 1 if absent.
const VERSION: &str = "x-peer-protocol";
/// The largest message: one entry beyond the size at which messages are cut, with a margin.
const MAX_MESSAGE: usize = 64 << 20;
