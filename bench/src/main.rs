//! `windlass-bench`: the same load on us and on a peer, in turns on the same machine.

mod api;
mod cost;
mod idle;
mod ingress;
mod lab;
mod node;
mod store;
mod table;

use clap::{Parser, Subcommand};

/// Compares Windlass with what it replaces.
#[derive(Parser)]
struct Flags {
    #[command(subcommand)]
    subject: Subject,
}

#[derive(Subcommand)]
enum Subject {
    /// The API server and upstream's, each on its store.
    Api(api::Flags),
    /// An empty cluster: time to Ready, memory and processor time.
    Idle(lab::Flags),
    /// The ingress data plane, Traefik and nginx.
    Ingress(ingress::Flags),
    /// The kubelet: starting and deleting pods, and a full node at rest.
    Node(lab::Flags),
    /// The key-value store and etcd.
    Store(store::Flags),
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    match Flags::parse().subject {
        Subject::Api(flags) => api::run(flags).await,
        Subject::Idle(flags) => idle::run(&flags).await,
        Subject::Ingress(flags) => ingress::run(&flags).await,
        Subject::Node(flags) => node::run(&flags).await,
        Subject::Store(flags) => store::run(flags).await,
    }
}
