//! Encodes the rules that record an IPv6 client's endpoint, which libnftables before 1.0.9 cannot compile: it reserves
//! 16 bytes for the key of a map that a rule updates, and aborts the process if the key is longer.

use std::time::Duration;

use super::Family;
use super::clear::AFFINITY;
use super::wire::{TABLE, text};
use netlink::{CREATE, Message, encode, nested};

/// `NFT_MSG_NEWRULE`, with `NLM_F_APPEND` and the rule's attributes.
const ADD_RULE: u16 = 10 << 8 | 6;
const APPEND: u16 = 0x800;
const CHAIN: u16 = 2;
const EXPRESSIONS: u16 = 4;

/// `NFT_REG32_00`. A register has four bytes, so an address takes four.
const KEY_REGISTER: u32 = 8;
const VALUE_REGISTER: u32 = KEY_REGISTER + 10;

/// `NFT_PAYLOAD_NETWORK_HEADER` or `NFT_PAYLOAD_TRANSPORT_HEADER`, the offset and the length.
const SOURCE_ADDRESS: [u32; 3] = [1, 8, 16];
const DESTINATION_ADDRESS: [u32; 3] = [1, 24, 16];
const DESTINATION_PORT: [u32; 3] = [2, 2, 2];
/// `NFT_META_L4PROTO`, `NFT_CT_DST_IP6` and `NFT_CT_PROTO_DST`.
const META_PROTOCOL: u32 = 16;
const CT_ADDRESS: u32 = 22;
const CT_PORT: u32 = 12;
/// `IP_CT_DIR_ORIGINAL`, `NFT_CMP_EQ` and `NFT_DYNSET_OP_UPDATE`.
const ORIGINAL: u8 = 0;
const EQUAL: u32 = 0;
const UPDATE: u32 = 1;
/// TCP, UDP and SCTP.
const PROTOCOLS: [u8; 3] = [6, 17, 132];

/// The messages that append this rule to a chain, once for each protocol:
///
/// ```text
/// meta l4proto PROTOCOL update @affinity { ip6 saddr . ct original ip6 daddr . meta l4proto . ct original proto-dst
///     timeout TIMEOUT : ip6 daddr . th dport }
/// ```
pub(super) fn rules(table: &str, chain: &str, timeout: Duration) -> [Message; 3] {
    PROTOCOLS.map(|number| {
        let expressions = [
            protocol(KEY_REGISTER),
            equals(KEY_REGISTER, number),
            payload(KEY_REGISTER, SOURCE_ADDRESS),
            original(KEY_REGISTER + 4, CT_ADDRESS),
            protocol(KEY_REGISTER + 8),
            original(KEY_REGISTER + 9, CT_PORT),
            payload(VALUE_REGISTER, DESTINATION_ADDRESS),
            payload(VALUE_REGISTER + 4, DESTINATION_PORT),
            update(timeout),
        ];

        Message::new(ADD_RULE, CREATE | APPEND, &Family::V6.header())
            .attribute(TABLE, &text(table))
            .attribute(CHAIN, &text(chain))
            .nested(EXPRESSIONS, &expressions.concat())
    })
}

fn protocol(register: u32) -> Vec<u8> {
    expression("meta", &[word(1, register), word(2, META_PROTOCOL)])
}

fn equals(register: u32, value: u8) -> Vec<u8> {
    expression("cmp", &[word(1, register), word(2, EQUAL), nested(3, &encode(1, &[value]))])
}

fn payload(register: u32, [header, offset, length]: [u32; 3]) -> Vec<u8> {
    expression("payload", &[word(1, register), word(2, header), word(3, offset), word(4, length)])
}

fn original(register: u32, key: u32) -> Vec<u8> {
    expression("ct", &[word(1, register), word(2, key), encode(3, &[ORIGINAL])])
}

fn update(timeout: Duration) -> Vec<u8> {
    let milliseconds = timeout.as_secs() * 1000;
    let attributes = [
        encode(1, &text(AFFINITY)),
        word(3, UPDATE),
        word(4, KEY_REGISTER),
        word(5, VALUE_REGISTER),
        encode(6, &milliseconds.to_be_bytes()),
    ];
    expression("dynset", &attributes)
}

/// An element of a rule's list. Each kind of expression numbers its own attributes, in `linux/netfilter/nf_tables.h`.
fn expression(name: &str, attributes: &[Vec<u8>]) -> Vec<u8> {
    nested(1, &[encode(1, &text(name)), nested(2, &attributes.concat())].concat())
}

fn word(attribute: u16, value: u32) -> Vec<u8> {
    encode(attribute, &value.to_be_bytes())
}
