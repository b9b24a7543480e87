//! `wladm restore`: decides what to restore, and checks all it can before the host changes.

pub(super) mod journal;
mod rivals;
mod steps;

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, ensure};
use clap::{ArgGroup, Args};
use jiff::{SignedDuration, Timestamp};
use process::terminal::built;
use wladm_host::config::Component;
use wladm_host::node::data_directory::DataDirectory;
use wladm_host::node::host::Host;
use wladm_host::node::journal::JournalFile;
use wladm_host::node::supervisor::fence::Fence;
use wladm_host::node::{self, StoreStart, preflight, services};
use wladm_host::progress::Progress;
use wladm_host::prompt;
use wladm_host::setup::{HostArgs, reconnect};
use wladm_host::store::history::LocalHistory;
use wladm_host::suggestion::suggest;
use wladm_host::text::comma_separated;

use super::source::{SourceArgs, as_s3_url};
use crate::backups::archive::Archive;
use crate::backups::encryption::Identities;
use crate::backups::recover::plan::VolumeArgs;
use crate::backups::recover::restored;
use crate::backups::save::PartialArchive;
use crate::backups::store_binary::{self, StoreBinary};
use journal::{Journal, Stage};
use rivals::{Source, still_running};
use steps::RestorePlan;

/// By how much this host's clock may be behind that of the archive's writer.
const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(5);

/// Flags of `wladm restore`.
#[derive(Args, Debug)]
#[command(group(ArgGroup::new("source").required(true).args(["file", "from_local_data", "reconnect"])))]
pub struct RestoreArgs {
    /// An archive of `wladm backup`: a file or an s3:// URL. This host becomes the only control plane, with the
    /// archive's state.
    file: Option<PathBuf>,
    /// After the other control planes are lost, continue alone with this control plane's own data.
    #[arg(long)]
    from_local_data: bool,
    /// On a worker: the same as `wladm address reconnect IP`.
    #[arg(long, value_name = "IP", conflicts_with_all = ["name", "address", "bin_dir", "store", "HostSettings"])]
    reconnect: Option<IpAddr>,
    /// Do not ask before replacing a control plane's data.
    #[arg(long, short)]
    yes: bool,
    /// Restore an archive that is dated after this host's clock, because the clock of its writer was ahead.
    #[arg(long)]
    trust_clock: bool,
    /// Restore only the archive's local volumes, into the running cluster.
    #[arg(long, conflicts_with_all = ["from_local_data", "reconnect", "name", "address", "bin_dir", "store", "HostSettings"])]
    pub volumes: bool,
    #[command(flatten)]
    selection: VolumeArgs,
    #[command(flatten)]
    reader: SourceArgs,
    #[command(flatten)]
    host: HostArgs,
}

impl RestoreArgs {
    /// Only the user knows which of the two clocks is wrong. A restore takes its revisions from this host's.
    fn clock_problem(&self, created: Timestamp, now: Timestamp) -> Option<String> {
        (!self.trust_clock && now.duration_until(created) > MAX_CLOCK_SKEW).then(|| {
            format!(
                "this host's clock is before the archive's date, {created:.0}: set the clock, or add --trust-clock if \
                 it is right"
            )
        })
    }
}

/// Restores the cluster, or completes what an earlier run began.
pub async fn restore(args: RestoreArgs) -> Result<()> {
    ensure!(
        args.file.is_some() || args.reader == SourceArgs::default(),
        "--identity and --s3-endpoint need an archive"
    );
    ensure!(
        args.volumes || args.selection == VolumeArgs::default(),
        "--claim, --to-node and --overwrite need --volumes"
    );
    let _lock = node::lock()?;
    let mut progress = Progress::new(args.host.timeout);
    if let Some(address) = args.reconnect {
        return reconnect::run(address, progress).await;
    }
    let mut plan = match &args.file {
        Some(file) if args.volumes => return restore_volumes(file, &args, progress).await,
        Some(file) => from_archive(file, &args, &mut progress).await?,
        None => from_local_data(&args, &mut progress).await?,
    };
    plan.execute(&mut progress).await.map_err(|error| {
        anyhow!("{error:#}{}\nRun the command again to go on.", plan.host.supervisor.diagnosis())
    })?;
    drop(progress);
    if plan.journal.is_local && !plan.host.cluster.config.backup.recipients.is_empty() {
        // It is not encrypted.
        wladm_host::files::remove(&plan.archive.path)?;
    }
    report(&plan, &args.reader, !LocalHistory::of(&plan.host).lineage.replaced.is_empty()).await;
    Ok(())
}

async fn restore_volumes(file: &Path, args: &RestoreArgs, mut progress: Progress) -> Result<()> {
    ensure!(
        Host::find(Path::new("/"))?.is_some(),
        "--volumes needs a running cluster: restore without it first, and join the workers"
    );
    let host = Host::open_control_plane()?;
    progress.show("Verifying the archive");
    let archive = args.reader.open(file).await?;
    ensure!(archive.manifest.has_volumes, "the archive has no volumes: it was written without --volumes");
    drop(progress);
    restored::restore_volumes(&host, archive, args.selection.clone(), args.host.timeout).await
}

