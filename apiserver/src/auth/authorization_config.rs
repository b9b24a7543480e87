//! The list of authorizers, from `--authorization-mode` or from an `AuthorizationConfiguration` (KEP-3221).

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use process::Reloading;
use serde::Deserialize;
use serde_json::Value;

use super::match_conditions::MatchConditions;
use super::webhook::AuthorizationWebhook;
use crate::egress::review::{ReviewClient, Ttls};
use crate::settings::{AuthorizationArgs, read_document, typed};

const MAX_TIMEOUT: Duration = Duration::from_secs(30);
const DEFAULT_AUTHORIZED_TTL: Duration = Duration::from_secs(300);
const DEFAULT_UNAUTHORIZED_TTL: Duration = Duration::from_secs(30);

/// One authorizer.
pub(super) enum Mode {
    Node,
    Rbac,
    Webhook(Box<AuthorizationWebhook>),
    AlwaysAllow,
    AlwaysDeny,
}

/// The authorizers in order. A reload may reorder them and change the webhooks, but not add or remove another type.
pub(super) fn load(flags: &AuthorizationArgs) -> anyhow::Result<Reloading<Arc<[Mode]>>> {
    let Some(path) = flags.authorization_config.clone() else { return Ok(from_flags(flags)?.into()) };
    let at_startup = OnceLock::new();
    Reloading::new([path.clone()], move || {
        let (modes, types) =
            parse(read_document(&path)?).with_context(|| format!("in {}", path.display()))?;
        let required = at_startup.get_or_init(|| types.clone());
        ensure!(
            types == *required,
            "the authorizers besides webhooks must stay {required:?} until a restart"
        );
        Ok(modes)
    })
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    authorizers: Vec<Value>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    r#type: String,
    name: String,
    webhook: Option<WebhookEntry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct WebhookEntry {
    timeout: String,
    #[serde(rename = "authorizedTTL")]
    authorized_ttl: Option<String>,
    #[serde(rename = "unauthorizedTTL")]
    unauthorized_ttl: Option<String>,
    cache_authorized_requests: Option<bool>,
    cache_unauthorized_requests: Option<bool>,
    subject_access_review_version: String,
    match_condition_subject_access_review_version: Option<String>,
    failure_policy: FailurePolicy,
    connection_info: ConnectionInfo,
    match_conditions: Option<Vec<Condition>>,
}

#[derive(Deserialize, PartialEq)]
enum FailurePolicy {
    NoOpinion,
    Deny,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct ConnectionInfo {
    r#type: String,
    kube_config_file: Option<PathBuf>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Condition {
    expression: String,
}

fn from_flags(flags: &AuthorizationArgs) -> anyhow::Result<Arc<[Mode]>> {
    const TOGETHER: &str =
        "--authorization-mode Webhook and --authorization-webhook-config-file must be set together";
    let mut kubeconfig = flags.authorization_webhook_config_file.as_ref();
    let mode = |name: &String| {
        if name != "Webhook" {
            return built_in(name).context("invalid --authorization-mode");
        }
        let api_version = format!("authorization.k8s.io/{}", flags.authorization_webhook_version);
        let ttls = Ttls {
            allowed: flags.authorization_webhook_cache_authorized_ttl,
            denied: flags.authorization_webhook_cache_unauthorized_ttl,
        };
        Ok(Mode::Webhook(Box::new(AuthorizationWebhook {
            name: "default".to_owned(),
            client: ReviewClient::new(kubeconfig.take().context(TOGETHER)?, api_version, ttls)?,
            conditions: MatchConditions::default(),
            denies_on_failure: false,
        })))
    };
    let modes = flags.authorization_mode.iter().map(mode).collect::<Result<_, _>>()?;
    ensure!(kubeconfig.is_none(), TOGETHER);
    Ok(modes)
}

fn built_in(name: &str) -> anyhow::Result<Mode> {
    Ok(match name {
        "Node" => Mode::Node,
        "RBAC" => Mode::Rbac,
        "AlwaysAllow" => Mode::AlwaysAllow,
        "AlwaysDeny" => Mode::AlwaysDeny,
        _ => bail!("{name} is not one of Node, RBAC, Webhook, AlwaysAllow, AlwaysDeny"),
    })
}

/// The authorizers of a file, and their types besides `Webhook`.
fn parse(document: Value) -> anyhow::Result<(Arc<[Mode]>, BTreeSet<String>)> {
    let versions = ["v1", "v1beta1", "v1alpha1"].map(|version| format!("apiserver.config.k8s.io/{version}"));
    let file: File = typed(document, "AuthorizationConfiguration", &versions)?;
    ensure!(!file.authorizers.is_empty(), "authorizers: at least one authorization mode must be defined");
    let (mut names, mut types) = (BTreeSet::new(), BTreeSet::new());
    let mut mode = |entry: Value| {
        let Entry { r#type, name, webhook } = serde_json::from_value(entry)?;
        ensure!(api::validation::dns_subdomain(&name).is_empty(), "name: {name:?} is not a DNS subdomain");
        ensure!(names.insert(name.clone()), "name: Duplicate value: {name:?}");
        if r#type == "Webhook" {
            let webhook = webhook.context("webhook: required when type=Webhook")?;
            return Ok(Mode::Webhook(webhook.build(name).context("webhook")?.into()));
        }
        let (mode, expected) = (built_in(&r#type).context("type")?, r#type.to_lowercase());
        ensure!(webhook.is_none(), "webhook: may only be specified when type=Webhook");
        ensure!(name == expected, "name: must be {expected:?} for this type");
        types.insert(r#type);
        Ok(mode)
    };
    let entries = file.authorizers.into_iter().enumerate();
    let modes = entries.map(|(at, entry)| mode(entry).with_context(|| format!("authorizers[{at}]")));
    Ok((modes.collect::<anyhow::Result<_>>()?, types))
}

impl WebhookEntry {
    fn build(self, name: String) -> anyhow::Result<AuthorizationWebhook> {
        let timeout = duration(&self.timeout).context("timeout")?;
        ensure!(!timeout.is_zero() && timeout <= MAX_TIMEOUT, "timeout: must be > 0s and <= {MAX_TIMEOUT:?}");
        let allowed = ttl(self.authorized_ttl, self.cache_authorized_requests, DEFAULT_AUTHORIZED_TTL);
        let denied = ttl(self.unauthorized_ttl, self.cache_unauthorized_requests, DEFAULT_UNAUTHORIZED_TTL);
        let ttls =
            Ttls { allowed: allowed.context("authorizedTTL")?, denied: denied.context("unauthorizedTTL")? };
        let version = self.subject_access_review_version;
        ensure!(matches!(&*version, "v1" | "v1beta1"), "subjectAccessReviewVersion: must be v1 or v1beta1");
        let expressions: Vec<_> =
            self.match_conditions.iter().flatten().map(|one| &*one.expression).collect();
        let matched = self.match_condition_subject_access_review_version.unwrap_or_default();
        ensure!(
            matched == "v1" || matched.is_empty() && expressions.is_empty(),
            "matchConditionSubjectAccessReviewVersion: must be v1"
        );
        let conditions = MatchConditions::new(&expressions)?;
        ensure!(
            self.connection_info.r#type == "KubeConfigFile",
            "connectionInfo.type: must be KubeConfigFile"
        );
        let kubeconfig = self.connection_info.kube_config_file.unwrap_or_default();
        ensure!(kubeconfig.is_absolute(), "connectionInfo.kubeConfigFile: must be an absolute path");
        let mut client = ReviewClient::new(&kubeconfig, format!("authorization.k8s.io/{version}"), ttls)?;
        client.timeout = timeout;
        let denies_on_failure = self.failure_policy == FailurePolicy::Deny;
        Ok(AuthorizationWebhook { name, client, conditions, denies_on_failure })
    }
}

/// A TTL of zero means the default; only `is_cached` turns the cache off.
fn ttl(text: Option<String>, is_cached: Option<bool>, default: Duration) -> anyhow::Result<Duration> {
    let given = text.as_deref().map(duration).transpose()?.filter(|ttl| !ttl.is_zero());
    Ok(if is_cached == Some(false) { Duration::ZERO } else { given.unwrap_or(default) })
}

fn duration(text: &str) -> anyhow::Result<Duration> {
    process::flags::duration(text).map_err(|why| anyhow!("{text:?}: {why}"))
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use serde_json::json;

    use super::*;
    use crate::settings::Settings;

    fn file(authorizers: Value) -> Value {
        json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthorizationConfiguration", "authorizers": authorizers})
    }

    #[test]
    fn errors_name_the_field() {
        let webhook = |field: &str, value: Value| {
            let mut webhook = json!({"timeout": "3s", "subjectAccessReviewVersion": "v1", "failurePolicy": "Deny",
                "matchConditionSubjectAccessReviewVersion": "v1", "connectionInfo": {"type": "KubeConfigFile"}});
            webhook[field] = value;
            json!([{"type": "Webhook", "name": "a", "webhook": webhook}])
        };
        let rbac = json!({"type": "RBAC", "name": "rbac"});
        for (authorizers, expected) in [
            (json!([]), "at least one"),
            (json!([rbac, rbac]), "authorizers[1]: name: Duplicate"),
            (json!([{"type": "RBAC", "name": "roles"}]), "name: must be"),
            (json!([{"type": "ABAC", "name": "abac"}]), "type: ABAC is not one of"),
            (json!([{"type": "Webhook", "name": "a"}]), "webhook: required"),
            (webhook("timeout", json!("31s")), "timeout: must be > 0s and <= 30s"),
            (webhook("authorizedTTL", json!("-1s")), "authorizedTTL: "),
            (webhook("failurePolicy", json!("Ignore")), "expected `NoOpinion` or `Deny`"),
            (webhook("matchCondition", json!([])), "unknown field `matchCondition`"),
            (webhook("matchConditions", json!([{"expression": "request.user"}])), "must evaluate to bool"),
            (webhook("matchConditions", json!([{"expression": "request.usr == ''"}])), "undefined field"),
            (webhook("matchConditions", json!([])), "kubeConfigFile: must be an absolute path"),
        ] {
            let error = format!("{:#}", parse(file(authorizers)).err().unwrap());
            assert!(error.contains(expected), "{error}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_reload_keeps_the_built_in_types() {
        let path = tempfile::NamedTempFile::new().unwrap();
        let write = |types: &[&str]| {
            let entries = types.iter().map(|name| json!({"type": name, "name": name.to_lowercase()}));
            std::fs::write(&path, file(entries.collect()).to_string()).unwrap();
        };
        write(&["Node", "RBAC"]);
        let flag = format!("--authorization-config={}", path.path().display());
        let modes = load(&Settings::parse_from(["", "--etcd-servers=unused", &flag]).authorization).unwrap();
        for types in [&["RBAC", "Node"][..], &["RBAC"], &["RBAC", "Node", "AlwaysAllow"]] {
            write(types);
            tokio::time::advance(Duration::from_secs(1)).await;
            assert!(matches!(*modes.current(), [Mode::Rbac, Mode::Node]), "{types:?}");
        }
    }
}
