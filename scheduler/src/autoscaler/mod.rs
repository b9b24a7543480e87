//! The node autoscaler, as cluster-autoscaler: adds nodes for pods that fit nowhere, and removes nodes whose pods fit
//! elsewhere. It lives here to use the scheduler's own filters and cache. See docs/operate/node-autoscaling.md.

mod actuator;
mod args;
mod groups;
mod orchestrator;
mod pods;
mod scale_down;
mod scale_up;
mod scan;
mod simulation;
mod state;
mod taints;
mod template;
#[cfg(test)]
mod tests;

use std::time::Instant;

use client::{Cache, Client, Informer};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use process::Drain;

pub use self::args::AutoscalerArgs;
use self::state::Autoscaler;
use self::state::ClusterView;
use crate::cache::Cluster;

/// Scans until the drain begins, if the flags name a provider.
pub(crate) fn start(
    args: AutoscalerArgs,
    client: &Client,
    snapshot: Box<dyn Fn() -> Cluster + Send + Sync>,
    budgets: Cache<PodDisruptionBudget>,
    drain: &Drain,
) {
    let Some(config) = &args.cloud_config else { return };
    config.warn();
    let Some(provider) = cloud::Provider::external_grpc(config).node_groups else { return };
    let interval = args.scan_interval;
    // Pending pods of every scheduler.
    let pods = Informer::new(client).fields("spec.nodeName=").without_managed_fields().start(drain);
    let view = ClusterView { snapshot, pods: pods.clone(), budgets: budgets.clone() };
    let (mut autoscaler, ending) =
        (Autoscaler::new(args, client.clone(), provider, view, drain), drain.clone());
    drain.spawn("autoscaler", async move {
        let scans = async {
            if let Err(cause) = crate::unserved::require(&budgets) {
                tracing::warn!(
                    cause,
                    "the node autoscaler will not start until it can list disruption budgets"
                );
                budgets.synced().await;
            }
            pods.synced().await;
            loop {
                if let Err(panicked) = process::contained(autoscaler.scan(Instant::now())).await {
                    autoscaler.record_event(client::EventType::Warning, "ScanFailed", panicked.to_string());
                }
                tokio::time::sleep(interval).await;
            }
        };
        tokio::select! {
            () = ending.draining() => {}
            _ = scans => {}
        }
        autoscaler.stop().await;
    });
}
