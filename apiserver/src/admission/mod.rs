//! Admission control: the chain of mutating and validating plugins, between decoding and storing.
//!
//! A plugin is a file here that implements [`Plugin`], and a line in [`plugins`]. The request chain calls
//! [`Chain::mutate`] before validation and [`Chain::validate`] after it.

mod always_pull;
mod anti_affinity;
mod attributes;
mod certificates;
mod claim_resize;
mod configuration;
mod declared_features;
mod default_class;
mod event_rate_limit;
mod expressions;
mod extended_resources;
mod external_ips;
mod image_policy;
mod ingress_warnings;
mod limit_ranger;
mod limited_resources;
mod manifests;
mod matching;
mod namespace_exists;
mod namespace_lifecycle;
mod node_restriction;
mod node_selector;
mod owner_references;
mod pod_references;
mod pod_resize;
mod pod_security;
mod policy;
mod priority;
mod privileged;
mod reinvocation;
mod resource_quota;
mod runtime_class;
mod service_account;
mod storage_in_use;
mod taint_nodes;
mod toleration_restriction;
mod toleration_seconds;
mod tolerations;
mod topology_labels;
mod webhook;

use std::sync::Arc;

use api::json::JsonExt;
use api::{FieldError, Resource};
use futures_util::future::BoxFuture;
use futures_util::future::FutureExt;
use serde_json::Value;

pub(crate) use self::default_class::default_storage_class;
pub(crate) use self::ingress_warnings::{ingress_classes, served_class};
use crate::auth::Authorizer;
use crate::egress::Egress;
use crate::error::Error;
use crate::registry::subresources::reset_fields;
use crate::request::{Options, User, Warnings};
use crate::scheme::Scheme;
use crate::settings::AuthorizationArgs;
use crate::storage::{Caches, Store, Write};
use configuration::Configuration;
use event_rate_limit::EventRateLimit;
use image_policy::ImagePolicyWebhook;
use manifests::Manifests;
use node_selector::PodNodeSelector;
use reinvocation::Reinvocation;
use toleration_restriction::PodTolerationRestriction;

/// The operation under admission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Create,
    Update,
    Delete,
    /// Opens a stream or proxy, as `pods/exec`.
    Connect,
}

impl Operation {
    /// The operation's name in webhook and policy rules.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Create => "CREATE",
            Self::Update => "UPDATE",
            Self::Delete => "DELETE",
            Self::Connect => "CONNECT",
        }
    }
}

/// A request under admission (upstream's `admission.Attributes`).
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
    /// The stored object; `None` for creates and connects.
    pub(crate) old: Option<&'a Value>,
    pub(crate) user: &'a User,
    pub(crate) dry_run: bool,
    /// The options of the request: CreateOptions, UpdateOptions or DeleteOptions.
    pub(crate) options: &'a Options,
    /// Collects texts for the `Warning` header.
    pub(crate) warnings: &'a Warnings,
}

/// The dependencies of plugins.
pub(crate) struct Context {
    pub(crate) store: Store,
    pub(crate) caches: Arc<Caches>,
    pub(crate) scheme: Arc<Scheme>,
    pub(crate) authorizer: Arc<Authorizer>,
    pub(crate) egress: Arc<Egress>,
    /// `--service-account-service-ca`.
    pub(crate) mounts_service_ca: bool,
}

/// `Ok` admits the request; an error rejects it.
type Outcome = Result<(), Error>;

/// An admission plugin. Both phases admit by default. `object` is null for deletes, and is the request body for
/// subresources of another kind (`Binding`, `Eviction`, connect options).
pub(crate) trait Plugin: Send + Sync {
    /// Whether the plugin applies to the request. Called first, and must be cheap.
    fn handles(&self, attributes: &Attributes<'_>) -> bool;

    /// The mutating phase: may change the object or reject it.
    fn mutate(
        &self,
        _context: &Context,
        _attributes: &Attributes<'_>,
        _object: &mut Value,
    ) -> impl Future<Output = Outcome> + Send {
        std::future::ready(Ok(()))
    }

    /// The validating phase: may reject the object.
    fn validate(
        &self,
        _context: &Context,
        _attributes: &Attributes<'_>,
        _object: &Value,
    ) -> impl Future<Output = Outcome> + Send {
        std::future::ready(Ok(()))
    }
}

/// A [`Plugin`] behind a pointer. `#[async_trait]` gives each method lifetime bounds of its own, under which the
/// compiler proves again that all of the server's state is `Sync`: a second of build time for each plugin.
trait DynPlugin: Send + Sync {
    fn applies_to(&self, attributes: &Attributes<'_>) -> bool;
    fn mutation<'a>(
        &'a self,
        context: &'a Context,
        attributes: &'a Attributes<'_>,
        object: &'a mut Value,
    ) -> BoxFuture<'a, Outcome>;
    fn validation<'a>(
        &'a self,
        context: &'a Context,
        attributes: &'a Attributes<'_>,
        object: &'a Value,
    ) -> BoxFuture<'a, Outcome>;
}

