//! The settings of systemd.exec(5) that confine the control plane's services, by their flags.
//!
//! The services stay root's, since their keys are. `RestrictSUIDSGID` would forbid `openat2`, `PrivateTmp` would hide
//! files that a flag names, and `MemoryDenyWriteExecute` would break a kubeconfig's credential plugin.

use std::path::{Path, PathBuf};

use super::{quoted, quoted_path};
use crate::config::Component;
use crate::node::Service;

const CONFINED: [Component; 4] =
    [Component::Store, Component::Apiserver, Component::Scheduler, Component::ControllerManager];

/// systemd hides only a path that exists when the service starts, and containerd's directories appear later in a boot.
const COMMON: &str = "\
NoNewPrivileges=yes
ProtectSystem=strict
ProtectHome=read-only
PrivateDevices=yes
ProtectClock=yes
ProtectControlGroups=yes
ProtectHostname=yes
ProtectKernelLogs=yes
ProtectKernelModules=yes
ProtectKernelTunables=yes
ProtectProc=invisible
ExecStartPre=+/bin/mkdir -p -m 711 /run/containerd /run/windlass/containerd
InaccessiblePaths=-/run/systemd/private -/run/dbus -/run/containerd -/run/windlass/containerd
RestrictAddressFamilies=AF_INET AF_INET6 AF_NETLINK AF_UNIX
RestrictNamespaces=yes
RestrictRealtime=yes
LockPersonality=yes
SystemCallArchitectures=native
SystemCallFilter=@system-service
SystemCallErrorNumber=EPERM
";
/// A flag may name another user's file or socket, or a low port.
const CAPABILITIES: &str = "CAP_DAC_OVERRIDE CAP_NET_BIND_SERVICE";
/// For `--run-as-user`.
const STORE_CAPABILITIES: &str = "CAP_CHOWN CAP_SETGID CAP_SETUID";

/// The lines of the service's `[Service]` section; none for a service that needs the whole host.
pub(super) fn settings(service: &Service) -> String {
    let Some(component) = CONFINED.into_iter().find(|component| component.name() == service.name) else {
        return String::new();
    };

    let mut text = format!("{COMMON}CapabilityBoundingSet={CAPABILITIES}\n");
    if component == Component::Store {
        text += &format!("CapabilityBoundingSet={STORE_CAPABILITIES}\n");
    }

    // systemd can make only a directory writable that exists. The `+` lets a command write anywhere, and the `-` lets
    // that command start while the directory is missing.
    for directory in written_directories(service) {
        text += &format!("ExecStartPre=+/bin/mkdir -p -m 700 {}\n", quoted(&directory.to_string_lossy()));
        text += &format!("ReadWritePaths={}\n", quoted_path(Path::new(&format!("-{}", directory.display()))));
    }
    text
}

/// The directories in which the service's flags have it write.
pub(super) fn written_directories(service: &Service) -> Vec<PathBuf> {
    let directory = |flag: &String| match flag.split_once('=')? {
        (_, "" | "-") => None,
        ("--data-dir" | "--wal-dir" | "--cert-dir", path) => Some(Path::new("/").join(path)),
        // The log is rotated beside itself.
        ("--audit-log-path", path) => Some(Path::new("/").join(path).parent()?.to_owned()),
        _ => None,
    };

    let is_confined = CONFINED.iter().any(|component| component.name() == service.name);
    let directories = service.arguments.iter().filter(|_| is_confined).filter_map(directory);
    directories.filter(|path| !path.starts_with("/dev") && !path.starts_with("/proc")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::host::Host;
    use crate::node::services;

    #[test]
    fn a_service_may_write_where_its_flags_say() {
        for (component, flag, expected) in [
            (Component::Store, "--wal-dir=/mnt/wal", &["\"-/var/lib/windlass/store\"", "\"-/mnt/wal\""][..]),
            (Component::Apiserver, "--audit-log-path=/var/log/my $1%/a.log", &["\"-/var/log/my $1%%\""]),
            (Component::Apiserver, "--audit-log-path=-", &[]),
            (Component::Apiserver, "--audit-log-path=/dev/stdout", &[]),
            (Component::Scheduler, "--v=4", &[]),
        ] {
            let mut host = Host::example(Path::new("/"));
            host.cluster.config.extra_flags.insert(component, vec![flag.to_owned()]);
            let text = settings(&services::component(&host, component));

            let writable = text.lines().filter_map(|line| line.strip_prefix("ReadWritePaths="));
            assert_eq!(Vec::from_iter(writable), expected, "{flag}");
            assert!(text.contains("ProtectSystem=strict"), "{flag}");
        }

        assert_eq!(settings(&services::component(&Host::example(Path::new("/")), Component::Kubelet)), "");
    }
}
