//! What a restore does about volumes, whose data it does not roll back with their objects.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Result;
use api::local_volume::Hold;
use client::{Client, Key, Object};
use k8s_openapi::api::core::v1::{Namespace, PersistentVolumeClaim};
use serde_json::{Value, json};
use wladm_host::config::Component;
use wladm_host::machine::Machine;
use wladm_host::node::host::Host;
use wladm_host::node::{Service, services};
use wladm_host::progress::{Progress, Timeout};
use wladm_host::suggestion::suggest;

use super::plan::VolumeArgs;
use super::repair::Repairer;
use super::restore;
use crate::backups::archive::Archive;
use crate::backups::survey::{RESPONSE_TIMEOUT, shared};
use crate::blocking::detached;
use crate::volumes::journal::{Journal, Phase};
use crate::volumes::model::{REPRIEVED, Volume};
use crate::volumes::objects;
use crate::volumes::transfer::Transfers;

/// How long agents have to find the restored API server. The control plane's agent sees to those that come later.
const FIRST_REPORT_TIMEOUT: Duration = Duration::from_secs(10);
const LOCK_TIMEOUT: Timeout = Timeout { timeout: 60 };
const DYNAMIC_ADMISSION: &str =
    "MutatingAdmissionPolicy,MutatingAdmissionWebhook,ValidatingAdmissionPolicy,ValidatingAdmissionWebhook";

/// Starts the API server on a restored store, and marks the volumes before any other host can read them. Runs before
/// the agent and the controller manager start, and can be repeated.
pub(crate) async fn start_api_server(host: &Host, progress: &mut Progress) -> Result<()> {
    let server = services::component(host, Component::Apiserver);
    host.supervisor.start_in_background(vec![isolated(server.clone())]).await?;

    let mut local = host.clone();
    local.cluster.control_planes =
        vec![Machine { address: Ipv4Addr::LOCALHOST.into(), ..host.machine.clone() }];
    let client = progress.until("Waiting for the API server", async || local.connect().await).await?;
    progress.until("Marking the volumes as unverified", async || distrust(&client).await).await?;
    drop(client);

    host.supervisor.start_in_background(vec![server]).await
}

/// The API server on loopback, where no kubelet finds a restored order to delete a volume. It calls no admission
/// webhook, since a webhook's pods may need the restore to finish first.
pub(super) fn isolated(mut server: Service) -> Service {
    let flags = [
        ("--bind-address=", "127.0.0.1"),
        ("--disable-admission-plugins=", DYNAMIC_ADMISSION),
        // Upstream's API server rejects a plugin that is in both lists.
        ("--enable-admission-plugins=", "NodeRestriction"),
    ];
    for (flag, value) in flags {
        server.arguments.retain(|argument| !argument.starts_with(flag));
        server.arguments.push(format!("{flag}{value}"));
    }
    server
}

/// Keeps the restored objects from ordering anything about data.
async fn distrust(client: &Client) -> Result<()> {
    mark_all(client).await?;

    // The move has gone on since, so ending it from this phase could install an old copy or discard the current one.
    if let Some(journal) = Journal::load(client).await? {
        for volume in journal.volumes.iter().filter(|_| journal.phase == Phase::Committed) {
            recreate_if_deleted(client, volume).await?;
        }
        mark_all(client).await?;
        journal.delete(client).await?;
    }
    for journal in Journal::list_deferred(client).await? {
        journal.delete(client).await?;
    }
    Ok(())
}

/// Follows the moves that the disks prove, and prints what is left for the user.
pub(crate) async fn report(host: &Host) {
    let compare = async {
        let client = host.connect().await?;
        let timeout =
            if Volume::list(&client).await?.is_empty() { RESPONSE_TIMEOUT } else { FIRST_REPORT_TIMEOUT };
        let repairer = Repairer::wait(host, &client, &mut Progress::new(LOCK_TIMEOUT)).await?;
        let survey = repairer.run(timeout, |line| println!("{line}")).await?;
        if survey.volumes.iter().any(Volume::is_deleted_with_claim) {
            suggest!(
                "If you gave a volume the reclaim policy Retain after the backup, do so again: see `wlctl get pv`."
            );
        }

        let mut findings = survey.findings();
        findings.extend(shared::findings(&client, &survey).await?);
        anyhow::Ok(findings)
    };
    match compare.await {
        Ok(findings) => findings.iter().for_each(|finding| suggest!("Warning: {}.", finding.failure)),
        Err(error) => {
            suggest!("Warning: cannot check the volumes ({error:#}). Run `wladm volume list` here.")
        }
    }
}

/// Runs `wladm restore --volumes` with a verified archive.
pub(crate) async fn restore_volumes(
    host: &Host,
    archive: Archive,
    selection: VolumeArgs,
    timeout: Timeout,
) -> Result<()> {
    let client = host.connect().await?;
    let repairer = Repairer::wait(host, &client, &mut Progress::new(timeout)).await?;
    repairer.run(FIRST_REPORT_TIMEOUT, |line| println!("{line}")).await?;

    let transfers = Transfers::new(host, client.clone(), Duration::from_secs(timeout.timeout));
    let restored = detached(move || restore::restore_all(transfers, &archive, &selection)).await;

    // Sets aside the copies that the restored ones replace.
    let settled = repairer.run(RESPONSE_TIMEOUT, |line| println!("{line}")).await;
    restored.and(settled.map(drop))
}

async fn mark_all(client: &Client) -> Result<()> {
    let mut volumes = Volume::list_all(client).await?;
    volumes.retain(Volume::is_built_in);

    for volume in &volumes {
        let claim = objects::current_claim(client, volume).await?;
        let namespace = match volume.claim() {
            Some(claim) => client.api::<Namespace>().get(&Key::new("", claim.namespace)).await?,
            None => None,
        };
        volume.patch(client, marks(volume, claim.as_ref(), namespace.as_ref())).await?;
    }
    Ok(())
}

/// The patch for a restored volume. A deletion that was under way may have been called off since, so it is held back.
pub(super) fn marks(
    volume: &Volume,
    claim: Option<&PersistentVolumeClaim>,
    namespace: Option<&Namespace>,
) -> Value {
    let mut patch = if volume.node().is_some() { Volume::unverified(None) } else { json!({}) };
    // The node's copy may have been given up since the backup, so new pods wait until the disks are compared.
    let hold = volume.node().map_or_else(Volume::unheld, |node| Volume::held(Hold::Restore, node));
    for (name, value) in hold["metadata"]["annotations"].as_object().into_iter().flatten() {
        patch["metadata"]["annotations"][name] = value.clone();
    }

    let owner = volume.claim_uid();
    let loses_claim = claim
        .is_none_or(|claim| claim.metadata.uid.as_deref() != owner || claim.is_terminating())
        || namespace.is_some_and(Object::is_terminating);
    if volume.is_deleted_with_claim() && owner.is_some() && loses_claim {
        patch["metadata"]["annotations"][REPRIEVED] = "true".into();
        patch["spec"]["persistentVolumeReclaimPolicy"] = "Retain".into();
    }
    patch
}

/// The backup may have caught a move between deleting a PersistentVolume and creating its successor.
async fn recreate_if_deleted(client: &Client, volume: &Volume) -> Result<()> {
    match objects::volume(client, volume.name()).await? {
        Some(present) if !present.is_terminating() => Ok(()),
        present => objects::replace(client, present.as_ref(), &volume.renewed()).await,
    }
}
