//! `wladm lab`: a cluster of several nodes on one Linux machine, like kind without a container engine.
//!
//! Each node is a set of namespaces with its own containerd, kubelet and proxy, connected to a bridge. `machine` boots
//! and stops nodes, `init` runs inside each, and `mounts`, `cgroups` and `network` set up the kernel's part. [`image`]
//! builds images for them.

// The print macros shadow the standard ones, and escape control characters.
#[macro_use]
extern crate process;

pub mod image;

mod autoscaling;
mod balancer;
mod boot;
mod cgroups;
mod disk;
mod down;
mod family;
mod firewall;
mod forwarding;
mod gateway;
mod identity;
mod images;
mod init;
mod kubeconfig;
mod list;
mod machine;
mod mounts;
mod network;
mod node_group;
mod pod_routes;
mod port;
mod preflight;
mod provider;
mod registry;
mod setup;
mod skew;
mod state;
mod status;
mod subnet;
mod sudo;
mod suggest;
mod udp;
mod up;
mod upgrade;
mod volume;

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use clap::{Args, Subcommand};
use nix::sys::stat::{Mode, umask};
use wladm_host::block_on;
use wladm_host::command::spawn_error;
use wladm_host::node::host::Host;
use wladm_host::node::release;
use wladm_host::node::runtime::Containerd;
use wladm_host::progress::Timeout;

use self::state::Lab;

/// Flags of every `wladm lab` command.
#[derive(Args, Debug)]
pub struct LabArgs {
    /// Name of the lab, to have several on one machine.
    #[arg(long, global = true, default_value = suggest::DEFAULT_NAME, env = "WLADM_LAB")]
    name: String,
    /// Directory that holds the labs' state, in a subdirectory for each lab.
    #[arg(
        long,
        global = true,
        default_value = suggest::DEFAULT_STATE_DIRECTORY,
        env = "WLADM_STATE_DIR",
        value_name = "DIR"
    )]
    state_dir: PathBuf,
    #[command(subcommand)]
    command: LabCommand,
}

#[derive(Debug, Subcommand)]
enum LabCommand {
    /// Create a lab, or start and change an existing one.
    Up(Box<up::UpArgs>),
    /// End all of a lab's processes, and keep its data.
    Stop,
    /// Start a lab after `stop` or a reboot.
    Start(Timeout),
    /// List the labs.
    #[command(alias = "ls")]
    List,
    /// Move the nodes to other binaries one at a time, as `wladm upgrade` does on hosts.
    Upgrade(upgrade::UpgradeArgs),
    /// Remove a lab with its objects, images and persistent volumes. `stop` keeps them.
    Down,
    /// Show the nodes and their processes.
    Status(status::StatusArgs),
    /// Print the administrator's kubeconfig.
    Kubeconfig {
        /// The API server's URL, for a client that reaches it through a published port.
        #[arg(long, value_name = "URL")]
        server: Option<String>,
    },
    /// Stop, start, wipe or partition single nodes.
    #[command(subcommand)]
    Node(NodeCommand),
    /// Run a command inside a node.
    Exec {
        /// The node to run the command in.
        node: String,
        /// The command and its arguments.
        #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
        command: Vec<String>,
    },
    /// Load images into the nodes.
    #[command(subcommand)]
    Image(ImageCommand),
    /// Create a machine's namespaces and start its init in them.
    #[command(hide = true)]
    Boot {
        /// The machine to boot.
        machine: String,
    },
    /// Run as a machine's init.
    #[command(hide = true)]
    Init,
    /// Run as the load balancer for the API servers or a published port.
    #[command(hide = true)]
    Balance {
        #[command(flatten)]
        balance: balancer::BalanceArgs,
        /// Also keep this machine's firewall open for the lab in this directory.
        #[arg(long, value_name = "DIR")]
        open_firewall_for: Option<PathBuf>,
    },
    /// Run as the lab's cloud provider.
    #[command(hide = true)]
    Provide,
}

#[derive(Debug, Subcommand)]
enum NodeCommand {
    /// Kill everything on a node at once, containers included, as a power cut does.
    Stop {
        /// The node to stop.
        node: String,
    },
    /// Boot a stopped node.
    Start {
        /// The node to boot.
        node: String,
    },
    /// Stop a node and erase its disk. In a lab made with --empty it starts again as an empty host.
    Wipe {
        /// The node to wipe.
        node: String,
    },
    /// Cut a node off the network. Its processes keep running.
    Cut {
        /// The node to cut off.
        node: String,
    },
    /// Reconnect a node that was cut off.
    Heal {
        /// The node to reconnect.
        node: String,
    },
}

#[derive(Debug, Subcommand)]
enum ImageCommand {
    /// Copy an image to the nodes, without the layers that they have.
    Load {
        /// An OCI or Docker archive, `-` for one on standard input, or the name of an image in Docker, Podman or buildah.
        image: PathBuf,
        /// Load the image on this node only; may be repeated.
        #[arg(long = "node", value_name = "NODE")]
        nodes: Vec<String>,
    },
}

