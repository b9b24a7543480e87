//! Admission: rules that see other objects, between decoding and storing.
//!
//! A plugin is a file of this folder that implements [`Plugin`], and a line in [`plugins`]. The
//! request chain calls [`Chain::mutate`] before validation and [`Chain::validate`] after it.

mod always_pull;
mod anti_affinity;
mod attributes;
mod certificates;
mod claim_resize;
mod declared_features;
mod default_class;
mod expressions;
mod extended_resources;
mod external_ips;
mod limit_ranger;
mod matching;
mod namespace_lifecycle;
mod node_restriction;
mod pod_needs;
mod pod_resize;
mod pod_security;
mod policy;
mod priority;
pub(crate) mod privileged;
mod resource_quota;
mod rounds;
mod runtime_class;
mod service_account;
mod storage_in_use;
mod taint_nodes;
mod toleration_seconds;
mod topology_labels;
mod webhook;

pub(crate) use matching::namespace;
pub(crate) use webhook::Client;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use api::Resource;
use futures_util::future::{BoxFuture, FutureExt, ready};
use http::{HeaderMap, HeaderValue, header};
use parking_lot::Mutex;
use serde_json::Value;

use crate::auth::User;
use crate::error::Error;
use crate::request::Options;
use crate::state::State;
use crate::storage::Write;
use rounds::Round;

/// Warnings of one request.
const WARNINGS_MAX: usize = 256;

/// What is being done to an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Create,
    Update,
    Delete,
    /// Opens a stream or proxy, as `pods/exec`.
    Connect,
}

impl Operation {
    /// As webhooks and policies know it.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Create => "CREATE",
            Self::Update => "UPDATE",
            Self::Delete => "DELETE",
            Self::Connect => "CONNECT",
        }
    }
}

/// One write as admission sees it.
#[derive(Clone, Debug)]
pub(crate) struct Attributes<'a> {
    /// The resource of the request's path, in the requested version.
    pub(crate) resource: &'a Arc<Resource>,
    /// Empty for the object itself.
    pub(crate) subresource: &'a str,
    pub(crate) operation: Operation,
    /// Empty for cluster-scoped objects.
    pub(crate) namespace: &'a str,
    /// Empty for a create with generateName until the name is made, and for deletecollection.
    pub(crate) name: &'a str,
    pub(crate) user: &'a User,
    pub(crate) dry_run: bool,
    /// The options of the request: CreateOptions, UpdateOptions, PatchOptions or DeleteOptions.
    pub(crate) options: &'a Options,
    /// Collects texts for the `Warning` header.
    pub(crate) warnings: &'a Warnings,
}

/// Gathered on a request's way: warnings for the caller, annotations for the audit log, and what became of it.
#[derive(Debug, Default)]
pub(crate) struct Warnings {
    texts: Mutex<Vec<String>>,
    annotations: Mutex<BTreeMap<String, String>>,
    waited: Mutex<Duration>,
    is_terminated: AtomicBool,
}

impl Warnings {
    /// Adds one, unless it was given already or there are too many.
    pub(crate) fn add(&self, text: impl Into<String>) {
        let text = text.into();
        let mut all = self.texts.lock();
        if all.len() < WARNINGS_MAX && !all.contains(&text) {
            all.push(text);
        }
    }

    /// Adds what is wrong with a body that is taken all the same. Faults of YAML come together, a line each.
    pub(crate) fn add_fault(&self, fault: &str) {
        match fault.split_once("yaml: unmarshal errors:\n") {
            Some((_, lines)) => lines.lines().for_each(|line| self.add(line.trim_start())),
            None => self.add(fault),
        }
    }

