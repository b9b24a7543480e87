//! The pod and Service ranges of a configuration that gives none. They follow the IP families of the first host.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;

use anyhow::{Context, Result};
use ipnet::IpNet;
use serde_json::Value;

use super::{ClusterConfig, read_text};
use crate::text::Text;

const FIELDS: [&str; 2] = ["podRanges", "serviceRanges"];

/// The ranges of one IP family. Each has room for 256 nodes and about 65,000 Services.
pub(super) struct Ranges {
    pub pods: IpNet,
    pub services: IpNet,
}

pub(super) const IPV4: Ranges = Ranges {
    pods: IpNet::new_assert(IpAddr::V4(Ipv4Addr::new(10, 244, 0, 0)), 16),
    services: IpNet::new_assert(IpAddr::V4(Ipv4Addr::new(10, 96, 0, 0)), 16),
};
const IPV6: Ranges = Ranges {
    pods: IpNet::new_assert(IpAddr::V6(Ipv6Addr::new(0xfd00, 0x10, 0x244, 0, 0, 0, 0, 0)), 56),
    services: IpNet::new_assert(IpAddr::V6(Ipv6Addr::new(0xfd00, 0x10, 0x96, 0, 0, 0, 0, 0)), 112),
};

/// A configuration as a user has written it.
#[derive(Default)]
pub struct ConfigFile {
    /// Has the IPv4 defaults in place of omitted ranges.
    pub config: ClusterConfig,
    pub has_ranges: bool,
}

impl ConfigFile {
    /// Reads and validates a file, and warns on standard error of extra flags that weaken the hardened profile.
    pub fn load(path: &Path) -> Result<Self> {
        let text = read_text(path)?;
        let directory = path.parent().unwrap_or(Path::new(""));
        let config = ClusterConfig::parse(&text, directory)
            .with_context(|| format!("cannot use {}", path.display()))?;

        config.hardening_warnings().iter().for_each(|warning| eprintln!("{warning}"));
        Ok(Self { config, has_ranges: gives_ranges(&text, "") })
    }

    /// The configuration, with the default ranges that `base` has in place of omitted ones.
    pub fn beside(mut self, base: &ClusterConfig) -> Result<ClusterConfig> {
        if !self.has_ranges {
            self.config.adopt_default_ranges(base);
            self.config.validate()?;
        }
        Ok(self.config)
    }

    /// Serializes the configuration as YAML, without the ranges if the user has left them out.
    pub fn to_yaml(&self) -> Result<String> {
        let mut document = serde_yaml::to_value(&self.config)?;
        if let Some(fields) = document.as_mapping_mut().filter(|_| !self.has_ranges) {
            fields.retain(|name, _| !name.as_str().is_some_and(|name| FIELDS.contains(&name)));
        }
        Ok(serde_yaml::to_string(&document)?)
    }
}

impl ClusterConfig {
    /// The defaults for a cluster whose hosts have addresses of these families, the primary one first.
    pub fn for_addresses(addresses: &[IpAddr]) -> Self {
        let Some(primary) = addresses.first() else { return Self::default() };
        let secondary = addresses.iter().find(|address| address.is_ipv4() != primary.is_ipv4());
        let ranges = || {
            let families = std::iter::once(primary).chain(secondary);
            families.map(|address| if address.is_ipv4() { IPV4 } else { IPV6 })
        };

        Self {
            pod_ranges: ranges().map(|ranges| Text(ranges.pods)).collect(),
            service_ranges: ranges().map(|ranges| Text(ranges.services)).collect(),
            ..Self::default()
        }
    }

    /// Reads and validates a file. One without ranges gets those of `base`, if they are defaults.
    pub fn load_beside(path: &Path, base: &Self) -> Result<Self> {
        ConfigFile::load(path)?.beside(base)
    }

    /// Takes the ranges of `base`, unless a user has chosen them.
    pub(crate) fn adopt_default_ranges(&mut self, base: &Self) {
        let defaults =
            Self::for_addresses(&Vec::from_iter(base.pod_ranges.iter().map(|range| range.0.addr())));
        if defaults.ranges().eq(base.ranges()) {
            self.pod_ranges = defaults.pod_ranges;
            self.service_ranges = defaults.service_ranges;
        }
    }
}

/// Whether the configuration at the JSON pointer `section` of a YAML file has either range.
pub(crate) fn gives_ranges(text: &str, section: &str) -> bool {
    // Only a file that is known to omit them gets other ranges.
    let Ok(documents) = api::yaml::typed::documents(text) else { return true };
    let is_given = |config: &Value| FIELDS.iter().any(|field| !config[field].is_null());
    documents.iter().any(|document| {
        document.decode::<Value>().map_or(true, |file| file.pointer(section).is_some_and(is_given))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::text::comma_separated;

    fn base(addresses: &str) -> ClusterConfig {
        ClusterConfig::for_addresses(&Vec::from_iter(addresses.split(',').map(|text| text.parse().unwrap())))
    }

    fn load(fields: &str) -> ConfigFile {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, format!("apiVersion: wladm/v1\nkind: ClusterConfig\n{fields}")).unwrap();
        ConfigFile::load(file.path()).unwrap()
    }

    #[test]
    fn omitted_ranges_follow_the_hosts_families_and_given_ones_stay() {
        for (addresses, fields, expected) in [
            ("192.0.2.1", "", "10.244.0.0/16,10.96.0.0/16"),
            ("2001:db8::1", "name: a", "fd00:10:244::/56,fd00:10:96::/112"),
            ("2001:db8::1,192.0.2.1", "", "fd00:10:244::/56,10.244.0.0/16,fd00:10:96::/112,10.96.0.0/16"),
            ("2001:db8::1", "podRanges: [10.244.0.0/16]", "10.244.0.0/16,10.96.0.0/16"),
        ] {
            let config = load(fields).beside(&base(addresses)).unwrap();
            assert_eq!(comma_separated(config.ranges()), expected, "{addresses} with {fields}");
        }
    }

    #[test]
    fn ranges_that_a_user_chose_are_not_adopted() {
        let running = load("podRanges: [10.1.0.0/16]").config;
        assert!(load("").beside(&running).unwrap().validate_change(&running).is_err());
    }

    #[test]
    fn omitted_ranges_stay_omitted_on_their_way_to_a_host() {
        for (fields, expected) in [("", false), ("serviceRanges: [10.96.0.0/16]", true)] {
            assert_eq!(gives_ranges(&load(fields).to_yaml().unwrap(), ""), expected);
        }
    }
}
