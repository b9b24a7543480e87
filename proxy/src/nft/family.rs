//! The two IP families, and their nftables keywords.

use std::net::IpAddr;

use ipnet::IpNet;

/// IPv4 or IPv6. Each has a table of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Family {
    /// IPv4.
    V4,
    /// IPv6.
    V6,
}

impl Family {
    /// Both families.
    pub(crate) const ALL: [Self; 2] = [Self::V4, Self::V6];

    /// The family of an address.
    pub(crate) fn of(address: IpAddr) -> Self {
        if address.is_ipv4() { Self::V4 } else { Self::V6 }
    }

    /// The family of a range.
    pub(crate) fn of_range(range: &IpNet) -> Self {
        Self::of(range.addr())
    }

    /// The nftables keyword, as in `table ip` and `ip saddr`.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::V4 => "ip",
            Self::V6 => "ip6",
        }
    }

    /// `struct nfgenmsg`, with which an nftables message about this family begins.
    pub(crate) fn header(self) -> [u8; 4] {
        let number = if self == Self::V4 { libc::NFPROTO_IPV4 } else { libc::NFPROTO_IPV6 };
        [u8::try_from(number).expect("families are numbered below 256"), 0, 0, 0]
    }

    /// The type of an address in a set.
    pub(crate) fn address_type(self) -> &'static str {
        match self {
            Self::V4 => "ipv4_addr",
            Self::V6 => "ipv6_addr",
        }
    }

    /// The addresses of the loopback interface.
    pub(crate) fn loopback(self) -> &'static str {
        match self {
            Self::V4 => "127.0.0.0/8",
            Self::V6 => "::1",
        }
    }

    /// The family's name in the API and in metrics.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::V4 => "IPv4",
            Self::V6 => "IPv6",
        }
    }
}
