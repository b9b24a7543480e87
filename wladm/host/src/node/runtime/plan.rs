//! Decides containerd's settings from wladm's defaults, the host's own files and the cluster's configuration.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::installed::Installed;
use super::registries::Login;
use super::{Containerd, PAUSE_IMAGE, cni, gvisor, registries};
use crate::cluster::generations::Feature;
use crate::config::containerd::schema::{self, DEFAULT_RUNTIME, IMAGES, RUNC_SHIM, RUNTIME, RUNTIMES};
use crate::node::host::Host;
use crate::node::supervisor::Supervisor;
use crate::toml::{Toml, dotted, key};

/// Two daemons on the usual socket would take it from each other.
const NRI_SOCKET: &str = "/run/windlass/nri/nri.sock";

/// The normalized settings of one file of the host.
#[derive(Debug)]
pub(super) struct DropIn {
    pub path: String,
    pub settings: Toml,
}

/// What containerd is to run with.
#[derive(Debug)]
pub(super) struct Plan {
    /// Normalized settings.
    pub settings: Toml,
    /// Those of `settings` that the user gave.
    pub given: Toml,
    /// The handlers other than runc whose binaries the host has.
    pub usable_handlers: BTreeSet<String>,
    /// What the user should know, such as settings that have no effect.
    pub notes: Vec<String>,
}

/// Merges the sources. Each wins over those before it: defaults and discovered runtimes, `drop_ins`, the cluster's
/// configuration, and what wladm depends on.
pub(super) fn plan(
    host: &Host,
    containerd: Containerd,
    installed: &Installed,
    drop_ins: &[DropIn],
) -> Result<Plan> {
    let (section, given) = (host.containerd(), given(host, drop_ins));
    let mut settings = defaults(host, installed);
    for (name, handler) in &installed.runtimes {
        if section.discover_runtimes != Some(false) && !section.runtimes.contains_key(name) {
            handler.add_to(name, &mut settings);
        }
    }
    if installed.version >= (2, 1) && snapshotters(&given).any(|name| name != "overlayfs") {
        // Its default, the transfer service, unpacks only for overlayfs, and every pull would fail.
        settings.set(&format!("{IMAGES}/use_local_image_pull"), true);
    }
    settings.0.extend(given.0.clone());
    // The drop-in of nvidia-ctk has a copy of the passwords, which must not outlive their change.
    settings.0.extend(logins(host, Login::of(installed.version)).0);
    settings.0.extend(required(host, containerd).0);

    let (mut usable_handlers, mut notes) = (BTreeSet::new(), Vec::new());
    for name in handlers(&settings) {
        // The kubelet has one cgroup driver for all pods.
        match settings.get(&format!("{RUNTIMES}/{name}/runtime_type")).and_then(Value::as_str) {
            Some(RUNC_SHIM) => {
                settings.set(&format!("{RUNTIMES}/{name}/options/SystemdCgroup"), has_systemd(host))
            }
            Some(gvisor::SHIM) if has_systemd(host) => {
                notes.extend(gvisor::use_systemd(&mut settings, &name, installed.has_cgroup_v2));
            }
            _ => {}
        }
        match binaries(&settings, &name).into_iter().find(|binary| !(installed.has_binary)(binary)) {
            _ if name == "runc" => {}
            Some(binary) => {
                notes.push(format!("The runtime handler {name} needs {binary}, which this host lacks."))
            }
            None => drop(usable_handlers.insert(name)),
        }
    }
    let default = settings.get(DEFAULT_RUNTIME).and_then(Value::as_str).unwrap_or("runc");
    ensure!(
        default == "runc" || usable_handlers.contains(default),
        "the default runtime {default} is not installed on {}: install it, or set defaultRuntime only for the \
         hosts that have it, in containerd.hosts",
        host.machine.name
    );

    let cluster = DropIn { path: "the cluster's configuration".to_owned(), settings: section.to_settings() };
    notes.extend(drop_ins.iter().chain([&cluster]).flat_map(|file| overridden(file, &settings)));
    if installed.has_selinux && settings.get(&format!("{RUNTIME}/enable_selinux")).is_none() {
        let policy = if installed.has_container_policy {
            ""
        } else {
            "install the policy for containers (container-selinux on Fedora and RHEL) and "
        };
        notes.push(format!(
            "This host has SELinux, but containers run unlabelled and seLinuxOptions have no effect: {policy}set \
             enable_selinux in containerd.settings."
        ));
    }
    Ok(Plan { settings, given, usable_handlers, notes })
}

/// What the user has set, in the host's files and the cluster's configuration.
pub(super) fn given(host: &Host, drop_ins: &[DropIn]) -> Toml {
    let mut given = Toml::default();
    given.0.extend(drop_ins.iter().flat_map(|file| file.settings.0.clone()));
    given.0.retain(|key, _| schema::reserved(key).is_none());
    given.0.extend(host.containerd().to_settings().0);
    given
}

