//! The OIDC (JWT) token authenticator.

mod config;
mod keys;
mod mapping;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use arc_swap::ArcSwap;
use futures_util::future::try_join_all;
use process::jwt::{Algorithm, Token};
use serde_json::Value;
use tracing::{info, warn};

pub(super) use config::Anonymous;
use config::{Configuration, Jwt};
use keys::Keys;
use mapping::Mapping;

use crate::clock::OncePerSecond;
use crate::request::User;
use crate::settings::{AuthenticationArgs, read_file};

/// Allowed clock skew for `nbf`, in seconds.
const CLOCK_SKEW_SECONDS: i64 = 300;
/// How often the configuration file is checked for changes.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);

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
    /// The file content that the issuers were first built from.
    text: String,
    /// The settings at the start, which no reload changes.
    anonymous: Option<Anonymous>,
    rejection_log: OncePerSecond,
}

struct Issuer {
    url: String,
    audiences: Vec<String>,
    algorithms: Vec<Algorithm>,
    keys: Arc<Keys>,
    mapping: Mapping,
}

impl Issuers {
    /// Builds the issuers from the flags or the file. Also returns the file's `anonymous` settings.
    pub(super) fn new(flags: &AuthenticationArgs) -> anyhow::Result<(Self, Option<Anonymous>)> {
        let (text, configuration, algorithms) = match &flags.authentication_config {
            Some(path) => {
                let text = read_file(path)?;
                let configuration = Configuration::parse(&text, &flags.service_account_issuer);
                (text, configuration.with_context(|| format!("in {}", path.display()))?, &ALGORITHMS[..])
            }
            None => {
                let ca = flags.oidc.oidc_ca_file.as_deref().and_then(|path| read_file(path).ok());
                (ca.unwrap_or_default(), Configuration::of(flags)?, &flags.oidc.oidc_signing_algs[..])
            }
        };
        let issuers = build(&configuration.jwt, algorithms)?;
        let issuers = ArcSwap::from_pointee(issuers);
        let anonymous = configuration.anonymous.clone();
        Ok((
            Self { issuers, text, anonymous, rejection_log: OncePerSecond::default() },
            configuration.anonymous,
        ))
    }

    /// Reloads `--authentication-config` or `--oidc-ca-file` when it changes. A failed reload changes nothing,
    /// and is retried.
    pub(crate) async fn watch(&self, flags: &AuthenticationArgs) {
        let Some(path) = flags.authentication_config.as_ref().or(flags.oidc.oidc_ca_file.as_ref()) else {
            return;
        };
        let mut applied = self.text.clone();
        let mut last_failure = None;
        loop {
            tokio::time::sleep(RELOAD_INTERVAL).await;
            let result = match read_file(path) {
                Ok(text) if text == applied => Ok(()),
                Ok(text) => self.reload(flags, &text).await.map(|()| {
                    info!(path = %path.display(), "reloaded the authentication configuration");
                    applied = text;
                }),
                Err(error) => Err(error),
            };

            let failure = result.err().map(|error| format!("{error:#}"));
            if let Some(why) = failure.as_ref().filter(|_| failure != last_failure) {
                warn!(path = %path.display(), "cannot reload the authentication configuration; keeping the previous one: {why}");
            }
            last_failure = failure;
        }
    }

    async fn reload(&self, flags: &AuthenticationArgs, text: &str) -> anyhow::Result<()> {
        let (configuration, algorithms) = match flags.authentication_config {
            Some(_) => (Configuration::parse(text, &flags.service_account_issuer)?, &ALGORITHMS[..]),
            None => (Configuration::of(flags)?, &flags.oidc.oidc_signing_algs[..]),
        };
        self.replace(build(&configuration.jwt, algorithms)?).await?;

        if configuration.anonymous != self.anonymous {
            warn!("the change of anonymous in the authentication configuration applies only after a restart");
        }
        Ok(())
    }

