//! The `acme` field.

use std::num::NonZeroU32;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

use super::{is_default, read_text};

/// The ACME CA from which Ingresses get certificates, and the account there.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Acme {
    /// The URL of the CA's directory.
    pub directory: String,
    pub accept_terms_of_service: bool,
    /// The account's contact address.
    #[serde(skip_serializing_if = "is_default")]
    pub email: Option<String>,
    /// The PEM bundle that verifies the CA's server, in place of the system's.
    #[serde(skip_serializing_if = "is_default")]
    pub ca: Option<String>,
    /// Read into `ca` when the configuration is loaded.
    #[serde(skip_serializing)]
    pub ca_file: Option<PathBuf>,
    /// The controller manager's `--acme-weekly-namespace-limit`.
    #[serde(skip_serializing_if = "is_default")]
    pub weekly_namespace_limit: Option<NonZeroU32>,
}

impl Acme {
    /// Reads `caFile`, relative to `directory`.
    pub(super) fn load(&mut self, directory: &Path) -> Result<()> {
        if let Some(file) = self.ca_file.take() {
            ensure!(self.ca.is_none(), "give ca or caFile, not both");
            self.ca = Some(read_text(&directory.join(file))?);
        }
        Ok(())
    }

    pub(super) fn validate(&self) -> Result<()> {
        let is_https = self.directory.parse::<http::Uri>().is_ok_and(|url| url.scheme_str() == Some("https"));
        ensure!(is_https, "directory must be the https:// URL of the CA's directory");
        ensure!(
            self.accept_terms_of_service,
            "read the CA's terms of service, and set acceptTermsOfService: true"
        );
        if let Some(email) = &self.email {
            let is_plain = |part: &str| {
                !part.is_empty()
                    && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_+".contains(&byte))
            };
            let is_address =
                email.split_once('@').is_some_and(|(user, domain)| is_plain(user) && is_plain(domain));
            ensure!(is_address, "email {email:?} is not one address such as admin@example.com");
        }
        if let Some(ca) = &self.ca {
            process::tls::certificates(ca.as_bytes()).context("ca")?;
        }
        Ok(())
    }
}
