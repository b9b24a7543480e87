//! The upgrade journal: the previous release, and an upgrade that has not ended.

use std::path::{Path, PathBuf};

use anyhow::Result;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::format::Format;
use crate::node::host::Host;
use crate::node::journal::JournalFile;
use crate::node::release;
use crate::node::supervisor::Supervisor;
use crate::node::{Binaries, Service, runtime, services};

/// Written before each change that it describes. It holds registry passwords, so it is kept as a secret.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Journal {
    /// The release that `--rollback` returns to.
    pub previous: Option<Release>,
    pub pending: Option<Pending>,
}

/// An upgrade that has begun.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Pending {
    pub from: Release,
    pub to: Release,
    /// Whether the upgrade is being rolled back to `from`.
    pub is_undoing: bool,
    /// Whether the two releases configure containerd differently.
    pub restarts_runtime: bool,
}

/// Binaries, and how a host runs them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Release {
    #[serde(rename = "programs")]
    pub binaries: Binaries,
    pub wladm: PathBuf,
    pub services: Vec<Service>,
    /// containerd's configuration file.
    pub runtime_config: Option<String>,
    /// What the flags and that file were derived from.
    inputs: Value,
}

impl JournalFile for Journal {
    const PATH: &str = "/var/lib/windlass/releases/upgrade.json";
    const FORMAT: Format = Format { name: "upgrade journal", version: 1 };
    const IS_SECRET: bool = true;
}

impl Journal {
    pub fn open(host: &Host) -> Result<Self> {
        Ok(Self::find(host)?.unwrap_or_default())
    }
}

impl Release {
    /// What `host` runs now, with the flags that an earlier wladm may have written.
    pub fn installed(host: &Host) -> Result<Self> {
        let mut installed = host.supervisor.installed()?;
        let order = services::desired(host);
        installed.sort_by_key(|service| order.iter().position(|one| one.name == service.name));
        Self::with(host, installed)
    }

    /// What `host` would run with these binaries.
    pub fn planned(host: &Host, binaries: Binaries, wladm: PathBuf) -> Result<Self> {
        let host = Host { binaries, wladm, ..host.clone() };
        Self::with(&host, services::desired(&host))
    }

    fn with(host: &Host, services: Vec<Service>) -> Result<Self> {
        Ok(Self {
            binaries: host.binaries.clone(),
            wladm: host.wladm.clone(),
            services,
            runtime_config: runtime::read_config(host)?,
            inputs: inputs(host),
        })
    }

    /// This release for `host` as it is now: a rollback must not take back a `wladm config apply`.
    pub fn refreshed(self, host: &Host) -> Result<Self> {
        if self.inputs == inputs(host) { Ok(self) } else { Self::planned(host, self.binaries, self.wladm) }
    }

    /// Whether an upgrade to `source` by this wladm would give these binaries.
    pub fn is_of(&self, source: &Path, supervisor: Supervisor) -> Result<bool> {
        if release::is_copied(source, supervisor) {
            return release::is_copy(&self.binaries.directory, source);
        }
        Ok(self.binaries.directory == source && self.wladm == std::env::current_exe()?)
    }
}

fn inputs(host: &Host) -> Value {
    let mut inputs = vec![json!(host.cluster.config), json!(host.machine), json!(host.store)];
    // The journals of earlier releases have no settings.
    inputs.extend((host.settings != Default::default()).then(|| json!(host.settings)));
    inputs.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Component;

    #[test]
    fn a_rollback_has_the_earlier_flags_unless_the_configuration_has_changed() {
        let root = tempfile::tempdir().unwrap();
        let mut host = Host::example(root.path());
        let mut earlier = Release::planned(&host, host.binaries.clone(), host.wladm.clone()).unwrap();
        earlier.services.last_mut().unwrap().arguments = vec!["--earlier".to_owned()];
        Journal { previous: Some(earlier), pending: None }.save(&host).unwrap();
        host.binaries.directory = "/newer".into();
        let proxy = |host: &Host| {
            let previous = Journal::open(host).unwrap().previous.unwrap();
            previous.refreshed(host).unwrap().services.pop().unwrap()
        };
        assert_eq!(proxy(&host).arguments, ["--earlier"]);

        host.cluster.config.extra_flags.insert(Component::Proxy, vec!["--v=4".to_owned()]);
        assert_eq!(proxy(&host).arguments.last().unwrap(), "--v=4");
        assert_eq!(proxy(&host).binary, Path::new("/nonexistent/windlass-proxy"));
    }
}
