//! Exec credential plugins (`client.authentication.k8s.io`).

use std::io::{ErrorKind, IsTerminal};
use std::process::Stdio;

use anyhow::{Context, Result, bail, ensure};
use api::yaml::confidential::from_value;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use serde_json::{Value, json};
use tokio::process::Command;

use super::schema::{ExecConfig, ExecInteractiveMode};
use super::settings::Settings;
use crate::lookup::Lookup;

const V1: &str = "client.authentication.k8s.io/v1";
const V1BETA1: &str = "client.authentication.k8s.io/v1beta1";
/// The extension of a cluster that is meant for the plugin.
const EXTENSION: &str = "client.authentication.k8s.io/exec";

/// A credential that an exec plugin or an auth provider has issued.
#[derive(Debug, PartialEq)]
pub(super) struct Credential {
    pub(super) token: Option<String>,
    /// Certificate and key, PEM.
    pub(super) identity: Option<(Vec<u8>, Vec<u8>)>,
    pub(super) expiry: Option<Timestamp>,
}

/// Checks the part of the plugin's configuration that kubectl checks while it loads the kubeconfig.
pub(super) fn validate(settings: &Settings) -> Result<()> {
    let exec = &settings.resolved.user["exec"];
    ensure!(
        exec["apiVersion"] != V1 || exec.has("interactiveMode"),
        "interactiveMode must be specified for {} to use exec authentication plugin",
        settings.user
    );
    Ok(())
}

/// Runs the exec plugin. It inherits standard error, and standard input if it is interactive.
pub(super) async fn run(settings: &Settings) -> Result<Credential> {
    let exec = from_value::<ExecConfig>(&settings.resolved.user["exec"])?;
    let name = exec.command.as_deref().context("exec plugin: command must be specified")?;
    let version = exec.api_version.as_deref().unwrap_or_default();
    ensure!([V1, V1BETA1].contains(&version), "exec plugin: invalid apiVersion {version:?}");
    let obstacle = if std::io::stdin().is_terminal() {
        crate::text::is_stdin_consumed().then_some("unavailable: used by stdin resource manifest reader")
    } else {
        Some("not a terminal")
    };
    let interactive = match (&exec.interactive_mode, obstacle) {
        (Some(ExecInteractiveMode::Never), _) => false,
        (Some(ExecInteractiveMode::Always), Some(why)) => {
            bail!("exec plugin cannot support interactive mode: standard input is {why}")
        }
        _ => obstacle.is_none(),
    };
    let mut info =
        json!({"apiVersion": version, "kind": "ExecCredential", "spec": {"interactive": interactive}});
    if exec.provide_cluster_info {
        info["spec"]["cluster"] = cluster_info(settings)?;
    }
    let mut command = Command::new(settings.plugin_policy.admit(name)?);
    command.args(exec.args.iter().flatten());
    for variable in exec.env.iter().flatten() {
        let name = variable.get("name").context("exec plugin: an env variable has no name")?;
        command.env(name, variable.get("value").map_or("", String::as_str));
    }
    command.env("KUBERNETES_EXEC_INFO", info.to_string());
    command.stdin(if interactive { Stdio::inherit() } else { Stdio::null() });
    let child = match command.stdout(Stdio::piped()).kill_on_drop(true).spawn() {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let hint = exec.install_hint.map(|hint| format!("\n\n{hint}")).unwrap_or_default();
            bail!("exec: executable {name} not found{hint}")
        }
        child => child.with_context(|| format!("exec: cannot start {name}"))?,
    };
    let output = child.wait_with_output().await?;
    match output.status.code() {
        Some(0) => parse(&output.stdout, version),
        Some(code) => bail!("exec: executable {name} failed with exit code {code}"),
        None => bail!("exec: executable {name} ended with {}", output.status),
    }
}

fn cluster_info(settings: &Settings) -> Result<Value> {
    let cluster = &settings.cluster;
    let extension = cluster.extensions.iter().flatten().find(|extension| extension.name == EXTENSION);
    let mut info = json!({
        "server": settings.server,
        "tls-server-name": cluster.tls_server_name,
        "insecure-skip-tls-verify": cluster.insecure_skip_tls_verify.filter(|skip| *skip),
        "certificate-authority-data": settings.resolved.ca()?.map(|ca| STANDARD.encode(ca)),
        "proxy-url": cluster.proxy_url,
        "config": extension.map(|extension| &extension.extension),
    });
    if let Some(info) = info.as_object_mut() {
        info.retain(|_, value| !value.is_null());
    }
    Ok(info)
}

fn parse(output: &[u8], version: &str) -> Result<Credential> {
    // The cause is left out, since it may quote a secret.
    let document = api::yaml::read(output).ok().map(|(document, _)| document);
    let Some(document) = document.filter(Value::is_object) else {
        bail!("decoding stdout: json parse error: the exec plugin printed no object");
    };
    ensure!(
        matches!(document.text("kind"), "" | "ExecCredential"),
        "decoding stdout: the exec plugin printed no ExecCredential"
    );
    ensure!(
        document["apiVersion"] == version,
        "exec plugin is configured to use API version {version}, plugin returned version {}",
        document.text("apiVersion")
    );
    ensure!(document["status"].is_object(), "exec plugin didn't return a status field");
    let field = |name: &str| document["status"][name].as_str().filter(|text| !text.is_empty());
    let identity = match (field("clientCertificateData"), field("clientKeyData")) {
        (Some(certificate), Some(key)) => Some((certificate.into(), key.into())),
        (None, None) => None,
        _ => bail!("exec plugin returned only certificate or key, not both"),
    };
    let token = field("token").map(str::to_owned);
    ensure!(token.is_some() || identity.is_some(), "exec plugin didn't return a token or cert/key pair");
    let expiry = field("expirationTimestamp").map(str::parse).transpose();
    Ok(Credential {
        token,
        identity,
        expiry: expiry.context("exec plugin returned an invalid expirationTimestamp")?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_is_checked_as_client_go_checks_it() {
        let parsed = |version: &str, status: Value| {
            parse(
                json!({"kind": "ExecCredential", "apiVersion": version, "status": status})
                    .to_string()
                    .as_bytes(),
                V1,
            )
        };
        let credential =
            parsed(V1, json!({"token": "t", "expirationTimestamp": "1970-01-01T01:00:00+01:00"}));
        assert_eq!(
            credential.unwrap(),
            Credential { token: Some("t".into()), identity: None, expiry: Some(Timestamp::UNIX_EPOCH) }
        );
        let kindless = json!({"apiVersion": V1, "status": {"token": "t"}});
        assert!(parse(kindless.to_string().as_bytes(), V1).is_ok());
        for (version, status, cause) in [
            (V1BETA1, json!({"token": "t"}), "configured to use API version"),
            (V1, Value::Null, "didn't return a status"),
            (V1, json!({}), "didn't return a token"),
            (V1, json!({"clientKeyData": "k"}), "only certificate or key"),
            (V1, json!({"token": "t", "expirationTimestamp": "soon"}), "invalid expirationTimestamp"),
        ] {
            assert!(parsed(version, status).unwrap_err().to_string().contains(cause), "{cause}");
        }
    }
}
