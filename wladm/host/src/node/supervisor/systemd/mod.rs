//! Services under systemd: the unit `windlass-NAME.service`, and a drop-in with its binary and flags.

mod confinement;
mod disks;

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};

pub(super) use self::disks::start_held_back;
use super::ServiceHealth;
use crate::cluster::generations::Feature;
use crate::command::run;
use crate::config::Component;
use crate::files;
use crate::node::host::Host;
use crate::node::services::CONTAINERD;
use crate::node::{Service, http_proxy, pod_traces};

macro_rules! units {
    ($($name:literal),*) => {
        [$(($name, include_str!(concat!("../../../../../../deploy/systemd/windlass-", $name, ".service")))),*]
    };
}

/// The unit files, in the order in which they start.
const UNITS: [(&str, &str); 11] = units![
    "containerd",
    "pause-image",
    "store",
    "apiserver",
    "agent",
    "scheduler",
    "controller-manager",
    "kubelet",
    "proxy",
    "ingress-controller",
    "ingress"
];
/// Units here hide the package's, so that installing or removing it changes nothing that runs.
const LOCAL: &str = "/etc/systemd/system";
/// Lets the kubelet delay a shutdown for its grace period; logind's default is 5 s.
const LOGIND: &str = "/etc/systemd/logind.conf.d/windlass.conf";
/// The node keeps running without the package windlass, on whose removal apt would offer to remove its dependencies.
const APT: &str = "/etc/apt/apt.conf.d/50windlass";
const APT_TEXT: &str = r#"// Written by wladm, and removed by `wladm reset`. This host's node needs these packages.
APT::NeverAutoRemove {
  "^(containerd|containerd\.io|runc|containernetworking-plugins|nftables|iproute2|kmod)$";
  "^(ca-certificates|dbus|e2fsprogs|restic|rsync)$";
};
"#;
/// How long the kubelet waits for the API server after its shutdown grace period.
const STATUS_WAIT: Duration = Duration::from_secs(3);

pub(super) fn start(services: &[Service]) -> Result<()> {
    let host = Host::open()?;

    // An API server with a shutdown delay still needs its store.
    let (store, others): (Vec<_>, Vec<_>) =
        services.iter().partition(|one| one.name == Component::Store.name());
    for service in others.into_iter().chain(store) {
        install(&host, service)?;
    }

    let units: Vec<_> = services.iter().map(|service| unit(&service.name)).collect();
    let units: Vec<_> = units.iter().map(String::as_str).collect();
    if units.is_empty() {
        return Ok(());
    }
    // `enable` reloads the units as well.
    systemctl(&[&["enable", "--quiet"], &units[..]].concat())?;
    systemctl(&[&["start", "--no-block"], &units[..]].concat()).map(drop)
}

/// Writes the service's files, and stops it if they change how it runs.
fn install(host: &Host, service: &Service) -> Result<()> {
    let name = &service.name;
    write_unit(host, &Path::new(LOCAL).join(unit(name)), unit_text(name)?)?;

    if let Some(text) = needed_delay(service).filter(|needed| *needed > logind_delay()).map(logind_text)
        && files::write_public(Path::new(LOGIND), text)?
    {
        // Fails on a host without logind, where the kubelet warns.
        let _ = systemctl(&["kill", "--kill-who=main", "--signal=HUP", "systemd-logind"]);
    }
    if name == Component::Kubelet.name() && Path::new(APT).parent().is_some_and(Path::exists) {
        files::write_public(Path::new(APT), APT_TEXT)?;
    }

    // Stopped first: a command that is killed after the write must not leave the old process running.
    let text = drop_in_text(host, service)?;
    if files::read_optional(&drop_in(name))?.is_some_and(|present| present != text) {
        systemctl(&["stop", &unit(name)])?;
    }
    write_unit(host, &drop_in(name), &text)
}

fn write_unit(host: &Host, path: &Path, text: &str) -> Result<()> {
    files::write_public(path, text)?;
    set_mode(host, path)
}

