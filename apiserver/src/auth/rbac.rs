//! Role-based access control, from the watch caches.

use std::collections::HashMap;
use std::sync::Arc;

use k8s_openapi::api::rbac::v1::{
    ClusterRole, ClusterRoleBinding, PolicyRule, Role, RoleBinding, RoleRef, Subject,
};
use parking_lot::RwLock;

use super::authorize::Decision;
use crate::error::Error;
use crate::request::{Access, User};
use crate::storage::{Cache, Caches};

/// All bindings, found by who they are for.
#[derive(Default)]
struct Grants {
    /// Versions of the caches that this was made from.
    versions: [u64; 4],
    by_user: HashMap<String, Vec<Grant>>,
    by_group: HashMap<String, Vec<Grant>>,
    bindings: usize,
}

/// One subject of one binding.
#[derive(Clone)]
struct Grant {
    /// Empty for the whole cluster.
    namespace: Arc<str>,
    rules: Result<Arc<Vec<PolicyRule>>, Arc<str>>,
    /// As `ClusterRoleBinding "a" of ClusterRole "b" to User "c"`.
    source: Arc<str>,
    /// Bindings count in the order of their names.
    order: usize,
}

/// The authorizer.
#[derive(Default)]
pub(crate) struct Rbac {
    grants: RwLock<Arc<Grants>>,
}

impl Rbac {
    /// Whether some rule allows it.
    pub(crate) async fn authorize(
        &self,
        caches: &Caches,
        user: &User,
        access: &Access,
    ) -> Result<Decision, Error> {
        let grants = self.current(caches).await?;
        let mut errors = Vec::new();
        for grant in grants.of(user, &access.namespace) {
            match &grant.rules {
                Ok(rules) if rules.iter().any(|rule| allows(rule, access)) => {
                    return Ok(Decision::allow(format!("RBAC: allowed by {}", grant.source)));
                }
                Ok(_) => {}
                Err(problem) => errors.push(&**problem),
            }
        }
        Ok(Decision::no_opinion(match &errors[..] {
            [] => String::new(),
            [one] => format!("RBAC: {one}"),
            many => format!("RBAC: [{}]", many.join(", ")),
        }))
    }

    /// All rules that apply to the user in a namespace.
    pub(crate) async fn rules(
        &self,
        caches: &Caches,
        user: &User,
        namespace: &str,
    ) -> Result<Vec<PolicyRule>, Error> {
        let grants = self.current(caches).await?;
        let rules = grants.of(user, namespace).into_iter().filter_map(|grant| grant.rules.as_ref().ok());
        Ok(rules.flat_map(|rules| rules.iter().cloned()).collect())
    }

    async fn current(&self, caches: &Caches) -> Result<Arc<Grants>, Error> {
        const GROUP: &str = "rbac.authorization.k8s.io";
        let sources = [
            caches.of(GROUP, "clusterroles").await?,
            caches.of(GROUP, "clusterrolebindings").await?,
            caches.of(GROUP, "roles").await?,
            caches.of(GROUP, "rolebindings").await?,
        ];
        let versions = sources.each_ref().map(|cache| cache.version());
        let known = self.grants.read().clone();
        if known.versions == versions {
            return Ok(known);
        }
        let fresh = Arc::new(Grants::collect(&sources, versions));
        *self.grants.write() = fresh.clone();
        Ok(fresh)
    }
}

