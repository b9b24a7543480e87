//! `wladm lab up`.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use clap::Args;
use client::Client;
use client::kubeconfig::Kubeconfig;
use deploy::config::{Component, Config};
use deploy::node::{Binaries, Host, release};
use deploy::pki::Subject;
use deploy::progress::{Progress, Timeout};
use deploy::{cluster, commands, files};
use ipnet::Ipv4Net;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::autoscaling::Autoscaling;
use super::state::{Lab, LabOptions, Setup};
use super::{machine, network, node_group, preflight, provider, setup, status};

/// The lifetime of the certificate in a lab's kubeconfig, which each `lab up` renews.
const ADMIN_LIFETIME: Duration = Duration::from_secs(365 * 24 * 3600);

const DEFAULT_SCALE_DOWN_SECONDS: u64 = 60;

/// What a real node has in the default directory of labs.
const HOST_DIRECTORIES: [&str; 6] = ["backups", "containerd", "images", "releases", "store", "store-pki"];

/// Flags of `lab up`.
#[derive(Args, Debug)]
pub(crate) struct UpArgs {
    /// Number of control planes; three survive the loss of any one [default: 1]
    #[arg(long, value_name = "N")]
    control_planes: Option<u8>,
    /// Number of workers [default: 2]
    #[arg(long, value_name = "N")]
    workers: Option<u8>,
    /// Let the node autoscaler add workers for pending pods, up to this number in all, and remove those that it added.
    #[arg(long, value_name = "N", conflicts_with_all = ["empty", "partial"])]
    max_workers: Option<u8>,
    /// How long an added worker must be unneeded before it is removed [default: 1m]
    #[arg(long, value_name = "DURATION", value_parser = process::flags::duration)]
    scale_down_after: Option<Duration>,
    /// Subnet of the nodes: this machine gets .1, and load balancers get .200 to .250.
    #[arg(long, default_value = "10.211.0.0/24", value_name = "A.B.C.0/24")]
    subnet: Ipv4Net,
    /// Put the workers into a subnet of their own, which this machine routes to.
    #[arg(long, value_name = "A.B.C.0/24")]
    worker_subnet: Option<Ipv4Net>,
    /// The cluster's configuration, as for `wladm init`. The lab gives the cluster its name.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Start the hosts without a cluster, to try `wladm init` and `wladm join` on them.
    #[arg(long, conflicts_with_all = ["config", "partial", "kubeconfig", "bin_dir"])]
    empty: bool,
    /// Where to write the kubeconfig: ~/.kube/config if there is none yet, else only the lab's directory.
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// Block the nodes' traffic to the outside: they reach each other and this machine, and pull no images.
    #[arg(long)]
    isolated: bool,
    /// Let the nodes reach those of other labs that have this flag, even with --isolated, as federation needs.
    #[arg(long)]
    peered: bool,
    /// Seconds without a heartbeat after which a node is marked NotReady. Kubernetes' default is 50.
    #[arg(long, default_value_t = 20, value_name = "SECONDS")]
    node_monitor_grace_period: u32,
    /// Directory of the Windlass binaries [default: that of wladm]
    #[arg(long, alias = "programs", value_name = "DIR")]
    bin_dir: Option<PathBuf>,
    /// Binary to use as the store: etcd works too.
    #[arg(long, default_value = "windlass-store", value_name = "BINARY")]
    store: PathBuf,
    /// Start only the components that are built, and do not wait for the nodes.
    #[arg(long)]
    partial: bool,
    /// Seconds to wait for the nodes to be ready.
    #[arg(long, default_value_t = 180, value_name = "SECONDS")]
    timeout: u64,
}

