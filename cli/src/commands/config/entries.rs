//! `wlctl config set-context`, `set-cluster` and `set-credentials`. Most of their flags are the global ones.

use std::path::{Component, Path, PathBuf};

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use serde_json::{Value, json};

use super::{object, remove};
use crate::kubeconfig::Files;
use crate::lookup::Lookup;
use crate::session::ConnectionArgs;

#[derive(Args, Debug)]
pub(crate) struct ContextArgs {
    /// Name of the context.
    name: Option<String>,
    /// Change the current context instead of a named one.
    #[arg(long)]
    current: bool,
}

#[derive(Args, Debug)]
pub(crate) struct ClusterArgs {
    /// Name of the cluster.
    name: String,
    /// Embed the content of --certificate-authority instead of storing its path.
    #[arg(long)]
    embed_certs: bool,
}

#[derive(Args, Debug)]
pub(crate) struct UserArgs {
    /// Name of the user.
    name: String,
    /// Embed the content of --client-certificate and --client-key instead of storing their paths.
    #[arg(long)]
    embed_certs: bool,
    /// Command of the exec credential plugin. Setting it clears the plugin's arguments.
    #[arg(long, value_name = "COMMAND")]
    exec_command: Option<String>,
    /// API version of the exec credential plugin, such as client.authentication.k8s.io/v1.
    #[arg(long, value_name = "VERSION")]
    exec_api_version: Option<String>,
    /// Arguments for the exec credential plugin.
    #[arg(long, value_delimiter = ',', allow_hyphen_values = true, value_name = "ARGUMENT")]
    exec_arg: Vec<String>,
    /// Environment variable for the exec credential plugin; NAME- removes one.
    #[arg(long, value_name = "NAME=VALUE")]
    exec_env: Vec<String>,
    /// Whether the exec credential plugin may read from the terminal.
    #[arg(long, value_parser = ["IfAvailable", "Never", "Always"], value_name = "MODE")]
    exec_interactive_mode: Option<String>,
    /// Pass the cluster's address and CA to the exec credential plugin.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    exec_provide_cluster_info: Option<bool>,
    /// The name of a legacy auth provider.
    #[arg(long, value_name = "NAME")]
    auth_provider: Option<String>,
    /// A setting of the auth provider; KEY- removes one.
    #[arg(long, value_delimiter = ',', value_name = "KEY=VALUE")]
    auth_provider_arg: Vec<String>,
}

impl ContextArgs {
    pub(super) fn apply(&self, config: &mut Value, flags: &ConnectionArgs) -> Result<String> {
        ensure!(!self.current || self.name.is_none(), "you cannot specify both a context name and --current");
        let name = if self.current {
            config["current-context"].as_str().context("no current context is set")?
        } else {
            self.name.as_deref().unwrap_or_default()
        };
        let name = name.to_owned();
        ensure!(!name.is_empty(), "you must specify a non-empty context name or --current");
        let done = if config["contexts"].get(&name).is_some() { "modified" } else { "created" };
        let context = object(&mut config["contexts"][&name], "context")?;
        assign(context, "cluster", &flags.cluster);
        assign(context, "user", &flags.user);
        assign(context, "namespace", &flags.namespace);
        Ok(format!("Context {name:?} {done}."))
    }
}

impl ClusterArgs {
    pub(super) fn apply(&self, files: &Files, config: &mut Value, flags: &ConnectionArgs) -> Result<String> {
        ensure!(!self.name.is_empty(), "you must specify a non-empty cluster name");
        let (has_ca, is_insecure) =
            (is_set(&flags.certificate_authority), flags.insecure_skip_tls_verify == Some(true));
        ensure!(
            !has_ca || !is_insecure,
            "you cannot specify a certificate authority and insecure mode at the same time"
        );
        ensure!(has_ca || !self.embed_certs, "you must specify a --certificate-authority to embed");
        let cluster = object(&mut config["clusters"][&self.name], "cluster")?;
        if flags.server.is_some() {
            remove(cluster, "tls-server-name");
        }
        assign(cluster, "server", &flags.server);
        assign(cluster, "tls-server-name", &flags.tls_server_name);
        assign(cluster, "proxy-url", &flags.proxy_url);
        if has_ca || flags.insecure_skip_tls_verify.is_some() {
            cluster["insecure-skip-tls-verify"] = json!(is_insecure);
        }
        if is_insecure {
            remove(cluster, "certificate-authority");
            remove(cluster, "certificate-authority-data");
        }
        let origin = files.origin("clusters", &self.name);
        set_file(cluster, "certificate-authority", &flags.certificate_authority, self.embed_certs, origin)?;
        Ok(format!("Cluster {:?} set.", self.name))
    }
}

