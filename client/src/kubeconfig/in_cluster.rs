//! The configuration of a process in a pod: its service account and the `kubernetes` Service.

use std::path::Path;

use super::{Cluster, Context, Kubeconfig, NamedCluster, NamedContext, NamedUser, User};
use crate::Error;

/// Where a pod's `token`, `ca.crt` and `namespace` are mounted.
pub(super) const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

impl Kubeconfig {
    /// The configuration of the pod this process runs in. Fails outside a pod, or without a mounted token.
    pub fn in_cluster() -> Result<Self, Error> {
        let variable = |name| std::env::var(name).unwrap_or_default();
        let (host, port) = (variable("KUBERNETES_SERVICE_HOST"), variable("KUBERNETES_SERVICE_PORT"));
        of_service_account(Path::new(SERVICE_ACCOUNT), &host, &port)
    }
}

fn of_service_account(directory: &Path, host: &str, port: &str) -> Result<Kubeconfig, Error> {
    if host.is_empty() || port.is_empty() || !directory.join("token").exists() {
        return Err(Error::Config(format!(
            "give --kubeconfig, or run in a pod: in-cluster configuration needs KUBERNETES_SERVICE_HOST, \
             KUBERNETES_SERVICE_PORT and {}/token",
            directory.display()
        )));
    }
    let server = if host.contains(':') {
        format!("https://[{host}]:{port}")
    } else {
        format!("https://{host}:{port}")
    };
    let namespace = std::fs::read_to_string(directory.join("namespace")).unwrap_or_default();
    let context = Context { namespace: namespace.trim().to_owned(), ..Default::default() };
    let cluster = Cluster { server, certificate_authority: Some("ca.crt".into()), ..Default::default() };
    let user = User { token_file: Some("token".into()), ..Default::default() };
    Ok(Kubeconfig {
        contexts: vec![NamedContext { context, ..Default::default() }],
        clusters: vec![NamedCluster { cluster, ..Default::default() }],
        users: vec![NamedUser { user, ..Default::default() }],
        folder: directory.to_owned(),
        ..Default::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uses_the_mounted_files_and_a_rotated_token() {
        let directory = tempfile::tempdir().unwrap();
        let write = |name, text| std::fs::write(directory.path().join(name), text).unwrap();
        assert!(of_service_account(directory.path(), "::1", "443").is_err());
        write("token", "first");
        write("ca.crt", "CA");
        write("namespace", "team\n");
        assert!(of_service_account(directory.path(), "", "").is_err());
        let config = of_service_account(directory.path(), "::1", "443").unwrap().config(None).unwrap();
        assert_eq!((&*config.server, &*config.namespace), ("https://[::1]:443", "team"));
        assert_eq!(config.ca, b"CA");
        write("token", "second");
        assert_eq!(config.credentials.bearer().unwrap().as_deref(), Some("second"));
    }
}