impl Grants {
    fn collect(
        [cluster_roles, cluster_bindings, roles, bindings]: &[Arc<Cache>; 4],
        versions: [u64; 4],
    ) -> Self {
        let mut grants = Self { versions, ..Self::default() };
        let rules_of = |role: &RoleRef, namespace: &str| -> Result<Arc<Vec<PolicyRule>>, Arc<str>> {
            let found = match role.kind.as_str() {
                "ClusterRole" => {
                    let role =
                        cluster_roles.get("", &role.name).and_then(|object| object.typed::<ClusterRole>());
                    role.map(|role| role.rules.clone().unwrap_or_default())
                }
                _ => {
                    let role = roles.get(namespace, &role.name).and_then(|object| object.typed::<Role>());
                    role.map(|role| role.rules.clone().unwrap_or_default())
                }
            };
            let missing = || {
                format!("{}.rbac.authorization.k8s.io {:?} not found", role.kind.to_lowercase(), role.name)
                    .into()
            };
            found.map(Arc::new).ok_or_else(missing)
        };
        for object in cluster_bindings.list("") {
            let Some(binding) = object.typed::<ClusterRoleBinding>() else { continue };
            let role = &binding.role_ref;
            let source = format!("ClusterRoleBinding {:?} of {} {:?}", object.name, role.kind, role.name);
            grants.add("", &rules_of(role, ""), binding.subjects.as_deref(), &source);
        }
        for object in bindings.list("") {
            let Some(binding) = object.typed::<RoleBinding>() else { continue };
            let (role, namespace) = (&binding.role_ref, &*object.namespace);
            let place = format!("{}/{namespace}", object.name);
            let source = format!("RoleBinding {place:?} of {} {:?}", role.kind, role.name);
            grants.add(namespace, &rules_of(role, namespace), binding.subjects.as_deref(), &source);
        }
        grants
    }

    fn add(
        &mut self,
        namespace: &str,
        rules: &Result<Arc<Vec<PolicyRule>>, Arc<str>>,
        subjects: Option<&[Subject]>,
        source: &str,
    ) {
        self.bindings += 1;
        let order = self.bindings;
        for subject in subjects.unwrap_or_default() {
            let grant = |who: &str| Grant {
                namespace: namespace.into(),
                rules: rules.clone(),
                source: format!("{source} to {} {who:?}", subject.kind).into(),
                order,
            };
            match subject.kind.as_str() {
                "User" => self.by_user.entry(subject.name.clone()).or_default().push(grant(&subject.name)),
                "Group" => self.by_group.entry(subject.name.clone()).or_default().push(grant(&subject.name)),
                _ => {
                    let home =
                        subject.namespace.as_deref().filter(|home| !home.is_empty()).unwrap_or(namespace);
                    let user = format!("system:serviceaccount:{home}:{}", subject.name);
                    self.by_user.entry(user).or_default().push(grant(&format!("{}/{home}", subject.name)));
                }
            }
        }
    }

    fn of(&self, user: &User, namespace: &str) -> Vec<&Grant> {
        let by_group = user.groups.iter().filter_map(|group| self.by_group.get(group));
        let all = self.by_user.get(&user.name).into_iter().chain(by_group).flatten();
        let mut found: Vec<_> =
            all.filter(|grant| grant.namespace.is_empty() || *grant.namespace == *namespace).collect();
        found.sort_by_key(|grant| grant.order);
        found
    }
}

/// Whether a rule covers the action.
pub(crate) fn allows(rule: &PolicyRule, access: &Access) -> bool {
    let has = |list: Option<&Vec<String>>, value: &str| {
        list.is_some_and(|list| list.iter().any(|one| one == "*" || one == value))
    };
    if !rule.verbs.iter().any(|verb| verb == "*" || *verb == access.verb) {
        return false;
    }
    if !access.is_resource() {
        let covers = |url: &String| match url.strip_suffix('*') {
            Some(begin) => access.path.starts_with(begin),
            None => *url == access.path,
        };
        return rule.non_resource_urls.iter().flatten().any(covers);
    }
    let every = |resource: &String| {
        !access.subresource.is_empty()
            && resource.strip_prefix("*/").is_some_and(|part| part == access.subresource)
    };
    let names = rule.resource_names.as_deref().unwrap_or_default();
    has(rule.api_groups.as_ref(), &access.group)
        && (has(rule.resources.as_ref(), &access.combined()) || rule.resources.iter().flatten().any(every))
        && (names.is_empty() || names.contains(&access.name))
}
