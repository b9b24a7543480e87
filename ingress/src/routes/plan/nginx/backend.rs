//! The annotations about backends: protocol and TLS, timeouts, body size, retries and affinity.

use std::sync::Arc;
use std::time::Duration;

use client::Key;

use super::{Translator, boolean, one_of, typed};
use crate::routes::objects::ingress::BackendPort;
use crate::table::{Affinity, Protocol, Retry, TlsSettings};

const MAX_COOKIE_FIELD_BYTES: usize = 1024;

impl Translator<'_> {
    pub(super) fn transport(&mut self) -> Result<(), String> {
        let name = self.parse("backend-protocol", one_of(&["HTTP", "HTTPS", "GRPC", "GRPCS"]))?;
        self.settings.transport.protocol =
            name.map(|name| if name.starts_with("GRPC") { Protocol::H2c } else { Protocol::Http1 });
        if !matches!(name, Some("HTTPS" | "GRPCS")) {
            return Ok(());
        }
        let verifies = self.parse("proxy-ssl-verify", boolean)? == Some(true);
        let sends_name = self.parse("proxy-ssl-server-name", boolean)? == Some(true);
        let server_name = self.text("proxy-ssl-name").filter(|_| verifies || sends_name).map(str::to_owned);
        let secret = self.secret("proxy-ssl-secret", &["ca.crt", "tls.crt", "tls.key"])?;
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

    pub(super) fn fallback(&mut self) -> Result<(), String> {
        let Some(name) = self.text("default-backend") else { return Ok(()) };
        let key = Key::new(&*self.key.namespace, name);
        let first = self.cluster.services.get(&key).and_then(|service| service.body.spec.ports.first());
        let port = BackendPort { name: "".into(), number: first.map_or(0, |port| port.port) };
        match self.cache.upstream(self.cluster, key, &port, &self.settings.transport) {
            Ok(upstream) => self.settings.policy.fallback = Some(upstream),
            Err(error) => self.settings.defaulted.push(format!("default-backend: {error}")),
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
            attributes: attributes.into_iter().flatten().collect::<String>().into(),
        });
        Ok(())
    }
}

/// Checks that a cookie's name or attribute cannot start another.
pub(crate) fn cookie_field(text: &str) -> Result<&str, String> {
    let is_valid = text.len() <= MAX_COOKIE_FIELD_BYTES
        && text.bytes().all(|byte| byte.is_ascii_graphic() && !b";,=\"".contains(&byte));
    is_valid.then_some(text).ok_or_else(|| {
        format!("must be at most {MAX_COOKIE_FIELD_BYTES} ASCII characters without spaces or ;,=\"")
    })
}

fn seconds(text: &str) -> Result<Duration, String> {
    match text.strip_suffix('s').unwrap_or(text).parse::<u32>() {
        Ok(seconds @ 1..) => Ok(Duration::from_secs(seconds.into())),
        _ => Err("must be a positive number of seconds".to_owned()),
    }
}

fn size(text: &str) -> Result<u64, String> {
    let unit = |(letters, shift): ([char; 2], u32)| Some((text.strip_suffix(letters)?, shift));
    let units = [(['k', 'K'], 10), (['m', 'M'], 20), (['g', 'G'], 30)];
    let (number, shift) = units.into_iter().find_map(unit).unwrap_or((text, 0));
    let number: u64 = number.parse().map_err(|_| "must be a size such as 512k, 8m or 1g")?;
    Ok(number.saturating_mul(1 << shift))
}

fn retry(text: &str) -> Result<Retry, String> {
    let mut retry = Retry {
        retries: 0,
        codes: Vec::new(),
        on_timeout: false,
        on_error: false,
        is_idempotent_only: true,
        backoff: Duration::ZERO,
    };
    for word in text.split_whitespace() {
        match (word, word.strip_prefix("http_").map(str::parse)) {
            ("off", _) => {}
            ("error" | "invalid_header", _) => retry.on_error = true,
            ("timeout", _) => retry.on_timeout = true,
            ("non_idempotent", _) => retry.is_idempotent_only = false,
            (_, Some(Ok(code @ 400..600))) => retry.codes.push(code),
            _ => {
                return Err(format!(
                    "{word:?} is not one of error, timeout, http_CODE, non_idempotent and off"
                ));
            }
        }
    }
    retry.codes.sort_unstable();
    Ok(retry)
}
