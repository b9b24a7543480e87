//! The objects that make a cluster a hub or a member.

use anyhow::{Result, ensure};
use client::{PatchKind, Target};
use serde_json::Value;
use wladm_host::progress::Progress;

use super::cluster::{Cluster, condition, crd, text};
use super::grants::{Grants, NAMESPACE_ROLE};

const CRDS: &str = include_str!("../../../../deploy/manifests/federation/crds.yaml");
const MULTICLUSTER: &str = include_str!("../../../../deploy/manifests/federation/multicluster.yaml");
const HUB: &str = include_str!("../../../../deploy/manifests/federation/hub.yaml");
const MEMBER: &str = include_str!("../../../../deploy/manifests/federation/member.yaml");

/// Installs the hub's objects. The controller starts when it sees its CRDs, so they come after its permissions.
pub(super) async fn install_hub(hub: &Cluster, progress: &mut Progress) -> Result<()> {
    let mut objects = missing_crds(hub).await?;
    objects.extend(api::yaml::documents(HUB)?);
    objects.extend(api::yaml::documents(CRDS)?);
    install(hub, &objects, "Preparing the hub", progress).await
}

pub(super) async fn install_member(
    member: &Cluster,
    hub_id: &str,
    grants: &Grants,
    progress: &mut Progress,
) -> Result<()> {
    let mut objects = missing_crds(member).await?;
    objects.extend(of_member(hub_id, grants)?);
    install(member, &objects, "Preparing the member", progress).await
}

/// The hub's account in a member, its permissions and their limits, in the order of their creation.
pub(super) fn of_member(hub_id: &str, grants: &Grants) -> Result<Vec<Value>> {
    let text = MEMBER.replace("HUB_ID", hub_id).replace("MAY_BIND", &grants.has_role_bindings().to_string());
    let mut objects = api::yaml::documents(&text)?;
    objects
        .iter_mut()
        .filter(|one| one["metadata"]["name"] == NAMESPACE_ROLE)
        .for_each(|role| grants.add_to(role));
    Ok(objects)
}

/// Where an object of these manifests is kept.
pub(super) fn target(object: &Value) -> Target {
    let api_version = text(object, "/apiVersion");
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let kind = text(object, "/kind").to_lowercase();
    let resource = kind.strip_suffix('y').map_or_else(|| format!("{kind}s"), |stem| format!("{stem}ies"));
    let collection = Target { group: group.into(), version: version.into(), resource, ..Target::default() };
    collection.in_namespace(text(object, "/metadata/namespace")).named(text(object, "/metadata/name"))
}

/// Returns the multi-cluster Services CRDs that the cluster lacks. Another implementation may own the others.
async fn missing_crds(cluster: &Cluster) -> Result<Vec<Value>> {
    let mut missing = Vec::new();
    for object in api::yaml::documents(MULTICLUSTER)? {
        if cluster.get(&target(&object)).await?.is_none() {
            missing.push(object);
        }
    }
    Ok(missing)
}

async fn install(cluster: &Cluster, objects: &[Value], step: &str, progress: &mut Progress) -> Result<()> {
    progress.show(step);
    for object in objects {
        cluster.patch(&target(object), PatchKind::Apply, object).await?;
    }
    for object in objects.iter().filter(|object| object["kind"] == "CustomResourceDefinition") {
        let name = text(object, "/metadata/name");
        let is_served = async || {
            let found = cluster.get(&crd(name)).await?.unwrap_or_default();
            ensure!(condition(&found, "Established")["status"] == "True", "CRD {name} is not established");
            Ok(())
        };
        progress.until(step, is_served).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::cluster::{HUB_KEY, account};
    use super::*;

    #[test]
    fn a_members_account_names_its_hub() {
        let objects = of_member("1234", &Grants::default()).unwrap();
        let found = objects.iter().find(|object| target(object) == account()).unwrap();
        assert_eq!(found["metadata"]["annotations"][HUB_KEY], "1234");
    }
}
