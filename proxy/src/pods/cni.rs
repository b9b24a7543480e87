//! The CNI configuration of this node, from which the container runtime connects pods.

use std::io;
use std::net::Ipv6Addr;
use std::path::{Path, PathBuf};

use ipnet::IpNet;
use process::AtomicFile;
use serde_json::{Value, json};
use tracing::{info, warn};

use super::topology::ETHERNET_MTU;

/// The file's name in the CNI configuration directory. The runtime uses the first in lexical order.
const FILE: &str = defaults::path::CNI_CONF_FILE;
/// The network's name, which is also the IPAM plugin's subdirectory of the state directory.
pub(super) const NETWORK: &str = "windlass";
/// The empty file in the state directory that exists once the node's rules are installed.
const READY: &str = "proxy-ready";

/// The settings of each pod's link.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PodLink {
    pub mtu: u32,
    /// Whether the pod's bandwidth annotations apply.
    pub is_shaped: bool,
}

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
        "ipam": {
            "type": "host-local", "dataDir": state, "ranges": ranges, "routes": routes,
            // `ADD` fails while this file is missing, also with a meta-plugin's copy of the configuration.
            "resolvConf": state.join(READY),
        },
    })];
    if link.mtu != ETHERNET_MTU {
        plugins[0]["mtu"] = link.mtu.into();
    }
    if link.is_shaped {
        plugins.push(bandwidth());
    }
    json!({"cniVersion": "0.3.1", "name": NETWORK, "plugins": plugins})
}

fn bandwidth() -> Value {
    json!({"type": "bandwidth", "capabilities": {"bandwidth": true}})
}

