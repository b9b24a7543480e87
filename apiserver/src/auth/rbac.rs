//! Role-based access control, from the watch caches.
//!
//! Each role and binding is parsed once and kept with its cached object. Only ClusterRoleBindings are indexed together,
//! so the RBAC objects of a namespace cost nothing outside of it.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use k8s_openapi::api::rbac::v1::{PolicyRule, RoleRef, Subject};
use serde::Deserialize;

use super::authorize::Decision;
use crate::error::{Error, aggregate};
use crate::request::{Access, User};
use crate::storage::{Cache, Caches, Index, Object, Term, find_by_name};

const GROUP: &str = "rbac.authorization.k8s.io";

/// The RBAC authorizer.
pub(crate) struct Rbac {
    /// ClusterRoleBindings by subject.
    cluster_bindings: Index,
}

impl Default for Rbac {
    fn default() -> Self {
        Self { cluster_bindings: Index::new(subjects) }
    }
}

/// A Role or a ClusterRole.
#[derive(Deserialize)]
struct Role {
    rules: Option<Vec<PolicyRule>>,
}

impl Role {
    fn rules(&self) -> &[PolicyRule] {
        self.rules.as_deref().unwrap_or_default()
    }
}

impl Rbac {
    /// Allows a request if a rule bound to the user matches it.
    pub(crate) async fn authorize(
        &self,
        caches: &Caches,
        user: &User,
        access: &Access,
    ) -> Result<Decision, Error> {
        let mut errors = Vec::new();
        let allowed = self.visit(caches, user, &access.namespace, |grant, role| match role {
            Some(role) => role.rules().iter().any(|rule| allows(rule, access)).then(|| grant.describe()),
            None => {
                let RoleRef { kind, name, .. } = &grant.binding.role;
                errors.push(format!("{}.{GROUP} {name:?} not found", kind.to_lowercase()));
                None
            }
        });
        if let Some(source) = allowed.await? {
            return Ok(Decision::allow(format!("RBAC: allowed by {source}")));
        }
        Ok(Decision::no_opinion(aggregate(errors).map(|why| format!("RBAC: {why}")).unwrap_or_default()))
    }

    /// All rules that apply to the user in a namespace. A role that is bound several times counts once.
    pub(crate) async fn rules(
        &self,
        caches: &Caches,
        user: &User,
        namespace: &str,
    ) -> Result<Vec<PolicyRule>, Error> {
        let mut rules = Vec::new();
        let collect = |_: &Grant, role: Option<&Role>| {
            rules.extend_from_slice(role?.rules());
            None::<()>
        };
        self.visit(caches, user, namespace, collect).await?;
        Ok(rules)
    }

    /// Calls `visitor` once for each role that is bound to the user, until it returns something. Cluster-wide bindings
    /// come first, each kind in the order of names. A role that does not exist is `None`.
    async fn visit<T>(
        &self,
        caches: &Caches,
        user: &User,
        namespace: &str,
        mut visitor: impl FnMut(&Grant, Option<&Role>) -> Option<T>,
    ) -> Result<Option<T>, Error> {
        let (cluster_roles, roles) =
            (caches.of(GROUP, "clusterroles").await?, caches.of(GROUP, "roles").await?);
        let (cluster_bindings, bindings) =
            (caches.of(GROUP, "clusterrolebindings").await?, caches.of(GROUP, "rolebindings").await?);
        let groups: BTreeSet<&str> = user.groups.iter().map(String::as_str).collect();
        let mut seen = HashSet::new();
        let mut visit = |grant: Grant| {
            let RoleRef { kind, name, .. } = &grant.binding.role;
            if !seen.insert((kind == "Role", name.clone())) {
                return None;
            }
            let role = match kind.as_str() {
                "ClusterRole" => cluster_roles.get("", name),
                "Role" => roles.get(&grant.binding.namespace, name),
                _ => None,
            };
            visitor(&grant, role.and_then(|role| role.typed::<Role>()).as_deref())
        };
        let found = self.cluster_grants(&cluster_bindings, &user.name, &groups).find_map(&mut visit);
        if found.is_some() || namespace.is_empty() {
            return Ok(found);
        }
        let local = bindings.list(namespace);
        let mut grants = local.iter().filter_map(|object| Grant::of(object.typed()?, &user.name, &groups));
        Ok(grants.find_map(visit))
    }

    /// The ClusterRoleBindings that apply to a user, in the order of names.
    fn cluster_grants(
        &self,
        cache: &Cache,
        user: &str,
        groups: &BTreeSet<&str>,
    ) -> impl Iterator<Item = Grant> {
        let terms = Vec::from_iter(groups.iter().chain([&user]).map(Term::of));
        let bindings = self.cluster_bindings.find(cache, &terms, usize::MAX);
        bindings.into_iter().filter_map(move |object| Grant::of(object.typed()?, user, groups))
    }
}

