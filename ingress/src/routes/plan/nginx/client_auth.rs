//! The annotations `auth-tls-*`, which demand client certificates.

use annotations::values::{error_page, local_name, subject_pattern, verify_client};
use client::Key;

use super::{Translator, boolean, from_pcre, typed};
use crate::routes::objects::referenced::Referent;
use crate::table::{
    Anchoring, ClientAuth, ClientAuthMode, ClientErrorPage, MAX_INTERMEDIATES, Pattern, Trust,
};

/// All of them. The others have no effect without the first.
pub(crate) const CLIENT_AUTH_ANNOTATIONS: [&str; 6] = [
    "auth-tls-secret",
    "auth-tls-verify-client",
    "auth-tls-verify-depth",
    "auth-tls-match-cn",
    "auth-tls-error-page",
    "auth-tls-pass-certificate-to-upstream",
];

impl Translator<'_> {
    /// Not a step of [`Self::translate`], because the check covers other Ingresses and must be known before them.
    pub(in crate::routes::plan) fn client_auth(&mut self) -> Result<ClientAuth, String> {
        let mode = match self.parse_or_default("auth-tls-verify-client", verify_client) {
            Some("off") => ClientAuthMode::Off,
            Some("optional") => ClientAuthMode::Optional,
            Some("optional_no_ca") => ClientAuthMode::OptionalNoCa,
            _ => ClientAuthMode::On,
        };
        let page = |text| match error_page(text)? {
            path if path.starts_with('/') => typed(path).map(ClientErrorPage::Path),
            url => typed(url).map(ClientErrorPage::Redirect),
        };

        Ok(ClientAuth {
            mode,
            subject: self.subject()?,
            error_page: self.parse("auth-tls-error-page", page)?,
            passes_certificate: self.parse("auth-tls-pass-certificate-to-upstream", boolean)? == Some(true),
            trust: self.trust()?,
        })
    }

    fn subject(&mut self) -> Result<Option<Pattern>, String> {
        let Some(text) = self.parse("auth-tls-match-cn", subject_pattern)? else { return Ok(None) };
        let pattern = self.cache.patterns.get(
            &from_pcre(text),
            Anchoring::Anywhere,
            &self.key.namespace,
            &mut Default::default(),
        );
        pattern.map(Some).map_err(|error| format!("auth-tls-match-cn: {error}"))
    }

    fn trust(&mut self) -> Result<Trust, String> {
        let own = &*self.key.namespace;
        let depth = self.parse_or_default("auth-tls-verify-depth", typed::<u32>).unwrap_or(1);
        let name = self.parse("auth-tls-secret", |text| local_name(text, own))?.unwrap_or_default();

        let secret = Referent::Secret(Key::new(own, name));
        let authority = self.cache.references.authority(self.cluster, own, &secret);
        let authority = authority.map_err(|error| format!("auth-tls-secret: {error}"))?;
        if !authority.has_root() {
            return Err(format!("auth-tls-secret: {secret}: ca.crt needs the whole chain, with its root CA"));
        }

        let max_intermediates = (depth as usize).clamp(1, MAX_INTERMEDIATES);
        Ok(Trust { authorities: vec![authority], max_intermediates, needs_root: true })
    }
}
