//! Whether a host still has its recorded addresses, and which ones it should have. `wladm address` acts on that.

mod journal;
mod select;

use anyhow::Result;

pub(crate) use self::journal::Journal;
pub(crate) use self::select::readdress;
use super::Host;
use crate::node::journal::JournalFile;
use crate::text::comma_separated;

/// The remedy for a worker that reaches no API server.
pub const RECONNECT_HINT: &str =
    "if the control plane has a new address, run `wladm address reconnect IP` here";

/// The problem of a host that has a [`Journal`].
pub(crate) const UNFINISHED: &str =
    "the change of this host's address is unfinished: run `wladm address change`";

/// Reports, with the remedy, that a recorded address of this host is gone or that a change is unfinished.
pub fn problems(host: &Host) -> Result<Vec<String>> {
    let present = select::present()?;
    let gone = comma_separated(host.addresses().filter(|own| !present.contains(own)));
    if gone.is_empty() {
        return Ok(Journal::find(host)?.iter().map(|_| UNFINISHED.to_owned()).collect());
    }
    let remedy = match select::addresses(host, &[]).map(comma_separated) {
        Ok(new) if host.machine.control_plane => {
            format!("run `wladm address change` to move it to {new}; nothing is lost")
        }
        Ok(new) => format!("run `wladm address allow {} {new}` on a control plane", host.machine.name),
        Err(error) => format!("restore it, or run `wladm address change` ({error:#})"),
    };
    Ok(vec![format!("this host no longer has its address {gone}: {remedy}")])
}
