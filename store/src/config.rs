//! Flags and environment, named as etcd's.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::{Args, ValueEnum};
use process::flags::duration;
use thiserror::Error;

use crate::auth::TokenKind;
use crate::compaction::CompactionMode;
use crate::engine::EngineKind;

/// Whether a member creates a cluster or joins one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum ClusterState {
    /// All members of --initial-cluster start together.
    #[default]
    New,
    /// The member was added to a running cluster.
    Existing,
}

/// The flags of a member.
#[derive(Args, Clone, Debug)]
pub struct Config {
    /// Name of this member, unique in the cluster.
    #[arg(long, env = "ETCD_NAME", default_value = "default")]
    pub name: String,
    /// Directory for the member's data. [default: NAME.etcd]
    #[arg(long, env = "ETCD_DATA_DIR", value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Directory for the write-ahead log, if that is to have a disk of its own. [default: DATA_DIR/wal]
    #[arg(long, env = "ETCD_WAL_DIR", value_name = "DIR")]
    pub wal_dir: Option<PathBuf>,
    /// URLs to listen on for clients.
    #[arg(
        long,
        env = "ETCD_LISTEN_CLIENT_URLS",
        value_name = "URL,..",
        value_delimiter = ',',
        default_value = "http://localhost:2379"
    )]
    pub listen_client_urls: Vec<Url>,
    /// Client URLs that this member publishes to the cluster.
    #[arg(
        long,
        env = "ETCD_ADVERTISE_CLIENT_URLS",
        value_name = "URL,..",
        value_delimiter = ',',
        default_value = "http://localhost:2379"
    )]
    pub advertise_client_urls: Vec<Url>,
    /// URLs to listen on for other members.
    #[arg(
        long,
        env = "ETCD_LISTEN_PEER_URLS",
        value_name = "URL,..",
        value_delimiter = ',',
        default_value = "http://localhost:2380"
    )]
    pub listen_peer_urls: Vec<Url>,
    /// Peer URLs at which other members reach this one.
    #[arg(
        long,
        env = "ETCD_INITIAL_ADVERTISE_PEER_URLS",
        value_name = "URL,..",
        value_delimiter = ',',
        default_value = "http://localhost:2380"
    )]
    pub initial_advertise_peer_urls: Vec<Url>,
    /// Initial members and their peer URLs; a name may occur with several URLs. [default: this member alone]
    #[arg(long, env = "ETCD_INITIAL_CLUSTER", value_name = "NAME=URL,..", value_delimiter = ',')]
    pub initial_cluster: Vec<NamedUrl>,
    /// Old and new peer URLs of members that have moved, this one included. With them the members regain the quorum
    /// that a member update needs.
    #[arg(long, value_name = "OLD=NEW,..", value_delimiter = ',')]
    pub moved_peer_urls: Vec<NamedUrl>,
    /// Whether the cluster is new or the member joins an existing one.
    #[arg(long, env = "ETCD_INITIAL_CLUSTER_STATE", value_enum, default_value = "new")]
    pub initial_cluster_state: ClusterState,
    /// Reject membership changes that would leave too few started members for a quorum.
    #[arg(long, env = "ETCD_STRICT_RECONFIG_CHECK", num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value = "true", action = clap::ArgAction::Set, value_name = "BOOL")]
    pub strict_reconfig_check: bool,
    /// Token that distinguishes clusters with the same initial members.
    #[arg(long, env = "ETCD_INITIAL_CLUSTER_TOKEN", value_name = "TOKEN", default_value = "etcd-cluster")]
    pub initial_cluster_token: String,

    /// Snapshot that a new cluster begins with, the same for each of its members. `etcdctl snapshot save`
    /// makes one.
    #[arg(long, env = "WINDLASS_STORE_INITIAL_SNAPSHOT", value_name = "FILE")]
    pub initial_snapshot: Option<PathBuf>,

    /// TLS certificate for the client URLs.
    #[arg(long, env = "ETCD_CERT_FILE", value_name = "PEM")]
    pub cert_file: Option<PathBuf>,
    /// Private key for --cert-file.
    #[arg(long, env = "ETCD_KEY_FILE", value_name = "PEM")]
    pub key_file: Option<PathBuf>,
    /// CA that client certificates must come from. With it, clients without one are rejected.
    #[arg(long, env = "ETCD_TRUSTED_CA_FILE", value_name = "PEM")]
    pub trusted_ca_file: Option<PathBuf>,
    /// Use the common name of a client's certificate as its user. Needs --trusted-ca-file.
    #[arg(long, env = "ETCD_CLIENT_CERT_AUTH", num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value = "false", action = clap::ArgAction::Set, value_name = "BOOL")]
    pub client_cert_auth: bool,
    /// Type of auth token: simple, or
    /// jwt,sign-method=RS256,priv-key=FILE,pub-key=FILE,ttl=10m, the same for all members.
    #[arg(long, env = "ETCD_AUTH_TOKEN", value_name = "KIND", default_value = "simple")]
    pub auth_token: TokenKind,
    /// Seconds after which an unused simple auth token expires.
    #[arg(long, env = "ETCD_AUTH_TOKEN_TTL", value_name = "SECONDS", default_value_t = 300)]
    pub auth_token_ttl: u64,
    /// The bcrypt cost of password hashes; each step doubles the time.
    #[arg(long, env = "ETCD_BCRYPT_COST", value_name = "COST", default_value_t = 10, value_parser = clap::value_parser!(u32).range(4..=31))]
    pub bcrypt_cost: u32,
    /// TLS certificate for connections to and from other members.
    #[arg(long, env = "ETCD_PEER_CERT_FILE", value_name = "PEM")]
    pub peer_cert_file: Option<PathBuf>,
    /// Private key for --peer-cert-file.
    #[arg(long, env = "ETCD_PEER_KEY_FILE", value_name = "PEM")]
    pub peer_key_file: Option<PathBuf>,
    /// CA that members' certificates must come from. With it, members without one are rejected.
    #[arg(long, env = "ETCD_PEER_TRUSTED_CA_FILE", value_name = "PEM")]
    pub peer_trusted_ca_file: Option<PathBuf>,
    /// Require client certificates from other members. Needs --peer-trusted-ca-file.
    #[arg(long, env = "ETCD_PEER_CLIENT_CERT_AUTH", num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value = "false", action = clap::ArgAction::Set, value_name = "BOOL")]
    pub peer_client_cert_auth: bool,
    /// Oldest version of TLS that is accepted from clients and members.
    #[arg(long, env = "ETCD_TLS_MIN_VERSION", value_enum, default_value = "TLS1.2")]
    pub tls_min_version: TlsVersion,
    /// Cipher suites accepted with TLS 1.2, by their IANA names. [default: all with ECDHE and GCM or ChaCha20]
    #[arg(long, env = "ETCD_CIPHER_SUITES", value_name = "NAME,..", value_delimiter = ',')]
    pub cipher_suites: Vec<String>,

    /// URLs that serve /health and /metrics, in addition to the client URLs.
    #[arg(long, env = "ETCD_LISTEN_METRICS_URLS", value_name = "URL,..", value_delimiter = ',')]
    pub listen_metrics_urls: Vec<Url>,
    /// Level of metrics; extensive adds a latency histogram for each gRPC method.
    #[arg(long, env = "ETCD_METRICS", value_parser = ["basic", "extensive"], default_value = "basic")]
    pub metrics: String,
    /// Raft heartbeat interval in milliseconds.
    #[arg(long, env = "ETCD_HEARTBEAT_INTERVAL", value_name = "MS", default_value_t = 100)]
    pub heartbeat_interval: u64,
    /// Raft election timeout in milliseconds.
    #[arg(long, env = "ETCD_ELECTION_TIMEOUT", value_name = "MS", default_value_t = 1000)]
    pub election_timeout: u64,
    /// Let the leader serve linearizable reads from its lease, without a ReadIndex round. They may then be stale after
    /// it was paused or partitioned.
    #[arg(long, env = "WINDLASS_STORE_LEASE_READS")]
    pub lease_reads: bool,
    /// Interval of progress notifications for idle watches that request them.
    #[arg(long, alias = "experimental-watch-progress-notify-interval", env = "ETCD_WATCH_PROGRESS_NOTIFY_INTERVAL", value_name = "DURATION", value_parser = duration, default_value = "10m")]
    pub watch_progress_notify_interval: Duration,
    /// Bytes of keys and values at which the history is compacted or, if live data takes over three quarters of them,
    /// the NOSPACE alarm stops writes; 0 means 8 GiB.
    #[arg(long, env = "ETCD_QUOTA_BACKEND_BYTES", value_name = "BYTES", default_value_t = 0)]
    pub quota_backend_bytes: usize,
    /// Maximum size of a request in bytes.
    #[arg(long, env = "ETCD_MAX_REQUEST_BYTES", value_name = "BYTES", default_value_t = 3 << 19)]
    pub max_request_bytes: usize,
    /// Maximum number of operations in a transaction.
    #[arg(long, env = "ETCD_MAX_TXN_OPS", value_name = "COUNT", default_value_t = 128)]
    pub max_txn_ops: usize,
    /// Whether --auto-compaction-retention is a period or a number of revisions.
    #[arg(long, env = "ETCD_AUTO_COMPACTION_MODE", value_enum, default_value = "periodic")]
    pub auto_compaction_mode: CompactionMode,
    /// History to keep: a duration such as 30m or a number of hours, or a number of revisions. 0 keeps
    /// all until a client compacts, as API servers do.
    #[arg(long, env = "ETCD_AUTO_COMPACTION_RETENTION", value_name = "AMOUNT", default_value = "0")]
    pub auto_compaction_retention: String,
    /// At startup, compare the hash of keys and values with the other members, and exit if all of them differ.
    #[arg(long, alias = "experimental-initial-corrupt-check", env = "ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK", num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value = "false", action = clap::ArgAction::Set, value_name = "BOOL")]
    initial_corrupt_check: bool,
    /// etcd's feature gates. InitialCorruptCheck=true equals --initial-corrupt-check; others are ignored with a
    /// warning.
    #[arg(long, env = "ETCD_FEATURE_GATES", value_name = "GATE=BOOL,..", value_delimiter = ',')]
    feature_gates: Vec<String>,
    /// Storage engine for checkpoints. sled is beta software, and not recommended.
    #[arg(long, env = "WINDLASS_STORE_ENGINE", value_enum, default_value = "files")]
    pub engine: EngineKind,
    /// Start as root, give the data directory to this user and group ID unless it has it, and then run as that ID.
    /// Certificates and keys must be readable by it.
    #[arg(long, value_name = "UID", value_parser = clap::value_parser!(u32).range(1..i64::from(u32::MAX)))]
    pub(crate) run_as_user: Option<u32>,
    #[command(flatten)]
    ignored: IgnoredFlags,
}

