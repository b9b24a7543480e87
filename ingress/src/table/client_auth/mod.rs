//! What a site asks of its clients' certificates: ingress-nginx's `auth-tls-*`, and a Gateway's `spec.tls.frontend`.

mod authority;
mod chain;
mod crl;
mod identity;
mod name;
mod name_constraints;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use http::{HeaderValue, Uri};

pub(crate) use self::authority::Authority;
pub(crate) use self::chain::{Defect, MAX_INTERMEDIATES, Trust};
pub(crate) use self::identity::Identity;
use super::Pattern;

/// One check of client certificates.
#[derive(Debug, Default)]
pub(crate) struct ClientAuth {
    pub mode: ClientAuthMode,
    pub trust: Trust,
    /// Must match a part of the subject, which is empty without a certificate.
    pub subject: Option<Pattern>,
    pub error_page: Option<ClientErrorPage>,
    /// Whether backends get the certificate itself, beside its names.
    pub passes_certificate: bool,
}

/// Which clients are admitted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ClientAuthMode {
    /// None, because the CA or another setting cannot be used.
    #[default]
    Closed,
    /// All, and none is asked for a certificate.
    Off,
    /// Those with a valid certificate.
    On,
    /// Those with a valid certificate, or without any.
    Optional,
    /// As `Optional`, and those whose certificate is from an unknown CA.
    OptionalNoCa,
    /// A Gateway's `On`, under which the handshakes of other clients fail.
    ValidOnly,
    /// All. The backend learns the result of the verification.
    InsecureFallback,
}

/// The response to a missing or invalid certificate.
#[derive(Debug)]
pub(crate) enum ClientErrorPage {
    Redirect(HeaderValue),
    /// The request is served as a GET of this target.
    Path(Uri),
}

/// A check that some rules of a host have.
#[derive(Clone, Debug)]
pub(crate) struct Demand {
    pub check: Arc<ClientAuth>,
    /// The namespaces of those rules. A name that belongs to another is not concerned.
    pub namespaces: Arc<BTreeSet<Box<str>>>,
    /// Whether all other rules of the host are held to the check too.
    pub covers_host: bool,
}

impl ClientAuth {
    /// Whether handshakes request a certificate.
    pub(crate) fn asks(&self) -> bool {
        !matches!(self.mode, ClientAuthMode::Closed | ClientAuthMode::Off)
    }

    /// Whether the check can reject a request, or needs a certificate for its backend.
    pub(crate) fn restricts(&self) -> bool {
        self.mode != ClientAuthMode::Off || self.subject.is_some()
    }
}
