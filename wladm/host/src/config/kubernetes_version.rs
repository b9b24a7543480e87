//! `kubernetesVersion`: the Kubernetes release that a cluster serves.
//!
//! In a user's file, an absent field means the cluster's present release, or the latest for a new cluster. In a stored
//! configuration it means 1.36, as in the data of every release that had no such field.

use anyhow::{Result, ensure};
use api::Release;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

use super::ClusterConfig;

/// The daemons' flag for the release.
pub(crate) const FLAG: &str = "emulated-version";

/// A release in a configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KubernetesVersion(pub Release);

impl ClusterConfig {
    /// The release of a cluster that has stored this configuration.
    pub fn release(&self) -> Release {
        self.kubernetes_version.map_or(Release::DEFAULT, |version| version.0)
    }

    /// Turns a user's configuration into one to store: without `kubernetesVersion`, it gets the release of `running`.
    pub fn keep_release_of(&mut self, running: &Self) {
        self.default_release(running.release());
    }

    /// Turns a user's configuration into one to store: without `kubernetesVersion`, it gets `default`.
    pub fn default_release(&mut self, default: Release) {
        self.set_release(self.kubernetes_version.map_or(default, |version| version.0));
    }

    pub fn set_release(&mut self, release: Release) {
        self.kubernetes_version = (release != Release::DEFAULT).then_some(KubernetesVersion(release));
    }

    /// Fails if an extra flag selects a release, which would skip the checks and the backup of a raise. Upstream's
    /// binaries take older releases, and keep that flag.
    pub fn validate_release_flags(&self) -> Result<()> {
        for component in self.extra_flags.keys() {
            let value = self.extra_flag(*component, FLAG).unwrap_or_default();
            let release = value.trim_start_matches("kube=").parse::<Release>();
            ensure!(
                release.is_err() || release == Ok(Release::DEFAULT) && self.release() == Release::DEFAULT,
                "extraFlags.{}: remove --{FLAG}, and set kubernetesVersion",
                component.name()
            );
        }
        Ok(())
    }
}

impl Serialize for KubernetesVersion {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.0.name())
    }
}

impl<'de> Deserialize<'de> for KubernetesVersion {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // Without quotes, YAML reads 1.37 as a number, and 1.40 as 1.4.
        let release = match Value::deserialize(deserializer)? {
            Value::String(text) => text.parse::<Release>().ok(),
            value => {
                Release::ALL.iter().copied().find(|release| release.name().parse().ok() == value.as_f64())
            }
        };
        let names = Vec::from_iter(Release::ALL.iter().map(|release| release.name())).join(" or ");
        release.map(Self).ok_or_else(|| D::Error::custom(format!("kubernetesVersion must be {names}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(fields: &str) -> Result<ClusterConfig> {
        ClusterConfig::parse(&format!("apiVersion: wladm/v1\nkind: ClusterConfig\n{fields}"), "".as_ref())
    }

    #[test]
    fn an_absent_field_keeps_the_release_and_1_36_is_never_stored() {
        for (fields, running, expected) in [
            ("", Release::V1_36, None),
            ("", Release::V1_37, Some("1.37")),
            ("kubernetesVersion: 1.36", Release::V1_36, None),
            ("kubernetesVersion: '1.36'", Release::V1_37, None),
            ("kubernetesVersion: 1.37", Release::V1_36, Some("1.37")),
            ("kubernetesVersion: v1.37", Release::V1_36, Some("1.37")),
        ] {
            let mut config = parse(fields).unwrap();
            config.default_release(running);

            assert_eq!(serde_json::json!(config)["kubernetesVersion"].as_str(), expected, "{fields}");
        }
    }

    #[test]
    fn other_values_and_the_flag_are_rejected() {
        for value in ["1.38", "1.37.3", "1.35", "latest", "[1.37]"] {
            let error = parse(&format!("kubernetesVersion: {value}")).unwrap_err().to_string();
            assert!(error.contains("kubernetesVersion must be 1.36 or 1.37"), "{value}: {error}");
        }

        let with_flag =
            |value: &str| parse(&format!("extraFlags: {{apiserver: [--emulated-version={value}]}}"));
        assert!(with_flag("kube=1.37").unwrap_err().to_string().contains("set kubernetesVersion"));
        with_flag("1.33").unwrap();
    }
}
