//! The flags, named as kube-apiserver's.

use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::{Args, Parser};
use ipnet::IpNet;
use process::flags::{ProfilingArgs, duration};
use process::jwt::Algorithm;
use process::tls::TlsArgs;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// Kubelet, proxy and agent of a node have a connection each, and one server may have to take all nodes.
pub(crate) const MAX_CONNECTIONS: usize = 100_000;
/// The default of both `--default-*-toleration-seconds`.
pub(crate) const TOLERATION_SECONDS: i64 = 300;
/// Ten years. The store limits the TTL of a lease.
const MAX_EVENT_TTL_HOURS: u64 = 87_600;

/// The Kubernetes API server: the API over REST and gRPC on one TLS port.
#[derive(Clone, Debug, Parser)]
#[command(name = "windlass-apiserver", version)]
pub(crate) struct Settings {
    /// TracingConfiguration file: the OpenTelemetry collector and the sampling rate.
    #[arg(long, value_name = "FILE")]
    pub(crate) tracing_config_file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) features: process::features::FeatureArgs,
    #[command(flatten)]
    pub(crate) store: StoreArgs,
    #[command(flatten)]
    pub(crate) serving: ServingArgs,
    #[command(flatten)]
    pub(crate) authentication: AuthenticationArgs,
    #[command(flatten)]
    pub(crate) authorization: AuthorizationArgs,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    #[command(flatten)]
    pub(crate) kubelet: KubeletArgs,
    #[command(flatten)]
    pub(crate) aggregation: AggregationArgs,
    #[command(flatten)]
    pub(crate) audit: AuditArgs,
    #[command(flatten)]
    pub(crate) log: process::logging::LogArgs,
}

/// The flags of the store connection.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Store")]
pub(crate) struct StoreArgs {
    /// Comma-separated client URLs of the store (etcd) members, such as https://10.0.0.1:2379, in order of preference.
    #[arg(long, value_delimiter = ',', required = true, value_name = "URL")]
    pub(crate) etcd_servers: Vec<String>,
    /// Comma-separated built-in resources with stores of their own, such as /events#https://a:2379;https://b:2379. All
    /// stores use the same certificates and prefix.
    #[arg(long, value_delimiter = ',', value_name = "GROUP/RESOURCE#URLS")]
    pub(crate) etcd_servers_overrides: Vec<String>,
    /// CA bundle that verifies the store's serving certificates.
    #[arg(long, value_name = "FILE")]
    pub(crate) etcd_cafile: Option<PathBuf>,
    /// Client certificate for connections to the store.
    #[arg(long, value_name = "FILE", requires = "etcd_keyfile")]
    pub(crate) etcd_certfile: Option<PathBuf>,
    /// Private key for --etcd-certfile.
    #[arg(long, value_name = "FILE")]
    pub(crate) etcd_keyfile: Option<PathBuf>,
    /// Prefix of all keys in the store.
    #[arg(long, default_value = "/registry", value_name = "PATH")]
    pub(crate) etcd_prefix: String,
    /// Interval between compactions of each store's history. 0 disables compaction.
    #[arg(long, default_value = "5m", value_name = "DURATION", value_parser = duration)]
    pub(crate) etcd_compaction_interval: Duration,
    /// Approximate limit on the history in each store: writes of half this size end a compaction interval early. A
    /// quarter of the store's quota applies if that is less. 0 is no limit.
    #[arg(long, default_value_t = 512 << 20, value_name = "BYTES")]
    pub(crate) etcd_max_history_bytes: u64,
    /// How long an Event is kept after its last write; 0 keeps Events until they are deleted.
    #[arg(long, default_value = "1h", value_name = "DURATION", value_parser = event_ttl)]
    pub(crate) event_ttl: Duration,
    /// EncryptionConfiguration file with the keys for encryption at rest.
    #[arg(long, value_name = "FILE")]
    pub(crate) encryption_provider_config: Option<PathBuf>,
    /// Reload --encryption-provider-config when the file changes.
    #[arg(long, default_value_t = false, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    pub(crate) encryption_provider_config_automatic_reload: bool,
}