impl UserArgs {
    pub(super) fn apply(&self, files: &Files, config: &mut Value, flags: &ConnectionArgs) -> Result<String> {
        ensure!(!self.name.is_empty(), "you must specify a non-empty user name");
        let (has_token, has_password) =
            (is_set(&flags.token), is_set(&flags.username) || is_set(&flags.password));
        ensure!(
            !has_token || !has_password,
            "you cannot specify more than one authentication method at the same time: --token, --username/--password"
        );
        ensure!(
            !self.embed_certs || is_set(&flags.client_certificate) || is_set(&flags.client_key),
            "you must specify a --client-certificate or --client-key to embed"
        );
        let user = object(&mut config["users"][&self.name], "user")?;
        let origin = files.origin("users", &self.name);
        set_file(user, "client-certificate", &flags.client_certificate, self.embed_certs, origin)?;
        set_file(user, "client-key", &flags.client_key, self.embed_certs, origin)?;
        assign(user, "token", &flags.token);
        assign(user, "username", &flags.username);
        assign(user, "password", &flags.password);
        if has_token {
            remove(user, "username");
            remove(user, "password");
        } else if has_password {
            remove(user, "token");
        }
        if let Some(name) = self.auth_provider.as_ref().filter(|name| user["auth-provider"]["name"] != **name)
        {
            user["auth-provider"] = json!({"name": name, "config": null});
        }
        for change in &self.auth_provider_arg {
            ensure!(user["auth-provider"].is_object(), "--auth-provider-arg needs --auth-provider");
            let settings = object(&mut user["auth-provider"], "config")?;
            match pair(change)? {
                (key, Some(value)) => settings[key] = json!(value),
                (key, None) => drop(remove(settings, key)),
            }
        }
        self.apply_plugin(user, origin)?;
        Ok(format!("User {:?} set.", self.name))
    }

    fn apply_plugin(&self, user: &mut Value, origin: &Path) -> Result<()> {
        if let Some(command) = &self.exec_command {
            let exec = object(user, "exec")?;
            exec["command"] = json!(if command.contains('/') {
                stored_path(command, origin, true)?
            } else {
                command.clone()
            });
            exec["args"] = Value::Null;
        }
        let has_more = self.exec_api_version.is_some()
            || self.exec_interactive_mode.is_some()
            || self.exec_provide_cluster_info.is_some();
        if !has_more && self.exec_arg.is_empty() && self.exec_env.is_empty() {
            return Ok(());
        }
        let exec = &mut user["exec"];
        ensure!(exec.is_object(), "user {:?} has no exec plugin; add --exec-command", self.name);
        assign(exec, "apiVersion", &self.exec_api_version);
        assign(exec, "interactiveMode", &self.exec_interactive_mode);
        assign(exec, "provideClusterInfo", &self.exec_provide_cluster_info);
        if !self.exec_arg.is_empty() {
            exec["args"] = json!(self.exec_arg);
        }
        for change in &self.exec_env {
            let mut variables = exec.items("env").to_vec();
            let (name, value) = pair(change)?;
            let index = variables.iter().position(|variable| variable["name"] == name);
            let replaced = index.map_or(variables.len()..variables.len(), |index| index..index + 1);
            variables.splice(replaced, value.map(|value| json!({"name": name, "value": value})));
            exec["env"] = if variables.is_empty() { Value::Null } else { variables.into() };
        }
        Ok(())
    }
}

fn is_set(flag: &Option<String>) -> bool {
    flag.as_ref().is_some_and(|text| !text.is_empty())
}

fn assign(settings: &mut Value, key: &str, flag: &Option<impl serde::Serialize>) {
    if let Some(value) = flag {
        settings[key] = json!(value);
    }
}

/// Parses `KEY=VALUE`, or `KEY-` for no value.
fn pair(text: &str) -> Result<(&str, Option<&str>)> {
    let pair = text
        .split_once('=')
        .map(|(key, value)| (key, Some(value)))
        .or(text.strip_suffix('-').map(|key| (key, None)));
    pair.filter(|(key, _)| !key.is_empty()).with_context(|| format!("{text:?} is neither KEY=VALUE nor KEY-"))
}

/// Sets `field` to a path, or `field-data` to the file's content, and drops the other.
fn set_file(entry: &mut Value, field: &str, path: &Option<String>, embed: bool, origin: &Path) -> Result<()> {
    let Some(path) = path else { return Ok(()) };
    let data = format!("{field}-data");
    remove(entry, field);
    if path.is_empty() {
        return Ok(());
    }
    if embed {
        let content = std::fs::read(path).with_context(|| format!("could not read {field} file {path}"))?;
        entry[data] = json!(STANDARD.encode(content));
    } else {
        remove(entry, &data);
        entry[field] = json!(stored_path(path, origin, false)?);
    }
    Ok(())
}

/// Converts a path for storing in the kubeconfig at `origin`: relative if it is below that file's directory. A command
/// keeps a slash, without which it would be looked up in `PATH`.
fn stored_path(path: &str, origin: &Path, is_command: bool) -> Result<String> {
    let normal = |path: &Path| {
        let mut normal = PathBuf::new();
        for part in std::path::absolute(path)?.components() {
            if part == Component::ParentDir {
                normal.pop();
            } else {
                normal.push(part);
            }
        }
        anyhow::Ok(normal)
    };
    let path = normal(Path::new(path))?;
    let stored = path.strip_prefix(normal(origin)?.with_file_name("")).unwrap_or(&path).to_string_lossy();
    Ok(if is_command && !stored.contains('/') { format!("./{stored}") } else { stored.into_owned() })
}
