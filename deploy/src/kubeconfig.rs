//! Writes kubeconfig files, for components and for people.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use crate::node::PKI;
use crate::pki::Pair;

/// A kubeconfig with one cluster and one user. `name` names cluster and context.
pub(crate) fn text(name: &str, server: &str, authority: &str, user: &str, identity: &Pair) -> String {
    let encode = |pem: &str| STANDARD.encode(pem);
    format!(
        "apiVersion: v1
kind: Config
current-context: {name}
contexts:
- name: {name}
  context:
    cluster: {name}
    user: {user}
clusters:
- name: {name}
  cluster:
    server: {server}
    certificate-authority-data: {authority}
users:
- name: {user}
  user:
    client-certificate-data: {certificate}
    client-key-data: {key}
",
        name = Value::from(name),
        user = Value::from(user),
        authority = encode(authority),
        certificate = encode(&identity.public),
        key = encode(&identity.private),
    )
}

/// A kubeconfig in a host's configuration directory that names the files of the leaf certificate `leaf`, so that
/// renewal needs no change to it.
pub(crate) fn for_leaf(name: &str, server: &str, leaf: &str) -> String {
    format!(
        "apiVersion: v1
kind: Config
current-context: {name}
contexts:
- name: {name}
  context:
    cluster: {name}
    user: {leaf}
clusters:
- name: {name}
  cluster:
    server: {server}
    certificate-authority: {PKI}/ca.crt
users:
- name: {leaf}
  user:
    client-certificate: {PKI}/{leaf}.crt
    client-key: {PKI}/{leaf}.key
",
        name = Value::from(name),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_read_what_is_written() {
        let identity = Pair { public: "certificate".to_owned(), private: "key".to_owned() };
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("config");
        std::fs::write(&path, text("lab", "https://10.0.0.1:6443", "authority", "lab-admin", &identity))
            .unwrap();
        let config = client::kubeconfig::Kubeconfig::read(&path).unwrap().config(None).unwrap();
        assert_eq!(
            (config.server.as_str(), config.ca.as_slice()),
            ("https://10.0.0.1:6443", &b"authority"[..])
        );
        assert_eq!(config.credentials.certificate, Some((b"certificate".to_vec(), b"key".to_vec())));
    }
}
