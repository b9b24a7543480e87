//! The leaf certificates of a host. A control plane signs its own; a worker sends CSRs.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use client::Client;
use client::Credentials;
use jiff::Timestamp;
use rcgen::KeyPair;

use super::host::Host;
use crate::cluster::csr::{self, Signer};
use crate::files;
use crate::pki::certificate::Certificate;
use crate::pki::keys::{CLUSTER_CA, FRONT_PROXY_CA, Keys, STORE_CA, digest};
use crate::pki::{self, BACKDATE, Subject};

/// The identity of a node towards the API server.
pub const KUBELET_CLIENT: &str = "kubelet-client";
/// The identity of wladm on a control plane.
pub const ADMIN: &str = "admin";
/// The identity of API servers and wladm towards the store.
pub const STORE_CLIENT: &str = "store-client";
/// The identity of API servers towards aggregated API servers.
pub(crate) const FRONT_PROXY: &str = "front-proxy-client";
/// The identity of the ingress's controller, which reads all Secrets.
pub(crate) const INGRESS_CLIENT: &str = "ingress-client";
/// The identity of the ingress's proxy on this host.
pub const INGRESS_PROXY_CLIENT: &str = "ingress-proxy-client";
/// The identity of the proxy, whose user all nodes share.
pub(crate) const PROXY_CLIENT: &str = "proxy-client";
/// Has the digest of a worker's [`PROXY_CLIENT`] certificate, if this release requested it: its approver records the key.
const PROXY_KEY_RECORDED: &str = "proxy-client.recorded";
/// The proxy's user.
pub const PROXY_USER: &str = "system:kube-proxy";
/// The kubeconfig with [`ADMIN`], which is in `system:masters` in every profile.
pub const SUPER_ADMIN_CONF: &str = "super-admin.conf";
/// The identity of `admin.conf` in a hardened cluster.
const CLUSTER_ADMIN: &str = "cluster-admin";
const API_SERVER: &str = "apiserver";
/// The extension of a worker's certificate from before its last renewal.
const PREVIOUS: &str = "crt.previous";

/// The files `NAME.crt` and `NAME.key` in the PKI directory. A renewal keeps the key, so that one rename
/// replaces the certificate and no reader sees a mismatched pair.
#[derive(Clone, Debug)]
pub struct Leaf {
    pub name: &'static str,
    /// The name of the CA that signs the certificate.
    pub ca: &'static str,
    pub subject: Subject,
    /// The signer of a worker's CSR; `None` if only control planes have this leaf.
    signer: Option<Signer>,
}

/// Why a leaf needs a new certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenewalReason {
    /// Certificate or key is missing or damaged, or they do not match.
    Unreadable,
    /// The certificate is not from the CA that signs now.
    Issuer,
    /// The certificate is in the last third of its lifetime, or not valid now.
    Validity,
    /// The subject or the subjectAltNames differ from the configuration.
    Subject,
    /// The cluster has no record of the key.
    Unrecorded,
}

