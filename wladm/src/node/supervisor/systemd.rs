//! Services under systemd: the unit `windlass-NAME.service`, and a drop-in with its binary and flags.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use sha2::{Digest, Sha256};

use super::ServiceHealth;
use crate::command::run;
use crate::config::Component;
use crate::files;
use crate::node::services::CONTAINERD;
use crate::node::{Service, http_proxy, pod_traces};
use crate::text::hex;

macro_rules! units {
    ($($name:literal),*) => {
        [$(($name, include_str!(concat!("../../../../deploy/systemd/windlass-", $name, ".service")))),*]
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
/// How long the kubelet waits for the API server after its shutdown grace period.
const STATUS_WAIT: Duration = Duration::from_secs(3);

pub(super) fn start(services: &[Service]) -> Result<()> {
    // An API server with a shutdown delay still needs its store.
    let (store, others): (Vec<_>, Vec<_>) =
        services.iter().partition(|one| one.name == Component::Store.name());
    for service in others.into_iter().chain(store) {
        let (name, unit) = (&service.name, unit(&service.name));
        let text =
            UNITS.iter().find(|(own, _)| own == name).with_context(|| format!("no unit for {name}"))?.1;
        files::write_secret(&Path::new(LOCAL).join(&unit), text)?;
        if let Some(text) = needed_delay(service).filter(|needed| *needed > logind_delay()).map(logind_text)
            && files::write_public(Path::new(LOGIND), text)?
        {
            // Fails on a host without logind, where the kubelet warns.
            let _ = systemctl(&["kill", "--kill-who=main", "--signal=HUP", "systemd-logind"]);
        }
        // Stopped first: a command that is killed after the write must not leave the old process running.
        let command = drop_in_text(service, &http_proxy::variables(name)?);
        if files::read_optional(&drop_in(name))?.is_some_and(|present| present != command) {
            systemctl(&["stop", &unit])?;
        }
        files::write_secret(&drop_in(name), command)?;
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

pub(super) fn retain(keep: &dyn Fn(&str) -> bool) -> Result<()> {
    let unwanted: Vec<_> = installed().rev().filter(|name| !keep(name)).collect();
    for name in &unwanted {
        systemctl(&["disable", "--now", "--quiet", &unit(name)])?;
        if *name == "kubelet" {
            files::remove(Path::new(LOGIND))?;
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
    start_dependents_of_mounts(&Vec::from_iter(installed()))
}

/// `Restart=` does not repeat a start whose dependency has failed.
fn start_dependents_of_mounts(installed: &[&str]) -> Option<String> {
    let dependents =
        UNITS.iter().filter(|(name, text)| installed.contains(name) && text.contains("RequiresMountsFor="));
    let units = Vec::from_iter(dependents.map(|(name, _)| format!("windlass-{name}")));
    (!units.is_empty()).then(|| format!("systemctl start {}", units.join(" ")))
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

/// The text changes with the `variables` of the unit's environment file, but does not hold them: any user can read a
/// unit's `Environment`, and a proxy's URL may have a password.
fn drop_in_text(service: &Service, variables: &[(String, String)]) -> String {
    let pairs = String::from_iter(variables.iter().flat_map(|(name, value)| [name, "=", value, "\n"]));
    let environment = if pairs.is_empty() {
        String::new()
    } else {
        format!("# EnvironmentFile: sha256:{}\n", hex(&Sha256::digest(pairs)))
    };
    let binary = service.binary.to_string_lossy();
    let words = std::iter::once(&*binary).chain(service.arguments.iter().map(String::as_str));
    let command = words.map(quoted).collect::<Vec<_>>().join(" \\\n  ");
    let mounts = String::from_iter(service.arguments.iter().filter_map(|flag| mount_dependency(flag)));
    format!(
        "# Written by wladm; change flags with `wladm config apply`.\n{environment}{mounts}[Service]\nExecStart=\nExecStart={command}\n"
    )
}

/// Keeps the kubelet from filling the mount point of a missing disk. Its unit names only the default directory.
fn mount_dependency(flag: &str) -> Option<String> {
    let directory = ["--local-volume-dir=", "--root-dir="].iter().find_map(|name| flag.strip_prefix(name))?;
    // Only command lines expand variables.
    let path = quoted(&Path::new("/").join(directory).to_string_lossy()).replace("$$", "$");
    Some(format!("[Unit]\nRequiresMountsFor={path}\n"))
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
        let (mut host, kubelet) = (crate::node::host::Host::example(Path::new("/")), Component::Kubelet);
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
    fn services_need_their_disks_and_a_start_after_a_late_mount() {
        let mut service = crate::node::services::agent(&crate::node::host::Host::example(Path::new("/")));
        service.arguments.push("--local-volume-dir=mnt/my $ssd/1%".to_owned());
        let text = drop_in_text(&service, &[]);
        assert!(text.contains("\n[Unit]\nRequiresMountsFor=\"/mnt/my $ssd/1%%\"\n[Service]\n"), "{text}");
        assert_eq!(from_drop_in(&service.name, &text), Some(service));

        let on_worker = start_dependents_of_mounts(&["containerd", "agent", "kubelet"]);
        assert_eq!(on_worker.as_deref(), Some("systemctl start windlass-containerd windlass-kubelet"));
        assert_eq!(start_dependents_of_mounts(&["agent"]), None);
    }

    #[test]
    fn flags_reach_the_binary_as_written() {
        assert_eq!(quoted(r#"--a=x<10% "$HOME" \n"#), r#""--a=x<10%% \"$$HOME\" \\n""#);
    }

    #[test]
    fn a_drop_in_is_read_back_as_it_was_written() {
        let mut service = crate::node::services::agent(&crate::node::host::Host::example(Path::new("/")));
        service.arguments.push(r#"--a=x<10% "$HOME" \n \"#.to_owned());
        let texts = ["http://u:hunter2@p", "http://q"]
            .map(|url| drop_in_text(&service, &[("HTTPS_PROXY".into(), url.into())]));
        assert!(texts[0] != texts[1] && !texts[0].contains("hunter2"), "{texts:?}");
        for text in texts.into_iter().chain([drop_in_text(&service, &[])]) {
            assert_eq!(from_drop_in(&service.name, &text).as_ref(), Some(&service));
        }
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
        let (mut host, binaries) =
            (crate::node::host::Host::example(Path::new("/")), tempfile::tempdir().unwrap());
        host.binaries.directory = binaries.path().to_owned();
        fs::write(binaries.path().join("windlass-ingress"), "").unwrap();
        host.cluster.defaults = crate::cluster::generations::CURRENT_DEFAULTS;
        let services = crate::node::services::desired(&host);
        assert_eq!(services.iter().map(|one| &one.name).collect::<Vec<_>>(), UNITS.map(|(name, _)| name));
    }
}
