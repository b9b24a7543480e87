//! SELinux on a host: what its policy must have, and the module that wladm adds to it. See docs/install/selinux.md.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use super::host::Host;
use super::runtime::{cni, installed};
use super::supervisor::Supervisor;
use crate::command::{install_command, run};
use crate::files;

const ENFORCE: &str = "/sys/fs/selinux/enforce";
const NAME: &str = "windlass";
const MODULE: &str = include_str!("../../../../deploy/selinux/windlass.cil");
/// `semodule` names a module after its file. Debian confines it so that it can map files there, but not in /etc.
const SOURCE: &str = "/var/lib/selinux/windlass.cil";
/// The module as last installed. Installing one rebuilds the whole policy, which is slow.
const INSTALLED: &str = "/etc/windlass/selinux.cil";
/// The host's directories whose labels the module changes.
const RELABELLED: [&str; 4] =
    ["/etc/windlass", "/usr/lib/cni", "/run/windlass", "/var/lib/windlass/containerd"];
/// Directories that containerd uses. If wladm or a component creates one, it has its parent's label, not the policy's.
const INHERITING: [&str; 4] = [cni::PRIVATE, "/etc/cni", "/opt/cni", defaults::path::POD_LOGS];

/// What a host with SELinux has.
#[derive(Clone, Copy, Debug)]
struct Policy {
    is_enforcing: bool,
    has_containers: bool,
    has_unconfined: bool,
    has_restorecon: bool,
    has_semodule: bool,
}

/// Whether SELinux is enforcing or permissive.
pub(crate) fn is_enabled() -> bool {
    Path::new(ENFORCE).exists()
}

fn is_enforcing() -> bool {
    fs::read_to_string(ENFORCE).is_ok_and(|mode| mode.trim() == "1")
}

/// Whether the loaded policy has the types for containers, without which no labelled container starts.
pub(crate) fn has_container_policy() -> bool {
    ["system_u:system_r:container_t:s0", "system_u:object_r:container_var_lib_t:s0"].into_iter().all(is_valid)
}

/// What keeps Windlass from running under this host's policy, each with its remedy.
pub(crate) fn problems() -> Vec<String> {
    if !is_enabled() {
        return Vec::new();
    }
    let policy = Policy {
        is_enforcing: is_enforcing(),
        has_containers: has_container_policy(),
        has_unconfined: is_valid("unconfined_u:unconfined_r:unconfined_t:s0"),
        has_restorecon: installed::find("restorecon").is_some(),
        has_semodule: installed::find("semodule").is_some(),
    };
    policy.problems()
}

/// Installs the module if the host needs it and lacks this version, and labels the directories that containerd uses.
pub fn install(host: &Host) -> Result<()> {
    // A lab's nodes share the machine's policy.
    if host.supervisor == Supervisor::Lab || host.path("/") != Path::new("/") || !has_container_policy() {
        return Ok(());
    }
    // The proxy would create it later, with the label of /etc.
    let configuration = cni::runtime_directory(host);
    fs::create_dir_all(configuration).with_context(|| format!("cannot create {configuration}"))?;
    if files::read_optional(Path::new(INSTALLED))?.as_deref() != Some(MODULE) || !is_installed()? {
        files::write_public(Path::new(SOURCE), MODULE)?;
        let outcome = tool("semodule", &["--install", SOURCE]);
        files::remove(Path::new(SOURCE))?;
        if let Err(error) = outcome {
            ensure!(!is_enforcing(), "cannot install the SELinux module: {error:#}");
            eprintln!(
                "Warning: cannot install the SELinux module, which is needed in enforcing mode: {error:#}"
            );
            return Ok(());
        }
        restore_labels(&RELABELLED)?;
        files::write_public(Path::new(INSTALLED), MODULE)?;
    }
    restore_labels(&INHERITING)
}

/// Removes the module, and gives the files that stay the labels of the host's own policy.
pub fn uninstall(supervisor: Supervisor) -> Result<()> {
    if supervisor == Supervisor::Lab || !is_enabled() || installed::find("semodule").is_none() {
        return Ok(());
    }
    if is_installed()? {
        tool("semodule", &["--remove", NAME]).context("cannot remove the SELinux module")?;
    }
    restore_labels(&RELABELLED)
}

/// Gives those of `paths` that exist, and what is below them on the same filesystem, the policy's labels.
pub(crate) fn restore_labels(paths: &[&str]) -> Result<()> {
    tool("restorecon", &[&["-R", "-i", "-x"], paths].concat()).map(drop)
}

impl Policy {
    fn problems(self) -> Vec<String> {
        let mut problems = Vec::new();
        if !self.has_restorecon || self.has_containers && !self.has_semodule {
            problems.push(format!(
                "SELinux is enabled, but the tools that label files and add a module are missing: {}",
                install_command(&["policycoreutils"])
            ));
        }
        if self.is_enforcing && !self.has_unconfined {
            problems.push(
                "this host's SELinux policy has no unconfined domains, in which the components run: enable them with \
                 `semodule --enable unconfined`, or use the targeted policy, which Debian calls default"
                    .to_owned(),
            );
        }
        problems
    }
}

/// Whether the loaded policy knows a context. libselinux: `security_check_context`.
fn is_valid(context: &str) -> bool {
    let file = File::options().write(true).open("/sys/fs/selinux/context");
    file.and_then(|mut file| file.write(context.as_bytes())).is_ok()
}

fn is_installed() -> Result<bool> {
    Ok(tool("semodule", &["--list-modules"])?
        .lines()
        .any(|line| line.split_whitespace().next() == Some(NAME)))
}

/// Runs a tool of policycoreutils. They are in /usr/sbin, which the PATH of `su` lacks.
fn tool(name: &str, arguments: &[&str]) -> Result<String> {
    let binary = installed::find(name)
        .with_context(|| format!("{name} is missing: {}", install_command(&["policycoreutils"])))?;
    run(&binary.to_string_lossy(), arguments)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preflight_fails_only_for_what_the_policy_lacks() {
        let usual = Policy {
            is_enforcing: true,
            has_containers: true,
            has_unconfined: true,
            has_restorecon: true,
            has_semodule: true,
        };
        for (policy, remedy) in [
            (usual, ""),
            (Policy { has_semodule: false, ..usual }, "policycoreutils"),
            (Policy { has_semodule: false, has_containers: false, ..usual }, ""),
            (Policy { has_restorecon: false, is_enforcing: false, ..usual }, "policycoreutils"),
            (Policy { has_unconfined: false, ..usual }, "semodule --enable unconfined"),
            (Policy { has_unconfined: false, is_enforcing: false, ..usual }, ""),
        ] {
            let problems = policy.problems().concat();
            assert!(problems.contains(remedy) && problems.is_empty() == remedy.is_empty(), "{policy:?}");
        }
    }

    #[test]
    fn the_module_labels_the_paths_that_a_host_uses() {
        let mut host = Host::example(Path::new("/"));
        host.supervisor = Supervisor::Systemd;
        let containerd = crate::node::runtime::Containerd::on(&host).unwrap();
        for path in RELABELLED.into_iter().chain([cni::PRIVATE, containerd.root, containerd.state]) {
            assert!(MODULE.contains(&format!("(filecon \"{path}")), "{path}");
        }
    }
}
