//! `wlctl create configmap` and `create secret`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail, ensure};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::Args;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};

use super::generator::object;
use crate::manifests::env_file;
use crate::output::compact;
use crate::text;

const DOCKER_KEY: &str = ".dockerconfigjson";

type Entries = BTreeMap<String, Vec<u8>>;

#[derive(Args, Debug)]
pub(super) struct SourceArgs {
    /// File to add under its base name or KEY, or a directory whose regular files are all added.
    #[arg(long, value_delimiter = ',', value_name = "[KEY=]PATH")]
    from_file: Vec<String>,
    /// Key and literal value to add; may be repeated.
    #[arg(long, value_name = "KEY=VALUE")]
    from_literal: Vec<String>,
    /// File of KEY=VALUE lines to add.
    #[arg(long, value_delimiter = ',', value_name = "FILE")]
    from_env_file: Vec<PathBuf>,
    /// Append a hash of the contents to the name.
    #[arg(long)]
    append_hash: bool,
}

#[derive(Args, Debug)]
pub(super) struct GenericArgs {
    #[command(flatten)]
    sources: SourceArgs,
    /// Type of the Secret (default: Opaque).
    #[arg(long = "type", default_value = "", hide_default_value = true, value_name = "TYPE")]
    secret_type: String,
}

#[derive(Args, Debug)]
pub(super) struct TlsArgs {
    /// Certificate chain file, in PEM.
    #[arg(long, value_name = "FILE")]
    cert: PathBuf,
    /// Private key file for --cert, in PEM.
    #[arg(long, value_name = "FILE")]
    key: PathBuf,
    /// Append a hash of the contents to the name.
    #[arg(long)]
    append_hash: bool,
}

#[derive(Args, Debug)]
pub(super) struct RegistryArgs {
    /// Address of the image registry.
    #[arg(long, default_value = "https://index.docker.io/v1/", value_name = "SERVER")]
    docker_server: String,
    /// User name at the image registry.
    #[arg(long, value_name = "NAME")]
    docker_username: Option<String>,
    /// Password or token at the image registry.
    #[arg(long, value_name = "PASSWORD", allow_hyphen_values = true)]
    docker_password: Option<String>,
    /// Email address of the registry user.
    #[arg(long, value_name = "ADDRESS")]
    docker_email: Option<String>,
    /// Take the credentials from a Docker config.json.
    #[arg(long, value_name = "[KEY=]PATH", conflicts_with_all = ["docker_username", "docker_password"])]
    from_file: Vec<String>,
    /// Append a hash of the contents to the name.
    #[arg(long)]
    append_hash: bool,
}

impl SourceArgs {
    pub(super) fn config_map(&self, name: &str) -> Result<Value> {
        let (mut data, mut binary) = (Map::new(), Map::new());
        for (key, bytes) in self.entries("ConfigMap", name)? {
            match String::from_utf8(bytes) {
                Ok(text) => data.insert(key, text.into()),
                Err(error) => binary.insert(key, BASE64_STANDARD.encode(error.as_bytes()).into()),
            };
        }
        let mut fields = json!({"data": data});
        if !binary.is_empty() {
            fields["binaryData"] = binary.into();
        }
        Ok(named("ConfigMap", name, fields, self.append_hash))
    }

    fn entries(&self, kind: &str, name: &str) -> Result<Entries> {
        ensure!(
            self.from_env_file.is_empty() || self.from_file.is_empty() && self.from_literal.is_empty(),
            "from-env-file cannot be combined with from-file or from-literal"
        );
        let mut pairs = Vec::new();
        for source in &self.from_file {
            pairs.extend(read_source(source)?);
        }
        for literal in &self.from_literal {
            let pair = literal.split_once('=').filter(|(key, _)| !key.is_empty());
            let (key, value) =
                pair.with_context(|| format!("invalid literal source {literal}, expected key=value"))?;
            pairs.push((key.to_owned(), value.into()));
        }
        for path in &self.from_env_file {
            let variables = env_file::parse(&text::read(path)?, &path.to_string_lossy())?;
            let inherited = |key: &str| std::env::var(key).unwrap_or_default();
            pairs.extend(variables.into_iter().map(|(key, value)| {
                let value = value.unwrap_or_else(|| inherited(&key));
                (key, value.into_bytes())
            }));
        }
        collect(pairs, kind, name)
    }
}

impl GenericArgs {
    pub(super) fn generate(&self, name: &str) -> Result<Value> {
        Ok(secret(name, &self.secret_type, self.sources.entries("Secret", name)?, self.sources.append_hash))
    }
}