/// The flags of the listener and its limits.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Serving")]
pub(crate) struct ServingArgs {
    /// IP address to listen on. `::` serves both IP families, and `0.0.0.0` only IPv4.
    #[arg(long, default_value_t = IpAddr::V4(Ipv4Addr::UNSPECIFIED), value_name = "IP")]
    pub(crate) bind_address: IpAddr,
    /// Port on which the API is served over TLS.
    #[arg(long, default_value_t = defaults::port::API_SERVER, value_name = "PORT")]
    pub(crate) secure_port: u16,
    /// IP address at which the cluster reaches this server. Defaults to --bind-address, or to the default route's
    /// address.
    #[arg(long, value_name = "IP")]
    pub(crate) advertise_address: Option<IpAddr>,
    /// Serving certificate, followed by its chain. Without it, a self-signed certificate is generated in --cert-dir.
    #[arg(long, value_name = "FILE", requires = "tls_private_key_file")]
    pub(crate) tls_cert_file: Option<PathBuf>,
    /// Private key for --tls-cert-file.
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_private_key_file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) tls: TlsArgs,
    #[command(flatten)]
    pub(crate) profiling: ProfilingArgs,
    /// Directory for the self-signed certificate that is generated without --tls-cert-file.
    #[arg(long, default_value = "/var/run/kubernetes", value_name = "DIR")]
    pub(crate) cert_dir: PathBuf,
    /// Built-in APIs to turn off or on. A key is GROUP/VERSION, GROUP/VERSION/RESOURCE, api/all, api/ga, api/beta or
    /// api/alpha. Alpha and beta APIs cannot be turned on.
    #[arg(long, value_delimiter = ',', value_name = "KEY=BOOL")]
    pub(crate) runtime_config: Vec<String>,
    /// Minimum timeout in seconds of a watch without timeoutSeconds. Each gets a random one of up to twice this.
    #[arg(long, default_value_t = 1800, value_name = "SECONDS")]
    pub(crate) min_request_timeout: u64,
    /// Timeout of requests other than watches and streams. A request's `timeout` parameter can only shorten it.
    #[arg(long, default_value = "1m", value_name = "DURATION", value_parser = duration)]
    pub(crate) request_timeout: Duration,
    /// Maximum number of concurrent watches per user.
    #[arg(long, default_value_t = 100_000, value_name = "COUNT")]
    pub(crate) max_watches_per_user: usize,
    /// How long to keep serving at shutdown after /readyz starts to fail.
    #[arg(long, default_value = "0", value_name = "DURATION", value_parser = duration)]
    pub(crate) shutdown_delay_duration: Duration,
    /// Added to --max-mutating-requests-inflight to give the concurrency limit that all priority levels share.
    #[arg(long, default_value_t = 400, value_name = "COUNT")]
    pub(crate) max_requests_inflight: usize,
    /// Added to --max-requests-inflight to give the concurrency limit that all priority levels share.
    #[arg(long, default_value_t = 200, value_name = "COUNT")]
    pub(crate) max_mutating_requests_inflight: usize,
}