impl<P: Plugin> DynPlugin for P {
    fn applies_to(&self, attributes: &Attributes<'_>) -> bool {
        self.handles(attributes)
    }

    fn mutation<'a>(
        &'a self,
        context: &'a Context,
        attributes: &'a Attributes<'_>,
        object: &'a mut Value,
    ) -> BoxFuture<'a, Outcome> {
        self.mutate(context, attributes, object).boxed()
    }

    fn validation<'a>(
        &'a self,
        context: &'a Context,
        attributes: &'a Attributes<'_>,
        object: &'a Value,
    ) -> BoxFuture<'a, Outcome> {
        self.validate(context, attributes, object).boxed()
    }
}

/// Every plugin by its name in `--enable-admission-plugins`, in upstream's order, and whether it is on by default.
/// Mutating policies and webhooks come after them all.
fn plugins(
    flags: &AuthorizationArgs,
    configuration: Configuration,
) -> Vec<(&'static str, Box<dyn DynPlugin>, bool)> {
    vec![
        ("NamespaceLifecycle", Box::<namespace_lifecycle::NamespaceLifecycle>::default(), true),
        ("NamespaceExists", Box::new(namespace_exists::NamespaceExists), false),
        (
            "LimitPodHardAntiAffinityTopology",
            Box::new(anti_affinity::LimitPodHardAntiAffinityTopology),
            false,
        ),
        ("LimitRanger", Box::new(limit_ranger::LimitRanger::default()), true),
        ("ServiceAccount", Box::new(service_account::ServiceAccount), true),
        ("NodeRestriction", Box::new(node_restriction::NodeRestriction), false),
        ("TaintNodesByCondition", Box::new(taint_nodes::TaintNodesByCondition), true),
        ("AlwaysPullImages", Box::new(always_pull::AlwaysPullImages), false),
        (ImagePolicyWebhook::NAME, Box::new(configuration.image_policy), false),
        ("PodSecurity", Box::new(configuration.pod_security), true),
        (PodNodeSelector::NAME, Box::new(configuration.node_selector), false),
        ("Priority", Box::new(priority::Priority), true),
        (
            "DefaultTolerationSeconds",
            Box::new(toleration_seconds::DefaultTolerationSeconds::new(flags)),
            true,
        ),
        (PodTolerationRestriction::NAME, Box::new(configuration.toleration_restriction), false),
        (EventRateLimit::NAME, Box::new(configuration.event_rate_limit), false),
        ("ExtendedResourceToleration", Box::new(extended_resources::ExtendedResourceToleration), false),
        ("DefaultStorageClass", Box::new(default_class::STORAGE), true),
        ("StorageObjectInUseProtection", Box::new(storage_in_use::StorageObjectInUseProtection), true),
        ("OwnerReferencesPermissionEnforcement", Box::new(owner_references::PermissionEnforcement), false),
        ("PersistentVolumeClaimResize", Box::new(claim_resize::PersistentVolumeClaimResize), true),
        ("RuntimeClass", Box::new(runtime_class::RuntimeClass), true),
        ("CertificateApproval", Box::new(certificates::APPROVAL), true),
        ("CertificateSigning", Box::new(certificates::SIGNING), true),
        ("ClusterTrustBundleAttest", Box::new(certificates::ClusterTrustBundleAttest), true),
        ("CertificateSubjectRestriction", Box::new(certificates::CertificateSubjectRestriction), true),
        ("DefaultIngressClass", Box::new(default_class::INGRESS), true),
        ("IngressWarnings", Box::<ingress_warnings::IngressWarnings>::default(), true),
        ("DenyServiceExternalIPs", Box::new(external_ips::DenyServiceExternalIPs), false),
        ("PodTopologyLabels", Box::new(topology_labels::PodTopologyLabels), true),
        ("NodeDeclaredFeatureValidator", Box::new(declared_features::NodeDeclaredFeatureValidator), true),
        ("PodResizeValidator", Box::new(pod_resize::PodResizeValidator), true),
        ("ValidatingAdmissionPolicy", Box::new(configuration.validating_policies), true),
        ("ValidatingAdmissionWebhook", Box::new(configuration.validating_webhooks), true),
        ("ResourceQuota", Box::new(resource_quota::ResourceQuota(configuration.limited_resources)), true),
    ]
}

