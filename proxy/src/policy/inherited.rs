//! Deletes the conntrack entries that a new pod inherits with a reused address, which would bypass its policies.

use std::collections::BTreeSet;
use std::io;

use parking_lot::Mutex;

use super::TABLE;
use super::gate::OpenLinks;
use crate::nft::Kernel;
use netlink::Socket;

/// Deletes the flows of isolated pods whose links are about to open. `before` is `None` after a start.
pub(crate) fn delete_flows(
    kernel: &Mutex<Kernel>,
    before: Option<&OpenLinks>,
    desired: &OpenLinks,
) -> io::Result<()> {
    let mut opening = desired.clone();
    if let Some(before) = before {
        opening.retain(|link, _| !before.contains_key(link));
    } else {
        // Without the set no link was closed, and the pods' connections are their own.
        let Ok(open) = kernel.lock().query(&format!("list set ip {TABLE} open-links")) else { return Ok(()) };
        opening.retain(|link, _| !open.contains(&format!("{link:?}")));
    }
    let addresses: BTreeSet<_> = opening.into_values().flatten().collect();
    if !addresses.is_empty() {
        Socket::netfilter()?.delete_stale_flows(|flow| {
            addresses.contains(&flow.from.ip()) || addresses.contains(&flow.answered_by.ip())
        })?;
    }
    Ok(())
}