/// The authentication flags.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Authentication")]
pub(crate) struct AuthenticationArgs {
    /// CA bundle that verifies client certificates.
    #[arg(long, value_name = "FILE")]
    pub(crate) client_ca_file: Option<PathBuf>,
    /// Name of the Secret in kube-system that lists revoked client certificates.
    #[arg(long, value_name = "NAME", value_parser = secret_name)]
    pub(crate) client_revocation_list: Option<String>,
    /// CSV file of static bearer tokens, one per line: token,user,uid,"group1,group2".
    #[arg(long, value_name = "FILE")]
    pub(crate) token_auth_file: Option<PathBuf>,
    /// Treat requests without credentials as system:anonymous. Always off with --authorization-mode=AlwaysAllow.
    #[arg(long, default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    pub(crate) anonymous_auth: bool,
    /// AuthenticationConfiguration file with JWT issuers and anonymous access. The issuers are reloaded when it
    /// changes.
    #[arg(long, value_name = "FILE", conflicts_with = "oidc_issuer_url")]
    pub(crate) authentication_config: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) oidc: OidcArgs,
    /// Kubeconfig of the webhook that authenticates bearer tokens that no other authenticator knows.
    #[arg(long, value_name = "FILE")]
    pub(crate) authentication_token_webhook_config_file: Option<PathBuf>,
    /// API version of the TokenReviews sent to the token authentication webhook.
    #[arg(long, default_value = "v1beta1", value_name = "VERSION", value_parser = ["v1", "v1beta1"])]
    pub(crate) authentication_token_webhook_version: String,
    /// How long to cache a response from the token authentication webhook.
    #[arg(long, default_value = "2m", value_name = "DURATION", value_parser = duration)]
    pub(crate) authentication_token_webhook_cache_ttl: Duration,
    /// Accept bootstrap tokens, which are stored as Secrets in kube-system.
    #[arg(long, default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    pub(crate) enable_bootstrap_token_auth: bool,
    /// Accepted issuers of service account tokens. New tokens get the first.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "https://kubernetes.default.svc.cluster.local",
        value_name = "URL"
    )]
    pub(crate) service_account_issuer: Vec<String>,
    /// PEM files with the keys that verify service account tokens.
    #[arg(long, value_delimiter = ',', value_name = "FILE")]
    pub(crate) service_account_key_file: Vec<PathBuf>,
    /// PEM file with the private key that signs service account tokens.
    #[arg(long, value_name = "FILE")]
    pub(crate) service_account_signing_key_file: Option<PathBuf>,
    /// Maximum lifetime of a requested service account token; 0 is no limit.
    #[arg(long, default_value = "0", value_name = "DURATION", value_parser = duration)]
    pub(crate) service_account_max_token_expiration: Duration,
    /// Extend projected service account tokens to one year, for clients that never reload them.
    #[arg(long, default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    pub(crate) service_account_extend_token_expiration: bool,
    /// Accept a non-expiring service account token only while its Secret and service account exist.
    #[arg(long, default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    pub(crate) service_account_lookup: bool,
    /// Token audiences that identify this API server. Defaults to the first --service-account-issuer.
    #[arg(long, value_delimiter = ',', value_name = "NAME")]
    pub(crate) api_audiences: Vec<String>,
    /// URL of the service account key set in the OIDC discovery document. Defaults to this server's /openid/v1/jwks.
    #[arg(long, value_name = "URL")]
    pub(crate) service_account_jwks_uri: Option<String>,
    /// CA bundle that verifies front proxies, which pass the user in request headers.
    #[arg(long, value_name = "FILE")]
    pub(crate) requestheader_client_ca_file: Option<PathBuf>,
    /// Common names allowed in a front proxy's certificate. If empty, any is allowed unless --client-ca-file verifies
    /// it too.
    #[arg(long, value_delimiter = ',', value_name = "NAME")]
    pub(crate) requestheader_allowed_names: Vec<String>,
    /// Request headers in which a front proxy passes the user's UID. The default does not apply if
    /// --requestheader-username-headers is given.
    // A proxy that was set up for kube-apiserver may pass on a client's own UID header. This flag must precede the other
    // one, or clap takes that one's default as given.
    #[arg(long, value_delimiter = ',', default_value = "X-Remote-Uid", value_name = "HEADER")]
    #[arg(default_value_if("requestheader_username_headers", clap::builder::ArgPredicate::IsPresent, None))]
    pub(crate) requestheader_uid_headers: Vec<String>,
    /// Request headers in which a front proxy passes the user name.
    #[arg(long, value_delimiter = ',', default_value = "X-Remote-User", value_name = "HEADER")]
    pub(crate) requestheader_username_headers: Vec<String>,
    /// Request headers in which a front proxy passes the user's groups.
    #[arg(long, value_delimiter = ',', default_value = "X-Remote-Group", value_name = "HEADER")]
    pub(crate) requestheader_group_headers: Vec<String>,
    /// Prefixes of the request headers in which a front proxy passes the user's extra attributes.
    #[arg(long, value_delimiter = ',', default_value = "X-Remote-Extra-", value_name = "PREFIX")]
    pub(crate) requestheader_extra_headers_prefix: Vec<String>,
}

