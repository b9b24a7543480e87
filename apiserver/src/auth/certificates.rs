//! Clients with a certificate: their own, or that of a front proxy, which names them in headers.
//!
//! TLS lets in what either CA had signed when the connection was made. Which one it was, and whether that
//! still holds, is asked here with each request.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;

use http::{HeaderMap, HeaderValue};
use parking_lot::Mutex;
use process::Reloading;
use process::tls::{self, TlsError};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use sha2::{Digest, Sha256};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::metrics::CERTIFICATES;
use crate::request::{User, query};
use crate::settings::AuthenticationArgs;

/// Certificates whose signatures need no second look.
const REMEMBERED: usize = 20_000;

/// The two CAs.
pub(crate) struct Certificates {
    of_clients: Option<Reloading<Arc<Ca>>>,
    of_proxies: Option<Reloading<Arc<Ca>>>,
    flags: AuthenticationArgs,
}

impl Certificates {
    pub(super) fn new(flags: &AuthenticationArgs) -> anyhow::Result<Self> {
        if let (Some(clients), Some(proxies)) = (&flags.client_ca_file, &flags.requestheader_client_ca_file)
            && flags.requestheader_allowed_names.is_empty()
        {
            let clients = tls::certificates(&tls::read(clients)?)?;
            anyhow::ensure!(
                !tls::certificates(&tls::read(proxies)?)?.iter().any(|one| clients.contains(one)),
                "--client-ca-file and --requestheader-client-ca-file share an authority, so any client could pass \
                 for a front proxy: give --requestheader-allowed-names, or use another authority"
            );
        }
        let reloading =
            |path: PathBuf| Reloading::new([path.clone()], move || Ca::new(&tls::read(&path)?).map(Arc::new));
        Ok(Self {
            of_clients: flags.client_ca_file.clone().map(reloading).transpose()?,
            of_proxies: flags.requestheader_client_ca_file.clone().map(reloading).transpose()?,
            flags: flags.clone(),
        })
    }

    /// Who calls with that chain; `None` if no CA vouches for it now. The name may be empty.
    pub(super) fn user(&self, chain: &[CertificateDer<'static>], headers: &HeaderMap) -> Option<User> {
        let (leaf, others) = chain.split_first()?;
        let holder = |authority: &Option<Reloading<Arc<Ca>>>| {
            authority.as_ref()?.current().holder(leaf, others, UnixTime::now())
        };
        let allowed = &self.flags.requestheader_allowed_names;
        // Where one CA has come to sign for both, only its name tells a proxy from any client.
        let may = |proxy: User| {
            allowed.contains(&proxy.name) || allowed.is_empty() && holder(&self.of_clients).is_none()
        };
        let is_proxy = || holder(&self.of_proxies).is_some_and(may);
        self.named(headers).filter(|_| is_proxy()).or_else(|| holder(&self.of_clients))
    }

    /// Removes all that a front proxy may say: servers behind this one would take it for our word.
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

    fn named(&self, headers: &HeaderMap) -> Option<User> {
        let text = |value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
        let all = |names: &[String]| -> Vec<String> {
            names
                .iter()
                .flat_map(|name| headers.get_all(name))
                .filter(|value| !value.is_empty())
                .map(text)
                .collect()
        };
        let mut user = User {
            name: all(&self.flags.requestheader_username_headers).into_iter().next()?,
            uid: all(&self.flags.requestheader_uid_headers).into_iter().next().unwrap_or_default(),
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
    verifier: Arc<dyn ClientCertVerifier>,
    /// By the certificate's digest: its holder, and the second at which the first of its chain ends.
    verified: Mutex<HashMap<[u8; 32], (User, i64)>>,
}

impl Ca {
    fn new(pem: &[u8]) -> Result<Self, TlsError> {
        Ok(Self { verifier: tls::client_verifier(pem)?, verified: Mutex::default() })
    }

    fn holder(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Option<User> {
        let (digest, second) = (Sha256::digest(leaf).into(), now.as_secs().cast_signed());
        let known = self.verified.lock().get(&digest).filter(|(_, end)| second <= *end).cloned();
        let (user, end) = known.or_else(|| {
            self.verifier.verify_client_cert(leaf, others, now).ok()?;
            let chain = others.iter().chain([leaf]).filter_map(|one| X509Certificate::from_der(one).ok());
            let end = chain.map(|(_, one)| one.validity().not_after.timestamp()).min()?;
            let (found, mut verified) = ((subject(leaf)?, end), self.verified.lock());
            if verified.len() >= REMEMBERED {
                verified.clear();
            }
            verified.insert(digest, found.clone());
            Some(found)
        })?;
        CERTIFICATES.observe((end - second) as f64);
        Some(user)
    }
}

/// The common name is the user, the organizations are the groups.
fn subject(leaf: &[u8]) -> Option<User> {
    let (_, certificate) = X509Certificate::from_der(leaf).ok()?;
    let subject = certificate.subject();
    let name = subject.iter_common_name().next().and_then(|name| name.as_str().ok()).unwrap_or_default();
    let groups = subject.iter_organization().filter_map(|one| one.as_str().ok()).map(str::to_owned).collect();
    let id = format!("X509SHA256={:x}", Sha256::digest(leaf));
    let extra = [("authentication.kubernetes.io/credential-id".to_owned(), vec![id])];
    Some(User { name: name.to_owned(), uid: String::new(), groups, extra: extra.into() })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;

    #[test]
    fn a_certificate_that_was_good_ends_all_the_same() {
        let mut params = CertificateParams::default();
        params.not_after = date_time_ymd(2030, 1, 1);
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        let authority = Ca::new(certificate.pem().as_bytes()).unwrap();
        let end = params.not_after.unix_timestamp().cast_unsigned();
        let at = |second| {
            authority.holder(certificate.der(), &[], UnixTime::since_unix_epoch(Duration::from_secs(second)))
        };
        assert!(at(end - 1).is_some());
        assert!(at(end + 1).is_none());
    }
}
