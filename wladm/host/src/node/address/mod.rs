//! Whether a host still has its recorded addresses, and which ones it should have. `wladm address` acts on that.

mod interfaces;
mod journal;
mod select;

use std::net::IpAddr;

use anyhow::Result;

pub use self::interfaces::Interfaces;
pub use self::journal::Journal;
use self::select::InterfaceDown;
pub use self::select::readdress;
use super::host::Host;
use crate::node::journal::JournalFile;
use crate::text::comma_separated;

/// The remedy for a worker that reaches no API server.
pub const RECONNECT_HINT: &str =
    "if the control plane has a new address, run `wladm address reconnect IP` here";

/// A recorded address of this host is gone, or its change is unfinished.
pub(crate) struct Problem {
    pub cause: String,
    pub remedy: String,
}

impl Problem {
    /// The problem of a host that has a [`Journal`].
    pub(crate) fn unfinished_change() -> Self {
        Self {
            cause: "the change of this host's address is unfinished".to_owned(),
            remedy: "run `wladm address change`".to_owned(),
        }
    }
}

impl std::fmt::Display for Problem {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{}: {}", self.cause, self.remedy)
    }
}

/// What is wrong with this host's addresses, if anything.
pub(crate) fn diagnose(host: &Host) -> Result<Option<Problem>> {
    let assigned = interfaces::assigned()?;
    let find =
        |own: IpAddr| assigned.iter().filter(|entry| entry.address == own).max_by_key(|entry| entry.is_up);

    let gone = Vec::from_iter(host.addresses().filter(|own| find(*own).is_none()));
    if !gone.is_empty() {
        let remedy = remedy(host, &gone);
        let cause = format!("this host no longer has its address {}", comma_separated(gone));
        return Ok(Some(Problem { cause, remedy }));
    }

    // IPv4 addresses stay on an interface that is down.
    if let Some(entry) = host.addresses().filter_map(find).find(|entry| !entry.is_up) {
        return Ok(Some(Problem {
            cause: format!("this host's address {} is on an interface that is down", entry.address),
            remedy: format!("bring {} back", entry.interface),
        }));
    }
    Ok(Journal::find(host)?.map(|_| Problem::unfinished_change()))
}

/// Whether `wladm address change` has work that needs no `--address`.
pub fn can_move(host: &Host) -> Result<bool> {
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
