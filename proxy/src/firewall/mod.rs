//! Lets pod traffic pass the host's own firewall. An accept in the proxy's tables cannot undo another table's drop, so
//! the rules go into iptables' filter table (Docker, ufw) and into firewalld. Compare kube-proxy's `KUBE-FORWARD`.
//!
//! NetworkPolicies are unaffected: their drops are in a table of the proxy.

mod command;
mod firewalld;
mod iptables;
mod legacy;
mod rules;

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ipnet::IpNet;
use process::health::Check;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::warn;

use self::firewalld::Firewalld;
use self::iptables::FilterTable;
use netlink::Socket;

/// The interval of the check for a firewall that was started or reloaded.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The traffic that the host's firewall must accept.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Accepted {
    /// The ranges of all pods.
    pub pods: Vec<IpNet>,
    /// The addresses at which this node serves cluster DNS.
    pub dns: Vec<IpAddr>,
    /// The endpoints of the `kubernetes` Service.
    pub api_servers: BTreeSet<SocketAddr>,
    /// Whether API servers may reach the kubelet through the WireGuard device.
    pub has_wireguard: bool,
}

#[derive(Clone, Debug)]
pub(crate) enum Mode {
    /// Keeps the accept rules in place, and fails the check while it cannot.
    Manage(Check),
    /// Removes the accept rules of an earlier run, once.
    Remove,
}

/// Reconciles the accept rules until the sender of `accepted` is dropped.
pub(crate) async fn run(mut accepted: watch::Receiver<Accepted>, mode: Mode) {
    let Mode::Manage(check) = mode else {
        if let Err(error) = tokio::task::spawn_blocking(remove).await.map_err(io::Error::from).flatten() {
            warn!(%error, "cannot remove the accept rules of an earlier run from the host's firewall");
        }
        return;
    };
    let (mut firewall, mut last_error) = (None, None);
    loop {
        let desired = accepted.borrow_and_update().clone();
        let outcome = match &mut firewall {
            Some(firewall) => Ok(firewall),
            None => HostFirewall::open().map(|opened| firewall.insert(opened)),
        };
        let error = match outcome {
            Ok(firewall) => firewall.sync(Some(&desired)).await.err(),
            Err(error) => Some(error),
        };
        let error = error.map(|error| error.to_string());
        match &error {
            None => check.pass(),
            Some(error) => check.fail(format!(
                "cannot let pod traffic through the host's firewall: {error}; correct that, or accept the pod \
                 ranges yourself and set --manage-firewall=false"
            )),
        }
        if let Some(error) = error.as_ref().filter(|_| error != last_error) {
            warn!(%error, "cannot let pod traffic through the host's firewall; retrying");
        }
        last_error = error;
        if let Ok(Err(_)) = timeout(CHECK_INTERVAL, accepted.changed()).await {
            return;
        }
    }
}

/// Removes the accept rules of an earlier run. It blocks, and may be called with or without a tokio runtime.
pub(crate) fn remove() -> io::Result<()> {
    let remove = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async { HostFirewall::open()?.sync(None).await })
    };
    std::thread::scope(|scope| scope.spawn(remove).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// The firewalls that the host may have. One that it lacks costs a netlink request for each check, and no process.
struct HostFirewall {
    socket: Socket,
    filter_tables: Vec<FilterTable>,
    firewalld: Firewalld,
}

impl HostFirewall {
    fn open() -> io::Result<Self> {
        let socket = Socket::netfilter()?;
        Ok(Self { socket, filter_tables: FilterTable::all(), firewalld: Firewalld::default() })
    }

    /// Applies `desired` to each firewall, or removes the rules for `None`. One that fails does not stop the others.
    async fn sync(&mut self, desired: Option<&Accepted>) -> io::Result<()> {
        let mut outcome = Ok(());
        for table in &mut self.filter_tables {
            outcome = outcome.and(table.sync(&mut self.socket, desired).await);
        }
        outcome.and(self.firewalld.sync(&mut self.socket, desired.map(|desired| &desired.pods[..])).await)
    }
}
