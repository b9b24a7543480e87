//! Resolves the kubeconfig and flags to one cluster and user (client-go's `DirectClientConfig`).

use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};
use api::yaml::confidential::from_value;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::rest::escape;
use http::{HeaderMap, HeaderName, HeaderValue};
use process::kubeconfig::Resolved;
use serde_json::{Value, json};

use super::ConnectionArgs;
use super::schema::{AuthInfo, Cluster};
use crate::failures::VerbatimError;
use crate::kubeconfig::{self, Files};
use crate::kuberc::PluginPolicy;

/// The resolved connection settings. Paths are absolute, or relative to the working directory.
pub(super) struct Settings {
    /// Empty if none is configured.
    pub(super) server: String,
    pub(super) context: String,
    /// The name of the kubeconfig's user, and the file that defines it.
    pub(super) user: String,
    pub(super) user_file: PathBuf,
    pub(super) plugin_policy: PluginPolicy,
    /// The typed form of the resolved cluster.
    pub(super) cluster: Cluster,
    /// The user in it is validated as an [`AuthInfo`] but kept as JSON.
    pub(super) resolved: Resolved,
    pub(super) impersonation: HeaderMap,
}

impl Settings {
    pub(super) fn resolve(args: &ConnectionArgs) -> Result<Self> {
        let explicit = args.kubeconfig.as_deref().filter(|path| !path.as_os_str().is_empty());
        if let Some(path) = explicit {
            ensure!(path.exists(), "stat {}: no such file or directory", path.display());
        }
        let files = Files::read(&kubeconfig::paths(explicit))?;
        let config = files.merged();
        let name = given(&args.context).or(config["current-context"].as_str()).unwrap_or_default();
        let context = &config["contexts"][name];
        if !name.is_empty() && context.is_null() {
            let text = format!("Error in configuration: context was not found for specified context: {name}");
            bail!(VerbatimError { text, code: 1 });
        }
        let field = |key: &str| match &context["context"][key] {
            Value::Null => Ok(""),
            value => value
                .as_str()
                .with_context(|| format!("{key} of context {name:?} must be a string; quote it")),
        };
        let mut cluster = entry(&files, &config, "cluster", given(&args.cluster), field("cluster")?)?;
        let mut user = entry(&files, &config, "user", given(&args.user), field("user")?)?;
        let mut namespace = field("namespace")?.to_owned();
        if cluster["server"].is_null()
            && given(&args.server).is_none()
            && field("cluster")?.is_empty()
            && let Some(pod) = Resolved::in_cluster()
        {
            (cluster, user) = (pod.cluster, pod.user);
            let candidates = [namespace, std::env::var("POD_NAMESPACE").unwrap_or_default(), pod.namespace];
            namespace = candidates.into_iter().find(|name| !name.is_empty()).unwrap_or_default();
        }
        override_cluster(&mut cluster, args);
        override_user(&mut user, args)?;
        let typed_cluster = from_value::<Cluster>(&cluster).context("invalid cluster in the kubeconfig")?;
        let typed = from_value::<AuthInfo>(&user).context("invalid user in the kubeconfig")?;
        let server = server_url(&typed_cluster, &user);
        if server.starts_with("http:") {
            // Plain HTTP gets no credentials, except a token that was configured for this very server.
            let is_redirected = given(&args.server).is_some()
                || given(&args.cluster).is_some_and(|name| context["context"]["cluster"] != name);
            let is_for_this_server = given(&args.token).is_some() || !is_redirected;
            user = if is_for_this_server {
                json!({"token": user["token"], "tokenFile": user["tokenFile"]})
            } else {
                json!({})
            };
        }
        let namespace = if namespace.is_empty() { "default".to_owned() } else { namespace };
        let user_name = given(&args.user).unwrap_or(field("user")?);
        Ok(Self {
            server,
            context: name.to_owned(),
            user: user_name.to_owned(),
            user_file: files.origin("users", user_name).to_owned(),
            plugin_policy: args.plugin_policy.clone(),
            cluster: typed_cluster,
            resolved: Resolved { cluster, user, namespace },
            impersonation: impersonation(&typed)?,
        })
    }