    /// Puts issuers in force once the new ones among them have served their keys, so that a typo locks nobody out.
    async fn replace(&self, mut issuers: Vec<Issuer>) -> anyhow::Result<()> {
        let current = self.issuers.load_full();
        let mut fetches = Vec::new();
        for issuer in &mut issuers {
            match current.iter().find(|known| known.keys.has_same_source(&issuer.keys)) {
                // An outage of this issuer must not delay a change that withdraws access.
                Some(known) => issuer.keys = known.keys.clone(),
                None => fetches.push(issuer.keys.refresh()),
            }
        }
        try_join_all(fetches).await.map_err(anyhow::Error::msg)?;

        self.issuers.store(Arc::new(issuers));
        Ok(())
    }

    /// Authenticates a token. `None` if its issuer is not configured.
    pub(super) async fn user(&self, token: &str) -> Option<Result<User, String>> {
        let token = Token::parse(token).ok()?;
        let name = token.claims()["iss"].as_str()?;
        let issuers = self.issuers.load_full();
        let issuer = issuers.iter().find(|issuer| issuer.url == name)?;
        let result = issuer.user(&token).await;
        if let Err(why) = &result {
            self.log_rejection(name, why);
        }
        Some(result.map_err(|why| format!("oidc: {why}")))
    }

    /// Logs why a token was rejected, once a second: anybody can send wrong ones.
    fn log_rejection(&self, issuer: &str, why: &str) {
        if self.rejection_log.is_due() {
            let why: String = why.chars().take(300).collect();
            warn!(issuer, error = why, "rejected an OIDC token");
        }
    }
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

impl Issuer {
    async fn user(&self, token: &Token<'_>) -> Result<User, String> {
        self.verify(token).await.map_err(|why| format!("verify token: {why}"))?;
        self.mapping.user(token.claims())
    }

    /// Verifies the algorithm, audience, validity period and signature.
    async fn verify(&self, token: &Token<'_>) -> Result<(), String> {
        if !self.algorithms.contains(&token.algorithm()) {
            return Err(format!("id token signed with unsupported algorithm {}", token.algorithm().name()));
        }
        // The signature comes last, so that an expired token triggers no key fetch.
        check_audience(token.claims(), &self.audiences)?;
        check_times(token.claims(), now())?;
        let is_signed = || {
            let (known, id) = (self.keys.known.load(), token.key_id());
            let mut candidates = known.iter().filter(|key| id.is_none() || key.id.as_deref() == id);
            candidates.any(|key| token.is_signed_by(&key.key, &self.algorithms))
        };
        if is_signed() {
            return Ok(());
        }
        self.keys.refresh().await?;
        if is_signed() { Ok(()) } else { Err("failed to verify id token signature".to_owned()) }
    }
}

fn check_audience(claims: &Value, accepted: &[String]) -> Result<(), String> {
    let named = claims["aud"].as_array().map_or(std::slice::from_ref(&claims["aud"]), Vec::as_slice);
    if named.iter().all(Value::is_string) && accepted.iter().any(|one| named.iter().any(|named| named == one))
    {
        return Ok(());
    }
    Err(format!("expected audience in {accepted:?}"))
}

fn check_times(claims: &Value, now: i64) -> Result<(), String> {
    // Some issuers write numbers as strings, and upstream reads those.
    let time = |name: &str| {
        let claim = &claims[name];
        let seconds = claim.as_f64().or_else(|| serde_json::from_str(claim.as_str()?).ok());
        if seconds.is_some() || claim.is_null() {
            Ok(seconds)
        } else {
            Err(format!("claim {name} is not a number"))
        }
    };
    time("iat")?;
    if time("exp")?.ok_or("claim exp is missing")?.floor() <= now as f64 {
        return Err("token is expired".to_owned());
    }
    if time("nbf")?.is_some_and(|from| from > (now + CLOCK_SKEW_SECONDS) as f64) {
        return Err("current time is before the nbf (not before) time".to_owned());
    }
    Ok(())
}

fn now() -> i64 {
    jiff::Timestamp::now().as_second()
}

#[cfg(test)]
mod tests {
    mod config;
    mod tokens;
}
