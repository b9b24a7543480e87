//! `wladm lab`: a cluster of several nodes on one Linux machine.
//!
//! Each node is a set of namespaces with its own containerd, kubelet and proxy, connected to a
//! bridge. `machine` boots and stops them, `init` runs inside each, `mounts`, `cgroups` and
//! `network` make what the kernel has to provide.

mod balancer;
mod cgroups;
mod firewall;
mod identity;
mod images;
mod init;
mod machine;
mod mounts;
mod network;
mod node_group;
mod preflight;
mod provider;
mod setup;
mod state;
mod status;
mod up;
mod upgrade;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use clap::{Args, Subcommand};

use self::cgroups::Group;
use self::state::Lab;
use crate::block_on;
use crate::command::explain;

/// Flags of every `wladm lab` command.
#[derive(Args, Debug)]
pub(crate) struct LabArgs {
    /// Name of the lab, to have several on one machine.
    #[arg(long, global = true, default_value = "lab", env = "WLADM_LAB")]
    name: String,
    /// Directory that keeps labs, each in a directory of its name.
    #[arg(
        long,
        global = true,
        default_value = "/var/lib/windlass",
        env = "WLADM_STATE_DIR",
        value_name = "DIR"
    )]
    state_dir: PathBuf,
    #[command(subcommand)]
    command: LabCommand,
}

#[derive(Debug, Subcommand)]
enum LabCommand {
    /// Create a lab, or repair and enlarge an existing one.
    Up(up::UpArgs),
    /// Move the nodes to other binaries one at a time, as `wladm upgrade` does on hosts.
    Upgrade(upgrade::UpgradeArgs),
    /// End a lab and remove everything it made on this machine.
    Down,
    /// Show the nodes and their processes.
    Status(status::StatusArgs),
    /// Print the administrator's kubeconfig.
    Kubeconfig,
    /// Stop, start or cut off single nodes.
    #[command(subcommand)]
    Node(NodeCommand),
    /// Run a command inside a node.
    Exec {
        /// The node.
        node: String,
        /// The command and its arguments.
        #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
        command: Vec<String>,
    },
    /// Bring images to the nodes.
    #[command(subcommand)]
    Image(ImageCommand),
    /// Make a machine's namespaces and leave its init in them.
    #[command(hide = true)]
    Boot {
        /// The machine.
        machine: String,
    },
    /// Be a machine's init.
    #[command(hide = true)]
    Init,
    /// Pass connections on to the API servers.
    #[command(hide = true)]
    Balance(balancer::BalanceArgs),
    /// Be the lab's cloud provider.
    #[command(hide = true)]
    Provide,
}

#[derive(Debug, Subcommand)]
enum NodeCommand {
    /// End everything on a node at once, containers included, as a power cut does.
    Stop {
        /// The node.
        node: String,
    },
    /// Boot a stopped node.
    Start {
        /// The node.
        node: String,
    },
    /// Stop a node and erase its disk. In a lab made with --empty it starts again as an empty host.
    Wipe {
        /// The node.
        node: String,
    },
    /// Unplug a node's network cable; what runs on it goes on.
    Cut {
        /// The node.
        node: String,
    },
    /// Plug it in again.
    Heal {
        /// The node.
        node: String,
    },
}

#[derive(Debug, Subcommand)]
enum ImageCommand {
    /// Load an image archive (OCI or docker) into the nodes' container runtime.
    Load {
        /// The archive, as `wladm image build` or `docker save` write it.
        file: PathBuf,
        /// Load it on this node only; may be repeated.
        #[arg(long = "node", value_name = "NODE")]
        nodes: Vec<String>,
    },
}

