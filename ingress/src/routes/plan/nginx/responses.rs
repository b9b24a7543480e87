//! The annotations that change a response: error pages, headers, and replacements in redirects and cookies.

use std::sync::Arc;

use annotations::values::{boolean, error_codes, header_value, local_name, replaced_text, replacement};
use client::Key;

use super::Translator;
use crate::routes::objects::ingress::BackendPort;
use crate::routes::objects::referenced::{ALL_KEYS, Referent};
use crate::routes::plan::backends::Transport;
use crate::table::{ErrorPages, ResponseChanges, Upstream};

impl Translator<'_> {
    pub(super) fn error_pages(&mut self) -> Result<(), String> {
        let intercepts = self.parse_or_default("disable-proxy-intercept-errors", boolean) != Some(true);
        self.settings.policy.fallback = self.default_backend(&self.settings.transport.clone());
        // ingress-nginx requests the pages over plain HTTP, whatever the backend's protocol.
        if self.settings.policy.fallback.is_some()
            && let Some(codes) = self.parse_or_default("custom-http-errors", error_codes)
            && let Some(upstream) = self.default_backend(&Transport::default())
        {
            self.settings.policy.error_pages = Some(Arc::new(ErrorPages { codes, intercepts, upstream }));
        }
        Ok(())
    }

    fn default_backend(&mut self, transport: &Transport) -> Option<Arc<Upstream>> {
        let key = Key::new(&*self.key.namespace, self.text("default-backend")?);
        let first = self.cluster.services.get(&key).and_then(|service| service.body.spec.ports.first());
        let port = BackendPort { name: "".into(), number: first.map_or(0, |port| port.port) };
        let upstream = self.cache.upstream(self.cluster, key, &port, transport);
        upstream.map_err(|error| self.settings.defaulted.push(format!("default-backend: {error}"))).ok()
    }

    pub(super) fn response_changes(&mut self) -> Result<(), String> {
        // The headers may be what keeps a page from being framed or cached. Admission has warned of a foreign name.
        let is_local =
            self.text("custom-headers").is_some_and(|name| local_name(name, &self.key.namespace).is_ok());
        if is_local && self.has_all_defaults() {
            self.referent("custom-headers", Referent::ConfigMap, &[ALL_KEYS])?;
        }

        let [from, to] = ["proxy-redirect-from", "proxy-redirect-to"]
            .map(|name| self.parse_or_default(name, replaced_text)?);
        let [cookie_domain, cookie_path] = ["proxy-cookie-domain", "proxy-cookie-path"]
            .map(|name| self.parse_or_default(name, replacement)?);
        let headers = self.header_map("custom-headers", header_value);
        let headers = headers.map_err(|error| self.settings.defaulted.push(error)).unwrap_or_default();
        if from.is_some() || cookie_domain.is_some() || cookie_path.is_some() || !headers.is_empty() {
            let changes = ResponseChanges { redirect: from.zip(to), cookie_domain, cookie_path, headers };
            self.settings.policy.response = Some(Arc::new(changes));
        }
        Ok(())
    }
}