/// Creates the lab, or repairs and enlarges an existing one.
pub(crate) fn run(directory: &Path, name: &str, args: &UpArgs) -> Result<()> {
    let mut progress = Progress::new(Timeout { timeout: args.timeout });
    let mut lab = match Lab::find(directory)? {
        Some(lab) => enlarge(lab.without_autoscaled(), args)?,
        None => {
            ensure!(
                !HOST_DIRECTORIES
                    .map(|name| Path::new("/var/lib/windlass").join(name))
                    .contains(&directory.to_owned()),
                "{} is where a real node keeps data, which `lab down` would delete: choose another --name",
                directory.display()
            );
            let lab = Lab::plan(directory.to_owned(), name, options(args)?)?;
            lab.subnets().try_for_each(network::ensure_free)?;
            Lab { forwarded_before: network::forwards(), ..lab }
        }
    };
    lab.autoscaling = autoscaling(&lab, args)?;
    lab.peered |= args.peered;
    preflight::check(&lab)?;
    if let Some(path) = args.kubeconfig.as_ref().filter(|path| path.exists()) {
        ensure!(is_managed(path, &lab), "{} is another cluster's: it is left as it is", path.display());
    }
    lab.save()?;

    network::create(&lab)?;
    if machine::init_of(&lab, machine::GATEWAY).is_none() {
        ensure_port_is_free(lab.cluster.endpoint)?;
    }
    restart_replaced(&lab)?;
    start_machines(&lab, &mut progress)?;
    if lab.setup == Setup::Empty {
        drop(progress);
        println!("The lab {:?} has these empty hosts:", lab.name);
        list_machines(&lab);
        println!(
            "Try: wladm lab --name {} exec cp1 -- {} init",
            lab.name,
            std::env::current_exe()?.display()
        );
        return Ok(());
    }
    let mut finish = || {
        setup::create_nodes(&lab, &mut progress, args.timeout)?;
        let kubeconfig = write_kubeconfig(&mut lab, args.kubeconfig.as_deref())?;
        if !lab.partial {
            provider::setup::apply(&lab, &mut progress)?;
            deploy::block_on(until_ready(&lab, &mut progress))?;
        }
        anyhow::Ok(kubeconfig)
    };
    let logs = directory.join("nodes/*/root/var/log/windlass");
    let kubeconfig =
        finish().map_err(|error| anyhow!("{error:#}{}\nLogs: {}", failing(&lab), logs.display()))?;
    drop(progress);
    summarize(&lab, &kubeconfig);
    Ok(())
}

/// Returns the lab's autoscaler settings, with what the flags change.
fn autoscaling(lab: &Lab, args: &UpArgs) -> Result<Option<Autoscaling>> {
    let Some(max_workers) = args.max_workers.or(lab.autoscaling.map(|known| known.max_workers)) else {
        ensure!(args.scale_down_after.is_none(), "--scale-down-after needs --max-workers");
        return Ok(None);
    };
    let (min, max) = (lab.fixed_workers(), lab.fixed_workers() + usize::from(node_group::MAX_MACHINES));
    ensure!(
        (min..=max).contains(&max_workers.into()),
        "with {min} fixed workers, --max-workers goes from {min} to {max}"
    );
    ensure!(
        lab.setup != Setup::Empty && !lab.partial,
        "a lab made with --empty or --partial has no autoscaler"
    );
    let names_provider = |config: &Config| {
        config.cloud_provider.is_some()
            || Component::ALL.into_iter().any(|one| config.extra_flag(one, "cloud-provider").is_some())
    };
    ensure!(
        !lab.config.as_ref().is_some_and(names_provider),
        "with --max-workers the lab is the cloud provider, but its --config names another"
    );
    let seconds =
        args.scale_down_after.map(|time| time.as_secs()).or(lab.autoscaling.map(|it| it.scale_down_seconds));
    Ok(Some(Autoscaling { max_workers, scale_down_seconds: seconds.unwrap_or(DEFAULT_SCALE_DOWN_SECONDS) }))
}

