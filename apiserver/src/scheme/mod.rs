//! The served resources (upstream's `runtime.Scheme` and `RESTMapper`): built-in kinds, CRDs and aggregated APIs, and
//! the conversion between their versions.

mod custom_resources;
pub(crate) mod runtime_config;
pub(crate) mod versions;

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use api::{Gate, Resource, Schema};
use arc_swap::ArcSwap;
use parking_lot::RwLock;

use self::custom_resources::CustomResources;
use self::versions::Conversion;
use crate::aggregator::Delegate;
use crate::egress::Egress;
use crate::request::Access;
use crate::resource_metrics;

/// The readiness checks that pass once CRDs and APIServices are loaded.
pub(crate) const EXTENSION_CHECKS: [&str; 2] =
    ["poststarthook/crd-informer-synced", "poststarthook/apiservice-registration-controller"];

/// A version of a custom kind.
#[derive(Clone, Debug)]
pub(crate) struct Custom {
    pub(crate) resource: Arc<Resource>,
    pub(crate) crd: Arc<Crd>,
    /// Whether the CRD is being deleted, which forbids creates.
    pub(crate) is_terminating: bool,
    /// Whether its schema has `x-kubernetes-validations`.
    pub(crate) has_rules: bool,
    /// The list kind, such as `WidgetList`.
    pub(crate) list_kind: String,
    /// The warning of a deprecated version.
    pub(crate) warning: Option<String>,
}

/// What the versions of a custom kind share.
#[derive(Debug)]
pub(crate) struct Crd {
    pub(crate) generation: i64,
    /// All listed versions, served or not.
    pub(crate) versions: Vec<Arc<Resource>>,
    /// The storage version.
    pub(crate) stored: Arc<Resource>,
    /// `None` unless the conversion strategy is `Webhook`.
    pub(crate) conversion: Option<Conversion>,
}

impl Crd {
    /// A listed version by its `apiVersion`.
    fn version(&self, api_version: &str) -> Option<&Arc<Resource>> {
        let (group, version) = api_version.split_once('/')?;
        self.versions.iter().find(|listed| listed.group == group && listed.version == version)
    }
}

/// Every served resource by its name.
pub(crate) struct Scheme {
    /// The built-in resources that `--runtime-config` leaves on, in discovery order.
    pub(crate) enabled: Vec<Arc<Resource>>,
    /// Keyed by plural.
    builtin: HashMap<String, Vec<Arc<Resource>>>,
    custom: RwLock<CustomResources>,
    delegates: ArcSwap<Vec<Arc<Delegate>>>,
    generation: AtomicU64,
    /// Reaches conversion webhooks.
    egress: Arc<Egress>,
    resource_metrics: bool,
}

impl Scheme {
    /// A scheme with the `enabled` built-in kinds, and optionally `metrics.k8s.io`.
    pub(crate) fn new(enabled: Vec<Arc<Resource>>, resource_metrics: bool, egress: Arc<Egress>) -> Self {
        let mut builtin = HashMap::<_, Vec<_>>::new();
        for resource in &enabled {
            builtin.entry(resource.plural.clone()).or_default().push(resource.clone());
        }

        Self {
            enabled,
            builtin,
            custom: RwLock::default(),
            delegates: ArcSwap::default(),
            generation: AtomicU64::new(0),
            egress,
            resource_metrics,
        }
    }

    /// The resource with that group, version and plural name.
    pub(crate) fn find(&self, group: &str, version: &str, plural: &str) -> Option<Arc<Resource>> {
        let is_it = |resource: &&Arc<Resource>| resource.group == group && resource.version == version;
        let custom = || {
            self.custom
                .read()
                .versions(group, plural)
                .iter()
                .map(|custom| &custom.resource)
                .find(is_it)
                .cloned()
        };
        self.builtin.get(plural).and_then(|candidates| candidates.iter().find(is_it)).cloned().or_else(custom)
    }

    /// Reads a property of a served custom resource.
    fn with_custom<T>(&self, resource: &Resource, pick: impl FnOnce(&Custom) -> T) -> Option<T> {
        // Built-in kinds skip the lookup.
        resource.schema.source.as_ref()?;
        let is_it = |it: &&Custom| it.resource.version == resource.version;
        self.custom.read().versions(&resource.group, &resource.plural).iter().find(is_it).map(pick)
    }

