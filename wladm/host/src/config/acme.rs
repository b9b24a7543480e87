//! The `acme` field.

use std::num::NonZeroU32;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

use super::{is_default, read_text};
use crate::network::is_dns_name;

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
    /// The zones for DNS-01. See docs/network/acme-dns.md.
    #[serde(skip_serializing_if = "is_default")]
    pub zones: Vec<AcmeZone>,
    /// The hosts of the ingress's default certificate.
    #[serde(skip_serializing_if = "is_default")]
    pub default_certificate: Vec<String>,
    /// The controller manager's `--acme-cert-manager-issuers`.
    #[serde(skip_serializing_if = "is_default")]
    pub cert_manager_issuers: Vec<String>,
}

/// An entry of `--acme-zones`, whose values the controller manager checks in the preflight. No field takes a
/// credential, since every node reads the configuration.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AcmeZone {
    name: String,
    #[serde(default)]
    namespaces: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    secret_name: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    propagation_seconds: Option<u32>,
    #[serde(skip_serializing_if = "is_default")]
    cname_target: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    rfc2136: Option<Rfc2136>,
    #[serde(skip_serializing_if = "is_default")]
    cloudflare: Option<Cloudflare>,
    #[serde(skip_serializing_if = "is_default")]
    hook: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Rfc2136 {
    server: String,
    key_name: String,
    #[serde(skip_serializing_if = "is_default")]
    algorithm: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Cloudflare {
    #[serde(skip_serializing_if = "is_default")]
    url: Option<String>,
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

    pub(super) fn validate(&self, has_exclusive_hosts: bool) -> Result<()> {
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
        for host in &self.default_certificate {
            let parent = host.strip_prefix("*.");
            ensure!(
                is_dns_name(parent.unwrap_or(host)),
                "defaultCertificate: {host:?} is not a lower-case DNS name"
            );
            let contains = |zone: &AcmeZone| {
                format!(".{host}").ends_with(&format!(".{}", zone.name.trim_end_matches('.').to_lowercase()))
            };
            ensure!(
                (parent.is_none() && !has_exclusive_hosts) || self.zones.iter().any(contains),
                "defaultCertificate: {host} needs an entry in zones, as HTTP-01 serves no wildcard or exclusive host"
            );
        }
        for name in &self.cert_manager_issuers {
            ensure!(
                name == "*" || is_dns_name(name),
                "certManagerIssuers: {name:?} is neither an issuer's name nor \"*\""
            );
        }
        if let Some(ca) = &self.ca {
            process::tls::certificates(ca.as_bytes()).context("ca")?;
        }
        Ok(())
    }
}
