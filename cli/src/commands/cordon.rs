//! `wlctl cordon`, `uncordon` and `drain` (kubectl's `drain.Helper`).

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use api::selector::Labels;
use clap::Args;
use client::{DeleteRequest, ListOptions, PatchKind, WriteOptions};
use futures_util::future::try_join_all;
use jiff::Timestamp;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::failures::{Failures, usage_error};
use crate::lookup::Lookup;
use crate::output::show_progress;
use crate::selection::{ResourceInfo, list, parse, with_default_type};
use crate::session::Session;
use crate::time::duration;
use crate::writing::{self, DryRun, DryRunArgs};

/// Delay between attempts to evict a pod that a PodDisruptionBudget protects.
const EVICTION_RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Args, Debug, Default)]
pub(crate) struct NodeArgs {
    /// Names of the nodes.
    #[arg(value_name = "NODE")]
    nodes: Vec<String>,
    /// Label selector for the nodes.
    #[arg(short = 'l', long, value_name = "LABELS")]
    selector: Option<String>,
    #[command(flatten)]
    dry_run: DryRunArgs,
}

impl NodeArgs {
    pub(crate) async fn run(self, session: &Session, cordon: bool) -> Result<()> {
        for node in nodes(session, &self, if cordon { "cordon" } else { "uncordon" }).await? {
            set_unschedulable(session, &node, cordon, self.dry_run.dry_run).await?;
        }
        Ok(())
    }
}

#[derive(Args, Debug, Default)]
pub(crate) struct DrainArgs {
    #[command(flatten)]
    nodes: NodeArgs,
    /// Skip pods that a DaemonSet manages, instead of failing.
    #[arg(long)]
    ignore_daemonsets: bool,
    /// Also evict pods with emptyDir volumes, whose data is lost.
    #[arg(long)]
    delete_emptydir_data: bool,
    /// Also evict pods without a controller, which are not recreated.
    #[arg(long)]
    force: bool,
    /// Termination grace period in seconds; -1 uses each pod's own.
    #[arg(long, default_value_t = -1, allow_hyphen_values = true, value_name = "SECONDS")]
    grace_period: i64,
    /// Timeout for draining each node; 0 for none.
    #[arg(long, default_value = "0s", value_parser = duration)]
    timeout: Duration,
    /// Label selector for the pods to evict.
    #[arg(long, default_value = "", hide_default_value = true, value_name = "LABELS")]
    pod_selector: String,
    /// Delete pods instead of evicting them, which bypasses PodDisruptionBudgets.
    #[arg(long)]
    disable_eviction: bool,
    /// Skip pods that have been terminating for more than this many seconds; 0 skips none.
    #[arg(long, default_value_t = 0, value_name = "SECONDS")]
    skip_wait_for_delete_timeout: u32,
    /// Page size for listing nodes and pods; 0 disables paging.
    #[arg(long, default_value_t = 500, value_name = "COUNT")]
    chunk_size: u32,
}

async fn nodes(session: &Session, args: &NodeArgs, verb: &str) -> Result<Vec<ResourceInfo>> {
    if let Some(labels) = args.selector.clone() {
        ensure!(
            args.nodes.is_empty(),
            usage_error(verb, "cannot specify both a node name and a --selector option")
        );
        ensure!(!labels.trim().is_empty(), "You must provide one or more resources: --selector is empty");
        return list(session, "nodes", "", &ListOptions { labels, ..Default::default() }).await;
    }
    ensure!(!args.nodes.is_empty(), usage_error(verb, &format!("USAGE: {verb} NODE [flags]")));
    let words: Vec<_> = args.nodes.iter().map(|name| with_default_type("node", name)).collect();
    let (mut failures, mut found) = (Failures::default(), Vec::new());
    for wanted in parse(&words, session.kinds().await?, "")? {
        ensure!(
            wanted.kind.kind == "Node",
            "expected resource of type node, got {:?}",
            wanted.kind.full_plural()
        );
        found.extend(wanted.read(session, &ListOptions::default(), &mut failures).await?);
    }
    failures.into_result().map(|()| found)
}