/// The flags of a single OpenID Connect issuer.
#[derive(Args, Clone, Debug)]
pub(crate) struct OidcArgs {
    /// HTTPS URL of the OpenID Connect issuer whose ID tokens are accepted.
    #[arg(long, value_name = "URL", requires = "oidc_client_id")]
    pub(crate) oidc_issuer_url: Option<String>,
    /// Client ID that OpenID Connect tokens must have as an audience.
    #[arg(long, value_name = "ID")]
    pub(crate) oidc_client_id: Option<String>,
    /// CA bundle that verifies the OpenID Connect issuer. Defaults to the system's CAs.
    #[arg(long, value_name = "FILE")]
    pub(crate) oidc_ca_file: Option<PathBuf>,
    /// OpenID Connect claim to use as the user name.
    #[arg(long, value_name = "CLAIM", default_value = "sub")]
    pub(crate) oidc_username_claim: String,
    /// Prefix for OpenID Connect user names; `-` for none. Defaults to the issuer URL and `#`, unless the claim is
    /// `email`.
    #[arg(long, value_name = "TEXT")]
    pub(crate) oidc_username_prefix: Option<String>,
    /// OpenID Connect claim that lists the user's groups.
    #[arg(long, value_name = "CLAIM")]
    pub(crate) oidc_groups_claim: Option<String>,
    /// Prefix for OpenID Connect group names.
    #[arg(long, value_name = "TEXT")]
    pub(crate) oidc_groups_prefix: Option<String>,
    /// Claims that OpenID Connect tokens must have, with their required values.
    #[arg(long, value_delimiter = ',', value_name = "CLAIM=VALUE", value_parser = claim)]
    pub(crate) oidc_required_claim: Vec<(String, String)>,
    /// Accepted signing algorithms of OpenID Connect tokens.
    #[arg(long, value_delimiter = ',', value_name = "ALGORITHM", default_value = "RS256", value_parser = signing)]
    pub(crate) oidc_signing_algs: Vec<Algorithm>,
}

/// The authorization and admission flags.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Authorization and admission")]
pub(crate) struct AuthorizationArgs {
    /// Ordered list of authorizers, from: Node, RBAC, Webhook, AlwaysAllow, AlwaysDeny.
    #[arg(long, value_delimiter = ',', default_value = "Node,RBAC", value_name = "MODE")]
    pub(crate) authorization_mode: Vec<String>,
    /// AuthorizationConfiguration file, instead of --authorization-mode and the --authorization-webhook-* flags.
    /// Reloaded when it changes.
    #[arg(long, value_name = "FILE", conflicts_with_all = [
        "authorization_mode",
        "authorization_webhook_config_file",
        "authorization_webhook_version",
        "authorization_webhook_cache_authorized_ttl",
        "authorization_webhook_cache_unauthorized_ttl",
    ])]
    pub(crate) authorization_config: Option<PathBuf>,
    /// Kubeconfig of the authorization webhook, for --authorization-mode=Webhook.
    #[arg(long, value_name = "FILE")]
    pub(crate) authorization_webhook_config_file: Option<PathBuf>,
    /// API version of the SubjectAccessReviews sent to the authorization webhook.
    #[arg(long, default_value = "v1beta1", value_name = "VERSION", value_parser = ["v1", "v1beta1"])]
    pub(crate) authorization_webhook_version: String,
    /// How long to cache an approval from the authorization webhook.
    #[arg(long, default_value = "5m", value_name = "DURATION", value_parser = duration)]
    pub(crate) authorization_webhook_cache_authorized_ttl: Duration,
    /// How long to cache a denial from the authorization webhook.
    #[arg(long, default_value = "30s", value_name = "DURATION", value_parser = duration)]
    pub(crate) authorization_webhook_cache_unauthorized_ttl: Duration,
    /// Admission plugins to enable in addition to the default ones.
    #[arg(long, value_delimiter = ',', value_name = "PLUGIN")]
    pub(crate) enable_admission_plugins: Vec<String>,
    /// Default admission plugins to disable.
    #[arg(long, value_delimiter = ',', value_name = "PLUGIN")]
    pub(crate) disable_admission_plugins: Vec<String>,
    /// AdmissionConfiguration file with the settings of admission plugins.
    #[arg(long, value_name = "FILE")]
    pub(crate) admission_control_config_file: Option<PathBuf>,
    /// How long a new pod tolerates a node that is not ready, unless it has its own toleration for that.
    #[arg(long, default_value_t = TOLERATION_SECONDS, value_name = "SECONDS")]
    pub(crate) default_not_ready_toleration_seconds: i64,
    /// How long a new pod tolerates an unreachable node, unless it has its own toleration for that.
    #[arg(long, default_value_t = TOLERATION_SECONDS, value_name = "SECONDS")]
    pub(crate) default_unreachable_toleration_seconds: i64,
    /// Allow privileged containers.
    #[arg(long, default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    pub(crate) allow_privileged: bool,
    /// Also project the ConfigMap `openshift-service-ca.crt` into each pod's token volume. Needs
    /// `--controllers=*,service-ca-certificate-publisher-controller` on the controller manager.
    #[arg(long, default_value_t = false, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    pub(crate) service_account_service_ca: bool,
}

