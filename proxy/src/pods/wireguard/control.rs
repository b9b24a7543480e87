//! Chooses between the kernel's WireGuard and wireguard-go.

use std::io;
use std::process::{Command, Stdio};

use tracing::info;

use super::DEVICE;
use super::uapi::Uapi;
use netlink::Socket;
use netlink::wireguard::{Device, Update, WireguardSocket};

const WIREGUARD_GO: &str = "wireguard-go";

/// A connection to the implementation that runs the device.
pub(super) enum Control {
    Kernel(WireguardSocket),
    Userspace(Uapi),
}

impl Control {
    pub(super) fn open() -> io::Result<Self> {
        Uapi::connect().map(Self::Userspace).or_else(|userspace| {
            WireguardSocket::open().map(Self::Kernel).map_err(|kernel| {
                io::Error::other(format!(
                    "neither the kernel ({kernel}) nor {WIREGUARD_GO} ({userspace}) responds: run `ip link delete {DEVICE}`"
                ))
            })
        })
    }

    pub(super) fn get(&mut self) -> io::Result<Device> {
        match self {
            Self::Kernel(socket) => socket.get(DEVICE),
            Self::Userspace(uapi) => uapi.get(),
        }
    }

    pub(super) fn set(&mut self, update: &Update) -> io::Result<()> {
        match self {
            Self::Kernel(socket) => socket.set(DEVICE, update),
            Self::Userspace(uapi) => uapi.set(update),
        }
    }
}

/// Creates the device. wireguard-go daemonizes and, like the DNS standby, outlives the proxy: its unit has
/// `KillMode=process`.
pub(super) fn create(socket: &mut Socket) -> io::Result<()> {
    let implementation = match socket.add_wireguard(DEVICE) {
        Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => {
            run_wireguard_go(DEVICE).map(|()| WIREGUARD_GO)
        }
        created => created.map(|()| "kernel"),
    }?;
    info!(device = DEVICE, implementation, "created a WireGuard device");
    Ok(())
}

/// Checks that [`create`] would work, in a temporary network namespace. Returns a warning if it needs wireguard-go.
pub(crate) fn probe(socket: &mut Socket) -> io::Result<Option<String>> {
    match socket.add_wireguard(DEVICE) {
        Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => run_wireguard_go("--version")?,
        created => return created.and_then(|()| WireguardSocket::open()?.get(DEVICE)).map(|_| None),
    }
    std::fs::File::open("/dev/net/tun").map_err(|error| {
        io::Error::other(format!(
            "{WIREGUARD_GO} needs /dev/net/tun ({error}): install the kernel module tun"
        ))
    })?;
    Ok(Some(format!(
        "the kernel has no WireGuard, so the slower {WIREGUARD_GO} is used: install the module wireguard"
    )))
}

fn run_wireguard_go(argument: &str) -> io::Result<()> {
    let mut command = Command::new(WIREGUARD_GO);
    // With either variable, the daemon would keep the pipes open.
    command.arg(argument).env_remove("LOG_LEVEL").env_remove("WG_PROCESS_FOREGROUND");
    let output = command.stdin(Stdio::null()).output().map_err(|error| {
        io::Error::other(format!(
            "the kernel has no WireGuard, and {WIREGUARD_GO} cannot be run ({error}): install the kernel module \
             wireguard or the package {WIREGUARD_GO}"
        ))
    })?;
    if output.status.success() {
        return Ok(());
    }
    let log = String::from_utf8_lossy(&output.stdout);
    Err(io::Error::other(format!("{WIREGUARD_GO} failed ({}): {}", output.status, log.trim())))
}
