//! X.509 client certificate and front proxy (request header) authentication.
//!
//! The TLS handshake proves only that the client holds its certificate's key. Each request verifies the chain here.

use std::collections::HashMap;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;

use base16ct::HexDisplay;
use http::{HeaderMap, HeaderValue};
use parking_lot::Mutex;
use process::Reloading;
use process::features::Feature;
use process::tls::{self, TlsError};
use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use sha2::{Digest, Sha256};
use x509_parser::prelude::{FromDer, X509Certificate, X509Version};

use super::x509_v1;
use crate::clock::OncePerSecond;
use crate::metrics::CERTIFICATE_EXPIRATION;
use crate::request::{User, query};
use crate::settings::{AuthenticationArgs, MAX_CONNECTIONS};

/// Size of the cache of verified certificates, which is cleared when full. Nodes take turns, so a cache for fewer than
/// are connected would never be hit.
const CACHE_CAPACITY: usize = MAX_CONNECTIONS;
/// The subject attribute in which Kubernetes puts a user's UID.
const UID: &str = "1.3.6.1.4.1.57683.2";

/// The client CA and the request header CA.
pub(crate) struct Certificates {
    client_ca: Option<Reloading<Arc<Ca>>>,
    proxy_ca: Option<Reloading<Arc<Ca>>>,
    flags: AuthenticationArgs,
    rejection_log: OncePerSecond,
}

impl Certificates {
    pub(super) fn new(flags: &AuthenticationArgs) -> anyhow::Result<Self> {
        if let (Some(clients), Some(proxies)) = (&flags.client_ca_file, &flags.requestheader_client_ca_file)
            && flags.requestheader_allowed_names.is_empty()
        {
            let clients = tls::certificates(&tls::read(clients)?)?;
            anyhow::ensure!(
                !tls::certificates(&tls::read(proxies)?)?.iter().any(|one| clients.contains(one)),
                "--client-ca-file and --requestheader-client-ca-file share a CA, so any client could pass \
                 for a front proxy: give --requestheader-allowed-names, or use another CA"
            );
        }
        let reloading =
            |path: PathBuf| Reloading::new([path.clone()], move || Ca::new(&tls::read(&path)?).map(Arc::new));
        Ok(Self {
            client_ca: flags.client_ca_file.clone().map(reloading).transpose()?,
            proxy_ca: flags.requestheader_client_ca_file.clone().map(reloading).transpose()?,
            flags: flags.clone(),
            rejection_log: OncePerSecond::default(),
        })
    }

