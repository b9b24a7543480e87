//! An entry of `registries`.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

use super::{is_default, read_text};

/// The entry for every registry that has none of its own.
pub(crate) const DEFAULT_REGISTRY: &str = "_default";

/// How to reach an image registry. The fields that release 0.2.0 lacks are serialized only when set, as it rejects them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Registry {
    /// URLs that are tried first. A mirror's own TLS settings and credentials are an entry under its host.
    pub mirrors: Vec<String>,
    /// The registry's CA bundle, as PEM.
    pub ca: Option<String>,
    /// Read into `ca` when the configuration is loaded.
    #[serde(skip_serializing)]
    pub ca_file: Option<PathBuf>,
    pub username: Option<String>,
    pub password: Option<String>,
    #[serde(rename = "plainHTTP", skip_serializing_if = "is_default")]
    pub plain_http: bool,
    /// Whether any server certificate is accepted.
    #[serde(skip_serializing_if = "is_default")]
    pub skip_verify: bool,
    /// The client certificate, as PEM.
    #[serde(skip_serializing_if = "is_default")]
    pub cert: Option<String>,
    /// Read into `cert` when the configuration is loaded.
    #[serde(skip_serializing)]
    pub cert_file: Option<PathBuf>,
    /// The client certificate's key, as PEM.
    #[serde(skip_serializing_if = "is_default")]
    pub key: Option<String>,
    /// Read into `key` when the configuration is loaded.
    #[serde(skip_serializing)]
    pub key_file: Option<PathBuf>,
}

impl Registry {
    /// Reads the files that the entry names, relative to `directory`. Also rejects mistakes that an earlier release
    /// accepted, and that a stored configuration may therefore have.
    pub(super) fn load(&mut self, host: &str, directory: &Path) -> Result<()> {
        for (field, pem, file) in [
            ("ca", &mut self.ca, self.ca_file.take()),
            ("cert", &mut self.cert, self.cert_file.take()),
            ("key", &mut self.key, self.key_file.take()),
        ] {
            if let Some(file) = file {
                ensure!(pem.is_none(), "give {field} or {field}File, not both");
                *pem = Some(read_text(&directory.join(file)).with_context(|| format!("{field}File"))?);
            }
        }
        ensure!(
            !host.contains('*'),
            "containerd has no wildcards; {DEFAULT_REGISTRY} stands for all other registries"
        );
        ensure!(
            host != DEFAULT_REGISTRY || self.username.is_none() && !self.plain_http,
            "credentials and plainHTTP go under the host of a registry or mirror"
        );
        ensure!(
            !self.mirrors.iter().filter_map(|mirror| mirror.split('/').nth(2)).any(|host| host.contains('@')),
            "containerd ignores credentials in a mirror's URL; give username and password under the mirror's host"
        );
        Ok(())
    }

    pub(super) fn validate(&self, host: &str) -> Result<()> {
        let is_host =
            host.parse::<http::uri::Authority>().is_ok() && !host.starts_with('.') && !host.contains('@');
        ensure!(is_host, "a registry is named by HOST or HOST:PORT");
        for (index, mirror) in self.mirrors.iter().enumerate() {
            let url = mirror.parse::<http::Uri>().ok();
            let is_url = url.is_some_and(|url| matches!(url.scheme_str(), Some("http" | "https")));
            ensure!(is_url, "mirrors[{index}] is not an http:// or https:// URL");
        }
        if let Some(ca) = &self.ca {
            process::tls::certificates(ca.as_bytes())?;
        }
        ensure!(self.username.is_some() == self.password.is_some(), "username and password go together");
        ensure!(self.cert.is_some() == self.key.is_some(), "cert and key go together");
        if let (Some(cert), Some(key)) = (&self.cert, &self.key) {
            process::tls::unverified_client_config(Some((cert.as_bytes(), key.as_bytes())))
                .context("cert and key")?;
        }
        ensure!(
            !self.plain_http || self.ca.is_none() && self.cert.is_none() && !self.skip_verify,
            "ca, cert and skipVerify have no effect with plainHTTP"
        );
        Ok(())
    }
}