pub(super) fn set_unit_modes(host: &Host) -> Result<()> {
    let mut paths = installed().flat_map(|name| [Path::new(LOCAL).join(unit(name)), drop_in(name)]);
    paths.try_for_each(|path| set_mode(host, &path))
}

/// systemd shows a unit to all users anyway, and warns if its file is private. The CIS benchmark asks for that.
fn set_mode(host: &Host, path: &Path) -> Result<()> {
    let mode = if host.cluster.config.is_hardened() { 0o600 } else { 0o644 };
    fs::set_permissions(path, Permissions::from_mode(mode))
        .with_context(|| format!("cannot change the mode of {}", path.display()))
}

fn unit_text(name: &str) -> Result<&'static str> {
    let found = UNITS.into_iter().find(|(own, _)| *own == name);
    Ok(found.with_context(|| format!("no unit for {name}"))?.1)
}

pub(super) fn retain(keep: &dyn Fn(&str) -> bool) -> Result<()> {
    let unwanted: Vec<_> = installed().rev().filter(|name| !keep(name)).collect();
    for name in &unwanted {
        systemctl(&["disable", "--now", "--quiet", &unit(name)])?;
        if *name == "kubelet" {
            files::remove(Path::new(LOGIND))?;
            files::remove(Path::new(APT))?;
        }
        // The drop-in first: it marks the service as installed, and `disable` fails without the unit.
        files::remove(&drop_in(name))?;
        files::remove(&Path::new(LOCAL).join(unit(name)))?;
        // It stays if an administrator has drop-ins there.
        let _ = drop_in(name).parent().map(fs::remove_dir);
    }
    if unwanted.is_empty() {
        return Ok(());
    }
    // Pods that still run now are another cluster's, and share the slice.
    if unwanted.contains(&CONTAINERD)
        && installed().next().is_none()
        && pod_traces::running(Path::new("/")).is_empty()
    {
        // The pods' slices outlive the kubelet.
        systemctl(&["stop", "kubepods.slice"])?;
    }
    systemctl(&["daemon-reload"])?;
    // A unit that had failed stays listed, and the system degraded, after its files are gone.
    let failed = systemctl(&["list-units", "--failed", "--plain", "--no-legend", "windlass-*"])?;
    let mut removed = unwanted.into_iter().map(unit).filter(|unit| failed.contains(unit));
    removed.try_for_each(|unit| systemctl(&["reset-failed", &unit]).map(drop))
}

pub(super) fn restart(name: &str) -> Result<()> {
    systemctl(&["try-restart", &unit(name)]).map(drop)
}

pub(super) fn start_after_mount() -> Option<String> {
    disks::start_command(&Vec::from_iter(installed()))
}

pub(super) fn observe() -> Result<Vec<ServiceHealth>> {
    let names: Vec<_> = installed().collect();
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let units: Vec<_> = names.iter().copied().map(unit).collect();
    let mut arguments = vec!["show", "--property=Id,ActiveState,SubState,NRestarts"];
    arguments.extend(units.iter().map(String::as_str));
    let shown = systemctl(&arguments)?;
    names.into_iter().map(|name| health(name, &shown)).collect()
}

/// Finds a service in the output of `systemctl show`, which has a paragraph for each unit.
fn health(name: &str, shown: &str) -> Result<ServiceHealth> {
    let id = format!("Id={}", unit(name));
    let own = shown.split("\n\n").find(|paragraph| paragraph.lines().any(|line| line == id));
    let own = own.with_context(|| format!("systemctl shows no {}", unit(name)))?;
    let property = |key: &str| own.lines().find_map(|line| line.strip_prefix(key)).unwrap_or_default();
    Ok(ServiceHealth {
        name: name.to_owned(),
        state: property("SubState=").to_owned(),
        is_up: property("ActiveState=") == "active",
        restarts: property("NRestarts=").parse().unwrap_or(0),
    })
}

pub(super) fn services() -> Result<Vec<Service>> {
    let read = |name: &str| {
        let service = from_drop_in(name, &files::read(&drop_in(name))?);
        service.with_context(|| format!("{} was edited: run `wladm config apply`", drop_in(name).display()))
    };
    installed().map(read).collect()
}