    /// Authenticates a certificate chain; `None` if no CA verifies it now. The name may be empty.
    pub(super) fn user(&self, chain: &[CertificateDer<'static>], headers: &HeaderMap) -> Option<User> {
        let (leaf, others) = chain.split_first()?;
        let verify =
            |ca: &Option<Reloading<Arc<Ca>>>| ca.as_ref()?.current().verify(leaf, others, UnixTime::now());
        let allowed = &self.flags.requestheader_allowed_names;
        // If one CA signs for both, only an allowed name distinguishes a proxy from a client.
        let is_allowed_proxy = |proxy: User| {
            allowed.contains(&proxy.name) || allowed.is_empty() && verify(&self.client_ca).is_none()
        };
        let is_proxy = || verify(&self.proxy_ca).is_some_and(is_allowed_proxy);
        self.user_from_headers(headers).filter(|_| is_proxy()).or_else(|| verify(&self.client_ca))
    }

    /// Logs a certificate that caused a 401, since the response gives no reason.
    pub(super) fn log_rejection(&self, leaf: &[u8]) {
        if self.rejection_log.is_due()
            && let Ok((_, certificate)) = X509Certificate::from_der(leaf)
        {
            tracing::warn!(
                subject = format!("{:.200}", certificate.subject().to_string()),
                issuer = format!("{:.200}", certificate.issuer().to_string()),
                not_before = %certificate.validity().not_before,
                not_after = %certificate.validity().not_after,
                version = %certificate.version(),
                "rejected a client certificate: it must be valid now, and signed by the client CA for client authentication; one of X.509 version 1 must be signed directly"
            );
        }
    }

    /// Removes the front proxy headers, which aggregated API servers would trust.
    pub(crate) fn strip(&self, headers: &mut HeaderMap) {
        let flags = &self.flags;
        let extra = headers
            .keys()
            .filter(|name| self.extra_key(name.as_str()).is_some())
            .map(ToString::to_string)
            .collect();
        let lists = [
            &flags.requestheader_username_headers,
            &flags.requestheader_uid_headers,
            &flags.requestheader_group_headers,
            &extra,
        ];
        lists.into_iter().flatten().for_each(|name| drop(headers.remove(name)));
    }

    fn user_from_headers(&self, headers: &HeaderMap) -> Option<User> {
        let text = |value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
        let all = |names: &[String]| -> Vec<String> {
            names
                .iter()
                .flat_map(|name| headers.get_all(name))
                .filter(|value| !value.is_empty())
                .map(text)
                .collect()
        };
        let first = |names: &[String]| {
            names.iter().filter_map(|name| headers.get(name)).find(|value| !value.is_empty()).map(text)
        };
        let mut user = User {
            name: first(&self.flags.requestheader_username_headers)?,
            uid: first(&self.flags.requestheader_uid_headers).unwrap_or_default(),
            groups: all(&self.flags.requestheader_group_headers),
            ..User::default()
        };
        for (name, value) in headers {
            if let Some(key) = self.extra_key(name.as_str()) {
                user.extra.entry(query::decode(key, false)).or_default().push(text(value));
            }
        }
        Some(user)
    }

    fn extra_key<'a>(&self, header: &'a str) -> Option<&'a str> {
        let mut prefixes = self.flags.requestheader_extra_headers_prefix.iter();
        prefixes.find_map(|prefix| header.strip_prefix(&prefix.to_lowercase()))
    }
}

struct Ca {
    roots: Vec<Root>,
    /// By a chain's digest: its user, and its earliest expiry, in seconds.
    verified: Mutex<HashMap<[u8; 32], (User, i64)>>,
}

impl Ca {
    fn new(pem: &[u8]) -> Result<Self, TlsError> {
        let roots: Vec<_> = tls::certificates(pem)?.into_iter().map(Root::new).collect::<Result<_, _>>()?;
        if roots.iter().any(|root| !root.may_sign_clients) {
            tracing::warn!(
                "a certificate in a client CA bundle is not a CA for client authentication; certificates that it signed are rejected"
            );
        }
        Ok(Self { roots, verified: Mutex::default() })
    }

    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Option<User> {
        let second = now.as_secs().cast_signed();
        let digest = chain_digest(leaf, others);
        let known = self.verified.lock().get(&digest).filter(|(_, end)| second <= *end).cloned();
        let (user, end) = known.or_else(|| {
            // Go checks these constraints on every signer; webpki checks none on a root, and no key usage.
            let others: Vec<_> = others.iter().filter(|one| may_sign_clients(one)).cloned().collect();
            let root = self.roots.iter().find(|root| root.verifies(leaf, &others, now))?;
            let chain = others.iter().chain([leaf]).filter_map(|one| validity(one));
            let end = chain.map(|validity| *validity.end()).fold(*root.validity.end(), i64::min);
            let (found, mut verified) = ((subject(leaf)?, end), self.verified.lock());
            if verified.len() >= CACHE_CAPACITY {
                verified.clear();
            }
            verified.insert(digest, found.clone());
            Some(found)
        })?;
        CERTIFICATE_EXPIRATION.observe((end - second) as f64);
        Some(user)
    }
}

/// A certificate of a CA bundle.
struct Root {
    certificate: CertificateDer<'static>,
    verifier: Arc<dyn ClientCertVerifier>,
    /// In seconds. rustls ignores the validity of a root.
    validity: RangeInclusive<i64>,
    /// Otherwise the root verifies only itself.
    may_sign_clients: bool,
}

