//! The fields that the wladm of the previous release cannot read. An agent that fails to decode the stored configuration
//! stops following it, so such a field needs all hosts upgraded, and blocks a rollback.

use anyhow::{Result, ensure};

use super::ClusterConfig;
use crate::text::comma_separated;

/// Empty while the previous release reads every field.
pub const NEW_FIELDS: NewFields = NewFields(&[]);

pub struct NewFields(&'static [NewField]);

/// A field, or a kind of value, that came after the previous release.
struct NewField {
    name: &'static str,
    /// The first release that reads it.
    since: [u64; 3],
    is_set: fn(&ClusterConfig) -> bool,
}

impl NewFields {
    /// Whether `new` has a field that `running` does not have yet.
    pub fn are_added(&self, running: &ClusterConfig, new: &ClusterConfig) -> bool {
        self.0.iter().any(|field| field.is_added(running, new))
    }

    /// Fails if a wladm of `release` could not read `config`, and names the fields to remove.
    pub(crate) fn ensure_readable_by(&self, config: &ClusterConfig, release: &[u64]) -> Result<()> {
        let unknown = self.0.iter().filter(|field| (field.is_set)(config) && !field.is_read_by(release));
        let unknown = Vec::from_iter(unknown.map(|field| field.name)).join(", ");
        ensure!(
            unknown.is_empty(),
            "that release cannot read the cluster's configuration, so nothing was changed. First remove {unknown} \
             from it, with `wladm config apply --all FILE` or in the cluster file"
        );
        Ok(())
    }

    /// Fails if the change from `running` to `new` adds a field that one of `hosts` cannot read. Each host has its name
    /// and its release, which is empty if it is unknown.
    pub fn ensure_hosts_can_read<'a>(
        &self,
        running: &ClusterConfig,
        new: &ClusterConfig,
        hosts: impl IntoIterator<Item = (&'a str, Vec<u64>)>,
    ) -> Result<()> {
        let hosts = Vec::from_iter(hosts);

        for field in self.0.iter().filter(|field| field.is_added(running, new)) {
            let behind = hosts.iter().filter(|(_, release)| !field.is_read_by(release));
            let behind = comma_separated(behind.map(|(name, _)| name));
            ensure!(
                behind.is_empty(),
                "{} needs release {} on every host: first upgrade {behind}, or remove a host that is gone",
                field.name,
                field.since.map(|part| part.to_string()).join(".")
            );
        }
        Ok(())
    }
}

impl NewField {
    fn is_added(&self, running: &ClusterConfig, new: &ClusterConfig) -> bool {
        (self.is_set)(new) && !(self.is_set)(running)
    }

    fn is_read_by(&self, release: &[u64]) -> bool {
        *release >= self.since[..]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIELDS: NewFields = NewFields(&[
        NewField { name: "podMTU", since: [0, 9, 0], is_set: |config| config.pod_mtu.is_some() },
        NewField { name: "virtualIP", since: [0, 9, 0], is_set: |config| config.virtual_ip.is_some() },
    ]);

    fn config(fields: &str) -> ClusterConfig {
        serde_yaml::from_str(&format!("{{{fields}}}")).unwrap()
    }

    #[test]
    fn a_new_field_waits_for_every_host() {
        let hosts =
            || [("cp1", vec![0, 10, 0]), ("w1", vec![0, 9, 0]), ("w2", vec![0, 8, 0]), ("w3", Vec::new())];
        let wanted = config("podMTU: 1400");

        let error = FIELDS.ensure_hosts_can_read(&config(""), &wanted, hosts()).unwrap_err().to_string();
        assert!(error.starts_with("podMTU needs release 0.9.0"), "{error}");
        assert!(error.contains("upgrade w2,w3,"), "{error}");
        FIELDS.ensure_hosts_can_read(&config(""), &wanted, hosts().into_iter().take(2)).unwrap();

        // A host that has gone silent must not block the removal of a field, or any other edit.
        FIELDS.ensure_hosts_can_read(&config("podMTU: 1300"), &wanted, hosts()).unwrap();
        FIELDS.ensure_hosts_can_read(&wanted, &config("name: other"), hosts()).unwrap();
    }

    #[test]
    fn a_rollback_names_every_field_to_remove() {
        let running = config("podMTU: 1400, virtualIP: 192.0.2.10");

        let error = FIELDS.ensure_readable_by(&running, &[0, 8, 0]).unwrap_err().to_string();
        assert!(error.contains("remove podMTU, virtualIP from"), "{error}");
        FIELDS.ensure_readable_by(&running, &[0, 9, 0]).unwrap();
        FIELDS.ensure_readable_by(&config(""), &[0, 8, 0]).unwrap();
    }
}