/// Flags of etcd for what this store always does, or never needs. They are accepted, with a warning, so that manifests
/// written for etcd work as they are.
#[derive(Args, Clone, Debug)]
struct IgnoredFlags {
    #[arg(long, hide = true)]
    max_snapshots: Option<String>,
    #[arg(long, hide = true)]
    max_wals: Option<String>,
    #[arg(long, hide = true)]
    snapshot_count: Option<String>,
    #[arg(long, hide = true, num_args = 0..=1, default_missing_value = "true")]
    pre_vote: Option<String>,
    #[arg(long, hide = true)]
    logger: Option<String>,
    #[arg(long, hide = true)]
    log_outputs: Option<String>,
    /// The store never generates self-signed certificates.
    #[arg(long, hide = true, num_args = 0..=1, default_missing_value = "true", value_parser = ["false"])]
    auto_tls: Option<String>,
    #[arg(long, hide = true, num_args = 0..=1, default_missing_value = "true", value_parser = ["false"])]
    peer_auto_tls: Option<String>,
}

impl Config {
    /// The data directory, with its default.
    pub fn data_dir(&self) -> PathBuf {
        self.data_dir.clone().unwrap_or_else(|| format!("{}.etcd", self.name).into())
    }

    /// Whether the initial corruption check is on.
    pub(crate) fn checks_for_corruption(&self) -> bool {
        self.initial_corrupt_check || self.feature_gates.iter().any(|gate| gate == "InitialCorruptCheck=true")
    }

