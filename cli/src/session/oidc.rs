//! The `oidc` auth provider: refreshes an expired ID token and stores it in the kubeconfig (client-go's `auth/oidc`).

use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use client::rest::escape;
use http::{Request, StatusCode, Uri, header};
use http_body_util::{BodyExt, Limited};
use jiff::Timestamp;
use serde_json::{Value, json};

use super::connector;
use super::download::fetch;
use super::plugin::Credential;
use super::settings::Settings;
use super::transport::cause;
use crate::kubeconfig::Files;
use crate::lookup::Lookup;

/// A token is refreshed this long before it expires, so that it does not expire in flight.
const EXPIRY_MARGIN_SECONDS: i64 = 10;
const REFRESH_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_RESPONSE_BYTES: usize = 1 << 20;
/// Attempts to store new tokens, since another command may hold the kubeconfig's lock.
const MAX_STORE_ATTEMPTS: u32 = 5;
const STORE_RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long to wait for another command's refresh; longer than one can take.
const LOCK_TIMEOUT: Duration = REFRESH_TIMEOUT.saturating_add(Duration::from_secs(5));
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(20);

static REFRESHING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// Waits for a refresh in progress. Cancelling one loses the new refresh token, and the old one may be spent.
pub(crate) async fn finish_refresh() {
    drop(REFRESHING.lock().await);
}

/// The auth provider of one user of a kubeconfig.
pub(super) struct Provider {
    file: PathBuf,
    user: String,
    /// The provider's `config`, with the newest tokens.
    config: Value,
    /// The `config` last seen in the file. It is older than the one in use if the file cannot be written.
    stored: Value,
}

impl Provider {
    /// Returns `None` unless the user has this auth provider.
    pub(super) fn new(settings: &Settings) -> Option<Self> {
        let provider = &settings.resolved.user["auth-provider"];
        (provider["name"] == "oidc").then(|| Self {
            file: settings.user_file.clone(),
            user: settings.user.clone(),
            config: provider["config"].clone(),
            stored: provider["config"].clone(),
        })
    }

    /// Returns the ID token, after refreshing it if it is absent or has expired.
    pub(super) async fn credential(&mut self) -> Result<Credential> {
        let _lock = if self.needs_refresh() { lock_for_refresh(&self.file).await } else { None };
        if self.needs_refresh() {
            self.reload();
        }
        if self.needs_refresh() {
            let _refreshing = REFRESHING.lock().await;
            let tokens = tokio::time::timeout(REFRESH_TIMEOUT, refresh(&self.config)).await;
            let tokens =
                tokens.with_context(|| format!("no response from the issuer in {REFRESH_TIMEOUT:?}"))??;
            self.config = api::patch::merge(&self.config, &tokens);
            self.store(&tokens).await;
            ensure!(
                tokens.has("id-token"),
                "token response did not contain an id_token; log in again with the scope \"openid\""
            );
        }
        let token = self.config.text("id-token").trim();
        Ok(Credential { token: Some(token.to_owned()), identity: None, expiry: refresh_time(token) })
    }

    fn needs_refresh(&self) -> bool {
        let token = self.config.text("id-token");
        token.is_empty() || refresh_time(token).is_some_and(|time| time <= Timestamp::now())
    }

    /// Adopts the tokens that another process has stored, since a refresh token may be valid only once.
    fn reload(&mut self) {
        // A pipe cannot be read again.
        if self.file.is_file()
            && let Ok(files) = Files::read(std::slice::from_ref(&self.file))
            && let Some(config) = self.config_in(&mut files.merged()).filter(|config| **config != self.stored)
        {
            (self.config, self.stored) = (config.clone(), config.clone());
        }
    }

    /// Finds the provider's `config` in a kubeconfig, unless it now belongs to another issuer or client.
    fn config_in<'a>(&self, kubeconfig: &'a mut Value) -> Option<&'a mut Value> {
        let config = kubeconfig["users"].get_mut(&self.user)?.pointer_mut("/user/auth-provider/config")?;
        ["idp-issuer-url", "client-id"].iter().all(|key| config[key] == self.config[key]).then_some(config)
    }

    /// Writes the tokens to the kubeconfig. A failure is a warning, since this command can still use them.
    async fn store(&mut self, tokens: &Value) {
        for attempt in 1..=MAX_STORE_ATTEMPTS {
            match self.write(tokens) {
                Ok(()) => return self.stored.clone_from(&self.config),
                Err(_) if attempt < MAX_STORE_ATTEMPTS => tokio::time::sleep(STORE_RETRY_DELAY).await,
                Err(error) => eprintln!(
                    "Warning: could not persist new tokens, so you may have to log in again: {error:#}"
                ),
            }
        }
    }

    fn write(&self, tokens: &Value) -> Result<()> {
        ensure!(self.file.is_file(), "{} is not a regular file", self.file.display());
        let change = |_: &Files, kubeconfig: &mut Value| {
            let config = self.config_in(kubeconfig).context("the kubeconfig's user has changed")?;
            *config = api::patch::merge(config, tokens);
            Ok(String::new())
        };
        Files::edit(std::slice::from_ref(&self.file), &change).map(drop)
    }
}

