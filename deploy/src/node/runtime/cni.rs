//! The directories in which containerd finds CNI plugins and their configuration.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use process::AtomicFile;

use super::{Containerd, SEPARATE_DEFAULTS, edits, read_config};
use crate::config::BuiltIn;
use crate::config::containerd::schema::RUNTIME;
use crate::files;
use crate::node::Host;
use crate::node::supervisor::Supervisor;

/// The usual configuration directory, in which any other network may have left a file that sorts before ours.
pub const SHARED: &str = "/etc/cni/net.d";
/// The configuration directory that only the built-in pod network uses.
pub const PRIVATE: &str = "/etc/windlass/cni";
/// The proxy's link in the configuration directory.
const CONFIGURATION: &str = "10-windlass.conflist";
/// Where third parties install their plugins, and where upstream's archive goes.
const THIRD_PARTY_PLUGINS: &str = "/opt/cni/bin";
/// Where the reference plugins may be: Debian's package, upstream's archive, Fedora's package.
const PLUGIN_DIRECTORIES: [&str; 3] = ["/usr/lib/cni", THIRD_PARTY_PLUGINS, "/usr/libexec/cni"];

/// The directory from which the host's runtime reads its CNI configuration.
pub fn conf_directory(host: &Host) -> &'static str {
    let is_shared = wants_shared(host).unwrap_or(host.cluster.defaults < SEPARATE_DEFAULTS);
    if is_shared || Containerd::of(host).is_none() { SHARED } else { PRIVATE }
}

/// The directory with the reference CNI plugins.
pub(crate) fn plugin_directory() -> Option<&'static str> {
    PLUGIN_DIRECTORIES.into_iter().find(|directory| Path::new(directory).join("ptp").exists())
}

/// Whether the proxy is to add the `bandwidth` plugin to the configuration.
pub(crate) fn wants_bandwidth(host: &Host) -> bool {
    plugin_directory().is_some_and(|plugins| Path::new(plugins).join("bandwidth").exists())
        && host.cluster.config.has(BuiltIn::PodNetwork)
        && Containerd::of(host).is_some()
}

/// Whether the configuration that the proxy has written names a plugin.
pub(crate) fn has_plugin(host: &Host, name: &str) -> bool {
    let text = fs::read_to_string(host.path(conf_directory(host)).join(CONFIGURATION));
    text.is_ok_and(|text| text.contains(&format!("\"{name}\"")))
}

/// The directories that the runtime's plugins will come from, in order. Those of the user's runtime are a guess.
pub(crate) fn planned_directories(host: &Host) -> Vec<PathBuf> {
    if Containerd::of(host).is_some() && !has_third_party_plugins(host) {
        return vec![bin_directory(host).into()];
    }
    let others = PLUGIN_DIRECTORIES.into_iter().filter(|one| *one != THIRD_PARTY_PLUGINS);
    [THIRD_PARTY_PLUGINS].into_iter().chain(others).map(PathBuf::from).collect()
}

/// The directories that containerd's present configuration names, and whether it runs the `loopback` plugin.
pub(crate) fn configured(host: &Host) -> (Vec<PathBuf>, bool) {
    let read = || {
        let settings = edits::parse(&read_config(host).ok()??).ok()?;
        let directories =
            serde_json::from_value(settings.get(&format!("{RUNTIME}/cni/bin_dirs"))?.clone()).ok()?;
        let is_internal = settings.get(&format!("{RUNTIME}/cni/use_internal_loopback"));
        Some((directories, is_internal.is_none_or(|value| value != true)))
    };
    read().unwrap_or_else(|| (planned_directories(host), false))
}

/// Where containerd looks for plugins.
pub(super) fn bin_directory(host: &Host) -> &'static str {
    if has_third_party_plugins(host) {
        THIRD_PARTY_PLUGINS
    } else {
        plugin_directory().unwrap_or(PLUGIN_DIRECTORIES[0])
    }
}

/// Fills the directories before containerd turns to them.
pub(super) fn prepare(host: &Host) -> Result<()> {
    if has_third_party_plugins(host) {
        copy_reference_plugins()?;
    }
    let used = conf_directory(host);
    let [link, other] =
        [used, if used == SHARED { PRIVATE } else { SHARED }].map(|one| host.path(one).join(CONFIGURATION));
    // containerd restarts before the proxy does, and the node would be NotReady in between.
    if let Ok(target) = other.read_link() {
        if host.cluster.config.has_pod_network() && link.symlink_metadata().is_err() {
            AtomicFile::new(&link).create_directories(0o777).symlink(&target)?;
        }
        files::remove(&other)?;
    }
    Ok(())
}

fn wants_shared(host: &Host) -> Option<bool> {
    let config = &host.cluster.config;
    if config.has_pod_network() {
        config.containerd.for_host(&host.machine.name).shared_cni_directory
    } else {
        Some(true)
    }
}

/// A lab's nodes share the machine's /opt, so they leave it alone.
fn has_third_party_plugins(host: &Host) -> bool {
    host.supervisor != Supervisor::Lab && wants_shared(host) == Some(true)
}

/// A third party expects the reference plugins beside its own.
fn copy_reference_plugins() -> Result<()> {
    fs::create_dir_all(THIRD_PARTY_PLUGINS)
        .with_context(|| format!("cannot create {THIRD_PARTY_PLUGINS}"))?;
    for plugin in PLUGIN_DIRECTORIES.into_iter().flat_map(fs::read_dir).flatten().flatten() {
        let copy = Path::new(THIRD_PARTY_PLUGINS).join(plugin.file_name());
        if !copy.exists() && plugin.path().is_file() {
            let binary = fs::read(plugin.path())
                .with_context(|| format!("cannot read {}", plugin.path().display()))?;
            AtomicFile::new(&copy).mode(0o755).write(&binary)?;
        }
    }
    Ok(())
}
