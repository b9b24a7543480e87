//! Runs system tools, and says which package to install when one is missing.

use std::ffi::OsStr;
use std::io::ErrorKind;
use std::process::{Command, Output, Stdio};

use anyhow::{Result, anyhow, bail};
use process::terminal::word;

/// Debian's package for each tool that wladm or a node runs.
const PACKAGES: [(&str, &str); 8] = [
    ("containerd", "containerd"),
    ("ctr", "containerd"),
    ("runc", "runc"),
    ("nft", "nftables"),
    ("ip", "iproute2"),
    ("modprobe", "kmod"),
    ("busybox", "busybox-static"),
    ("etcd", "etcd-server"),
];

/// Stands for the reference CNI plugins among the binaries of [`install_command`].
pub(crate) const CNI_PLUGINS: &str = "containernetworking-plugins";

/// Each package manager's command, and its names for those packages that Debian names otherwise.
const MANAGERS: [(&str, &[(&str, &str)]); 4] = [
    // A new host has no package lists.
    ("apt-get update && apt-get install", &[]),
    ("dnf install", &[("iproute2", "iproute"), ("busybox-static", "busybox"), ("etcd-server", "etcd")]),
    ("zypper install", &[(CNI_PLUGINS, "cni-plugins"), ("etcd-server", "etcd")]),
    ("pacman -S", &[(CNI_PLUGINS, "cni-plugins"), ("busybox-static", "busybox"), ("etcd-server", "etcd")]),
];

/// The command that installs `binaries` with this host's package manager.
pub fn install_command(binaries: &[&str]) -> String {
    let command = install_with(is_in_path, binaries);
    let needs_sudo = crate::sudo::user().is_some() || !nix::unistd::geteuid().is_root();
    // Without a known package manager, the text is no command.
    if needs_sudo && !command.starts_with("install ") {
        format!("sudo {}", command.replace("&& ", "&& sudo "))
    } else {
        command
    }
}

fn install_with(is_installed: impl Fn(&str) -> bool, binaries: &[&str]) -> String {
    let manager =
        MANAGERS.into_iter().find(|(command, _)| command.split(' ').next().is_some_and(&is_installed));
    let (command, names) = manager.unwrap_or(("install", &[]));
    let mut packages = Vec::new();
    for debian in binaries.iter().map(|binary| package_of(binary)) {
        packages.push(names.iter().find(|names| names.0 == debian).map_or(debian, |names| names.1));
    }
    packages.dedup();
    // Every containerd package brings runc, and Docker's conflicts with the package of that name.
    if packages.contains(&"containerd") {
        packages.retain(|package| *package != "runc");
    }
    format!("{command} {}", packages.join(" "))
}

/// The Debian package that contains `binary`.
pub(crate) fn package_of(binary: &str) -> &str {
    PACKAGES.iter().find(|(name, _)| *name == binary).map_or(binary, |(_, package)| package)
}

/// Whether `binary` is in PATH.
pub fn is_in_path(binary: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|directory| directory.join(binary).is_file())
}

/// Runs a binary to completion and returns its standard output. An error quotes its standard error.
pub fn run<A: AsRef<OsStr>>(binary: &str, arguments: &[A]) -> Result<String> {
    let output = Command::new(binary).args(arguments).stdin(Stdio::null()).output();
    result_of(binary, arguments, output)
}

/// As [`run`], with `input` on its standard input. The input must fit a pipe's buffer.
#[cfg(test)]
pub(crate) fn run_with_input(binary: &str, arguments: &[&str], input: &str) -> Result<String> {
    let output = std::io::pipe().and_then(|(reader, mut writer)| {
        std::io::Write::write_all(&mut writer, input.as_bytes())?;
        drop(writer);
        Command::new(binary).args(arguments).stdin(reader).output()
    });
    result_of(binary, arguments, output)
}