impl Root {
    fn new(certificate: CertificateDer<'static>) -> Result<Self, TlsError> {
        let mut store = RootCertStore::empty();
        let validity = validity(&certificate).ok_or(TlsError::Pem("certificate"))?;
        store.add(certificate.clone()).map_err(TlsError::Refused)?;

        let verifier = WebPkiClientVerifier::builder_with_provider(store.into(), tls::provider()).build();
        let verifier = verifier.map_err(TlsError::ClientCa)?;
        Ok(Self { may_sign_clients: may_sign_clients(&certificate), certificate, verifier, validity })
    }

    fn verifies(&self, leaf: &CertificateDer<'_>, others: &[CertificateDer<'_>], now: UnixTime) -> bool {
        let second = now.as_secs().cast_signed();
        let is_usable =
            self.validity.contains(&second) && (self.may_sign_clients || *self.certificate == **leaf);

        is_usable
            && (self.verifier.verify_client_cert(leaf, others, now).is_ok()
                || x509_v1::is_issued_by(leaf, &self.certificate, second))
    }
}

/// Covers the intermediates too: a leaf that verified with them must not pass without them.
fn chain_digest(leaf: &CertificateDer<'_>, others: &[CertificateDer<'_>]) -> [u8; 32] {
    // ring's is several times faster on CPUs without SHA extensions.
    let mut digest = ring::digest::Context::new(&ring::digest::SHA256);
    for certificate in others.iter().chain([leaf]) {
        digest.update(&certificate.len().to_be_bytes());
        digest.update(certificate);
    }
    digest.finish().as_ref().try_into().expect("SHA-256 has 32 bytes")
}

/// Whether its extensions let a certificate sign client certificates. An unknown critical one may forbid anything.
fn may_sign_clients(certificate: &[u8]) -> bool {
    let Ok((_, parsed)) = X509Certificate::from_der(certificate) else { return false };
    let mut critical = parsed.extensions().iter().filter(|extension| extension.critical);

    (parsed.is_ca() || parsed.version() != X509Version::V3)
        && !critical.any(|extension| extension.parsed_extension().unsupported())
        && parsed.key_usage().is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()))
        && parsed
            .extended_key_usage()
            .is_ok_and(|usage| usage.is_none_or(|usage| usage.value.client_auth || usage.value.any))
}

fn validity(certificate: &[u8]) -> Option<RangeInclusive<i64>> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    Some(certificate.validity().not_before.timestamp()..=certificate.validity().not_after.timestamp())
}