/// Keeps other commands from redeeming the same refresh token; an issuer may revoke a login for that. Locks the
/// kubeconfig's directory, since a write replaces the file. `None` if it cannot be locked.
async fn lock_for_refresh(kubeconfig: &Path) -> Option<File> {
    let directory = File::open(kubeconfig.canonicalize().ok()?.parent()?).ok()?;
    let deadline = tokio::time::Instant::now() + LOCK_TIMEOUT;
    while tokio::time::Instant::now() < deadline {
        match directory.try_lock() {
            Err(TryLockError::WouldBlock) => tokio::time::sleep(LOCK_POLL_INTERVAL).await,
            result => return result.ok().map(|()| directory),
        }
    }
    eprintln!(
        "Warning: the directory of {} is still locked; refreshing the ID token anyway",
        kubeconfig.display()
    );
    None
}

/// When a JWT is due for a refresh. `None` if it has no readable `exp`; the server then judges it.
fn refresh_time(token: &str) -> Option<Timestamp> {
    let claims: Value =
        serde_json::from_slice(&URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?).ok()?;
    Timestamp::from_second((claims["exp"].as_f64()? as i64).saturating_sub(EXPIRY_MARGIN_SECONDS)).ok()
}

/// Redeems the refresh token (RFC 6749, section 6). Returns the new tokens under their names in a kubeconfig.
async fn refresh(config: &Value) -> Result<Value> {
    for key in ["refresh-token", "idp-issuer-url", "client-id"] {
        ensure!(!config.text(key).is_empty(), "No valid id-token, and cannot refresh without {key}");
    }
    let ca = match (config.text("idp-certificate-authority-data"), config.text("idp-certificate-authority")) {
        ("", "") => None,
        ("", path) => Some(std::fs::read(path).with_context(|| format!("cannot read {path}"))?),
        (data, _) => Some(STANDARD.decode(data).context("invalid idp-certificate-authority-data")?),
    };
    let endpoint = token_endpoint(config.text("idp-issuer-url"), ca.as_deref()).await?;
    let http = connector::client(&endpoint, &Default::default(), ca.as_deref(), None)?;
    let [token, id, secret] =
        ["refresh-token", "client-id", "client-secret"].map(|key| escape(config.text(key)));
    let form = format!("grant_type=refresh_token&refresh_token={token}");
    let basic = format!("Basic {}", STANDARD.encode(format!("{id}:{secret}")));
    let (mut status, mut response) =
        post(&http, Request::post(&endpoint).header(header::AUTHORIZATION, basic), &form).await?;
    // Some issuers take the client's credentials only in the form.
    if status.is_client_error() {
        let secret = if secret.is_empty() { String::new() } else { format!("&client_secret={secret}") };
        let second = post(&http, Request::post(&endpoint), &format!("{form}&client_id={id}{secret}")).await?;
        if second.1["error"] != "invalid_client" {
            (status, response) = second;
        }
    }
    let reason = format!("{status} {} {}", response.text("error"), response.text("error_description"));
    ensure!(status.is_success() && !response.has("error"), "failed to refresh token: {}", reason.trim_end());
    let mut tokens = json!({});
    for key in ["id_token", "refresh_token"].into_iter().filter(|key| !response.text(key).is_empty()) {
        tokens[key.replace('_', "-")] = response[key].clone();
    }
    Ok(tokens)
}

async fn token_endpoint(issuer: &str, ca: Option<&[u8]>) -> Result<Uri> {
    let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
    let requires_tls = !issuer.starts_with("http:");
    let metadata: Value =
        serde_json::from_slice(&fetch(&url, ca, MAX_RESPONSE_BYTES, requires_tls).await?).unwrap_or_default();
    let endpoint: Uri = metadata
        .text("token_endpoint")
        .parse()
        .with_context(|| format!("{url} has no valid token_endpoint"))?;
    ensure!(
        endpoint.scheme_str() == Some("https") || !requires_tls,
        "the token_endpoint {endpoint} would get the refresh token without TLS"
    );
    Ok(endpoint)
}

/// Posts a form. A response that is not JSON is null.
async fn post(
    http: &process::https::Client,
    request: http::request::Builder,
    form: &str,
) -> Result<(StatusCode, Value)> {
    let request = request.header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
    let request = request.header(header::ACCEPT, "application/json").header(header::USER_AGENT, "wlctl");
    let failed = |why: String| anyhow!("failed to refresh token: {why}");
    let response =
        http.request(request.body(form.to_owned().into())?).await.map_err(|error| failed(cause(&error)))?;
    let status = response.status();
    let body = Limited::new(response.into_body(), MAX_RESPONSE_BYTES).collect().await;
    let body = body.map_err(|error| failed(error.to_string()))?.to_bytes();
    Ok((status, serde_json::from_slice(&body).unwrap_or_default()))
}