    /// All served versions of a kind, such as `Deployment`.
    pub(crate) fn of_kind(&self, group: &str, kind: &str) -> Vec<Arc<Resource>> {
        let is_it = |resource: &Arc<Resource>| resource.group == group && resource.kind == kind;
        let builtin = api::builtin().iter().filter(|resource| is_it(resource) && has_gate_on(resource));
        builtin.cloned().chain(self.custom_of(group, is_it)).collect()
    }

    /// The storage version of a resource.
    pub(crate) fn stored(&self, resource: &Arc<Resource>) -> Arc<Resource> {
        self.crd(resource).map_or_else(|| versions::stored(resource), |crd| crd.stored.clone())
    }

    /// Whether the CRD of a custom resource has changed or gone since it was found.
    pub(crate) fn is_outdated(&self, resource: &Resource) -> bool {
        let source = &resource.schema.source;
        source.is_some()
            && self.with_custom(resource, |now| now.resource.schema.source == *source) != Some(true)
    }

    /// Whether the CRD of a custom resource is deleted.
    pub(crate) fn is_terminating(&self, resource: &Resource) -> bool {
        resource.schema.source.is_some()
            && self.with_custom(resource, |now| now.is_terminating) != Some(false)
    }

    /// Whether writes of a custom resource evaluate CEL rules.
    pub(crate) fn has_rules(&self, resource: &Resource) -> bool {
        self.with_custom(resource, |custom| custom.has_rules) == Some(true)
    }

    /// The kind of a list of the resource.
    pub(crate) fn list_kind(&self, resource: &Resource) -> String {
        let custom = self.with_custom(resource, |custom| custom.list_kind.clone());
        custom.unwrap_or_else(|| format!("{}List", resource.kind))
    }

    /// Whether the group has built-in kinds.
    pub(crate) fn is_builtin(&self, group: &str) -> bool {
        api::builtin().iter().any(|own| own.group == group && has_gate_on(own))
    }

    /// Whether that is the built-in `metrics.k8s.io`, which yields to an APIService or a CRD of its group.
    pub(crate) fn is_resource_metrics(&self, group: &str, version: &str) -> bool {
        self.resource_metrics
            && group == resource_metrics::GROUP
            && resource_metrics::versions().contains(&version)
            && !self.delegates.load().iter().any(|one| one.group == group)
            && self.custom.read().of_group(group).next().is_none()
    }

