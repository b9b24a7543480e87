//! `wladm volume recover`: chooses a copy for each volume of a lost host, asks the user, and reads the archives.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, ensure};
use clap::Args;
use client::{Client, Key};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use tokio::runtime::Handle;

use super::source::{self, SourceArgs};
use crate::backups::archive::Archive;
use crate::backups::blocking::detached;
use crate::backups::catalog::Name;
use crate::commands::prompt;
use crate::node::host::Host;
use crate::progress::{Progress, Timeout};
use crate::suggestion::{adapt, suggest};
use crate::terminal::excerpt;
use crate::text::age;
use crate::volumes::backup::{entries, read_sections};
use crate::volumes::copies::{Directory, Located, mirror};
use crate::volumes::model::{self, Volume};
use crate::volumes::recover::failover::{Failover, Group, Stranded};
use crate::volumes::recover::restore::inconsistency;
use crate::volumes::transfer::Transfers;

/// Flags of `wladm volume recover`.
#[derive(Args, Debug)]
pub struct RecoverArgs {
    /// The node whose host is lost. It must be down, or removed.
    node: String,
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
    host: Host,
    client: Client,
    runtime: Handle,
}

impl RecoverArgs {
    pub(crate) async fn run(self) -> Result<()> {
        let host = Host::open_control_plane()?;
        let client = host.connect().await?;
        let recovery = Recovery { args: self, host, client, runtime: Handle::current() };
        detached(move || recovery.run()).await
    }
}

