//! Keeps the last address that `host-local` has allocated across a reboot, which empties its state directory.
//!
//! Otherwise the first pods of each boot would get the same addresses in another order. Until the EndpointSlices are
//! updated, a Service would then send its requests to another workload.

use std::io::{self, ErrorKind};
use std::path::Path;

use process::AtomicFile;

use super::cni::NETWORK;

/// The plugin's files for the first and the second IP family.
const FILES: [&str; 2] = ["last_reserved_ip.0", "last_reserved_ip.1"];

/// Copies the cursors from `state` to the persistent directory `cache`, or back if `state` has none.
pub(crate) fn mirror(state: &Path, cache: &Path) -> io::Result<()> {
    for file in FILES {
        let live = state.join(NETWORK).join(file);
        let saved = cache.join(NETWORK).join(file);
        let (path, address) = match (read(&live)?, read(&saved)?) {
            (None, Some(address)) => (live, address),
            // The file is empty while the plugin writes it.
            (Some(address), old) if !address.is_empty() && old.as_ref() != Some(&address) => (saved, address),
            _ => continue,
        };

        AtomicFile::new(&path).create_directories(0o755).sync(false).write(address)?;
    }
    Ok(())
}

fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match std::fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn addresses_are_not_reused_after_a_reboot() {
        let root = tempfile::tempdir().unwrap();
        let [state, cache, input] = ["run", "cache", "input"].map(|name| root.path().join(name));
        let ranges = ["10.244.1.0/24", "fd00::/64"].map(|subnet| json!([{"subnet": subnet}]));
        let ipam = json!({"type": "host-local", "dataDir": state, "ranges": ranges});
        std::fs::write(&input, json!({"cniVersion": "0.3.1", "name": NETWORK, "ipam": ipam}).to_string())
            .unwrap();

        let boot = || {
            mirror(&state, &cache).unwrap();
            let output = std::process::Command::new("/usr/lib/cni/host-local")
                .envs(["CNI_CONTAINERID", "CNI_NETNS", "CNI_IFNAME", "CNI_PATH"].map(|name| (name, "unused")))
                .env("CNI_COMMAND", "ADD")
                .stdin(std::fs::File::open(&input).unwrap())
                .output()
                .expect("containernetworking-plugins is installed");
            mirror(&state, &cache).unwrap();
            process::remove_tree(&state).unwrap();

            let result: Value = serde_json::from_slice(&output.stdout).unwrap();
            [0, 1].map(|family| result["ips"][family]["address"].clone())
        };
        assert_eq!(boot(), ["10.244.1.2/24", "fd00::2/64"]);
        assert_eq!(boot(), ["10.244.1.3/24", "fd00::3/64"]);

        // A damaged cursor must not keep pods from starting.
        std::fs::write(cache.join(NETWORK).join(FILES[0]), b"\0\xff").unwrap();
        assert_eq!(boot(), ["10.244.1.2/24", "fd00::4/64"]);
    }
}