/// `own`, with the plugins and top-level fields that others have added to the `present` configuration.
fn with_extensions(mut own: Value, present: &Value) -> Value {
    let wanted = own["plugins"].as_array().cloned().unwrap_or_default();
    let mut plugins = present["plugins"].as_array().cloned().unwrap_or_default();
    plugins
        .retain(|plugin| plugin["type"].is_string() && (*plugin != bandwidth() || wanted.contains(plugin)));
    let mut next = 0;
    for plugin in wanted {
        let found = plugins.iter().position(|other| other["type"] == plugin["type"]);
        match found {
            Some(index) if plugin["type"] == "ptp" => plugins[index] = plugin,
            Some(_) => {}
            None => plugins.insert(next, plugin),
        }
        next = found.unwrap_or(next) + 1;
    }
    own["plugins"] = plugins.into();
    for (field, value) in present.as_object().into_iter().flatten() {
        if own.get(field).is_none() {
            own[field] = value.clone();
        }
    }
    own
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

/// Writes the configuration, and lets the runtime attach pods. A reboot empties `state` along with nftables, so no
/// pod is attached until the rules are back.
pub(crate) fn publish(directory: &Path, ranges: &[IpNet], state: &Path, link: PodLink) -> io::Result<()> {
    // The plugin runs in the runtime's working directory.
    let (path, state) = (directory.join(FILE), std::path::absolute(state)?);
    let present = read(&path)?;
    let wanted = with_extensions(configuration(ranges, &state, link), &present);
    // Installers watch the file and format it their own way, so only the content counts. 0.2.0 left a link into
    // `state`, which they cannot follow from a pod.
    if wanted != present || path.is_symlink() {
        let old = path.metadata().ok();
        // The runtime ignores the temporary file, whose name does not end in .conf, .conflist or .json.
        AtomicFile::new(&path)
            .create_directories(0o777)
            .preserve(old.as_ref())
            .write(format!("{wanted:#}\n"))?;
        info!(path = %path.display(), ?ranges, link.mtu, "wrote the CNI configuration");
    }
    let ready = state.join(READY);
    if !ready.exists() {
        AtomicFile::new(&ready).create_directories(0o777).sync(false).write("")?;
    }
    Ok(())
}

/// The configuration at `path`; null if it is missing or, after a copy is saved, invalid.
fn read(path: &Path) -> io::Result<Value> {
    let bytes = match std::fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Value::Null),
        bytes => bytes?,
    };
    serde_json::from_slice(&bytes).or_else(|error| {
        let copy = path.with_extension("invalid");
        AtomicFile::new(&copy).mode(0o600).write(&bytes)?;
        warn!(%error, copy = %copy.display(), "replacing a CNI configuration that is not JSON");
        Ok(Value::Null)
    })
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
pub(crate) fn remove(directory: &Path) -> io::Result<()> {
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

    const DEFAULT_LINK: PodLink = PodLink { mtu: ETHERNET_MTU, is_shaped: false };

    #[test]
    fn a_chained_plugin_survives_rewrites() {
        let root = tempfile::tempdir().unwrap();
        let (path, ranges) = (root.path().join(FILE), ["10.244.1.0/24".parse().unwrap()]);
        let rewrite =
            |link| publish(root.path(), &ranges, root.path(), link).and_then(|()| read(&path)).unwrap();
        let (mut extended, istio) =
            (rewrite(DEFAULT_LINK), json!({"type": "istio-cni", "ambient_enabled": true}));
        extended["plugins"].as_array_mut().unwrap().push(istio.clone());
        extended["disableCheck"] = true.into();
        std::fs::write(&path, extended.to_string()).unwrap();
        rewrite(DEFAULT_LINK);
        assert_eq!(std::fs::read_to_string(&path).unwrap(), extended.to_string());

        let plugins = &rewrite(PodLink { mtu: 1400, is_shaped: true })["plugins"];
        assert_eq!([&plugins[0]["mtu"], &plugins[1], &plugins[2]], [&json!(1400), &bandwidth(), &istio]);
        assert_eq!(rewrite(DEFAULT_LINK), extended);

        std::fs::write(&path, "{").unwrap();
        assert_eq!(rewrite(DEFAULT_LINK)["plugins"], json!([extended["plugins"][0]]));
        assert_eq!(std::fs::read_to_string(path.with_extension("invalid")).unwrap(), "{");
    }

    #[test]
    fn no_pod_gets_an_address_between_a_reboot_and_the_proxys_first_sync() {
        let root = tempfile::tempdir().unwrap();
        let (path, state, input) =
            (root.path().join(FILE), root.path().join("run"), root.path().join("input"));
        let succeeds = |command| {
            let ipam = &read(&path).unwrap()["plugins"][0]["ipam"];
            std::fs::write(&input, json!({"cniVersion": "0.3.1", "name": "n", "ipam": ipam}).to_string())
                .unwrap();
            let output = std::process::Command::new("/usr/lib/cni/host-local")
                .envs(["CNI_CONTAINERID", "CNI_NETNS", "CNI_IFNAME", "CNI_PATH"].map(|name| (name, "unused")))
                .env("CNI_COMMAND", command)
                .stdin(std::fs::File::open(&input).unwrap())
                .output();
            output.expect("containernetworking-plugins is installed").status.success()
        };
        // The link of 0.2.0.
        std::os::unix::fs::symlink(state.join(FILE), &path).unwrap();
        for _boot in 0..2 {
            publish(root.path(), &["10.244.1.0/24".parse().unwrap()], &state, DEFAULT_LINK).unwrap();
            assert!(!path.is_symlink() && succeeds("ADD"));
            process::remove_tree(&state).unwrap();
            assert!(!succeeds("ADD") && succeeds("DEL"));
        }
    }

    // The fields are those of the CNI specification and of the plugins' documentation.
    #[test]
    fn a_dual_stack_node_gives_each_pod_one_address_of_each_family() {
        let directory = tempfile::tempdir().unwrap();
        let ranges = ["10.244.1.0/24".parse().unwrap(), "fd00:1::/64".parse().unwrap()];
        publish(directory.path(), &ranges, tempfile::tempdir().unwrap().path(), DEFAULT_LINK).unwrap();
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
