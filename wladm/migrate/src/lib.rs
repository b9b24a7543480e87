//! `wladm migrate`: reads a cluster of k3s or kubeadm, and writes what a new one needs to run its manifests. The plan's
//! scripts call the commands in `steps`.

#![allow(missing_docs, reason = "internal to wladm; many fields mirror formats that docs/ describes")]

// The print macros shadow the standard ones, and escape control characters.
#[macro_use]
extern crate process;

mod bundled;
mod cluster_file;
mod differences;
mod dns;
mod flags;
mod inventory;
mod kubelet;
mod mentions;
mod metadata;
mod network;
mod ports;
mod prerequisites;
mod report;
mod secrets;
mod settings;
mod steps;
#[cfg(test)]
mod tests;
mod volumes;
mod writers;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::Subcommand;
use client::Client;
use client::kubeconfig::Kubeconfig;
use process::terminal::built;
use wladm_host::cluster_file::ClusterFile;
use wladm_host::config::ClusterConfig;
use wladm_host::files;

use self::inventory::Inventory;
use self::report::Report;
use self::settings::Settings;
pub(crate) use self::steps::{ApplyArgs, ExportArgs, ImportArgs};

const PLAN: &str = "PLAN.md";
const CLUSTER_FILE: &str = "cluster.yaml";

/// The subcommands of `wladm migrate`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Read the old cluster, and write the new one's configuration and a list of all that differs. Changes no cluster.
    Plan {
        /// An administrator's kubeconfig of the old cluster.
        #[arg(long, value_name = "KUBECONFIG")]
        from: PathBuf,
        /// The context in that file [default: its current one].
        #[arg(long)]
        context: Option<String>,
        /// Where the files go. It must be new or empty.
        #[arg(long, value_name = "DIRECTORY", default_value = "migration")]
        to: PathBuf,
    },
    /// Create objects in the new cluster, and leave their fields to the chart or manifest that sets them next.
    Apply(ApplyArgs),
    /// Write a claim's data to standard output. Starts a pod in the old cluster that mounts it read-only, and removes it.
    Export(ExportArgs),
    /// Fill an empty claim of any provisioner, or a directory, from an export on standard input, and verify the result.
    Import(ImportArgs),
}

/// Runs `wladm migrate`.
pub async fn run(command: Command) -> Result<()> {
    // The new cluster's kinds and validation are those of the latest release.
    api::Release::LATEST.serve();

    match command {
        Command::Plan { from, context, to } => write_plan(&from, context.as_deref(), &to).await,
        Command::Apply(args) => args.run().await,
        Command::Export(args) => args.run().await,
        Command::Import(args) => args.run().await,
    }
}

/// How the plan's commands reach the old cluster.
struct Old {
    /// kubectl with its flags, from `command!`.
    kubectl: String,
    /// `wladm migrate export` with its flags, from `command!`.
    export: String,
}

impl Old {
    fn new(kubeconfig: &Path, context: Option<&str>) -> Self {
        let context = built(&context.map(|name| command!("--context {}", name)).unwrap_or_default());
        Self {
            kubectl: command!("kubectl --kubeconfig {} {}", kubeconfig.display(), context),
            export: command!("wladm migrate export --from {} {}", kubeconfig.display(), context),
        }
    }
}

async fn write_plan(from: &Path, context: Option<&str>, to: &Path) -> Result<()> {
    ensure!(
        files::entries(to).is_empty(),
        "{} is not empty: remove it, or choose another directory with --to",
        to.display()
    );

    let config = Kubeconfig::read(from)?.config(context)?;
    let inventory = Inventory::read(&Client::new(&config)?).await;
    let mut inventory =
        inventory.with_context(|| format!("cannot read the cluster of {}", from.display()))?;
    inventory.resolved = volumes::resolve_servers(&inventory).await;

    // Annotations, mount options and a Corefile may hold credentials.
    for (name, content) in plan(&inventory, &Old::new(&std::path::absolute(from)?, context))? {
        files::write_secret(&to.join(name), content)?;
        println!("Wrote {}", to.join(name).display());
    }

    for line in &inventory.unread {
        eprintln!("Warning: could not read {line}");
    }
    println!("Read {} before you create the new cluster.", to.join(PLAN).display());
    Ok(())
}

/// The files of the plan, by name.
fn plan(inventory: &Inventory, old: &Old) -> Result<Vec<(&'static str, String)>> {
    let settings = Settings::of(inventory);
    let mut report = Report::default();

    let fields = cluster_file::config(inventory, &settings, &mut report);
    let hosts = cluster_file::hosts(inventory, &mut report);
    let cluster = cluster_file::render(&fields, &hosts);
    if let Err(error) = ClusterFile::parse(&cluster, Path::new("")) {
        report.section(
            "The cluster file needs your edit",
            "wladm rejects a value of the old cluster.",
            [format!("{error:#}")],
        );
    }
    let config: ClusterConfig = serde_json::from_value(fields.clone()).unwrap_or_default();

    bundled::describe(inventory, &settings, &config, &mut report);
    crate::inventory::admission::describe(inventory, &mut report);
    let mut prerequisites = prerequisites::objects(inventory, &mut report);
    prerequisites.extend(dns::objects(inventory, &settings, &config)?);
    secrets::describe(inventory, old, &mut report);
    writers::describe(inventory, old, &mut report);
    prerequisites.extend(volumes::describe(inventory, &config, old, &mut report));
    network::describe(inventory, &config, old, &mut report);
    ports::describe(inventory, &config, &mut report);
    differences::describe(inventory, &settings, &config, &mut report);

    let mut written = vec![
        (CLUSTER_FILE, cluster),
        ("config.yaml", cluster_file::render_config(&fields)),
        ("prerequisites.yaml", report::documents(&prerequisites)),
        (PLAN, report.render()),
    ];
    written.extend(report.files);
    Ok(written)
}
