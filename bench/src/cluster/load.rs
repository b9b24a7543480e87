//! The workloads that fill a cluster, and the check that it has converged on them.

use std::collections::{HashMap, HashSet};

use anyhow::{Result, ensure};
use client::{Client, Target, WriteOptions};
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Namespace, Node, Pod};
use serde_json::json;

use crate::objects::{self, Creation, NODE_PODS, Summary};

/// Pods of a small Deployment, and of a Job.
pub(super) const SMALL: usize = 10;
/// The namespace of the DaemonSet and of the workloads that are timed.
pub(super) const TIMED: &str = "timed";
pub(super) const DAEMON_SET: &str = "agent";
/// Kind, size and count of the workloads that the fill repeats: 25% of the pods in large Deployments, 2% in Jobs.
const MIX: [(Kind, usize, usize); 4] = [
    (Kind::Job, SMALL, 2),
    (Kind::Deployment, SMALL, 13),
    (Kind::Deployment, 50, 12),
    (Kind::Deployment, 250, 1),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Deployment,
    /// A Job whose pods run briefly and remain in the phase Succeeded.
    Job,
}

#[derive(Clone, Debug)]
pub(super) struct Workload {
    pub(super) kind: Kind,
    pub(super) namespace: String,
    /// Unique in the cluster, and the label `app` of its pods.
    pub(super) name: String,
    pub(super) pods: usize,
}

impl Workload {
    /// A small workload in the namespace [`TIMED`].
    pub(super) fn timed(kind: Kind, name: String) -> Self {
        Self { kind, namespace: TIMED.to_owned(), name, pods: SMALL }
    }

    /// Creates the workload. An attempt whose outcome is unknown can be repeated.
    pub(super) async fn create(&self, client: &Client) -> Result<()> {
        let (target, object) = self.creation();
        match client.create(&target, object.to_string().into(), &WriteOptions::default()).await {
            Err(error) if !error.is_already_exists() => Err(error.into()),
            _ => Ok(()),
        }
    }

    fn creation(&self) -> Creation {
        if self.kind == Kind::Deployment {
            return objects::deployment(&self.namespace, &self.name, self.pods);
        }
        let mut template = objects::template(&self.name, 10);
        template["spec"]["restartPolicy"] = "Never".into();
        let job = json!({
            "apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": self.name},
            "spec": {"completions": self.pods, "parallelism": self.pods, "template": template},
        });
        (Target::of::<Job>().in_namespace(&self.namespace), job)
    }
}

/// Workloads with exactly `pods` pods in total, all of the given kinds.
pub(super) fn fill(mut pods: usize, namespaces: usize, kinds: &[Kind]) -> Vec<Workload> {
    let mix = MIX.into_iter().filter(|(kind, ..)| kinds.contains(kind));
    let mix = mix.flat_map(|(kind, size, count)| std::iter::repeat_n((kind, size), count));
    let workload = |(index, (kind, size)): (usize, (Kind, usize))| {
        let size = size.min(pods);
        pods -= size;
        let (namespace, name) = (format!("load-{}", index % namespaces), format!("load-{index}"));
        (size > 0).then_some(Workload { kind, namespace, name, pods: size })
    };
    mix.cycle().enumerate().map_while(workload).collect()
}

pub(super) fn namespaces(count: usize) -> impl Iterator<Item = Creation> {
    let names = (0..count).map(|index| format!("load-{index}")).chain([TIMED.to_owned()]);
    names.map(|name| {
        (
            Target::of::<Namespace>(),
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}),
        )
    })
}

pub(super) fn daemon_set() -> Creation {
    let set = json!({
        "apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": DAEMON_SET},
        "spec": {"selector": {"matchLabels": {"app": DAEMON_SET}}, "template": objects::template(DAEMON_SET, 10)},
    });
    (Target::of::<DaemonSet>().in_namespace(TIMED), set)
}

/// The workloads that have been created.
#[derive(Default)]
pub(super) struct Desired {
    pub(super) workloads: Vec<Workload>,
    pub(super) has_daemon_set: bool,
    /// The names of the running nodes.
    pub(super) nodes: HashSet<String>,
    /// Whether pods that are being deleted may remain on other nodes.
    pub(super) allows_terminating: bool,
}

