//! `wladm volume recover`: chooses a copy for each volume of a lost host, asks the user, and reads the archives.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::Args;
use client::{Client, Key};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use tokio::runtime::Handle;
use wladm_host::node::host::Host;
use wladm_host::progress::{Progress, Timeout};
use wladm_host::prompt;
use wladm_host::suggestion::{adapt, suggest};
use wladm_host::terminal::excerpt;
use wladm_host::text::{age, comma_separated};

use super::source::{self, SourceArgs};
use crate::backups::archive::Archive;
use crate::backups::catalog::Name;
use crate::backups::copies::{Directory, Located, mirror};
use crate::backups::recover::failover::{Failover, Group, Loss, Stranded, ensure_down};
use crate::backups::recover::restore::inconsistency;
use crate::backups::restic;
use crate::backups::volume_data::{entries, read_sections};
use crate::blocking::detached;
use crate::volumes::model::{self, Volume};
use crate::volumes::transfer::Transfers;

/// Flags of `wladm volume recover`.
#[derive(Args, Debug)]
pub struct RecoverArgs {
    /// The node whose host is lost. If it is Ready, only its volumes without data are recovered, on that node.
    #[arg(required_unless_present = "all")]
    node: Option<String>,
    /// Recover the volumes of all nodes that are down or removed, and all volumes without data.
    #[arg(long, conflicts_with = "node")]
    all: bool,
    /// Recover only this claim's volume. Can be repeated.
    #[arg(long, value_name = "NAMESPACE/NAME")]
    claim: Vec<String>,
    /// The target [default: the scheduler's choice].
    #[arg(long, value_name = "NODE")]
    to: Option<String>,
    /// Take the data from this archive: a name that this command has shown, a file or an s3:// URL [default: each
    /// claim's newest consistent copy]
    #[arg(long, value_name = "ARCHIVE")]
    archive: Option<PathBuf>,
    /// Use the backup although another node reports a copy of the volume. That copy is set aside.
    #[arg(long, requires = "claim")]
    from_backup: bool,
    /// Confirm that the host is off, and that writes since the backups are given up.
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    source: SourceArgs,
    #[command(flatten)]
    timeout: Timeout,
}

/// The volumes that come from each archive.
type Plan = BTreeMap<Name, Vec<Volume>>;

/// One run of the command. Its methods block.
struct Recovery {
    args: RecoverArgs,
    loss: Loss,
    host: Host,
    client: Client,
    runtime: Handle,
}

impl RecoverArgs {
    pub async fn run(self) -> Result<()> {
        let host = Host::open_control_plane()?;
        let client = host.connect().await?;
        let mut loss = match &self.node {
            Some(node) => Loss { nodes: vec![node.clone()], overrides_disks: false, undecided: Vec::new() },
            None => Loss::of_all(&host, &client, self.timeout).await?,
        };
        loss.overrides_disks = self.from_backup;

        let recovery = Recovery { args: self, loss, host, client, runtime: Handle::current() };
        detached(move || recovery.run().and_then(|()| recovery.ensure_complete())).await
    }
}

impl Recovery {
    fn run(&self) -> Result<()> {
        let Self { args, loss, host, client, runtime } = self;
        let stranded = runtime.block_on(self.find_volumes())?;
        if stranded.groups.is_empty() && stranded.objections.is_empty() && stranded.recovered.is_empty() {
            for volume in &stranded.refilled {
                suggest!("{}: already recovered on {}", volume.label(), volume.node().unwrap_or_default());
            }
            println!("No volume is known to have lost its data.");
            return Ok(());
        }
        let (directory, mut given) = self.find_copies()?;

        let mut failed = Vec::new();
        for (volume, why) in &stranded.objections {
            report_failure(volume, why, &mut failed);
        }
        let plan = self.plan(&stranded.groups, &directory, &mut failed);
        let homes = plan.values().flatten().filter_map(Volume::node);
        let mut down =
            BTreeSet::from_iter(homes.chain(stranded.recovered.iter().filter_map(Volume::recovered_from)));
        // After a restore, a volume may have moved to any node that is down, so the user gives up all of those.
        if plan.values().flatten().any(Volume::is_unverified) {
            down.extend(loss.nodes.iter().map(String::as_str));
        }
        down.retain(|node| runtime.block_on(ensure_down(client, node)).is_ok());
        if !plan.is_empty() {
            self.confirm(&plan, &down)?;
        }

        let mut failover = Failover::open(host, client, runtime, loss, args.timeout)?;
        for volume in &stranded.recovered {
            suggest!("{}: already recovered on {}", volume.label(), volume.node().unwrap_or_default());
            runtime.block_on(failover.release_pods(volume, volume.recovered_from().unwrap_or_default()))?;
        }
        for (name, volumes) in plan.iter().rev() {
            match given.take().map_or_else(|| self.open(&failover.transfers, &directory, name), Ok) {
                Ok(archive) => self.restore(&mut failover, &archive, volumes, &mut failed),
                Err(error) => {
                    let why = format!("{error:#}. To use another archive, add --archive");
                    volumes.iter().for_each(|volume| report_failure(volume, &why, &mut failed));
                }
            }
        }

        if failover.finish().context("the data is recovered, but not all pods are ready")? {
            println!("The pods are ready.");
        }
        ensure!(failed.is_empty(), "not recovered: {}", model::names(&failed));
        for node in down {
            suggest!(
                "If {node} returns, its copies are kept, and no pod uses them. If it is gone, run `{remove}`, \
                 unless you have done so.",
                remove = command!("wladm node remove {} --force", node)
            );
        }
        Ok(())
    }