async fn set_unschedulable(
    session: &Session,
    node: &ResourceInfo,
    cordon: bool,
    dry_run: DryRun,
) -> Result<()> {
    let done = format!("{}{}", if cordon { "cordoned" } else { "uncordoned" }, dry_run.suffix());
    if node.object["spec"]["unschedulable"].as_bool().unwrap_or(false) == cordon {
        return show_progress(format!("{} already {done}\n", node.title()));
    }
    let patch = json!({"spec": {"unschedulable": if cordon { Value::Bool(true) } else { Value::Null }}});
    if !dry_run.is_client() {
        let options =
            WriteOptions { field_manager: "kubectl", dry_run: dry_run.is_server(), ..Default::default() };
        writing::patch(session, &node.target(), (PatchKind::Strategic, &patch), &options).await?;
    }
    show_progress(format!("{} {done}\n", node.title()))
}

/// What a drain does with a pod, with the warning or error to print, if not empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum PodAction {
    Evict(&'static str),
    Skip(&'static str),
    Block(&'static str),
}

impl DrainArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        ensure!(
            Labels::parse(&self.pod_selector).is_ok(),
            "--pod-selector=<pod_selector> must be a valid label selector"
        );
        let session = &session.with_page_size(super::get::limit(self.chunk_size));
        let nodes = nodes(session, &self.nodes, "drain").await?;
        for node in &nodes {
            set_unschedulable(session, node, true, self.dry_run()).await?;
        }
        let (mut failures, mut pending) = (Failures::default(), String::new());
        for node in &nodes {
            let drained = self.drain(session, node).await;
            if let Err(error) = &drained {
                eprintln!(
                    "error: unable to drain node {:?} due to error: {error:#}, continuing command...",
                    node.name()
                );
                pending += &format!("\n {}", node.name());
            }
            failures.record(drained);
        }
        if !pending.is_empty() {
            eprintln!("There are pending nodes to be drained:{pending}");
        }
        failures.into_result()
    }

    fn dry_run(&self) -> DryRun {
        self.nodes.dry_run.dry_run
    }

    /// Whether the pod has been terminating for longer than `--skip-wait-for-delete-timeout`.
    fn is_stuck(&self, pod: &Value) -> bool {
        let since = pod.time("metadata.deletionTimestamp");
        let limit = i64::from(self.skip_wait_for_delete_timeout);
        limit > 0 && since.is_some_and(|since| Timestamp::now().as_second() - since.as_second() > limit)
    }

    async fn drain(&self, session: &Session, node: &ResourceInfo) -> Result<()> {
        let options = ListOptions {
            fields: format!("spec.nodeName={}", node.name()),
            labels: self.pod_selector.clone(),
            ..Default::default()
        };
        let mut by_action: BTreeMap<PodAction, Vec<ResourceInfo>> = BTreeMap::new();
        for pod in list(session, "pods", "", &options).await? {
            by_action.entry(self.classify(&pod.object)).or_default().push(pod);
        }
        let (mut to_evict, mut warnings, mut errors) = (Vec::new(), Vec::new(), Vec::new());
        for (action, pods) in by_action {
            let names: Vec<_> =
                pods.iter().map(|pod| format!("{}/{}", pod.namespace(), pod.name())).collect();
            match action {
                PodAction::Block(why) => errors.push(format!("cannot delete {why}: {}", names.join(", "))),
                PodAction::Evict("") | PodAction::Skip("") => {}
                PodAction::Evict(what) | PodAction::Skip(what) => {
                    warnings.push(format!("{what}: {}", names.join(", ")));
                }
            }
            if let PodAction::Evict(_) = action {
                to_evict.extend(pods);
            }
        }
        ensure!(errors.is_empty(), "{}", errors.join(", "));
        if !warnings.is_empty() {
            eprintln!("Warning: {}", warnings.join("; "));
        }
        let started = Instant::now();
        try_join_all(to_evict.iter().map(|pod| self.evict(session, pod, started))).await?;
        show_progress(format!("{} drained{}\n", node.title(), self.dry_run().suffix()))
    }

    /// Decides what to do with a pod, in the order of kubectl's drain filters.
    fn classify(&self, pod: &Value) -> PodAction {
        let meta = &pod["metadata"];
        let is_finished = matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed"));
        let mut volumes = pod.items("spec.volumes").iter();
        let is_mirror = meta["annotations"][api::pod::MIRROR_ANNOTATION].is_string();
        if self.is_stuck(pod) {
            return PodAction::Skip("");
        }
        if is_finished {
            return if is_mirror { PodAction::Skip("") } else { PodAction::Evict("") };
        }
        if pod.controller()["kind"] == "DaemonSet" {
            return if self.ignore_daemonsets {
                PodAction::Skip("ignoring DaemonSet-managed Pods")
            } else {
                PodAction::Block("DaemonSet-managed Pods (use --ignore-daemonsets to ignore)")
            };
        }
        if is_mirror {
            return PodAction::Skip("");
        }
        if !self.delete_emptydir_data && volumes.any(|volume| volume["emptyDir"].is_object()) {
            return PodAction::Block("Pods with local storage (use --delete-emptydir-data to override)");
        }
        match (pod.controller().is_object(), self.force) {
            (true, _) => PodAction::Evict(""),
            (false, true) => PodAction::Evict("deleting Pods that declare no controller"),
            (false, false) => PodAction::Block("Pods that declare no controller (use --force to override)"),
        }
    }

    async fn evict(&self, session: &Session, pod: &ResourceInfo, started: Instant) -> Result<()> {
        let has_timed_out = || !self.timeout.is_zero() && started.elapsed() > self.timeout;
        let dry_run = self.dry_run();
        if !self.disable_eviction || dry_run.is_client() {
            show_progress(format!("evicting pod {}/{}{}\n", pod.namespace(), pod.name(), dry_run.suffix()))?;
        }
        if dry_run.is_client() {
            return Ok(());
        }
        let grace = (self.grace_period >= 0).then_some(self.grace_period);
        let options = json!({"gracePeriodSeconds": grace, "dryRun": dry_run.is_server().then_some(["All"])});
        let deletion = DeleteRequest { options: Some(serde_json::from_value(options.clone())?) };
        let eviction = json!({
            "apiVersion": "policy/v1", "kind": "Eviction",
            "metadata": {"name": pod.name(), "namespace": pod.namespace()}, "deleteOptions": options,
        });
        loop {
            let sent = if self.disable_eviction {
                session.client.delete(&pod.target(), &deletion).await
            } else {
                let target = pod.target().sub("eviction");
                session.client.create(&target, eviction.to_string().into(), &WriteOptions::default()).await
            };
            match sent {
                Ok(_) => break,
                Err(error) if error.is_not_found() => return Ok(()),
                // The namespace controller deletes the pod.
                Err(error) if error.is_namespace_terminating() => break,
                Err(error) if error.code() == Some(429) => {
                    ensure!(!has_timed_out(), "drain did not complete within {:?}", self.timeout);
                    eprintln!(
                        "error when evicting pods/\"{}\" -n \"{}\" (will retry): {error}",
                        pod.name(),
                        pod.namespace()
                    );
                    sleep(EVICTION_RETRY_DELAY).await;
                }
                Err(error) => return Err(error.into()),
            }
        }
        if dry_run.is_server() {
            return Ok(());
        }
        while let Some(now) = writing::get_optional(session, &pod.target()).await? {
            if now["metadata"]["uid"] != pod.object["metadata"]["uid"] {
                break;
            }
            if self.is_stuck(&now) {
                return show_progress(format!(
                    "pod {:?} has been terminating for too long, skipping\n",
                    pod.name()
                ));
            }
            ensure!(!has_timed_out(), "drain did not complete within {:?}", self.timeout);
            sleep(Duration::from_millis(200)).await;
        }
        show_progress(format!(
            "pod/{} {}\n",
            pod.name(),
            if self.disable_eviction { "deleted" } else { "evicted" }
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_that_would_be_lost_are_protected() {
        let drain = |ignore_daemonsets, delete_emptydir_data, force| DrainArgs {
            ignore_daemonsets,
            delete_emptydir_data,
            force,
            ..DrainArgs::default()
        };
        let owned =
            |kind: &str| json!({"metadata": {"ownerReferences": [{"kind": kind, "controller": true}]}});
        let mut with_data = owned("ReplicaSet");
        with_data["spec"]["volumes"] = json!([{"emptyDir": {}}]);
        assert_eq!(drain(false, false, false).classify(&owned("ReplicaSet")), PodAction::Evict(""));
        assert!(matches!(drain(false, false, false).classify(&owned("DaemonSet")), PodAction::Block(_)));
        assert_eq!(
            drain(true, false, false).classify(&owned("DaemonSet")),
            PodAction::Skip("ignoring DaemonSet-managed Pods")
        );
        assert!(matches!(drain(false, false, false).classify(&json!({})), PodAction::Block(_)));
        assert_eq!(
            drain(false, false, true).classify(&json!({})),
            PodAction::Evict("deleting Pods that declare no controller")
        );
        assert!(matches!(drain(false, false, false).classify(&with_data), PodAction::Block(_)));
        assert_eq!(drain(false, true, false).classify(&with_data), PodAction::Evict(""));
    }
}