    /// Builds the `Authorization` header from a token or password. A token file is reread each time, since it rotates.
    pub(super) fn authorization(&self) -> Result<Option<String>> {
        let field = |name: &str| self.resolved.user[name].as_str();
        if let Some(path) = field("tokenFile") {
            match input::read(path) {
                Ok(token) => return Ok(Some(format!("Bearer {}", token.trim()))),
                Err(error) if field("token").is_none() => bail!("cannot read the token in {path}: {error}"),
                Err(_) => {}
            }
        }
        let provider = &self.resolved.user["auth-provider"];
        if let Some(token) = field("token") {
            return Ok(Some(format!("Bearer {}", token.trim())));
        }
        if provider["name"] == "oidc" {
            return Ok(None);
        }
        ensure!(
            provider.is_null(),
            "auth-provider {} is not supported; use an exec plugin",
            provider["name"]
        );
        let password = field("password").unwrap_or_default();
        Ok(field("username").map(|name| format!("Basic {}", STANDARD.encode(format!("{name}:{password}")))))
    }
}

fn given(flag: &Option<String>) -> Option<&str> {
    flag.as_deref().filter(|text| !text.is_empty())
}

/// Returns a kubeconfig's cluster or user, without empty values and with resolved paths.
fn entry(files: &Files, config: &Value, kind: &str, chosen: Option<&str>, of_context: &str) -> Result<Value> {
    let (section, name) = (format!("{kind}s"), chosen.unwrap_or(of_context));
    let entry = &config[&section][name];
    if entry.is_null() && !name.is_empty() {
        ensure!(chosen.is_none() || kind == "user", "no server found for cluster {name:?}");
        ensure!(chosen.is_none(), "auth info {name:?} does not exist");
        eprintln!("Warning: the kubeconfig's context names {kind} {name:?}, which does not exist");
    }
    Ok(process::kubeconfig::entry(&entry[kind], &files.directory(&section, name)))
}

fn override_cluster(cluster: &mut Value, args: &ConnectionArgs) {
    let (ca, is_insecure) = (given(&args.certificate_authority), args.insecure_skip_tls_verify == Some(true));
    if ca.is_some() || is_insecure {
        cluster["certificate-authority"] = json!(ca);
        cluster["certificate-authority-data"] = Value::Null;
        cluster["insecure-skip-tls-verify"] = json!(is_insecure);
    }
    if args.insecure_skip_tls_verify == Some(false) {
        cluster["insecure-skip-tls-verify"] = json!(false);
    }
    if given(&args.server).is_some() || given(&args.tls_server_name).is_some() {
        cluster["tls-server-name"] = json!(given(&args.tls_server_name));
    }
    if let Some(server) = given(&args.server) {
        cluster["server"] = json!(server);
    }
    if let Some(proxy) = given(&args.proxy_url) {
        cluster["proxy-url"] = json!(proxy);
    }
}

fn override_user(user: &mut Value, args: &ConnectionArgs) -> Result<()> {
    if let (Some(_), Some(settings)) = (given(&args.token), user.as_object_mut()) {
        settings.retain(|key, _| key == "as" || key.starts_with("as-"));
    }
    for (key, flag) in [
        ("token", &args.token),
        ("username", &args.username),
        ("password", &args.password),
        ("client-certificate", &args.client_certificate),
        ("client-key", &args.client_key),
        ("as", &args.as_user),
        ("as-uid", &args.as_uid),
    ] {
        if let Some(value) = given(flag) {
            user[key] = json!(value);
            if key.starts_with("client-") {
                user[format!("{key}-data")] = Value::Null;
            }
        }
    }
    ensure!(
        user["token"].is_null() || user["username"].is_null(),
        "more than one authentication method found: a token, and a username with a password"
    );
    if !args.as_group.is_empty() {
        user["as-groups"] = json!(args.as_group);
    }
    let mut extra = std::collections::BTreeMap::<_, Vec<_>>::new();
    for pair in &args.as_user_extra {
        let (key, value) =
            pair.split_once('=').with_context(|| format!("--as-user-extra {pair:?} is not KEY=VALUE"))?;
        extra.entry(key).or_default().push(value);
    }
    if !extra.is_empty() {
        user["as-user-extra"] = json!(extra);
    }
    Ok(())
}

