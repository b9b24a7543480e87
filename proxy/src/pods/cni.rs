//! The CNI configuration of this node, from which the container runtime connects pods.

use std::io;
use std::net::Ipv6Addr;
use std::path::{Path, PathBuf};

use ipnet::IpNet;
use process::AtomicFile;
use serde_json::{Value, json};
use tracing::info;

use super::topology::ETHERNET_MTU;

/// The file's name in the CNI configuration directory. The runtime uses the first in lexical order.
const FILE: &str = "10-windlass.conflist";

/// The settings of each pod's link.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PodLink {
    pub mtu: u32,
    /// Whether the pod's bandwidth annotations apply.
    pub is_shaped: bool,
}

const DEFAULT_LINK: PodLink = PodLink { mtu: ETHERNET_MTU, is_shaped: false };

/// The configuration for pods with addresses from `ranges`.
///
/// Each pod has a link of its own to the node (`ptp`), not a port of a bridge: so everything a pod
/// sends passes the node's rules, also to its neighbours, without the kernel's br_netfilter.
fn configuration(ranges: &[IpNet], state: &Path, link: PodLink) -> Value {
    let default_route = |range: &IpNet| if range.addr().is_ipv4() { "0.0.0.0/0" } else { "::/0" };
    let routes: Vec<_> = ranges.iter().map(|range| json!({"dst": default_route(range)})).collect();
    let ranges: Vec<_> = ranges.iter().map(|range| json!([pool(range)])).collect();
    let mut plugins = vec![json!({
        "type": "ptp",
        "ipMasq": false,
        "ipam": {"type": "host-local", "dataDir": state, "ranges": ranges, "routes": routes},
    })];
    if link.mtu != ETHERNET_MTU {
        plugins[0]["mtu"] = link.mtu.into();
    }
    if link.is_shaped {
        plugins.push(json!({"type": "bandwidth", "capabilities": {"bandwidth": true}}));
    }
    json!({"cniVersion": "0.3.1", "name": "windlass", "plugins": plugins})
}

/// A range of `host-local` that omits the last address, which the health checks use. In IPv4 that is the default.
fn pool(range: &IpNet) -> Value {
    let mut pool = json!({"subnet": range.to_string()});
    if let IpNet::V6(range) = range {
        pool["rangeEnd"] =
            Ipv6Addr::from_bits(range.broadcast().to_bits().saturating_sub(1)).to_string().into();
    }
    pool
}

/// Writes the configuration atomically, unless it is current.
pub fn write(directory: &Path, ranges: &[IpNet], state: &Path) -> io::Result<()> {
    write_for(directory, ranges, state, DEFAULT_LINK)
}

fn write_for(directory: &Path, ranges: &[IpNet], state: &Path, link: PodLink) -> io::Result<()> {
    let path = directory.join(FILE);
    let text = format!("{:#}\n", configuration(ranges, state, link));
    if std::fs::read_to_string(&path).is_ok_and(|present| present == text) {
        return Ok(());
    }
    // The runtime ignores the temporary file, whose name does not end in .conf, .conflist or .json.
    AtomicFile::new(&path).create_directories(0o777).sync(false).write(text.as_bytes())?;
    info!(path = %path.display(), ?ranges, link.mtu, "wrote the CNI configuration");
    Ok(())
}

/// Writes the configuration to `state` and links it into `directory`. A reboot empties `state` along with
/// nftables, so the runtime attaches no pod until the rules are back.
pub(crate) fn publish(directory: &Path, ranges: &[IpNet], state: &Path, pod_link: PodLink) -> io::Result<()> {
    let (link, target) = (directory.join(FILE), std::path::absolute(state.join(FILE))?);
    let before = std::fs::read(&link).ok();
    // The plugin runs in the runtime's working directory.
    write_for(state, ranges, &std::path::absolute(state)?, pod_link)?;
    if directory == state
        || std::fs::read_link(&link).is_ok_and(|to| to == target) && before == std::fs::read(&target).ok()
    {
        return Ok(());
    }
    // The runtime watches only `directory`: a new link makes it reload.
    Ok(AtomicFile::new(&link).create_directories(0o777).sync(false).symlink(&target)?)
}

