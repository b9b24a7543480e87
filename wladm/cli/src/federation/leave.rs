//! `wladm federation leave`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use client::Target;
use client::discovery::{Discovery, Resource};
use k8s_openapi::api::rbac::v1::RoleBinding;
use serde_json::Value;

use super::cluster::{Cluster, HUB_KEY, account, collection, credentials, read_kubeconfig, text};
use super::grants::{Grants, NAMESPACE_ROLE};
use super::manifests;

/// An annotation by which each copy names its template.
const TEMPLATE: &str = defaults::key::federation::TEMPLATE;
/// A label of what the hub derives from ServiceExports.
const IMPORTED: &str = "multicluster.kubernetes.io/service-name";

/// Flags of `federation leave`.
#[derive(Args, Debug)]
pub(super) struct LeaveArgs {
    /// The member's name on the hub.
    name: String,
    /// Kubeconfig of the member's administrator, to revoke the hub's access. Omit it if the member is gone.
    #[arg(long, value_name = "FILE")]
    member_kubeconfig: Option<PathBuf>,
    /// Context in --member-kubeconfig [default: its current context]
    #[arg(long, value_name = "NAME", requires = "member_kubeconfig")]
    member_context: Option<String>,
    /// Also delete what the hub sent to the member, except namespaces and PersistentVolumeClaims.
    #[arg(long, requires = "member_kubeconfig")]
    delete_workloads: bool,
}

/// Removes the member from the hub, and then the hub from the member. A second run completes an interrupted one.
pub(super) async fn run(hub: &Cluster, args: &LeaveArgs) -> Result<()> {
    let (name, members) = (&args.name, hub.members().await?);
    let known = members.iter().find(|one| one["metadata"]["name"] == *name);
    let again = command!("wladm federation leave {} --member-kubeconfig FILE", name);
    let unrevoked = "the hub's account there was not revoked, and its workloads keep running";
    let Some(path) = &args.member_kubeconfig else {
        deregister(hub, known.with_context(|| format!("the hub has no member {name}"))?).await?;
        println!("The member was not contacted: {unrevoked}.\nIf the cluster still exists, run: {again}");
        return Ok(());
    };
    let config = read_kubeconfig(path, args.member_context.as_deref()).context("--member-kubeconfig")?;
    let member = Cluster::connect(config).await;
    if let Ok(member) = &member {
        check(name, &member.id, &members)?;
    }
    match known {
        Some(known) => deregister(hub, known).await?,
        None => println!("The hub has no member {name}."),
    }
    let member = member.with_context(|| {
        let again = if args.delete_workloads {
            command!("wladm federation leave {} --member-kubeconfig FILE --delete-workloads", name)
        } else {
            again
        };
        format!("cannot clean up the member: {unrevoked}. When it is back, run `{again}`")
    })?;
    if let Some(other) = member.hub_id().await?.filter(|other| *other != hub.id) {
        bail!("that cluster is a member of another hub ({other}), so nothing in it was changed");
    }
    let installed = manifests::of_member(&hub.id, &Grants::default())?;
    // First, so that the hub cannot send again what is deleted next.
    let had_account = revoke(&member, &installed).await?;
    println!(
        "{}",
        if had_account { "The hub's access is revoked." } else { "The hub had no account there." }
    );
    if args.delete_workloads {
        delete_workloads(&member, &hub.id).await?;
    } else {
        println!("Its workloads keep running.");
    }
    Ok(())
}

/// Fails if the kubeconfig is that of another cluster than the one that is to leave.
fn check(name: &str, id: &str, members: &[Value]) -> Result<()> {
    for member in members {
        let (other, is_it) = (text(member, "/metadata/name"), text(member, "/spec/clusterID") == id);
        ensure!(other == name || !is_it, "--member-kubeconfig is that of the member {other}, not {name}");
        ensure!(other != name || is_it, "--member-kubeconfig is that of another cluster than {name}");
    }
    Ok(())
}

async fn deregister(hub: &Cluster, member: &Value) -> Result<()> {
    let name = text(member, "/metadata/name");
    hub.delete(&collection("members").named(name), Some(text(member, "/metadata/uid"))).await?;
    hub.delete(&credentials(name), None).await?;
    println!("{name} is no longer a member, and the hub has deleted its token.");
    Ok(())
}

