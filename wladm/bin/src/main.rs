//! `wladm`: creates and maintains Windlass clusters.

// The print macros shadow the standard ones, and escape control characters.
#[macro_use]
extern crate process;

mod examples;
mod locking;

use std::process::ExitCode;

use anyhow::Result;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use process::logging::{self, LogArgs};
use wladm_cli::{addons, address, config, example, federation, kubeconfig, status, store, support, volume};
use wladm_data::backups;
use wladm_fleet::{all_hosts, apply, certs, init, join, node, preflight, reset, token, upgrade};
use wladm_host::{block_on, suggestion};

/// Creates and maintains Windlass clusters on real hosts, and labs of several nodes on one machine.
#[derive(Debug, Parser)]
#[command(name = "wladm", version, propagate_version = true)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Install, configure and upgrade the hosts of a cluster file, over SSH.
    Apply(apply::ApplyArgs),
    /// Check that this host can become a node, and change nothing.
    Preflight(preflight::PreflightArgs),
    /// Create a cluster with this host as its first control plane.
    Init(init::InitArgs),
    /// Add this host to a cluster.
    Join(join::JoinArgs),
    /// Test this host's services, the control planes, the nodes and the network. Fails with causes and remedies.
    Status(status::StatusArgs),
    /// Collect this host's logs, status and configuration in one archive, without secrets.
    SupportBundle(support::SupportBundleArgs),
    /// Create, list and revoke join tokens.
    #[command(subcommand)]
    Token(token::TokenCommand),
    /// Print a kubeconfig for a named user.
    Kubeconfig(kubeconfig::KubeconfigArgs),
    /// Show or change the cluster's configuration.
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Check, renew, rotate and revoke certificates and keys.
    #[command(subcommand)]
    Certs(certs::Command),
    /// Save the cluster's state and keys in one archive.
    Backup(backups::commands::BackupArgs),
    /// Bring a cluster back from a backup, or after it has lost its quorum.
    Restore(backups::commands::RestoreArgs),
    /// Show and fence the store's members, and recover from an exceeded quota or a damaged member.
    #[command(subcommand)]
    Store(store::Command),
    /// Recover after a host's IP address has changed.
    #[command(subcommand)]
    Address(address::AddressCommand),
    /// Move this host, or all, to new binaries, and back if they fail.
    Upgrade(upgrade::UpgradeArgs),
    /// Drain a host, or remove it from the cluster.
    Node(node::NodeArgs),
    /// List, move, recover and import the built-in volumes.
    #[command(subcommand)]
    Volume(volume::Command),
    /// Plan the move from a cluster of k3s or kubeadm.
    #[command(subcommand)]
    Migrate(wladm_migrate::Command),
    /// Remove pods, services, keys and state from this host.
    Reset(reset::ResetArgs),
    /// Manage a federation, in which one cluster, the hub, places workloads in others.
    Federation(federation::FederationArgs),
    /// Run a cluster of several nodes on this machine, for trying and testing.
    Lab(lab::LabArgs),
    /// Build container images without a container engine, and load them.
    #[command(subcommand)]
    Image(lab::image::ImageCommand),
    /// Show and check the manifests, charts and image archives that the agent installs.
    #[command(subcommand)]
    Addons(addons::AddonsCommand),
    /// Write an example application, with a README, into a directory.
    Example {
        /// The directory to write to; it is created.
        directory: std::path::PathBuf,
    },
    /// Print a shell completion script.
    Completion {
        /// The shell to complete for.
        shell: clap_complete::Shell,
    },
    /// Run as this host's agent; `init` and `join` install it as a service.
    #[command(hide = true)]
    Agent(LogArgs),
    /// Perform a request of `wladm apply` on this host.
    #[command(hide = true)]
    ApplyStep,
    /// Perform an order that this host's agent has received.
    #[command(hide = true)]
    ExecuteOrder {
        /// The order's ID.
        id: String,
    },
}

fn main() -> ExitCode {
    end_quietly_on_closed_output();
    let matches = examples::attach(Arguments::command()).get_matches();
    let command = Arguments::from_arg_matches(&matches).unwrap_or_else(|error| error.exit()).command;
    let is_about_other_cluster =
        matches!(command, Command::Lab(_) | Command::Federation(_) | Command::Migrate(_));

    match locking::lock(&command, &matches).and_then(|_lock| run(command)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let message = format!("{error:#}");
            eprintln!(
                "wladm: {}",
                if is_about_other_cluster { message } else { suggestion::adapt(&message) }
            );
            ExitCode::FAILURE
        }
    }
}

/// Exits silently when standard output is closed, as in `wladm status | head`. The default action of SIGPIPE would also
/// end wladm when a server closes a connection.
fn end_quietly_on_closed_output() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if panic.payload_as_str().is_some_and(|message| message.contains("Broken pipe")) {
            std::process::exit(128 + nix::libc::SIGPIPE);
        }
        report(panic);
    }));
}

fn run(command: Command) -> Result<()> {
    match command {
        Command::Apply(args) => block_on(apply::run(args)),
        Command::ApplyStep => block_on(apply::remote::run()),
        Command::ExecuteOrder { id } => block_on(all_hosts::executor::run(&id)),
        Command::Preflight(args) => block_on(preflight::run(args)),
        Command::Init(args) => block_on(init::run(args)),
        Command::Join(args) => block_on(join::run(args)),
        Command::Status(args) => block_on(args.run()),
        Command::SupportBundle(args) => block_on(support::run(args)),
        Command::Token(command) => block_on(token::run(command)),
        Command::Kubeconfig(args) => kubeconfig::run(&args),
        Command::Config(command) => block_on(config::run(command)),
        Command::Certs(command) => block_on(command.run()),
        Command::Backup(args) => block_on(backups::commands::run(args)),
        Command::Restore(args) => block_on(backups::commands::restore(args)),
        Command::Store(command) => block_on(store::run(command)),
        Command::Address(command) => block_on(address::run(command)),
        Command::Upgrade(args) => block_on(upgrade::run(args)),
        Command::Node(args) => block_on(args.run()),
        Command::Volume(command) => block_on(volume::run(command)),
        Command::Migrate(command) => block_on(wladm_migrate::run(command)),
        Command::Reset(args) => block_on(reset::run(&args)),
        Command::Federation(args) => block_on(federation::run(args)),
        Command::Lab(args) => lab::run(args),
        Command::Image(command) => lab::image::run(command),
        Command::Addons(command) => block_on(addons::run(command)),
        Command::Example { directory } => example::run(&directory),
        Command::Completion { shell } => {
            // Unescaped: a shell reads this script.
            clap_complete::generate(shell, &mut Arguments::command(), "wladm", &mut std::io::stdout());
            Ok(())
        }
        Command::Agent(log) => {
            logging::init(&log);
            block_on(wladm_agent::run())
        }
    }
}
