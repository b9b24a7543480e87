//! The fence of a store member: its servers are uninstalled, its data stays, and no command starts them by accident.

use std::path::Path;

use anyhow::{Result, bail};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::config::Component;
use crate::format::Format;
use crate::node::host::Host;
use crate::node::ingress;
use crate::node::journal::JournalFile;

/// `fenced.json`, which exists while the member must not serve.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Fence {
    pub since: Timestamp,
    /// `None` after `wladm store fence`.
    pub successor: Option<Successor>,
}

/// The history that has replaced a fenced member's.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Successor {
    /// The cluster ID of its store.
    pub history: u64,
    /// The former fellow member that restored.
    pub restored_on: String,
}

impl JournalFile for Fence {
    const PATH: &str = "/etc/windlass/fenced.json";
    const FORMAT: Format = Format { name: "fence", version: 1 };
    const IS_SECRET: bool = false;

    fn find(host: &Host) -> Result<Option<Self>> {
        Self::read(&host.path(Self::PATH))
    }
}

impl Fence {
    /// Fails on a fenced host.
    pub fn ensure_absent() -> Result<()> {
        let Some(fence) = Self::read(Path::new(Self::PATH))? else { return Ok(()) };
        bail!("{}: {}", fence.cause("this host"), Self::remedy("this host"))
    }

    /// Records the fence and stops the store, which ends all writes. The agent stops the rest when it next starts.
    pub fn begin(&self, host: &Host) -> Result<()> {
        self.save(host)?;
        host.supervisor.retain(|name| name != Component::Store.name())
    }

    /// Uninstalls all that acts for the cluster, so that no boot starts it. Pods and their network stay as they are.
    pub fn stop_servers(host: &Host) -> Result<()> {
        let servers =
            [Component::Store, Component::Apiserver, Component::Scheduler, Component::ControllerManager];
        let names = servers.map(Component::name);
        host.supervisor.retain(|name| !names.contains(&name) && name != ingress::CONTROLLER_SERVICE)
    }

    pub fn cause(&self, host: &str) -> String {
        let why = match &self.successor {
            Some(Successor { restored_on, .. }) => {
                format!("because {restored_on} restored the cluster without it")
            }
            None => "on an administrator's request".to_owned(),
        };
        format!("{host} was fenced at {:.0} {why}. It keeps its data and serves nothing", self.since)
    }

    pub fn remedy(host: &str) -> String {
        format!(
            "to join it to the restored cluster, run `wladm apply`. Without a cluster file, run `wladm reset --force` on \
             {host} and join again. To serve its own data instead, run `wladm store unfence` on {host}"
        )
    }

    /// An unreadable file fences too, and must not fail the commands that lift the fence.
    fn read(path: &Path) -> Result<Option<Self>> {
        Self::FORMAT.read(path).or_else(|error| {
            let Ok(written) = path.metadata().and_then(|file| file.modified()) else { return Err(error) };
            eprintln!("Warning: the reason for this host's fence is unknown: {error:#}");
            Ok(Some(Self { since: written.try_into()?, successor: None }))
        })
    }
}
