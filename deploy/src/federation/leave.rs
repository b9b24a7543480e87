//! `wladm federation leave`.

use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use client::Target;
use client::discovery::Discovery;
use k8s_openapi::api::rbac::v1::RoleBinding;
use serde_json::Value;

use super::cluster::{Cluster, HUB_KEY, account, collection, credentials, read_kubeconfig, text};
use super::grants::{Grants, NAMESPACE_ROLE};
use super::manifests;

/// An annotation by which each copy names its template.
const TEMPLATE: &str = "federation.windlass.dev/template";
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
    let again = format!("wladm federation leave {name} --member-kubeconfig FILE");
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
        let flag = if args.delete_workloads { " --delete-workloads" } else { "" };
        format!("cannot clean up the member: {unrevoked}. When it is back, run `{again}{flag}`")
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
        let count = delete_workloads(&member, &hub.id).await?;
        println!(
            "Deleted {count} of the hub's objects. Namespaces and PersistentVolumeClaims were not among them."
        );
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

async fn delete_workloads(member: &Cluster, hub_id: &str) -> Result<usize> {
    let mut count = 0;
    for resource in Discovery::read(&member.client).await?.resources {
        let target = resource.target();
        let can = |verb: &str| resource.verbs.iter().any(|one| one == verb);
        if !(resource.namespaced && can("list") && can("delete"))
            || target.resource == "persistentvolumeclaims"
        {
            continue;
        }
        for object in member.list(&target, &format!("{HUB_KEY}={hub_id}")).await? {
            if is_created_by_hub(&resource.api.kind, &target.group, &object) {
                count += usize::from(delete_listed(member, &target, &object).await?);
            }
        }
    }
    Ok(count)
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