/// Runs `wladm lab`. Call it before any thread is started: some subcommands change namespaces.
pub fn run(args: LabArgs) -> Result<()> {
    let is_name = |name: &str| {
        (1..=40).contains(&name.len())
            && name.bytes().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == b'-')
    };
    ensure!(
        is_name(&args.name),
        "--name takes 1 to 40 lower-case letters, digits and dashes, not {:?}",
        args.name
    );
    let directory = args.state_dir.join(&args.name);
    match args.command {
        LabCommand::Init => return block_on(init::run()),
        LabCommand::Balance { balance, open_firewall_for } => {
            start_logging();
            if let Some(lab) = open_firewall_for.as_deref().map(Lab::open).transpose()? {
                std::thread::spawn(move || firewall::keep_open(&lab));
            }
            return block_on(balancer::run(balance));
        }
        LabCommand::List | LabCommand::Status(_) | LabCommand::Kubeconfig { .. } => {}
        _ => ensure!(
            nix::unistd::geteuid().is_root(),
            "`wladm lab` makes network interfaces and mounts: run it as root, as in `{}`",
            suggest::lab(&directory, "...")
        ),
    }

    // sudo keeps a stricter umask, with which the user could not reach the lab's kubeconfig.
    if !matches!(args.command, LabCommand::Exec { .. }) {
        umask(Mode::S_IWGRP | Mode::S_IWOTH);
    }
    match args.command {
        LabCommand::Up(up) => {
            if let Some(lab) = Lab::find(&directory)? {
                skew::leave_old_release(lab, up.bin_dir.as_deref())?;
            }
            up::run(&directory, &args.name, &up)
        }
        LabCommand::Upgrade(upgrade) => upgrade::run(Lab::open(&directory)?, &upgrade),
        LabCommand::Stop => {
            down::stop(&Lab::open(&directory)?)?;
            println!(
                "The lab is stopped, and keeps its data. `{}` starts it.",
                suggest::lab(&directory, "start")
            );
            Ok(())
        }
        LabCommand::Start(Timeout { timeout }) => {
            skew::leave_old_release(Lab::open(&directory)?, None)?;
            let bin_dir = Some(Lab::open(&directory)?.binaries.directory);
            up::run(&directory, &args.name, &up::UpArgs { bin_dir, timeout, ..Default::default() })
        }
        LabCommand::List => list::run(&args.state_dir),
        LabCommand::Down => down::run(&directory),
        LabCommand::Status(status) => status::run(&Lab::open(&directory)?, &status),
        LabCommand::Kubeconfig { server } => kubeconfig::print(&Lab::open(&directory)?, server.as_deref()),
        LabCommand::Node(command) => on_node(&Lab::open(&directory)?, command),
        LabCommand::Exec { node, command } => exec(&Lab::open(&directory)?, &node, &command),
        LabCommand::Image(ImageCommand::Load { image, nodes }) => {
            images::run(&Lab::open(&directory)?, &image, &nodes)
        }
        LabCommand::Boot { machine } => boot::run(&Lab::open(&directory)?, &machine),
        LabCommand::Provide => {
            start_logging();
            block_on(provider::run(Lab::open(&directory)?))
        }
        LabCommand::Init | LabCommand::Balance { .. } => Ok(()),
    }
}

fn start_logging() {
    process::logging::init(&process::logging::LogArgs {
        verbosity: 2,
        logging_format: process::logging::Format::Text,
    });
}

fn on_node(lab: &Lab, command: NodeCommand) -> Result<()> {
    match command {
        NodeCommand::Stop { node } => machine::stop(lab, &lab.machine(&node)?.name),
        NodeCommand::Start { node } => {
            skew::ensure_not_too_old(lab)?;
            machine::start(lab, &lab.machine(&node)?.name)
        }
        NodeCommand::Wipe { node } => {
            machine::stop(lab, &lab.machine(&node)?.name)?;
            Ok(process::remove_tree(&lab.machine_directory(&node))?)
        }
        NodeCommand::Cut { node } => network::set_link(lab.machine(&node)?, false),
        NodeCommand::Heal { node } => network::set_link(lab.machine(&node)?, true),
    }
}

fn exec(lab: &Lab, node: &str, command: &[String]) -> Result<()> {
    // A damaged host state must not keep out the command that is to inspect it.
    let containerd = Host::find(&lab.root(node)).ok().flatten().as_ref().and_then(Containerd::on);
    // Messages on a node suggest `wladm` and `wlctl`, which sudo's PATH may lack.
    let mut path = std::env::var_os("PATH").unwrap_or_else(|| "/usr/sbin:/usr/bin:/sbin:/bin".into());
    path.push(":");
    path.push(release::installed()?);

    machine::enter(lab, node)?;
    let (binary, arguments) = command.split_first().context("no command")?;
    // `ctr` then finds the node's containerd without `--address`.
    let environment = containerd.map(|containerd| ("CONTAINERD_ADDRESS", containerd.socket));
    let status = sudo::root_command(binary)
        .env("PATH", path)
        .args(arguments)
        .envs(environment)
        .status()
        .map_err(|error| spawn_error(binary, error))?;
    std::process::exit(status.code().unwrap_or(1));
}