/// All leaves that `host` needs, [`KUBELET_CLIENT`] first: a worker asks for the others with that one.
pub fn required_by(host: &Host) -> Vec<Leaf> {
    let name = &host.machine.name;
    let own: Vec<_> = std::iter::once(name.clone()).chain(host.addresses().map(|a| a.to_string())).collect();
    let node = Subject::user(&format!("system:node:{name}"), Some("system:nodes"));
    let requested = |name, signer, subject| Leaf { name, ca: CLUSTER_CA, subject, signer: Some(signer) };
    let mut leaves = vec![
        requested(KUBELET_CLIENT, Signer::KubeletClient, node.clone()),
        requested("kubelet", Signer::KubeletServing, Subject { addresses: own.clone(), ..node }),
        requested(PROXY_CLIENT, Signer::Client, Subject::user(PROXY_USER, None)),
    ];
    if super::ingress::has_proxy(host) {
        let subject = Subject::user(&crate::cluster::ingress::proxy_user(name), None);
        leaves.push(requested(INGRESS_PROXY_CLIENT, Signer::Client, subject));
    }
    if !host.machine.control_plane {
        return leaves;
    }
    let server = |name: &str, others: Vec<String>| {
        let mut addresses = [own.clone(), others].concat();
        addresses.sort();
        addresses.dedup();
        Subject { addresses, ..Subject::user(name, None) }
    };
    let mut api_names = host.cluster.shared_api_names();
    api_names.extend(host.cluster.public_address(&host.machine).map(|address| address.to_string()));
    let (user, admins) = (Subject::user, Some(host.cluster.config.admin_group()));
    leaves.extend(
        [
            ("store", STORE_CA, server(name, vec!["localhost".to_owned(), "127.0.0.1".to_owned()])),
            (STORE_CLIENT, STORE_CA, user("windlass-apiserver", None)),
            (API_SERVER, CLUSTER_CA, server("windlass-apiserver", api_names)),
            ("apiserver-kubelet-client", CLUSTER_CA, user("kube-apiserver-kubelet-client", admins)),
            (FRONT_PROXY, FRONT_PROXY_CA, user(FRONT_PROXY, None)),
            ("scheduler-client", CLUSTER_CA, user("system:kube-scheduler", None)),
            ("controller-manager-client", CLUSTER_CA, user("system:kube-controller-manager", None)),
            (INGRESS_CLIENT, CLUSTER_CA, user("windlass:ingress", None)),
            (ADMIN, CLUSTER_CA, user("admin", Some("system:masters"))),
        ]
        .map(|(name, ca, subject)| Leaf { name, ca, subject, signer: None }),
    );
    if host.cluster.config.is_hardened() {
        let subject = user(CLUSTER_ADMIN, admins);
        leaves.push(Leaf { name: CLUSTER_ADMIN, ca: CLUSTER_CA, subject, signer: None });
    }
    leaves.retain(|leaf| !host.settings.witness || leaf.ca == STORE_CA || leaf.name == ADMIN);
    leaves
}

/// Each kubeconfig of `host`, and the leaf it uses.
pub fn kubeconfigs(host: &Host) -> Vec<(&'static str, &'static str)> {
    if host.settings.witness {
        return vec![(SUPER_ADMIN_CONF, ADMIN)];
    }
    let mut all = vec![("kubelet.conf", KUBELET_CLIENT), ("proxy.conf", PROXY_CLIENT)];
    if host.machine.control_plane {
        all.extend([
            ("scheduler.conf", "scheduler-client"),
            ("controller-manager.conf", "controller-manager-client"),
            ("admin.conf", if host.cluster.config.is_hardened() { CLUSTER_ADMIN } else { ADMIN }),
            (SUPER_ADMIN_CONF, ADMIN),
        ]);
    }
    all
}

/// Signs all leaves of `host` anew.
pub fn issue_all(host: &Host, keys: &Keys) -> Result<()> {
    required_by(host).iter().try_for_each(|leaf| leaf.sign(host, keys))
}

/// The certificate and key of a leaf, as PEM.
pub fn identity(host: &Host, leaf: &str) -> Result<(Vec<u8>, Vec<u8>)> {
    let read = |suffix: &str| files::read(&host.pki(&format!("{leaf}.{suffix}"))).map(String::into_bytes);
    Ok((read("crt")?, read("key")?))
}

/// Makes a readmitted worker request its proxy's certificate for a new key: the old one may be revoked with the node.
pub fn remove_proxy_key(host: &Host) -> Result<()> {
    files::remove(&host.pki(&format!("{PROXY_CLIENT}.key"))).map(drop)
}

/// The CAs that `host` trusts under the name `ca`, the one that signs first.
pub fn bundle(host: &Host, ca: &str) -> Result<Vec<Certificate>> {
    let path = host.pki(&format!("{ca}.crt"));
    Certificate::parse_all(&files::read(&path)?).with_context(|| format!("cannot use {}", path.display()))
}

impl Leaf {
    /// Whether `host` has a certificate for this leaf that needs no renewal.
    pub fn is_current(&self, host: &Host) -> bool {
        self.renewal_reason(host, Timestamp::now()).is_ok_and(|renewal_reason| renewal_reason.is_none())
    }

    /// Reads the leaf's certificate chain. Fails unless the key is there and matches.
    pub fn chain(&self, host: &Host) -> Result<Vec<Certificate>> {
        let path = self.path(host, "crt");
        let chain = Certificate::parse_all(&files::read(&path)?)
            .with_context(|| format!("cannot use {}", path.display()))?;
        let path = self.path(host, "key");
        let key =
            pki::parse_key(&files::read(&path)?).with_context(|| format!("cannot use {}", path.display()))?;
        ensure!(chain[0].is_for(&key), "{} is not the certificate's key", path.display());
        Ok(chain)
    }

