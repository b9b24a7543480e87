//! The cgroup driver of gVisor's shim, which takes it from a file of its own and not from `SystemdCgroup`.

use anyhow::Result;

use crate::config::containerd::schema::RUNTIMES;
use crate::files;
use crate::node::host::Host;
use crate::toml::Toml;

pub(super) const SHIM: &str = "io.containerd.runsc.v1";
const CONFIG: &str = "/etc/windlass/runsc.toml";

/// Makes the handler `name` use systemd's cgroups, unless the user has named a file. Returns a note if it cannot.
pub(super) fn use_systemd(settings: &mut Toml, name: &str, has_cgroup_v2: bool) -> Option<String> {
    if !has_cgroup_v2 {
        return Some(format!("The runtime handler {name} needs cgroup v2 to enforce the limits of pods."));
    }
    let options = format!("{RUNTIMES}/{name}/options");
    if settings.get(&format!("{options}/ConfigPath")).is_none() {
        settings.set(&format!("{options}/TypeUrl"), format!("{SHIM}.options"));
        settings.set(&format!("{options}/ConfigPath"), CONFIG);
    }
    None
}

/// Creates the file if `settings` name it. From then on it is the user's.
pub(super) fn write(host: &Host, settings: &Toml) -> Result<()> {
    let path = host.path(CONFIG);
    if settings.0.values().any(|value| value == CONFIG) && !path.exists() {
        files::write_public(&path, "[runsc_config]\nsystemd-cgroup = \"true\"\n")?;
    }
    Ok(())
}
