//! Consensus: raft-rs behind this crate's own types.
//!
//! [`node`] is a function of its inputs, which [`crate::driver`] drives. raft-rs and its protobuf appear in no signature
//! outside this directory.

mod duplicates;
mod frame;
mod logging;
mod memory;
mod node;
mod types;
mod wire;

pub(crate) use frame::{Recovered, Recovery};
pub(crate) use node::{Node, NodeError, NodeStatus, ReadyBatch, Settings};
pub(crate) use types::{
    Change, Configuration, ConfigurationChange, Envelope, MemberChange, MemberId, Payload, Position, Role,
};