impl Recovery {
    fn run(&self) -> Result<()> {
        let Self { args, host, client, runtime } = self;
        let stranded = runtime.block_on(self.find_volumes())?;
        let (directory, mut given) = self.find_copies()?;

        let mut failed = Vec::new();
        for (volume, why) in &stranded.objections {
            report_failure(volume, why, &mut failed);
        }
        let plan = self.plan(&stranded.groups, &directory, &mut failed);
        if !plan.is_empty() {
            self.confirm(&plan)?;
        }

        let mut failover = Failover::open(host, client, runtime, &args.node, args.timeout)?;
        for volume in &stranded.recovered {
            suggest!("{}: already recovered on {}", volume.label(), volume.node().unwrap_or_default());
            runtime.block_on(failover.release_pods(volume))?;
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
        suggest!(
            "If {} returns, its copies are kept, and no pod uses them. If it is gone, run `{remove}`, \
             unless you have done so.",
            args.node,
            remove = command!("wladm node remove {} --force", args.node)
        );
        Ok(())
    }

    /// The volumes of the lost host.
    async fn find_volumes(&self) -> Result<Stranded> {
        let RecoverArgs { node, claim: claims, to, .. } = &self.args;
        let exists = async |name: &str| {
            anyhow::Ok(self.client.api::<Node>().get(&Key::new("", name)).await?.is_some())
        };
        for name in [node].into_iter().chain(to) {
            let hint =
                if name.contains('/') { ": to choose a claim, name its node and add --claim" } else { "" };
            ensure!(api::validation::dns_subdomain(name).is_empty(), "{name:?} is not a node's name{hint}");
        }
        if let Some(to) = to {
            ensure!(to != node, "--to names the lost host");
            ensure!(exists(to).await?, "the cluster has no node {to}: see `wladm status`");
        }

        let mut stranded = Stranded::find(&self.host, &self.client, node, self.args.timeout).await?;
        let Stranded { groups, objections, recovered } = &mut stranded;
        let objected = objections.iter().map(|(volume, _)| volume);
        let labels = Vec::from_iter(
            groups
                .iter()
                .flat_map(|group| &group.stranded)
                .chain(objected)
                .chain(&*recovered)
                .map(Volume::label),
        );
        ensure!(
            !labels.is_empty() || exists(node).await?,
            "the cluster has no node {node}: see `wladm status`"
        );
        ensure!(!labels.is_empty(), "{node} has no volume to recover: see `wladm volume list`");
        if let Some(unknown) = claims.iter().find(|claim| !labels.contains(claim)) {
            return Err(anyhow!("{node} has no volume of the claim {unknown}: see `wladm volume list`"));
        }

        // The groups stay whole, since a claim that is not selected still decides which archive fits.
        recovered.retain(|volume| self.is_selected(volume));
        objections.retain(|(volume, _)| self.is_selected(volume));
        Ok(stranded)
    }

    fn is_selected(&self, volume: &Volume) -> bool {
        self.args.claim.is_empty() || self.args.claim.contains(&volume.label())
    }

    /// The copies to choose from and, if `--archive` is a file or a URL, that archive.
    fn find_copies(&self) -> Result<(Directory, Option<Archive>)> {
        let Self { args, host, client, runtime } = self;
        let named = args.archive.as_deref().and_then(Path::to_str).and_then(Name::parse);
        if let Some(location) = args.archive.as_ref().filter(|path| named.is_none() || path.exists()) {
            let archive = runtime.block_on(args.source.open(location))?;
            return Ok((Directory::of_archive(host, &archive)?, Some(archive)));
        }

        let mut directory = runtime.block_on(Directory::read(host, client))?;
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
        for Group { stranded, recovered } in groups {
            let common = directory.matching_archive(stranded, recovered);
            let mut chosen = Vec::new();
            for volume in stranded.iter().filter(|volume| self.is_selected(volume)) {
                let copies = directory.recoverable(volume);
                let in_common = copies.iter().find(|located| Some(located.archive) == common).copied();
                let Some(best) = in_common.or_else(|| directory.best(volume)) else {
                    report_failure(volume, &self.no_copy(directory, volume), failed);
                    continue;
                };

                println!("{}\n  from:   {}", volume.label(), self.describe(best));
                let newer = copies.into_iter().take_while(|other| other.archive != best.archive);
                newer.for_each(|other| println!("  newer:  {}", self.describe(other)));
                chosen.push((volume, best.archive));
            }

            // A database's files and its log, each consistent, may not fit together.
            let Some(&(_, first)) = chosen.first() else { continue };
            let has_copy = |volume: &Volume| directory.best(volume).is_some();
            let is_left_behind =
                |volume: &Volume| !self.is_selected(volume) && common.is_none() && has_copy(volume);
            let is_mixed = chosen.iter().any(|(_, archive)| *archive != first)
                || recovered.iter().any(|volume| !volume.is_recovered_to(first.created))
                || stranded.iter().any(is_left_behind);

            let names = model::names(stranded.iter().chain(recovered));
            let mix = format!("{names} share a workload, and their copies are of different times");
            let is_deliberate = chosen.len() == 1 && !self.args.claim.is_empty();
            if is_mixed && is_deliberate {
                eprintln!("Warning: {mix}, so they may not fit together.");
            }
            for (volume, archive) in chosen {
                if is_mixed && !is_deliberate {
                    let why = format!(
                        "{mix}. Take them from one archive with --archive, or one at a time with --claim"
                    );
                    report_failure(volume, &why, failed);
                } else {
                    plan.entry(archive.clone()).or_default().push(volume.clone());
                }
            }
        }
        plan
    }

    fn describe(&self, Located { archive, copy, .. }: Located<'_>) -> String {
        let state = copy
            .doubt()
            .map_or("consistent".to_owned(), |why| format!("MAY BE INCONSISTENT: {}", excerpt(why)));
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
            Some(Located { archive, .. }) => format!(
                "{missing}. {archive} has an earlier claim of that name: to use that, remove {} and run \
                 `{restore}`",
                self.args.node,
                restore = command!("wladm restore --volumes ARCHIVE --claim {} --to-node NODE", label)
            ),
            None => format!("{missing}. To start without the data, delete the claim and its pods"),
        }
    }

    fn confirm(&self, plan: &Plan) -> Result<()> {
        let RecoverArgs { node, yes, source, .. } = &self.args;
        source.identities()?;
        if self.args.archive.as_ref().is_none_or(|path| !path.exists() && source::as_s3_url(path).is_none()) {
            plan.keys().try_for_each(|name| source.ensure_identity(&name.to_string()))?;
        }
        if *yes {
            return Ok(());
        }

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
                match failover.recover(volume, archive.manifest.created, entry, data, self.args.to.as_deref())
                {
                    Ok(node) => println!("{}: recovered on {node}{}", volume.label(), inconsistency(entry)),
                    Err(error) => report_failure(volume, &format!("{error:#}"), failed),
                }
            })
        });

        let why = read.err().map_or("the archive lacks it".to_owned(), |error| format!("{error:#}"));
        pending.into_values().for_each(|volume| report_failure(volume, &why, failed));
    }
}

fn report_failure(volume: &Volume, why: &str, failed: &mut Vec<Volume>) {
    suggest!("{}: NOT RECOVERED: {why}", volume.label());
    failed.push(volume.clone());
}
