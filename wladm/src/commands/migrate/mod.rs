//! `wladm migrate plan`: reads a cluster of k3s or kubeadm, and writes what a new one needs to run its manifests.

mod cluster_file;
mod differences;
mod inventory;
mod network;
mod prerequisites;
mod report;
mod secrets;
mod settings;
#[cfg(test)]
mod tests;
mod volumes;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::Subcommand;
use client::Client;
use client::kubeconfig::Kubeconfig;

use self::inventory::Inventory;
use self::report::Report;
use self::settings::Settings;
use super::model::file::ClusterFile;
use crate::files;

const PLAN: &str = "PLAN.md";
const CLUSTER_FILE: &str = "cluster.yaml";

/// The subcommands of `wladm migrate`.
#[derive(Debug, Subcommand)]
#[non_exhaustive]
pub enum Command {
    /// Read the old cluster, and write the new one's configuration and a list of all that differs. Changes no cluster.
    #[non_exhaustive]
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
}

/// Runs `wladm migrate`.
pub async fn run(command: Command) -> Result<()> {
    let Command::Plan { from, context, to } = command;
    ensure!(
        files::entries(&to).is_empty(),
        "{} is not empty: remove it, or choose another directory with --to",
        to.display()
    );

    let config = Kubeconfig::read(&from)?.config(context.as_deref())?;
    let inventory = Inventory::read(&Client::new(&config)?).await;
    let inventory = inventory.with_context(|| format!("cannot read the cluster of {}", from.display()))?;

    let from = std::path::absolute(&from)?;
    let kubectl = match context {
        Some(context) => command!("kubectl --kubeconfig {} --context {}", from.display(), context),
        None => command!("kubectl --kubeconfig {}", from.display()),
    };
    for (name, content) in plan(&inventory, &kubectl)? {
        files::write_public(&to.join(name), content)?;
        println!("Wrote {}", to.join(name).display());
    }

    for line in &inventory.unread {
        eprintln!("Warning: could not read {line}");
    }
    println!("Read {} before you create the new cluster.", to.join(PLAN).display());
    Ok(())
}

/// The files of the plan, by name. `old` is kubectl with the flags for the old cluster, from `command!`.
fn plan(inventory: &Inventory, old: &str) -> Result<Vec<(&'static str, String)>> {
    let settings = Settings::of(inventory);
    let mut report = Report::default();

    let config = cluster_file::config(inventory, &settings, &mut report);
    let hosts = cluster_file::hosts(inventory, &mut report);
    let cluster = cluster_file::render(&config, &hosts)?;
    if let Err(error) = ClusterFile::parse(&cluster, Path::new("")) {
        report.section(
            "The cluster file needs your edit",
            "wladm rejects a value of the old cluster.",
            [format!("{error:#}")],
        );
    }

    let prerequisites = prerequisites::objects(inventory, &mut report);
    secrets::describe(inventory, old, &mut report);
    let copy_pods = volumes::describe(inventory, old, &mut report);
    network::describe(inventory, old, &mut report);
    differences::describe(inventory, &settings, &mut report);

    let mut written = vec![
        (CLUSTER_FILE, cluster),
        ("config.yaml", cluster_file::render_config(&config)?),
        ("prerequisites.yaml", documents(&prerequisites)?),
    ];
    if !copy_pods.is_empty() {
        written.push((volumes::COPY_PODS, documents(&copy_pods)?));
    }
    written.push((PLAN, report.render()));
    written.extend(report.scripts);
    Ok(written)
}

fn documents(objects: &[serde_json::Value]) -> Result<String> {
    objects.iter().map(|object| Ok(format!("---\n{}", serde_yaml::to_string(object)?))).collect()
}