/// Deletes the hub's ServiceAccount and RBAC in a member, and returns whether the account existed. The namespace stays:
/// the member may itself be a hub.
async fn revoke(member: &Cluster, installed: &[Value]) -> Result<bool> {
    let had_account = member.delete(&account(), None).await?;
    let bindings = Target::of::<RoleBinding>();
    for binding in member.list(&bindings, "").await? {
        if binding["roleRef"]["name"] == NAMESPACE_ROLE {
            delete_listed(member, &bindings, &binding).await?;
        }
    }
    for object in installed.iter().rev().filter(|object| object["kind"] != "Namespace") {
        member.delete(&manifests::target(object), None).await?;
    }
    Ok(had_account)
}

/// Continues past an API that fails, and reports all failures at the end.
async fn delete_workloads(member: &Cluster, hub_id: &str) -> Result<()> {
    let discovery = Discovery::read(&member.client).await?;
    let (mut count, mut failures) = (0, BTreeMap::new());
    for resource in deletable(&discovery.resources) {
        let target = resource.target();
        let mut fail = |error: anyhow::Error| {
            let name = format!("{}.{}", target.resource, target.group).trim_end_matches('.').to_owned();
            failures.entry(name).or_insert(error);
        };
        let listed = member.list(&target, &format!("{HUB_KEY}={hub_id}")).await;
        for object in listed.map_err(&mut fail).unwrap_or_default() {
            if is_created_by_hub(&resource.api.kind, &target.group, &object) {
                match delete_listed(member, &target, &object).await {
                    Ok(existed) => count += usize::from(existed),
                    Err(error) => fail(error),
                }
            }
        }
    }
    println!(
        "Deleted {count} of the hub's objects. Namespaces and PersistentVolumeClaims were not among them."
    );
    if !discovery.stale.is_empty() {
        println!("These APIs are down, so any copies in them stay: {}.", discovery.stale.join(", "));
    }
    let failures = Vec::from_iter(failures.iter().map(|(name, error)| format!("{name}: {error:#}")));
    ensure!(
        failures.is_empty(),
        "copies of these resources may be left; repeat the command once they work:\n{}",
        failures.join("\n")
    );
    Ok(())
}

/// The resources that may have copies to delete, each in its preferred version.
fn deletable(resources: &[Resource]) -> Vec<&Resource> {
    let mut seen = BTreeSet::new();
    Vec::from_iter(resources.iter().filter(|resource| {
        let can = |verb: &str| resource.verbs.iter().any(|one| one == verb);
        resource.namespaced
            && can("list")
            && can("delete")
            && resource.api.plural != "persistentvolumeclaims"
            && seen.insert((&resource.api.group, &resource.api.plural))
    }))
}

/// Whether the hub created an object that has its label, which controllers and people also copy to objects of their
/// own.
fn is_created_by_hub(kind: &str, group: &str, object: &Value) -> bool {
    let metadata = &object["metadata"];
    let key = format!("{}/{}", text(metadata, "/namespace"), text(metadata, "/name"));
    let is_derived = ["Service", "EndpointSlice"].contains(&kind) && metadata["labels"][IMPORTED].is_string();
    let template = &metadata["annotations"][TEMPLATE];
    *template == format!("{kind}/{key}")
        || *template == format!("{kind}.{group}/{key}")
        || is_derived
        || kind == "ServiceImport"
}

async fn delete_listed(member: &Cluster, collection: &Target, object: &Value) -> Result<bool> {
    let target = collection.clone().in_namespace(text(object, "/metadata/namespace"));
    member.delete(&target.named(text(object, "/metadata/name")), Some(text(object, "/metadata/uid"))).await
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_resource_is_listed_in_its_preferred_version_only() {
        let widgets = json!({"resource": "widgets", "scope": "Namespaced", "verbs": ["list", "delete"]});
        let versions = ["v2", "v1"].map(|version| json!({"version": version, "resources": [widgets]}));
        let groups = ["a", "b"].map(|name| json!({"metadata": {"name": name}, "versions": versions}));
        let discovery = Discovery::parse(&[json!({"items": groups}).to_string().as_bytes()]).unwrap();
        let found = deletable(&discovery.resources);
        assert_eq!(Vec::from_iter(found.iter().map(|one| &one.api.version)), ["v2", "v2"]);
    }
}
