//! Image credential providers (KEP-2133): binaries that return short-lived registry credentials. Upstream:
//! `credentialprovider/plugin`.

mod account;
mod config;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use client::Client;
use k8s_openapi::api::core::v1::Pod;
use serde::Deserialize;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;
use tokio::time::Instant;

use super::credentials::{self, Credential, Source};
use super::name;
use crate::cri::message::AuthConfig;
use account::{Identities, Identity};
use config::{Config, GoDuration};

const TIMEOUT: Duration = Duration::from_secs(60);
/// What is read of a provider's standard output, and what is quoted of its standard error.
const MAX_RESPONSE_BYTES: u64 = 1 << 20;
const MAX_ERROR_CHARS: usize = 1 << 10;
/// The limit on cached responses of one provider; the one that expires first is evicted.
const MAX_CACHE_ENTRIES: usize = 1024;
const MAX_CACHE_DURATION: Duration = Duration::from_secs(365 * 24 * 3600);

/// The flags of image credential providers.
#[derive(Clone, Debug, clap::Args)]
#[group(id = "images")]
pub(crate) struct Flags {
    /// Path of a CredentialProviderConfig (kubelet.config.k8s.io/v1), or of a directory of them.
    #[arg(long, value_name = "PATH", requires = "image_credential_provider_bin_dir")]
    image_credential_provider_config: Option<PathBuf>,
    /// Directory with the binaries of the image credential providers.
    #[arg(long, value_name = "DIR", requires = "image_credential_provider_config")]
    image_credential_provider_bin_dir: Option<PathBuf>,
}

/// The configured providers.
pub(super) struct Providers {
    providers: Vec<Provider>,
    identities: Identities,
}

struct Provider {
    config: Config,
    binary: PathBuf,
    /// By scope and key. Locked while the binary runs, so that pods that start together run it once.
    cache: tokio::sync::Mutex<HashMap<CacheKey, (Instant, Logins)>>,
}

/// A provider's credentials by pattern of hosts and paths.
type Logins = BTreeMap<String, Login>;

#[derive(Clone, Deserialize)]
struct Login {
    username: Option<String>,
    password: Option<String>,
}

