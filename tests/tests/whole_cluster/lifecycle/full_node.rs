//! A node without free memory. A database that a backup stops there must not lose its place to a pod that waits.

use anyhow::{Context, Result, ensure};
use serde_json::json;
use windlass_tests::lab::{eventually, expect};

use super::admin::Admin;
use super::hosts::Host;
use super::operations::Outcome;
use super::writers::MEMORY_KIB;

impl Admin<'_> {
    pub(super) fn fill_node(&mut self) -> Result<Outcome> {
        let stopped = self.databases.iter().copied().filter(|database| database.is_stopped_for_backups());
        let database = self.choose(Vec::from_iter(stopped))?;
        let node = self.writers.node_of(database).context("the database has taken no write")?;
        let residents = self.databases_on(node);

        let allocatable =
            self.wlctl(&format!("get node {node} -o jsonpath={{.status.allocatable.memory}}"))?;
        let allocatable: usize = allocatable.trim().trim_end_matches("Ki").parse()?;
        self.occupy("ballast", node, allocatable - residents.len() * MEMORY_KIB - MEMORY_KIB / 2)?;
        self.await_scheduling("ballast", "True")?;
        self.occupy("rival", node, MEMORY_KIB)?;
        self.await_scheduling("rival", "False")?;

        // The pods stay until the database has taken writes again.
        let backup = self.back_up()?;
        self.settle()?;

        if let Some(outsider) = self.databases.iter().find(|database| !residents.contains(database)) {
            let arguments = format!("volume move {} --to {node}", outsider.claim());
            let exit = self.hosts.run(&self.wladm(self.trusted[0], &arguments))?;
            ensure!(!exit.is_success, "a volume has moved to a node that has no room for its pod");
        }

        self.wlctl("delete deployment -l role=filler --cascade=foreground")?;
        Ok(backup.into())
    }

    /// Deploys a pod that requests this much of the node's memory.
    fn occupy(&self, name: &str, node: Host, kibibytes: usize) -> Result<()> {
        let labels = json!({ "app": name, "role": "filler" });
        let container = json!({
            "name": name,
            "image": "busybox:1",
            "imagePullPolicy": "Never",
            "command": ["sh", "-c", "trap exit TERM; sleep 1d & wait"],
            "resources": { "requests": { "memory": format!("{kibibytes}Ki") } },
        });
        let pod = json!({ "nodeSelector": { "kubernetes.io/hostname": node }, "containers": [container] });
        let deployment = json!({
            "apiVersion": "apps/v1",
            "kind": "Deployment",
            "metadata": { "name": name, "labels": labels },
            "spec": { "selector": { "matchLabels": labels }, "template": { "metadata": { "labels": labels }, "spec": pod } },
        });
        self.deploy(&deployment.to_string())
    }

    fn await_scheduling(&self, name: &str, is_scheduled: &str) -> Result<()> {
        let path = r#"{.items[*].status.conditions[?(@.type=="PodScheduled")].status}"#;
        let query = format!("get pods -l app={name} -o 'jsonpath={path}'");
        eventually("the scheduler", || {
            expect(self.hosts.wlctl(self.trusted[0], &query)?.trim(), is_scheduled)
        })
    }
}