/// The common name is the user, the organizations are the groups. Of several common names the last counts, as in
/// upstream's components and in what `kubectl` shows to whoever approves the request.
fn subject(leaf: &[u8]) -> Option<User> {
    let (_, certificate) = X509Certificate::from_der(leaf).ok()?;
    let subject = certificate.subject();
    let name = subject.iter_common_name().last().and_then(|name| name.as_str().ok()).unwrap_or_default();
    let groups = subject.iter_organization().filter_map(|one| one.as_str().ok()).map(str::to_owned).collect();
    let uids: Vec<_> =
        subject.iter_attributes().filter(|one| one.attr_type().to_id_string() == UID).collect();
    let uid = match uids[..] {
        _ if !Feature::AllowParsingUserUIDFromCertAuth.is_enabled() => "",
        [] => "",
        [uid] => uid.as_str().ok().filter(|uid| !uid.is_empty())?,
        _ => return None,
    };
    let id = format!("X509SHA256={:x}", HexDisplay(&Sha256::digest(leaf)));
    let extra = [("authentication.kubernetes.io/credential-id".to_owned(), vec![id])];
    Some(User { name: name.to_owned(), uid: uid.to_owned(), groups, extra: extra.into() })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};

    use super::*;

    #[test]
    fn a_cached_certificate_still_expires() {
        let mut params = CertificateParams::default();
        params.not_after = date_time_ymd(2030, 1, 1);
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        let ca = Ca::new(certificate.pem().as_bytes()).unwrap();
        let end = params.not_after.unix_timestamp().cast_unsigned();
        let at = |second| {
            ca.verify(certificate.der(), &[], UnixTime::since_unix_epoch(Duration::from_secs(second)))
        };
        assert!(at(end - 1).is_some());
        assert!(at(end + 1).is_none());
    }

    #[test]
    fn certificates_expire_with_their_ca() {
        let (mut params, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
        (params.is_ca, params.not_after) =
            (IsCa::Ca(BasicConstraints::Unconstrained), date_time_ymd(2030, 1, 1));
        let ca = Ca::new(params.self_signed(&key).unwrap().pem().as_bytes()).unwrap();
        let end = params.not_after.unix_timestamp().cast_unsigned();
        let issuer = Issuer::new(params, key);
        let leaf = CertificateParams::default().signed_by(&KeyPair::generate().unwrap(), &issuer).unwrap();
        let at = |second| ca.verify(leaf.der(), &[], UnixTime::since_unix_epoch(Duration::from_secs(second)));
        assert!(at(end - 1).is_some());
        assert!(at(end + 1).is_none());
    }

    #[test]
    fn the_subject_is_read_as_upstream_does() {
        let user = |uid: &str| {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, "first");
            params.distinguished_name.push(DnType::CustomDnType(vec![2, 5, 4, 3]), "last");
            params.distinguished_name.push(DnType::CustomDnType(vec![1, 3, 6, 1, 4, 1, 57683, 2]), uid);
            subject(params.self_signed(&KeyPair::generate().unwrap()).unwrap().der())
        };
        let found = user("7").unwrap();
        assert_eq!((&*found.name, &*found.uid), ("last", "7"));
        assert_eq!(user(""), None);
    }

    #[test]
    fn only_a_ca_for_client_authentication_signs_clients() {
        use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
        use rcgen::KeyUsagePurpose::{DigitalSignature, KeyCertSign};
        let ca = |name: &str| {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, name);
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            (params, KeyPair::generate().unwrap())
        };
        let (root, root_key) = ca("root");
        let trusted = Ca::new(root.self_signed(&root_key).unwrap().pem().as_bytes()).unwrap();
        let root = Issuer::new(root, root_key);
        for (is_ca, usage, extended, expected) in [
            (true, KeyCertSign, ClientAuth, true),
            (false, KeyCertSign, ClientAuth, false),
            (true, DigitalSignature, ClientAuth, false),
            (true, KeyCertSign, ServerAuth, false),
        ] {
            let (mut params, key) = ca("signer");
            (params.key_usages, params.extended_key_usages) = (vec![usage], vec![extended]);
            if !is_ca {
                params.is_ca = IsCa::ExplicitNoCa;
            }
            let as_root = Ca::new(params.self_signed(&key).unwrap().pem().as_bytes()).unwrap();
            let intermediate = params.signed_by(&key, &root).unwrap().der().clone();
            let leaf = CertificateParams::default()
                .signed_by(&KeyPair::generate().unwrap(), &Issuer::new(params, key))
                .unwrap();
            assert_eq!(as_root.verify(leaf.der(), &[], UnixTime::now()).is_some(), expected);
            assert_eq!(trusted.verify(leaf.der(), &[intermediate], UnixTime::now()).is_some(), expected);
            assert_eq!(trusted.verify(leaf.der(), &[], UnixTime::now()), None);
        }
    }

    #[test]
    fn the_uid_header_is_trusted_only_if_named_or_with_the_default_user_header() {
        use clap::Parser;
        let headers = [("x-remote-user", "ann"), ("x-remote-uid", "7")];
        let headers: HeaderMap = headers
            .into_iter()
            .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()))
            .collect();
        let user_header = "--requestheader-username-headers=X-Remote-User";

        for (flags, uid) in [
            (&[][..], "7"),
            (&[user_header], ""),
            (&[user_header, "--requestheader-uid-headers=X-Remote-Uid"], "7"),
        ] {
            let settings =
                crate::settings::Settings::parse_from(["", "--etcd-servers=unused"].iter().chain(flags));
            let user = Certificates::new(&settings.authentication).unwrap().user_from_headers(&headers);
            assert_eq!(user.unwrap().uid, uid, "{flags:?}");
        }
    }
}