/// `AlwaysAdmit`, and upstream's default plugins that only apply to alpha kinds, which are not served.
const NO_OP_PLUGINS: [&str; 4] =
    ["AlwaysAdmit", "JobValidation", "PodGroupProtection", "PodGroupWorkloadExists"];
/// Upstream's plugins that are not implemented. They may be disabled, but not enabled.
const UNIMPLEMENTED_PLUGINS: [&str; 2] = ["AlwaysDeny", "SecurityContextDeny"];
/// The create handler does this plugin's write: see [`Chain::needs_namespace`].
const AUTO_PROVISION: &str = "NamespaceAutoProvision";

/// The enabled plugins, in order.
pub(crate) struct Chain {
    plugins: Vec<Box<dyn DynPlugin>>,
    policies: Option<policy::Mutating>,
    webhooks: Option<webhook::Mutating>,
    /// The manifests of the plugins that have a `staticManifestsDir`.
    manifests: [Manifests; 4],
    provisions_namespaces: bool,
    charges_quota: bool,
    allows_privileged: bool,
    context: Context,
}

impl Chain {
    /// Builds the chain from the defaults, `--enable-admission-plugins` and `--disable-admission-plugins`.
    pub(crate) fn new(flags: &AuthorizationArgs, context: Context) -> anyhow::Result<Self> {
        let (enable, disable) = (&flags.enable_admission_plugins, &flags.disable_admission_plugins);
        let file = flags.admission_control_config_file.as_deref();
        let mut configuration = file.map(Configuration::load).transpose()?.unwrap_or_default();
        let configured = configuration.configured.clone();
        let webhooks = std::mem::take(&mut configuration.mutating_webhooks);
        let policies = std::mem::take(&mut configuration.mutating_policies);
        let manifests = [
            webhooks.manifests.clone(),
            policies.manifests.clone(),
            configuration.validating_webhooks.manifests.clone(),
            configuration.validating_policies.manifests.clone(),
        ];
        let all = plugins(flags, configuration);
        let exists = |name: &str| {
            [policy::Mutating::NAME, webhook::Mutating::NAME, AUTO_PROVISION].contains(&name)
                || NO_OP_PLUGINS.contains(&name)
                || all.iter().any(|(own, ..)| *own == name)
        };
        let mut unknown = enable.iter().filter(|name| !exists(name));
        let mut unknown_disabled =
            disable.iter().filter(|name| !exists(name) && !UNIMPLEMENTED_PLUGINS.contains(&name.as_str()));
        if let Some(name) = unknown.next().or_else(|| unknown_disabled.next()) {
            anyhow::bail!("unknown admission plugin {name:?}");
        }
        let named = |list: &[String], name: &str| list.iter().any(|own| own == name);
        let is_enabled = |name, default| !named(disable, name) && (default || named(enable, name));
        anyhow::ensure!(
            !is_enabled(EventRateLimit::NAME, false) || configured.contains(EventRateLimit::NAME),
            "the admission plugin EventRateLimit needs limits in --admission-control-config-file"
        );
        anyhow::ensure!(
            !is_enabled(ImagePolicyWebhook::NAME, false) || configured.contains(ImagePolicyWebhook::NAME),
            "the admission plugin ImagePolicyWebhook needs an imagePolicy in --admission-control-config-file"
        );
        let mutating = [(policy::Mutating::NAME, true), (webhook::Mutating::NAME, true)];
        for (name, default) in all.iter().map(|(name, _, default)| (*name, *default)).chain(mutating) {
            if configured.contains(name) && !is_enabled(name, default) {
                tracing::warn!("the admission plugin {name} is configured but not enabled");
            }
        }
        let seconds =
            [flags.default_not_ready_toleration_seconds, flags.default_unreachable_toleration_seconds];
        if named(disable, "DefaultTolerationSeconds") && seconds != [crate::settings::TOLERATION_SECONDS; 2] {
            tracing::warn!(
                "--default-*-toleration-seconds have no effect: DefaultTolerationSeconds is disabled"
            );
        }
        let webhooks = (!named(disable, webhook::Mutating::NAME)).then_some(webhooks);
        let policies = (!named(disable, policy::Mutating::NAME)).then_some(policies);
        let plugins = all
            .into_iter()
            .filter(|(name, _, default)| is_enabled(*name, *default))
            .map(|one| one.1)
            .collect();
        let charges_quota = !named(disable, "ResourceQuota");
        manifests.iter().for_each(|manifests| manifests.watch(&context.egress.drain));
        Ok(Self {
            plugins,
            policies,
            webhooks,
            manifests,
            provisions_namespaces: is_enabled(AUTO_PROVISION, false),
            charges_quota,
            allows_privileged: flags.allow_privileged,
            context,
        })
    }

