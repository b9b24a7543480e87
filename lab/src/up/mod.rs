//! `wladm lab up` and `wladm lab start`.

mod advertise;
mod args;
mod plan;
mod reconfigure;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::Path;

use anyhow::{Context, Result, anyhow, ensure};
use client::kubeconfig::Kubeconfig;
use client::{Client, Key};
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::net::TcpStream;
use wladm_host::cluster;
use wladm_host::config::ClusterConfig;
use wladm_host::node::host::Host;
use wladm_host::progress::{Progress, Timeout};
use wladm_host::text::comma_separated;

pub(crate) use self::args::UpArgs;
use crate::port::Protocol;
use crate::state::{Lab, Setup};
use crate::{
    disk, gateway, identity, kubeconfig, machine, network, preflight, provider, setup, status, suggest,
};

/// Creates the lab, or starts, repairs and changes an existing one.
pub(crate) fn run(directory: &Path, name: &str, args: &UpArgs) -> Result<()> {
    let families = Lab::find(directory)?.map(|lab| lab.ip_families).or(args.ip_family).unwrap_or_default();
    let load = |path| ClusterConfig::load_beside(path, &families.default_config());
    let config = args.config.as_deref().map(load).transpose()?;
    let mut lab = prepare(directory, name, args, config.as_ref())?;
    let is_new = lab.setup == Setup::Join && !has_cluster(&lab);
    let mut progress = Progress::new(Timeout { timeout: args.timeout });
    network::create(&lab)?;
    gateway::start(&lab)?;
    restart_replaced(&lab)?;
    let stopped = lab.machines.iter().filter(|one| machine::init_of(&lab, &one.name).is_none());
    let boots = BTreeMap::from_iter(stopped.map(|one| (one.name.clone(), Timestamp::now())));
    start_machines(&lab, &mut progress)?;
    if lab.setup == Setup::Empty {
        drop(progress);
        println!("The lab {:?} has these empty hosts:", lab.name);
        list_machines(&lab);
        let wladm = std::env::current_exe()?;
        println!("Try: {}", lab.suggest(&command!("exec cp1 -- {} init", wladm.display())));
        return Ok(());
    }
    let finish = || {
        setup::create_nodes(&lab, &mut progress, args.timeout)?;
        let mut kubectl = kubeconfig::write(&mut lab, args.kubeconfig.as_deref())?;
        if !lab.partial {
            provider::setup::apply(&lab, &mut progress)?;
            wladm_host::block_on(until_ready(&lab, &boots, &mut progress))?;
        }
        if !lab.partial && !is_new {
            let group = lab.cluster_config().admin_group();
            reconfigure::run(&mut lab, config, args, &mut progress)?;
            if lab.cluster_config().admin_group() != group {
                kubectl = kubeconfig::write(&mut lab, None)?;
            }
        }
        anyhow::Ok(kubectl)
    };
    let logs = directory.join("nodes/*/root/var/log/windlass");
    let mut remedy =
        format!("\nTo run a command on a node: {}", suggest::lab(directory, "exec NODE -- COMMAND"));
    if is_new {
        remedy +=
            &format!("\nTo start over with other settings, run `{}` first.", suggest::lab(directory, "down"));
    }
    let kubectl =
        finish().map_err(|error| anyhow!("{error:#}{}\nLogs: {}{remedy}", failing(&lab), logs.display()))?;
    drop(progress);
    summarize(&lab, &kubectl);
    Ok(())
}