    /// Fails if `--all` has left out a node that has volumes.
    fn ensure_complete(&self) -> Result<()> {
        ensure!(
            self.loss.undecided.is_empty() || !self.args.claim.is_empty(),
            "the volumes on {} may still need recovery: see `wladm status`, and then run this command again",
            comma_separated(&self.loss.undecided)
        );
        Ok(())
    }

    /// The volumes of the lost host.
    async fn find_volumes(&self) -> Result<Stranded> {
        let RecoverArgs { node, claim: claims, to, .. } = &self.args;
        let exists = async |name: &str| {
            anyhow::Ok(self.client.api::<Node>().get(&Key::new("", name)).await?.is_some())
        };
        for name in node.iter().chain(to) {
            let hint =
                if name.contains('/') { ": to choose a claim, name its node and add --claim" } else { "" };
            ensure!(api::validation::dns_subdomain(name).is_empty(), "{name:?} is not a node's name{hint}");
        }
        if let Some(to) = to {
            let is_lost = node.as_ref() == Some(to) && ensure_down(&self.client, to).await.is_ok();
            ensure!(!is_lost, "--to names the lost host");
            ensure!(exists(to).await?, "the cluster has no node {to}: see `wladm status`");
        }

        let mut stranded = Stranded::find(&self.host, &self.client, &self.loss, self.args.timeout).await?;
        let Stranded { groups, objections, recovered, refilled } = &mut stranded;
        let objected = objections.iter().map(|(volume, _)| volume);
        let labels = Vec::from_iter(
            groups
                .iter()
                .flat_map(|group| &group.stranded)
                .chain(objected)
                .chain(&*recovered)
                .chain(&*refilled)
                .map(Volume::label),
        );
        if let Some(node) = node.as_ref().filter(|_| labels.is_empty()) {
            ensure!(exists(node).await?, "the cluster has no node {node}: see `wladm status`");
            ensure_down(&self.client, node).await?;
            bail!("{node} has no volume to recover: see `wladm volume list`");
        }
        if let Some(unknown) = claims.iter().find(|claim| !labels.contains(claim)) {
            let holder = node.as_deref().unwrap_or("the cluster");
            bail!("{holder} has no volume of the claim {unknown} to recover: see `wladm volume list`");
        }

        // The groups stay whole, since a claim that is not selected still decides which archive fits.
        recovered.retain(|volume| self.is_selected(volume));
        refilled.retain(|volume| self.is_selected(volume));
        objections.retain(|(volume, _)| self.is_selected(volume));
        Ok(stranded)
    }

    fn is_selected(&self, volume: &Volume) -> bool {
        self.args.claim.is_empty() || self.args.claim.contains(&volume.label())
    }

    /// The copies to choose from and, if `--archive` is a file or a URL, that archive.
    fn find_copies(&self) -> Result<(Directory, Option<Archive>)> {
        let Self { args, host, client, runtime, .. } = self;
        let named = args.archive.as_deref().and_then(Path::to_str).and_then(Name::parse);
        if let Some(location) = args.archive.as_ref().filter(|path| named.is_none() || path.exists()) {
            let archive = runtime.block_on(args.source.open(location))?;
            return Ok((Directory::of_archive(host, &archive)?, Some(archive)));
        }

        let mut directory = runtime.block_on(Directory::read(host, client))?.for_recovery();
        match &host.cluster.config.backup.s3 {
            Some(s3) => {
                let list = async {
                    directory.add_bucket(host, &args.source.s3.bucket(s3.url.0.clone()).await?).await
                };
                if let Err(error) = runtime.block_on(list) {
                    eprintln!("Warning: the bucket may have other copies: {}", adapt(&format!("{error:#}")));
                }
            }
            None => args.source.s3.ensure_unset()?,
        }
        if let Some(name) = named {
            directory.restrict_to(&name)?;
        }
        Ok((directory, None))
    }

