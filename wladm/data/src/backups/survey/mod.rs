//! Where the data of local volumes is, according to the nodes' disks and the archives. The API cannot say, since a
//! restore rolls it back.
//!
//! A control plane collects the nodes' reports in a [`Survey`], from which a [`Verdict`] for each volume and the user's
//! findings follow.

mod collect;
mod findings;
pub mod shared;
#[cfg(test)]
mod tests;
mod verdict;

pub(crate) use self::collect::{RECONNECT_TIMEOUT, Silence};
pub use self::collect::{RESPONSE_TIMEOUT, Survey};
pub(crate) use self::verdict::Replica;
pub use self::verdict::Verdict;
