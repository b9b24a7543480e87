//! Issues kubeconfigs for people, and installs the default ones on a new control plane.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use nix::unistd::User;

use crate::machine::LOCAL_API;
use crate::node::host::Host;
use crate::node::supervisor::Supervisor;
use crate::pki::keys::CLUSTER_CA;
use crate::pki::{Subject, rsa};
use crate::sudo::{self, HomeKubeconfig};
use crate::suggestion::{ADMIN_KUBECONFIG, root_kubeconfig};

/// A kubeconfig with a new RSA key and certificate for `user`, signed on the control plane `host`.
pub fn generate(host: &Host, user: &Subject, server: &str, lifetime: Duration) -> Result<String> {
    let keys = host.keys()?;
    let identity = keys.ca(CLUSTER_CA)?.issue_for(user, &rsa::new_key()?, lifetime)?;
    Ok(crate::kubeconfig::text(
        &host.cluster.config.name,
        server,
        keys.file("ca.crt")?,
        &user.name,
        &identity,
    ))
}

/// Gives root, and the user who ran sudo, a `~/.kube/config` for this control plane if they have none.
///
/// A failure is only a warning: the cluster runs, and the suggested commands then name `admin.conf`.
pub fn install_defaults(host: &Host) {
    // A lab's nodes share the machine's home directories, but each has its own /var/lib.
    let is_local = |path: &Path| host.supervisor == Supervisor::Systemd || path.starts_with("/var/lib");
    let link = root_kubeconfig().filter(|path| is_local(path) && path.symlink_metadata().is_err());
    // The hardened profile keeps an administrator's credentials behind sudo.
    let user = sudo::user().filter(|user| is_local(&user.dir) && !host.cluster.config.is_hardened());

    for result in [link.map(|path| link_to_admin(&path)), user.map(|user| install_for(host, user))] {
        if let Some(Err(error)) = result {
            eprintln!("Warning: {error:#}");
        }
    }
}

fn link_to_admin(path: &Path) -> Result<()> {
    std::fs::create_dir_all(path.with_file_name(""))
        .and_then(|()| std::os::unix::fs::symlink(ADMIN_KUBECONFIG, path))
        .with_context(|| format!("cannot create {}", path.display()))
}

/// Only root can read the key of `admin.conf`, so the user gets a certificate in their own name.
fn install_for(host: &Host, user: User) -> Result<()> {
    let config = &host.cluster.config;
    let subject = Subject::user(&user.name, Some(config.admin_group()));
    let text = generate(host, &subject, &format!("https://{LOCAL_API}"), config.lifetime())?;

    let path = user.dir.join(".kube/config");
    if HomeKubeconfig::of(user).write(&text)? {
        println!("Wrote an administrator's kubeconfig for {} to {}.", subject.name, path.display());
    }
    Ok(())
}