/// Carries a command out. Called before any thread is started: some of them change namespaces.
pub(crate) fn run(args: LabArgs) -> Result<()> {
    let is_name = |name: &str| {
        (1..=10).contains(&name.len())
            && name.bytes().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == b'-')
    };
    ensure!(
        is_name(&args.name),
        "--name takes 1 to 10 lower-case letters, digits and dashes, not {:?}",
        args.name
    );
    match args.command {
        LabCommand::Init => return block_on(init::run()),
        LabCommand::Balance(balance) => {
            start_logging();
            return block_on(balancer::run(balance));
        }
        _ => ensure!(
            nix::unistd::geteuid().is_root(),
            "`wladm lab` makes network interfaces and mounts: run it as root"
        ),
    }
    let folder = args.state_dir.join(&args.name);
    match args.command {
        LabCommand::Up(up) => up::run(&folder, &args.name, &up),
        LabCommand::Upgrade(upgrade) => upgrade::run(Lab::open(&folder)?, &upgrade),
        LabCommand::Down => down(&folder),
        LabCommand::Status(status) => status::run(&Lab::open(&folder)?, &status),
        LabCommand::Kubeconfig => {
            let lab = Lab::open(&folder)?;
            print!("{}", fs::read_to_string(lab.folder.join("kubeconfig")).context("the lab is not up yet")?);
            Ok(())
        }
        LabCommand::Node(command) => on_node(&Lab::open(&folder)?, command),
        LabCommand::Exec { node, command } => exec(&Lab::open(&folder)?, &node, &command),
        LabCommand::Image(ImageCommand::Load { file, nodes }) => {
            images::run(&Lab::open(&folder)?, &file, &nodes)
        }
        LabCommand::Boot { machine } => machine::boot(&Lab::open(&folder)?, &machine),
        LabCommand::Provide => {
            start_logging();
            block_on(provider::run(Lab::open(&folder)?))
        }
        LabCommand::Init | LabCommand::Balance(_) => Ok(()),
    }
}

fn start_logging() {
    process::logging::init(&process::logging::LogArgs {
        verbosity: 2,
        logging_format: process::logging::Format::Text,
    });
}

fn down(folder: &Path) -> Result<()> {
    let Some(lab) = Lab::find(folder)? else {
        println!("There is no lab in {}.", folder.display());
        return Ok(());
    };
    // First, and the lab is read again: the provider may be adding a machine.
    machine::stop(&lab, machine::PROVIDER)?;
    let lab = Lab::open(folder)?;
    for machine in &lab.machines {
        machine::stop(&lab, &machine.name)?;
    }
    machine::stop(&lab, machine::GATEWAY)?;
    Group::of(&lab.name, None)?.destroy()?;
    network::remove(&lab)?;
    if let Some(path) = &lab.kubeconfig
        && up::is_ours(path, &lab)
    {
        fs::remove_file(path).with_context(|| format!("cannot remove {}", path.display()))?;
    }
    if let Err(error) = process::remove_tree(folder) {
        // Without its state, the next `down` would not find what is left.
        lab.save().with_context(|| error.to_string())?;
        bail!("{error}. The lab is stopped: run `wladm lab down` again to remove the rest");
    }
    // The folder of all labs goes with the last one.
    let _ = folder.parent().map(fs::remove_dir);
    println!("The lab is gone.");
    Ok(())
}

fn on_node(lab: &Lab, command: NodeCommand) -> Result<()> {
    match command {
        NodeCommand::Stop { node } => machine::stop(lab, &lab.machine(&node)?.name),
        NodeCommand::Start { node } => machine::start(lab, &lab.machine(&node)?.name),
        NodeCommand::Wipe { node } => {
            machine::stop(lab, &lab.machine(&node)?.name)?;
            Ok(process::remove_tree(&lab.machine_folder(&node))?)
        }
        NodeCommand::Cut { node } => network::plug(lab.machine(&node)?, false),
        NodeCommand::Heal { node } => network::plug(lab.machine(&node)?, true),
    }
}

fn exec(lab: &Lab, node: &str, command: &[String]) -> Result<()> {
    machine::enter(lab, node)?;
    let (program, arguments) = command.split_first().context("no command")?;
    let status = Command::new(program).args(arguments).status().map_err(|error| explain(program, error))?;
    std::process::exit(status.code().unwrap_or(1));
}
