//! What keeps a host's services running: systemd, or the init of a lab's node. All calls block.

pub mod fence;
pub mod lab;
mod systemd;

use std::path::Path;

use anyhow::{Result, bail};
use serde::{Deserialize, Serialize};

use super::Service;
use super::host::Host;

/// The PATH of services, as systemd sets it.
pub const SERVICE_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The supervisor of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Supervisor {
    Systemd,
    Lab,
}

/// A service as it is now.
#[derive(Clone, Debug)]
pub struct ServiceHealth {
    pub name: String,
    /// The supervisor's word for its state.
    pub state: String,
    /// Whether it runs or, if it runs once, has succeeded.
    pub is_up: bool,
    /// How often the supervisor has restarted it.
    pub restarts: u32,
}

/// The result of [`Supervisor::start_held_back`].
#[derive(Debug, Default)]
pub struct Units {
    pub started: Vec<String>,
    /// Those that needed no start.
    pub running: Vec<String>,
}

impl Supervisor {
    /// Detects the supervisor of this host.
    pub fn detect() -> Result<Self> {
        if Path::new(lab::REPORT).exists() {
            Ok(Self::Lab)
        } else if Path::new("/run/systemd/system").exists() {
            Ok(Self::Systemd)
        } else {
            bail!("this host does not run systemd, which wladm needs; `wladm lab up` works without it")
        }
    }

    /// Starts `services` now and at every boot. One that runs with another binary, other flags or another HTTP proxy
    /// is restarted, and its old process has exited when this returns. The store stops after the API server.
    pub fn start(self, services: &[Service]) -> Result<()> {
        super::data_move::ensure_not_switching()?;
        fence::Fence::ensure_absent()?;
        match self {
            Self::Systemd => systemd::start(services),
            Self::Lab => lab::start(services),
        }
    }

    /// As [`Self::start`], on another thread: a server that is replaced waits for this command's connections to close.
    pub async fn start_in_background(self, services: Vec<Service>) -> Result<()> {
        tokio::task::spawn_blocking(move || self.start(&services)).await?
    }

    /// Gives the services' files the mode of the profile of `host`, which may be newer than the one on its disk.
    pub(crate) fn set_unit_modes(self, host: &Host) -> Result<()> {
        match self {
            Self::Systemd => systemd::set_unit_modes(host),
            Self::Lab => Ok(()),
        }
    }

    /// Stops and uninstalls the services for which `keep` is false.
    pub fn retain(self, keep: impl Fn(&str) -> bool) -> Result<()> {
        match self {
            Self::Systemd => systemd::retain(&keep),
            Self::Lab => lab::retain(&keep),
        }
    }

    /// Restarts a service if it runs.
    pub fn restart(self, name: &str) -> Result<()> {
        match self {
            Self::Systemd => systemd::restart(name),
            Self::Lab => lab::restart(name),
        }
    }

    /// The command that starts the services which a missing disk has held back at boot, if they need one.
    pub(crate) fn start_after_mount(self) -> Option<String> {
        match self {
            Self::Systemd => systemd::start_after_mount(),
            Self::Lab => None,
        }
    }

    /// Starts the services that a missing disk has held back, or has stopped while they were `running`. A lab's init keeps
    /// trying.
    pub fn start_held_back(self, running: &[String]) -> Result<Units> {
        match self {
            Self::Systemd => systemd::start_held_back(running),
            Self::Lab => Ok(Units::default()),
        }
    }

    /// The installed services.
    pub fn observe(self) -> Result<Vec<ServiceHealth>> {
        match self {
            Self::Systemd => systemd::observe(),
            Self::Lab => lab::observe(),
        }
    }

    /// The binaries and flags of the installed services, whichever wladm wrote them.
    pub fn installed(self) -> Result<Vec<Service>> {
        match self {
            Self::Systemd => systemd::services(),
            Self::Lab => lab::wanted(),
        }
    }

    /// Where to read a service's log.
    pub fn log(self, name: &str) -> String {
        match self {
            Self::Systemd if crate::sudo::user().is_some() => {
                command!("sudo journalctl -u windlass-{}", name)
            }
            Self::Systemd => command!("journalctl -u windlass-{}", name),
            Self::Lab => format!("{}/{name}.log", lab::LOGS),
        }
    }

    /// Where to read why services failed: a line for each that is down or was restarted.
    pub fn diagnosis(self) -> String {
        let observed = self.observe().unwrap_or_default();
        let line = |one: &ServiceHealth| {
            let log = self.log(&one.name);
            format!("\n{} is {} after {} restarts: see {log}", one.name, one.state, one.restarts)
        };
        observed.iter().filter(|one| !one.is_up || one.restarts > 0).map(line).collect()
    }
}