/// The settings that releases up to 0.2.0 wrote for this host, normalized.
pub(super) fn of_earlier_release(host: &Host, containerd: Containerd, installed: &Installed) -> Toml {
    let mut settings = base(installed);
    settings.0.extend(logins(host, Login::Setting).0);
    settings.0.extend(required(host, containerd).0);
    settings.set(&format!("{RUNTIMES}/runc/options/SystemdCgroup"), has_systemd(host));
    settings.set(&format!("{RUNTIME}/cni/conf_dir"), cni::SHARED);
    settings
}

fn base(installed: &Installed) -> Toml {
    let mut settings = Toml::default();
    settings.set(&format!("{RUNTIME}/restrict_oom_score_adj"), !installed.may_protect_processes);
    settings.set(&format!("{RUNTIMES}/runc/runtime_type"), RUNC_SHIM);
    settings
}

fn logins(host: &Host, login: Login) -> Toml {
    let mut settings = Toml::default();
    for (name, registry) in host.cluster.config.registries.iter().filter(|_| login == Login::Setting) {
        let auth = json!({ "username": registry.username, "password": registry.password });
        settings.set(&format!("{IMAGES}/registry/configs/{}/auth", registries::contacted(name)), auth);
    }
    settings
}

fn defaults(host: &Host, installed: &Installed) -> Toml {
    let mut settings = base(installed);
    // 1.6 has no CDI, and 2.0 has it on.
    if installed.version == (1, 7) {
        settings.set(&format!("{RUNTIME}/enable_cdi"), true);
    }
    if host.cluster.defaults_to(Feature::ConfinedRuntime) {
        if installed.version >= (1, 7) {
            settings.set("plugins/io.containerd.nri.v1.nri/socket_path", NRI_SOCKET);
        }
        if installed.has_selinux && installed.has_container_policy {
            settings.set(&format!("{RUNTIME}/enable_selinux"), true);
        }
    }
    settings
}

/// The values of the keys that [`schema::reserved`] names.
fn required(host: &Host, containerd: Containerd) -> Toml {
    let mut settings = Toml::default();
    settings.set("root", containerd.root);
    settings.set("state", containerd.state);
    settings.set("grpc/address", containerd.socket);
    settings.set(&format!("{IMAGES}/pinned_images/sandbox"), PAUSE_IMAGE);
    settings.set(&format!("{IMAGES}/registry/config_path"), containerd.registries);
    settings.set(&format!("{RUNTIME}/cni/conf_dir"), cni::runtime_directory(host));
    settings.set(&format!("{RUNTIME}/cni/bin_dirs"), [cni::bin_directory(host)]);
    settings
}

/// The snapshotters that `settings` name for containerd or one of its handlers.
pub(super) fn snapshotters(settings: &Toml) -> impl Iterator<Item = &str> {
    let named = settings.0.iter().filter(|(key, _)| key.last().is_some_and(|name| name == "snapshotter"));
    named.filter_map(|(_, name)| name.as_str()).filter(|name| !name.is_empty())
}

fn has_systemd(host: &Host) -> bool {
    host.supervisor == Supervisor::Systemd
}

fn handlers(settings: &Toml) -> BTreeSet<String> {
    let table = key(RUNTIMES);
    settings.0.keys().filter_map(|path| path.strip_prefix(&table[..])?.first().cloned()).collect()
}

/// The shim of a handler, and the OCI runtime if it names one.
fn binaries(settings: &Toml, name: &str) -> Vec<String> {
    let field = |path: &str| {
        let text = settings.get(&format!("{RUNTIMES}/{name}/{path}")).and_then(Value::as_str);
        text.filter(|text| !text.is_empty()).map(str::to_owned)
    };
    let shim = field("runtime_path").or_else(|| {
        let shim = field("runtime_type")?;
        Some(match shim.rsplit('.').collect::<Vec<_>>()[..] {
            [version, name, ..] if !shim.starts_with('/') => format!("containerd-shim-{name}-{version}"),
            _ => shim.clone(),
        })
    });
    shim.into_iter().chain(field("options/BinaryName")).collect()
}

/// A note for each setting of `file` that is not in force. It has no values, which may be passwords.
fn overridden(file: &DropIn, settings: &Toml) -> Vec<String> {
    let lost = file.settings.0.iter().filter(|(key, value)| settings.0.get(*key) != Some(value));
    lost.map(|(key, _)| {
        let cause = match schema::reserved(key) {
            Some(remedy) => format!("wladm sets it{remedy}"),
            None if key.last().is_some_and(|name| name == "SystemdCgroup") => "wladm sets it".to_owned(),
            None => "a later file or the cluster's configuration sets it".to_owned(),
        };
        format!("{} in {} has no effect: {cause}.", dotted(key), file.path)
    })
    .collect()
}
