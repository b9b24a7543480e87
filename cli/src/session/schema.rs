//! The types of a kubeconfig's cluster and user (client-go's `clientcmd/api/v1`). Unknown fields are allowed.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

#[derive(Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Cluster {
    pub(super) server: Option<String>,
    pub(super) tls_server_name: Option<String>,
    pub(super) certificate_authority: Option<String>,
    pub(super) certificate_authority_data: Option<String>,
    pub(super) insecure_skip_tls_verify: Option<bool>,
    pub(super) proxy_url: Option<String>,
    pub(super) extensions: Option<Vec<NamedExtension>>,
    #[expect(dead_code, reason = "only validated")]
    disable_compression: Option<bool>,
}

#[derive(Deserialize)]
pub(super) struct NamedExtension {
    pub(super) name: String,
    pub(super) extension: Value,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
#[expect(dead_code, reason = "credentials are validated here, and read from the JSON")]
pub(super) struct AuthInfo {
    pub(super) r#as: Option<String>,
    pub(super) as_uid: Option<String>,
    pub(super) as_groups: Option<Vec<String>>,
    pub(super) as_user_extra: Option<BTreeMap<String, Vec<String>>>,
    client_certificate: Option<String>,
    client_certificate_data: Option<String>,
    client_key: Option<String>,
    client_key_data: Option<String>,
    token: Option<String>,
    #[serde(rename = "tokenFile")]
    token_file: Option<String>,
    username: Option<String>,
    password: Option<String>,
    auth_provider: Option<AuthProviderConfig>,
    exec: Option<ExecConfig>,
    extensions: Option<Vec<NamedExtension>>,
}

#[derive(Deserialize)]
#[expect(dead_code, reason = "only validated")]
struct AuthProviderConfig {
    name: String,
    config: Option<BTreeMap<String, String>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ExecConfig {
    pub(super) command: Option<String>,
    pub(super) args: Option<Vec<String>>,
    pub(super) env: Option<Vec<BTreeMap<String, String>>>,
    pub(super) api_version: Option<String>,
    pub(super) install_hint: Option<String>,
    #[serde(default)]
    pub(super) provide_cluster_info: bool,
    pub(super) interactive_mode: Option<ExecInteractiveMode>,
}

#[derive(Deserialize)]
pub(super) enum ExecInteractiveMode {
    Never,
    IfAvailable,
    Always,
}
