//! The kinds that can be templates, and how they differ.

use std::collections::BTreeSet;
use std::fmt;

use client::{Key, Target, WorkQueue};
use parking_lot::Mutex;

/// Discovered kinds are never freed. Each version of one counts.
const MAX_DISCOVERED_KINDS: usize = 4096;

/// A kind that a policy can select.
#[derive(Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Kind {
    /// The kind's name, such as `Deployment`.
    pub name: &'static str,
    /// The API group; empty for the core group.
    pub group: &'static str,
    /// The API version, such as `v1`.
    pub version: &'static str,
    /// The plural resource name, such as `deployments`.
    pub resource: &'static str,
    /// A JSON pointer to its pod spec.
    pub(crate) pod_spec: Option<&'static str>,
    /// Whether the hub knows it only from discovery, as it does custom resources.
    pub(crate) is_discovered: bool,
}

const fn kind(name: &'static str, group: &'static str, resource: &'static str) -> Kind {
    Kind { name, group, version: "v1", resource, pod_spec: None, is_discovered: false }
}

const fn workload(name: &'static str, group: &'static str, resource: &'static str) -> Kind {
    Kind { pod_spec: Some("/spec/template/spec"), ..kind(name, group, resource) }
}

pub(crate) const CONFIG_MAP: &Kind = &kind("ConfigMap", "", "configmaps");
pub(crate) const SECRET: &Kind = &kind("Secret", "", "secrets");
pub(crate) const SERVICE_ACCOUNT: &Kind = &kind("ServiceAccount", "", "serviceaccounts");
pub(crate) const SERVICE: &Kind = &kind("Service", "", "services");
pub(crate) const CLAIM: &Kind = &kind("PersistentVolumeClaim", "", "persistentvolumeclaims");
pub(crate) const INGRESS: &Kind = &kind("Ingress", "networking.k8s.io", "ingresses");
pub(crate) const BUDGET: &Kind = &kind("PodDisruptionBudget", "policy", "poddisruptionbudgets");
pub(crate) const JOB: &Kind = &workload("Job", "batch", "jobs");
pub(crate) const DEPLOYMENT: &Kind = &workload("Deployment", "apps", "deployments");
pub(crate) const STATEFUL_SET: &Kind = &workload("StatefulSet", "apps", "statefulsets");
pub(crate) const DAEMON_SET: &Kind = &workload("DaemonSet", "apps", "daemonsets");
pub(crate) const REPLICA_SET: &Kind = &workload("ReplicaSet", "apps", "replicasets");
pub(crate) const REPLICATION_CONTROLLER: &Kind =
    &workload("ReplicationController", "", "replicationcontrollers");
pub(crate) const POD: &Kind = &Kind { pod_spec: Some("/spec"), ..kind("Pod", "", "pods") };
pub(crate) const CRON_JOB: &Kind =
    &Kind { pod_spec: Some("/spec/jobTemplate/spec/template/spec"), ..kind("CronJob", "batch", "cronjobs") };
pub(crate) const SERVICE_EXPORT: &Kind =
    &Kind { version: "v1alpha1", ..kind("ServiceExport", "multicluster.x-k8s.io", "serviceexports") };

/// The kinds that every member grants, and that the hub always watches there. A policy can select others too.
pub const KINDS: &[&Kind] = &[
    DEPLOYMENT,
    STATEFUL_SET,
    DAEMON_SET,
    JOB,
    CRON_JOB,
    SERVICE,
    CONFIG_MAP,
    SECRET,
    SERVICE_ACCOUNT,
    CLAIM,
    INGRESS,
    &kind("NetworkPolicy", "networking.k8s.io", "networkpolicies"),
    BUDGET,
    SERVICE_EXPORT,
];

/// Further built-in kinds. Like discovered ones, they are watched in a member only where some are placed.
pub(crate) const ON_DEMAND: &[&Kind] = &[
    POD,
    REPLICA_SET,
    REPLICATION_CONTROLLER,
    &kind("Role", "rbac.authorization.k8s.io", "roles"),
    &kind("RoleBinding", "rbac.authorization.k8s.io", "rolebindings"),
];

/// The core kinds that limit what else a namespace may hold.
pub(crate) const LIMITS: [&str; 2] = ["ResourceQuota", "LimitRange"];

impl Kind {
    /// The kind's collection across all namespaces.
    pub fn collection(&self) -> Target {
        let [group, version, resource] = [self.group, self.version, self.resource].map(str::to_owned);
        Target { group, version, resource, ..Target::default() }
    }

