//! The unprivileged user of a hardened cluster's store (CIS 1.1.12), and its copies of the store's certificates.
//!
//! windlass-store starts as root, takes its data directory, and changes its user. The PKI directory stays root's.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};

use anyhow::{Context, Result};

use super::host::Host;
use crate::files;
use crate::machine::STORE_DATA;

/// Holds the copies.
pub const DIRECTORY: &str = "/var/lib/windlass/store-pki";
/// Neither distributions nor systemd allocate this ID, so it needs no account.
pub(super) const USER: u32 = 65520;

/// Whether the store of `host` is to run as [`USER`]. etcd cannot change its user.
pub(super) fn is_wanted(host: &Host) -> bool {
    host.machine.control_plane && host.cluster.config.is_hardened() && host.binaries.has_windlass_store()
}

/// Prepares the host for a store that runs as [`USER`], or as root.
pub(super) fn write_files(host: &Host) -> Result<()> {
    let (directory, data) = (host.path(DIRECTORY), host.path(STORE_DATA));
    if !is_wanted(host) {
        // A store that runs as root creates files of root's. It changes their owner only if the directory is root's too.
        if data.metadata().is_ok_and(|metadata| metadata.uid() == USER) {
            chown(&data, Some(0), Some(0))
                .with_context(|| format!("cannot give {} to root", data.display()))?;
        }
        return Ok(());
    }
    fs::create_dir_all(&directory).with_context(|| format!("cannot create {}", directory.display()))?;
    // A strict umask may have made this directory, /var/lib/windlass and a lab node's /var/lib unsearchable.
    for path in directory.ancestors().take(3) {
        let mode = path.metadata()?.mode();
        if mode & 0o001 == 0 {
            fs::set_permissions(path, Permissions::from_mode(mode | 0o011))
                .with_context(|| format!("cannot change the mode of {}", path.display()))?;
        }
    }
    refresh(host)
}

/// Passes a renewed certificate or CA bundle on. It goes by the directory, not the profile: the store keeps its flags
/// until `wladm config apply` runs on this host.
pub fn refresh(host: &Host) -> Result<()> {
    let directory = host.path(DIRECTORY);
    for name in ["store-ca.crt", "store.key", "store.crt"].into_iter().filter(|_| directory.exists()) {
        files::write_secret_for(USER, &directory.join(name), files::read(&host.pki(name))?)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Component, Profile};
    use crate::machine::PKI;
    use crate::node::{leaves, services};
    use crate::pki::keys::Keys;

    #[test]
    fn only_a_hardened_windlass_store_changes_its_user() {
        let mut host = Host::example("/".as_ref());
        let flags = |host: &Host| services::component(host, Component::Store).arguments.join(" ");
        assert!(!flags(&host).contains("--run-as-user") && !flags(&host).contains(DIRECTORY));
        host.cluster.config.profile = Profile::Hardened;
        assert!(flags(&host).contains("--run-as-user=65520") && !flags(&host).contains(PKI));
        host.binaries.store = "/usr/bin/etcd".into();
        assert!(!flags(&host).contains("--run-as-user") && !flags(&host).contains(DIRECTORY));
    }

    #[test]
    fn renewals_reach_the_copies_and_the_default_profile_takes_the_data_back() {
        let root = tempfile::tempdir().unwrap();
        let mut host = Host::example(root.path());
        leaves::issue_all(&host, &Keys::create(&host.path(PKI)).unwrap()).unwrap();
        write_files(&host).unwrap();
        assert!(!host.path(DIRECTORY).exists());
        host.cluster.config.profile = Profile::Hardened;
        if !nix::unistd::geteuid().is_root() {
            return assert!(write_files(&host).is_err(), "only root can give a file away");
        }
        write_files(&host).unwrap();
        files::remove(&host.pki("store.key")).unwrap();
        crate::node::renewal::repair(&host).unwrap();
        for name in ["store.key", "store.crt"] {
            let copy = host.path(DIRECTORY).join(name);
            assert_eq!(files::read(&copy).unwrap(), files::read(&host.pki(name)).unwrap());
            let metadata = copy.metadata().unwrap();
            assert_eq!((metadata.uid(), metadata.mode() & 0o777), (USER, 0o400));
        }

        let data = host.path(STORE_DATA);
        fs::create_dir(&data).and_then(|()| chown(&data, Some(USER), None)).unwrap();
        host.cluster.config.profile = Profile::Default;
        write_files(&host).unwrap();
        assert_eq!(data.metadata().unwrap().uid(), 0);
    }
}