/// Normalizes the server's URL. Without a scheme it gets https if any TLS setting is present.
fn server_url(cluster: &Cluster, user: &Value) -> String {
    let server = cluster.server.as_deref().unwrap_or_default().trim().trim_end_matches('/');
    if let Some((scheme, rest)) = server.split_once("://") {
        return format!("{}://{rest}", scheme.to_ascii_lowercase());
    }
    if server.is_empty() {
        return String::new();
    }
    let is_tls = cluster.certificate_authority.is_some()
        || cluster.certificate_authority_data.is_some()
        || cluster.insecure_skip_tls_verify == Some(true)
        || kubeconfig::fields(user).any(|(key, _)| key.starts_with("client-certificate"));
    format!("{}://{server}", if is_tls { "https" } else { "http" })
}

fn impersonation(user: &AuthInfo) -> Result<HeaderMap> {
    let mut pairs: Vec<(String, &String)> = Vec::new();
    pairs.extend(user.as_uid.iter().map(|uid| ("uid".to_owned(), uid)));
    pairs.extend(user.as_groups.iter().flatten().map(|group| ("group".to_owned(), group)));
    for (key, values) in user.as_user_extra.iter().flatten() {
        pairs.extend(values.iter().map(|value| (format!("extra-{}", escape(key)), value)));
    }
    ensure!(
        pairs.is_empty() || user.r#as.is_some(),
        "requesting uid, groups or user-extra without impersonating a user; add --as"
    );
    pairs.extend(user.r#as.iter().map(|name| ("user".to_owned(), name)));
    let mut headers = HeaderMap::new();
    for (name, value) in pairs {
        let header = HeaderValue::from_bytes(value.as_bytes())
            .with_context(|| format!("cannot impersonate {value:?}"))?;
        headers.append(HeaderName::try_from(format!("impersonate-{name}"))?, header);
    }
    Ok(headers)
}

#[cfg(test)]
mod tests {
    use super::*;

    // client-go writes a nil map as null.
    #[test]
    fn an_auth_provider_may_have_a_null_config() {
        let user = |config: Value| json!({"auth-provider": {"name": "gcp", "config": config}});
        assert!(from_value::<AuthInfo>(&user(Value::Null)).is_ok());
        assert!(from_value::<AuthInfo>(&user(json!("text"))).is_err());
    }

    #[test]
    fn credentials_are_not_sent_to_another_server_in_clear_text() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "current-context: c\ncontexts: [{name: c, context: {user: u}}]\nusers: [{name: u, user: {token: t}}]";
        std::fs::write(
            &file,
            format!("{text}\nclusters: [{{name: plain, cluster: {{server: 'http://a.test'}}}}]"),
        )
        .unwrap();
        let mut args = ConnectionArgs::default();
        (args.kubeconfig, args.cluster) = (Some(file.path().into()), Some("plain".to_owned()));
        assert_eq!(Settings::resolve(&args).unwrap().authorization().unwrap(), None);
        for (server, expected) in [
            ("https://a.test", Some("Bearer t")),
            ("http://a.test", None),
            ("HTTP://a.test", None),
            ("a.test:80", None),
        ] {
            let mut args = ConnectionArgs::default();
            (args.kubeconfig, args.server) = (Some(file.path().into()), Some(server.to_owned()));
            assert_eq!(
                Settings::resolve(&args).unwrap().authorization().unwrap().as_deref(),
                expected,
                "{server}"
            );
        }
    }

    #[test]
    fn the_proxy_flag_overrides_the_kubeconfig_unless_it_is_empty() {
        for (flag, expected) in [("socks5://flag.test", "socks5://flag.test"), ("", "http://file.test")] {
            let mut cluster = json!({"proxy-url": "http://file.test"});
            let mut args = ConnectionArgs::default();
            args.proxy_url.replace(flag.to_owned());

            override_cluster(&mut cluster, &args);

            assert_eq!(from_value::<Cluster>(&cluster).unwrap().proxy_url.as_deref(), Some(expected));
        }
    }
}