    /// Empties the collection.
    pub(crate) fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.texts.lock())
    }

    /// The same, into `Warning` headers (RFC 7234, 5.5).
    pub(crate) fn show(&self, headers: &mut HeaderMap) {
        for warning in self.take() {
            let quoted = warning.replace(char::is_control, "").replace('\\', "\\\\").replace('"', "\\\"");
            if let Ok(value) = HeaderValue::from_str(&format!("299 - \"{quoted}\"")) {
                headers.append(header::WARNING, value);
            }
        }
    }

    /// Hands everything over to another collection.
    pub(crate) fn pour_into(&self, other: &Self) {
        self.take().into_iter().for_each(|text| other.add(text));
        other.annotations.lock().append(&mut self.annotations.lock());
        other.wait(self.waited());
    }

    /// Adds what was spent waiting for others: webhooks, or the request's turn.
    pub(crate) fn wait(&self, time: Duration) {
        *self.waited.lock() += time;
    }

    /// The server breaks the request off, as it has too much to do or has no more time for it.
    pub(crate) fn terminate(&self) {
        self.is_terminated.store(true, Ordering::Relaxed);
    }

    /// Whether [`Warnings::terminate`] was called.
    pub(crate) fn is_terminated(&self) -> bool {
        self.is_terminated.load(Ordering::Relaxed)
    }

    /// All waiting together.
    pub(crate) fn waited(&self) -> Duration {
        *self.waited.lock()
    }

    /// Notes something for the audit log; `key` begins with the name of whoever does.
    pub(crate) fn annotate(&self, key: impl Into<String>, value: impl Into<String>) {
        self.annotations.lock().insert(key.into(), value.into());
    }

    /// Empties the notes.
    pub(crate) fn take_annotations(&self) -> BTreeMap<String, String> {
        std::mem::take(&mut self.annotations.lock())
    }
}

/// A rule. Both phases have defaults that let everything pass. `object` is null for deletes, `old`
/// is `None` for creates; for subresources that take another kind (`Binding`, `Eviction`, options of
/// a connect) `object` is that.
pub(crate) trait Plugin: Send + Sync {
    /// As in `--enable-admission-plugins`.
    fn name(&self) -> &'static str;

    /// Whether this request concerns the plugin at all: cheap, and asked first.
    fn handles(&self, attributes: &Attributes<'_>) -> bool;

    /// May change the object or refuse.
    fn mutate<'a>(
        &'a self,
        _state: &'a State,
        _attributes: &'a Attributes<'a>,
        _object: &'a mut Value,
        _old: Option<&'a Value>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        ready(Ok(())).boxed()
    }

    /// May refuse.
    fn validate<'a>(
        &'a self,
        _state: &'a State,
        _attributes: &'a Attributes<'a>,
        _object: &'a Value,
        _old: Option<&'a Value>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        ready(Ok(())).boxed()
    }
}

/// Every plugin there is, in upstream's order, and whether it is on by default. Mutating policies and webhooks
/// come after them all.
fn plugins() -> Vec<(Box<dyn Plugin>, bool)> {
    vec![
        (Box::<namespace_lifecycle::NamespaceLifecycle>::default(), true),
        (Box::new(anti_affinity::LimitPodHardAntiAffinityTopology), false),
        (Box::new(limit_ranger::LimitRanger), true),
        (Box::new(service_account::ServiceAccount), true),
        (Box::new(node_restriction::NodeRestriction), false),
        (Box::new(taint_nodes::TaintNodesByCondition), true),
        (Box::new(always_pull::AlwaysPullImages), false),
        (Box::new(pod_security::PodSecurity), true),
        (Box::new(priority::Priority), true),
        (Box::new(toleration_seconds::DefaultTolerationSeconds), true),
        (Box::new(extended_resources::ExtendedResourceToleration), false),
        (Box::new(default_class::STORAGE), true),
        (Box::new(storage_in_use::StorageObjectInUseProtection), true),
        (Box::new(claim_resize::PersistentVolumeClaimResize), true),
        (Box::new(runtime_class::RuntimeClass), true),
        (Box::new(certificates::APPROVAL), true),
        (Box::new(certificates::SIGNING), true),
        (Box::new(certificates::CertificateSubjectRestriction), true),
        (Box::new(default_class::INGRESS), true),
        (Box::new(external_ips::DenyServiceExternalIPs), false),
        (Box::new(topology_labels::PodTopologyLabels), true),
        (Box::new(declared_features::NodeDeclaredFeatureValidator), true),
        (Box::new(pod_resize::PodResizeValidator), true),
        (Box::new(policy::Validating), true),
        (Box::<webhook::Validating>::default(), true),
        (Box::new(resource_quota::ResourceQuota), true),
    ]
}

/// Upstream's default plugins that have nothing to do here: they concern alpha kinds alone.
const IDLE: [&str; 4] =
    ["ClusterTrustBundleAttest", "JobValidation", "PodGroupProtection", "PodGroupWorkloadExists"];
