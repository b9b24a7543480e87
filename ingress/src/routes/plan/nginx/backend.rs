//! The annotations about backends: protocol and TLS, timeouts, body size, retries and affinity.

use std::sync::Arc;
use std::time::Duration;

use annotations::values::{cookie_field, protocol, retry_codes, seconds, size};

use super::{Translator, boolean, one_of, typed};
use crate::routes::objects::referenced::Referent;
use crate::table::{Affinity, Protocol, Retry, TlsSettings, header_templates};

impl Translator<'_> {
    pub(super) fn transport(&mut self) -> Result<(), String> {
        if self.text("connection-proxy-header") == Some("keep-alive") {
            self.settings.policy.request_headers.extend(header_templates(&[("connection", "keep-alive")]));
        }

        let name = self.parse("backend-protocol", protocol)?;
        self.settings.transport.protocol =
            name.map(|name| if name.starts_with("GRPC") { Protocol::H2c } else { Protocol::Http1 });
        if !matches!(name, Some("HTTPS" | "GRPCS")) {
            return Ok(());
        }
        let verifies = self.parse("proxy-ssl-verify", boolean)? == Some(true);
        let sends_name = self.parse("proxy-ssl-server-name", boolean)? == Some(true);
        let server_name = self.text("proxy-ssl-name").filter(|_| verifies || sends_name).map(str::to_owned);
        let secret =
            self.referent("proxy-ssl-secret", Referent::Secret, &["ca.crt", "tls.crt", "tls.key"])?;
        let value = |key| Some(secret?.get(key).ok()?.to_vec());
        let ca = match secret {
            _ if !verifies => None,
            _ if server_name.is_none() => return Err("proxy-ssl-verify: needs proxy-ssl-name".to_owned()),
            Some(_) => Some(value("ca.crt").ok_or("proxy-ssl-secret: has no ca.crt")?),
            None => Some(Vec::new()),
        };
        let tls = self.cache.tls_clients.get(
            &self.key.namespace,
            TlsSettings { ca, identity: value("tls.crt").zip(value("tls.key")) },
            server_name,
        );
        self.settings.transport.tls = Some(tls.map_err(|error| format!("proxy-ssl-*: {error}"))?);
        Ok(())
    }

    /// Needs the results of the access annotations and the transport.
    pub(super) fn passthrough(&mut self) -> Result<(), String> {
        const DISABLED: &str = "ssl-passthrough: the ingress runs without --enable-ssl-passthrough";
        if self.parse("ssl-passthrough", boolean)? != Some(true) {
            return Ok(());
        }
        match self.cache.settings.ssl_passthrough {
            true if self.settings.policy.access.is_restricted() => {
                return Err("ssl-passthrough: would bypass the authentication or address list".to_owned());
            }
            true => self.settings.hosts.is_passthrough = true,
            // The same backend gets the requests over TLS, as under ingress-nginx without that flag.
            false if self.settings.transport.tls.is_some() => {
                self.settings.defaulted.push(DISABLED.to_owned())
            }
            false => return Err(DISABLED.to_owned()),
        }
        Ok(())
    }

    pub(super) fn limits(&mut self) -> Result<(), String> {
        self.settings.policy.connect_timeout = self.parse_or_default("proxy-connect-timeout", seconds);
        self.settings.policy.read_timeout = self.parse_or_default("proxy-read-timeout", seconds);
        self.settings.policy.send_timeout = self.parse_or_default("proxy-send-timeout", seconds);
        self.settings.policy.max_body_bytes =
            self.parse_or_default("proxy-body-size", size).filter(|size| *size > 0);
        if let Some(mut retry) = self.parse_or_default("proxy-next-upstream", retry) {
            // nginx counts the first attempt, and takes 0 for no limit.
            let tries = self.parse_or_default("proxy-next-upstream-tries", typed::<u8>).unwrap_or(3);
            retry.retries = tries.wrapping_sub(1).min(Retry::MAX_RETRIES);
            self.settings.policy.retry = Some(Arc::new(retry));
        }
        Ok(())
    }

    pub(super) fn affinity(&mut self) -> Result<(), String> {
        if self.parse_or_default("affinity", one_of(&["cookie"])).is_none() {
            self.settings.policy.affinity = self.template("upstream-hash-by")?.map(Affinity::Hash);
            return Ok(());
        }
        let expires = self.parse_or_default("session-cookie-expires", typed::<u32>);
        let same_site = self.parse_or_default("session-cookie-samesite", one_of(&["None", "Lax", "Strict"]));
        let attributes = [
            self.parse_or_default("session-cookie-max-age", typed)
                .or(expires)
                .map(|age| format!("; Max-Age={age}")),
            self.parse("session-cookie-domain", cookie_field)?.map(|domain| format!("; Domain={domain}")),
            same_site.map(|mode| format!("; SameSite={mode}")),
            Some("; HttpOnly".to_owned()),
            (self.parse("session-cookie-secure", boolean)? == Some(true)).then(|| "; Secure".to_owned()),
        ];
        self.settings.policy.affinity = Some(Affinity::Cookie {
            name: self.parse("session-cookie-name", cookie_field)?.unwrap_or("INGRESSCOOKIE").into(),
            path: self.parse("session-cookie-path", cookie_field)?.map(Arc::from),
            expires,
            attributes: attributes.into_iter().flatten().collect::<String>().into(),
        });
        Ok(())
    }
}

fn retry(text: &str) -> Result<Retry, String> {
    let has = |wanted| text.split_whitespace().any(|word| word == wanted);
    Ok(Retry {
        retries: 0,
        codes: retry_codes(text)?,
        on_timeout: has("timeout"),
        on_error: has("error") || has("invalid_header"),
        is_idempotent_only: !has("non_idempotent"),
        backoff: Duration::ZERO,
    })
}
