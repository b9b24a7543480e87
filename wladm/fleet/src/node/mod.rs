//! `wladm node`: drains a host, or takes it out of the cluster.

mod strays;

use anyhow::{Context, Result, bail, ensure};
use clap::Subcommand;
use client::{Key, Object};
use k8s_openapi::api::core::v1::Node;
use wladm_data::backups::recover::repair;
use wladm_data::backups::survey::{RESPONSE_TIMEOUT, Survey};
use wladm_data::volumes::inventory::unfinished_move;
use wladm_host::cluster::eviction::GracePeriod;
use wladm_host::cluster::record::ClusterRecord;
use wladm_host::cluster::{self, claims};
use wladm_host::machine::Machine;
use wladm_host::node::host::Host;
use wladm_host::node::members::Store;
use wladm_host::progress::{Progress, Timeout};
use wladm_host::suggestion::suggest;

use super::drain;
use super::model::{observe, quorum};

/// The subcommands of `wladm node`.
#[derive(Debug, Subcommand)]
enum Command {
    /// Move a node's volumes and pods to other nodes within their disruption budgets, so that it can be switched off.
    Drain {
        /// The name of the node to drain.
        name: String,
        #[command(flatten)]
        timeout: Timeout,
    },
    /// Drain a node within its disruption budgets, remove its store member, revoke its certificates and delete it.
    Remove {
        /// The name of the node to remove.
        name: String,
        /// Do not drain the node. Only for a host that is powered off or gone: its pods start elsewhere at once.
        #[arg(long)]
        force: bool,
        /// First move the node's volumes to other nodes. Otherwise their data stays on the removed host.
        #[arg(long, conflicts_with = "force")]
        move_volumes: bool,
        #[command(flatten)]
        timeout: Timeout,
    },
}

/// Flags of `wladm node`.
#[derive(Debug, clap::Args)]
pub struct NodeArgs {
    #[command(subcommand)]
    command: Command,
    /// Seconds that each pod gets to stop, at least 1. A negative value keeps the pod's own period.
    #[arg(long, global = true, value_name = "SECONDS", allow_negative_numbers = true)]
    grace_period: Option<i64>,
}

impl NodeArgs {
    /// Runs `wladm node`.
    pub async fn run(self) -> Result<()> {
        let grace = GracePeriod::of_flag(self.grace_period);
        match self.command {
            Command::Drain { name, timeout } => drain_node(&name, grace, timeout).await,
            Command::Remove { name, force, move_volumes, timeout } => {
                ensure!(
                    !force || grace == GracePeriod::OfPod,
                    "--force stops no pod, so it takes no --grace-period"
                );
                remove(name, force, move_volumes, grace, timeout).await
            }
        }
    }
}

async fn drain_node(name: &str, grace: GracePeriod, timeout: Timeout) -> Result<()> {
    let host = Host::open_control_plane()?;
    let client = host.connect().await?;
    let node = client.api::<Node>().get(&Key::new("", name)).await?;
    let node = node.with_context(|| format!("the cluster has no node {name}: see `wladm status`"))?;
    ensure!(cluster::is_ready(&node), "{name} is not Ready, so it cannot be drained");

    strays::ensure_none(&repair::survey(&host, &client, timeout).await?, name)?;
    drain::run(&host, &client, &node, true, grace, timeout).await?;
    if let Some(left) = drain::volumes_left(&client, &node).await? {
        bail!(
            "the pods of {name} are evicted, but these volumes are not of a built-in class, and stay there: {left}"
        );
    }

    let survey = repair::survey(&host, &client, timeout).await?;
    strays::ensure_none(&survey, name)?;
    strays::warnings(&survey, &node).iter().for_each(|warning| eprintln!("{warning}"));
    let uncordon = command!("wlctl uncordon {}", name);
    if survey.silence(name).is_some() {
        let directory = survey.directory.display();
        suggest!(
            "{name} is drained. Check {directory} there before you retire it. To use it again: {uncordon}"
        );
        return Ok(());
    }

    let is_control_plane = host.cluster.control_planes.iter().any(|one| one.name == name);
    let condition = if is_control_plane { " if a majority of the control planes stays up" } else { "" };
    suggest!("{name} is drained, and can be switched off{condition}. To use it again: {uncordon}");
    Ok(())
}

