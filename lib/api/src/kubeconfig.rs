//! The entries of a kubeconfig file.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// An entry of `contexts`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct NamedContext {
    /// The context's name.
    pub name: String,
    /// The context.
    pub context: Context,
}

/// A cluster, a user and a default namespace.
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
    /// The cluster's name.
    pub name: String,
    /// The cluster.
    pub cluster: Cluster,
}

/// A server and its CA.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct Cluster {
    /// The server's URL, as `https://10.0.0.1:6443`.
    pub server: String,
    /// The CA bundle, as base64 of PEM.
    pub certificate_authority_data: String,
    /// The path of a PEM file with the CA bundle.
    pub certificate_authority: Option<PathBuf>,
}

/// An entry of `users`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct NamedUser {
    /// The user's name.
    pub name: String,
    /// The user's credentials.
    pub user: User,
}

/// A user's credentials (client-go's `AuthInfo`).
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct User {
    /// The client certificate, as base64 of PEM.
    pub client_certificate_data: String,
    /// The path of a PEM file with the client certificate.
    pub client_certificate: Option<PathBuf>,
    /// The client's private key, as base64 of PEM.
    pub client_key_data: String,
    /// The path of a PEM file with the private key.
    pub client_key: Option<PathBuf>,
    /// A bearer token.
    pub token: Option<String>,
    /// The path of a file with a bearer token.
    #[serde(rename = "tokenFile")]
    pub token_file: Option<PathBuf>,
}
