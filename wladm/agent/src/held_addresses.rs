//! Lists the load-balancer addresses that the kernel has on this host in an annotation of its Node. The proxy is not
//! asked, so an address that it has failed to add shows as missing.
//!
//! The annotation ends with the node's subnets, by which the proxies elect. They come from the proxy's state file, so
//! a node publishes them only while its own proxy elects that way too.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use client::{Client, Key, PatchKind};
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use process::inotify::{Events, Inotify};
use serde::Deserialize;
use serde_json::json;
use tokio::time::{MissedTickBehavior, interval, timeout};
use tracing::warn;
use wladm_host::config::Component;
use wladm_host::health::round::bounded;
use wladm_host::node::host::Host;
use wladm_host::node::ingress::has_load_balancer;
use wladm_host::task::HostWatch;

/// The addresses and then [`SUBNETS`], separated by commas. Absent in a cluster whose proxies hold none.
pub const ANNOTATION: &str = defaults::key::HELD_ADDRESSES;
/// Begins the entry that lists the subnets, separated by spaces.
const SUBNETS: &str = "subnets=";
/// As many as the proxies read.
const MAX_SUBNETS: usize = 32;
const MIN_PREFIX_LENGTH: u8 = 8;
/// The default of the proxy's `--dns-state-dir`, and its file there.
const PROXY_STATE_DIRECTORY: &str = "/run/windlass/dns";
const PROXY_STATE_FILE: &str = "load-balancer.v1.json";
/// A restore rolls the annotation back, and a Node may register again.
const RESYNC_INTERVAL: Duration = Duration::from_mins(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// What a node's annotation says.
pub struct Holdings {
    pub addresses: Vec<IpAddr>,
    pub subnets: Vec<IpNet>,
}

impl Holdings {
    /// `None` for a node that publishes no subnets.
    pub fn of(node: &Node) -> Option<Self> {
        let text = node.metadata.annotations.as_ref()?.get(ANNOTATION)?;
        let subnets = published_subnets(text)?
            .split(' ')
            .take(MAX_SUBNETS)
            .filter_map(|text| text.parse::<IpNet>().ok());
        Some(Self {
            addresses: text.split(',').filter_map(|text| text.parse().ok()).collect(),
            subnets: subnets
                .filter(|subnet| subnet.prefix_len() >= MIN_PREFIX_LENGTH)
                .map(|subnet| subnet.trunc())
                .collect(),
        })
    }
}

/// What the proxy's state file says of the node's subnets.
#[derive(Clone, Debug, PartialEq)]
enum ProxySubnets {
    /// The proxy has not run since the host booted.
    Unknown,
    /// Separated by spaces.
    Listed(String),
}

impl ProxySubnets {
    fn read(directory: &Path) -> Self {
        #[derive(Deserialize)]
        struct State {
            subnets: Vec<String>,
        }

        let bytes = std::fs::read(directory.join(PROXY_STATE_FILE)).unwrap_or_default();
        match serde_json::from_slice(&bytes) {
            Ok(State { subnets }) => Self::Listed(subnets.join(" ")),
            Err(_) => Self::Unknown,
        }
    }
}

pub(crate) async fn run(client: Client, mut current: HostWatch) -> Result<()> {
    let changes = super::address::subscribe().context("cannot watch this host's addresses")?;
    let nodes = client.api::<Node>();
    let key = Key::new("", &current.borrow().machine.name);

    let mut resync = interval(RESYNC_INTERVAL);
    resync.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut published = None;
    let mut inotify = None;
    loop {
        let is_enabled = has_load_balancer(&current.borrow_and_update().cluster);
        while changes.try_recv(&mut [0]).is_ok() {}
        let directory = proxy_state_directory(&current.borrow());
        if is_enabled && let Err(error) = watch(&mut inotify, &directory) {
            warn!(%error, "cannot watch the proxy's state; a change of subnets may be published a minute late");
        }
        let held =
            is_enabled.then(read).transpose()?.map(|addresses| (addresses, ProxySubnets::read(&directory)));
        let state_changed = async {
            match inotify.as_ref().filter(|_| is_enabled) {
                Some(inotify) => inotify.changed().await,
                None => std::future::pending().await,
            }
        };

        if published.as_ref() != Some(&held) {
            // Each start of a host begins without the API server, or without its Node.
            let Ok(Some(node)) = bounded(nodes.get(&key)).await else {
                // The proxy's first state must be published before the node is Ready.
                let _ = timeout(RETRY_INTERVAL, state_changed).await;
                continue;
            };
            let present = node.metadata.annotations.unwrap_or_default().remove(ANNOTATION);
            let wanted =
                held.as_ref().map(|(addresses, subnets)| annotation(addresses, subnets, present.as_deref()));
            if present != wanted {
                let patch = json!({"metadata": {"annotations": {ANNOTATION: wanted}}});
                bounded(nodes.patch(&key, PatchKind::Merge, &patch)).await?;
            }
            published = Some(held);
        }

        let mut notification = [0];
        tokio::select! {
            _ = changes.recv(&mut notification), if is_enabled => {}
            changed = state_changed => changed?,
            _ = resync.tick(), if is_enabled => published = None,
            changed = current.changed() => changed?,
        }
    }
}

fn proxy_state_directory(host: &Host) -> PathBuf {
    host.path(
        host.cluster.config.extra_flag(Component::Proxy, "dns-state-dir").unwrap_or(PROXY_STATE_DIRECTORY),
    )
}

/// Watches `directory`, or its nearest parent until the proxy has created it.
fn watch(inotify: &mut Option<Inotify>, directory: &Path) -> std::io::Result<()> {
    let inotify = match inotify {
        Some(inotify) => inotify,
        None => {
            inotify.insert(Inotify::new(Events::IN_CREATE | Events::IN_MOVED_TO | Events::IN_DELETE_SELF)?)
        }
    };
    let nearest = || directory.ancestors().find(|path| path.exists()).unwrap_or(directory);
    loop {
        let watched = nearest();
        inotify.watch(watched)?;
        // A child that was created before the watch began causes no event.
        if nearest() == watched {
            return Ok(());
        }
    }
}

/// The annotation that replaces the `present` one. A reboot alone changes no subnets, since that would move addresses.
fn annotation(addresses: &str, subnets: &ProxySubnets, present: Option<&str>) -> String {
    let subnets = match subnets {
        ProxySubnets::Listed(subnets) => Some(subnets.as_str()),
        ProxySubnets::Unknown => present.and_then(published_subnets),
    };
    match subnets {
        Some(subnets) if addresses.is_empty() => format!("{SUBNETS}{subnets}"),
        Some(subnets) => format!("{addresses},{SUBNETS}{subnets}"),
        None => addresses.to_owned(),
    }
}

fn published_subnets(annotation: &str) -> Option<&str> {
    annotation.rsplit(',').next()?.strip_prefix(SUBNETS)
}

fn read() -> Result<String> {
    let entries = netlink::Socket::route()?.addresses()?;
    // The proxy keeps the addresses of cluster DNS and of the pods' gateway on the loopback interface.
    let is_balanced = |entry: &&netlink::AddressEntry| {
        entry.is_proxy_owned()
            && !entry.host_only
            && (entry.link != netlink::LOOPBACK || entry.address.is_ipv4())
    };

    let addresses =
        BTreeSet::from_iter(entries.iter().filter(is_balanced).map(|entry| entry.address.to_string()));
    Ok(Vec::from_iter(addresses).join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subnets_are_published_while_the_proxy_elects_by_them() {
        let directory = tempfile::tempdir().unwrap();
        let present = Some("192.0.2.201,subnets=10.0.0.0/8");
        let published = || annotation("192.0.2.200", &ProxySubnets::read(directory.path()), present);
        assert_eq!(published(), "192.0.2.200,subnets=10.0.0.0/8", "after a reboot");

        for (state, expected) in [
            (r#"{"node":"192.0.2.1","ranks":{},"subnets":[]}"#, "192.0.2.200,subnets="),
            (
                r#"{"ranks":{},"subnets":["192.0.2.0/24","fd00::/64"]}"#,
                "192.0.2.200,subnets=192.0.2.0/24 fd00::/64",
            ),
        ] {
            std::fs::write(directory.path().join("load-balancer.v1.json"), state).unwrap();
            assert_eq!(published(), expected);
        }
    }
}
