//! The CEL libraries for IP addresses and CIDRs.

use std::net::IpAddr;

use ipnet::IpNet;

use super::{EvalResult, Function, Opaque, no_overload, receiver};
use crate::cel::value::Value;

macro_rules! is_address {
    ($name:literal, $test:expr) => {
        ($name, |args| {
            let test: fn(&IpAddr) -> bool = $test;
            match receiver(args) {
                Some(Opaque::Ip(address)) => Ok(Value::Bool(test(address))),
                _ => no_overload(),
            }
        })
    };
}

pub(super) const FUNCTIONS: &[(&str, Function)] = &[
    ("ip", |args| match args {
        [Value::String(text)] => parse_ip(text).map(|address| Value::opaque(Opaque::Ip(address))),
        _ => match receiver(args) {
            Some(Opaque::Cidr(network)) => Ok(Value::opaque(Opaque::Ip(network.addr()))),
            _ => no_overload(),
        },
    }),
    ("isIP", |args| with_string(args, |text| Ok(Value::Bool(parse_ip(text).is_ok())))),
    ("ip.isCanonical", |args| with_string(args, |text| Ok(Value::Bool(parse_ip(text)?.to_string() == text)))),
    ("cidr", |args| with_string(args, |text| Ok(Value::opaque(Opaque::Cidr(parse_cidr(text)?))))),
    ("isCIDR", |args| with_string(args, |text| Ok(Value::Bool(parse_cidr(text).is_ok())))),
    ("family", |args| match receiver(args) {
        Some(Opaque::Ip(address)) => Ok(Value::Int(if address.is_ipv4() { 4 } else { 6 })),
        _ => no_overload(),
    }),
    is_address!("isUnspecified", IpAddr::is_unspecified),
    is_address!("isLoopback", IpAddr::is_loopback),
    is_address!("isLinkLocalMulticast", is_local_multicast),
    is_address!("isLinkLocalUnicast", is_link_local),
    is_address!("isGlobalUnicast", |address| {
        let is_broadcast = matches!(address, IpAddr::V4(address) if address.is_broadcast());
        !(is_broadcast
            || address.is_unspecified()
            || address.is_loopback()
            || address.is_multicast()
            || is_link_local(address))
    }),
    ("prefixLength", |args| match receiver(args) {
        Some(Opaque::Cidr(network)) => Ok(Value::Int(network.prefix_len().into())),
        _ => no_overload(),
    }),
    ("masked", |args| match receiver(args) {
        Some(Opaque::Cidr(network)) => Ok(Value::opaque(Opaque::Cidr(network.trunc()))),
        _ => no_overload(),
    }),
    ("containsIP", |args| {
        let other = match &args[1] {
            Value::String(text) => parse_ip(text)?,
            other => match receiver(std::slice::from_ref(other)) {
                Some(Opaque::Ip(address)) => *address,
                _ => return no_overload(),
            },
        };
        match receiver(args) {
            Some(Opaque::Cidr(network)) => Ok(Value::Bool(network.contains(&other))),
            _ => no_overload(),
        }
    }),
    ("containsCIDR", |args| {
        let other = match &args[1] {
            Value::String(text) => parse_cidr(text)?,
            other => match receiver(std::slice::from_ref(other)) {
                Some(Opaque::Cidr(network)) => *network,
                _ => return no_overload(),
            },
        };
        match receiver(args) {
            Some(Opaque::Cidr(network)) => {
                let is_inside = network.prefix_len() <= other.prefix_len() && network.contains(&other.addr());
                Ok(Value::Bool(is_inside))
            }
            _ => no_overload(),
        }
    }),
];

fn is_local_multicast(address: &IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.octets().starts_with(&[224, 0, 0]),
        IpAddr::V6(address) => address.segments()[0] & 0xff0f == 0xff02,
    }
}

fn is_link_local(address: &IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    }
}

fn with_string<'a>(args: &[Value<'a>], apply: fn(&str) -> EvalResult<'a>) -> EvalResult<'a> {
    match args {
        [Value::String(text)] => apply(text),
        _ => no_overload(),
    }
}

fn parse_ip(text: &str) -> Result<IpAddr, String> {
    let msg = match text.parse() {
        Ok(IpAddr::V6(address)) if address.to_ipv4_mapped().is_some() => {
            "IPv4-mapped IPv6 address is not allowed"
        }
        Ok(address) => return Ok(address),
        Err(_) if text.contains('%') => "IP address with zone value is not allowed",
        Err(_) => "unable to parse IP",
    };
    Err(format!("IP Address {text:?} parse error during conversion from string: {msg}"))
}

fn parse_cidr(text: &str) -> Result<IpNet, String> {
    let parsed: Option<IpNet> = text.parse().ok();
    parsed.ok_or_else(|| {
        format!("network address parse error during conversion from string: netip.ParsePrefix({text:?}): unable to parse")
    })
}
