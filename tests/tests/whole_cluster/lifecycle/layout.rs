//! Draws a cluster's IP families and sites from its seed, and configures the cluster for them.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::hosts::Host;
use crate::network::{IpFamily, Layout, Network, RemoteSite, Uplink};

const FAMILIES: [IpFamily; 4] =
    [IpFamily::Ipv4, IpFamily::Ipv6, IpFamily::DualIpv4First, IpFamily::DualIpv6First];
/// Every cluster starts with cp1 and worker1, so each of these splits it.
const REMOTE_HOSTS: [&[Host]; 3] = [&["worker1", "worker2"], &["cp3", "worker1"], &["cp1", "worker2"]];
const PATH_MTU: u16 = 1400;
/// Leaves room for VXLAN over IPv6.
const POD_MTU: u16 = PATH_MTU - 70;

/// No site has NAT, because any host may become a control plane.
pub(super) fn draw(seed: u64) -> Layout {
    // A generator of its own, so that the layout does not follow the seed's other choices.
    let mut random = StdRng::seed_from_u64(seed.rotate_left(32) ^ 1);
    let family = *FAMILIES.choose(&mut random).expect("there are families");
    let hosts = *REMOTE_HOSTS.choose(&mut random).expect("there are splits");
    let mtu = random.random::<bool>().then_some(PATH_MTU);

    let remote = RemoteSite { mtu, ..RemoteSite::new(Uplink::Routed, hosts) };
    Layout { family, remote_sites: Vec::from_iter(random.random::<bool>().then_some(remote)) }
}

/// The cluster file's first `config`.
pub(super) fn config(network: &Network, random: &mut StdRng) -> Value {
    let layout = network.layout();
    let mut config = layout.family.config();
    if layout.remote_sites.iter().any(|remote| remote.mtu.is_some()) {
        config["podMTU"] = json!(POD_MTU);
    }

    // The control planes must share the virtual IP's subnet.
    if random.random() && layout.remote_sites.is_empty() {
        config["virtualIP"] = json!(network.main_site_address(100));
    }
    config
}
