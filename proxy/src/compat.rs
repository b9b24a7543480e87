//! Released items that the proxy itself no longer uses.

use std::path::{Path, PathBuf};

use client::{Client, Recorder};
use process::Drain;
use process::health::Check;

use crate::balancer::HeldAddresses;
use crate::cluster::{Cluster, Detail, Pending};
use crate::conntrack::ConntrackArgs;
use crate::firewall::Mode;
use crate::nft::{NftError, Table};
use crate::pods::{Nodes, PodNetwork};
use crate::policy::PeerPod;
use crate::reserved::ReservedArgs;
use crate::rules::Rules;
use crate::services::{FrontendDigests, Frontends, LocalNode};
use crate::sync::{Config, NodeNetwork, Settings};

/// The former name of [`HeldAddresses`].
#[deprecated(since = "0.3.0", note = "renamed to `HeldAddresses`")]
pub type Held = HeldAddresses;
/// The former name of [`LocalNode`].
#[deprecated(since = "0.3.0", note = "renamed to `LocalNode`")]
pub type Place = LocalNode;
/// The former name of [`Frontends`].
#[deprecated(since = "0.3.0", note = "renamed to `Frontends`")]
pub type Fronts = Frontends;
/// The former name of [`FrontendDigests`].
#[deprecated(since = "0.3.0", note = "renamed to `FrontendDigests`")]
pub type KnownFronts = FrontendDigests;

macro_rules! renamed {
    ($($owner:ident::$old:ident($this:ty $(, $name:ident: $type:ty)?) $(-> $output:ty)? = $new:ident;)*) => {
        $(impl $owner {
            #[doc = concat!("The former name of [`Self::", stringify!($new), "`].")]
            #[deprecated(since = "0.3.0", note = "renamed; its documentation links to the new name")]
            pub fn $old(self: $this $(, $name: $type)?) $(-> $output)? {
                self.$new($($name)?)
            }
        })*
    };
}

renamed! {
    Cluster::put_back(&Self, unapplied: Pending) = requeue;
    NodeNetwork::distrust(&mut Self) = invalidate;
    Nodes::place(&Self) -> LocalNode = local_node;
    PeerPod::means_the_same(&Self, other: &Self) -> bool = is_equivalent;
    Rules::distrust(&mut Self) = invalidate;
    Rules::show_pods(&mut Self) = enable_pods_table;
    Table::distrust(&mut Self) = invalidate;
}

macro_rules! setters {
    ($($(#[$doc:meta])* $method:ident($($name:ident: $type:ty)?) => $field:ident = $value:expr;)*) => {
        impl NodeNetwork {
            $($(#[$doc])* pub fn $method(self $(, $name: $type)?) -> Self {
                self.reconfigured(|config| config.$field = $value)
            })*
        }
    };
}

setters! {
    /// Learns the addresses of new pods from the runtime's CNI cache, and not only from their statuses.
    with_cni_cache(directory: &Path) => cni_results = Some(directory.join("results"));
    /// Chooses the pod network; call it before the first sync.
    with_pod_network(mode: PodNetwork) => pod_network = mode;
    /// Names the private key of [`PodNetwork::Wireguard`]. The file is read again at each check for drift.
    with_wireguard_key_file(file: PathBuf) => wireguard_key_file = file;
    /// Sizes the conntrack table once the first rules are installed.
    with_conntrack(conntrack: ConntrackArgs) => conntrack = conntrack;
    /// Adds the CNI plugin `bandwidth` to the pod network, or not.
    with_bandwidth_plugin(shapes_traffic: bool) => shapes_traffic = shapes_traffic;
    /// Sets whether this node holds its share of the load-balancer addresses, as it does by default.
    holding_addresses(holds_addresses: bool) => holds_addresses = holds_addresses;
    /// Saves this node's load-balancer ranks in a directory, so that failover continues across a restart.
    with_state_directory(directory: PathBuf) => state_directory = Some(directory);
    /// Fails the check while routes, tunnels, addresses or the CNI configuration cannot be set.
    with_routes_check(check: Check) => routes_check = Some(check);
    /// Fails the check while another pod network's CNI configuration overrides the proxy's.
    with_cni_check(check: Check) => cni_check = { check.pass(); Some(check) };
    /// Translates the addresses of cluster DNS to [`LISTEN_PORT`](crate::dns::LISTEN_PORT); call it before the first sync.
    with_dns_translation() => translates_dns = true;
    /// Sets whether VXLAN devices keep their checksum offload, as they do by default.
    with_vxlan_checksum_offload(has_offload: bool) => has_checksum_offload = has_offload;
    /// Has [`Self::run`] keep accept rules in the host's firewall, and fail the check while it cannot. For `None`, it
    /// removes those of an earlier run.
    with_firewall(check: Option<Check>) => firewall = Some(check.map_or(Mode::Remove, Mode::Manage));
    /// Sets the addresses and ports that Services and host ports may not use. Call it before the first sync.
    with_reserved(reserved: ReservedArgs) => reserved = reserved;
    /// Writes Warning events about objects that are not served as written.
    with_recorder(recorder: Recorder) => recorder = Some(recorder);
}

impl NodeNetwork {
    /// Opens the kernel's interfaces in the current network namespace.
    pub fn open(settings: Settings, drain: &Drain) -> Result<Self, NftError> {
        let Settings { node, cluster_ranges, dns, cni_folder: cni_directory, cni_state } = settings;
        let defaults = Config { holds_addresses: true, has_checksum_offload: true, ..Config::default() };
        Self::new(Config { node, cluster_ranges, dns, cni_directory, cni_state, ..defaults }, drain)
    }
}

impl Cluster {
    /// Watches everything that the proxy needs, until the drain.
    pub fn watch(client: &Client, node: &str, drain: &Drain) -> Self {
        Self::watch_with(Detail::Whole, client, node, drain)
    }

    /// Watches what Services and DNS need, until the drain. It has no pods and no policies.
    pub fn watch_services(client: &Client, node: &str, drain: &Drain) -> Self {
        Self::watch_services_with(Detail::Whole, client, node, drain)
    }
}

impl Frontends {
    /// The keys of the affinity entries whose endpoint gets no new clients, from a listing of the map.
    pub fn stale_affinity(&self, listing: &str) -> Vec<String> {
        self.stale_entries(listing).into_iter().map(|(key, _)| key.to_owned()).collect()
    }
}
