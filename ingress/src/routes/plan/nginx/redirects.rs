//! The annotations that change a URL: rewrites, redirects and further names of a host.

use annotations::Annotated;
use annotations::values::{alias_list, app_root, is_dns_name, is_url, redirect_status};
use http::header::HOST;
use http::{HeaderName, StatusCode};

use super::{Translator, boolean, get};
use crate::table::{DirectResponse, Template};

/// The settings that depend on a host.
#[derive(Default)]
pub(crate) struct HostSettings {
    /// Whether HTTP is redirected if the host has TLS.
    pub ssl_redirect: Option<bool>,
    pub is_passthrough: bool,
    pub redirects_www: bool,
    /// The redirect for `/`.
    pub app_root: Option<Template>,
}

/// The further names of the Ingress's first host.
pub(crate) fn aliases(metadata: &Annotated) -> impl Iterator<Item = &str> {
    alias_list(get(metadata, "server-alias").unwrap_or_default()).unwrap_or_default().into_iter()
}

/// The name that redirects to `host`: with `www.` or without.
pub(crate) fn www_twin(host: &str) -> Option<String> {
    is_dns_name(host).then(|| host.strip_prefix("www.").map_or_else(|| format!("www.{host}"), str::to_owned))
}

impl Translator<'_> {
    pub(super) fn rewrites(&mut self) -> Result<(), String> {
        self.parse("use-regex", boolean)?;
        for (annotation, header) in
            [("upstream-vhost", HOST), ("x-forwarded-prefix", HeaderName::from_static("x-forwarded-prefix"))]
        {
            let value = self.template(annotation)?;
            self.settings.policy.request_headers.extend(value.map(|value| (header, value)));
        }
        if self.text("rewrite-target").is_some_and(is_url) {
            let location = self.parse("rewrite-target", |url| match url.strip_suffix('?') {
                None if !url.contains('?') => Template::parse(&format!("{url}$is_args$args")),
                stripped => Template::parse(stripped.unwrap_or(url)),
            })?;
            self.settings.policy.direct_response =
                location.map(|url| DirectResponse::Redirect(StatusCode::FOUND, url));
        } else {
            self.settings.policy.rewrite = self.template("rewrite-target")?;
        }
        Ok(())
    }

    pub(super) fn redirects(&mut self) -> Result<(), String> {
        self.settings.hosts.ssl_redirect = self.parse_or_default("ssl-redirect", boolean);
        self.settings.hosts.redirects_www =
            self.parse_or_default("from-to-www-redirect", boolean) == Some(true);
        self.parse_or_default("force-ssl-redirect", boolean);
        self.parse_or_default("server-alias", alias_list);
        self.settings.hosts.app_root = self.parse_or_default("app-root", app_root);

        let is_relative = self.parse_or_default("relative-redirects", boolean);
        self.settings.policy.has_relative_redirects = is_relative == Some(true);
        let keeps_paths = is_relative.unwrap_or(!self.has_all_defaults());
        let parse_location =
            |text: &str| match keeps_paths || !text.starts_with('/') || text.starts_with("//") {
                true => Template::parse(text),
                false => Template::parse(&format!("$scheme://$http_host{text}")),
            };

        for (name, code, default) in [
            ("permanent-redirect", "permanent-redirect-code", StatusCode::MOVED_PERMANENTLY),
            ("temporal-redirect", "temporal-redirect-code", StatusCode::FOUND),
        ] {
            if let Some(location) = self.parse(name, parse_location)? {
                let status = self.parse_or_default(code, redirect_status).unwrap_or(default);
                self.settings.policy.direct_response = Some(DirectResponse::Redirect(status, location));
            }
        }
        Ok(())
    }
}
