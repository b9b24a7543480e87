//! Resolves a kubeconfig's cluster and user to a server and credentials, as client-go's `DirectClientConfig` and
//! `rest.InClusterConfig`. The daemons, the API server's webhooks and wlctl differ only in how they choose the entries.

use std::io;
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

/// Where a pod's `token`, `ca.crt` and `namespace` are mounted.
pub const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

const PATH_FIELDS: [&str; 4] = ["certificate-authority", "client-certificate", "client-key", "tokenFile"];

/// A certificate and its key, PEM.
pub type Identity = (Vec<u8>, Vec<u8>);

/// A certificate or key that a kubeconfig names cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The `-data` variant of this field is malformed.
    #[error("{0}-data is not base64")]
    Base64(String, #[source] base64::DecodeError),
    /// The file that this field names cannot be read.
    #[error("unable to read {0} {1}")]
    Read(String, String, #[source] io::Error),
    /// The user has a client certificate without its key.
    #[error("client-key-data or client-key must be specified with a client certificate")]
    NoKey,
}

/// One cluster and one user, each as [`entry`] returns it.
pub struct Resolved {
    /// The fields of the cluster, such as `server`.
    pub cluster: Value,
    /// The fields of the user, such as `token`.
    pub user: Value,
    /// The default namespace; empty if there is none.
    pub namespace: String,
}

/// Returns the fields of a cluster or user without the empty ones, and with paths that start at `directory`, which is
/// that of the entry's file.
pub fn entry(fields: &Value, directory: &Path) -> Value {
    let locate = |path: &str| json!(directory.join(path).to_string_lossy());
    let mut entry = json!({});
    let fields = fields.as_object().into_iter().flatten();
    for (key, value) in fields.filter(|(_, value)| !value.is_null() && *value != "") {
        let path = value.as_str().filter(|_| PATH_FIELDS.contains(&key.as_str()));
        entry[key] = path.map_or_else(|| value.clone(), locate);
    }
    // A bare command is looked up in PATH.
    if let Some(command) = entry["exec"]["command"].as_str().filter(|command| command.contains('/')) {
        entry["exec"]["command"] = locate(command);
    }
    entry
}

impl Resolved {
    /// The `kubernetes` Service and the pod's service account. `None` outside a pod, or without a mounted token.
    pub fn in_cluster() -> Option<Self> {
        let variable = |name| std::env::var(name).unwrap_or_default();
        let (host, port) = (variable("KUBERNETES_SERVICE_HOST"), variable("KUBERNETES_SERVICE_PORT"));
        Self::service_account(Path::new(SERVICE_ACCOUNT), &host, &port)
    }

    /// Reads the service account in `directory`. `None` if `host` or `port` is empty, or there is no token.
    pub fn service_account(directory: &Path, host: &str, port: &str) -> Option<Self> {
        if host.is_empty() || port.is_empty() || !directory.join("token").is_file() {
            return None;
        }
        let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
        let cluster = json!({"server": format!("https://{host}:{port}"), "certificate-authority": "ca.crt"});
        let namespace = std::fs::read_to_string(directory.join("namespace")).unwrap_or_default();
        Some(Self {
            cluster: entry(&cluster, directory),
            user: entry(&json!({"tokenFile": "token"}), directory),
            namespace: namespace.trim().to_owned(),
        })
    }

    /// The CA certificates in PEM, if the cluster names any.
    pub fn ca(&self) -> Result<Option<Vec<u8>>, Error> {
        pem(&self.cluster, "certificate-authority")
    }

    /// The client certificate and its key. A key without a certificate is ignored.
    pub fn identity(&self) -> Result<Option<Identity>, Error> {
        match (pem(&self.user, "client-certificate")?, pem(&self.user, "client-key")?) {
            (Some(_), None) => Err(Error::NoKey),
            (certificate, key) => Ok(certificate.zip(key)),
        }
    }

    /// The files that [`Self::ca`] and [`Self::identity`] may read.
    pub fn files(&self) -> Vec<PathBuf> {
        [&self.cluster["certificate-authority"], &self.user["client-certificate"], &self.user["client-key"]]
            .iter()
            .filter_map(|path| path.as_str().map(PathBuf::from))
            .collect()
    }
}

/// Loads a field such as `client-key`: from its `-data` variant, else from the file that it names.
fn pem(entry: &Value, field: &str) -> Result<Option<Vec<u8>>, Error> {
    if let Some(data) = entry[format!("{field}-data")].as_str() {
        let data: String = data.split_ascii_whitespace().collect();
        return STANDARD.decode(data).map(Some).map_err(|source| Error::Base64(field.to_owned(), source));
    }
    let read = |path: &str| {
        // The start of PEM, plain and in base64: a key in the wrong field must not reach the log.
        let is_pem = path.contains("-----BEGIN") || path.contains("LS0tLS1CRUdJT");
        let shown = if is_pem { format!("(it takes a path; use {field}-data)") } else { path.to_owned() };
        std::fs::read(path).map_err(|source| Error::Read(field.into(), shown, source))
    };
    entry[field].as_str().map(read).transpose()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_wins_over_a_file_and_paths_start_at_the_kubeconfig() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("key"), "from a file").unwrap();
        let resolve = |user: Value| Resolved {
            cluster: entry(
                &json!({"certificate-authority": "", "certificate-authority-data": null}),
                directory.path(),
            ),
            user: entry(&user, directory.path()),
            namespace: String::new(),
        };
        let both = resolve(
            json!({"client-certificate": "absent", "client-certificate-data": "YW\nJj", "client-key": "key"}),
        );
        assert_eq!(both.identity().unwrap(), Some((b"abc".to_vec(), b"from a file".to_vec())));
        assert_eq!(both.ca().unwrap(), None);
        assert_eq!(both.files(), ["absent", "key"].map(|name| directory.path().join(name)));
        assert!(matches!(resolve(json!({"client-certificate": "key"})).identity(), Err(Error::NoKey)));
        assert!(matches!(resolve(json!({"client-key": "absent"})).identity(), Err(Error::Read(..))));
        for (command, expected) in
            [("login", "login".into()), ("bin/login", directory.path().join("bin/login"))]
        {
            assert_eq!(
                resolve(json!({"exec": {"command": command}})).user["exec"]["command"],
                json!(expected)
            );
        }
    }
}
