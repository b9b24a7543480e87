//! `wlctl describe`: one `ResourceDescriber` of kubectl's for each kind.

mod access;
mod autoscaler;
mod certificates;
mod container;
mod data;
mod events;

mod generic;
mod network;
mod node;
mod pod;
mod policy;
mod storage;
#[cfg(test)]
mod tests;
mod text;
mod volume;
mod workload;

use anyhow::Result;
use clap::Args;
use client::ListOptions;
use serde_json::Value;

use self::text::PrefixWriter;
use crate::failures::{Failures, is_not_found};
use crate::lookup::Lookup;
use crate::output::{show, warn_no_resources};
use crate::selection::{ResourceInfo, SelectionArgs, list};
use crate::session::Session;

/// Kinds of which kubectl shows no events.
const WITHOUT_EVENTS: [&str; 9] = [
    "Secret",
    "Namespace",
    "LimitRange",
    "ResourceQuota",
    "NetworkPolicy.networking.k8s.io",
    "Role.rbac.authorization.k8s.io",
    "ClusterRole.rbac.authorization.k8s.io",
    "RoleBinding.rbac.authorization.k8s.io",
    "ClusterRoleBinding.rbac.authorization.k8s.io",
];

#[derive(Args, Debug)]
pub(crate) struct DescribeArgs {
    #[command(flatten)]
    selection: SelectionArgs,
    /// Show events (default: only when a single object is described).
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    show_events: Option<bool>,
    /// Page size for list requests; 0 disables paging.
    #[arg(long, default_value_t = 500, value_name = "COUNT")]
    chunk_size: u32,
}

impl DescribeArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        let session = &session.with_page_size(super::get::limit(self.chunk_size));
        let mut failures = Failures::default();
        let found = self.selection.find(session, &mut failures).await?;
        if let ([kind, prefix], [error]) = (self.selection.words(), &failures.0[..])
            && found.is_empty()
            && is_not_found(error)
        {
            let mut all = list(session, kind, &session.namespace, &ListOptions::default()).await?;
            all.retain(|item| item.name().starts_with(prefix));
            for item in &all {
                show(describe(session, item, self.show_events == Some(true)).await? + "\n")?;
            }
            return if all.is_empty() { failures.into_result() } else { Ok(()) };
        }
        if found.is_empty() && failures.is_empty() {
            warn_no_resources((!self.selection.all_namespaces).then_some(&session.namespace));
        }
        let with_events = self.show_events.unwrap_or(found.len() == 1 && failures.is_empty());
        let mut gap = "";
        for item in &found {
            if let Some(description) = failures.record(describe(session, item, with_events).await) {
                show(format!("{}{description}", std::mem::replace(&mut gap, "\n\n")))?;
            }
        }
        failures.into_result()
    }
}

/// A pod template as descriptions show it, with its tabs not yet aligned.
pub(super) fn pod_template(template: &Value) -> String {
    let mut text = PrefixWriter::default();
    pod::template(&mut text, template);
    text.unaligned()
}

async fn describe(session: &Session, info: &ResourceInfo, with_events: bool) -> Result<String> {
    let mut object = info.object.clone();
    object["apiVersion"] = info.kind.api_version().into();
    object["kind"] = info.kind.kind.clone().into();
    let (mut text, kind) = (PrefixWriter::default(), object.group_kind());
    Box::pin(body(&mut text, session, &kind, &object)).await?;
    if with_events && !WITHOUT_EVENTS.contains(&kind.as_str()) {
        events::describe(&mut text, session, &object).await;
    }
    Ok(text.finish())
}

async fn body(text: &mut PrefixWriter, session: &Session, kind: &str, object: &Value) -> Result<()> {
    match kind {
        "Pod" => pod::describe(text, object),
        "Node" => node::describe(text, session, object).await?,
        "Deployment.apps" => workload::deployment(text, session, object).await,
        "ReplicaSet.apps" | "ReplicationController" => workload::replica_set(text, session, object).await?,
        "StatefulSet.apps" => workload::stateful_set(text, session, object).await?,
        "DaemonSet.apps" => workload::daemon_set(text, session, object).await?,
        "Job.batch" => workload::job(text, object),
        "CronJob.batch" => workload::cron_job(text, object),
        "HorizontalPodAutoscaler.autoscaling" => autoscaler::describe(text, session, object).await,
        "Service" => network::service(text, session, object).await,
        "Endpoints" => network::endpoints(text, object),
        "EndpointSlice.discovery.k8s.io" => network::endpoint_slice(text, object),
        "Ingress.networking.k8s.io" => network::ingress(text, session, object).await,
        "IngressClass.networking.k8s.io" => network::ingress_class(text, object),
        "ServiceCIDR.networking.k8s.io" => network::service_cidr(text, object),
        "IPAddress.networking.k8s.io" => network::ip_address(text, object),
        "NetworkPolicy.networking.k8s.io" => policy::network_policy(text, object),
        "Namespace" => policy::namespace(text, session, object).await?,
        "ResourceQuota" => policy::quota(text, object),
        "LimitRange" => policy::limit_range(text, object),
        "PodDisruptionBudget.policy" => policy::disruption_budget(text, object),
        "PriorityClass.scheduling.k8s.io" => policy::priority_class(text, object),
        "Secret" => data::secret(text, object),
        "ConfigMap" => data::config_map(text, object),
        "PersistentVolume" => storage::volume(text, object),
        "PersistentVolumeClaim" => storage::claim(text, session, object).await?,
        "StorageClass.storage.k8s.io" => storage::class(text, object),
        "VolumeAttributesClass.storage.k8s.io" => storage::attributes_class(text, object),
        "CSINode.storage.k8s.io" => storage::csi_node(text, object),
        "ServiceAccount" => access::service_account(text, object),
        "CertificateSigningRequest.certificates.k8s.io" => access::signing_request(text, object)?,
        "ClusterTrustBundle.certificates.k8s.io" => certificates::trust_bundle(text, object),
        "PodCertificateRequest.certificates.k8s.io" => certificates::pod_certificate_request(text, object),
        "DeviceTaintRule.resource.k8s.io" => policy::device_taint_rule(text, object),
        "StorageVersionMigration.storagemigration.k8s.io" => storage::version_migration(text, object),
        _ => match kind.strip_suffix(".rbac.authorization.k8s.io") {
            Some("Role" | "ClusterRole") => access::role(text, object),
            Some("RoleBinding" | "ClusterRoleBinding") => access::binding(text, object),
            _ => generic::describe(text, object),
        },
    }
    Ok(())
}

/// Lists objects that a description mentions.
async fn related(
    session: &Session,
    kind: &str,
    namespace: &str,
    labels: &str,
    fields: &str,
) -> Result<Vec<Value>> {
    let options = ListOptions { labels: labels.to_owned(), fields: fields.to_owned(), ..Default::default() };
    Ok(list(session, kind, namespace, &options).await?.into_iter().map(|info| info.object).collect())
}

/// Reads an object that a description mentions.
async fn get(session: &Session, kind: &str, namespace: &str, name: &str) -> Result<Value> {
    let target = session.kinds().await?.resolve(kind)?[0].target(namespace).named(name);
    crate::writing::get(session, &target).await
}
