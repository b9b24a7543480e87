//! The IP families of a lab, and the addresses and ranges that follow from them.

use std::net::{IpAddr, Ipv4Addr};

use anyhow::{Result, ensure};
use clap::ValueEnum;
use deploy::config::Config;
use deploy::text::Text;
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};

use crate::subnet;

const IPV6_POD_RANGE: &str = "fd00:10:244::/56";
const IPV6_SERVICE_RANGE: &str = "fd00:10:96::/112";

/// The value of `lab up --ip-family`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum IpFamilies {
    /// IPv4 alone.
    #[default]
    Ipv4,
    /// IPv6 alone.
    Ipv6,
    /// Both, with IPv4 first.
    Dual,
    /// Both, with IPv6 first.
    DualIpv6,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Family {
    V4,
    V6,
}

impl IpFamilies {
    /// The families, the primary one first.
    pub(crate) fn all(self) -> impl Iterator<Item = Family> {
        let secondary = match self {
            Self::Ipv4 | Self::Ipv6 => None,
            Self::Dual => Some(Family::V6),
            Self::DualIpv6 => Some(Family::V4),
        };
        std::iter::once(self.primary()).chain(secondary)
    }

    pub(crate) fn primary(self) -> Family {
        match self {
            Self::Ipv4 | Self::Dual => Family::V4,
            Self::Ipv6 | Self::DualIpv6 => Family::V6,
        }
    }

    pub(crate) fn has(self, family: Family) -> bool {
        self.all().any(|own| own == family)
    }

    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Replaces the default pod and Service ranges with one of each family.
    pub(crate) fn set_default_ranges(self, config: &mut Config) {
        let defaults = Config::default();
        for (ranges, ipv4, ipv6) in [
            (&mut config.pod_ranges, defaults.pod_ranges, IPV6_POD_RANGE),
            (&mut config.service_ranges, defaults.service_ranges, IPV6_SERVICE_RANGE),
        ] {
            if *ranges == ipv4 {
                let of = |family| match family {
                    Family::V4 => ipv4[0],
                    Family::V6 => Text(ipv6.parse().expect("the constant is a CIDR")),
                };
                *ranges = self.all().map(of).collect();
            }
        }
    }

    /// Fails unless the hosts have the addresses for a cluster with these ranges.
    pub(crate) fn check_ranges(self, config: &Config) -> Result<()> {
        let mut config = config.clone();
        self.set_default_ranges(&mut config);

        for (field, ranges) in [("podRanges", config.pod_ranges), ("serviceRanges", config.service_ranges)] {
            let wanted = Vec::from_iter(ranges.iter().map(|range| Family::of(range.0.addr())));
            let flag = match wanted[..] {
                [Family::V6] => "ipv6",
                [Family::V6, ..] => "dual-ipv6",
                [_, _] => "dual",
                _ => "ipv4",
            };
            ensure!(
                Vec::from_iter(self.all()).starts_with(&wanted),
                "the {field} of --config need a lab with --ip-family {flag}"
            );
        }
        Ok(())
    }
}

impl Family {
    pub(crate) fn of(address: IpAddr) -> Self {
        if address.is_ipv4() { Self::V4 } else { Self::V6 }
    }

    /// The address in this family of the host that has `address` in IPv4.
    pub(crate) fn address(self, address: Ipv4Addr) -> IpAddr {
        match self {
            Self::V4 => address.into(),
            Self::V6 => subnet::to_ipv6(address).into(),
        }
    }

    /// The subnet in this family of the hosts that have `subnet` in IPv4.
    pub(crate) fn subnet(self, subnet: Ipv4Net) -> IpNet {
        match self {
            Self::V4 => subnet.into(),
            Self::V6 => Ipv6Net::new_assert(subnet::to_ipv6(subnet.network()), 64).trunc().into(),
        }
    }

    /// The option that selects this family for `ip`.
    pub(crate) fn ip_option(self) -> &'static str {
        match self {
            Self::V4 => "-4",
            Self::V6 => "-6",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_configurations_own_ranges_must_fit_the_hosts() {
        let ranges = |list: &[&str]| Vec::from_iter(list.iter().map(|range| Text(range.parse().unwrap())));
        let ipv6 = Config {
            pod_ranges: ranges(&["fd01::/56"]),
            service_ranges: ranges(&["fd02::/112"]),
            ..Config::default()
        };

        for (families, fits) in [
            (IpFamilies::Ipv4, false),
            (IpFamilies::Ipv6, true),
            (IpFamilies::Dual, false),
            (IpFamilies::DualIpv6, true),
        ] {
            families.check_ranges(&Config::default()).unwrap();
            let error = families.check_ranges(&ipv6).err().map(|error| error.to_string());
            let expected = "the podRanges of --config need a lab with --ip-family ipv6";
            assert_eq!(error.as_deref(), (!fits).then_some(expected), "{families:?}");
        }
    }
}
