//! The `proxy` field, and how `wladm init` takes it from its environment.

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};

use super::{ClusterConfig, is_default};

/// The HTTP proxy for registries and other servers outside the cluster. A URL may hold a password.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct HttpProxy {
    /// The proxy's URL for plain-HTTP servers.
    #[serde(skip_serializing_if = "is_default")]
    pub http: Option<String>,
    /// The proxy's URL for HTTPS servers.
    #[serde(skip_serializing_if = "is_default")]
    pub https: Option<String>,
    /// Hosts, domains and CIDRs that are reached directly, beside the cluster's own.
    #[serde(skip_serializing_if = "is_default")]
    pub no_proxy: Vec<String>,
}

impl HttpProxy {
    /// The environment variables that configure a proxy.
    pub const VARIABLES: [&str; 6] =
        ["HTTP_PROXY", "http_proxy", "HTTPS_PROXY", "https_proxy", "NO_PROXY", "no_proxy"];

    /// Reads the variables as Go does: upper case first, and `http://` if a URL has no scheme.
    pub(crate) fn from_environment(variable: &dyn Fn(&str) -> Option<String>) -> Option<Self> {
        let read = |name: &str| {
            [name, &name.to_lowercase()].into_iter().filter_map(variable).find(|value| !value.is_empty())
        };
        let url =
            |name| read(name).map(|url| if url.contains("://") { url } else { format!("http://{url}") });
        let direct = read("NO_PROXY").unwrap_or_default();
        let no_proxy = direct.split([',', ' ']).filter(|one| !one.is_empty()).map(str::to_owned).collect();
        let proxy = Self { http: url("HTTP_PROXY"), https: url("HTTPS_PROXY"), no_proxy };
        (proxy.http.is_some() || proxy.https.is_some()).then_some(proxy)
    }

    pub(super) fn validate(&self) -> Result<()> {
        // These would need quoting in an environment file, and Go rejects most of them in a URL.
        let is_plain =
            |text: &str| text.bytes().all(|byte| byte.is_ascii_graphic() && !b"'\"\\".contains(&byte));
        for (field, url) in [("http", &self.http), ("https", &self.https)] {
            let Some(url) = url else { continue };
            let is_url = url.parse::<http::Uri>().is_ok_and(|url| {
                matches!(url.scheme_str(), Some("http" | "https" | "socks5"))
                    && matches!(url.path(), "" | "/")
            });
            ensure!(
                is_url && is_plain(url),
                "proxy.{field} is not a URL such as http://USER:PASSWORD@HOST:PORT; percent-encode special characters"
            );
        }
        for (index, entry) in self.no_proxy.iter().enumerate() {
            let is_one =
                is_plain(entry) && !entry.is_empty() && !entry.contains(',') && !entry.contains("://");
            ensure!(is_one, "proxy.noProxy[{index}] is not one host, domain or CIDR");
        }
        ensure!(
            self.no_proxy.is_empty() || self.http.is_some() || self.https.is_some(),
            "proxy.noProxy has no effect without proxy.https or proxy.http"
        );
        Ok(())
    }
}

impl ClusterConfig {
    /// Takes the proxy from the environment unless the configuration has the field. Returns a note if there was one.
    pub fn adopt_proxy(&mut self, variable: &dyn Fn(&str) -> Option<String>) -> Option<String> {
        if self.proxy.is_some() || self.container_runtime_endpoint.is_some() {
            return None;
        }
        let proxy = HttpProxy::from_environment(variable)?;
        if let Err(error) = proxy.validate() {
            return Some(format!("The proxy variables of this environment cannot be used: {error:#}"));
        }
        self.proxy = Some(proxy);
        Some(
            "Registries and other servers outside the cluster will be reached through the proxy in HTTPS_PROXY and HTTP_PROXY. \
             It is stored as `proxy` in the cluster's configuration; `proxy: {}` there turns it off."
                .to_owned(),
        )
    }

    /// Whether `wladm init` may have made `stored` of this configuration.
    pub fn is_source_of(&self, stored: &Self) -> bool {
        Self { proxy: self.proxy.clone().or_else(|| stored.proxy.clone()), ..self.clone() } == *stored
    }
}
