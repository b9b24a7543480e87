//! Server certificates by SNI name.

use std::collections::BTreeSet;
use std::sync::Arc;

use process::tls::{self, TlsError};
use rustls::SignatureScheme;
use rustls::sign::CertifiedKey;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use super::hosts::{Host, HostOwners, Hosts};

/// The most certificates of one host and owner that a handshake tries. Only the first of each key type is ever chosen.
const MAX_PER_HOST: usize = 16;

/// The namespaces for whose hosts a certificate is served; `None` for all.
type Users = Option<Arc<BTreeSet<Box<str>>>>;

/// A certificate chain with its private key. Cheap to clone, costly to parse.
#[derive(Clone, Debug)]
pub struct Certificate(Arc<CertifiedKey>, Option<Arc<Leaf>>);

/// What the first certificate of a chain says.
#[derive(Debug)]
struct Leaf {
    /// The DNS names in lower case or, without any, the common name.
    names: BTreeSet<String>,
    not_after: i64,
}

impl Leaf {
    fn parse(der: &[u8]) -> Option<Self> {
        let (_, leaf) = X509Certificate::from_der(der).ok()?;
        let mut names = BTreeSet::new();
        for name in leaf.subject_alternative_name().ok()?.iter().flat_map(|all| &all.value.general_names) {
            if let GeneralName::DNSName(name) = name {
                names.insert(name.to_ascii_lowercase());
            }
        }
        if names.is_empty() {
            names.extend(
                leaf.subject().iter_common_name().flat_map(|name| name.as_str().map(str::to_ascii_lowercase)),
            );
        }
        Some(Self { names, not_after: leaf.validity().not_after.timestamp() })
    }
}

impl Certificate {
    /// Parses a Secret's `tls.crt` and `tls.key`. Fails unless the key belongs to the first certificate.
    pub fn from_pem(chain: &[u8], key: &[u8]) -> Result<Self, TlsError> {
        let key = tls::certified_key(chain, key)?;
        let leaf = key.cert.first().and_then(|der| Leaf::parse(der));
        Ok(Self(Arc::new(key), leaf.map(Arc::new)))
    }

    /// Whether the certificate names the host, itself or by a wildcard.
    pub(crate) fn covers(&self, host: &str) -> bool {
        let has = |name: &str| self.1.as_ref().is_some_and(|leaf| leaf.names.contains(name));
        has(host) || host.split_once('.').is_some_and(|(_, parent)| has(&format!("*.{parent}")))
    }

    /// When the certificate expires, in Unix seconds.
    pub(crate) fn expiry(&self) -> Option<i64> {
        self.1.as_ref().map(|leaf| leaf.not_after)
    }
}

/// The certificates of one port. A handshake for a name that has none fails.
#[derive(Clone, Debug, Default)]
pub struct Certificates {
    hosts: Hosts<Vec<Offer>>,
    owners: Arc<HostOwners>,
    /// The administrator's certificate for the names that have none.
    pub(crate) default: Option<Certificate>,
    /// Served if nothing else is.
    pub(crate) self_signed: Option<Certificate>,
    /// Whether offers must pass [`Self::is_entitled`].
    pub(crate) is_isolated: bool,
    /// The namespaces that name each host. Only offers for a wildcard or for any host need them.
    sites: Hosts<Vec<Box<str>>>,
    has_wide_offer: bool,
}

/// A certificate that an Ingress or a Gateway has for a host.
#[derive(Clone, Debug)]
struct Offer {
    certificate: Certificate,
    users: Users,
    is_hostless: bool,
}

impl Offer {
    fn is_for(&self, namespace: &str) -> bool {
        self.users.as_ref().is_none_or(|users| users.contains(namespace))
    }
}

impl Certificates {
    /// Serves `certificate` for `host`; [`Host::Any`] also serves clients that send no name.
    /// Of several for one host, a client gets the first whose key type it supports.
    pub fn add(&mut self, host: &Host, certificate: Certificate) {
        self.add_for(host, certificate, None);
    }

