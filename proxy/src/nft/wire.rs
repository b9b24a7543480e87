//! Encodes element changes as netlink messages. For a few endpoints this is many times faster than libnftables, which
//! first reads all chains and sets back from the kernel.

use std::net::IpAddr;

use super::Family;
use super::elements::Changes;
use netlink::{CREATE, Message, nested};

/// `NFNL_SUBSYS_NFTABLES << 8` and its messages.
pub(super) const GET_CHAIN: u16 = 10 << 8 | 4;
pub(super) const GET_RULE: u16 = 10 << 8 | 7;
pub(super) const GET_SET: u16 = 10 << 8 | 10;
pub(super) const GET_ELEMENT: u16 = 10 << 8 | 13;
const ADD: u16 = 10 << 8 | 12;
const DELETE: u16 = 10 << 8 | 14;
pub(super) const TABLE: u16 = 1;
pub(super) const SET: u16 = 2;
pub(super) const ELEMENTS: u16 = 3;
const ELEMENT: u16 = 1;
const KEY: u16 = 1;
const DATA: u16 = 2;
const VALUE: u16 = 1;
const VERDICT: u16 = 2;
const CODE: u16 = 1;
const CHAIN: u16 = 2;
/// `NF_DROP` and `NFT_GOTO`.
const DROP: i32 = 0;
const GOTO: i32 = -4;
/// The most elements in one message, whose list must stay below 64 KiB.
const MAX_ELEMENTS_PER_MESSAGE: usize = 200;

/// The messages for changes of plain sets, removals first. `None` if an element has no encoding here.
pub(super) fn messages(family: Family, table: &str, changes: &Changes) -> Option<Vec<Message>> {
    let header = family.header();
    let mut messages = Vec::new();
    for (kind, flags, sets) in [(DELETE, 0, &changes.removed), (ADD, CREATE, &changes.added)] {
        for (set, elements) in sets {
            for chunk in elements.chunks(MAX_ELEMENTS_PER_MESSAGE) {
                let list: Option<Vec<Vec<u8>>> =
                    chunk.iter().map(|(key, value)| Some(nested(ELEMENT, &element(key, value)?))).collect();
                let message = Message::new(kind, flags, &header)
                    .attribute(TABLE, &text(table))
                    .attribute(SET, &text(set));
                messages.push(message.nested(ELEMENTS, &list?.concat()));
            }
        }
    }
    Some(messages)
}

pub(super) fn text(name: &str) -> Vec<u8> {
    [name.as_bytes(), b"\0"].concat()
}

fn element(key: &str, value: &str) -> Option<Vec<u8>> {
    let key = nested(KEY, &netlink::encode(VALUE, &fields(key)?));
    let data = match value {
        "" => return Some(key),
        "drop" => nested(VERDICT, &netlink::encode(CODE, &DROP.to_be_bytes())),
        _ => match value.strip_prefix("goto ") {
            Some(chain) => {
                let code = netlink::encode(CODE, &GOTO.to_be_bytes());
                nested(VERDICT, &[code, netlink::encode(CHAIN, &text(chain))].concat())
            }
            None => netlink::encode(VALUE, &fields(value)?),
        },
    };
    Some([key, nested(DATA, &data)].concat())
}

/// Encodes the parts of a key or value, each padded to four bytes: addresses, a protocol, a port, and an endpoint's
/// index, which `numgen` produces in host byte order.
fn fields(text: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut ports = 0;
    for part in text.split(" . ") {
        match part {
            "tcp" => bytes.extend([6, 0, 0, 0]),
            "udp" => bytes.extend([17, 0, 0, 0]),
            "sctp" => bytes.extend([132, 0, 0, 0]),
            // The name of a link.
            _ if part.starts_with('"') => {
                bytes.extend(part.trim_matches('"').bytes().chain(std::iter::repeat(0)).take(libc::IFNAMSIZ));
            }
            _ => match part.parse::<IpAddr>() {
                Ok(IpAddr::V4(address)) => bytes.extend(address.octets()),
                Ok(IpAddr::V6(address)) => bytes.extend(address.octets()),
                Err(_) if ports == 0 => {
                    ports += 1;
                    bytes.extend(part.parse::<u16>().ok()?.to_be_bytes());
                    bytes.extend([0, 0]);
                }
                Err(_) => bytes.extend(part.parse::<u32>().ok()?.to_ne_bytes()),
            },
        }
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    // As `nft --debug=netlink` shows the element
    // `10.96.0.1 . tcp . 80 . 1 : 127.0.0.1 . 8002` on a little-endian machine:
    // 0100600a 00000006 00005000 00000001 : 0100007f 0000421f.
    #[test]
    #[cfg(target_endian = "little")]
    fn fields_are_laid_out_as_nft_lays_them_out() {
        let words = |text: &str| -> Vec<u32> {
            fields(text).unwrap().chunks(4).map(|word| u32::from_ne_bytes(word.try_into().unwrap())).collect()
        };
        assert_eq!(words("10.96.0.1 . tcp . 80 . 1"), [0x0100_600a, 0x6, 0x5000, 0x1]);
        assert_eq!(words("127.0.0.1 . 8002"), [0x0100_007f, 0x421f]);
        assert_eq!(fields("10.0.0.0/8"), None);
    }
}
