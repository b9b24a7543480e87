//! `wladm volume import`: reserves a volume for a claim, and fills it. Pods wait while it has no directory, so none
//! starts on an empty volume or on a part of the data.

mod target;

use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use client::{Client, Key};
use k8s_openapi::api::core::v1::Namespace;
use serde_json::json;
use wladm_data::backups::survey::{RESPONSE_TIMEOUT, Survey};
use wladm_data::blocking::detached;
use wladm_data::space;
use wladm_data::volumes::history::Kind;
use wladm_data::volumes::import::{Existing, LoneDirectory, Report, Source, Upload};
use wladm_data::volumes::model::{IMPORTING, REPRIEVED, Volume};
use wladm_data::volumes::objects::claim_key;
use wladm_data::volumes::transfer::{IDLE_TIMEOUT, Transfers};
use wladm_host::node::host::Host;
use wladm_host::progress::{Progress, Timeout};
use wladm_host::terminal::excerpt;

/// Flags of `wladm volume import`.
#[derive(Args, Debug)]
pub struct ImportArgs {
    /// The PersistentVolumeClaim, as NAME or NAMESPACE/NAME. With --size, it need not exist yet.
    claim: String,
    /// A directory, a tar archive (plain, or in gzip, xz or zstd), or - for such an archive on standard input.
    #[arg(long, value_name = "SOURCE")]
    from: PathBuf,
    /// The node that gets the data. Required if the cluster has several, and the claim has no volume.
    #[arg(long)]
    node: Option<String>,
    /// The storage that the claim will request, such as 5Gi.
    #[arg(long, value_name = "QUANTITY")]
    size: Option<String>,
    /// The StorageClass that the claim will name [default: the default class].
    #[arg(long)]
    class: Option<String>,
    /// An access mode that the claim will request. Can be repeated [default: all but ReadWriteOncePod].
    #[arg(long, value_name = "MODE", value_parser = ["ReadWriteOnce", "ReadWriteMany", "ReadOnlyMany", "ReadWriteOncePod"])]
    access_mode: Vec<String>,
    /// What happens to the data when the claim is deleted [default: as the volume or its class has it].
    #[arg(long, value_name = "POLICY", value_parser = ["Retain", "Delete"])]
    reclaim_policy: Option<String>,
    /// The name of the PersistentVolume, for a claim that will have it as its volumeName. It must begin with pvc-.
    #[arg(long, value_name = "NAME")]
    volume_name: Option<String>,
    /// Remove this many leading directories from the archive's paths. As for tar, a leading ./ counts as one.
    #[arg(long, value_name = "N", default_value_t = 0)]
    strip_components: u8,
    /// Replace the data of a volume that no pod mounts. The earlier data is set aside on its node.
    #[arg(long)]
    overwrite: bool,
    #[command(flatten)]
    timeout: Timeout,
}

impl ImportArgs {
    pub(crate) async fn run(self) -> Result<()> {
        // A process that the signal ends would keep the cluster's lock until its Lease expires.
        tokio::select! {
            result = self.import() => result,
            Ok(()) = tokio::signal::ctrl_c() => bail!("the import was interrupted: run the command again"),
        }
    }

