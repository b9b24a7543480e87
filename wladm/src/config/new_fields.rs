//! The fields that the wladm of an earlier release cannot read. An agent that fails to decode the stored configuration
//! stops following it, so such a field needs all hosts upgraded, and blocks a rollback.

use anyhow::{Result, ensure};

use super::ClusterConfig;
use crate::text::comma_separated;

/// A field, or a kind of value, that came after release 0.4.0.
#[derive(Clone, Copy)]
pub(crate) struct NewField {
    name: &'static str,
    /// The first release that reads it.
    since: [u64; 3],
    is_set: fn(&ClusterConfig) -> bool,
}

const TABLE: [NewField; 5] = [
    NewField {
        name: "kubernetesVersion",
        since: [0, 5, 0],
        is_set: |config| config.kubernetes_version.is_some(),
    },
    NewField {
        name: "backup.consistentCopies",
        since: [0, 5, 0],
        is_set: |config| config.backup.consistent_copies.is_some(),
    },
    NewField { name: "backup.restic", since: [0, 5, 0], is_set: |config| config.backup.restic.is_some() },
    NewField { name: "podMTU", since: [0, 5, 0], is_set: |config| config.pod_mtu.is_some() },
    NewField {
        name: "an IPv6 virtualIP",
        since: [0, 5, 0],
        is_set: |config| config.virtual_ip.is_some_and(|address| address.is_ipv6()),
    },
];

impl ClusterConfig {
    /// Whether it has a field that the wladm of release 0.4.0 cannot read.
    pub fn has_new_fields(&self) -> bool {
        self.new_fields().next().is_some()
    }

    pub(crate) fn new_fields(&self) -> impl Iterator<Item = NewField> {
        TABLE.into_iter().filter(|field| (field.is_set)(self))
    }

    /// The new fields that `running` does not have yet.
    pub(crate) fn added_fields(&self, running: &Self) -> impl Iterator<Item = NewField> {
        self.new_fields().filter(|field| !(field.is_set)(running))
    }

    /// Fails if a wladm of `release` could not read this configuration, and names the fields to remove.
    pub(crate) fn ensure_readable_by(&self, release: &[u64]) -> Result<()> {
        let unknown = names(self.new_fields().filter(|field| !field.is_read_by(release)));
        ensure!(
            unknown.is_empty(),
            "that release cannot read the cluster's configuration, so nothing was changed. First remove {unknown} \
             from it, with `wladm config apply --all FILE` or in the cluster file"
        );
        Ok(())
    }

    /// Fails if the change from `running` adds a field that one of `hosts` cannot read. Each host has its name and its
    /// release, which is empty if it is unknown.
    pub(crate) fn ensure_hosts_can_read<'a>(
        &self,
        running: &Self,
        hosts: impl IntoIterator<Item = (&'a str, Vec<u64>)>,
    ) -> Result<()> {
        let hosts = Vec::from_iter(hosts);

        for field in self.added_fields(running) {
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
    fn is_read_by(&self, release: &[u64]) -> bool {
        *release >= self.since[..]
    }
}

/// The names of `fields`, for a message; empty if there are none.
fn names(fields: impl Iterator<Item = NewField>) -> String {
    Vec::from_iter(fields.map(|field| field.name)).join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(fields: &str) -> ClusterConfig {
        serde_yaml::from_str(&format!("{{{fields}}}")).unwrap()
    }

    #[test]
    fn a_new_field_waits_for_every_host() {
        let hosts =
            || [("cp1", vec![0, 10, 0]), ("w1", vec![0, 5, 0]), ("w2", vec![0, 4, 0]), ("w3", Vec::new())];
        let wanted = config("backup: {consistentCopies: false}");

        let error = wanted.ensure_hosts_can_read(&config(""), hosts()).unwrap_err().to_string();
        assert!(error.starts_with("backup.consistentCopies needs release 0.5.0"), "{error}");
        assert!(error.contains("upgrade w2,w3,"), "{error}");
        wanted.ensure_hosts_can_read(&config(""), hosts().into_iter().take(2)).unwrap();

        // A host that has gone silent must not block the removal of a field, or any other edit.
        wanted.ensure_hosts_can_read(&config("backup: {consistentCopies: true}"), hosts()).unwrap();
        config("virtualIP: 192.0.2.10").ensure_hosts_can_read(&wanted, hosts()).unwrap();
    }

    #[test]
    fn a_rollback_names_every_field_to_remove() {
        let running = config("podMTU: 1400, virtualIP: '2001:db8::10', backup: {consistentCopies: true}");

        let error = running.ensure_readable_by(&[0, 4, 0]).unwrap_err().to_string();
        assert!(error.contains("remove backup.consistentCopies, podMTU, an IPv6 virtualIP from"), "{error}");
        running.ensure_readable_by(&[0, 5, 0]).unwrap();
        config("virtualIP: 192.0.2.10").ensure_readable_by(&[0, 4, 0]).unwrap();
    }
}