async fn remove(
    name: String,
    force: bool,
    move_volumes: bool,
    grace: GracePeriod,
    timeout: Timeout,
) -> Result<()> {
    let mut host = Host::open_control_plane()?;
    ensure!(name != host.machine.name, "{name} is this host: run this on another control plane");
    let mut progress = Progress::new(timeout);
    let client = wladm_host::setup::own_api_server(&host, &mut progress).await?;
    host.cluster = ClusterRecord::fetch(&client).await?;
    let node = client.api::<Node>().get(&Key::new("", &name)).await?;
    let control_plane = host.cluster.store_members().find(|one| one.name == name);
    // A host that got its certificate and never registered has only a claim.
    let (claim, _) = claims::find(&client, &name).await?;
    let store = Store::connect(&host, None).await?;
    let stray =
        store.strays(&ClusterRecord::fetch(&client).await?).into_iter().find(|member| member.name == name);
    ensure!(
        force || stray.is_none(),
        "the store has a member {name} that the cluster's record lacks: to remove it, add --force"
    );
    ensure!(
        node.is_some() || control_plane.is_some() || claim.is_some() || stray.is_some(),
        "the cluster has no node {name}: see `wladm status`"
    );
    if control_plane.is_some() {
        // The store rejects it too, but only after the drain.
        quorum::ensure_can_leave(&observe::control_planes(&host).await, &name)?;
    }
    let mut subject = node.clone().unwrap_or_default();
    subject.metadata.name = Some(name.clone());

    // A dead host must be removable while a move waits for it.
    let survey = match force {
        true => Survey::take(&host, &client, RESPONSE_TIMEOUT).await?,
        false => repair::survey(&host, &client, timeout).await?,
    };
    if move_volumes {
        strays::ensure_none(&survey, &name)?;
    }
    strays::warnings(&survey, &subject).iter().for_each(|warning| progress.note(warning));

    if !move_volumes && let Some(left) = drain::volumes_left(&client, &subject).await? {
        // On standard error, which `wladm apply` shows too.
        progress.note(&format!(
            "These volumes stay behind on {name}, and their pods cannot start: {left}. Run \
             `{recover}`, or join the host again under its name and remove it with --move-volumes.",
            recover = survey.recovery_command(&name)
        ));
    }
    if let Some(unfinished) = unfinished_move(&client, Some(&name)).await? {
        progress.note(&unfinished);
    }
    if let Some(node) = node.as_ref().filter(|_| !force) {
        ensure!(
            cluster::is_ready(node),
            "{name} is not Ready, so it cannot be drained. If the host is powered off or gone, add --force"
        );
        drain::run(&host, &client, node, move_volumes, grace, timeout).await?;
    }
    if move_volumes && let Some(left) = drain::volumes_left(&client, &subject).await? {
        bail!("wladm cannot move these volumes of {name}: {left}. To leave them behind, omit --move-volumes");
    }
    if let Some(machine) = control_plane {
        remove_control_plane(&host, machine, &mut progress).await?;
    }
    if let Some(stray) = stray {
        progress.step("Removing the store member", store.remove_by_id(stray.id, &name)).await?;
    }
    let entries = crate::certs::node_entries(&host.cluster, &name);
    host.cluster.control_planes.retain(|one| one.name != name);
    // Before the deletion, so that the kubelet cannot register again.
    for problem in crate::certs::revoke_node(&host, &client, &name, &entries, &mut progress).await? {
        progress.note(&format!("The certificates of {name} are revoked, but {problem}"));
    }
    if let Some(node) = node {
        client.api::<Node>().delete(&node.key(), node.uid()).await?;

        // A worker may have given its own Node a finalizer that nothing removes.
        let left = client.api::<Node>().get(&node.key()).await?;
        if let Some(finalizers) = left.and_then(|node| node.metadata.finalizers) {
            progress.note(&format!(
                "Warning: the Node {name} and its pods stay until these finalizers are gone: {}. If no controller of \
                 yours removes them, delete them with `{edit}`.",
                wladm_host::terminal::excerpt(&finalizers.join(", ")),
                edit = command!("wlctl edit node/{}", name)
            ));
        }
    }
    if let Some(claim) = claim {
        claim.delete(&client).await?;
    }
    drop(progress);
    suggest!("{name} is removed. If that host still exists, run `wladm reset` on it.");
    Ok(())
}

/// Removes a store member and then its entry in the record, through the other control planes.
pub(crate) async fn remove_control_plane(
    host: &Host,
    machine: &Machine,
    progress: &mut Progress,
) -> Result<()> {
    let mut rest = host.clone();
    rest.cluster.control_planes.retain(|one| one != machine);
    rest.cluster.witnesses.retain(|one| one != machine);
    progress
        .step("Removing the store member", async { Store::connect(&rest, None).await?.remove(machine).await })
        .await?;
    let forget = |cluster: &mut ClusterRecord| {
        cluster.control_planes.retain(|one| one != machine);
        cluster.witnesses.retain(|one| one != machine);
        Ok(())
    };
    // The member may have been the leader.
    let update = async || ClusterRecord::update(&rest.connect().await?, forget).await;
    progress.until("Updating the cluster's record", update).await?;
    if host.cluster.is_witness(&machine.name) {
        cluster::witness::delete_reports(&rest.connect().await?, &machine.name).await?;
    }
    Ok(())
}

/// Whether `wladm node remove` has taken out this control plane: the others reject its certificate, and their store
/// has no member for it.
pub(crate) async fn has_left(host: &Host) -> bool {
    let mut rest = host.clone();
    rest.cluster.control_planes.retain(|one| *one != host.machine);
    let Ok(store) = Store::connect(&rest, None).await else { return false };
    let is_unauthorized =
        |error: anyhow::Error| error.downcast_ref().and_then(client::Error::code) == Some(401);
    store.member(&host.machine).is_none() && rest.connect().await.is_err_and(is_unauthorized)
}