/// An identity's cache scope, a `cacheKeyType`, and the image or registry.
type CacheKey = (String, &'static str, String);

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Response {
    api_version: String,
    kind: String,
    cache_key_type: String,
    cache_duration: Option<GoDuration>,
    auth: Option<Logins>,
}

impl Providers {
    /// Loads the providers; `None` if the flags configure none.
    pub(super) fn new(flags: &Flags, client: Client) -> Result<Option<Self>, String> {
        let Some(config) = &flags.image_credential_provider_config else { return Ok(None) };
        let Some(binaries) = &flags.image_credential_provider_bin_dir else { return Ok(None) };
        let binaries = std::path::absolute(binaries).map_err(|error| error.to_string())?;
        let provider = |config: Config| Provider {
            binary: binaries.join(&config.name),
            config,
            cache: Default::default(),
        };
        let providers = config::load(config, &binaries)?.into_iter().map(provider).collect();
        Ok(Some(Self { providers, identities: Identities::new(client) }))
    }

    /// The credentials for an image, the most specific first, and a message for each provider that failed.
    pub(super) async fn credentials(&self, pod: &Pod, image: &str) -> (Vec<Credential>, Vec<String>) {
        let (mut found, mut failures) = (Vec::new(), Vec::new());
        for provider in &self.providers {
            if provider.config.match_images.iter().any(|pattern| credentials::fits(pattern, image)) {
                match self.provider_credentials(provider, pod, image).await {
                    Ok(logins) => found.extend(logins),
                    Err(error) => failures
                        .push(format!("Credential provider {:?} failed: {error}", provider.config.name)),
                }
            }
        }
        (credentials::ranked(found, image), failures)
    }

    /// Drops the tokens of a pod that is gone.
    pub(super) fn forget(&self, uid: &str) {
        self.identities.tokens.forget(uid);
    }

    async fn provider_credentials(
        &self,
        provider: &Provider,
        pod: &Pod,
        image: &str,
    ) -> Result<Vec<(String, Credential)>, String> {
        let identity = match &provider.config.token_attributes {
            Some(wanted) => self.identities.of(pod, wanted).await?,
            None => Some(Identity::default()),
        };
        let Some(identity) = identity else { return Ok(Vec::new()) };
        // The limit covers the wait for the lock too, or each pod would wait for the timeouts of all before it.
        let logins =
            tokio::time::timeout(TIMEOUT, provider.logins(&name::repository(image), &identity)).await;
        let logins = logins.map_err(|_| format!("no response within {} s", TIMEOUT.as_secs()))??;
        let source = if identity.uid.is_empty() { Source::Node } else { Source::Object(identity.uid) };
        let credential = |Login { username, password }| {
            let (username, password) = (username.unwrap_or_default(), password.unwrap_or_default());
            Credential {
                source: source.clone(),
                auth: AuthConfig { username, password, ..AuthConfig::default() },
            }
        };
        Ok(logins.into_iter().map(|(pattern, login)| (pattern, credential(login))).collect())
    }
}

impl Provider {
    async fn logins(&self, repository: &str, identity: &Identity) -> Result<Logins, String> {
        let registry = repository.split('/').next().unwrap_or_default();
        let keys = [("Image", repository), ("Registry", registry), ("Global", "")]
            .map(|(key_type, name)| (identity.cache_scope.clone(), key_type, name.to_owned()));
        let mut cache = self.cache.lock().await;
        cache.retain(|_, (expires, _)| *expires > Instant::now());
        if let Some((_, logins)) = keys.iter().find_map(|key| cache.get(key)) {
            return Ok(logins.clone());
        }
        let response = self.exchange(repository, identity).await?;
        let key_type = response.cache_key_type;
        let Some(key) = keys.into_iter().find(|(_, own, _)| *own == key_type) else {
            return Err(format!("its cacheKeyType is {key_type:?}, and must be Image, Registry or Global"));
        };
        let logins = response.auth.unwrap_or_default();
        let is_shared = !identity.token.is_empty() && !identity.cache_scope.contains(&identity.token);
        if is_shared && logins.values().any(|login| login.password.as_ref() == Some(&identity.token)) {
            return Err("it returns the pod's token as a password, which needs cacheType: Token".to_owned());
        }
        if cache.len() >= MAX_CACHE_ENTRIES
            && let Some(first) =
                cache.iter().min_by_key(|(_, (expires, _))| *expires).map(|(key, _)| key.clone())
        {
            cache.remove(&first);
        }
        let duration = response.cache_duration.unwrap_or(self.config.default_cache_duration).0;
        if !duration.is_zero() {
            cache.insert(key, (Instant::now() + duration.min(MAX_CACHE_DURATION), logins.clone()));
        }
        Ok(logins)
    }

    async fn exchange(&self, repository: &str, identity: &Identity) -> Result<Response, String> {
        let api_version = &self.config.api_version;
        let mut request = serde_json::json!({"apiVersion": api_version, "kind": "CredentialProviderRequest", "image": repository});
        if !identity.token.is_empty() {
            request["serviceAccountToken"] = identity.token.as_str().into();
            request["serviceAccountAnnotations"] = serde_json::json!(identity.annotations);
        }
        let output = self.run(format!("{request}\n").as_bytes()).await;
        let output = output.map_err(|error| self.without_inputs(error.to_string(), &identity.token))?;
        // The parser's own message could quote a password.
        let response: Response = serde_json::from_slice(&output).map_err(|error| {
            format!(
                "its output is no CredentialProviderResponse (line {}, column {})",
                error.line(),
                error.column()
            )
        })?;
        if response.kind != "CredentialProviderResponse" || response.api_version != *api_version {
            return Err(format!("its output is no CredentialProviderResponse of {api_version}"));
        }
        Ok(response)
    }

    /// Removes the token, variables and arguments that the provider was given from its error, which becomes an Event.
    fn without_inputs(&self, error: String, token: &str) -> String {
        let variables = self.config.env.iter().flatten().filter_map(|one| one.value.as_deref());
        let arguments = self.config.args.iter().flatten().flat_map(|one| one.splitn(2, '='));
        let error = crate::error::redact(error, variables.chain(arguments).chain([token]));
        error.chars().take(MAX_ERROR_CHARS).collect()
    }

    /// Runs the provider's binary and returns its output. Cancelling kills it.
    async fn run(&self, input: &[u8]) -> std::io::Result<Vec<u8>> {
        let env =
            self.config.env.iter().flatten().map(|one| (&one.name, one.value.as_deref().unwrap_or_default()));
        let mut child = Command::new(&self.binary)
            .args(self.config.args.iter().flatten())
            .envs(env)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let stdin = child.stdin.take();
        let write = async {
            // A provider need not read its request.
            if let Some(mut stdin) = stdin {
                _ = stdin.write_all(input).await;
            }
        };
        let ((), output, stderr) = tokio::join!(
            write,
            read_prefix(child.stdout.take(), MAX_RESPONSE_BYTES),
            read_prefix(child.stderr.take(), MAX_RESPONSE_BYTES)
        );
        let status = child.wait().await?;
        if !status.success() {
            return Err(std::io::Error::other(format!(
                "{status}: {}",
                String::from_utf8_lossy(&stderr?).trim()
            )));
        }
        output
    }
}

/// Reads a pipe to its end, and keeps the beginning.
async fn read_prefix(pipe: Option<impl AsyncRead + Unpin>, bytes: u64) -> std::io::Result<Vec<u8>> {
    let mut kept = Vec::new();
    if let Some(mut pipe) = pipe {
        (&mut pipe).take(bytes).read_to_end(&mut kept).await?;
        tokio::io::copy(&mut pipe, &mut tokio::io::sink()).await?;
    }
    Ok(kept)
}