/// The other configurations in `directory`, in the order in which the runtime prefers them.
fn other_files(directory: &Path) -> Vec<PathBuf> {
    let is_configuration = |path: &PathBuf| {
        path.extension().is_some_and(|kind| ["conf", "conflist", "json"].iter().any(|known| kind == *known))
    };
    let paths = std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut paths = Vec::from_iter(
        paths.filter(|path| is_configuration(path) && path.is_file() && !path.ends_with(FILE)),
    );
    paths.sort();
    paths
}

/// The file of another pod network that the runtime would use instead. One that names this network is taken for a
/// meta plugin that delegates to it, as Multus does.
pub(crate) fn overriding_file(directory: &Path) -> Option<PathBuf> {
    let first = other_files(directory).into_iter().next()?;
    let delegates = || {
        std::fs::read_to_string(&first).is_ok_and(|text| text.contains("\"windlass\"") || text.contains(FILE))
    };
    (first < directory.join(FILE) && !delegates()).then_some(first)
}

/// The file that the runtime uses only while the proxy's is absent.
pub(crate) fn fallback_file(directory: &Path) -> Option<PathBuf> {
    other_files(directory).into_iter().next().filter(|first| *first > directory.join(FILE))
}

/// Removes the configuration.
pub fn remove(directory: &Path) -> io::Result<()> {
    // On a read-only mount, removing fails even if there is no such file.
    let path = directory.join(FILE);
    match path.symlink_metadata().and_then(|_| std::fs::remove_file(&path)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_configuration_does_not_outlive_the_state_directory() {
        let (directory, state) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let ranges = ["10.244.1.0/24".parse().unwrap()];
        let read = || std::fs::read_to_string(directory.path().join(FILE)).ok();
        // Earlier versions left a regular file.
        write(directory.path(), &ranges, state.path()).unwrap();
        let expected = read();
        for _boot in 0..2 {
            publish(directory.path(), &ranges, state.path(), DEFAULT_LINK).unwrap();
            assert_eq!(read(), expected);
            remove(state.path()).unwrap();
            assert_eq!(read(), None);
        }
    }

    #[test]
    fn a_version_that_writes_a_regular_file_takes_over_from_the_link() {
        let (directory, state) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let ranges = ["10.244.1.0/24".parse().unwrap()];
        publish(directory.path(), &ranges, state.path(), DEFAULT_LINK).unwrap();
        remove(state.path()).unwrap();
        write(directory.path(), &ranges, state.path()).unwrap();
        assert!(directory.path().join(FILE).symlink_metadata().unwrap().is_file());
    }

    // The fields are those of the CNI specification and of the plugins' documentation.
    #[test]
    fn a_dual_stack_node_gives_each_pod_one_address_of_each_family() {
        let directory = tempfile::tempdir().unwrap();
        let ranges = ["10.244.1.0/24".parse().unwrap(), "fd00:1::/64".parse().unwrap()];
        write(directory.path(), &ranges, Path::new("/run/x")).unwrap();
        let files: Vec<_> =
            std::fs::read_dir(directory.path()).unwrap().map(|one| one.unwrap().file_name()).collect();
        assert_eq!(files, ["10-windlass.conflist"]);
        let written: Value =
            serde_json::from_str(&std::fs::read_to_string(directory.path().join(FILE)).unwrap()).unwrap();
        let ipam = &written["plugins"][0]["ipam"];
        assert_eq!(
            ipam["ranges"],
            json!([[{"subnet": "10.244.1.0/24"}], [{"subnet": "fd00:1::/64", "rangeEnd": "fd00:1::ffff:ffff:ffff:fffe"}]])
        );
        assert_eq!(ipam["routes"], json!([{"dst": "0.0.0.0/0"}, {"dst": "::/0"}]));
    }
}
