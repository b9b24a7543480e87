//! The resources that a member's administrator lets the hub write, beyond those of `member.yaml`.

use std::collections::BTreeSet;

use anyhow::{Result, bail, ensure};
use client::Target;
use client::discovery::{Discovery, Resource};
use k8s_openapi::api::rbac::v1::ClusterRole;
use serde_json::{Value, json};

use super::cluster::Cluster;

/// The ClusterRole that the hub has in each federated namespace.
pub(super) const NAMESPACE_ROLE: &str = "windlass:federation:namespace";
/// On that role, the granted resources, separated by commas.
const ANNOTATION: &str = "federation.windlass.dev/grants";
/// Without `bind` and `escalate`, a placed Role gives no more than the hub has.
const VERBS: [&str; 7] = ["get", "list", "watch", "create", "update", "patch", "delete"];

/// Resources as `plural.group`, or `plural` in the core group.
#[derive(Default)]
pub(super) struct Grants(BTreeSet<String>);

impl Grants {
    /// The member's earlier grants with these changes. Writes nothing.
    pub(super) async fn resolve(member: &Cluster, grant: &[String], revoke: &[String]) -> Result<Self> {
        let role = member.get(&Target::of::<ClusterRole>().named(NAMESPACE_ROLE)).await?.unwrap_or_default();
        let earlier = role["metadata"]["annotations"][ANNOTATION].as_str().unwrap_or_default();
        let mut all: BTreeSet<_> = earlier.split_terminator(',').map(str::to_owned).collect();
        for name in revoke {
            all.remove(&find(name, &all, "--revoke", "granted resource")?);
        }
        if !grant.is_empty() {
            let resources = Discovery::read(&member.client).await?.resources;
            let full_name = |one: &Resource| {
                format!("{}.{}", one.api.plural, one.api.group).trim_end_matches('.').to_owned()
            };
            let served = resources.iter().filter(|one| one.namespaced).map(full_name).collect();
            for name in grant {
                ensure!(!revoke.contains(name), "{name} is given to both --grant and --revoke");
                all.insert(find(name, &served, "--grant", "namespaced resource")?);
            }
        }
        Ok(Self(all))
    }

    pub(super) fn has_role_bindings(&self) -> bool {
        self.0.contains("rolebindings.rbac.authorization.k8s.io")
    }

    pub(super) fn list(&self) -> String {
        Vec::from_iter(self.0.iter().cloned()).join(",")
    }

    pub(super) fn add_to(&self, role: &mut Value) {
        role["metadata"]["annotations"][ANNOTATION] = self.list().into();
        api::json::list(role, "rules").extend(self.0.iter().map(|name| {
            let (resource, group) = name.split_once('.').unwrap_or((name, ""));
            json!({"apiGroups": [group], "resources": [resource], "verbs": VERBS})
        }));
    }
}

/// The one of `known` that has this full name, or else this plural.
fn find(name: &str, known: &BTreeSet<String>, flag: &str, what: &str) -> Result<String> {
    let found: Vec<_> =
        known.iter().map(String::as_str).filter(|one| one.split('.').next() == Some(name)).collect();
    match found[..] {
        _ if known.contains(name) => Ok(name.to_owned()),
        [only] => Ok(only.to_owned()),
        [] => bail!(
            "{flag}: the member has no {what} {name:?}; names are plural, such as roles or certificates.cert-manager.io"
        ),
        _ => bail!("{flag}: {name} may mean {}", found.join(" or ")),
    }
}