    /// The versions of the built-in `metrics.k8s.io` that are served.
    pub(crate) fn resource_metrics_versions(&self) -> impl Iterator<Item = &'static str> {
        let versions = resource_metrics::versions().iter().copied();
        versions.filter(move |version| self.is_resource_metrics(resource_metrics::GROUP, version))
    }

    /// The CRD of a custom resource.
    fn crd(&self, resource: &Resource) -> Option<Arc<Crd>> {
        resource.schema.source.as_ref()?;
        // Any version knows it: this one may not be served, or not any more.
        self.custom
            .read()
            .versions(&resource.group, &resource.plural)
            .first()
            .map(|custom| custom.crd.clone())
    }

    /// Whether a resource's CRD had a change before `revision` that this server is only about to serve.
    fn lags(&self, resource: &Resource, revision: i64) -> bool {
        let crds = api::resource::find("apiextensions.k8s.io", "v1", "customresourcedefinitions")
            .expect("CRDs are built in");
        let cached = self.egress.caches.peek(crds, "", &format!("{}.{}", resource.plural, resource.group));
        let Some((cached, served)) = cached.zip(self.crd(resource)) else { return false };

        (served.stored.schema.revision + 1..revision).contains(&cached.revision)
            && serde_json::from_slice::<serde_json::Value>(&cached.metadata())
                .is_ok_and(|metadata| metadata["generation"] != served.generation)
    }

    /// The deprecation warning of a resource.
    pub(crate) fn deprecation(&self, resource: &Resource) -> Option<String> {
        let built_in = resource.strategy.deprecated.map(str::to_owned);
        built_in.or_else(|| self.with_custom(resource, |custom| custom.warning.clone())?)
    }

    /// The custom resources, in no order.
    pub(crate) fn custom(&self) -> Vec<Arc<Resource>> {
        self.custom.read().all().map(|custom| custom.resource.clone()).collect()
    }

    /// The custom resources as [`Self::change_custom`] takes them.
    pub(crate) fn served_custom(&self) -> Vec<Custom> {
        self.custom.read().all().cloned().collect()
    }

    /// The number of [`Self::custom`] resources.
    pub(crate) fn custom_count(&self) -> usize {
        self.custom.read().count()
    }

    /// The wanted custom resources of a group, in the order of their plurals.
    pub(crate) fn custom_of(
        &self,
        group: &str,
        is_wanted: impl Fn(&Arc<Resource>) -> bool,
    ) -> Vec<Arc<Resource>> {
        let all = self.custom.read();
        all.of_group(group)
            .map(|custom| &custom.resource)
            .filter(|resource| is_wanted(resource))
            .cloned()
            .collect()
    }

    /// The group versions that other servers serve.
    pub(crate) fn delegates(&self) -> Arc<Vec<Arc<Delegate>>> {
        self.delegates.load_full()
    }

    /// The aggregated API server that serves a request, if any.
    pub(crate) fn delegate(&self, access: &Access) -> Option<Arc<Delegate>> {
        let delegates = self.delegates();
        if delegates.is_empty() {
            return None;
        }
        let parts: Vec<&str> = access.path.split('/').skip(1).collect();
        let (group, version) = match &parts[..] {
            _ if access.is_resource() => (access.group.as_str(), access.version.as_str()),
            ["api", version, ..] => ("", *version),
            ["apis", group, version, ..] => (*group, *version),
            _ => return None,
        };
        delegates.iter().find(|one| one.group == group && one.version == version).cloned()
    }

    /// Replaces the delegates.
    pub(crate) fn set_delegates(&self, mut all: Vec<Arc<Delegate>>) {
        all.sort_by_key(|one| one.path());
        let known = self.delegates.swap(Arc::new(all.clone()));
        if known.len() != all.len() || !known.iter().zip(&all).all(|(old, new)| old.has_same_documents(new)) {
            self.generation.fetch_add(1, Ordering::Release);
        }
    }

    /// A counter that grows whenever the served APIs change.
    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Serves the `added` custom resources and stops serving the `retired` ones, in one step.
    pub(crate) fn change_custom(&self, added: &[Custom], retired: &[Custom]) {
        let mut all = self.custom.write();
        added.iter().for_each(|custom| all.insert(custom.clone()));
        retired.iter().for_each(|custom| all.remove(custom));
        self.generation.fetch_add(1, Ordering::Release);
    }
}

/// Whether a built-in resource needs no feature gate, or one that is on.
fn has_gate_on(resource: &Resource) -> bool {
    api::resource::gate(resource).is_none_or(Gate::is_enabled)
}

/// The sort key of version priority: stable before beta before alpha, the newest first; then all other names.
pub(crate) fn version_rank(version: &str) -> (u8, Reverse<u32>, Reverse<u32>, &str) {
    let numbers = |text: &str| -> Option<(u8, u32, u32)> {
        let text = text.strip_prefix('v')?;
        let (level, major, minor) = match (text.split_once("beta"), text.split_once("alpha")) {
            (Some((major, minor)), _) => (1, major, minor),
            (_, Some((major, minor))) => (2, major, minor),
            _ => (0, text, "0"),
        };
        Some((level, major.parse().ok()?, minor.parse().ok()?))
    };
    match numbers(version) {
        Some((level, major, minor)) => (level, Reverse(major), Reverse(minor), ""),
        None => (3, Reverse(0), Reverse(0), version),
    }
}

/// The schema of a built-in kind, or of one that all groups share.
pub(crate) fn protobuf_schema(api_version: &str, kind: &str) -> Option<Arc<Schema>> {
    let kube_core::GroupVersion { group, version } = &api::group_version(api_version);
    let built_in = api::schema::builtin(group, version, kind);
    built_in.or_else(|| api::schema::named("meta.v1", kind).map(Arc::new))
}
