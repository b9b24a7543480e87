//! NFS volumes, mounted for each pod by the node's `mount.nfs`.

use std::net::Ipv6Addr;
use std::path::Path;

use k8s_openapi::api::core::v1::NFSVolumeSource;
use tokio::process::Command;

use super::{MountedVolume, pod_mounts, unmount};
use crate::error::{OperationError, Result};
use crate::host::command;

/// Mounts the export as `name` in the pod's directory, unless it is mounted there.
pub(super) async fn mount(
    source: &NFSVolumeSource,
    options: &[String],
    pod_directory: &Path,
    name: &str,
) -> Result<MountedVolume> {
    let path = pod_mounts::plugin_directory(pod_directory, "nfs").join(name);
    let failed = |error: std::io::Error| {
        OperationError::failed(format!("cannot mount {}:{}", source.server, source.path), error)
    };
    if !unmount::is_mounted(&path).map_err(failed)? {
        std::fs::create_dir_all(&path).map_err(failed)?;
        command::run(Command::new("mount").args(arguments(source, options)).arg(&path))
            .await
            .inspect_err(|_| pod_mounts::remove_if_unmounted(&path))
            .map_err(failed)?;
    }
    Ok(MountedVolume { path, read_only: source.read_only == Some(true), ..MountedVolume::default() })
}

/// The arguments of `mount`, without the target.
fn arguments(source: &NFSVolumeSource, options: &[String]) -> [String; 6] {
    let NFSVolumeSource { path, read_only, server } = source;
    let mut options: Vec<_> = options.iter().flat_map(|option| option.split(',')).collect();
    // mount.nfs would retry silently for two minutes. The kubelet retries by itself.
    if !options.iter().any(|option| option.starts_with("retry=")) {
        options.push("retry=0");
    }
    if *read_only == Some(true) {
        options.push("ro");
    }
    let export = match server.parse::<Ipv6Addr>() {
        Ok(_) => format!("[{server}]:{path}"),
        Err(_) => format!("{server}:{path}"),
    };
    ["-t", "nfs", "-o", &options.join(","), "--", &export].map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_has_server_path_and_options() {
        for (server, read_only, options, expected) in [
            ("nas", None, "", "-t nfs -o retry=0 -- nas:/data"),
            (
                "fd00::1",
                Some(true),
                "nfsvers=4.1 hard",
                "-t nfs -o nfsvers=4.1,hard,retry=0,ro -- [fd00::1]:/data",
            ),
            ("10.0.0.1", Some(false), "soft,retry=1", "-t nfs -o soft,retry=1 -- 10.0.0.1:/data"),
        ] {
            let source = NFSVolumeSource { server: server.to_owned(), path: "/data".to_owned(), read_only };
            let options: Vec<_> = options.split_whitespace().map(str::to_owned).collect();
            assert_eq!(arguments(&source, &options).join(" "), expected);
        }
    }
}