    async fn import(self) -> Result<()> {
        let key = claim_key(&self.claim, None)?;
        let host = Host::open_control_plane()?;
        let client = host.connect().await?;
        ensure!(
            self.from.as_os_str() != "-" || !std::io::stdin().is_terminal(),
            "pipe a tar archive into this command"
        );
        ensure!(
            self.strip_components == 0 || !self.is_from_directory(),
            "--strip-components is for archives: name the subdirectory in --from"
        );

        let transfers = Transfers::new(&host, client.clone(), IDLE_TIMEOUT);
        let survey = Survey::take(&host, &client, RESPONSE_TIMEOUT).await?;
        let (volume, existing) = self.target(&client, &survey, &key).await?;

        if client.api::<Namespace>().get(&Key::new("", &*key.namespace)).await?.is_none() {
            eprintln!("Warning: there is no namespace {} yet.", key.namespace);
        }

        let from = self.from.clone();
        let timeout = self.timeout;
        let source =
            detached(move || Source::open(&from, &mut meter("Reading the directory".to_owned(), timeout)))
                .await?;
        let volume = match volume.uid() {
            "" => volume.create(&client).await?,
            _ => volume,
        };

        let node = volume.node().unwrap_or_default();
        let history = survey.history(&volume).then(Kind::Import, node, None, &[]);
        let sent = async {
            let target = volume.clone().with_history(&history);
            let strip = self.strip_components.into();
            let mut upload = Upload::begin(&transfers, target, existing, &source, strip).await?;
            let report = upload.send(source, meter(format!("Sending to {node}"), timeout)).await?;
            self.prepare(&client, &volume).await?;
            anyhow::Ok((upload, report))
        };
        let (upload, report) = sent.await.with_context(|| match existing {
            Existing::Nothing => format!("{key} is not imported, and its pods will wait until it is"),
            Existing::EmptyDirectory => format!("{key} is not imported, and stays empty"),
            Existing::Data => format!("{key} is not imported, and keeps its data"),
        })?;

        let replaced =
            upload.commit().await.with_context(|| format!("cannot complete the import of {key}"))?;
        self.print(&key, node, &report, replaced.as_deref());

        let imported = Volume::recording(json!({"metadata": {"annotations": {IMPORTING: null}}}), &history);
        let recorded = volume.patch(&client, imported).await;
        recorded
            .map(drop)
            .context("cannot record the import in the PersistentVolume: repeat it with --overwrite")
    }

    fn is_from_directory(&self) -> bool {
        self.from.as_os_str() != "-" && self.from.is_dir()
    }

    /// Gives the volume its reclaim policy before it has the data. Fails if it was deleted or moved during the transfer.
    async fn prepare(&self, client: &Client, volume: &Volume) -> Result<()> {
        const CHANGED: &str = "its PersistentVolume was deleted or moved meanwhile";

        let patch = match &self.reclaim_policy {
            Some(policy) => json!({
                "metadata": {"annotations": {REPRIEVED: null}},
                "spec": {"persistentVolumeReclaimPolicy": policy},
            }),
            None => json!({}),
        };
        let present = volume.patch(client, patch).await;
        let present =
            present.with_context(|| format!("cannot update the PersistentVolume {}", volume.name()))?;

        let is_newly_held = present.moving_to().is_some() && present.moving_to() != volume.moving_to();
        ensure!(!present.is_terminating() && present.claim().is_some() && !is_newly_held, CHANGED);
        Ok(())
    }

    fn print(&self, key: &Key, node: &str, report: &Report, replaced: Option<&Path>) {
        let size = space::display(report.digest.bytes);
        println!("{key}: imported and verified {} files of {size} on {node}", report.digest.files);
        println!("Top entries: {}", report.listing.summary());
        if let Some(path) = replaced {
            println!("The earlier data is in {} on {node}.", excerpt(&path.to_string_lossy()));
        }

        for warning in &report.warnings {
            eprintln!("Warning: {warning}.");
        }
        if let Some(LoneDirectory { path, strip_components }) = &report.listing.lone_directory {
            let flags = match self.is_from_directory() {
                true => "--overwrite, and that directory in --from".to_owned(),
                false => format!("--overwrite --strip-components {strip_components}"),
            };
            eprintln!(
                "Warning: the volume has only the directory {}. If its files belong at the top, import again with {flags}.",
                excerpt(path)
            );
        }
    }
}

/// Shows a count of bytes: every second on a terminal, and rarely enough for a log otherwise.
fn meter(text: String, timeout: Timeout) -> impl FnMut(u64) {
    let interval = Duration::from_secs(if std::io::stderr().is_terminal() { 1 } else { 10 });
    let mut progress = Progress::new(timeout);
    let mut last = Instant::now();

    move |bytes| {
        if last.elapsed() >= interval {
            last = Instant::now();
            progress.show(&format!("{text}: {}", space::display(bytes)));
        }
    }
}