/// The inverse of [`drop_in_text`]. The unit, not the drop-in, says when a service runs.
fn from_drop_in(name: &str, text: &str) -> Option<Service> {
    let unquoted = |word: &str| {
        let mut characters = word.strip_prefix('"')?.strip_suffix('"')?.chars();
        let mut word = String::new();
        while let Some(character) = characters.next() {
            word.push(if matches!(character, '\\' | '%' | '$') { characters.next()? } else { character });
        }
        Some(word)
    };
    let mut words = text.split_once("ExecStart=\nExecStart=")?.1.trim_end().split(" \\\n  ").map(unquoted);
    let binary = words.next()??.into();
    let arguments = words.collect::<Option<_>>()?;
    Some(Service { name: name.to_owned(), binary, arguments, once: false, after: Vec::new() })
}

fn installed() -> impl DoubleEndedIterator<Item = &'static str> {
    UNITS.into_iter().map(|(name, _)| name).filter(|name| drop_in(name).exists())
}

fn unit(name: &str) -> String {
    format!("windlass-{name}.service")
}

fn drop_in(name: &str) -> PathBuf {
    Path::new(LOCAL).join(format!("{}.d/10-wladm.conf", unit(name)))
}

/// The inhibitor delay that the kubelet needs: its grace period, which `extraFlags` may have changed, and time for its
/// last statuses.
fn needed_delay(service: &Service) -> Option<Duration> {
    let period = service.arguments.iter().find_map(|flag| flag.strip_prefix("--shutdown-grace-period="))?;
    process::flags::duration(period)
        .ok()
        .filter(|period| !period.is_zero())
        .map(|period| period + STATUS_WAIT)
}

/// logind's current `InhibitDelayMaxSec`; zero without logind. Other inhibitors share it, so wladm never lowers it.
fn logind_delay() -> Duration {
    let (name, object) = ("org.freedesktop.login1", "/org/freedesktop/login1");
    let shown =
        run("busctl", &["get-property", name, object, &format!("{name}.Manager"), "InhibitDelayMaxUSec"]);
    let micros = shown.ok().and_then(|shown| shown.trim().strip_prefix("t ")?.parse().ok());
    Duration::from_micros(micros.unwrap_or(0))
}

fn logind_text(delay: Duration) -> String {
    format!("[Login]\nInhibitDelayMaxSec={}ms\n", delay.as_millis())
}

fn drop_in_text(host: &Host, service: &Service) -> Result<String> {
    let mut text = "# Written by wladm; change flags with `wladm config apply`.\n".to_owned();

    // The text must change with the proxy's variables, and reveal nothing of a password in them.
    if http_proxy::is_used_by(&service.name)
        && let Ok(file) = host.path(http_proxy::FILE).metadata()
    {
        text +=
            &format!("# EnvironmentFile: inode {} of {}.{}\n", file.ino(), file.mtime(), file.mtime_nsec());
    }

    let dependencies = disks::dependencies(&host.root, service, unit_text(&service.name)?);
    if !dependencies.is_empty() {
        text += &format!("[Unit]\n{dependencies}");
    }

    text += "[Service]\n";
    if host.cluster.defaults_to(Feature::ConfinedControlPlane) {
        text += &confinement::settings(service);
    }

    let binary = service.binary.to_string_lossy();
    let words = std::iter::once(&*binary).chain(service.arguments.iter().map(String::as_str));
    let command = words.map(quoted).collect::<Vec<_>>().join(" \\\n  ");
    Ok(format!("{text}ExecStart=\nExecStart={command}\n"))
}

/// A path in a list of paths. Only command lines expand variables.
fn quoted_path(path: &Path) -> String {
    quoted(&path.to_string_lossy()).replace("$$", "$")
}

/// One word of a command line, safe from the splitting and expansion of systemd.service(5).
fn quoted(word: &str) -> String {
    let escaped = word.replace('\\', "\\\\").replace('"', "\\\"").replace('%', "%%").replace('$', "$$");
    format!("\"{escaped}\"")
}