/// The flags of Service IP and port allocation.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Services")]
pub(crate) struct ClusterArgs {
    /// CIDRs from which Services get their cluster IPs: one, or one per IP family.
    #[arg(long, value_delimiter = ',', default_value = "10.96.0.0/16", value_name = "CIDR")]
    pub(crate) service_cluster_ip_range: Vec<IpNet>,
    /// Range from which Services get their node ports.
    #[arg(long, default_value = defaults::port::NODE_PORT_RANGE, value_name = "FIRST-LAST", value_parser = port_range)]
    pub(crate) service_node_port_range: (u16, u16),
}

/// The flags of connections to kubelets.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Kubelets")]
pub(crate) struct KubeletArgs {
    /// Client certificate for connections to kubelets.
    #[arg(long, value_name = "FILE", requires = "kubelet_client_key")]
    pub(crate) kubelet_client_certificate: Option<PathBuf>,
    /// Private key for --kubelet-client-certificate.
    #[arg(long, value_name = "FILE")]
    pub(crate) kubelet_client_key: Option<PathBuf>,
    /// CA bundle that verifies kubelet serving certificates. Without it, they are not verified.
    #[arg(long, value_name = "FILE")]
    pub(crate) kubelet_certificate_authority: Option<PathBuf>,
    /// Node address types to use for connections to kubelets, in order of preference.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "InternalIP,ExternalIP,Hostname",
        value_name = "TYPE"
    )]
    pub(crate) kubelet_preferred_address_types: Vec<String>,
}

/// The flags of the aggregation layer.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Aggregation")]
pub(crate) struct AggregationArgs {
    /// Client certificate for connections to aggregated API servers. Reloaded when it changes.
    #[arg(long, value_name = "FILE", requires = "proxy_client_key_file")]
    pub(crate) proxy_client_cert_file: Option<PathBuf>,
    /// Private key for --proxy-client-cert-file.
    #[arg(long, value_name = "FILE")]
    pub(crate) proxy_client_key_file: Option<PathBuf>,
    /// Connect to an aggregated API server's endpoint instead of its cluster IP, which needs a service proxy on this
    /// host.
    #[arg(long, default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    pub(crate) enable_aggregator_routing: bool,
    /// Respond with 502 instead of passing on a redirect from an aggregated API server.
    #[arg(long, default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    pub(crate) aggregator_reject_forwarding_redirect: bool,
    /// Serve metrics.k8s.io from the kubelets, unless an APIService or a CRD has that group.
    #[arg(long, default_value_t = false, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    pub(crate) resource_metrics: bool,
}

/// The audit flags.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Audit")]
pub(crate) struct AuditArgs {
    /// Audit policy file (audit.k8s.io/v1). Without it, nothing is audited.
    #[arg(long, value_name = "FILE")]
    pub(crate) audit_policy_file: Option<PathBuf>,
    /// File to write audit events to, one per line; `-` is standard output.
    #[arg(long, value_name = "FILE")]
    pub(crate) audit_log_path: Option<PathBuf>,
    /// Size in megabytes at which the audit log is rotated; 0 disables rotation.
    #[arg(long, default_value_t = 100, value_name = "MB")]
    pub(crate) audit_log_maxsize: u64,
    /// Number of rotated audit logs to keep; 0 keeps all.
    #[arg(long, default_value_t = 0, value_name = "COUNT")]
    pub(crate) audit_log_maxbackup: usize,
    /// Days to keep rotated audit logs; 0 keeps them regardless of age.
    #[arg(long, default_value_t = 0, value_name = "DAYS")]
    pub(crate) audit_log_maxage: u32,
    /// Compress rotated audit logs with gzip.
    #[arg(long, default_value_t = false, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    pub(crate) audit_log_compress: bool,
    /// Kubeconfig of the webhook that receives audit events.
    #[arg(long, value_name = "FILE")]
    pub(crate) audit_webhook_config_file: Option<PathBuf>,
    /// Number of audit events to buffer for the webhook; further ones are dropped.
    #[arg(long, default_value_t = 10_000, value_name = "COUNT")]
    pub(crate) audit_webhook_batch_buffer_size: usize,
    /// Maximum number of audit events in one batch for the webhook.
    #[arg(long, default_value_t = 400, value_name = "COUNT")]
    pub(crate) audit_webhook_batch_max_size: usize,
    /// How long to wait before sending an incomplete batch to the audit webhook.
    #[arg(long, default_value = "30s", value_name = "DURATION", value_parser = duration)]
    pub(crate) audit_webhook_batch_max_wait: Duration,
}

