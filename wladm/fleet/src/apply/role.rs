//! Turns a worker into a control plane, or back, while its pods run. The host and the cluster each have a part, and a
//! `wladm join` in the new role completes the change.

use std::net::TcpListener;
use std::path::Path;

use anyhow::{Result, ensure};
use client::{Client, Key};
use k8s_openapi::api::core::v1::{Node, Taint};
use wladm_host::cluster::record::ClusterRecord;
use wladm_host::cluster::{CONTROL_PLANE_LABEL, claims};
use wladm_host::config::Component;
use wladm_host::machine::{API_PORT, ETC, Machine, PKI, STORE_DATA, STORE_PEER_PORT, STORE_PORT};
use wladm_host::node::data_directory::{DataDirectory, aside_name};
use wladm_host::node::host::Host;
use wladm_host::node::journal::JournalFile;
use wladm_host::node::supervisor::fence::Fence;
use wladm_host::node::{self, ingress, leaves, preflight, services, store_user};
use wladm_host::progress::Progress;
use wladm_host::store::history;
use wladm_host::{files, setup};

use super::precondition;
use crate::model::observe::{self, INSTALLING};
use crate::model::quorum;
use crate::{certs, reset};

/// The host's part. Fails if the store still counts on its member.
pub(super) async fn take(
    control_plane: bool,
    servers: Option<Vec<Machine>>,
    progress: &Progress,
) -> Result<()> {
    let _lock = node::lock()?;
    let mut before = Host::open()?;
    precondition::ensure_no_vote(&before).await?;
    let is_fenced = Fence::find(&before)?.is_some();

    // Otherwise the next run would resume `wladm init`.
    before.joined = true;
    let mut host = Host { store: None, ..before.clone() };
    host.machine.control_plane = control_plane;
    if control_plane {
        preflight::report(&preflight::virtual_ip(&host)?)?;
        let mut dialling = host.clone();
        dialling.cluster.control_planes = servers.unwrap_or(dialling.cluster.control_planes);
        preflight::control_planes(&dialling).await.report(progress)?;
    }
    if control_plane && !before.machine.control_plane {
        for port in [STORE_PORT, STORE_PEER_PORT, API_PORT] {
            ensure!(
                TcpListener::bind((host.machine.address, port)).is_ok(),
                "TCP port {port} is in use: stop what `{}` shows",
                command!("ss -tlnp sport = {}", port)
            );
        }
        ensure!(
            !DataDirectory::of(&host).has_member(),
            "{STORE_DATA} holds an earlier member's data: move it away"
        );
    }
    before.save()?;
    files::write_public(Path::new(INSTALLING), "")?;
    if before.machine.control_plane {
        host.supervisor.retain(|name| [services::CONTAINERD, Component::Proxy.name()].contains(&name))?;

        // After a restore, its data may have writes that the cluster lacks. So may what was set aside earlier.
        let data = DataDirectory::of(&before);
        let aside = aside_name();
        data.set_aside(&aside)?;
        let kept = data.path.join(aside);
        if !control_plane && !is_fenced {
            reset::remove(&kept)?;
        } else if let Some(keys) = before.keys().ok().filter(|_| kept.exists()) {
            // The cluster may no longer have the key that decrypts its Secrets.
            keys.write(&kept.join("pki"))?;
        }

        for directory in [PKI, store_user::DIRECTORY, ingress::CONTROLLER.directory] {
            reset::remove(Path::new(directory))?;
        }
        for (file, _) in leaves::kubeconfigs(&before) {
            files::remove(&Path::new(ETC).join(file))?;
        }
        if !control_plane {
            wladm_host::sudo::HomeKubeconfig::remove_all();
        }
    }

    host.save()?;
    // Last, so that an interrupted run repeats this step.
    history::forget(&host)
}

/// The cluster's part, on another control plane: records the role of `machine`.
pub(super) async fn assign(machine: &Machine, progress: &mut Progress) -> Result<()> {
    let name = &machine.name;
    let mut host = Host::open_control_plane()?;
    let client = setup::own_api_server(&host, progress).await?;
    host.cluster = ClusterRecord::fetch(&client).await?;
    let is_tainted = machine.control_plane && host.cluster.config.taint_control_planes;
    if machine.control_plane {
        if let (Some(claim), _) = claims::find(&client, name).await? {
            claim.delete(&client).await?;
        }
        progress.until("Updating the Node", async || mark(&client, name, is_tainted).await).await?;
        let add = |cluster: &mut ClusterRecord| {
            cluster.control_planes.retain(|one| one.name != *name);
            cluster.control_planes.push(machine.clone());
            Ok(())
        };
        return ClusterRecord::update(&client, add).await.map(drop);
    }
    let member = host.cluster.store_members().find(|member| member.name == *name).cloned();
    if let Some(member) = member {
        quorum::ensure_can_leave(&observe::control_planes(&host).await, name)?;
        host.cluster.control_planes.retain(|other| *other != member);
        crate::node::remove_control_plane(&host, &member, progress).await?;
    }
    progress.until("Updating the Node", async || mark(&client, name, is_tainted).await).await?;
    let entries = certs::node_entries(&host.cluster, name);
    for problem in certs::revoke_node(&host, &client, name, &entries, progress).await? {
        progress.note(&format!("The certificates of {name} are revoked, but {problem}"));
    }
    Ok(())
}

/// Sets or removes the control planes' taint. Their label is removed, since the join of a control plane sets it.
async fn mark(client: &Client, name: &str, is_tainted: bool) -> Result<()> {
    let nodes = client.api::<Node>();
    let Some(mut node) = nodes.get(&Key::new("", name)).await? else { return Ok(()) };
    node.metadata.labels.get_or_insert_default().remove(CONTROL_PLANE_LABEL);
    let taints = node.spec.get_or_insert_default().taints.get_or_insert_default();
    taints.retain(|taint| taint.key != CONTROL_PLANE_LABEL);
    let taint =
        Taint { key: CONTROL_PLANE_LABEL.to_owned(), effect: "NoSchedule".to_owned(), ..Taint::default() };
    taints.extend(is_tainted.then_some(taint));
    nodes.update(&node).await?;
    Ok(())
}