    /// Returns why the leaf needs a new certificate, if it does. Fails if the host's CA files are unusable.
    pub fn renewal_reason(&self, host: &Host, now: Timestamp) -> Result<Option<RenewalReason>> {
        let signer = bundle(host, self.ca)?.swap_remove(0);
        let Ok(chain) = self.chain(host) else { return Ok(Some(RenewalReason::Unreadable)) };
        let (own, is_local) = (&chain[0], host.machine.control_plane);
        let rest: String = chain[1..].iter().map(|one| one.pem.as_str()).collect();
        // The certificate's own lifetime, not the configured one: while that is being changed the signer may have
        // either.
        let span = own.not_after.duration_since(own.not_before).unsigned_abs();
        let lifetime = span.checked_sub(BACKDATE).filter(|_| is_local).unwrap_or(span);
        Ok(
            if !own.is_issued_by(&signer)
                || self.name == API_SERVER && rest != host.keys()?.serving_chain()?
            {
                Some(RenewalReason::Issuer)
            } else if now >= own.not_after - lifetime / 3 || is_local && now < own.not_before {
                Some(RenewalReason::Validity)
            } else if !own.subject.is_same(&self.subject) {
                Some(RenewalReason::Subject)
            } else {
                None
            },
        )
    }

    /// Whether the certificate is expired at `now`, or not valid yet.
    pub fn is_out_of_date(&self, host: &Host, now: Timestamp) -> bool {
        self.chain(host).is_ok_and(|chain| !chain[0].is_valid_at(now))
    }

    /// Swaps a worker's certificate with its previous one, if API servers accept that at `now`. Should `now` be wrong, a
    /// later call swaps them back.
    pub fn revert(&self, host: &Host, now: Timestamp) -> Result<()> {
        let Some(pem) = files::read_optional(&self.path(host, PREVIOUS))? else { return Ok(()) };
        let key = self.key(host)?;
        let cas = bundle(host, self.ca)?;

        let is_usable = |own: &Certificate| {
            own.is_for(&key) && own.is_valid_at(now) && cas.iter().any(|ca| own.is_issued_by(ca))
        };
        if Certificate::parse_all(&pem).is_ok_and(|chain| is_usable(&chain[0])) {
            let present = files::read(&self.path(host, "crt"))?;
            files::write_public(&self.path(host, "crt"), pem)?;
            files::write_public(&self.path(host, PREVIOUS), present)?;
        }
        Ok(())
    }

    /// Whether a worker got this leaf under 0.2.0, so that `wladm node remove` knows its key only after a renewal.
    pub(crate) fn is_unrecorded(&self, host: &Host) -> bool {
        self.name == PROXY_CLIENT
            && !host.machine.control_plane
            && files::read(&host.pki(PROXY_KEY_RECORDED)).ok()
                != files::read(&self.path(host, "crt")).ok().map(|chain| digest(&chain))
    }

    /// Writes a new certificate, signed here.
    pub fn sign(&self, host: &Host, keys: &Keys) -> Result<()> {
        self.sign_for(host, keys, &self.key(host)?)
    }

    /// As [`Leaf::sign`], and `key` becomes the leaf's key.
    pub fn sign_for(&self, host: &Host, keys: &Keys, key: &KeyPair) -> Result<()> {
        let mut chain = keys.ca(self.ca)?.sign(&self.subject, key, host.cluster.config.lifetime())?;
        if self.name == API_SERVER {
            chain.push_str(&keys.serving_chain()?);
        }
        self.write(host, key, &chain)
    }

    /// Writes a new certificate, obtained by a CSR. Waits for as long as nobody approves or signs it.
    pub async fn request(&self, host: &Host, client: &Client) -> Result<()> {
        let key = self.key(host)?;
        // First: the cluster gives the node's name to this key, and a run that is killed must find it again.
        files::write_secret(&self.path(host, "key"), key.serialize_pem())?;
        self.request_for(host, client, &key).await
    }