    pub(crate) fn named(name: &str) -> Option<&'static Self> {
        KINDS.iter().chain(ON_DEMAND).copied().find(|kind| kind.name == name)
    }

    /// The kind of a resource in discovery; `None` beyond [`MAX_DISCOVERED_KINDS`].
    pub(crate) fn intern(name: &str, collection: &Target) -> Option<&'static Self> {
        static INTERNED: Mutex<BTreeSet<&Kind>> = Mutex::new(BTreeSet::new());
        let mut interned = INTERNED.lock();
        let known = Self::named(name).filter(|kind| kind.group == collection.group).or_else(|| {
            interned.iter().copied().find(|kind| kind.name == name && kind.collection() == *collection)
        });
        if known.is_some() || interned.len() >= MAX_DISCOVERED_KINDS {
            return known;
        }
        let [name, group, version, resource] =
            [name, &collection.group, &collection.version, &collection.resource]
                .map(|text| &*text.to_owned().leak());
        let kind =
            &*Box::leak(Box::new(Self { version, is_discovered: true, ..kind(name, group, resource) }));
        interned.insert(kind);
        Some(kind)
    }

    /// Whether a policy's `kind` and `group` mean this kind. Without a group, a built-in kind's name means that alone.
    pub(crate) fn matches(&self, name: &str, group: Option<&str>) -> bool {
        (name == "*" || name == self.name)
            && group.or_else(|| Some(Self::named(name)?.group)).is_none_or(|group| group == self.group)
    }

    pub(crate) fn is_on_demand(&self) -> bool {
        self.is_discovered || ON_DEMAND.contains(&self)
    }

    /// Whether a member has to grant it.
    pub(crate) fn needs_grant(&self) -> bool {
        self.is_on_demand() && self.pod_spec.is_none()
    }

    /// Whether the default role `edit`, which writes policies, cannot delete its objects.
    pub(crate) fn is_protected(&self) -> bool {
        self.needs_grant() && !["resource.k8s.io", "scheduling.k8s.io"].contains(&self.group)
    }

    pub(crate) fn is_limit(&self) -> bool {
        self.group.is_empty() && LIMITS.contains(&self.name)
    }

    /// Whether its objects run to an end, after which they are not sent again.
    pub(crate) fn runs_once(&self) -> bool {
        [JOB, POD].contains(&self)
    }

    pub(crate) fn api_version(&self) -> String {
        [self.group, self.version].join("/").trim_start_matches('/').to_owned()
    }

    /// Whether it has `spec.replicas`.
    pub(crate) fn is_divisible(&self) -> bool {
        [DEPLOYMENT, STATEFUL_SET, REPLICA_SET, REPLICATION_CONTROLLER].contains(&self)
    }

    /// Whether its status counts ready pods and has `observedGeneration`.
    pub(crate) fn has_rollout(&self) -> bool {
        self.is_divisible() || self == DAEMON_SET
    }

    /// Whether the hub may read it only in the namespaces of a member that it federates.
    pub(crate) fn is_confidential(&self) -> bool {
        [CONFIG_MAP, SECRET].contains(&self)
    }

    /// Whether objects of this kind can refer to dependencies.
    pub(crate) fn has_dependencies(&self) -> bool {
        self.pod_spec.is_some() || self == SERVICE_ACCOUNT
    }

    /// Whether objects of this kind are dependencies: they are copied to wherever their referrers are placed.
    pub(crate) fn is_dependency(&self) -> bool {
        [CONFIG_MAP, SECRET, SERVICE_ACCOUNT].contains(&self)
    }
}

/// A name that no other kind has: `Deployment`, or for a discovered kind `Certificate.cert-manager.io`.
impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)?;
        if self.is_discovered && !self.group.is_empty() { write!(f, ".{}", self.group) } else { Ok(()) }
    }
}

/// A template, and its copy in each member.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Id {
    pub(crate) namespace: String,
    kind: &'static Kind,
    pub(crate) name: String,
}

impl Id {
    pub(crate) fn new(kind: &'static Kind, namespace: &str, name: &str) -> Self {
        Self { namespace: namespace.to_owned(), kind, name: name.to_owned() }
    }

    /// A queue in which namespaces take turns.
    pub(crate) fn queue() -> WorkQueue<Self> {
        WorkQueue::with_namespaces(|id: &Self| id.namespace.clone())
    }

    pub(crate) fn kind(&self) -> &'static Kind {
        self.kind
    }

    pub(crate) fn target(&self) -> Target {
        self.kind().collection().in_namespace(&self.namespace).named(&self.name)
    }

    /// The key of the template's Placement. A name that is too long or no DNS subdomain, as a Role's may be,
    /// is cut to fit and gets a hash.
    pub(crate) fn placement(&self) -> Key {
        let mut name = format!("{}-{}", self.kind.to_string().to_lowercase(), self.name);
        let is_plain = |one: char| matches!(one, 'a'..='z' | '0'..='9' | '-');
        let is_label =
            |part: &str| !part.is_empty() && part.chars().all(is_plain) && part.trim_matches('-') == part;
        if !name.split('.').all(is_label) {
            let start: String =
                name.chars().map(|one| if is_plain(one) { one } else { '-' }).take(236).collect();
            name = format!("{start}-{:016x}", crate::names::stable_hash(&name));
        } else if name.len() > 253 {
            let start: String = name.chars().take(236).collect();
            name = format!("{}-{:016x}", start.trim_end_matches('.'), crate::names::stable_hash(&name));
        }
        Key::new(&self.namespace, name)
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.kind, self.namespace, self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_custom_kind_is_not_taken_for_the_built_in_one_of_its_name() {
        let collection = Target { group: "serving.knative.dev".into(), ..SERVICE.collection() };
        let custom = Kind::intern("Service", &collection).unwrap();
        assert_eq!(Kind::intern("Service", &SERVICE.collection()), Some(SERVICE));
        for (name, group, expected) in [
            ("Service", None, [true, false]),
            ("Service", Some("serving.knative.dev"), [false, true]),
            ("*", None, [true, true]),
            ("*", Some(""), [true, false]),
        ] {
            assert_eq!([SERVICE, custom].map(|kind| kind.matches(name, group)), expected, "{name} {group:?}");
        }
        assert_eq!(Id::new(custom, "n", "a").to_string(), "Service.serving.knative.dev/n/a");
    }

    #[test]
    fn long_names_get_distinct_placements() {
        let [a, b] = ["a", "b"].map(|end| Id::new(SECRET, "n", &("x".repeat(252) + end)).placement().name);
        assert!(a != b && a.len() == 253);
        assert_eq!(Id::new(STATEFUL_SET, "n", "db").placement(), Key::new("n", "statefulset-db"));
    }
}