/// The names of a binding's users and groups. [`Grant::of`] tells a user from a group of the same name.
fn subjects(object: &Object) -> Vec<Term> {
    let Some(binding) = object.typed::<Binding>() else { return Vec::new() };
    binding.users.keys().chain(binding.groups.keys()).map(Term::of).collect()
}

/// The rules of [`Rbac::rules`], read consistently: a binding may have been written or deleted a moment ago.
pub(crate) async fn live_rules(
    caches: &Caches,
    user: &User,
    namespace: &str,
) -> Result<Vec<PolicyRule>, Error> {
    let cluster_roles = caches.live_list(GROUP, "clusterroles", "").await?;
    let mut bindings = caches.live_list(GROUP, "clusterrolebindings", "").await?;
    let mut roles = Vec::new();
    if !namespace.is_empty() {
        roles = caches.live_list(GROUP, "roles", namespace).await?;
        bindings.extend(caches.live_list(GROUP, "rolebindings", namespace).await?);
    }
    let groups = user.groups.iter().map(String::as_str).collect();
    let grants = bindings.iter().filter_map(|object| Grant::of(object.typed()?, &user.name, &groups));
    let bound: BTreeSet<_> =
        grants.map(|grant| (grant.binding.role.kind == "Role", grant.binding.role.name.clone())).collect();
    let held = bound.iter().filter_map(|(is_local, name)| {
        find_by_name(if *is_local { &roles } else { &cluster_roles }, name)?.typed::<Role>()
    });
    Ok(held.flat_map(|role| role.rules().to_vec()).collect())
}

/// A RoleBinding or a ClusterRoleBinding, with its subjects indexed.
#[derive(Deserialize)]
#[serde(from = "AnyBinding")]
struct Binding {
    /// Empty for a ClusterRoleBinding.
    namespace: String,
    name: String,
    role: RoleRef,
    subjects: Vec<Subject>,
    /// The position of the first subject that is this user or service account.
    users: HashMap<String, usize>,
    groups: HashMap<String, usize>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct AnyBinding {
    metadata: Metadata,
    role_ref: RoleRef,
    subjects: Option<Vec<Subject>>,
}

#[derive(Deserialize)]
struct Metadata {
    #[serde(default)]
    namespace: String,
    name: String,
}

impl From<AnyBinding> for Binding {
    fn from(AnyBinding { metadata, role_ref, subjects }: AnyBinding) -> Self {
        let (Metadata { namespace, name }, subjects) = (metadata, subjects.unwrap_or_default());
        let (mut users, mut groups) = (HashMap::new(), HashMap::new());
        for (at, subject) in subjects.iter().enumerate() {
            let (index, name) = match (subject.kind.as_str(), subject_namespace(subject, &namespace)) {
                ("User", _) => (&mut users, subject.name.clone()),
                ("Group", _) => (&mut groups, subject.name.clone()),
                ("ServiceAccount", subject_namespace) if !subject_namespace.is_empty() => {
                    (&mut users, format!("system:serviceaccount:{subject_namespace}:{}", subject.name))
                }
                _ => continue,
            };
            index.entry(name).or_insert(at);
        }
        Self { namespace, name, role: role_ref, subjects, users, groups }
    }
}

/// The namespace of a service account; by default that of its binding.
fn subject_namespace<'a>(subject: &'a Subject, namespace: &'a str) -> &'a str {
    subject
        .namespace
        .as_deref()
        .filter(|subject_namespace| !subject_namespace.is_empty())
        .unwrap_or(namespace)
}

/// A binding, and the position of its first subject that applies to a user.
struct Grant {
    binding: Arc<Binding>,
    subject: usize,
}

impl Grant {
    /// Looks up the shorter of the two lists of groups in the longer one: both come from users.
    fn of(binding: Arc<Binding>, user: &str, groups: &BTreeSet<&str>) -> Option<Self> {
        let by_group = if groups.len() <= binding.groups.len() {
            groups.iter().filter_map(|group| binding.groups.get(*group)).min()
        } else {
            binding.groups.iter().filter(|(group, _)| groups.contains(group.as_str())).map(|(_, at)| at).min()
        };
        let subject = *binding.users.get(user).into_iter().chain(by_group).min()?;
        Some(Self { binding, subject })
    }

