//! The file of `--admission-control-config-file`: an `AdmissionConfiguration` of `apiserver.config.k8s.io`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use api::json::JsonExt;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::event_rate_limit::EventRateLimit;
use super::image_policy::ImagePolicyWebhook;
use super::limited_resources::LimitedResources;
use super::manifests::Manifests;
use super::node_selector::PodNodeSelector;
use super::pod_security::PodSecurity;
use super::toleration_restriction::PodTolerationRestriction;
use super::{policy, webhook};
use crate::egress::credentials::Credentials;
use crate::egress::webhook::Client;
use crate::settings::{read_document, typed};

/// The plugins that take a configuration.
#[derive(Default)]
pub(super) struct Configuration {
    pub(super) pod_security: PodSecurity,
    pub(super) event_rate_limit: EventRateLimit,
    pub(super) image_policy: ImagePolicyWebhook,
    pub(super) node_selector: PodNodeSelector,
    pub(super) toleration_restriction: PodTolerationRestriction,
    pub(super) limited_resources: LimitedResources,
    pub(super) mutating_webhooks: webhook::Mutating,
    pub(super) validating_webhooks: webhook::Validating,
    pub(super) mutating_policies: policy::Mutating,
    pub(super) validating_policies: policy::Validating,
    /// The names of the plugins that the file configures.
    pub(super) configured: BTreeSet<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    plugins: Option<Vec<Entry>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    name: String,
    /// Relative to the file's directory.
    path: Option<PathBuf>,
    /// Takes precedence over `path`.
    configuration: Option<Value>,
}

impl Configuration {
    /// Loads the file. Fails on any setting that would be ignored.
    pub(super) fn load(path: &Path) -> anyhow::Result<Self> {
        let directory = path.parent().unwrap_or(Path::new(""));
        Self::parse(read_document(path)?, directory).with_context(|| format!("in {}", path.display()))
    }

    fn parse(document: Value, directory: &Path) -> anyhow::Result<Self> {
        let versions = ["apiserver.config.k8s.io/v1", "apiserver.k8s.io/v1alpha1"];
        let file: File = typed(document, "AdmissionConfiguration", &versions)?;
        let mut this = Self::default();
        for entry in file.plugins.unwrap_or_default() {
            let name = entry.name.clone();
            this.add(entry, directory).with_context(|| format!("plugin {name}"))?;
        }
        Ok(this)
    }

    fn add(&mut self, entry: Entry, directory: &Path) -> anyhow::Result<()> {
        let path = entry.path.filter(|path| !path.as_os_str().is_empty());
        let document = match (entry.configuration, path) {
            (Some(inline), _) => inline,
            (None, Some(path)) => read_document(&directory.join(path))?,
            (None, None) => return Ok(()),
        };
        match entry.name.as_str() {
            "PodSecurity" => {
                let versions = ["v1", "v1beta1", "v1alpha1"]
                    .map(|version| format!("pod-security.admission.config.k8s.io/{version}"));
                self.pod_security =
                    PodSecurity::new(typed(document, "PodSecurityConfiguration", &versions)?)?;
            }
            EventRateLimit::NAME => {
                let versions = ["eventratelimit.admission.k8s.io/v1alpha1"];
                self.event_rate_limit = EventRateLimit::new(typed(document, "Configuration", &versions)?)?;
            }
            ImagePolicyWebhook::NAME => {
                self.image_policy = ImagePolicyWebhook::new(unversioned(document, "imagePolicy")?)?
            }
            PodNodeSelector::NAME => {
                self.node_selector =
                    PodNodeSelector::new(unversioned(document, "podNodeSelectorPluginConfig")?)?
            }
            PodTolerationRestriction::NAME => {
                let versions = ["podtolerationrestriction.admission.k8s.io/v1alpha1"];
                self.toleration_restriction =
                    PodTolerationRestriction::new(typed(document, "Configuration", &versions)?)?;
            }
            "ResourceQuota" => {
                self.limited_resources =
                    typed(document, "ResourceQuotaConfiguration", &["apiserver.config.k8s.io/v1"])?;
                self.limited_resources.validate()?;
            }
            name @ webhook::Mutating::NAME => {
                let (client, manifests) = webhooks(name, document, &["mutatingwebhookconfigurations"])?;
                self.mutating_webhooks.client = client;
                self.mutating_webhooks.manifests = manifests;
            }
            name @ "ValidatingAdmissionWebhook" => {
                let (client, manifests) = webhooks(name, document, &["validatingwebhookconfigurations"])?;
                self.validating_webhooks.client = client;
                self.validating_webhooks.manifests = manifests;
            }
            name @ policy::Mutating::NAME => {
                let plurals = &["mutatingadmissionpolicies", "mutatingadmissionpolicybindings"];
                self.mutating_policies.manifests = policies(name, document, plurals)?;
            }
            name @ "ValidatingAdmissionPolicy" => {
                let plurals = &["validatingadmissionpolicies", "validatingadmissionpolicybindings"];
                self.validating_policies.manifests = policies(name, document, plurals)?;
            }
            _ => bail!("no plugin of this name takes a configuration"),
        }
        ensure!(self.configured.insert(entry.name), "the plugin is configured twice");
        Ok(())
    }
}

