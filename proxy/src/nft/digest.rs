//! Hashes the kernel's copy of a table from netlink dumps, one datagram at a time. A listing by libnftables would hold
//! kilobytes for each element.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;

use super::Family;
use super::clear::AFFINITY;
use super::wire::{ELEMENTS, GET_CHAIN, GET_ELEMENT, GET_RULE, GET_SET, SET, TABLE, text};
use netlink::{DUMP, GET_TABLE, Message, Socket, attribute, attributes};

/// The digest of a table's flags, chains, rules, sets and elements, except the affinity map, which packets update.
/// Rules must have no counters.
pub(super) fn of(socket: &mut Socket, family: Family, table: &str) -> io::Result<u64> {
    let (table, affinity) = (text(table), text(AFFINITY));
    let request = |kind| Message::new(kind, DUMP, &family.header()).attribute(TABLE, &table);
    let (mut digest, mut sets) = (DefaultHasher::new(), Vec::new());
    for kind in [GET_TABLE, GET_CHAIN, GET_RULE, GET_SET] {
        socket.request_each(&request(kind), |_, body| {
            let object = without_header(body);
            let set = attribute(object, SET).filter(|_| kind == GET_SET);
            // The kernel does not filter every kind of dump by table.
            if attribute(object, TABLE) == Some(&table) && set != Some(&affinity) {
                object.hash(&mut digest);
                sets.extend(set.map(<[u8]>::to_vec));
            }
        })?;
    }
    for set in sets {
        // A sum, because the order of a hash set's elements changes when the kernel resizes it.
        let mut sum = 0_u64;
        socket.request_each(&request(GET_ELEMENT).attribute(SET, &set), |_, body| {
            for (_, element) in attributes(attribute(without_header(body), ELEMENTS).unwrap_or_default()) {
                let mut hasher = DefaultHasher::new();
                hasher.write(element);
                sum = sum.wrapping_add(hasher.finish());
            }
        })?;
        sum.hash(&mut digest);
    }
    Ok(digest.finish())
}

/// `struct nfgenmsg` holds the generation, which any table's change increments.
fn without_header(body: &[u8]) -> &[u8] {
    body.get(4..).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use nix::sched::{CloneFlags, unshare};

    use super::*;
    use crate::nft::Library;

    const RULESET: &str = "table ip t {
        map affinity { type ipv4_addr : ipv4_addr; flags dynamic,timeout; size 9; timeout 3h; }
        map m { type inet_service : ipv4_addr; elements = { 1 : 10.0.0.1 }; }
        set ranges { type ipv4_addr; flags interval; }
        chain c { type filter hook input priority 0; tcp dport { 1, 2 } accept; }
    }";

    #[test]
    fn only_a_change_of_the_table_outside_the_affinity_map_changes_the_digest() {
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        let (mut library, mut socket) = (Library::open().unwrap(), Socket::netfilter().unwrap());
        library.run(RULESET).unwrap();
        for (commands, is_drift) in [
            (&*RULESET.replace("ip t", "ip other"), false),
            ("add table ip6 t", false),
            ("add element ip t affinity { 10.0.0.1 : 10.0.0.2 }", false),
            ("delete element ip t m { 1 }; add element ip t m { 1 : 10.0.0.2 }", true),
            ("add element ip t ranges { 10.0.0.0/8 }", true),
            ("flush chain ip t c; add rule ip t c tcp dport { 1, 2 } drop", true),
            ("add chain ip t c { policy drop; }", true),
            ("add table ip t { flags dormant; }", true),
            ("delete table ip t", true),
        ] {
            let before = of(&mut socket, Family::V4, "t").unwrap();
            library.run(commands).unwrap();
            assert_eq!(of(&mut socket, Family::V4, "t").ok() != Some(before), is_drift, "{commands}");
        }
    }
}
