//! Rejects a rollback to a kubelet that would give pods the empty mount point of a sized volume.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use crate::node::host::Host;

/// Fails if `host` has the image of a sized volume, and the release of `wladm` cannot mount it.
pub(super) fn ensure_supported(host: &Host, wladm: &Path) -> Result<()> {
    // Sized volumes have no kubelet flag to probe for. They came in the same release as `wladm apply`.
    if crate::command::run(&wladm.to_string_lossy(), &["apply", "--help"]).is_ok() {
        return Ok(());
    }
    let directory = host.volume_directory();
    let entries = match fs::read_dir(&directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries.with_context(|| format!("cannot read {}", directory.display()))?,
    };
    for entry in entries {
        let name = entry?.file_name().to_string_lossy().into_owned();
        let is_image = name.starts_with("pvc-") && name.ends_with(defaults::path::IMAGE_SUFFIX);
        ensure!(
            !is_image,
            "the previous release cannot mount the sized volume {}, and would give its pods an empty directory. \
             Move the data to a claim of another class and delete the volume first",
            directory.join(&name).display()
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Component;
    use crate::files;

    const DEFAULT_DIRECTORY: &str = "/var/lib/windlass/volumes";

    #[test]
    fn an_image_blocks_only_a_release_without_sized_volumes() {
        let root = tempfile::tempdir().unwrap();
        let mut host = Host::example(root.path());
        let (with, without) = (Path::new("/bin/true"), Path::new("/bin/false"));
        files::write_public(&host.path(DEFAULT_DIRECTORY).join("pvc-1/data"), "").unwrap();
        ensure_supported(&host, without).unwrap();
        files::write_public(&host.path(DEFAULT_DIRECTORY).join("pvc-2.img"), "").unwrap();
        assert!(ensure_supported(&host, without).unwrap_err().to_string().contains("pvc-2.img"));
        ensure_supported(&host, with).unwrap();
        host.cluster
            .config
            .extra_flags
            .insert(Component::Kubelet, vec!["--local-volume-dir=/disk".to_owned()]);
        ensure_supported(&host, without).unwrap();
    }
}
