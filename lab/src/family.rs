//! The IP families of a lab, and the addresses and ranges that follow from them.

use std::net::{IpAddr, Ipv4Addr};

use anyhow::{Result, ensure};
use clap::ValueEnum;
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};
use wladm_host::config::ClusterConfig;

use crate::subnet;

/// The value of `lab up --ip-family`. `Dual` has IPv4 first, and `DualIpv6` has IPv6 first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum IpFamilies {
    #[default]
    Ipv4,
    Ipv6,
    Dual,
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

    /// The default configuration, with a pod and a Service range of each family.
    pub(crate) fn default_config(self) -> ClusterConfig {
        let addresses = self.all().map(|family| family.address(Ipv4Addr::UNSPECIFIED));
        ClusterConfig::for_addresses(&Vec::from_iter(addresses))
    }

    /// Fails unless the hosts have the addresses for a cluster with these ranges.
    pub(crate) fn check_ranges(self, config: &ClusterConfig) -> Result<()> {
        let wanted = Vec::from_iter(config.service_ranges.iter().map(|range| Family::of(range.0.addr())));
        let flag = match wanted[..] {
            [Family::V6] => "ipv6",
            [Family::V6, ..] => "dual-ipv6",
            [_, _] => "dual",
            _ => "ipv4",
        };
        ensure!(
            Vec::from_iter(self.all()).starts_with(&wanted),
            "the ranges of --config need a lab with --ip-family {flag}"
        );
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
        let ipv6 = IpFamilies::Ipv6.default_config();
        for (families, fits) in [
            (IpFamilies::Ipv4, false),
            (IpFamilies::Ipv6, true),
            (IpFamilies::Dual, false),
            (IpFamilies::DualIpv6, true),
        ] {
            families.check_ranges(&families.default_config()).unwrap();
            let error = families.check_ranges(&ipv6).err().map(|error| error.to_string());
            let expected = "the ranges of --config need a lab with --ip-family ipv6";
            assert_eq!(error.as_deref(), (!fits).then_some(expected), "{families:?}");
        }
    }
}