fn webhooks(
    plugin: &str,
    document: Value,
    plurals: &'static [&'static str],
) -> anyhow::Result<(Client, Manifests)> {
    #[derive(Default, Deserialize)]
    #[serde(rename_all = "camelCase", deny_unknown_fields, default)]
    struct WebhookAdmission {
        kube_config_file: PathBuf,
        static_manifests_dir: PathBuf,
    }

    let WebhookAdmission { kube_config_file, static_manifests_dir } =
        typed(document, "WebhookAdmissionConfiguration", &["apiserver.config.k8s.io/v1"])?;
    let manifests = Manifests::load(plugin, &static_manifests_dir, plurals)?;
    if kube_config_file.as_os_str().is_empty() {
        return Ok((Client::default(), manifests));
    }

    ensure!(kube_config_file.is_absolute(), "kubeConfigFile must be an absolute path");
    Ok((Client::new(Credentials::load(&kube_config_file)?), manifests))
}

fn policies(plugin: &str, document: Value, plurals: &'static [&'static str]) -> anyhow::Result<Manifests> {
    #[derive(Default, Deserialize)]
    #[serde(rename_all = "camelCase", deny_unknown_fields, default)]
    struct PolicyAdmission {
        static_manifests_dir: PathBuf,
    }

    let PolicyAdmission { static_manifests_dir } =
        typed(document, &format!("{plugin}Configuration"), &["apiserver.config.k8s.io/v1"])?;
    Manifests::load(plugin, &static_manifests_dir, plurals)
}

/// The only field of a document that has no `kind` and `apiVersion`.
fn unversioned<T: DeserializeOwned>(mut document: Value, field: &str) -> anyhow::Result<T> {
    ensure!(
        document.members().map(|(name, _)| name).eq([field]),
        "the document must have the field {field} and no other"
    );
    Ok(serde_json::from_value(document[field].take())?)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn parse(plugins: Value, directory: &Path) -> Result<BTreeSet<String>, String> {
        let file = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AdmissionConfiguration", "plugins": plugins});
        Configuration::parse(file, directory).map(|read| read.configured).map_err(|why| format!("{why:#}"))
    }

    fn pod_security(field: &str, value: Value) -> Value {
        json!({"name": "PodSecurity", "configuration": {
            "apiVersion": "pod-security.admission.config.k8s.io/v1", "kind": "PodSecurityConfiguration", field: value}})
    }

    #[test]
    fn configurations_are_inline_or_beside_the_file() {
        let directory = tempfile::tempdir().unwrap();
        let limits = "apiVersion: eventratelimit.admission.k8s.io/v1alpha1\nkind: Configuration\n\
            limits: [{type: Server, qps: 1, burst: 2}]";
        std::fs::write(directory.path().join("events.yaml"), limits).unwrap();
        let plugins = json!([
            pod_security("defaults", json!({"enforce": "baseline"})),
            {"name": "EventRateLimit", "path": "events.yaml", "configuration": null},
            {"name": "ResourceQuota", "path": ""},
        ]);
        assert_eq!(
            Vec::from_iter(parse(plugins, directory.path()).unwrap()),
            ["EventRateLimit", "PodSecurity"]
        );
    }

    #[test]
    fn what_would_not_be_honoured_is_an_error() {
        let empty = pod_security("defaults", json!({}));
        let plugin = |name, configuration| json!([{"name": name, "configuration": configuration}]);
        let selectors = |entries| plugin("PodNodeSelector", json!({"podNodeSelectorPluginConfig": entries}));
        let whitelist = |entry| {
            let version = "podtolerationrestriction.admission.k8s.io/v1alpha1";
            plugin(
                "PodTolerationRestriction",
                json!({"apiVersion": version, "kind": "Configuration", "whitelist": [entry]}),
            )
        };
        let image_policy = json!({"kubeConfigFile": "a", "allowTTL": 1801});
        let manifests = json!({"apiVersion": "apiserver.config.k8s.io/v1",
            "kind": "MutatingAdmissionPolicyConfiguration", "staticManifestsDir": "/nonexistent"});
        for (plugins, expected) in [
            (plugin("MutatingAdmissionPolicy", manifests), "needs Kubernetes 1.37"),
            (selectors(json!({"a": "b!=c"})), "a: invalid selector"),
            (selectors(json!({"clusterDefault": "b=c"})), "must be clusterDefaultNodeSelector or"),
            (whitelist(json!({"keys": "a", "operator": "Exists"})), "unknown field `keys`"),
            (whitelist(json!({"key": "a", "effect": "Never"})), "[0].effect: Unsupported value"),
            (plugin("ImagePolicyWebhook", json!({"imagePolicy": image_policy})), "allowTTL: must be"),
            (plugin("ImagePolicyWebhook", image_policy), "must have the field imagePolicy"),
            (json!([{"name": "LimitRanger", "configuration": {}}]), "plugin LimitRanger: no plugin"),
            (
                json!([{"name": "PodSecurity", "configuration": {}}]),
                "must have kind PodSecurityConfiguration",
            ),
            (json!([{"name": "PodSecurity", "path": "missing.yaml"}]), "cannot read"),
            (json!([{"name": "PodSecurity", "config": {}}]), "unknown field `config`"),
            (json!([empty, empty]), "configured twice"),
            (json!([pod_security("defaults", json!({"enforce": "strict"}))]), "defaults.enforce: "),
            (
                json!([pod_security("defaults", json!({"enforces": "baseline"}))]),
                "defaults.enforces: unknown",
            ),
            (json!([pod_security("exemptions", json!({"namespaces": ["A"]}))]), "exemptions.namespaces[0]"),
            (json!([pod_security("exemptions", json!({"usernames": [""]}))]), "exemptions.usernames[0]"),
        ] {
            let error = parse(plugins, Path::new("/nonexistent")).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
