//! `windlass-bench`: runs the same load on Windlass and on a peer, in turn on the same machine.

mod api;
mod backup;
mod cluster;
mod contest;
mod controllers;
mod cost;
mod disk;
mod failover;
mod federation;
mod growth;
mod idle;
mod ingress;
mod isolation;
mod lab;
mod node;
mod objects;
mod proxy;
mod recovery;
mod scheduler;
mod servers;
mod store;
mod table;
mod volume;
mod wlctl;

use clap::{Parser, Subcommand};

/// A fast allocator, because the load generator shares its cores with the system under test.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Compares Windlass with what it replaces.
#[derive(Parser)]
struct Flags {
    #[command(subcommand)]
    subject: Subject,
}

#[derive(Subcommand)]
enum Subject {
    /// Compare the API server with kube-apiserver, each on its own store.
    Api(api::Flags),
    /// Measure how long a volume backup pauses a PostgreSQL under load, with a staging copy and without one.
    Backup(backup::Flags),
    /// Load the whole control plane with simulated nodes: alone, beside upstream's, or beside another release.
    Cluster(cluster::Flags),
    /// Compare the controller manager with kube-controller-manager: from Deployments to pods.
    Controllers(controllers::Flags),
    /// Measure how long writes pause when one of three control planes fails.
    Failover(lab::Flags),
    /// Measure a federation that places 1,000 Deployments in 10 members.
    Federation(federation::Flags),
    /// Measure what one more object of each kind costs as a cluster fills, and what CRDs and Helm's Secrets cost.
    Growth(growth::Flags),
    /// Measure an empty cluster: time to Ready, memory, CPU time and disk writes.
    Idle(idle::Flags),
    /// Compare the ingress data plane with Traefik and nginx.
    Ingress(ingress::Flags),
    /// Measure the kubelet: starting and deleting pods, and a full node when idle.
    Node(lab::Flags),
    /// Compare the service proxy with kube-proxy in nftables mode: cold sync, and one endpoint change.
    Proxy(proxy::Flags),
    /// Measure `wladm volume recover` for a PostgreSQL whose host is lost, against unpacking with tar.
    Recovery(recovery::Flags),
    /// Compare the scheduler with kube-scheduler: plain pods, spreading, anti-affinity and preemption.
    Scheduler(scheduler::Flags),
    /// Run simulated nodes for `cluster`, which sends commands on stdin.
    #[command(hide = true)]
    Simulator,
    /// Compare the store with etcd.
    Store(store::Flags),
    /// Compare `wladm volume move` with rsync, on large and on small files.
    Volume(volume::Flags),
    /// Compare wlctl with kubectl on `get pods`.
    Wlctl(wlctl::Flags),
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    match Flags::parse().subject {
        Subject::Api(flags) => api::run(flags).await,
        Subject::Backup(flags) => backup::run(&flags).await,
        Subject::Cluster(flags) => cluster::run(&flags).await,
        Subject::Controllers(flags) => servers::until_signal(controllers::run(&flags)).await,
        Subject::Failover(flags) => failover::run(&flags).await,
        Subject::Federation(flags) => servers::until_signal(federation::run(&flags)).await,
        Subject::Growth(flags) => growth::run(&flags).await,
        Subject::Idle(flags) => idle::run(&flags).await,
        Subject::Ingress(flags) => ingress::run(&flags).await,
        Subject::Node(flags) => node::run(&flags).await,
        Subject::Proxy(flags) => servers::until_signal(proxy::run(&flags)).await,
        Subject::Recovery(flags) => recovery::run(&flags).await,
        Subject::Scheduler(flags) => servers::until_signal(scheduler::run(&flags)).await,
        Subject::Simulator => cluster::simulator::serve(),
        Subject::Store(flags) => store::run(flags).await,
        Subject::Volume(flags) => volume::run(&flags).await,
        Subject::Wlctl(flags) => servers::until_signal(wlctl::run(&flags)).await,
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    /// An unoptimized build panics on flags that fail these checks.
    #[test]
    fn the_flags_of_every_subject_are_consistent() {
        super::Flags::command().debug_assert();
    }
}