    /// The flags that were given and have no effect, each with the reason.
    pub(crate) fn ignored_flags(&self) -> Vec<String> {
        let etcd = &self.ignored;
        let is_not =
            |value: &Option<String>, actual: &str| value.as_ref().is_some_and(|value| value != actual);
        let flags = [
            (
                etcd.snapshot_count.is_some(),
                "--snapshot-count",
                "checkpoints are written by the size of the WAL",
            ),
            (etcd.max_snapshots.is_some(), "--max-snapshots", "two checkpoints are kept"),
            (
                etcd.max_wals.is_some(),
                "--max-wals",
                "WAL segments are kept until the older checkpoint covers them",
            ),
            (is_not(&etcd.pre_vote, "true"), "--pre-vote", "pre-vote is always on"),
            (etcd.logger.is_some(), "--logger", "--logging-format selects the log format"),
            (is_not(&etcd.log_outputs, "stderr"), "--log-outputs", "logs go to standard error"),
        ];
        let flags = flags.into_iter().filter(|(is_given, ..)| *is_given);
        let gates = self
            .feature_gates
            .iter()
            .filter(|gate| !gate.is_empty() && !gate.starts_with("InitialCorruptCheck="));
        flags
            .map(|(_, flag, why)| format!("{flag} is ignored: {why}"))
            .chain(
                gates.map(|gate| {
                    format!("--feature-gates={gate} is ignored: only InitialCorruptCheck is known")
                }),
            )
            .collect()
    }

