//! The configuration of a process in a pod: its service account and the `kubernetes` Service.

use process::kubeconfig::{Resolved, SERVICE_ACCOUNT};

use super::{Context, Kubeconfig, NamedCluster, NamedContext, NamedUser};
use crate::Error;

impl Kubeconfig {
    /// The configuration of the pod this process runs in. Fails outside a pod, or without a mounted token.
    pub fn in_cluster() -> Result<Self, Error> {
        from_pod(Resolved::in_cluster())
    }
}

fn from_pod(pod: Option<Resolved>) -> Result<Kubeconfig, Error> {
    let Some(pod) = pod else {
        return Err(Error::Config(format!(
            "give --kubeconfig, or run in a pod: in-cluster configuration needs KUBERNETES_SERVICE_HOST, \
             KUBERNETES_SERVICE_PORT and {SERVICE_ACCOUNT}/token"
        )));
    };
    let context = Context { namespace: pod.namespace, ..Default::default() };
    let invalid = |error: serde_json::Error| Error::Config(error.to_string());
    let cluster = serde_json::from_value(pod.cluster).map_err(invalid)?;
    let user = serde_json::from_value(pod.user).map_err(invalid)?;
    Ok(Kubeconfig {
        contexts: vec![NamedContext { context, ..Default::default() }],
        clusters: vec![NamedCluster { cluster, ..Default::default() }],
        users: vec![NamedUser { user, ..Default::default() }],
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
        assert!(from_pod(Resolved::service_account(directory.path(), "::1", "443")).is_err());
        write("token", "first");
        write("ca.crt", "CA");
        write("namespace", "team\n");
        assert!(from_pod(Resolved::service_account(directory.path(), "", "")).is_err());
        let config = from_pod(Resolved::service_account(directory.path(), "::1", "443"))
            .unwrap()
            .config(None)
            .unwrap();
        assert_eq!((&*config.server, &*config.namespace), ("https://[::1]:443", "team"));
        assert_eq!(config.ca, b"CA");
        write("token", "second");
        assert_eq!(config.credentials.bearer().unwrap().as_deref(), Some("second"));
    }
}