    /// Like [`Certificates::add`], but not for names that belong to a namespace outside `users`.
    pub(crate) fn add_for(&mut self, host: &Host, certificate: Certificate, users: Users) {
        self.has_wide_offer |= !matches!(host, Host::Exact(_));

        let known = self.hosts.entry(host);
        let own = || known.iter().filter(|offer| offer.users == users);
        if own().count() < MAX_PER_HOST
            && !own().any(|offer| Arc::ptr_eq(&offer.certificate.0, &certificate.0))
        {
            known.reserve_exact(1);
            known.push(Offer { certificate, users, is_hostless: *host == Host::Any });
        }
    }

    /// Records that an object of `namespace` names `host`, unless the host is another's. Call it after the owners and
    /// the last certificate were added.
    pub(crate) fn add_site(&mut self, host: &Host, namespace: &str) {
        if self.has_wide_offer && !self.owners.is_foreign(host, namespace) {
            let known = self.sites.entry(host);
            if known.iter().all(|known| **known != *namespace) {
                known.push(namespace.into());
            }
        }
    }

    pub(crate) fn set_owners(&mut self, owners: Arc<HostOwners>) {
        self.owners = owners;
    }

    /// See [`Table::spliced`](super::Table::spliced).
    pub(super) fn spliced(&self, base: &Self, names: &[&str]) -> Self {
        let mut certificates = self.clone();
        certificates.hosts.splice(&base.hosts, names);
        certificates.sites.splice(&base.sites, names);
        certificates.owners = Arc::new(self.owners.spliced(&base.owners, names));
        certificates
    }

    /// Whether every handshake would fail.
    pub fn is_empty(&self) -> bool {
        self.hosts.is_empty() && self.default.is_none() && self.self_signed.is_none()
    }

    pub(crate) fn select(&self, name: &str, schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let is_usable = |certificate: &&Certificate| certificate.0.key.choose_scheme(schemes).is_some();
        let offers = || self.offers(name).filter(|offer| !self.is_isolated || self.is_entitled(offer, name));

        // Among the offers for any host, one that covers the name goes before an older one.
        let preferred = offers()
            .filter(|offer| !self.is_isolated || !offer.is_hostless || offer.certificate.covers(name));
        let all = preferred.chain(offers()).map(|offer| &offer.certificate);
        all.chain(&self.default)
            .chain(&self.self_signed)
            .find(is_usable)
            .map(|certificate| certificate.0.clone())
    }

    /// If isolation rules out the first offer for `name`, returns whether that offer is for `namespace`.
    pub(crate) fn unentitled_offer(&self, name: &str, namespace: &str) -> Option<bool> {
        let first = self.offers(name).next()?;
        (!self.is_entitled(first, name)).then(|| first.is_for(namespace))
    }

    /// The offers for `name`, from the most specific host.
    fn offers(&self, name: &str) -> impl Iterator<Item = &Offer> {
        let owner = self.owners.of_name(name);
        self.hosts.matching(name).flatten().filter(move |offer| owner.is_none_or(|owner| offer.is_for(owner)))
    }

    /// Whether an offer may be served for `name`. That it covers the name proves little, since it may be self-signed.
    fn is_entitled(&self, offer: &Offer, name: &str) -> bool {
        let site = self.sites.matching(name).next();
        let is_own =
            site.is_some_and(|namespaces| namespaces.iter().any(|namespace| offer.is_for(namespace)));
        let is_foreign = site.is_some() && !is_own;
        let covers = || offer.certificate.covers(name);

        match (self.default.as_ref().is_some_and(|default| default.covers(name)), offer.is_hostless) {
            (true, true) => is_own && covers(),
            (true, false) => !is_foreign && covers(),
            (false, true) => !is_foreign && (self.default.is_none() || covers()),
            (false, false) => !is_foreign || covers(),
        }
    }
}
