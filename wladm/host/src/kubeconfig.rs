//! Writes kubeconfig files, for components and for people.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use crate::machine::PKI;
use crate::pki::PemPair;

/// A kubeconfig with one cluster and one user. `name` names cluster and context.
pub fn text(name: &str, server: &str, authority: &str, user: &str, identity: &PemPair) -> String {
    let [ca, certificate, key] = [authority, &identity.public, &identity.private];
    render(name, server, user, "-data", [ca, certificate, key].map(|pem| STANDARD.encode(pem)))
}

/// A kubeconfig in a host's configuration directory that names the files of the leaf certificate `leaf`, so that
/// renewal needs no change to it.
pub(crate) fn for_leaf(name: &str, server: &str, leaf: &str) -> String {
    let files = [format!("{PKI}/ca.crt"), format!("{PKI}/{leaf}.crt"), format!("{PKI}/{leaf}.key")];
    render(name, server, leaf, "", files)
}

fn render(name: &str, server: &str, user: &str, suffix: &str, [ca, certificate, key]: [String; 3]) -> String {
    let (name, user) = (Value::from(name), Value::from(user));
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
    certificate-authority{suffix}: {ca}
users:
- name: {user}
  user:
    client-certificate{suffix}: {certificate}
    client-key{suffix}: {key}
"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_read_what_is_written() {
        let identity = PemPair { public: "certificate".to_owned(), private: "key".to_owned() };
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("config");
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
