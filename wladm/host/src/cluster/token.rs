//! Join tokens: a Kubernetes bootstrap token, the pin of the cluster's CA and, for control planes, a key.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Result, ensure};
use client::{Client, ListOptions, Object};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use rand::RngExt;

use super::record::named;
use super::{NAMESPACE, shared_keys};
use crate::pki::keys::{CLUSTER_CA, Keys, digest};
use crate::text::hex;

/// The default lifetime of a worker's token.
pub const WORKER_TTL: Duration = Duration::from_secs(24 * 3600);
/// The default lifetime of a control plane's token, which gives access to the CA keys.
pub const CONTROL_PLANE_TTL: Duration = Duration::from_secs(2 * 3600);
const TYPE: &str = "bootstrap.kubernetes.io/token";
/// Every token is in this group.
pub const GROUP: &str = "system:bootstrappers:windlass";
const CONTROL_PLANE_GROUP: &str = "system:bootstrappers:windlass:control-plane";
/// Followed by a digest of the node's name, as a group may have no dots.
const NODE_GROUP_PREFIX: &str = "system:bootstrappers:windlass:node:";
/// The key in the token's Secret that holds the node's name, for `wladm token list`.
const NODE_ENTRY: &str = "windlass-node";

/// Which hosts a token admits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenKind {
    /// Workers with names that are free.
    Workers,
    ControlPlanes,
    /// The worker of this name alone, also if the name is taken.
    Node(String),
}

/// Whether a token is restricted to a given node name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeScope {
    /// The token is not restricted to a node.
    Any,
    ThisNode,
    OtherNode,
}

impl NodeScope {
    /// Derives the scope from the groups that the API server gives the token's holder.
    pub fn of(groups: &[String], node: &str) -> Self {
        match groups.iter().find_map(|group| group.strip_prefix(NODE_GROUP_PREFIX)) {
            None => Self::Any,
            Some(named) if named == digest(node) => Self::ThisNode,
            Some(_) => Self::OtherNode,
        }
    }
}

impl TokenKind {
    /// The token's `auth-extra-groups`.
    fn groups(&self) -> String {
        match self {
            Self::Workers => GROUP.to_owned(),
            Self::ControlPlanes => format!("{GROUP},{CONTROL_PLANE_GROUP}"),
            Self::Node(name) => format!("{GROUP},{NODE_GROUP_PREFIX}{}", digest(name)),
        }
    }
}

/// `ID.SECRET.PIN`, and `.KEY` for a control plane. The cluster never learns the key.
#[derive(Clone)]
pub struct Token {
    pub id: String,
    secret: String,
    /// See [`crate::pki::pin`].
    pub pin: String,
    /// Decrypts the shared keys.
    pub key: Option<String>,
}

/// A stored token that has not expired, without its secret.
#[derive(Clone, Debug)]
pub struct TokenInfo {
    pub id: String,
    pub expires: Option<Timestamp>,
    pub admits: TokenKind,
    /// The key and UID of the token's Secret.
    pub secret: (client::Key, String),
}

impl Token {
    /// Stores a new token.
    pub async fn create(client: &Client, keys: &Keys, admits: &TokenKind, ttl: Duration) -> Result<Self> {
        ensure!(!ttl.is_zero(), "--ttl must be positive: every token expires");
        let ca = process::tls::certificates(keys.ca(CLUSTER_CA)?.certificate.as_bytes())?;
        let key = (*admits == TokenKind::ControlPlanes).then(|| hex(&rand::random::<[u8; 16]>()));
        let token = Self { id: random_word(6), secret: random_word(16), pin: crate::pki::pin(&ca[0])?, key };
        let expires = Timestamp::from_second(Timestamp::now().checked_add(ttl)?.as_second())?;
        let mut entries = vec![
            ("token-id", token.id.clone()),
            ("token-secret", token.secret.clone()),
            ("expiration", expires.to_string()),
            ("usage-bootstrap-authentication", "true".to_owned()),
            ("auth-extra-groups", admits.groups()),
        ];
        if let TokenKind::Node(name) = admits {
            entries.push((NODE_ENTRY, name.clone()));
        }
        let secret = Secret {
            metadata: named(&format!("bootstrap-token-{}", token.id)),
            type_: Some(TYPE.to_owned()),
            string_data: Some(entries.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()),
            ..Secret::default()
        };
        client.api().create(&secret).await?;
        if let Some(key) = &token.key {
            shared_keys::grant(client, keys, &token.id, key).await?;
        }
        Ok(token)
    }

