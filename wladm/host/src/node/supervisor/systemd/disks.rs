//! Has each unit depend on the disks that hold its data, and starts it once a disk that was missing is mounted.

use std::path::{Path, PathBuf};

use anyhow::Result;

use super::{UNITS, confinement, installed, quoted_path, systemctl, unit};
use crate::files::below;
use crate::node::supervisor::Units;
use crate::node::{Service, mounts};

const REQUIREMENT: &str = "RequiresMountsFor=";

/// The lines of the `[Unit]` section for the directories that the service's own `unit` does not name: systemd follows no
/// symbolic link, and a flag may move a directory.
pub(super) fn dependencies(root: &Path, service: &Service, unit: &str) -> String {
    let named =
        Vec::from_iter(unit.lines().filter_map(|line| line.strip_prefix(REQUIREMENT)).map(PathBuf::from));
    let mut text = String::new();

    for link in &named {
        // `resolve` follows no link to a disk that is missing.
        let linked = below(root, link).read_link().ok().map(|target| link.with_file_name(target));
        let target = mounts::resolve(root, linked.as_ref().unwrap_or(link));
        if target != *link {
            text += &format!("{REQUIREMENT}{}\n", quoted_path(&target));
        }
        if linked.is_some() {
            // systemd knows nothing of a missing disk that is not in fstab, and would restart the service without end.
            text += &format!("ConditionPathExists={}\n", link.display());
        }
    }

    let of_kubelet = service.arguments.iter().filter_map(|flag| match flag.split_once('=')? {
        ("--local-volume-dir" | "--root-dir", path) => Some(Path::new("/").join(path)),
        _ => None,
    });
    for directory in of_kubelet.chain(confinement::written_directories(service)) {
        if !named.contains(&directory) {
            text += &format!("{REQUIREMENT}{}\n", quoted_path(&directory));
        }
    }
    text
}

/// The command that starts those of the `installed` services that need a data disk.
pub(super) fn start_command(installed: &[&str]) -> Option<String> {
    let dependents =
        UNITS.iter().filter(|(name, text)| installed.contains(name) && text.contains(REQUIREMENT));
    let units = Vec::from_iter(dependents.map(|(name, _)| format!("windlass-{name}")));
    (!units.is_empty()).then(|| format!("systemctl start {}", units.join(" ")))
}

/// Starts the services that a missing disk has held back, since `Restart=` repeats no start whose dependency or
/// condition has failed. Those that were `running` before a disk left count too: systemd stops them with its mount.
pub(in crate::node::supervisor) fn start_held_back(running: &[String]) -> Result<Units> {
    let all = Vec::from_iter(installed().map(unit));
    if all.is_empty() {
        return Ok(Units::default());
    }

    let mut show = vec![
        "show",
        "--property=Id,ActiveState,UnitFileState,Job,ConditionResult,InactiveExitTimestampMonotonic",
    ];
    show.extend(all.iter().map(String::as_str));
    let shown = systemctl(&show)?;

    let units = held_back(&shown, running);
    if !units.started.is_empty() {
        let started = units.started.iter().map(String::as_str);
        systemctl(&Vec::from_iter(["start", "--no-block"].into_iter().chain(started)))?;
    }
    Ok(units)
}

/// Sorts the units in the output of `systemctl show`. One is held back if it has not run since the boot, if its last
/// start was skipped, or if it is among those that were `running`. One that an administrator has stopped or disabled is not.
fn held_back(shown: &str, running: &[String]) -> Units {
    let mut units = Units::default();
    for paragraph in shown.split("\n\n") {
        let Some(id) = paragraph.lines().find_map(|line| line.strip_prefix("Id=")) else { continue };
        let has = |property: &str| paragraph.lines().any(|line| line == property);
        let is_idle = has("ActiveState=inactive") && has("UnitFileState=enabled") && has("Job=");
        let was_skipped = has("InactiveExitTimestampMonotonic=0") || has("ConditionResult=no");

        if !is_idle {
            units.running.extend((!has("ActiveState=inactive")).then(|| id.to_owned()));
        } else if was_skipped || running.iter().any(|unit| unit == id) {
            units.started.push(id.to_owned());
        }
    }
    units
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Component;
    use crate::node::host::Host;
    use crate::node::services;

    #[test]
    fn a_unit_needs_the_disks_behind_its_links_and_flags() {
        let root = tempfile::tempdir().unwrap();
        let mut host = Host::example(root.path());
        let flags = &mut host.cluster.config.extra_flags;
        flags.insert(Component::Store, vec!["--wal-dir=/mnt/wal".to_owned()]);
        flags.insert(Component::Kubelet, vec!["--local-volume-dir=mnt/my $ssd/1%".to_owned()]);
        let of = |component: Component| {
            let (_, text) = UNITS.into_iter().find(|(name, _)| *name == component.name()).unwrap();
            dependencies(root.path(), &services::component(&host, component), text)
        };

        assert_eq!(of(Component::Kubelet), "RequiresMountsFor=\"/mnt/my $ssd/1%%\"\n");
        assert_eq!(of(Component::Store), "RequiresMountsFor=\"/mnt/wal\"\n");

        std::fs::create_dir_all(host.path("/var/lib/windlass")).unwrap();
        std::os::unix::fs::symlink("/mnt/data/store", host.path("/var/lib/windlass/store")).unwrap();
        assert_eq!(
            of(Component::Store),
            "RequiresMountsFor=\"/mnt/data/store\"\nConditionPathExists=/var/lib/windlass/store\nRequiresMountsFor=\"/mnt/wal\"\n"
        );
    }

    #[test]
    fn only_what_a_disk_has_held_back_is_started() {
        let shown = [
            ("never-started", "inactive", "enabled", "", "no", 0),
            ("skipped-at-a-restart", "inactive", "enabled", "", "no", 5),
            ("stopped", "inactive", "enabled", "", "yes", 5),
            ("disabled", "inactive", "disabled", "", "no", 0),
            ("queued", "inactive", "enabled", "71", "no", 0),
            ("running", "active", "enabled", "", "yes", 5),
        ]
        .map(|(id, state, file, job, condition, start)| {
            format!(
                "Id={id}\nActiveState={state}\nUnitFileState={file}\nInactiveExitTimestampMonotonic={start}\nJob={job}\n\
                 ConditionResult={condition}\n"
            )
        });
        let units = held_back(&shown.join("\n"), &[]);
        assert_eq!(units.started, ["never-started", "skipped-at-a-restart"]);
        assert_eq!(units.running, ["running"]);

        let after_return = held_back(&shown.join("\n"), &["stopped", "disabled"].map(str::to_owned));
        assert_eq!(after_return.started, ["never-started", "skipped-at-a-restart", "stopped"]);

        let on_worker = start_command(&["containerd", "agent", "kubelet"]);
        assert_eq!(on_worker.as_deref(), Some("systemctl start windlass-containerd windlass-kubelet"));
        assert_eq!(start_command(&["agent"]), None);
    }
}