    /// Describes the grant, as in `ClusterRoleBinding "a" of ClusterRole "b" to User "c"`.
    fn describe(&self) -> String {
        let Binding { namespace, name, role, subjects, .. } = &*self.binding;
        let binding = match namespace.as_str() {
            "" => format!("ClusterRoleBinding {name:?}"),
            _ => format!("RoleBinding {:?}", format!("{name}/{namespace}")),
        };
        let subject = &subjects[self.subject];
        let who = match subject.kind.as_str() {
            "ServiceAccount" => format!("{}/{}", subject.name, subject_namespace(subject, namespace)),
            _ => subject.name.clone(),
        };
        format!("{binding} of {} {:?} to {} {who:?}", role.kind, role.name, subject.kind)
    }
}

/// Whether a rule covers the action.
pub(super) fn allows(rule: &PolicyRule, access: &Access) -> bool {
    if !rule.verbs.iter().any(|verb| verb == "*" || *verb == access.verb) {
        return false;
    }
    if !access.is_resource() {
        return rule.non_resource_urls.iter().flatten().any(|url| covers_path(url, &access.path));
    }
    let covers_resource = |pattern: &String| {
        if pattern == "*" || access.subresource.is_empty() {
            return pattern == "*" || *pattern == access.resource;
        }
        let resource = pattern.strip_suffix(&access.subresource).and_then(|rest| rest.strip_suffix('/'));
        resource.is_some_and(|resource| resource == "*" || resource == access.resource)
    };
    let names = rule.resource_names.as_deref().unwrap_or_default();
    rule.api_groups.iter().flatten().any(|group| group == "*" || *group == access.group)
        && rule.resources.iter().flatten().any(covers_resource)
        && (names.is_empty() || names.contains(&access.name))
}

/// Whether an entry of `nonResourceURLs` matches a path.
pub(crate) fn covers_path(pattern: &str, path: &str) -> bool {
    pattern.strip_suffix('*').map_or(pattern == path, |prefix| path.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn binding(namespace: &str, name: &str, subjects: Value) -> Arc<Object> {
        let binding = json!({"kind": "RoleBinding", "apiVersion": "rbac.authorization.k8s.io/v1",
            "metadata": {"name": name, "namespace": namespace}, "subjects": subjects,
            "roleRef": {"apiGroup": GROUP, "kind": "ClusterRole", "name": "view"}});
        Arc::new(Object::from_value(&binding, 1).unwrap())
    }

    #[test]
    fn a_binding_applies_by_its_first_matching_subject() {
        let subjects = json!([
            {"kind": "Robot", "name": "r", "namespace": "a"},
            {"kind": "ServiceAccount", "name": "s"},
            {"kind": "Group", "name": "dev"},
            {"kind": "User", "name": "ann"},
        ]);
        for (namespace, user, groups, expected) in [
            ("a", "ann", &[][..], Some(r#"RoleBinding "b/a" of ClusterRole "view" to User "ann""#)),
            ("a", "ann", &["dev", "ops"], Some(r#"RoleBinding "b/a" of ClusterRole "view" to Group "dev""#)),
            ("", "ann", &["dev"], Some(r#"ClusterRoleBinding "b" of ClusterRole "view" to Group "dev""#)),
            (
                "a",
                "system:serviceaccount:a:s",
                &[],
                Some(r#"RoleBinding "b/a" of ClusterRole "view" to ServiceAccount "s/a""#),
            ),
            ("", "system:serviceaccount::s", &[], None),
            ("a", "system:serviceaccount:a:r", &[], None),
            ("a", "dev", &["ann"], None),
        ] {
            let (object, groups) =
                (binding(namespace, "b", subjects.clone()), groups.iter().copied().collect());
            let direct = Grant::of(object.typed().unwrap(), user, &groups);
            let cache = Cache::with_objects(GROUP, "clusterrolebindings", &[object.value()]);
            let indexed = Rbac::default().cluster_grants(&cache, user, &groups).next();
            for grant in [direct, indexed] {
                assert_eq!(grant.map(|grant| grant.describe()).as_deref(), expected, "{user}");
            }
        }
    }

    #[test]
    fn resources_match_with_their_subresources() {
        for (pattern, subresource, expected) in [
            ("pods", "", true),
            ("pods", "log", false),
            ("pods/log", "log", true),
            ("pods/log", "", false),
            ("pods/log", "g", false),
            ("pods/*", "log", false),
            ("pods/", "", false),
            ("*/log", "log", true),
            ("*/log", "", false),
            ("*", "log", true),
            ("nodes/log", "log", false),
        ] {
            let rule = json!({"verbs": ["get"], "apiGroups": [""], "resources": [pattern]});
            let (resource, part) = ("pods".to_owned(), subresource.to_owned());
            let access = Access { verb: "get".into(), resource, subresource: part, ..Access::default() };
            let found = allows(&serde_json::from_value(rule).unwrap(), &access);
            assert_eq!(found, expected, "{pattern} {subresource}");
        }
    }

    #[test]
    fn extreme_bindings_are_indexed_in_linear_space() {
        let subjects = |n| (0..n).map(|at| json!({"kind": "Group", "name": format!("g{at}")})).collect();
        let input = |n: usize| binding("", &"x".repeat(n * 100), subjects(n)).json();
        extremes::assert_linear("a long name and many subjects", 200, input, |json| {
            let binding: Arc<Binding> = serde_json::from_slice(json).unwrap();
            Grant::of(binding, "ann", &["g1"].into()).unwrap().describe();
        });
    }
}
