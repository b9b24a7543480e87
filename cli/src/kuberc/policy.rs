//! Which exec credential plugins a kubeconfig may run (client-go's `PluginPolicy`).

use std::path::{Component, Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use crate::executables;
use crate::lookup::Lookup;

const MISCONFIGURED: &str = "misconfigured credential plugin allowlist";

#[derive(Clone, Debug, Default)]
pub(crate) enum PluginPolicy {
    #[default]
    AllowAll,
    DenyAll,
    /// Paths, and names on the `PATH`.
    Allowlist(Vec<String>),
}

impl PluginPolicy {
    pub(super) fn new(preference: &Value) -> Result<Self> {
        let (name, allowlist) =
            (preference.text("credentialPluginPolicy"), &preference["credentialPluginAllowlist"]);
        let policy = match name {
            "" | "AllowAll" => Self::AllowAll,
            "DenyAll" => Self::DenyAll,
            "Allowlist" => return commands(allowlist.items("")).map(Self::Allowlist),
            _ => bail!("unknown plugin policy: {name:?}; use AllowAll, DenyAll or Allowlist"),
        };
        ensure!(allowlist.is_null(), "{MISCONFIGURED}: plugin policy is {name:?} but allowlist is non-nil");
        Ok(policy)
    }

    /// Returns what to execute for a kubeconfig's command, or fails if the policy forbids it.
    ///
    /// With an allowlist that is the path that was checked, so a `PATH` in the plugin's `env` cannot select another.
    pub(crate) fn admit(&self, command: &str) -> Result<PathBuf> {
        let allowed = match self {
            Self::AllowAll => return Ok(command.into()),
            Self::DenyAll => bail!("plugin {command:?} not allowed: policy set to \"DenyAll\""),
            Self::Allowlist(allowed) => allowed,
        };
        let path = executables::find(&clean(command)).filter(|path| path.is_absolute());
        let path = path.with_context(|| {
            format!("plugin path {command:?} cannot be resolved for credential plugin allowlist check")
        })?;
        ensure!(
            allowed.iter().any(|entry| executables::find(entry).as_ref() == Some(&path)),
            "plugin path {path:?} is not permitted by the credential plugin allowlist"
        );
        Ok(path)
    }
}

fn commands(entries: &[Value]) -> Result<Vec<String>> {
    ensure!(
        !entries.is_empty(),
        "credential plugin policy set to \"Allowlist\", but allowlist is empty; use \"DenyAll\" policy instead"
    );
    let command = |(number, entry): (usize, &Value)| {
        // `name` is the deprecated spelling of `command`.
        let command = match (entry.text("command"), entry.text("name")) {
            ("", "") => bail!("{MISCONFIGURED}: empty allowlist entry #{number}"),
            (only, "") | ("", only) => only,
            (command, name) if command == name => command,
            _ => bail!("{MISCONFIGURED}: entry #{number} has a different name and command"),
        };
        let cleaned = clean(command);
        ensure!(cleaned == command, "non-normalized file path: {command:?} vs {cleaned:?}");
        Ok(cleaned)
    };
    (1..).zip(entries).map(command).collect()
}

/// Removes `.` and `..` without following symbolic links (Go's `filepath.Clean`).
fn clean(path: &str) -> String {
    let mut cleaned = PathBuf::new();
    for component in Path::new(path).components() {
        match component {
            Component::CurDir => {}
            Component::ParentDir if cleaned.has_root() || cleaned.file_name().is_some() => {
                cleaned.pop();
            }
            other => cleaned.push(other),
        }
    }
    cleaned.display().to_string()
}
