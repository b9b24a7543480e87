//! The entries of a kubeconfig file.

use std::path::PathBuf;

use serde::Deserialize;

/// An entry of `contexts`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct NamedContext {
    /// Its name.
    pub name: String,
    /// What it joins.
    pub context: Context,
}

/// A user at a cluster.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Context {
    /// Name of an entry of `clusters`.
    pub cluster: String,
    /// Name of an entry of `users`.
    pub user: String,
    /// Namespace of commands that name none.
    pub namespace: String,
}

/// An entry of `clusters`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct NamedCluster {
    /// Its name.
    pub name: String,
    /// Where it is.
    pub cluster: Cluster,
}

/// A server and its CA.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct Cluster {
    /// As `https://10.0.0.1:6443`.
    pub server: String,
    /// Base64 of a PEM text.
    pub certificate_authority_data: String,
    /// A PEM file.
    pub certificate_authority: Option<PathBuf>,
}

/// An entry of `users`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct NamedUser {
    /// Its name.
    pub name: String,
    /// How it proves who it is.
    pub user: User,
}

/// Credentials.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct User {
    /// Base64 of a PEM text.
    pub client_certificate_data: String,
    /// A PEM file.
    pub client_certificate: Option<PathBuf>,
    /// Base64 of a PEM text.
    pub client_key_data: String,
    /// A PEM file.
    pub client_key: Option<PathBuf>,
    /// A bearer token.
    pub token: Option<String>,
    /// A file with one.
    #[serde(rename = "tokenFile")]
    pub token_file: Option<PathBuf>,
}