fn result_of<A: AsRef<OsStr>>(
    binary: &str,
    arguments: &[A],
    output: std::io::Result<Output>,
) -> Result<String> {
    let output = output.map_err(|error| spawn_error(binary, error))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }

    // These are the words that ran, options among them, so they are only quoted.
    let arguments = arguments.iter().map(|argument| word(&argument.as_ref().to_string_lossy()));
    let line = Vec::from_iter([word(binary)].into_iter().chain(arguments)).join(" ");
    bail!("`{line}` failed: {}", failure_message(&output))
}

/// As [`run`], for a command line whose words are separated by spaces.
pub fn run_line(line: &str) -> Result<String> {
    let mut words = line.split_whitespace();
    run(words.next().unwrap_or_default(), &words.collect::<Vec<_>>())
}

/// Converts the error of a failed spawn, naming the package of a missing binary.
pub fn spawn_error(binary: &str, error: std::io::Error) -> anyhow::Error {
    if error.kind() == ErrorKind::NotFound {
        return anyhow!("the binary {binary} is missing: {}", install_command(&[binary]));
    }
    anyhow!(error).context(format!("cannot run {binary}"))
}

fn failure_message(output: &Output) -> String {
    let text = String::from_utf8_lossy(&output.stderr);
    match text.trim() {
        "" => output.status.to_string(),
        text => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_remedy_names_the_hosts_package_manager_and_its_packages() {
        for (manager, expected) in [
            ("apt-get", "apt-get update && apt-get install iproute2 containerd containernetworking-plugins"),
            ("dnf", "dnf install iproute containerd containernetworking-plugins"),
            ("pacman", "pacman -S iproute2 containerd cni-plugins"),
            ("none", "install iproute2 containerd containernetworking-plugins"),
        ] {
            assert_eq!(
                install_with(|name| name == manager, &["ip", "containerd", "ctr", "runc", CNI_PLUGINS]),
                expected
            );
        }
    }

    /// Runs install.sh's `install_dependencies` on a host without containerd, runc and CNI plugins, and returns the
    /// last argument of each call that succeeded. The package manager first runs `script`.
    fn install_dependencies(manager: &str, script: &str) -> Result<String> {
        const HOST: &str = r#"
            cd "$1"; PATH=$1:$PATH; touch nft modprobe ip rsync
            printf '#!/bin/sh\nfor last; do :; done\n%s\necho $last\n[ $last != containerd ] || touch runc' "$3" >"$2"
            chmod +x "$2"
            has() { [ -e "$1" ]; }; has_cni_plugins() { false; }; id() { echo 0; }; sleep() { :; }
            install_dependencies"#;
        let functions =
            include_str!("../../../deploy/package/install.sh").strip_suffix("main \"$@\"\n").unwrap();
        let directory = tempfile::tempdir()?;
        let arguments = ["-s", directory.path().to_str().unwrap(), manager, script];
        run_with_input("sh", &arguments, &format!("{functions}{HOST}\n"))
    }

    #[test]
    fn the_install_script_waits_for_a_lock_but_not_forever() {
        for (manager, message, update) in [
            ("apt-get", "E: Could not get lock /var/lib/apt/lists/lock. It is held by process 7", "-qq\n"),
            ("dnf", "Transaction failed: Failed to obtain rpm transaction lock.", ""),
        ] {
            let locked = format!("echo {message} >&2; exit 1");
            let calls =
                install_dependencies(manager, &format!("rm tried 2>&- || {{ touch tried; {locked}; }}"));
            assert_eq!(calls.unwrap(), format!("{update}containerd\n{update}{CNI_PLUGINS}\n"));
            let error = install_dependencies(manager, &locked).unwrap_err();
            assert!(error.to_string().contains("still busy"), "{error}");
        }
    }

    #[test]
    fn the_install_script_needs_a_package_of_containerd_but_none_of_the_cni_plugins() {
        let without =
            |package: &str| install_dependencies("dnf", &format!("[ $last != {package} ] || exit 1"));
        assert_eq!(without(CNI_PLUGINS).unwrap(), "containerd\n");
        let error = without("containerd").unwrap_err().to_string();
        assert!(error.ends_with("cannot install containerd") && !error.contains("Waiting"), "{error}");
    }
}
