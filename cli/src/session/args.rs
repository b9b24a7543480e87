//! The global flags (kubectl's `ConfigFlags`).

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use crate::kuberc::PluginPolicy;
use crate::time::duration;

/// Flags that choose or override parts of the kubeconfig.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Connection")]
pub(crate) struct ConnectionArgs {
    /// Kubeconfig file (default: the files in $KUBECONFIG, else ~/.kube/config).
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) kubeconfig: Option<PathBuf>,
    /// Preferences file (default: $KUBERC, else ~/.kube/kuberc). KUBERC=off ignores all preferences.
    #[arg(long, global = true, hide_short_help = true, value_name = "FILE")]
    pub(crate) kuberc: Option<PathBuf>,
    /// The preferences' policy for exec credential plugins.
    #[arg(skip)]
    pub(crate) plugin_policy: PluginPolicy,
    /// Kubeconfig context to use instead of the current one.
    #[arg(long, global = true, value_name = "NAME")]
    pub(crate) context: Option<String>,
    /// Namespace to use instead of the context's.
    #[arg(short, long, global = true, value_name = "NAME")]
    pub(crate) namespace: Option<String>,
    /// Kubeconfig cluster to use instead of the context's.
    #[arg(long, global = true, hide_short_help = true, value_name = "NAME")]
    pub(crate) cluster: Option<String>,
    /// Kubeconfig user to use instead of the context's.
    #[arg(long, global = true, hide_short_help = true, value_name = "NAME")]
    pub(crate) user: Option<String>,
    /// Address of the API server, instead of the kubeconfig's.
    #[arg(short, long, global = true, hide_short_help = true, value_name = "URL")]
    pub(crate) server: Option<String>,
    /// Bearer token, instead of the kubeconfig's credentials.
    #[arg(long, global = true, hide_short_help = true)]
    pub(crate) token: Option<String>,
    /// User name for basic authentication.
    #[arg(long, global = true, hide_short_help = true, value_name = "NAME")]
    pub(crate) username: Option<String>,
    /// Password for basic authentication.
    #[arg(long, global = true, hide_short_help = true)]
    pub(crate) password: Option<String>,
    /// Client certificate file, in PEM.
    #[arg(long, global = true, hide_short_help = true, value_name = "FILE")]
    pub(crate) client_certificate: Option<String>,
    /// Private key file for --client-certificate, in PEM.
    #[arg(long, global = true, hide_short_help = true, value_name = "FILE")]
    pub(crate) client_key: Option<String>,
    /// CA bundle that verifies the API server's certificate, in PEM.
    #[arg(long, global = true, hide_short_help = true, value_name = "FILE")]
    pub(crate) certificate_authority: Option<String>,
    /// Do not verify the API server's certificate. Anyone on the network path can then read your credentials.
    #[arg(long, global = true, hide_short_help = true, num_args = 0..=1, require_equals = true,
          default_missing_value = "true", value_name = "BOOL")]
    pub(crate) insecure_skip_tls_verify: Option<bool>,
    /// Name to expect in the server's certificate, instead of its host.
    #[arg(long, global = true, hide_short_help = true, value_name = "NAME")]
    pub(crate) tls_server_name: Option<String>,
    /// Proxy for requests to the API server, instead of the kubeconfig's: an http, https or socks5 URL.
    #[arg(long, global = true, hide_short_help = true, value_name = "URL")]
    pub(crate) proxy_url: Option<String>,
    /// User to impersonate.
    #[arg(long = "as", global = true, value_name = "USER")]
    pub(super) as_user: Option<String>,
    /// Group to impersonate; may be repeated.
    #[arg(long, global = true, hide_short_help = true, value_name = "GROUP")]
    pub(super) as_group: Vec<String>,
    /// UID to impersonate.
    #[arg(long, global = true, hide_short_help = true, value_name = "UID")]
    pub(super) as_uid: Option<String>,
    /// Extra attribute to impersonate; may be repeated.
    #[arg(long, global = true, hide_short_help = true, value_name = "KEY=VALUE")]
    pub(super) as_user_extra: Vec<String>,
    /// Timeout for each request, such as 5s; 0 for none.
    #[arg(long, global = true, hide_short_help = true, default_value = "0", value_parser = duration,
          value_name = "DURATION")]
    pub(super) request_timeout: Duration,
    /// Fail unless the API server has a Kubernetes version that this release of Windlass serves.
    #[arg(long, global = true, hide_short_help = true)]
    pub(crate) match_server_version: bool,
    /// Exit with code 1 if the API server sends a warning.
    #[arg(long, global = true, hide_short_help = true)]
    pub(crate) warnings_as_errors: bool,
    /// Verbosity: 6 logs requests, 7 also their headers, 8 also their bodies.
    #[arg(short, long, global = true, hide_short_help = true, default_value_t = 0, value_name = "LEVEL")]
    pub(super) v: u8,
    /// Accepted for compatibility: wlctl never requests compression.
    #[arg(long, global = true, hide = true)]
    disable_compression: bool,
    /// Accepted for compatibility: wlctl has no cache.
    #[arg(long, global = true, hide = true, value_name = "DIRECTORY")]
    cache_dir: Option<PathBuf>,
}

impl ConnectionArgs {
    /// The start of a command that reaches the same cluster. It repeats no password or token.
    pub(super) fn invocation(&self, has_sudo: bool) -> String {
        let kubeconfig = self.kubeconfig.as_ref().map(|path| path.display().to_string());
        let without_password = |url: &Option<String>| url.clone().filter(|url| !url.contains('@'));
        let server = without_password(&self.server);
        let proxy_url = without_password(&self.proxy_url);
        let flags = [
            ("kubeconfig", &kubeconfig),
            ("context", &self.context),
            ("cluster", &self.cluster),
            ("user", &self.user),
            ("server", &server),
            ("proxy-url", &proxy_url),
            ("tls-server-name", &self.tls_server_name),
            ("certificate-authority", &self.certificate_authority),
            ("client-certificate", &self.client_certificate),
            ("client-key", &self.client_key),
        ];

        let mut command = if has_sudo { "sudo wlctl" } else { "wlctl" }.to_owned();
        command.extend(
            flags
                .iter()
                .filter_map(|(name, value)| Some(format!(" {}", command!("--{} {}", name, value.as_ref()?)))),
        );
        command
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suggested_command_reaches_the_same_cluster_and_shows_no_token() {
        assert_eq!(ConnectionArgs::default().invocation(false), "wlctl");

        let args = ConnectionArgs {
            kubeconfig: Some("my file".into()),
            context: Some("staging".into()),
            token: Some("secret".into()),
            proxy_url: Some("http://user:secret@proxy.test".into()),
            ..ConnectionArgs::default()
        };
        assert_eq!(args.invocation(true), "sudo wlctl --kubeconfig 'my file' --context staging");
    }
}