/// Upstream's other plugins, which may be switched off but not on.
const ABSENT: [&str; 10] = [
    "AlwaysAdmit",
    "AlwaysDeny",
    "EventRateLimit",
    "ImagePolicyWebhook",
    "NamespaceAutoProvision",
    "NamespaceExists",
    "OwnerReferencesPermissionEnforcement",
    "PodNodeSelector",
    "PodTolerationRestriction",
    "SecurityContextDeny",
];

/// The plugins that are on, in order.
pub(crate) struct Chain {
    plugins: Vec<Box<dyn Plugin>>,
    policies: Option<policy::Mutating>,
    webhooks: Option<webhook::Mutating>,
    charges_quota: bool,
}

impl Chain {
    /// The default plugins, plus `enable`, less `disable`. Names the first unknown one otherwise.
    pub(crate) fn new(enable: &[String], disable: &[String]) -> Result<Self, String> {
        let all = plugins();
        let exists = |name: &str| {
            [policy::Mutating::NAME, webhook::Mutating::NAME].contains(&name)
                || IDLE.contains(&name)
                || all.iter().any(|(own, _)| own.name() == name)
        };
        let mut unknown = enable.iter().filter(|name| !exists(name));
        let mut strange = disable.iter().filter(|name| !exists(name) && !ABSENT.contains(&name.as_str()));
        if let Some(name) = unknown.next().or_else(|| strange.next()) {
            return Err(name.clone());
        }
        let named = |list: &[String], name: &str| list.iter().any(|own| own == name);
        let is_on = |(plugin, default): &(Box<dyn Plugin>, bool)| {
            !named(disable, plugin.name()) && (*default || named(enable, plugin.name()))
        };
        let webhooks = (!named(disable, webhook::Mutating::NAME)).then(webhook::Mutating::default);
        let policies = (!named(disable, policy::Mutating::NAME)).then_some(policy::Mutating);
        let plugins = all.into_iter().filter(is_on).map(|(plugin, _)| plugin).collect();
        let charges_quota = !named(disable, resource_quota::ResourceQuota.name());
        Ok(Self { plugins, policies, webhooks, charges_quota })
    }

    /// Lets each plugin change the object, then the policies and the webhooks. If these did, all get to see the
    /// result.
    pub(crate) async fn mutate(
        &self,
        state: &State,
        attributes: &Attributes<'_>,
        object: &mut Value,
        old: Option<&Value>,
    ) -> Result<(), Error> {
        let (mut by_policies, mut by_webhooks) = (Round::default(), Round::default());
        for is_second in [false, true] {
            self.change(state, attributes, object, old).await?;
            if let Some(policies) = &self.policies {
                if is_second {
                    by_policies = by_policies.repeat(object);
                }
                policies.run(state, attributes, object, old, &mut by_policies).await?;
            }
            if let Some(webhooks) = &self.webhooks {
                if is_second {
                    by_webhooks = by_webhooks.repeat(object);
                }
                webhooks.run(state, attributes, object, old, &mut by_webhooks).await?;
            }
            if !by_policies.has_changed && !by_webhooks.has_changed {
                break;
            }
        }
        Ok(())
    }

    async fn change(
        &self,
        state: &State,
        attributes: &Attributes<'_>,
        object: &mut Value,
        old: Option<&Value>,
    ) -> Result<(), Error> {
        for plugin in self.plugins.iter().filter(|plugin| plugin.handles(attributes)) {
            plugin.mutate(state, attributes, object, old).await?;
        }
        Ok(())
    }

    /// Asks each plugin whether the object may be stored as it is now.
    pub(crate) async fn validate(
        &self,
        state: &State,
        attributes: &Attributes<'_>,
        object: &Value,
        old: Option<&Value>,
    ) -> Result<(), Error> {
        for plugin in self.plugins.iter().filter(|plugin| plugin.handles(attributes)) {
            plugin.validate(state, attributes, object, old).await?;
        }
        Ok(())
    }

    /// Stores an admitted object together with its quota charges. `old` is the object it replaces, and its revision.
    pub(crate) async fn commit(
        &self,
        state: &State,
        attributes: &Attributes<'_>,
        stored: &Resource,
        object: &Value,
        old: Option<(&Value, i64)>,
    ) -> Result<Write, Error> {
        if self.charges_quota && resource_quota::ResourceQuota.handles(attributes) {
            return resource_quota::commit(state, attributes, stored, object, old).boxed().await;
        }
        state.store.write(stored, object, old.map_or(0, |(_, revision)| revision)).await
    }
}
