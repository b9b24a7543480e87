//! The directories in which containerd finds CNI plugins and their configuration.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use defaults::path::CNI_CONF_FILE;
use nix::unistd::{AccessFlags, access};
use process::AtomicFile;

use super::{Containerd, edits, read_config};
use crate::cluster::generations::Feature;
use crate::config::containerd::schema::RUNTIME;
use crate::config::{BuiltIn, Component};
use crate::files;
use crate::node::host::Host;
use crate::node::supervisor::Supervisor;

/// The usual configuration directory, in which any other network may have left a file that sorts before ours.
pub const SHARED: &str = defaults::path::CNI_CONF_DIR;
/// The configuration directory that only the built-in pod network uses.
pub(crate) const PRIVATE: &str = "/etc/windlass/cni";
/// Where third parties install their plugins, and where upstream's archive goes.
pub(crate) const THIRD_PARTY_PLUGINS: &str = "/opt/cni/bin";
/// Where the reference plugins may be: Debian's package, upstream's archive, Fedora's package.
const PLUGIN_DIRECTORIES: [&str; 3] = ["/usr/lib/cni", THIRD_PARTY_PLUGINS, "/usr/libexec/cni"];
/// Has an empty file for each link that wladm made in [`THIRD_PARTY_PLUGINS`]. Administrators make the same links for
/// other runtimes.
const LINK_MARKERS: &str = "/etc/windlass/cni-links";

/// Exists on a lab's node that has an overlay on /opt/cni, as its work directory. Other nodes see their machine's.
pub const LAB_OVERLAY_WORK: &str = "/var/lib/opt-cni.work";

/// The directory from which the host's runtime reads its CNI configuration.
pub(crate) fn runtime_directory(host: &Host) -> &'static str {
    let is_shared = wants_shared(host).unwrap_or_else(|| {
        !host.cluster.defaults_to(Feature::CniDirectories)
            || !host.path(PRIVATE).exists() && leftover(host).is_none()
    });
    if is_shared || Containerd::on(host).is_none() { SHARED } else { PRIVATE }
}

/// The directory into which the proxy writes its configuration.
pub fn proxy_directory(host: &Host) -> &str {
    host.cluster
        .config
        .extra_flag(Component::Proxy, "cni-conf-dir")
        .unwrap_or_else(|| runtime_directory(host))
}

/// The path of the proxy's configuration.
pub(crate) fn proxy_file(host: &Host) -> String {
    format!("{}/{CNI_CONF_FILE}", proxy_directory(host))
}

/// A file of another network for which a host that is being set up gets [`PRIVATE`]. Later files do not count: they
/// may be a meta-plugin's.
pub(crate) fn leftover(host: &Host) -> Option<PathBuf> {
    let is_decided = wants_shared(host).is_some() || !host.cluster.defaults_to(Feature::CniDirectories);
    if is_decided || host.path(Containerd::on(host)?.config).exists() {
        return None;
    }
    let paths = fs::read_dir(host.path(SHARED)).ok()?.flatten().map(|entry| entry.path());
    let is_configuration = |path: &PathBuf| {
        path.extension().is_some_and(|kind| ["conf", "conflist", "json"].iter().any(|known| kind == *known))
    };
    paths.filter(|path| is_configuration(path) && !path.ends_with(CNI_CONF_FILE)).min()
}

/// The directory with the reference CNI plugins.
pub(crate) fn plugin_directory() -> Option<&'static str> {
    PLUGIN_DIRECTORIES.into_iter().find(|directory| Path::new(directory).join("ptp").exists())
}

/// Whether the proxy is to add the `bandwidth` plugin to the configuration.
pub(crate) fn wants_bandwidth(host: &Host) -> bool {
    plugin_directory().is_some_and(|plugins| Path::new(plugins).join("bandwidth").exists())
        && host.cluster.config.has(BuiltIn::PodNetwork)
        && Containerd::on(host).is_some()
}

/// Whether the configuration that the proxy has written names a plugin.
pub(crate) fn has_plugin(host: &Host, name: &str) -> bool {
    let text = fs::read_to_string(host.path(proxy_file(host)));
    text.is_ok_and(|text| text.contains(&format!("\"{name}\"")))
}