/// Plans the lab, checks that this machine can run it, and saves it.
fn prepare(directory: &Path, name: &str, args: &UpArgs, config: Option<&ClusterConfig>) -> Result<Lab> {
    // Labs that are created at the same time must not pick the same subnet or port.
    let labs = std::path::absolute(directory)?.with_file_name("");
    let lock = fs::create_dir_all(&labs).and_then(|()| File::open(&labs));
    let lock = lock.with_context(|| format!("cannot create {}", labs.display()))?;
    lock.lock()?;
    let before = match Lab::find(directory)? {
        Some(lab) => lab.without_autoscaled(),
        None => plan::create(directory, name, args, config)?,
    };
    let mut lab = before.clone();
    plan::update(&mut lab, args, config)?;
    if lab.setup == Setup::Join && !has_cluster(&lab) {
        // The first attempt may have failed because of its configuration.
        lab.config = config.cloned().or(lab.config);
        lab.cluster.node_grace_seconds =
            args.node_monitor_grace_period.unwrap_or(lab.cluster.node_grace_seconds);
    }
    preflight::check(&lab)?;
    let held = Vec::from_iter(before.published().map(|(address, protocol)| (address.port(), protocol)));
    gateway::ensure_free(
        lab.published().filter(|(address, protocol)| !held.contains(&(address.port(), *protocol))),
    )?;
    args.kubeconfig.iter().try_for_each(|path| kubeconfig::check(&lab, path).map(drop))?;
    plan::unapplied(&lab, args, config)?.iter().for_each(|warning| eprintln!("warning: {warning}"));
    if lab.volumes != before.volumes
        && lab.machines.iter().any(|one| machine::init_of(&lab, &one.name).is_some())
    {
        eprintln!(
            "warning: --volume is not applied to running nodes: run `{}` and `{}`",
            lab.suggest("stop"),
            lab.suggest("start")
        );
    }
    if !lab.isolated && !identity::resolvers(&lab).contains("nameserver") {
        eprintln!(
            "warning: nodes cannot resolve outside names: /etc/resolv.conf has no server of their IP family beyond loopback"
        );
    }
    lab.save()?;
    Ok(lab)
}

fn has_cluster(lab: &Lab) -> bool {
    lab.cluster.members.iter().any(|one| lab.machine_directory(&one.name).join(disk::DONE).exists())
}

fn start_machines(lab: &Lab, progress: &mut Progress) -> Result<()> {
    let mut names = Vec::new();
    if lab.autoscaling.is_some() {
        if machine::init_of(lab, machine::PROVIDER).is_none() {
            gateway::ensure_free([(lab.provider_address(), Protocol::Tcp)])?;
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

/// Waits until every node is Ready, as seen through this machine's address. A node in `boots` may be Ready from
/// before that time, so it must also have renewed its Lease.
async fn until_ready(lab: &Lab, boots: &BTreeMap<String, Timestamp>, progress: &mut Progress) -> Result<()> {
    let client = Client::new(&Kubeconfig::read(&lab.own_kubeconfig())?.config(None)?)?;
    let first = Host::find(&lab.root(&lab.cluster.members[0].name))?;
    let config = match first {
        Some(host) => host.cluster.config,
        // A node that the first release booted has no host state.
        None => lab.cluster_config(),
    };
    let apply = async || {
        cluster::apply_builtins(&client, &config).await?;
        advertise::ports(&client, lab).await
    };
    progress.until("Waiting for the API server", apply).await?;
    for machine in &lab.machines {
        let ready = async || {
            cluster::ensure_node_ready(&client, machine, &config).await?;
            let lease = client.api::<Lease>().get(&Key::new("kube-node-lease", &machine.name)).await?;
            let renewed = lease.and_then(|lease| Some(lease.spec?.renew_time?.0));
            ensure!(renewed.as_ref() >= boots.get(&machine.name), "its kubelet has sent no heartbeat");
            Ok(())
        };
        progress.until(&format!("Waiting for {}", machine.name), ready).await?;
    }
    if let Some(address) = lab.registry {
        let serves = async || {
            TcpStream::connect(address).await?;
            advertise::registry(&client, lab, address.port()).await
        };
        progress.until("Waiting for the registry", serves).await?;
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
        println!("  {:<10} {:<15} {role}", machine.name, comma_separated(lab.addresses(machine)));
    }
}

fn summarize(lab: &Lab, kubectl: &str) {
    println!("The lab {:?} runs: its API server is https://{}.", lab.name, lab.cluster.endpoint);
    list_machines(lab);
    if let Some(autoscaling) = lab.autoscaling {
        println!("Pending pods add workers, up to {} in all.", autoscaling.max_workers);
    }
    for port in &lab.ports {
        let target =
            port.target_address.map_or_else(|| "the nodes".to_owned(), |address| address.to_string());
        println!("{} leads to port {}{} of {target}.", port.listen, port.target_port, port.protocol.suffix());
    }
    if let Some(address) = lab.registry {
        println!("Its registry is localhost:{}.", address.port());
    }
    println!("Try: {kubectl} get nodes");
}

/// Restarts the services whose binary has been replaced since they started. Containers keep running.
fn restart_replaced(lab: &Lab) -> Result<()> {
    for machine in status::machine_statuses(lab) {
        // One at a time and dependents first, so that each can shut down cleanly.
        for process in machine.services.iter().rev().filter_map(|service| machine::Process::of(service.pid?))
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