    /// Chooses and prints each volume's copy.
    fn plan(&self, groups: &[Group], directory: &Directory, failed: &mut Vec<Volume>) -> Plan {
        let mut plan = Plan::new();
        for group in groups {
            let mut chosen = Vec::new();
            for volume in group.stranded.iter().filter(|volume| self.is_selected(volume)) {
                match self.choose(directory, volume) {
                    Ok(archive) => chosen.push((volume, archive)),
                    Err(why) => report_failure(volume, &why, failed),
                }
            }

            let Some(&(_, first)) = chosen.first() else { continue };
            let mix = mix(directory, group, first);
            let is_deliberate = chosen.len() == 1 && !self.args.claim.is_empty();
            for (volume, archive) in chosen {
                match &mix {
                    Some(mix) if !is_deliberate => {
                        let common =
                            directory.common_archive(&group.stranded).filter(|_| group.recovered.is_empty());
                        let flag =
                            common.map_or("--archive".to_owned(), |name| command!("--archive {}", name));
                        let why = format!(
                            "{mix}. Take them from one archive with {flag}, or one at a time with --claim"
                        );
                        report_failure(volume, &why, failed);
                        continue;
                    }
                    Some(mix) => eprintln!("Warning: {mix}, so they may not fit together."),
                    None => {}
                }
                plan.entry(archive.clone()).or_default().push(volume.clone());
            }
        }
        plan
    }

