//! Detects changes of a filter table in iptables' legacy backend, which has no counter of them, without a process.
//! The structures are those of `linux/netfilter_ipv4/ip_tables.h` and `linux/netfilter_ipv6/ip6_tables.h`.

#![allow(unsafe_code, reason = "nix has no getsockopt whose buffer is also its input")]

use std::hash::{DefaultHasher, Hasher};
use std::os::fd::{AsRawFd, OwnedFd};

use nix::sys::socket::{AddressFamily, SockFlag, SockType, socket};

use crate::nft::Family;

/// `IPT_SO_GET_INFO` and `IPT_SO_GET_ENTRIES`, which have the same numbers for IPv6.
const GET_INFO: i32 = 64;
const GET_ENTRIES: i32 = 65;
/// `struct ipt_getinfo`: the table's name first, and the size of its entries last.
const INFO_BYTES: usize = 84;
/// `struct ipt_get_entries`: the name, the size, and the entries.
const NAME_BYTES: usize = 32;
const ENTRIES_OFFSET: usize = 40;
/// In an entry, counted from the end of its addresses and interfaces.
const NEXT_OFFSET: usize = 6;
const COUNTER_BYTES: usize = 16;

/// A hash of the table's rules and policies; `None` if the kernel does not return them. The table must exist, or the
/// kernel creates it.
pub(super) fn fingerprint(family: Family, table: &str) -> Option<u64> {
    // The sizes of `ipt_ip` and `ipt_entry`, or of their IPv6 counterparts. An entry's header ends with its counters.
    let (domain, level, match_bytes, header_bytes) = match family {
        Family::V4 => (AddressFamily::Inet, libc::SOL_IP, 84, 112),
        Family::V6 => (AddressFamily::Inet6, libc::SOL_IPV6, 136, 168),
    };
    let socket = socket(domain, SockType::Datagram, SockFlag::SOCK_CLOEXEC, None).ok()?;
    let request = |bytes: usize| {
        let mut buffer = vec![0; bytes];
        buffer[..table.len()].copy_from_slice(table.as_bytes());
        buffer
    };
    let size = *get(&socket, level, GET_INFO, request(INFO_BYTES))?.last_chunk::<4>()?;
    let mut entries = request(ENTRIES_OFFSET + u32::from_ne_bytes(size) as usize);
    entries[NAME_BYTES..][..size.len()].copy_from_slice(&size);
    let entries = get(&socket, level, GET_ENTRIES, entries)?;
    let (mut rest, mut hasher) = (&entries[ENTRIES_OFFSET..], DefaultHasher::new());
    while !rest.is_empty() {
        let length = u16::from_ne_bytes(*rest.get(match_bytes + NEXT_OFFSET..)?.first_chunk()?);
        let entry = rest.split_off(..usize::from(length))?;
        hasher.write(entry.get(..header_bytes - COUNTER_BYTES)?);
        hasher.write(entry.get(header_bytes..)?);
    }
    Some(hasher.finish())
}

fn get(socket: &OwnedFd, level: i32, option: i32, mut buffer: Vec<u8>) -> Option<Vec<u8>> {
    let mut length = libc::socklen_t::try_from(buffer.len()).ok()?;
    // SAFETY: the descriptor is open, and the kernel accesses at most `length` bytes, which is the buffer's size.
    let result = unsafe {
        libc::getsockopt(socket.as_raw_fd(), level, option, buffer.as_mut_ptr().cast(), &raw mut length)
    };
    (result == 0).then_some(buffer)
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;
    use std::process::Command;

    use nix::sched::{CloneFlags, unshare};

    use super::*;

    #[test]
    fn rules_and_policies_change_the_fingerprint_and_traffic_does_not() {
        let in_namespace = || {
            unshare(CloneFlags::CLONE_NEWNET).unwrap();
            let run = |line: &str| assert!(Command::new("sh").args(["-c", line]).status().unwrap().success());
            run("ip link set lo up");
            for (family, address) in [(Family::V4, "127.0.0.1:0"), (Family::V6, "[::1]:0")] {
                let mut seen = Vec::new();
                for change in [
                    "-A OUTPUT -p udp --dport 1:65535",
                    "-P FORWARD DROP",
                    "-R OUTPUT 1 -p udp --dport 2:65535",
                ] {
                    run(&format!("{}tables-legacy -w {change}", family.word()));
                    let before = fingerprint(family, "filter").unwrap();
                    let socket = UdpSocket::bind(address).unwrap();
                    socket.send_to(b"counted", socket.local_addr().unwrap()).unwrap();
                    assert_eq!(fingerprint(family, "filter"), Some(before), "{change}");
                    assert!(!seen.contains(&before), "{change}");
                    seen.push(before);
                }
            }
        };
        std::thread::spawn(in_namespace).join().unwrap();
    }
}
