//! Programming nftables: tables as data, differences as one transaction, no process started.

mod clear;
mod elements;
mod family;
mod kernel;
mod library;
mod table;
mod transaction;
mod wire;

pub use elements::{Element, Owner};
pub use family::Family;
pub use kernel::Kernel;
pub use library::{Library, NftError};
pub use table::{SetDeclaration, Table};
pub use transaction::Transaction;

/// A connection's protocol as part of a key that is looked up in a set with ranges. For `meta l4proto` there, nftables
/// 1.0 asks for a change of byte order that Linux 7.3 refuses.
pub const RANGED_PROTOCOL: &str = "ct original protocol";