fn start_machines(lab: &Lab, progress: &mut Progress) -> Result<()> {
    let mut names = vec![machine::GATEWAY];
    if lab.autoscaling.is_some() {
        if machine::init_of(lab, machine::PROVIDER).is_none() {
            ensure_port_is_free(lab.provider_address())?;
        }
        provider::setup::create_certificates(lab)?;
        names.push(machine::PROVIDER);
    }
    let all = Lab::open(&lab.directory)?.without_transient();
    for name in names.into_iter().chain(all.machines.iter().map(|one| one.name.as_str())) {
        progress.show(&format!("Starting {name}"));
        machine::start(&all, name)?;
    }
    Ok(())
}

fn ensure_port_is_free(address: SocketAddr) -> Result<()> {
    TcpListener::bind(address).map(drop).with_context(|| {
        format!(
            "port {} of this machine is taken; `ss -tlnp sport = {}` shows by whom",
            address.port(),
            address.port()
        )
    })
}

fn options(args: &UpArgs) -> Result<LabOptions> {
    let directory = match &args.bin_dir {
        Some(directory) => fs::canonicalize(directory)
            .with_context(|| format!("there is no directory {}", directory.display()))?,
        None => release::installed()?,
    };
    Ok(LabOptions {
        subnet: args.subnet,
        control_planes: args.control_planes.unwrap_or(1),
        workers: args.workers.unwrap_or(2),
        binaries: Binaries { directory, store: args.store.clone() },
        isolated: args.isolated,
        partial: args.partial,
        node_grace_seconds: args.node_monitor_grace_period,
        setup: match (args.empty, args.partial) {
            (true, _) => Setup::Empty,
            (_, true) => Setup::Direct,
            _ => Setup::Join,
        },
        worker_subnet: args.worker_subnet,
        config: args.config.as_deref().map(Config::load).transpose()?,
    })
}

/// Applies the flags to an existing lab. Only workers can be added.
fn enlarge(mut lab: Lab, args: &UpArgs) -> Result<Lab> {
    let control_planes = lab.cluster.members.len();
    let workers = lab.machines.len() - control_planes;
    if let Some(wanted) = args.control_planes {
        ensure!(
            usize::from(wanted) == control_planes,
            "this lab has {control_planes} control planes; `wladm lab down` first to create one with {wanted}"
        );
    }
    let (given, worker_subnet) = (options(args)?, lab.worker_subnet.map(|workers| workers.0));
    for (flag, is_same) in [
        ("--config", given.config.is_none() || given.config == lab.config),
        ("--worker-subnet", given.worker_subnet.is_none_or(|given| Some(given.trunc()) == worker_subnet)),
        ("--empty", !args.empty || lab.setup == Setup::Empty),
    ] {
        ensure!(is_same, "this lab was created without that {flag}; `wladm lab down` first");
    }
    let wanted = usize::from(args.workers.unwrap_or(0));
    if wanted > workers {
        let options = LabOptions {
            subnet: lab.subnet,
            control_planes: u8::try_from(control_planes)?,
            workers: u8::try_from(wanted)?,
            worker_subnet,
            ..given.clone()
        };
        lab.machines = Lab::plan(lab.directory.clone(), &lab.name, options)?.machines;
    }
    let directory = given.binaries.directory;
    if directory != lab.binaries.directory {
        eprintln!(
            "The lab keeps the binaries in {}; `wladm lab upgrade --bin-dir {}` moves it to the others.",
            lab.binaries.directory.display(),
            directory.display()
        );
    }
    Ok(lab)
}

/// Whether `lab up` wrote the kubeconfig at `path` for this lab.
pub(crate) fn is_managed(path: &Path, lab: &Lab) -> bool {
    Kubeconfig::read(path).is_ok_and(|config| {
        config.clusters.len() == 1 && config.clusters.iter().all(|one| one.name == lab.cluster.name)
    })
}