    /// Prints the volume's best copy and all newer ones. Only the user can choose one that was given up.
    fn choose<'a>(&self, directory: &'a Directory, volume: &Volume) -> Result<&'a Name, String> {
        let copies = directory.recoverable(volume);
        let best = *copies.first().ok_or_else(|| self.no_copy(directory, volume))?;
        if best.is_given_up && self.args.archive.is_none() {
            let flag = command!("--archive {}", best.archive);
            return Err(format!(
                "all its copies have data that was given up since. To use the best, add {flag}"
            ));
        }
        if self.args.archive.is_none()
            && let Some(why) = directory.objection(volume, best, &self.loss.nodes)
        {
            let flag = command!("--archive {}", best.archive);
            return Err(format!("{why}. To take an older backup all the same, add {flag}"));
        }

        println!("{}\n  from:   {}", volume.label(), self.describe(best));
        let newer = copies.into_iter().filter(|other| other.archive.created > best.archive.created);
        newer.for_each(|other| println!("  newer:  {}", self.describe(other)));
        Ok(best.archive)
    }

    fn describe(&self, Located { archive, copy, is_given_up }: Located<'_>) -> String {
        let mut state = copy
            .doubt()
            .map_or("consistent".to_owned(), |why| format!("MAY BE INCONSISTENT: {}", excerpt(why)));
        state.extend(is_given_up.then_some(", but GIVEN UP by an earlier choice of other data"));
        let name =
            self.args.archive.as_ref().map_or_else(|| archive.to_string(), |path| path.display().to_string());
        format!("{name}\n          {} old, {state}", age(archive.created, Timestamp::now()))
    }

    fn no_copy(&self, directory: &Directory, volume: &Volume) -> String {
        let label = volume.label();
        let missing = match self.args.archive {
            Some(_) => "the archive has no copy of it",
            None => {
                "no control plane that is up, and no bucket, is known to have a copy. If you have an archive \
                     elsewhere, add --archive FILE"
            }
        };
        match directory.predecessor(volume) {
            Some(archive) => format!(
                "{missing}. {archive} has an earlier claim of that name: to use that, remove {} and run \
                 `{restore}`",
                volume.node().unwrap_or_default(),
                restore = command!("wladm restore --volumes ARCHIVE --claim {} --to-node NODE", label)
            ),
            // Deleting the claim would erase the data of a host that returns.
            None => format!(
                "{missing}. Once a lost host's node is removed, `wladm status` says how to go on without the data"
            ),
        }
    }

    fn confirm(&self, plan: &Plan, down: &BTreeSet<&str>) -> Result<()> {
        let RecoverArgs { yes, source, .. } = &self.args;
        source.identities()?;
        if self.args.archive.as_ref().is_none_or(|path| !path.exists() && source::as_s3_url(path).is_none()) {
            plan.keys().try_for_each(|name| source.ensure_identity(&name.to_string()))?;
        }
        if *yes {
            return Ok(());
        }

        if down.is_empty() {
            return prompt::confirm("The writes since these backups are given up. ", "add --yes to go ahead");
        }

        let node = comma_separated(down);
        let warning = format!(
            "The writes since these backups are given up. {node} must be powered off: if it is only cut off, its pods \
             go on taking writes beside the new ones.\nIs {node} off? "
        );
        prompt::confirm(&warning, &format!("make sure that {node} is powered off, and add --yes"))
    }

    /// Opens the archive from the first place that has it intact: this host, another control plane, or the bucket.
    fn open(&self, transfers: &Transfers, directory: &Directory, name: &Name) -> Result<Archive> {
        let Self { args, host, runtime, .. } = self;
        let stored = directory.archive(name).context("the archive is gone")?;
        let mut progress = Progress::new(args.timeout);

        let mut holders = Vec::from_iter(&stored.hosts);
        holders.sort_by_key(|holder| **holder != host.machine.name);
        let mut errors = Vec::new();
        for holder in holders {
            progress.show(&format!("Reading and verifying {name} from {holder}"));
            let open = || {
                if *holder == host.machine.name {
                    return Archive::open(&mirror::find(host, &name.to_string())?, args.source.identities()?);
                }
                let file = source::download_file()?;
                mirror::fetch(transfers, holder, name, &file)?;
                Archive::from_file(file, Path::new(&name.to_string()), args.source.identities()?)
            };
            match open() {
                Ok(archive) => return Ok(archive),
                Err(error) => errors.push(format!("{holder}: {error:#}")),
            }
        }

        if let Some(s3) = host.cluster.config.backup.s3.as_ref().filter(|_| stored.is_in_bucket) {
            let url = format!("{}{name}", s3.url.0);
            progress.show(&format!("Reading and verifying {url}"));
            match runtime.block_on(args.source.open(Path::new(&url))) {
                Ok(archive) => return Ok(archive),
                Err(error) => errors.push(format!("{error:#}")),
            }
        }
        Err(anyhow!(errors.join("; ")))
    }

    /// Recovers `volumes` in one pass through the archive. One that fails does not stop the others.
    fn restore(
        &self,
        failover: &mut Failover<'_>,
        archive: &Archive,
        volumes: &[Volume],
        failed: &mut Vec<Volume>,
    ) {
        let mut pending = BTreeMap::from_iter(volumes.iter().map(|volume| (volume.name(), volume)));
        let read = entries(archive).and_then(|entries| {
            read_sections(&mut archive.volume_sections()?, &mut |index, data| {
                let Some(entry) = entries.get(index) else { return };
                let Some(volume) = pending.remove(entry.volume().name()) else { return };
                let recovered = restic::fetch(&failover.transfers, entry).and_then(|mut snapshot| {
                    let data = snapshot.as_mut().map_or(data, |snapshot| snapshot);
                    failover.recover(volume, archive.manifest.created, entry, data, self.args.to.as_deref())
                });
                match recovered {
                    Ok(node) => println!("{}: recovered on {node}{}", volume.label(), inconsistency(entry)),
                    Err(error) => report_failure(volume, &format!("{error:#}"), failed),
                }
            })
        });

        let why = read.err().map_or("the archive lacks it".to_owned(), |error| format!("{error:#}"));
        pending.into_values().for_each(|volume| report_failure(volume, &why, failed));
    }
}

/// Says so if the group's best copies are not all in `archive`. A database's files and its log, each consistent, may
/// then not fit together, and one archive for all may give up newer data. So the user must choose.
fn mix(directory: &Directory, Group { stranded, recovered }: &Group, archive: &Name) -> Option<String> {
    let is_elsewhere =
        |volume: &Volume| directory.recoverable(volume).first().is_some_and(|best| best.archive != archive);
    let is_mixed = stranded.iter().any(is_elsewhere)
        || recovered.iter().any(|volume| !volume.is_recovered_to(archive.created));

    let names = model::names(stranded.iter().chain(recovered));
    is_mixed.then(|| format!("{names} share a workload, and their copies are of different times"))
}

fn report_failure(volume: &Volume, why: &str, failed: &mut Vec<Volume>) {
    suggest!("{}: NOT RECOVERED: {why}", volume.label());
    failed.push(volume.clone());
}
