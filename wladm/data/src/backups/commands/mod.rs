//! `wladm backup` and `wladm restore`: the cluster's state, keys and local volumes in one archive. See docs/operate/backup.md.

mod list;
mod recover;
mod restore;
mod source;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::{Args, Subcommand};
use wladm_host::config::S3Url;
use wladm_host::deadline::Deadline;
use wladm_host::node::host::Host;
use wladm_host::progress::{Progress, Timeout};
use wladm_host::text::comma_separated;

use crate::backups::archive::Archive;
use crate::backups::s3::Bucket;
use crate::backups::store_binary::StoreBinary;
use crate::backups::volume_data::stop::BackupStop;
use crate::backups::{copies, local_data, save, volume_data};
use crate::volumes::transfer::Transfers;
pub use recover::RecoverArgs;
pub use restore::journal::unfinished_restore;
pub use restore::{RestoreArgs, restore};
use source::{S3Args, SourceArgs};

/// Flags of `wladm backup`.
#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub struct BackupArgs {
    /// Where to write the archive: a new file, or a directory [default: the configuration's backup.directory,
    /// and its backup.s3]
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Include the local volumes of all nodes. Their files are copied while pods run, unless consistent copies are on.
    #[arg(long)]
    volumes: bool,
    /// Save this member's own data, also without a quorum or on a fenced host. It may lack the latest writes.
    #[arg(long, conflicts_with = "volumes")]
    pub from_local_data: bool,
    #[command(flatten)]
    timeout: Timeout,
    #[command(subcommand)]
    command: Option<BackupCommand>,
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    /// Check an archive as a restore would, and show its contents. Needs no cluster.
    Verify {
        /// The archive to check: a file or an s3:// URL.
        file: PathBuf,
        #[command(flatten)]
        source: SourceArgs,
    },
    /// List the archives in the backup directory and the bucket, and show when the next one is due.
    List {
        /// List only s3://BUCKET/PREFIX. Needs no cluster.
        url: Option<S3Url>,
        #[command(flatten)]
        s3: S3Args,
    },
}

/// Runs `wladm backup`. Only a new archive's path, or its URL once it is uploaded, goes to standard output.
pub async fn run(args: BackupArgs) -> Result<()> {
    match args.command {
        Some(BackupCommand::Verify { file, source }) => verify(&source.open(&file).await?),
        Some(BackupCommand::List { url, s3 }) => list::run(url, &s3).await,
        None if args.volumes => back_up(&Host::open_control_plane()?, &args).await,
        None => back_up(&Host::open_store_member()?, &args).await,
    }
}

async fn back_up(host: &Host, args: &BackupArgs) -> Result<()> {
    let (config, output) = (&host.cluster.config.backup, args.output.as_deref());
    ensure!(
        output.and_then(source::as_s3_url).is_none(),
        "--output takes a file or a directory: set backup.s3 in the configuration to upload"
    );
    let mut progress = Progress::new(args.timeout);
    let mut volumes = Vec::new();
    let stop = BackupStop::default();
    let stranded = stop.stranded();
    let path = if args.from_local_data {
        let _lock = wladm_host::node::lock()?;
        progress.show("Writing and verifying an archive of this member's data");
        local_data::save(host, output)?
    } else if args.volumes {
        progress.show("Writing and verifying the archive, with the volumes of all nodes");
        let transfers =
            Transfers::new(host, host.connect().await?, Duration::from_secs(args.timeout.timeout));
        let saved = volume_data::create(volume_data::Source::new(transfers, stop), "manual", output).await?;

        progress.note(&volume_data::describe(&saved.volumes));
        volumes = saved.volumes;
        saved.path
    } else {
        progress.show("Writing and verifying the archive");
        save_store(host, output, args.timeout).await?
    };

    let mut location = path.display().to_string();
    // The bucket's credentials are in the API, which needs a quorum.
    if let Some(s3) = config.s3.as_ref().filter(|_| output.is_none() && !args.from_local_data) {
        progress.show("Uploading the archive");
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let upload = async {
            let bucket = Bucket::of_cluster(host, &host.connect().await?, s3).await?;
            bucket.upload(&path, &name).await?;
            copies::bucket::add_index(&bucket, &path).await
        };
        upload.await.with_context(|| format!("the archive is only at {location}"))?;
        progress.note(&format!("A copy stays at {location}."));
        location = format!("{}{name}", s3.url.0);
    }
    drop(progress);
    if config.recipients.is_empty() {
        eprintln!("The archive holds all of the cluster's keys: keep a copy on another host, as a secret.");
    }
    println!("{location}");

    let mut failures = Vec::from_iter(volume_data::failures(&volumes));
    failures.extend(stranded.failures(host).await);
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

/// Writes an archive without volumes. The timeout begins anew while data is written, since the directory may be remote.
async fn save_store(host: &Host, output: Option<&Path>, Timeout { timeout }: Timeout) -> Result<PathBuf> {
    let deadline = Arc::new(Deadline::after(Duration::from_secs(timeout)));
    let postponed = deadline.clone();

    let save = save::from_store(host, "manual", output, move |draft, snapshot| {
        draft.write(|out| snapshot(&mut postponed.recording(out)))
    });
    let result = deadline.within(save).await;
    result.with_context(|| {
        format!("Writing and verifying the archive: gave up after {timeout} s without progress")
    })?
}

fn verify(archive: &Archive) -> Result<()> {
    // Only root can read the host's state, and a host need not have any.
    let host = Host::find(Path::new("/")).ok().flatten();
    let summary = StoreBinary::find(host.as_ref())?.verify(archive)?;
    let volumes = volume_data::verified_entries(archive)?;
    let manifest = &archive.manifest;
    let planes = manifest.cluster.control_planes.iter().map(|one| format!("{} ({})", one.name, one.address));
    println!("{} is intact.", archive.path.display());
    println!("Cluster:         {}", manifest.cluster.config.name);
    println!("Created:         {:.0} on {} ({})", manifest.created, manifest.node, manifest.reason);
    println!("Written by:      wladm {}", manifest.release);
    println!("Control planes:  {}", comma_separated(planes));
    println!("State:           {} keys at revision {}", summary.keys, summary.revision);
    if manifest.has_volumes {
        println!("\n{}", volume_data::describe(&volumes));
    }
    Ok(())
}