async fn from_archive(file: &Path, args: &RestoreArgs, progress: &mut Progress) -> Result<RestorePlan> {
    progress.show("Verifying the archive");
    let archive = args.reader.open(file).await?;
    let (cluster, created) = (&archive.manifest.cluster, archive.manifest.created);
    let present = Host::find(Path::new("/"))?;
    let mut host = match &present {
        Some(present) => {
            ensure_replaceable(present, &archive)?;
            if !cluster
                .ca
                .contains(wladm_host::pki::split_pem(&present.cluster.ca).first().map_or("", String::as_str))
            {
                progress.note(
                    "Warning: the archive has another CA than this host. After the restore, `wladm apply` or a token of \
                     `wladm token create --node NAME` must join each worker again.",
                );
            }
            let mut host = present.clone();
            args.host.readdress(&mut host)?;
            Host { cluster: cluster.clone(), ..host }
        }
        None => args.host.describe(cluster.clone(), true, None)?,
    };
    make_only_control_plane(&mut host);
    store_binary::ensure_windlass(&host)?;
    let binary = StoreBinary::find(Some(&host))?;
    let revision = binary.verify(&archive)?.revision;

    progress.show("Checking this host");
    let findings = if present.is_some() {
        preflight::binaries(&host, wladm_host::redaction::redact).into()
    } else {
        args.host.examine(&host)?
    };
    let mut problems = Vec::from_iter(args.clock_problem(created, Timestamp::now()));
    let known = present.iter().flat_map(|present| present.cluster.store_members());
    let former: Vec<_> = cluster.store_members().chain(known).cloned().collect();
    problems.extend(still_running(&host, &former, Source::Archive).await);
    preflight::Findings::from_iter([findings, problems.into()]).report(progress)?;

    let journal = match Journal::find(&host)?.filter(|_| present.is_some()) {
        Some(journal) if journal.sum == archive.sum => journal,
        earlier => {
            if present.as_ref().is_some_and(|present| DataDirectory::of(present).has_member()) {
                confirm(&format!("this takes the whole cluster back to {created:.0}"), args.yes)?;
                if !args.yes {
                    preflight::report(&still_running(&host, &former, Source::Archive).await)?;
                }
            }
            let journal = Journal::new(&archive, false, former, earlier);
            Journal { arguments: Some(args.reader.arguments_for(&journal.archive)), ..journal }
        }
    };
    if present.is_none() {
        args.host.claim(&mut host)?;
    }
    Ok(RestorePlan { host, archive, binary, revision, journal })
}

/// Makes an archive of the member's data, which is then restored like any other.
async fn from_local_data(args: &RestoreArgs, progress: &mut Progress) -> Result<RestorePlan> {
    let mut host = Host::open_store_member()?;
    ensure!(
        !host.settings.witness,
        "a witness cannot become a control plane: run `wladm backup --from-local-data` here, and restore that archive on \
         a control plane or a fresh host"
    );

    // With this host's old address, which is all that the workers know.
    let former = Vec::from_iter(host.cluster.store_members().cloned());
    args.host.readdress(&mut host)?;
    store_binary::ensure_windlass(&host)?;
    let binary = StoreBinary::find(Some(&host))?;
    let (archive, journal) = match Journal::find(&host)? {
        Some(journal) if journal.is_local => {
            (Archive::open(&journal.archive, Identities::default())?, journal)
        }
        Some(Journal { archive, stage: Stage::Started | Stage::Emptied, .. }) => {
            anyhow::bail!(
                "a restore was interrupted: complete it with `{}`",
                command!("wladm restore {}", archive.display())
            )
        }
        _ => {
            let data = DataDirectory::of(&host);
            ensure!(data.has_member(), "{} holds no member's data: restore an archive", data.path.display());
            progress.show("Checking the other control planes");
            let members = Vec::from_iter(host.cluster.store_members().cloned());
            preflight::report(&still_running(&host, &members, Source::LocalData).await)?;
            confirm("this removes all other control planes, and writes that only they have", args.yes)?;
            if !args.yes {
                // A member may have returned while the question was open.
                preflight::report(&still_running(&host, &members, Source::LocalData).await)?;
            }

            progress.show("Saving this member's data");
            let archive = export(&host, &binary)?;
            let journal = Journal::new(&archive, true, former, None);
            (archive, journal)
        }
    };
    let revision = binary.verify(&archive)?.revision;
    make_only_control_plane(&mut host);
    Ok(RestorePlan { host, archive, binary, revision, journal })
}

