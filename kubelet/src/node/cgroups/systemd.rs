//! The systemd driver: each cgroup is a slice, and its limits are unit properties. systemd would undo
//! a write to the cgroup's files at its next reload.

use std::collections::HashMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::process::Command;

use super::{Limits, weight};
use crate::host::command;
use crate::spec::resources::{DEFAULT_PERIOD, UNLIMITED};

/// Where `systemctl set-property --runtime` keeps properties until the next boot.
const DROP_INS: &str = "/run/systemd/system.control";

/// The host's systemd. `systemctl` reaches it also where no D-Bus daemon is installed.
#[derive(Clone, Debug)]
pub(super) struct Systemd {
    /// The binary and its first arguments.
    systemctl: Vec<String>,
    drop_ins: PathBuf,
    /// The properties set last, by slice, so that a repeat starts no process.
    applied: Arc<Mutex<HashMap<String, Vec<String>>>>,
}

impl Systemd {
    /// The instance that is PID 1.
    pub(super) fn system() -> Self {
        let systemctl = ["systemctl", "--no-ask-password"].map(str::to_owned).into();
        Self { systemctl, drop_ins: DROP_INS.into(), applied: Arc::default() }
    }

    /// Appends each call to the file `calls` in the directory, which also holds the drop-ins.
    #[cfg(test)]
    pub(super) fn recording(directory: &std::path::Path) -> Self {
        let calls = directory.join("calls");
        let systemctl =
            ["sh", "-c", r#"echo "$*" >> "$0""#, calls.to_str().unwrap()].map(str::to_owned).into();
        Self { systemctl, drop_ins: directory.to_owned(), applied: Arc::default() }
    }

    /// Starts the cgroup's slice and sets its properties. `exists` is whether the cgroup's directory does.
    pub(super) async fn apply(&self, group: &str, exists: bool, properties: Vec<String>) -> io::Result<()> {
        let slice = slice(group);
        if exists && self.applied.lock().get(&slice) == Some(&properties) {
            return Ok(());
        }
        // A call that fails or times out may still take effect.
        self.applied.lock().remove(&slice);
        command::run(self.command().args(["start", "--", &slice])).await?;
        self.set(&slice, &properties).await?;
        self.applied.lock().insert(slice, properties);
        Ok(())
    }

    /// Sets properties of a unit until the next boot.
    pub(super) async fn set(&self, unit: &str, properties: &[String]) -> io::Result<()> {
        command::run(self.command().args(["set-property", "--runtime", "--", unit]).args(properties))
            .await
            .map(drop)
    }

    /// Stops the group's slice and deletes its properties.
    pub(super) async fn remove(&self, group: &str, exists: bool) -> io::Result<()> {
        let slice = slice(group);
        self.applied.lock().remove(&slice);
        // `systemctl revert` would delete them too, but reloads all units.
        let drop_ins = self.drop_ins.join(format!("{slice}.d"));
        if exists || drop_ins.exists() {
            command::run(self.command().args(["stop", "--", &slice])).await?;
        }
        process::remove_tree(&drop_ins)
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.systemctl[0]);
        command.args(&self.systemctl[1..]);
        command
    }
}

/// `/kubepods/burstable` as `kubepods-burstable.slice`. A dash nests slices, so one in a name becomes `_`.
fn slice(group: &str) -> String {
    let names: Vec<_> = names(group).map(|name| name.replace('-', "_")).collect();
    format!("{}.slice", names.join("-"))
}

fn names(group: &str) -> impl Iterator<Item = &str> {
    group.split('/').filter(|name| !name.is_empty())
}

/// Where systemd puts the group: `/kubepods.slice/kubepods-burstable.slice`.
pub(super) fn path(group: &str) -> String {
    let (mut ancestor, mut path) = (String::new(), String::new());
    for name in names(group) {
        ancestor = format!("{ancestor}/{name}");
        path = format!("{path}/{}", slice(&ancestor));
    }
    path
}

/// The cgroup's own name, from the name of its slice directory.
pub(super) fn name(directory: &str) -> Option<String> {
    Some(directory.strip_suffix(".slice")?.rsplit('-').next()?.replace('_', "-"))
}

/// The unit properties for these limits; what is zero is left alone.
pub(super) fn properties(wanted: &Limits, unified: bool) -> Vec<String> {
    let mut properties = vec!["MemoryAccounting=yes".to_owned(), "TasksAccounting=yes".to_owned()];
    if !unified {
        properties.push("CPUAccounting=yes".to_owned());
    }
    match wanted.shares {
        0 => {}
        shares if unified => properties.push(format!("CPUWeight={}", weight(shares))),
        shares => properties.push(format!("CPUShares={shares}")),
    }
    if wanted.quota == UNLIMITED {
        properties.push("CPUQuota=".to_owned());
    } else if wanted.quota > 0 {
        // systemd saves whole percents. Rounding down would put the pod below its containers, which v1 rejects.
        let percent = wanted.quota.unsigned_abs().saturating_mul(100).div_ceil(wanted.period.unsigned_abs());
        properties.push(format!("CPUQuota={percent}%"));
        if wanted.period != DEFAULT_PERIOD {
            properties.push(format!("CPUQuotaPeriodSec={}us", wanted.period));
        }
    }
    let memory = if unified { "MemoryMax" } else { "MemoryLimit" };
    let limits = [(memory, wanted.memory), ("TasksMax", wanted.pids)].into_iter();
    let swap = wanted.swap.map(|limit| ("MemorySwapMax", limit));
    for (name, limit) in limits.filter(|(_, limit)| *limit != 0).chain(swap) {
        let limit = if limit == UNLIMITED { "infinity".to_owned() } else { limit.to_string() };
        properties.push(format!("{name}={limit}"));
    }
    properties
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_previous_properties_are_set_again_after_a_failed_change() {
        let directory = tempfile::tempdir().unwrap();
        let mut systemd = Systemd::recording(directory.path());
        systemd.systemctl[2].push_str(r#"; [ "$5" != TasksMax=2 ]"#);
        let apply = |tasks: u32| systemd.apply("/kubepods", true, vec![format!("TasksMax={tasks}")]);
        apply(1).await.unwrap();
        apply(2).await.unwrap_err();
        apply(1).await.unwrap();
        apply(1).await.unwrap();
        let calls = std::fs::read_to_string(directory.path().join("calls")).unwrap();
        let values = calls.lines().filter_map(|call| Some(call.split_once('=')?.1));
        assert_eq!(Vec::from_iter(values), ["1", "2", "1"]);
    }
}
