//! Client certificates and kubeconfigs on disk. Every file is private and replaced atomically.

use std::path::{Path, PathBuf};

use anyhow::Context;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::Config;
use jiff::Timestamp;
use process::{AtomicFile, tls};
use serde_json::{Value, json};
use x509_parser::prelude::{FromDer, X509Certificate};

/// The kubeconfig that the client reads.
const EFFECTIVE: &str = "kubelet-client.kubeconfig";

/// A certificate and its key, in PEM.
pub(super) struct Identity {
    pub(super) certificate: Vec<u8>,
    pub(super) key: Vec<u8>,
    pub(super) not_before: Timestamp,
    pub(super) not_after: Timestamp,
}

impl Identity {
    /// Fails unless the key matches the certificate. Each PEM text may contain both.
    pub(super) fn new(certificate: Vec<u8>, key: Vec<u8>) -> anyhow::Result<Self> {
        let chain = tls::certificates(&certificate)?;
        let validity = X509Certificate::from_der(&chain[0])?.1.validity().clone();
        tls::certified_key(&certificate, &key).context("cannot use the certificate with its key")?;
        let time = |seconds| Timestamp::from_second(seconds).unwrap_or(Timestamp::MAX);
        let (not_before, not_after) =
            (time(validity.not_before.timestamp()), time(validity.not_after.timestamp()));
        Ok(Self { certificate, key, not_before, not_after })
    }

    /// The time at which this fraction of the certificate's lifetime has passed.
    pub(super) fn after(&self, part: f64) -> Timestamp {
        self.not_before + self.not_after.duration_since(self.not_before).mul_f64(part)
    }
}

/// The directory of `--cert-dir`, and the prefix of the certificates' files there.
pub(super) struct CertificateStore(PathBuf, &'static str);

impl CertificateStore {
    /// The store of client certificates. The first write creates the directory.
    pub(super) fn new(directory: PathBuf) -> Self {
        Self(directory, "kubelet-client")
    }

    /// The store of the kubelet API's certificates.
    pub(super) fn serving(directory: PathBuf) -> Self {
        Self(directory, "kubelet-server")
    }

    /// The link to the newest certificate and its key, under upstream's name.
    pub(super) fn link(&self) -> PathBuf {
        self.0.join(format!("{}-current.pem", self.1))
    }

    /// The certificate saved last, if it can be used.
    pub(super) fn current(&self) -> Option<Identity> {
        let pem = std::fs::read(self.link()).ok()?;
        Identity::new(pem.clone(), pem).ok()
    }

    /// Saves a certificate as the current one, and returns the path of the link to it.
    pub(super) fn save(&self, identity: &Identity, now: Timestamp) -> anyhow::Result<PathBuf> {
        let name = format!("{}-{}.pem", self.1, now.strftime("%Y-%m-%d-%H-%M-%S"));
        let pem = [identity.certificate.trim_ascii_end(), b"\n", &identity.key].concat();
        private_file(&self.0.join(&name)).write(&pem)?;
        let current = self.link();
        private_file(&current).symlink(&name)?;
        Ok(current)
    }

    /// Writes the kubeconfig for the client, if it has changed, and returns its path.
    pub(super) fn publish(&self, config: &Config, identity: Option<&Identity>) -> anyhow::Result<PathBuf> {
        let user = identity.map_or(json!({}), |own| {
            json!({"client-certificate-data": STANDARD.encode(&own.certificate), "client-key-data": STANDARD.encode(&own.key)})
        });
        let (path, text) = (self.0.join(EFFECTIVE), kubeconfig(config, None, &user));
        if std::fs::read_to_string(&path).ok().as_ref() != Some(&text) {
            private_file(&path).write(text.as_bytes())?;
        }
        Ok(path)
    }
}

/// Writes a kubeconfig for the server of `config` whose certificate and key are in the file `pem`.
/// It names `ca_file` instead of embedding the CA, so that a rotated CA takes effect.
pub(super) fn write_kubeconfig(
    path: &Path,
    config: &Config,
    ca_file: Option<&Path>,
    pem: &Path,
) -> anyhow::Result<()> {
    let pem = pem.to_string_lossy();
    let text = kubeconfig(config, ca_file, &json!({"client-certificate": pem, "client-key": pem}));
    Ok(private_file(path).write(text.as_bytes())?)
}

fn kubeconfig(config: &Config, ca_file: Option<&Path>, user: &Value) -> String {
    let cluster = match ca_file {
        Some(file) => json!({"server": config.server, "certificate-authority": file.to_string_lossy()}),
        None => json!({"server": config.server, "certificate-authority-data": STANDARD.encode(&config.ca)}),
    };
    let context = json!({"cluster": "default-cluster", "user": "default-auth", "namespace": "default"});
    api::yaml::print(&json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "default-cluster", "cluster": cluster}],
        "users": [{"name": "default-auth", "user": user}],
        "contexts": [{"name": "default-context", "context": context}],
        "current-context": "default-context",
    }))
}

fn private_file(path: &Path) -> AtomicFile<'_> {
    AtomicFile::new(path).mode(0o600).create_directories(0o700)
}
