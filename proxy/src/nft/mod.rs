//! Programs nftables in-process (compare knftables): tables are data, and their differences one transaction.

mod affinity;
mod clear;
mod digest;
mod elements;
mod family;
mod kernel;
mod library;
mod monitor;
mod table;
mod transaction;
mod wire;

pub(crate) use elements::{Element, Owner};
pub(crate) use family::Family;
pub(crate) use kernel::Kernel;
pub use library::{Library, NftError};
pub(crate) use table::{SetDeclaration, Table};
pub(crate) use transaction::Transaction;

/// A connection's protocol as part of a key that is looked up in an interval set. For `meta l4proto` there, nftables
/// 1.0 emits a byte-order conversion that Linux 7.3 rejects.
pub(crate) const RANGED_PROTOCOL: &str = "ct original protocol";

/// A protocol of the API as nftables names it; TCP if absent. `None` for one that would fail the transaction.
pub(crate) fn protocol(name: Option<&str>) -> Option<&'static str> {
    match name.unwrap_or_default() {
        "" | "TCP" => Some("tcp"),
        "UDP" => Some("udp"),
        "SCTP" => Some("sctp"),
        _ => None,
    }
}

/// A port of the API; `None` for 0, which means none, and for a number that would fail the transaction.
pub(crate) fn port(number: i32) -> Option<u16> {
    u16::try_from(number).ok().filter(|number| *number != 0)
}

/// The sets of pod CIDRs, which the pods table and the services table both have.
pub(crate) fn pod_sets(family: Family) -> [SetDeclaration; 2] {
    let address = family.address_type();
    let body = |whose| format!("type {address}; flags interval; comment \"addresses of {whose} pods\";");
    [("set", "pods", body("all")), ("set", "node-pods", body("this node's"))]
}
