//! Whether a host still has its recorded addresses, and which ones it should have. `wladm address` acts on that.

mod interfaces;
mod journal;
mod select;

use std::net::IpAddr;

use anyhow::Result;

pub(crate) use self::interfaces::Interfaces;
pub(crate) use self::journal::Journal;
use self::select::InterfaceDown;
pub(crate) use self::select::readdress;
use super::host::Host;
use crate::node::journal::JournalFile;
use crate::text::comma_separated;

/// The remedy for a worker that reaches no API server.
pub const RECONNECT_HINT: &str =
    "if the control plane has a new address, run `wladm address reconnect IP` here";

/// The problem of a host that has a [`Journal`].
pub(crate) const UNFINISHED: &str =
    "the change of this host's address is unfinished: run `wladm address change`";

/// Reports, with the remedy, that a recorded address of this host is gone or that a change is unfinished.
pub(crate) fn diagnose(host: &Host) -> Result<Vec<String>> {
    let assigned = interfaces::assigned()?;
    let find =
        |own: IpAddr| assigned.iter().filter(|entry| entry.address == own).max_by_key(|entry| entry.is_up);

    let gone = Vec::from_iter(host.addresses().filter(|own| find(*own).is_none()));
    if !gone.is_empty() {
        let remedy = remedy(host, &gone);
        return Ok(vec![format!("this host no longer has its address {}: {remedy}", comma_separated(gone))]);
    }

    // IPv4 addresses stay on an interface that is down.
    if let Some(entry) = host.addresses().filter_map(find).find(|entry| !entry.is_up) {
        let interface = &entry.interface;
        return Ok(vec![format!(
            "this host's address {} is on an interface that is down: bring {interface} back",
            entry.address
        )]);
    }
    Ok(Journal::find(host)?.iter().map(|_| UNFINISHED.to_owned()).collect())
}

/// Whether `wladm address change` has work that needs no `--address`.
pub(crate) fn can_move(host: &Host) -> Result<bool> {
    let has_new = select::addresses(host, &[]).is_ok_and(|new| host.addresses().ne(new));
    Ok(has_new || Journal::find(host)?.is_some())
}

fn remedy(host: &Host, gone: &[IpAddr]) -> String {
    let new = match select::addresses(host, &[]) {
        Ok(new) => comma_separated(new),
        Err(error) if error.is::<InterfaceDown>() => return error.to_string(),
        Err(error) => return format!("restore it, or run `wladm address change` ({error:#})"),
    };

    let command = if host.machine.control_plane {
        format!("run `wladm address change` to move it to {new}; nothing is lost")
    } else {
        format!(
            "run `{allow}` on a control plane",
            allow = command!("wladm address allow {} {}", host.machine.name, new)
        )
    };
    // Without a record, as right after an upgrade, the new address may be of another network.
    let recorded = Interfaces::of(host).addresses;
    if gone.iter().all(|address| recorded.contains_key(address)) {
        command
    } else {
        format!("if its interface, such as a VPN's, is down, bring that back. Otherwise {command}")
    }
}
