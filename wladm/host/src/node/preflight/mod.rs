//! Preflight checks: what would keep a host from becoming a node, found before anything is changed.

mod addresses;
mod cni;
mod directories;
mod filesystems;
mod names;
pub mod nat;
pub mod other_cluster;
mod ports;
mod proposal;
pub mod restic;
mod trials;

use std::fs;
use std::io::Write;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};

pub use self::addresses::virtual_ip;
pub(super) use self::directories::Directory;
pub(crate) use self::directories::bin_dir;
pub use self::directories::directories_at_risk;
pub use self::ports::control_planes;
pub use self::proposal::Proposal;
use super::host::Host;
use super::runtime::{self, Containerd};
use super::{hardened, scheduler, selinux, services};
use crate::command::{CNI_PLUGINS, install_command, is_in_path, run_line};
use crate::config::{BuiltIn, Component};
use crate::machine::{PKI, STORE_DATA};
use crate::network;
use crate::progress::Progress;

/// Each problem is a cause and its remedy.
pub type Problems = Vec<String>;

/// What the checks found.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Findings {
    pub problems: Problems,
    /// What may be a problem, depending on what cannot be seen from this host.
    pub warnings: Vec<String>,
    /// Sentences for a plan, which say what a value means on this host.
    pub notes: Vec<String>,
}

impl Findings {
    /// Prints the warnings, and fails with all problems.
    pub fn report(&self, progress: &Progress) -> Result<()> {
        self.warnings.iter().for_each(|warning| progress.note(&format!("Warning: {warning}")));
        report(&self.problems)
    }

    fn into_warnings(mut self) -> Self {
        self.warnings.append(&mut self.problems);
        self
    }

    /// `expected` is empty, `problem: TEXT` or `warning: TEXT`.
    #[cfg(test)]
    #[track_caller]
    fn assert(&self, expected: &str, case: &str) {
        let has = |list: &[String], text| list.iter().any(|finding| finding.contains(text));
        let holds = match expected.split_once(": ") {
            Some(("problem", text)) => has(&self.problems, text),
            Some((_, text)) => self.problems.is_empty() && has(&self.warnings, text),
            None => self.problems.is_empty() && self.warnings.is_empty(),
        };
        assert!(holds, "{case}: expected {expected:?}, found {self:?}");
    }
}

impl From<Problems> for Findings {
    fn from(problems: Problems) -> Self {
        Self { problems, ..Self::default() }
    }
}

impl FromIterator<Self> for Findings {
    /// Two checks may find the same problem, which is listed once.
    fn from_iter<I: IntoIterator<Item = Self>>(parts: I) -> Self {
        let mut all = Self::default();
        for mut part in parts {
            part.problems.retain(|problem| !all.problems.contains(problem));
            all.problems.extend(part.problems);
            all.warnings.extend(part.warnings);
            all.notes.extend(part.notes);
        }
        all
    }
}

/// Fails unless this process runs as root.
pub fn ensure_root() -> Result<()> {
    ensure!(
        nix::unistd::geteuid().is_root(),
        "this command manages the host's services: run it as root, or with sudo"
    );
    Ok(())
}

/// Fails with all of `problems`, if there are any.
pub fn report(problems: &Problems) -> Result<()> {
    ensure!(problems.is_empty(), "preflight failed, and nothing was changed:\n- {}", problems.join("\n- "));
    Ok(())
}

/// The checks for a host that is not part of a cluster yet.
pub(crate) fn examine(host: &Host, redact: fn(&str) -> String) -> Result<Findings> {
    let values = Proposal::of(host, host.joined.then_some(&host.cluster.config)).examine()?;
    let is_restored = host.joined && host.store.is_some();
    let rivals = if is_restored { addresses::still_in_use(host)? } else { Findings::default() };

    let mut problems = [binaries(host, redact), selinux::problems()].concat();
    if !network::is_dns_name(&host.machine.name) {
        problems
            .push(format!("{:?} cannot be a node's name: give a DNS name with --name", host.machine.name));
    }
    if fs::read_dir(STORE_DATA).is_ok_and(|mut entries| entries.next().is_some()) {
        problems.push(format!("{STORE_DATA} holds an earlier cluster's data: move it to another directory"));
    }
    // With the old CA and an empty store, the old workers would connect and delete all their pods.
    if !host.joined && host.pki("kubelet.crt").exists() {
        problems.push(format!(
            "{PKI} holds the keys of an earlier cluster: restore that cluster from a backup, or delete its keys and \
             store data with `wladm reset` on this host"
        ));
    }

    if host.settings.witness {
        return Ok(Findings::from_iter([
            values,
            Findings { problems, warnings: ports::closed(host), ..Findings::default() },
            ports::in_use(host),
        ]));
    }
    let problems = [packages(host), kernel(host), problems].concat();
    let has_proxy = host.cluster.config.has(BuiltIn::Proxy) && is_in_path("nft");
    let proxy = if has_proxy { trials::proxy(host) } else { Findings::default() };
    let findings = Findings { problems, warnings: ports::closed(host), ..Findings::default() };
    Ok([
        values,
        rivals,
        findings,
        proxy,
        ports::in_use(host),
        cni::examine(host),
        containerd(host),
        filesystems::examine(host),
    ]
    .into_iter()
    .collect())
}

/// The checks for a node whose data directory or snapshotter is to change to that of `host`.
pub fn storage(host: &Host) -> Findings {
    Findings::from_iter([
        Vec::from_iter(trials::overlay(host)).into(),
        containerd(host),
        filesystems::examine(host),
    ])
}

/// The checks for a node whose pod network is to change to that of `host`.
pub fn pod_network(host: &Host) -> Findings {
    if host.settings.witness { Findings::default() } else { trials::proxy(host) }
}