    /// As [`Leaf::request`], and proves the leaf's addresses in place of a kubelet that is not running.
    pub async fn request_with_proof(&self, host: &Host, client: &Client) -> Result<()> {
        let (key, addresses) =
            (self.key(host)?, host.addresses().filter(|_| !self.subject.addresses.is_empty()));
        files::write_secret(&self.path(host, "key"), key.serialize_pem())?;
        crate::cluster::address_proof::serve_during(addresses, &key, self.request_for(host, client, &key))
            .await
    }

    /// As [`Leaf::request`], and `key` becomes the leaf's key.
    pub async fn request_for(&self, host: &Host, client: &Client, key: &KeyPair) -> Result<()> {
        let signer = self.signer.with_context(|| format!("only a control plane can sign {}", self.name))?;
        let prefix = format!("{}-{}-", self.name, host.machine.name);
        let chain = csr::submit(client, &prefix, signer, &self.subject.request(key)?).await?;
        self.write(host, key, &chain)?;
        if self.is_unrecorded(host) {
            files::write_secret(&host.pki(PROXY_KEY_RECORDED), digest(&chain))?;
        }
        Ok(())
    }

    /// Reads the leaf's key, or generates one if it is missing or damaged.
    fn key(&self, host: &Host) -> Result<KeyPair> {
        let pem = std::fs::read_to_string(self.path(host, "key"));
        pem.ok().and_then(|pem| pki::parse_key(&pem).ok()).map_or_else(|| self.new_key(), Ok)
    }

    /// Generates a key of the leaf's algorithm.
    pub fn new_key(&self) -> Result<KeyPair> {
        if self.needs_rsa() { pki::rsa::new_key() } else { pki::new_key() }
    }

    /// Whether the leaf should have an RSA key and has the ECDSA key of an earlier release.
    pub fn has_outdated_key(&self, host: &Host) -> bool {
        self.needs_rsa() && self.key(host).is_ok_and(|key| !key.is_compatible(&rcgen::PKCS_RSA_SHA256))
    }

    /// Whether people use the leaf's kubeconfig. The fabric8 client of Spark and Flink reads only RSA keys.
    fn needs_rsa(&self) -> bool {
        [ADMIN, CLUSTER_ADMIN].contains(&self.name)
    }

    fn write(&self, host: &Host, key: &KeyPair, chain: &str) -> Result<()> {
        if !host.machine.control_plane {
            self.keep_fallback(host, chain)?;
        }

        files::write_secret(&self.path(host, "key"), key.serialize_pem())?;
        files::write_public(&self.path(host, "crt"), chain).map(drop)
    }

    /// Keeps the certificate that `next` replaces. If the signer's clock is ahead, only that lets a worker ask again once
    /// the clock is corrected.
    fn keep_fallback(&self, host: &Host, next: &str) -> Result<()> {
        let Ok(present) = self.chain(host) else { return Ok(()) };
        let first = |pem: &str| Certificate::parse_all(pem).ok().map(|mut chain| chain.swap_remove(0));
        let previous = files::read(&self.path(host, PREVIOUS)).ok().and_then(|pem| first(&pem));

        // Two renewals in a row may both be dated by the wrong clock, so the certificate from before them stays.
        let is_repeated = previous.zip(first(next)).is_some_and(|(previous, next)| {
            let Certificate { not_before, not_after, .. } = present[0];
            let age = next.not_before.duration_since(not_before).abs();
            previous.not_before <= not_before && age < not_after.duration_since(not_before) / 100
        });
        if !is_repeated {
            files::write_public(&self.path(host, PREVIOUS), &present[0].pem)?;
        }
        Ok(())
    }

    fn path(&self, host: &Host, extension: &str) -> PathBuf {
        host.pki(&format!("{}.{extension}", self.name))
    }
}

/// The credentials of `host`: an administrator's on a control plane, the node's on a worker.
pub fn credentials(host: &Host) -> Result<Credentials> {
    let leaf = if host.machine.control_plane { ADMIN } else { KUBELET_CLIENT };
    Ok(Credentials { certificate: Some(identity(host, leaf)?), ..Credentials::default() })
}

#[cfg(test)]
mod tests {
    use jiff::SignedDuration;

    use super::*;
    use crate::machine::PKI;
    use crate::pki::rotation::Rotation;