/// Reads a text file that a flag names.
pub(crate) fn read_file(path: &Path) -> anyhow::Result<String> {
    input::read(path).with_context(|| format!("cannot read {}", path.display()))
}

/// Reads a YAML or JSON configuration file.
pub(crate) fn read_document(path: &Path) -> anyhow::Result<Value> {
    let text = read_file(path)?;
    api::yaml::from_str(&text).with_context(|| format!("in {}", path.display()))
}

/// The fields of a document besides its `kind` and `apiVersion`, which must be the given ones.
pub(crate) fn typed<T: DeserializeOwned>(
    mut document: Value,
    kind: &str,
    versions: &[impl AsRef<str>],
) -> anyhow::Result<T> {
    let mut take =
        |field| document.as_object_mut().and_then(|fields| fields.remove(field)).unwrap_or_default();
    let (found, version) = (take("kind"), take("apiVersion"));
    ensure!(
        found == kind && versions.iter().any(|known| version == known.as_ref()),
        "the document must have kind {kind} and apiVersion {}",
        versions[0].as_ref()
    );
    Ok(serde_json::from_value(document)?)
}

fn event_ttl(text: &str) -> Result<Duration, String> {
    let ttl = duration(text)?;
    let range = Duration::from_secs(1)..=Duration::from_secs(MAX_EVENT_TTL_HOURS * 3600);
    let is_valid = ttl.is_zero() || range.contains(&ttl);
    is_valid.then_some(ttl).ok_or_else(|| format!("it must be 0, or from 1s to {MAX_EVENT_TTL_HOURS}h"))
}

/// Parses an asymmetric signing algorithm. With a shared secret, whoever verifies could also sign.
fn signing(text: &str) -> Result<Algorithm, String> {
    let found = text.parse().ok().filter(|_| ["RS", "ES", "PS"].iter().any(|kind| text.starts_with(kind)));
    found.ok_or_else(|| "must be RS, ES or PS with 256, 384 or 512".to_owned())
}

fn claim(text: &str) -> Result<(String, String), String> {
    let (claim, value) = text.split_once('=').ok_or("expected claim=value")?;
    Ok((claim.to_owned(), value.to_owned()))
}

fn port_range(text: &str) -> Result<(u16, u16), String> {
    let (first, last) = text.split_once('-').ok_or("expected a range such as 30000-32767")?;
    let parse =
        |text: &str| text.parse::<u16>().map_err(|error| format!("{text:?} is not a valid port: {error}"));
    let (first, last) = (parse(first)?, parse(last)?);
    if first == 0 || first > last {
        Err("the first port must not be above the last".to_owned())
    } else {
        Ok((first, last))
    }
}

impl Settings {
    /// The audiences that tokens for this server carry.
    pub(crate) fn audiences(&self) -> &[String] {
        let own = &self.authentication.api_audiences;
        if own.is_empty() { &self.authentication.service_account_issuer[..1] } else { own }
    }
}

fn secret_name(name: &str) -> Result<String, &'static str> {
    let is_valid =
        !name.is_empty() && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.'));
    is_valid.then(|| name.to_owned()).ok_or("expected the name of a Secret, without a namespace")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn issuers_sign_by_keys_of_their_own() {
        for (algorithm, is_good) in [("RS256", true), ("ES384", true), ("HS256", false), ("none", false)] {
            assert_eq!(signing(algorithm).is_ok(), is_good, "{algorithm}");
        }
    }
}