/// Archives the local member's data. The member stays stopped, unless that fails. The archive is not encrypted, as
/// an interrupted restore must read it again without a key.
fn export(host: &Host, binary: &StoreBinary) -> Result<Archive> {
    let draft = PartialArchive::unencrypted(host, "local-data")?;
    node::hardened::write_files(host)?;
    host.supervisor.retain(|name| name != Component::Store.name())?;
    let archive = draft
        .write(|out| binary.export(host, out))
        .and_then(|path| Archive::open(&path, Identities::default()));
    if archive.is_err() && Fence::find(host)?.is_none() {
        host.supervisor.start(&[services::component(host, Component::Store)])?;
    }
    archive.context("nothing was changed")
}

fn make_only_control_plane(host: &mut Host) {
    host.cluster.control_planes = vec![host.machine.clone()];
    host.cluster.witnesses.clear();
    // As an existing member, the store rejects the request to start on an empty data directory.
    host.store = Some(StoreStart { existing: true, ..StoreStart::new_cluster(&host.cluster.control_planes) });
    // Keeps `wladm init` from starting an empty store with these keys: workers would stop all their pods.
    host.joined = true;
}

fn ensure_replaceable(present: &Host, archive: &Archive) -> Result<()> {
    ensure!(
        present.machine.control_plane && !present.settings.witness,
        "this host is {}: restore on a control plane or a fresh host",
        present.role()
    );
    let manifest = &archive.manifest;
    // The CA may have been rotated since.
    let is_same = present.cluster.ca == manifest.cluster.ca
        || present.keys().is_ok_and(|keys| keys.cluster_id() == manifest.keys.cluster_id());
    ensure!(
        is_same,
        "the archive is of another cluster than this host: restore it on a fresh host. `wladm reset` makes this one \
         fresh, and deletes its cluster's data"
    );
    Ok(())
}

fn confirm(effect: &str, yes: bool) -> Result<()> {
    if yes {
        return Ok(());
    }
    prompt::confirm(&format!("\nWarning: {effect}. "), &format!("{effect}: add --yes to go ahead"))
}

async fn report(
    RestorePlan { host, archive, journal, .. }: &RestorePlan,
    source: &SourceArgs,
    is_in_place: bool,
) {
    let own = &host.machine;
    println!("{} is the only control plane, with the state of {:.0}.", own.name, archive.manifest.created);
    wladm_host::setup::admin_kubeconfig::install_defaults(host);
    suggest!("Try: wlctl get nodes");
    let aside = DataDirectory::of(host).path.join(&journal.aside);
    if aside.exists() {
        println!("The earlier data is in {}; delete it when you no longer need it.", aside.display());
    }
    if journal.former.iter().all(|one| one.address != own.address) {
        suggest!(
            "\nNo earlier control plane had this address. Run on each worker:\n  {}",
            command!("wladm address reconnect {}", own.address)
        );
    }
    let mut lost: Vec<_> =
        journal.former.iter().map(|one| &one.name).filter(|name| **name != own.name).collect();
    lost.sort();
    lost.dedup();
    if !lost.is_empty() {
        println!("\nNo longer in the cluster: {}.", comma_separated(lost));
        if is_in_place {
            suggest!(
                "A former fellow member stops serving when it comes back. `wladm apply` joins it again."
            );
        } else {
            suggest!(
                "This may be a rehearsal, so it stops no other host. If one comes back, see `wladm status`."
            );
        }
        suggest!("To add control planes: wladm token create --control-plane");
    }

    restored::report(host).await;
    let is_in_bucket = host.cluster.config.backup.s3.is_some() && as_s3_url(&archive.path).is_some();
    let has_schedule = host.cluster.config.backup.volumes.is_some();
    if archive.manifest.has_volumes || is_in_bucket && has_schedule {
        // The bucket, or a host that was a member, may have better copies than this archive.
        let flags = match is_in_bucket || is_in_place {
            true => source.flags(),
            false => command!("--archive {} {}", archive.path.display(), built(&source.flags())),
        };
        println!(
            "\nVolumes keep their present data. Once all surviving nodes are Ready, this gives up the others, and recovers the lost volumes:"
        );
        suggest!("  {}", command!("wladm volume recover --all {}", built(&flags)));
    }
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches};

    use super::*;

    #[test]
    fn an_archive_that_is_dated_ahead_needs_the_users_word() {
        for (line, minutes, is_rejected) in
            [("restore a", 5, false), ("restore a", 600, true), ("restore a --trust-clock", 600, false)]
        {
            let matches =
                RestoreArgs::augment_args(Command::new("restore")).get_matches_from(line.split(' '));
            let created = Timestamp::UNIX_EPOCH + SignedDuration::from_mins(minutes);

            let problem = RestoreArgs::from_arg_matches(&matches)
                .unwrap()
                .clock_problem(created, Timestamp::UNIX_EPOCH);
            assert_eq!(problem.is_some(), is_rejected, "{line} {minutes}");
        }
    }
}