impl TlsArgs {
    pub(super) fn generate(&self, name: &str) -> Result<Value> {
        let (cert, key) = (text::bytes(&self.cert)?, text::bytes(&self.key)?);
        let no_pem = |what: &str| anyhow!("tls: failed to find any PEM data in {what} input");
        CertificateDer::from_pem_slice(&cert).map_err(|_| no_pem("certificate"))?;
        PrivateKeyDer::from_pem_slice(&key).map_err(|_| no_pem("key"))?;
        // Other errors mean an algorithm that rustls lacks, but the Secret's consumer may support.
        let pair = process::tls::certified_key(&cert, &key);
        ensure!(
            !matches!(pair, Err(process::tls::TlsError::Refused(rustls::Error::InconsistentKeys(_)))),
            "tls: private key does not match public key"
        );
        let entries = Entries::from([("tls.crt".to_owned(), cert), ("tls.key".to_owned(), key)]);
        Ok(secret(name, "kubernetes.io/tls", entries, self.append_hash))
    }
}

impl RegistryArgs {
    pub(super) fn generate(&self, name: &str) -> Result<Value> {
        let mut pairs = Vec::new();
        for source in &self.from_file {
            let keyed = if source.contains('=') { source.clone() } else { format!("{DOCKER_KEY}={source}") };
            pairs.extend(read_source(&keyed)?);
        }
        if self.from_file.is_empty() {
            let (Some(user), Some(password)) = (&self.docker_username, &self.docker_password) else {
                bail!(
                    "either --from-file or the combination of --docker-username, --docker-password and --docker-server is required"
                );
            };
            // The order of the keys is kubectl's, so that both give the same bytes.
            let quoted = |text: &str| compact(&text.into());
            let email = self.docker_email.as_ref().map(|email| format!("\"email\":{},", quoted(email)));
            let config = format!(
                r#"{{"auths":{{{}:{{"username":{},"password":{},{}"auth":"{}"}}}}}}"#,
                quoted(&self.docker_server),
                quoted(user),
                quoted(password),
                email.unwrap_or_default(),
                BASE64_STANDARD.encode(format!("{user}:{password}"))
            );
            pairs.push((DOCKER_KEY.to_owned(), config.into_bytes()));
        }
        Ok(secret(name, "kubernetes.io/dockerconfigjson", collect(pairs, "Secret", name)?, self.append_hash))
    }
}

/// The keys and contents of `--from-file`. Contents are taken byte for byte.
fn read_source(source: &str) -> Result<Vec<(String, Vec<u8>)>> {
    let (key, path) = source.split_once('=').map_or((None, source), |(key, path)| (Some(key), path));
    ensure!(key != Some(""), "key name for file path {path} missing");
    ensure!(!path.is_empty(), "file path for key name {} missing", key.unwrap_or_default());
    let path = Path::new(path);
    ensure!(path.exists(), "error reading {}: no such file or directory", path.display());
    let base_name = |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    if !path.is_dir() {
        return Ok(vec![(key.map_or_else(|| base_name(path), str::to_owned), text::bytes(path)?)]);
    }
    ensure!(key.is_none(), "cannot give a key name for a directory path");
    let mut pairs = Vec::new();
    for entry in path.read_dir().with_context(|| format!("cannot read {}", path.display()))? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            pairs.push((base_name(&entry.path()), text::bytes(&entry.path())?));
        }
    }
    Ok(pairs)
}

fn collect(pairs: Vec<(String, Vec<u8>)>, kind: &str, name: &str) -> Result<Entries> {
    let mut entries = Entries::new();
    for (key, value) in pairs {
        let errors = api::validation::config_key(&key);
        ensure!(errors.is_empty(), "{key:?} is not a valid key name for a {kind}: {}", errors.join(","));
        ensure!(
            !entries.contains_key(&key),
            "cannot add key {key:?}, another key by that name already exists in Data for {kind} {name:?}"
        );
        entries.insert(key, value);
    }
    Ok(entries)
}

fn secret(name: &str, secret_type: &str, entries: Entries, append_hash: bool) -> Value {
    let data: Map<_, _> =
        entries.into_iter().map(|(key, bytes)| (key, BASE64_STANDARD.encode(bytes).into())).collect();
    named("Secret", name, json!({"type": secret_type, "data": data}), append_hash)
}

/// Builds the object, appending kubectl's content hash to its name for `--append-hash`.
fn named(kind: &str, name: &str, fields: Value, append_hash: bool) -> Value {
    if !append_hash {
        return object("v1", kind, name, fields);
    }
    let hashed = api::patch::merge(&fields, &json!({"kind": kind, "name": name}));
    // Hexadecimal, with consonants in place of vowels and of the digits that resemble them.
    let digit = |nibble: u8| char::from(b"gh2k456789mbcdtf"[usize::from(nibble)]);
    let hash: String = Sha256::digest(compact(&hashed))[..5]
        .iter()
        .flat_map(|byte| [digit(byte >> 4), digit(byte & 15)])
        .collect();
    object("v1", kind, &format!("{name}-{hash}"), fields)
}
