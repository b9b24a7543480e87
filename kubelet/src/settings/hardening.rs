//! The flags that the CIS Kubernetes Benchmark names, beside those of certificates and PIDs.

use std::time::Duration;

use clap::ArgAction;
use process::flags::duration;

use super::BooleanFlag;

/// Flags that restrict pods and the kubelet API.
#[derive(Clone, Debug, clap::Args)]
#[group(id = "hardening")]
pub(crate) struct Flags {
    /// Give containers that name no seccomp profile the runtime's default one, instead of none.
    #[arg(long, action = ArgAction::Set, default_value_t = false, boolean())]
    pub(crate) seccomp_default: bool,
    /// Fail at startup if the kernel's tunables differ from what Kubernetes expects, instead of setting them.
    #[arg(long, action = ArgAction::Set, default_value_t = false, boolean())]
    pub(crate) protect_kernel_defaults: bool,
    /// Set the kernel's tunables to what Kubernetes expects. The host then reboots after a kernel oops or panic.
    #[arg(long, action = ArgAction::Set, default_value_t = false, boolean())]
    pub(crate) set_kernel_tunables: bool,
    /// Create the iptables chains KUBE-FIREWALL and KUBE-IPTABLES-HINT, if iptables is installed.
    #[arg(long, action = ArgAction::Set, default_value_t = false, boolean())]
    pub(crate) make_iptables_util_chains: bool,
    /// Request the kubelet API's certificate from the cluster, and a new one before it expires.
    #[arg(long, action = ArgAction::Set, default_value_t = false, boolean())]
    pub(crate) rotate_server_certificates: bool,
    /// How long an exec, attach or port-forward connection may be idle; 0 for no limit.
    #[arg(long, value_name = "TIME", default_value = "4h", value_parser = duration)]
    pub(crate) streaming_connection_idle_timeout: Duration,
    /// Maximum number of events written per second; 0 for no limit.
    #[arg(long, value_name = "COUNT", default_value_t = 50)]
    pub(crate) event_qps: u32,
    /// Maximum number of events written in a burst above --event-qps.
    #[arg(long, value_name = "COUNT", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) event_burst: u32,
    /// Unauthenticated read-only port. Only 0, which disables it, is supported.
    #[arg(long, value_name = "PORT", value_parser = ["0"])]
    read_only_port: Option<String>,
    /// Whether the kubelet API serves anonymous requests. Only false is supported.
    #[arg(long, value_parser = ["false"], boolean())]
    anonymous_auth: Option<String>,
    /// Whether bearer tokens are authenticated by TokenReview. Only true is supported.
    #[arg(long, value_parser = ["true"], boolean())]
    authentication_token_webhook: Option<String>,
    /// Authorization mode of the kubelet API. Only Webhook, which uses SubjectAccessReview, is supported.
    #[arg(long, value_name = "MODE", value_parser = ["Webhook"])]
    authorization_mode: Option<String>,
}