    /// The WAL directory, with its default.
    pub fn wal_dir(&self) -> PathBuf {
        self.wal_dir.clone().unwrap_or_else(|| self.data_dir().join("wal"))
    }

    /// The members to start with, by name, each with its peer URLs.
    pub fn members(&self) -> BTreeMap<String, Vec<String>> {
        let mut members: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for member in &self.initial_cluster {
            members.entry(member.name.clone()).or_default().push(member.url.to_string());
        }
        if members.is_empty() {
            members.insert(self.name.clone(), texts(&self.initial_advertise_peer_urls));
        }
        members
    }

    /// The new URLs of `--moved-peer-urls`, by old URL.
    pub(crate) fn moved_urls(&self) -> BTreeMap<String, String> {
        self.moved_peer_urls.iter().map(|moved| (moved.name.clone(), moved.url.to_string())).collect()
    }
}

/// Formats URLs as strings.
pub(crate) fn texts(urls: &[Url]) -> Vec<String> {
    urls.iter().map(ToString::to_string).collect()
}

/// `http://host:port` or `https://host:port`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Url {
    /// Whether the scheme is https.
    pub tls: bool,
    host_port: String,
}

/// What is wrong with a URL.
#[derive(Debug, Error, PartialEq, Eq)]
pub enum UrlError {
    /// Neither http nor https.
    #[error("must begin with http:// or https://")]
    Scheme,
    /// No port, or more than host and port.
    #[error("must be scheme://host:port and nothing more")]
    Form,
    /// No equals sign.
    #[error("must be name=url")]
    Name,
}

impl FromStr for Url {
    type Err = UrlError;