    /// The names of the webhooks that come from files.
    pub(crate) fn static_webhooks(&self) -> Vec<String> {
        let mut names = Vec::new();
        for objects in self.manifests.iter().filter_map(Manifests::current) {
            for configuration in objects.configurations.values().map(|object| object.value()) {
                names.extend(
                    configuration["webhooks"].items().iter().map(|hook| hook["name"].str().to_owned()),
                );
            }
        }
        names
    }

    /// Whether `NamespaceAutoProvision` requires the namespace of a new object to be created first.
    pub(crate) async fn needs_namespace(&self, attributes: &Attributes<'_>) -> Result<bool, Error> {
        Ok(self.provisions_namespaces
            && attributes.resource.namespaced
            && !attributes.dry_run
            && self.context.caches.of("", "namespaces").await?.get("", attributes.namespace).is_none())
    }

    /// The field errors of `--allow-privileged=false`, which are reported with those of validation.
    pub(crate) fn check_privileged(
        &self,
        resource: &Resource,
        subresource: &str,
        object: &Value,
    ) -> Vec<FieldError> {
        if self.allows_privileged { Vec::new() } else { privileged::errors(resource, subresource, object) }
    }

    /// Runs mutating plugins, policies and webhooks. If a policy or webhook changed the object, reinvokes them once.
    pub(crate) async fn mutate(&self, attributes: &Attributes<'_>, object: &mut Value) -> Outcome {
        let (mut by_policies, mut by_webhooks) = (Reinvocation::default(), Reinvocation::default());
        for is_second in [false, true] {
            for plugin in self.plugins.iter().filter(|plugin| plugin.applies_to(attributes)) {
                plugin.mutation(&self.context, attributes, object).await?;
            }
            if let Some(policies) = &self.policies {
                if is_second {
                    by_policies = by_policies.second_round(object);
                }
                policies.run(&self.context, attributes, object, &mut by_policies).boxed().await?;
            }
            if let Some(webhooks) = &self.webhooks {
                if is_second {
                    by_webhooks = by_webhooks.second_round(object);
                }
                webhooks.run(&self.context, attributes, object, &mut by_webhooks).boxed().await?;
            }
            if !is_second && !by_policies.has_changed && !by_webhooks.has_changed {
                return Ok(());
            }
        }
        // A mutation can change no more than the request could, such as the status of a new object.
        if object["kind"] == attributes.resource.kind {
            reset_fields(attributes.resource, attributes.subresource, object, attributes.old);
        }
        Ok(())
    }

    /// Runs the validating phase of each plugin.
    pub(crate) async fn validate(&self, attributes: &Attributes<'_>, object: &Value) -> Outcome {
        for plugin in self.plugins.iter().filter(|plugin| plugin.applies_to(attributes)) {
            plugin.validation(&self.context, attributes, object).await?;
        }
        Ok(())
    }

    /// Stores an admitted object together with its quota charges. `old` is the object it replaces, and its revision.
    pub(crate) async fn commit(
        &self,
        attributes: &Attributes<'_>,
        stored: &Resource,
        mut object: Value,
        old: Option<(Value, i64)>,
    ) -> Result<Write, Error> {
        image_policy::mark_failed_open(attributes, &mut object);
        if self.charges_quota && resource_quota::ResourceQuota::default().handles(attributes) {
            return resource_quota::commit(&self.context, attributes, stored, object, old).boxed().await;
        }
        self.context.store.write(stored, object, old.map_or(0, |(_, revision)| revision)).await
    }
}

#[cfg(test)]
mod tests {
    mod extreme;
}