    /// The bearer token.
    pub(crate) fn bearer(&self) -> String {
        format!("{}.{}", self.id, self.secret)
    }
}

/// The tokens that are still valid.
pub async fn list(client: &Client) -> Result<Vec<TokenInfo>> {
    let options = ListOptions { fields: format!("type={TYPE}"), ..ListOptions::default() };
    let listed = |secret: &Secret| {
        let text = |name: &str| String::from_utf8(secret.data.as_ref()?.get(name)?.0.clone()).ok();
        let is_control_plane = text("auth-extra-groups").is_some_and(|all| all.contains(CONTROL_PLANE_GROUP));
        let general = if is_control_plane { TokenKind::ControlPlanes } else { TokenKind::Workers };
        Some(TokenInfo {
            id: text("token-id")?,
            expires: text("expiration").map(|time| time.parse()).transpose().ok()?,
            admits: text(NODE_ENTRY).map_or(general, TokenKind::Node),
            secret: (secret.key(), secret.uid().to_owned()),
        })
    };
    let secrets = client.api::<Secret>().list(NAMESPACE, &options).await?;
    let now = Timestamp::now();
    Ok(secrets.iter().filter_map(listed).filter(|one| one.expires.is_none_or(|end| end > now)).collect())
}

fn random_word(length: usize) -> String {
    const ALPHABET: &[u8] = b"abcdefghijklmnopqrstuvwxyz0123456789";
    (0..length).map(|_| char::from(ALPHABET[rand::rng().random_range(0..ALPHABET.len())])).collect()
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.bearer(), self.pin)?;
        self.key.iter().try_for_each(|key| write!(f, ".{key}"))
    }
}

impl FromStr for Token {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let parts: Vec<_> = text.trim().split('.').collect();
        let lengths: Vec<_> = parts.iter().map(|part| part.len()).collect();
        let is_word = |part: &&str| part.bytes().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit());
        ensure!(
            matches!(lengths[..], [6, 16, 64] | [6, 16, 64, 32]) && parts.iter().all(is_word),
            "the token is incomplete or mistyped: copy the whole command that `wladm token create` prints"
        );
        let part = |index: usize| parts[index].to_owned();
        Ok(Self { id: part(0), secret: part(1), pin: part(2), key: (parts.len() == 4).then(|| part(3)) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_for_a_node_is_for_that_name_alone() {
        let scope = |admits: TokenKind, node| {
            NodeScope::of(&Vec::from_iter(admits.groups().split(',').map(str::to_owned)), node)
        };
        let named = || TokenKind::Node("w1.example.com".to_owned());
        assert_eq!(
            [scope(named(), "w1.example.com"), scope(named(), "w1")],
            [NodeScope::ThisNode, NodeScope::OtherNode]
        );
        assert_eq!(
            [scope(TokenKind::Workers, "w1"), scope(TokenKind::ControlPlanes, "w1")],
            [NodeScope::Any; 2]
        );
    }

    #[test]
    fn a_token_is_read_whole_or_not_at_all() {
        let worker = format!("abc123.0123456789abcdef.{}", "5".repeat(64));
        for text in [worker.clone(), format!("{worker}.{}", "7".repeat(32))] {
            let token: Token = format!("{text}\r\n").parse().unwrap();
            assert_eq!(
                (token.to_string(), token.bearer().as_str()),
                (text.clone(), "abc123.0123456789abcdef")
            );
            assert!(text[..text.len() - 1].parse::<Token>().is_err());
        }
        assert!(
            "abc123.0123456789abcdef".parse::<Token>().is_err(),
            "a token without a pin trusts any server"
        );
    }
}
