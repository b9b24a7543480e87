//! The pod links of this node: those in the CNI cache, and those that only the kernel's routes show because the cache
//! is absent, elsewhere or deleted. The policy gate would never open a link that is in neither.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;

use nix::net::if_::if_indextoname;
use tracing::warn;

use super::attachments::{self, Attachment, LINK_PREFIX};
use netlink::Socket;

#[derive(Debug)]
pub(crate) struct Links {
    results: PathBuf,
    /// The result of the last read.
    known: Option<Vec<Attachment>>,
    /// The links that existed at the last periodic read.
    seen_before: BTreeSet<String>,
}

impl Links {
    pub(crate) fn new(results: PathBuf) -> Self {
        Self { results, known: None, seen_before: BTreeSet::new() }
    }

    /// The attachments, sorted. The runtime routes a link before it caches the result, and meanwhile a
    /// former pod's status may claim the address. So a new link is taken for uncached only when two
    /// `periodic` reads have seen it.
    pub(crate) fn read(&mut self, socket: &mut Socket, periodic: bool) -> io::Result<Vec<Attachment>> {
        let routed = routed(socket)?;
        let path = self.results.display();
        let cached = attachments::read(&self.results).unwrap_or_else(|error| {
            warn!(%path, %error, "cannot read the CNI cache");
            Some(Vec::new())
        });
        let skip_wait = cached.is_none() || self.known.is_none();
        let mut found = cached.unwrap_or_default();
        for (link, addresses) in &routed {
            if found.iter().any(|attachment| attachment.link == *link) {
                continue;
            }
            let anonymous =
                Attachment { link: link.clone(), addresses: addresses.clone(), ..Attachment::default() };
            match self.known.iter().flatten().find(|attachment| attachment.link == *link) {
                Some(known)
                    if !known.is_anonymous()
                        && addresses.iter().all(|attachment| known.addresses.contains(attachment)) =>
                {
                    found.push(known.clone());
                }
                Some(_) => found.push(anonymous),
                None if skip_wait || periodic && self.seen_before.contains(link) => {
                    warn!(link, %path, "link is not in --cni-cache-dir; NetworkPolicies identify its pod by status.podIPs");
                    found.push(anonymous);
                }
                None => {}
            }
        }
        if periodic {
            self.seen_before = routed.into_keys().collect();
        }
        found.sort();
        Ok(self.known.insert(found).clone())
    }
}

fn routed(socket: &mut Socket) -> io::Result<BTreeMap<String, Vec<IpAddr>>> {
    let mut links = BTreeMap::<_, Vec<_>>::new();
    for (index, address) in socket.host_routes()? {
        // The link may have been deleted since the dump.
        let name = if_indextoname(index).unwrap_or_default().to_string_lossy().into_owned();
        if name.starts_with(LINK_PREFIX) {
            links.entry(name).or_default().push(address);
        }
    }
    Ok(links)
}