    fn from_str(text: &str) -> Result<Self, UrlError> {
        let text = text.trim();
        let http = text.strip_prefix("http://").map(|rest| (false, rest));
        let (tls, rest) = http
            .or_else(|| text.strip_prefix("https://").map(|rest| (true, rest)))
            .ok_or(UrlError::Scheme)?;
        let host_port = rest.strip_suffix('/').unwrap_or(rest);
        let (host, port) = host_port.rsplit_once(':').ok_or(UrlError::Form)?;
        if host.is_empty() || port.parse::<u16>().is_err() || host.contains(['/', '?', '#', '@']) {
            return Err(UrlError::Form);
        }
        Ok(Self { tls, host_port: host_port.to_owned() })
    }
}

impl std::fmt::Display for Url {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{}://{}", if self.tls { "https" } else { "http" }, self.host_port)
    }
}

impl Url {
    /// Returns `host:port`.
    pub(crate) fn host_port(&self) -> &str {
        &self.host_port
    }

    /// The address to listen on.
    pub fn address(&self) -> std::io::Result<SocketAddr> {
        let mut found = self.host_port.to_socket_addrs()?;
        found.next().ok_or_else(|| std::io::Error::other(format!("{} has no address", self.host_port)))
    }
}

/// A peer URL, after its member's name or the URL that it replaces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedUrl {
    name: String,
    url: Url,
}

impl FromStr for NamedUrl {
    type Err = UrlError;

    fn from_str(text: &str) -> Result<Self, UrlError> {
        let (name, url) = text.trim().split_once('=').ok_or(UrlError::Name)?;
        Ok(Self { name: name.to_owned(), url: url.parse()? })
    }
}

/// A version of TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum TlsVersion {
    /// RFC 5246.
    #[value(name = "TLS1.2")]
    V1_2,
    /// RFC 8446.
    #[value(name = "TLS1.3")]
    V1_3,
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::Config;

    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        config: Config,
    }

    /// What kubeadm writes into etcd's manifest, and what people add.
    #[test]
    fn takes_the_flags_of_upstream_manifests() {
        let flags = "etcd --advertise-client-urls=https://10.0.0.1:2379 --cert-file=/pki/server.crt \
            --client-cert-auth=true --data-dir=/var/lib/etcd --feature-gates=InitialCorruptCheck=true \
            --initial-advertise-peer-urls=https://10.0.0.1:2380 --initial-cluster=n=https://10.0.0.1:2380 \
            --key-file=/pki/server.key --listen-client-urls=https://127.0.0.1:2379,https://10.0.0.1:2379 \
            --listen-metrics-urls=http://127.0.0.1:2381 --listen-peer-urls=https://10.0.0.1:2380 --name=n \
            --peer-cert-file=/pki/peer.crt --peer-client-cert-auth=true --peer-key-file=/pki/peer.key \
            --peer-trusted-ca-file=/pki/ca.crt --snapshot-count=10000 --trusted-ca-file=/pki/ca.crt \
            --watch-progress-notify-interval=10m0s --experimental-initial-corrupt-check=true \
            --max-wals=5 --max-snapshots=5";
        let config = Flags::parse_from(flags.split_whitespace()).config;
        assert!(config.client_cert_auth && config.peer_client_cert_auth);
        assert_eq!(config.listen_client_urls.len(), 2);
    }

    #[test]
    fn flags_without_effect_are_named() {
        let ignored = |flags: &str| {
            let warnings = Flags::parse_from(format!("etcd {flags}").split(' ')).config.ignored_flags();
            Vec::from_iter(warnings.iter().filter_map(|one| one.split(' ').next())).join(" ")
        };
        assert_eq!(ignored("--pre-vote --log-outputs=stderr --feature-gates=InitialCorruptCheck=true"), "");
        assert_eq!(
            ignored(
                "--snapshot-count=1 --max-snapshots=1 --max-wals=1 --pre-vote=false --logger=zap --log-outputs=/f --feature-gates=A=true"
            ),
            "--snapshot-count --max-snapshots --max-wals --pre-vote --logger --log-outputs --feature-gates=A=true"
        );
    }
}