/// Writes the administrator's kubeconfig to the lab's directory, and to the user's usual path unless that is another
/// cluster's. Returns the path to recommend.
fn write_kubeconfig(lab: &mut Lab, wanted: Option<&Path>) -> Result<PathBuf> {
    let own = lab.directory.join("kubeconfig");
    // A node of the first release has no host state until it reboots.
    if let Some(host) = Host::find(&lab.root(&lab.cluster.members[0].name))? {
        let admin = Subject::user("admin", Some(host.cluster.config.admin_group()));
        let server = format!("https://{}", lab.cluster.endpoint);
        files::write_secret(&own, commands::kubeconfig::issue(&host, &admin, &server, ADMIN_LIFETIME)?)?;
    }
    let usual = std::env::home_dir().map(|home| home.join(".kube/config"));
    let Some(path) = wanted.map(Path::to_owned).or(lab.kubeconfig.clone()).or(usual) else { return Ok(own) };
    if path.exists() && !is_managed(&path, lab) {
        return Ok(own);
    }
    let path = std::path::absolute(path)?;
    files::write_secret(&path, files::read(&own)?)?;
    lab.kubeconfig = Some(path.clone());
    lab.save()?;
    Ok(path)
}

/// Waits until every node is Ready, as seen through this machine's address.
async fn until_ready(lab: &Lab, progress: &mut Progress) -> Result<()> {
    let client = Client::new(&Kubeconfig::read(&lab.directory.join("kubeconfig"))?.config(None)?)?;
    let first = Host::find(&lab.root(&lab.cluster.members[0].name))?;
    let config = first.map_or_else(|| lab.cluster_config(), |host| host.cluster.config);
    progress
        .until("Waiting for the API server", async || cluster::apply_manifests(&client, &config).await)
        .await?;
    for machine in &lab.machines {
        let ready = async || cluster::ensure_ready(&client, machine, &config).await;
        progress.until(&format!("Waiting for {}", machine.name), ready).await?;
    }
    Ok(())
}

/// Describes the services that have restarted, a line each.
fn failing(lab: &Lab) -> String {
    let machines = status::machine_statuses(lab);
    let services = machines.iter().flat_map(|machine| machine.services.iter().map(move |one| (machine, one)));
    let line = |(machine, service): (&status::MachineStatus, &status::ServiceStatus)| {
        let end = service.last_end.as_deref().unwrap_or("unknown");
        format!(
            "\n{} on {} ended {} times, the last time with: {end}",
            service.name, machine.name, service.restarts
        )
    };
    services.filter(|(_, service)| service.restarts > 0).map(line).collect()
}

fn list_machines(lab: &Lab) {
    for machine in &lab.machines {
        let role = if machine.control_plane { "control plane" } else { "worker" };
        println!("  {:<10} {:<15} {role}", machine.name, machine.address);
    }
}

fn summarize(lab: &Lab, kubeconfig: &Path) {
    println!("The lab {:?} runs: its API server is https://{}.", lab.name, lab.cluster.endpoint);
    list_machines(lab);
    if let Some(autoscaling) = lab.autoscaling {
        println!("Pending pods add workers, up to {} in all.", autoscaling.max_workers);
    }
    let is_default = std::env::home_dir().is_some_and(|home| home.join(".kube/config") == kubeconfig);
    if is_default {
        println!("Try: kubectl get nodes");
    } else {
        println!("Try: export KUBECONFIG={}; kubectl get nodes", kubeconfig.display());
    }
}

/// Restarts the services whose binary has been replaced since they started. Containers keep running.
fn restart_replaced(lab: &Lab) -> Result<()> {
    for machine in status::machine_statuses(lab) {
        // One at a time and dependents first, so that each can shut down cleanly.
        for process in
            machine.services.iter().rev().filter_map(|service| super::machine::Process::of(service.pid?))
        {
            let binary = fs::read_link(format!("/proc/{}/exe", process.pid)).unwrap_or_default();
            if binary.to_string_lossy().ends_with(" (deleted)") {
                kill(Pid::from_raw(process.pid), Signal::SIGTERM)?;
                process.wait().with_context(|| format!("cannot stop the old {}", binary.display()))?;
            }
        }
    }
    Ok(())
}