/// A join token cannot read `containerd.settings`, which may define the snapshotter or the default runtime. Only a
/// joining host has no store planned.
fn containerd(host: &Host) -> Findings {
    match runtime::validate(host).and_then(|()| filesystems::ensure_snapshotters_fit(host)) {
        Ok(()) => Findings::default(),
        Err(error) if host.store.is_none() => {
            let warning =
                format!("{error:#}. Ignore this if the cluster's containerd.settings provide for it");
            Findings { warnings: vec![warning], ..Findings::default() }
        }
        Err(error) => vec![format!("{error:#}")].into(),
    }
}

/// Whether the components' binaries exist and accept the flags that come from the configuration.
pub fn binaries(host: &Host, redact: fn(&str) -> String) -> Problems {
    let config = &host.cluster.config;
    let mut problems = Vec::new();
    for component in services::components(host) {
        let binary = host.binaries.binary(component);
        let mut flags = config.extra_flags.get(&component).cloned().unwrap_or_default();
        let mut profile = hardened::flags(host, component);
        profile.retain(|(name, _)| config.extra_flag(component, name).is_none());
        flags.extend(profile.into_iter().map(services::argument));
        if component == Component::Apiserver {
            flags.extend(services::release_flag(host, component).map(services::argument));
        }
        if component == Component::ControllerManager {
            flags.extend(super::acme::zones(config).map(|zones| format!("--acme-zones={zones}")));
            flags.extend(
                config.load_balancer_range.iter().map(|range| format!("--load-balancer-range={range}")),
            );
        }
        // The file is not written before these checks have passed.
        let input = scheduler::file(host).filter(|_| component == Component::Scheduler).map(|(_, text)| text);
        flags.extend(input.as_ref().map(|_| "--config=/dev/stdin".to_owned()));
        if !binary.exists() {
            problems.push(format!(
                "{} is missing: install all Windlass binaries in one directory",
                binary.display()
            ));
        } else if nix::unistd::access(&binary, nix::unistd::AccessFlags::X_OK).is_err() {
            problems.push(format!(
                "{} cannot be executed: make it executable, on a filesystem that is not mounted noexec",
                binary.display()
            ));
        } else if let Some(stderr) = rejection(&binary, &flags, &input.unwrap_or_default()) {
            // A flag's value may be a URL with a password.
            problems.push(format!("the {} rejects the configuration: {}", component.name(), redact(&stderr)));
        }
    }
    problems
}

/// Returns the error with which a binary rejects `flags`. This works for Windlass binaries, which report a bad flag
/// before they reach `--help`.
fn rejection(binary: &Path, flags: &[String], input: &str) -> Option<String> {
    if flags.is_empty() {
        return None;
    }
    let mut command = Command::new(binary);
    command.args(flags).arg("--help").stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn().ok()?;
    // A binary that rejects a flag ends without reading.
    let _ = child.stdin.take()?.write_all(input.as_bytes());
    let output = child.wait_with_output().ok()?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    let stderr = stderr.lines().find_map(|line| line.strip_prefix("error: "))?;
    if let Some((_, problem)) = stderr.split_once("' for '--acme-zones <JSON>'") {
        return Some(format!("acme.zones{problem}"));
    }
    Some(stderr.replace("invalid value '/dev/stdin' for '--config <FILE>'", "schedulerConfig"))
}

fn packages(host: &Host) -> Problems {
    let mut problems = Vec::new();
    let mut needed = vec!["ip", "nft"];
    if Containerd::on(host).is_some() {
        needed.extend(["containerd", "runc"]);
    } else {
        let endpoint = runtime::endpoint(host);
        if let Err(error) = UnixStream::connect(endpoint.trim_start_matches("unix://")) {
            problems.push(format!("containerRuntimeEndpoint {endpoint}: {error}; start that runtime"));
        }
    }
    let missing: Vec<_> = needed.into_iter().filter(|name| !is_in_path(name)).collect();
    if !missing.is_empty() {
        problems.push(format!("packages are missing: {}", install_command(&missing)));
    }
    if host.cluster.config.has(BuiltIn::PodNetwork) && runtime::cni_directory().is_none() {
        problems.push(format!(
            "the CNI plugins are missing: run `{}`; if there is no such package, as on RHEL 10, unpack a release of \
             https://github.com/containernetworking/plugins into {}",
            install_command(&[CNI_PLUGINS]),
            runtime::cni::THIRD_PARTY_PLUGINS
        ));
    }
    problems
}

/// Whether the kernel has overlayfs, after loading its module if need be.
pub fn has_overlay() -> bool {
    let is_listed = || fs::read_to_string("/proc/filesystems").is_ok_and(|text| text.contains("\toverlay\n"));
    is_listed() || run_line("modprobe overlay").is_ok() && is_listed()
}

fn kernel(host: &Host) -> Problems {
    let mut problems = Vec::from_iter(trials::overlay(host));
    if is_in_path("nft") && run_line("nft list tables").is_err() {
        problems.push("the kernel has no nftables: boot one with CONFIG_NF_TABLES".to_owned());
    }
    let unified = fs::read_to_string("/sys/fs/cgroup/cgroup.controllers").unwrap_or_default();
    for controller in ["cpu", "memory"].into_iter().chain(host.cluster.config.is_hardened().then_some("pids"))
    {
        let is_unified = unified.split_whitespace().any(|one| one == controller);
        if !is_unified && !Path::new("/sys/fs/cgroup").join(controller).exists() {
            problems.push(format!(
                "the {controller} cgroup controller is off: boot with cgroup_enable={controller}"
            ));
        }
    }
    problems
}