fn systemctl(arguments: &[&str]) -> Result<String> {
    run("systemctl", arguments)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logind_waits_for_the_configured_grace_period() {
        let (mut host, kubelet) = (Host::example(Path::new("/")), Component::Kubelet);
        host.cluster.config.extra_flags.insert(kubelet, vec!["--shutdown-grace-period=240s".to_owned()]);
        let text = needed_delay(&crate::node::services::component(&host, kubelet)).map(logind_text);
        assert_eq!(text.as_deref(), Some("[Login]\nInhibitDelayMaxSec=243000ms\n"));
        assert_eq!(needed_delay(&crate::node::services::agent(&host)), None);
        host.cluster.config.extra_flags.insert(kubelet, vec!["--shutdown-grace-period=0".to_owned()]);
        assert_eq!(needed_delay(&crate::node::services::component(&host, kubelet)), None);
    }

    #[test]
    fn each_service_has_the_properties_of_its_own_unit() {
        let shown = "NRestarts=0\nId=windlass-ingress-controller.service\nActiveState=active\nSubState=running\n\n\
                     NRestarts=3\nId=windlass-ingress.service\nActiveState=activating\nSubState=auto-restart\n";
        let found = |name| health(name, shown).ok().map(|one| (one.is_up, one.state, one.restarts));
        assert_eq!(found("ingress-controller"), Some((true, "running".to_owned(), 0)));
        assert_eq!(found("ingress"), Some((false, "auto-restart".to_owned(), 3)));
        assert_eq!(found("store"), None);
    }

    #[test]
    fn flags_reach_the_binary_as_written() {
        assert_eq!(quoted(r#"--a=x<10% "$HOME" \n"#), r#""--a=x<10%% \"$$HOME\" \\n""#);
    }

    #[test]
    fn a_drop_in_is_read_back_as_it_was_written() {
        let root = tempfile::tempdir().unwrap();
        let mut host = Host::example(root.path());
        let mut service = crate::node::services::component(&host, Component::Apiserver);
        service.arguments.push(r#"--audit-log-path=/a/x<10% "$HOME" \n \/log"#.to_owned());

        for (defaults, is_confined) in [(5, false), (crate::cluster::generations::CURRENT_DEFAULTS, true)] {
            host.cluster.defaults = defaults;
            let text = drop_in_text(&host, &service).unwrap();
            assert_eq!(text.contains("ProtectSystem"), is_confined);
            assert_eq!(
                from_drop_in(&service.name, &text),
                Some(Service { after: Vec::new(), ..service.clone() })
            );
        }
    }

    #[test]
    fn a_drop_in_changes_with_the_proxy_and_is_no_function_of_its_password() {
        let root = tempfile::tempdir().unwrap();
        let host = Host::example(root.path());
        let service = crate::node::services::component(&host, Component::Apiserver);

        let [first, unchanged, second, third] = ["hunter2", "hunter2", "other", "hunter2"].map(|password| {
            let file = host.path(http_proxy::FILE);
            files::write_secret(&file, format!("HTTPS_PROXY=http://u:{password}@p")).unwrap();
            // The link keeps a later file from getting this one's inode within a tick of the clock.
            _ = fs::hard_link(&file, root.path().join(password));
            drop_in_text(&host, &service).unwrap()
        });
        assert!(first == unchanged && first != second && second != third && first != third, "{first}");
    }

    #[test]
    fn the_units_that_use_the_http_proxy_have_its_file() {
        for (name, text) in UNITS {
            assert_eq!(
                text.contains(&format!("EnvironmentFile=-{}\n", http_proxy::FILE)),
                http_proxy::is_used_by(name),
                "{name}"
            );
        }
    }

    #[test]
    fn every_service_has_a_unit() {
        let (mut host, binaries) = (Host::example(Path::new("/")), tempfile::tempdir().unwrap());
        host.binaries.directory = binaries.path().to_owned();
        fs::write(binaries.path().join("windlass-ingress"), "").unwrap();
        host.cluster.defaults = crate::cluster::generations::CURRENT_DEFAULTS;
        let services = crate::node::services::desired(&host);
        assert_eq!(services.iter().map(|one| &one.name).collect::<Vec<_>>(), UNITS.map(|(name, _)| name));
    }
}
