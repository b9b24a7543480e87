//! The leaf certificates of a host. A control plane signs its own; a worker sends CSRs.

use anyhow::{Context, Result};
use client::Client;
use rcgen::KeyPair;

use super::Host;
use crate::cluster::csr::{self, Signer};
use crate::files;
use crate::pki::keys::{CLUSTER_CA, FRONT_PROXY_CA, Keys, STORE_CA};
use crate::pki::{self, Subject};

/// The identity of a node towards the API server.
pub(crate) const KUBELET_CLIENT: &str = "kubelet-client";
/// The identity of wladm on a control plane.
pub(crate) const ADMIN: &str = "admin";
/// The identity of API servers and wladm towards the store.
pub(crate) const STORE_CLIENT: &str = "store-client";
/// How API servers call themselves towards the servers behind them.
pub(crate) const FRONT_PROXY: &str = "front-proxy-client";
/// The proxy's user.
pub(crate) const PROXY_USER: &str = "system:kube-proxy";
/// Each kubeconfig of a host, and the leaf it uses.
pub(crate) const KUBECONFIGS: [(&str, &str); 5] = [
    ("kubelet.conf", KUBELET_CLIENT),
    ("proxy.conf", "proxy-client"),
    ("scheduler.conf", "scheduler-client"),
    ("controller-manager.conf", "controller-manager-client"),
    ("admin.conf", ADMIN),
];
const API_SERVER: &str = "apiserver";

/// The files `NAME.crt` and `NAME.key` in the PKI directory. A renewal keeps the key, so that one rename
/// replaces the certificate and no reader sees a mismatched pair.
#[derive(Clone, Debug)]
pub(crate) struct Leaf {
    pub name: &'static str,
    /// The name of its CA.
    pub ca: &'static str,
    pub subject: Subject,
    /// Who signs it for a worker.
    signer: Option<Signer>,
}

/// All leaves that `host` needs, [`KUBELET_CLIENT`] first: a worker asks for the others with that one.
pub(crate) fn of(host: &Host) -> Vec<Leaf> {
    let name = &host.machine.name;
    let own: Vec<_> = std::iter::once(name.clone()).chain(host.addresses().map(|a| a.to_string())).collect();
    let node = Subject::user(&format!("system:node:{name}"), Some("system:nodes"));
    let requested = |name, signer, subject| Leaf { name, ca: CLUSTER_CA, subject, signer: Some(signer) };
    let mut leaves = vec![
        requested(KUBELET_CLIENT, Signer::KubeletClient, node.clone()),
        requested("kubelet", Signer::KubeletServing, Subject { addresses: own.clone(), ..node }),
        requested("proxy-client", Signer::Client, Subject::user(PROXY_USER, None)),
    ];
    if !host.machine.control_plane {
        return leaves;
    }
    let server = |name: &str, others: Vec<String>| {
        let mut addresses = [own.clone(), others].concat();
        addresses.sort();
        addresses.dedup();
        Subject { addresses, ..Subject::user(name, None) }
    };
    let (user, masters) = (Subject::user, Some("system:masters"));
    leaves.extend(
        [
            ("store", STORE_CA, server(name, vec!["localhost".to_owned(), "127.0.0.1".to_owned()])),
            (STORE_CLIENT, STORE_CA, user("windlass-apiserver", None)),
            (API_SERVER, CLUSTER_CA, server("windlass-apiserver", host.cluster.shared_api_names())),
            ("apiserver-kubelet-client", CLUSTER_CA, user("kube-apiserver-kubelet-client", masters)),
            (FRONT_PROXY, FRONT_PROXY_CA, user(FRONT_PROXY, None)),
            ("scheduler-client", CLUSTER_CA, user("system:kube-scheduler", None)),
            ("controller-manager-client", CLUSTER_CA, user("system:kube-controller-manager", None)),
            (ADMIN, CLUSTER_CA, user("admin", masters)),
        ]
        .map(|(name, ca, subject)| Leaf { name, ca, subject, signer: None }),
    );
    leaves
}

/// Signs all leaves of `host` anew.
pub(crate) fn sign_all(host: &Host, keys: &Keys) -> Result<()> {
    of(host).iter().try_for_each(|leaf| leaf.sign(host, keys))
}

/// The certificate and key of a leaf, as PEM.
pub(crate) fn identity(host: &Host, leaf: &str) -> Result<(Vec<u8>, Vec<u8>)> {
    let read = |suffix: &str| files::read(&host.pki(&format!("{leaf}.{suffix}"))).map(String::into_bytes);
    Ok((read("crt")?, read("key")?))
}

impl Leaf {
    /// Whether `host` has a certificate for it.
    pub(crate) fn exists(&self, host: &Host) -> bool {
        host.pki(&format!("{}.crt", self.name)).exists()
    }

    /// Writes a new certificate, signed here.
    pub(crate) fn sign(&self, host: &Host, keys: &Keys) -> Result<()> {
        let ca = keys.ca(self.ca)?;
        let mut chain = ca.sign(&self.subject, &self.key(host)?, host.cluster.config.lifetime())?;
        if self.name == API_SERVER {
            // A joining host finds the CA that its token pins in the TLS handshake.
            chain.push_str(&ca.certificate);
        }
        self.write(host, &chain)
    }

    /// Writes a new certificate, obtained by a CSR. Waits for as long as nobody approves or signs it.
    pub(crate) async fn request(&self, host: &Host, client: &Client) -> Result<()> {
        let signer = self.signer.with_context(|| format!("only a control plane can sign {}", self.name))?;
        let request = self.subject.request(&self.key(host)?)?;
        let prefix = format!("{}-{}-", self.name, host.machine.name);
        self.write(host, &csr::submit(client, &prefix, signer, &request).await?)
    }

    fn key(&self, host: &Host) -> Result<KeyPair> {
        let path = host.pki(&format!("{}.key", self.name));
        if let Some(pem) = files::read_optional(&path)? {
            return pki::parse_key(&pem).with_context(|| format!("cannot use {}", path.display()));
        }
        let key = pki::new_key()?;
        files::write_secret(&path, key.serialize_pem())?;
        Ok(key)
    }

    fn write(&self, host: &Host, chain: &str) -> Result<()> {
        files::write_public(&host.pki(&format!("{}.crt", self.name)), chain).map(drop)
    }
}