/// The directories that the runtime's plugins will come from, in order. Those of the user's runtime are a guess.
pub(crate) fn planned_directories(host: &Host) -> Vec<PathBuf> {
    if Containerd::on(host).is_some() && !has_third_party_plugins(host) {
        return vec![bin_directory(host).into()];
    }
    [THIRD_PARTY_PLUGINS].into_iter().chain(package_directories()).map(PathBuf::from).collect()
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
        add_reference_plugins(host)?;
    }
    let used = runtime_directory(host);
    let [file, other] =
        [used, if used == SHARED { PRIVATE } else { SHARED }].map(|one| host.path(one).join(CNI_CONF_FILE));
    // containerd restarts before the proxy does, and the node would be NotReady in between.
    if other.symlink_metadata().is_ok() {
        if host.cluster.config.has_pod_network() && file.symlink_metadata().is_err() {
            let moved = AtomicFile::new(&file).create_directories(0o777);
            match other.read_link() {
                Ok(target) => moved.symlink(target)?,
                Err(_) => moved.write(files::read(&other)?)?,
            }
        }
        files::remove(&other)?;
    }
    // The private directory's existence records the choice.
    if used == PRIVATE {
        return fs::create_dir_all(host.path(PRIVATE)).with_context(|| format!("cannot create {PRIVATE}"));
    }
    _ = fs::remove_dir(host.path(PRIVATE));
    Ok(())
}

/// Removes wladm's links to the reference plugins, except those that something has replaced.
pub fn remove_plugin_links(host: &Host) -> Result<()> {
    for marker in fs::read_dir(host.path(LINK_MARKERS)).into_iter().flatten().flatten() {
        let name = marker.file_name();
        let link = host.path(THIRD_PARTY_PLUGINS).join(&name);
        if link.read_link().is_ok_and(|to| package_directories().any(|one| to == Path::new(one).join(&name)))
        {
            files::remove(&link)?;
        }
    }
    Ok(())
}

fn package_directories() -> impl Iterator<Item = &'static str> {
    PLUGIN_DIRECTORIES.into_iter().filter(|one| *one != THIRD_PARTY_PLUGINS)
}

fn wants_shared(host: &Host) -> Option<bool> {
    let config = &host.cluster.config;
    if config.has_pod_network() {
        config.containerd.for_host(&host.machine.name).shared_cni_directory
    } else {
        Some(true)
    }
}

/// Whether containerd looks for plugins in [`THIRD_PARTY_PLUGINS`].
fn has_third_party_plugins(host: &Host) -> bool {
    let is_default = || {
        let directory = host.path(THIRD_PARTY_PLUGINS);
        let existing = directory.ancestors().find(|one| one.exists());
        let is_writable = existing.is_some_and(|one| access(one, AccessFlags::W_OK).is_ok());
        host.cluster.defaults_to(Feature::CniDirectories) && runtime_directory(host) == SHARED && is_writable
    };
    (host.supervisor != Supervisor::Lab || host.path(LAB_OVERLAY_WORK).exists())
        && wants_shared(host).unwrap_or_else(is_default)
}

/// A third party expects the reference plugins beside its own. Links follow the package's updates. Another pod
/// network gets copies: its installer may overwrite them from a pod, where a link would dangle.
fn add_reference_plugins(host: &Host) -> Result<()> {
    let directory = host.path(THIRD_PARTY_PLUGINS);
    fs::create_dir_all(&directory).with_context(|| format!("cannot create {THIRD_PARTY_PLUGINS}"))?;
    let packaged = package_directories().flat_map(fs::read_dir).flatten().flatten();
    for entry in packaged.filter(|entry| entry.path().is_file()) {
        let (plugin, path) = (entry.path(), directory.join(entry.file_name()));
        if host.cluster.config.has_pod_network() {
            if !path.exists() {
                files::write_public(&host.path(LINK_MARKERS).join(entry.file_name()), "")?;
                AtomicFile::new(&path).symlink(&plugin)?;
            }
        } else if !path.exists() || path.read_link().is_ok_and(|target| target == plugin) {
            let binary = fs::read(&plugin).with_context(|| format!("cannot read {}", plugin.display()))?;
            AtomicFile::new(&path).mode(0o755).write(&binary)?;
        }
    }
    Ok(())
}