impl Desired {
    /// Fails unless the status of every workload shows all its pods as ready or complete.
    pub(super) async fn check_statuses(&self, client: &Client) -> Result<()> {
        let list = async |target| objects::list::<Summary>(client, &target, "").await;
        for set in list(Target::of::<DaemonSet>()).await? {
            let counts = [set.status.desired_number_scheduled, set.status.number_ready];
            ensure!(
                counts == [self.nodes.len(); 2],
                "the DaemonSet has {} of {} ready",
                counts[1],
                counts[0]
            );
        }
        for job in list(Target::of::<Job>()).await? {
            ensure!(job.is("Complete"), "Job {} is not complete", job.metadata.name);
        }
        for Summary { metadata, spec, status } in list(Target::of::<Deployment>()).await? {
            let (counts, name) = ([status.replicas, status.ready_replicas], metadata.name);
            ensure!(
                counts == [spec.replicas; 2],
                "Deployment {name} has {} of {} ready",
                counts[1],
                counts[0]
            );
        }
        Ok(())
    }

    /// Fails with the first difference. Statuses come first, since they are cheap to read.
    pub(super) async fn check(&self, client: &Client) -> Result<()> {
        self.check_statuses(client).await?;
        let list = async |target| objects::list::<Summary>(client, &target, "").await;
        for Summary { metadata, .. } in
            list(Target::of::<Node>()).await?.iter().filter(|node| !node.is("Ready"))
        {
            ensure!(!self.nodes.contains(&metadata.name), "{} is not ready", metadata.name);
        }
        self.check_pods(&list(Target::of::<Pod>()).await?)
    }

    fn check_pods(&self, pods: &[Summary]) -> Result<()> {
        let (mut by_app, mut by_node) = (HashMap::<_, usize>::new(), HashMap::<_, (u64, usize)>::new());
        for pod in pods.iter().filter(|pod| pod.status.phase != "Succeeded") {
            let (name, node) = (&pod.metadata.name, &pod.spec.node_name);
            if pod.metadata.deletion_timestamp.is_some() {
                ensure!(
                    self.allows_terminating && !self.nodes.contains(node),
                    "pod {name} is still being deleted"
                );
                continue;
            }
            ensure!(
                self.nodes.contains(node) && pod.is("Ready"),
                "pod {name} is not ready on a running node"
            );
            *by_app.entry(pod.app()).or_default() += 1;
            let (all, daemons) = by_node.entry(node).or_default();
            (*all, *daemons) = (*all + 1, *daemons + usize::from(pod.app() == DAEMON_SET));
        }
        for Workload { kind, name, pods, .. } in &self.workloads {
            let (wanted, found) =
                (if *kind == Kind::Job { 0 } else { *pods }, by_app.get(&**name).map_or(0, |n| *n));
            ensure!(found == wanted, "{name} has {found} running pods, not {wanted}");
        }
        for node in &self.nodes {
            let (all, daemons) = by_node.get(node).copied().unwrap_or_default();
            ensure!(
                all <= NODE_PODS && daemons == usize::from(self.has_daemon_set),
                "{node} has {all} pods, {daemons} of the DaemonSet"
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fill_has_exactly_the_pods_asked_for() {
        for pods in [0, 7, 1_000, 139_003] {
            assert_eq!(
                fill(pods, 3, &[Kind::Deployment, Kind::Job])
                    .iter()
                    .map(|workload| workload.pods)
                    .sum::<usize>(),
                pods
            );
        }
    }

    #[test]
    fn missing_surplus_and_stranded_pods_are_found() {
        let web = Workload { pods: 1, ..Workload::timed(Kind::Deployment, "web".to_owned()) };
        let desired = Desired {
            workloads: vec![web],
            nodes: ["n".to_owned()].into(),
            has_daemon_set: true,
            allows_terminating: false,
        };
        let cases: [(&[_], _); 6] = [
            (&[("agent", "n", "True"), ("web", "n", "True")], ""),
            (&[("agent", "n", "True")], "web has 0 running pods, not 1"),
            (&[("web", "n", "True"), ("web", "n", "True")], "web has 2 running pods, not 1"),
            (&[("web", "n", "True")], "n has 1 pods, 0 of the DaemonSet"),
            (&[("web", "n", "False")], "pod web is not ready on a running node"),
            (&[("web", "lost", "True")], "pod web is not ready on a running node"),
        ];
        for (pods, expected) in cases {
            let pod = |(app, node, ready): &(&str, &str, &str)| {
                let pod = json!({
                    "metadata": {"name": app, "labels": {"app": app}}, "spec": {"nodeName": node},
                    "status": {"conditions": [{"type": "Ready", "status": ready}]},
                });
                serde_json::from_value(pod).unwrap()
            };
            let outcome = desired.check_pods(&pods.iter().map(pod).collect::<Vec<_>>());
            assert_eq!(outcome.err().map(|error| error.to_string()).unwrap_or_default(), expected);
        }
    }
}