    fn signed(root: &std::path::Path) -> (Host, Keys) {
        let mut host = Host::example(root);
        host.cluster.config.certificate_lifetime.0 = SignedDuration::from_hours(3);
        host.cluster.config.extra_sans = vec!["FD00:0::1".to_owned(), "api.example.com".to_owned()];
        let keys = Keys::create(&host.path(PKI)).unwrap();
        issue_all(&host, &keys).unwrap();
        (host, keys)
    }

    fn renewal_reasons(host: &Host, minutes_on: i64) -> Vec<(&'static str, RenewalReason)> {
        let now = Timestamp::now() + SignedDuration::from_mins(minutes_on);
        required_by(host)
            .iter()
            .filter_map(|leaf| Some((leaf.name, leaf.renewal_reason(host, now).unwrap()?)))
            .collect()
    }

    #[test]
    fn leaves_are_due_in_their_last_third_and_before_their_start() {
        let root = tempfile::tempdir().unwrap();
        let (mut host, _) = signed(root.path());
        let all: Vec<_> =
            required_by(&host).iter().map(|leaf| (leaf.name, RenewalReason::Validity)).collect();
        assert_eq!(renewal_reasons(&host, 110), []);
        assert_eq!((renewal_reasons(&host, 121), renewal_reasons(&host, -25 * 60)), (all.clone(), all));
        host.cluster.config.certificate_lifetime.0 = SignedDuration::from_hours(8760);
        assert_eq!(renewal_reasons(&host, 0), []);
    }

    #[test]
    fn damage_and_other_names_are_found_and_signing_fixes_them() {
        let root = tempfile::tempdir().unwrap();
        let (mut host, keys) = signed(root.path());
        let outdated = |host: &Host| {
            Vec::from_iter(
                required_by(host).iter().filter(|one| one.has_outdated_key(host)).map(|one| one.name),
            )
        };
        assert!(outdated(&host).is_empty());
        std::fs::remove_file(host.pki("kubelet.crt")).unwrap();
        std::fs::write(host.pki("store.key"), b"\xff").unwrap();
        std::fs::copy(host.pki("kubelet.key"), host.pki("admin.key")).unwrap();
        assert_eq!(outdated(&host), [ADMIN]);
        host.cluster.config.extra_sans.pop();
        let unreadable = |name| (name, RenewalReason::Unreadable);
        assert_eq!(
            renewal_reasons(&host, 0),
            [
                unreadable("kubelet"),
                unreadable("store"),
                (API_SERVER, RenewalReason::Subject),
                unreadable(ADMIN)
            ]
        );
        let key = identity(&host, API_SERVER).unwrap().1;
        issue_all(&host, &keys).unwrap();
        assert_eq!((renewal_reasons(&host, 0), identity(&host, API_SERVER).unwrap().1), (Vec::new(), key));
    }

    #[test]
    fn a_public_address_is_certified_reserved_and_dialled_by_workers_alone() {
        let root = tempfile::tempdir().unwrap();
        let (mut host, _) = signed(root.path());
        let public = [203, 0, 113, 1].into();
        host.cluster.config.public_addresses.insert("cp1".to_owned(), public);
        assert_eq!(renewal_reasons(&host, 0), [(API_SERVER, RenewalReason::Subject)]);
        crate::cluster::reserved::check_address(&host.cluster, public).unwrap_err();
        assert_eq!(host.cluster.server_for_users(&host.machine), "https://203.0.113.1:6443");
        assert_eq!(crate::text::comma_separated(host.api_servers()), "192.0.2.11:6443");
        host.machine.control_plane = false;
        assert_eq!(crate::text::comma_separated(host.api_servers()), "192.0.2.11:6443,203.0.113.1:6443");
    }

    #[test]
    fn a_rotation_reissues_all_at_the_switch_and_the_serving_chain_at_its_end() {
        let root = tempfile::tempdir().unwrap();
        let (host, mut keys) = signed(root.path());
        let all = required_by(&host).iter().map(|leaf| (leaf.name, RenewalReason::Issuer)).collect();
        for expected in [Vec::new(), all, vec![(API_SERVER, RenewalReason::Issuer)]] {
            keys = Rotation::Cas.advance(&keys, Timestamp::now()).unwrap();
            keys.write(&host.path(PKI)).unwrap();
            assert_eq!(renewal_reasons(&host, 0), expected);
            issue_all(&host, &keys).unwrap();
        }
    }
}
