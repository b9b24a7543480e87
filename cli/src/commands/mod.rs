//! The subcommands, one module each.

mod api_resources;
mod apply;
mod attach;
mod auth;
mod autoscale;
mod certificate;
mod cluster_info;
pub(crate) mod config;
mod containers;
mod cordon;
mod cp;
mod create;
mod debug;
mod delete;
mod describe;
mod diff;
mod edit;
mod events;
mod exec;
mod explain;
mod expose;
mod get;
mod image;
pub(crate) mod kuberc;
mod label;
mod logs;
mod patch;
mod port_forward;
mod proxy;
mod remote;
mod replace;
mod rollout;
mod run;
mod scale;
mod set;
mod taint;
mod top;
mod version;
mod wait;
mod watch;
mod why;

use anyhow::Result;
use clap::Subcommand;

use crate::record;
use crate::session::Session;

/// The subcommands that use a cluster.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create or update objects from manifests.
    #[command(arg = record::flag())]
    Apply(apply::ApplyArgs),
    /// List or show objects.
    Get(get::GetArgs),
    /// Show the details and events of objects.
    Describe(describe::DescribeArgs),
    /// Find out why an object does not work, and what to do about it.
    Why(why::WhyArgs),
    /// Delete objects.
    Delete(delete::DeleteArgs),
    /// Print container logs.
    Logs(logs::LogsArgs),
    /// Run a command in a container.
    Exec(exec::ExecArgs),
    /// Attach to the streams of a running container.
    Attach(attach::AttachArgs),
    /// Copy files and directories to or from a container.
    Cp(cp::CpArgs),
    /// Forward local ports to a pod.
    PortForward(port_forward::PortForwardArgs),
    /// Run a local proxy to the API server that uses your credentials.
    Proxy(proxy::ProxyArgs),
    /// Serve a web console on loopback, with your credentials.
    Console(crate::console::ConsoleArgs),
    /// Debug a pod with an ephemeral container or a copy of it, or debug a node.
    Debug(debug::DebugArgs),
    /// List events, the oldest first.
    Events(events::EventsArgs),
    /// Show the CPU and memory usage of nodes or pods.
    #[command(subcommand)]
    Top(top::TopCommand),
    /// Describe the fields of a kind.
    Explain(explain::ExplainArgs),
    /// List the resources that the server serves.
    ApiResources(api_resources::ApiResourcesArgs),
    /// List the group versions that the server serves.
    ApiVersions,
    /// Inspect identity and permissions.
    #[command(subcommand)]
    Auth(auth::AuthCommand),
    /// Approve or deny certificate signing requests.
    #[command(subcommand)]
    Certificate(certificate::CertificateCommand),
    /// Show the addresses of the control plane and of cluster services.
    ClusterInfo(cluster_info::ClusterInfoArgs),
    /// Show the Kubernetes versions of client and server.
    Version(version::VersionArgs),
    /// Create objects from manifests, or from flags.
    #[command(arg = record::flag())]
    Create(create::CreateArgs),
    /// Run an image in a pod.
    #[command(arg = record::flag())]
    Run(run::RunArgs),
    /// Create a Service for a workload, a pod or another Service.
    #[command(arg = record::flag())]
    Expose(expose::ExposeArgs),
    /// Change objects in an editor.
    #[command(arg = record::flag())]
    Edit(edit::EditArgs),
    /// Update fields of objects with a strategic merge, merge or JSON patch.
    #[command(arg = record::flag())]
    Patch(patch::PatchArgs),
    /// Replace objects with manifests.
    #[command(arg = record::flag())]
    Replace(replace::ReplaceArgs),
    /// Show the differences between live objects and the result of applying manifests.
    Diff(diff::DiffArgs),
    /// Set labels with KEY=VALUE, or remove them with KEY-.
    #[command(arg = record::flag())]
    Label(label::LabelArgs),
    /// Set annotations with KEY=VALUE, or remove them with KEY-.
    #[command(arg = record::flag())]
    Annotate(label::LabelArgs),
    /// Change the images, environment or another common setting of objects.
    #[command(subcommand)]
    Set(set::SetCommand),
    /// Taint nodes with KEY[=VALUE]:EFFECT, or remove taints with KEY[:EFFECT]-.
    Taint(taint::TaintArgs),
    /// Create a HorizontalPodAutoscaler for a workload.
    #[command(arg = record::flag())]
    Autoscale(autoscale::AutoscaleArgs),
    /// Set the number of replicas of a workload.
    #[command(arg = record::flag())]
    Scale(scale::ScaleArgs),
    /// Manage the rollout of a workload.
    #[command(subcommand)]
    Rollout(rollout::RolloutCommand),
    /// Wait for a condition on objects, or for their creation or deletion.
    Wait(wait::WaitArgs),
    /// Mark nodes as unschedulable.
    Cordon(cordon::NodeArgs),
    /// Mark nodes as schedulable.
    Uncordon(cordon::NodeArgs),
    /// Cordon nodes and evict their pods, for maintenance.
    Drain(cordon::DrainArgs),
}

impl Command {
    /// Dispatches to the subcommand's implementation.
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        match self {
            Self::Apply(args) => args.run(session).await,
            Self::Get(args) => args.run(session).await,
            Self::Describe(args) => args.run(session).await,
            Self::Why(args) => args.run(session).await,
            Self::Delete(args) => args.run(session).await,
            Self::Logs(args) => args.run(session).await,
            Self::Exec(args) => args.run(session).await,
            Self::Attach(args) => args.run(session).await,
            Self::Cp(args) => args.run(session).await,
            Self::PortForward(args) => args.run(session).await,
            Self::Proxy(args) => args.run(session).await,
            Self::Console(args) => args.run(session).await,
            Self::Debug(args) => args.run(session).await,
            Self::Events(args) => args.run(session).await,
            Self::Top(args) => args.run(session).await,
            Self::Explain(args) => args.run(session).await,
            Self::ApiResources(args) => args.run(session).await,
            Self::Auth(args) => args.run(session).await,
            Self::Certificate(args) => args.run(session).await,
            Self::ClusterInfo(args) => args.run(session).await,
            Self::Version(args) => args.run(session).await,
            Self::ApiVersions => api_resources::versions(session).await,
            Self::Create(args) => Box::pin(args.run(session)).await,
            Self::Run(args) => Box::pin(args.run(session)).await,
            Self::Expose(args) => Box::pin(args.run(session)).await,
            Self::Edit(args) => Box::pin(args.run(session)).await,
            Self::Patch(args) => Box::pin(args.run(session)).await,
            Self::Replace(args) => Box::pin(args.run(session)).await,
            Self::Diff(args) => Box::pin(args.run(session)).await,
            Self::Label(args) => Box::pin(args.run(session, label::MetadataField::Labels)).await,
            Self::Annotate(args) => Box::pin(args.run(session, label::MetadataField::Annotations)).await,
            Self::Set(args) => Box::pin(args.run(session)).await,
            Self::Taint(args) => Box::pin(args.run(session)).await,
            Self::Autoscale(args) => Box::pin(args.run(session)).await,
            Self::Scale(args) => args.run(session).await,
            Self::Rollout(command) => command.run(session).await,
            Self::Wait(args) => args.run(session).await,
            Self::Cordon(args) => args.run(session, true).await,
            Self::Uncordon(args) => args.run(session, false).await,
            Self::Drain(args) => args.run(session).await,
        }
    }
}
