//! Tokens that issuers outside of the cluster sign: OpenID Connect.

mod config;
mod keys;
mod mapping;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod token_tests;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use anyhow::Context;
use arc_swap::ArcSwap;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, DecodingKey, Validation, decode, decode_header};
use serde_json::Value;
use tracing::{info, warn};

pub(super) use config::Anonymous;
use config::{Configuration, Jwt};
use keys::Keys;
use mapping::Mapping;

use crate::request::User;
use crate::settings::AuthenticationArgs;

/// Tokens that are not good yet are taken so many seconds early: clocks differ.
const EARLY: i64 = 300;
/// How often the file is looked at.
const LOOK: Duration = Duration::from_secs(10);

const ALGORITHMS: [Algorithm; 8] = [
    Algorithm::RS256,
    Algorithm::RS384,
    Algorithm::RS512,
    Algorithm::ES256,
    Algorithm::ES384,
    Algorithm::PS256,
    Algorithm::PS384,
    Algorithm::PS512,
];

/// The issuers whose tokens are accepted.
pub(crate) struct Issuers {
    issuers: ArcSwap<Vec<Issuer>>,
    /// What they were last read from.
    text: String,
    /// The second in which a rejection was last logged.
    told: AtomicI64,
}

struct Issuer {
    url: String,
    audiences: Vec<String>,
    algorithms: Vec<Algorithm>,
    keys: Arc<Keys>,
    mapping: Mapping,
}

impl Issuers {
    /// Those of the flags or of the file, and what the latter says of clients without credentials.
    pub(super) fn new(flags: &AuthenticationArgs) -> anyhow::Result<(Self, Option<Anonymous>)> {
        let (text, configuration, algorithms) = match &flags.authentication_config {
            Some(path) => {
                let text = read(path)?;
                let configuration = Configuration::parse(&text, &flags.service_account_issuer);
                (text, configuration.with_context(|| format!("in {}", path.display()))?, &ALGORITHMS[..])
            }
            None => {
                let ca = flags.oidc.oidc_ca_file.as_deref().and_then(|path| read(path).ok());
                (ca.unwrap_or_default(), Configuration::of(flags)?, &flags.oidc.oidc_signing_algs[..])
            }
        };
        let issuers = build(&configuration.jwt, algorithms)?;
        let issuers = ArcSwap::from_pointee(issuers);
        Ok((Self { issuers, text, told: AtomicI64::default() }, configuration.anonymous))
    }

    /// Reads the file, or that of `--oidc-ca-file`, again whenever it changes. A faulty one changes nothing.
    pub(crate) async fn watch(&self, flags: &AuthenticationArgs) {
        let Some(path) = flags.authentication_config.as_ref().or(flags.oidc.oidc_ca_file.as_ref()) else {
            return;
        };
        let mut last = self.text.clone();
        loop {
            tokio::time::sleep(LOOK).await;
            let Ok(text) = read(path) else { continue };
            if text == last {
                continue;
            }
            let built = match flags.authentication_config {
                Some(_) => Configuration::parse(&text, &flags.service_account_issuer)
                    .and_then(|configuration| build(&configuration.jwt, &ALGORITHMS)),
                None => Configuration::of(flags)
                    .and_then(|configuration| build(&configuration.jwt, &flags.oidc.oidc_signing_algs)),
            };
            match built {
                Ok(issuers) => {
                    info!(path = %path.display(), "read the authentication configuration again");
                    self.issuers.store(Arc::new(issuers));
                }
                Err(why) => {
                    warn!(path = %path.display(), "the old authentication configuration stays: {why:#}")
                }
            }
            last = text;
        }
    }

    /// The user of a token. `None` if no issuer is responsible.
    pub(super) async fn user(&self, token: &str) -> Option<Result<User, String>> {
        let name = claimed_issuer(token)?;
        let issuers = self.issuers.load_full();
        let issuer = issuers.iter().find(|issuer| issuer.url == name)?;
        let result = issuer.user(token).await;
        if let Err(why) = &result {
            self.tell(&name, why);
        }
        Some(result.map_err(|why| format!("oidc: {why}")))
    }

    /// Logs why a token was rejected, once a second: anybody can send wrong ones.
    fn tell(&self, issuer: &str, why: &str) {
        let second = now();
        if self.told.swap(second, Ordering::Relaxed) != second {
            let why: String = why.chars().take(300).collect();
            warn!(issuer, why, "rejected a token");
        }
    }
}

fn read(path: &Path) -> anyhow::Result<String> {
    std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}

fn build(jwt: &[Jwt], algorithms: &[Algorithm]) -> anyhow::Result<Vec<Issuer>> {
    let build = |(at, jwt): (usize, &Jwt)| {
        let build = || {
            anyhow::Ok(Issuer {
                url: jwt.issuer.url.clone(),
                audiences: jwt.issuer.audiences.clone(),
                algorithms: algorithms.to_vec(),
                keys: Arc::new(Keys::new(&jwt.issuer).context("issuer.certificateAuthority")?),
                mapping: Mapping::new(jwt)?,
            })
        };
        build().with_context(|| format!("jwt[{at}]"))
    };
    jwt.iter().enumerate().map(build).collect()
}

/// What a token says of its issuer. Nothing vouches for that yet.
fn claimed_issuer(token: &str) -> Option<String> {
    let mut parts = token.split('.');
    let (_, payload, _) = (parts.next()?, parts.next()?, parts.next()?);
    let claims: Value = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(payload).ok()?).ok()?;
    Some(claims["iss"].as_str()?.to_owned())
}

impl Issuer {
    async fn user(&self, token: &str) -> Result<User, String> {
        let claims = self.verified(token).await.map_err(|why| format!("verify token: {why}"))?;
        self.mapping.user(&claims)
    }

    /// The claims of a token that this issuer has signed, for us and for now.
    async fn verified(&self, token: &str) -> Result<Value, String> {
        let header = decode_header(token).map_err(|why| why.to_string())?;
        if !self.algorithms.contains(&header.alg) {
            return Err(format!("id token signed with unsupported algorithm {:?}", header.alg));
        }
        let mut validation = Validation::new(header.alg);
        validation.leeway = 0;
        validation.set_required_spec_claims(&["exp", "aud", "iss"]);
        validation.set_audience(&self.audiences);
        validation.set_issuer(&[&self.url]);
        // The signature comes last: for an old token nobody need ask the issuer for new keys.
        let mut unsigned = validation.clone();
        unsigned.insecure_disable_signature_validation();
        let said = decode::<Value>(token, &DecodingKey::from_secret(&[]), &unsigned);
        let from = said.map_err(|why| why.to_string())?.claims["nbf"].as_f64();
        if from.is_some_and(|from| from > (now() + EARLY) as f64) {
            return Err("current time is before the nbf (not before) time".to_owned());
        }
        let id = header.kid.filter(|id| !id.is_empty());
        let verify = || {
            let known = self.keys.known.load();
            let mut candidates = known.iter().filter(|key| id.is_none() || key.id == id);
            candidates.find_map(|key| decode(token, &key.key, &validation).ok()).map(|read| read.claims)
        };
        if let Some(claims) = verify() {
            return Ok(claims);
        }
        self.keys.renew().await?;
        verify().ok_or_else(|| "failed to verify id token signature".to_owned())
    }
}

fn now() -> i64 {
    jiff::Timestamp::now().as_second()
}
