//! The phases that restart components and stop nodes.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use client::{PatchKind, Target, WriteOptions};
use futures_util::{StreamExt, TryStreamExt, stream};
use k8s_openapi::api::core::v1::Node;
use nix::sys::signal::Signal::{self, SIGKILL, SIGTERM};
use serde_json::json;

use super::balancer::FAILOVER_DELAY;
use super::load::{Kind, SMALL, Workload};
use super::node::RACKS;
use super::plane::Component;
use super::run::Run;
use super::simulator::Command;
use crate::objects::{self, Summary, WRITERS};

/// A server may accept a watch and then end it with 410, so watches are back only when all stay open this long.
const WATCHES_STABLE: Duration = Duration::from_millis(500);

impl Run<'_> {
    /// Kills and restarts a component, and waits until the pods of a new Deployment run and all watches of nodes are open.
    pub(super) async fn restart(&mut self, component: Component) -> Result<()> {
        let (name, before) = (format!("restart the {}", component.name()), self.plane.requests().await?);
        let started = self.fleet.broadcast(&Command::SendAllRequests(true))?.started;
        let expected = started.max(self.requested) + SMALL;
        let killed_at = self.stop(component, 0, SIGKILL).await?;
        // A leader stays down until its standby has taken over.
        let has_standby = self.flags.standbys && Component::ELECTED.contains(&component);
        if !has_standby {
            self.plane.resume(component, 0)?;
        }
        self.create(Workload::timed(Kind::Deployment, format!("after-restart-{}", component as usize)))
            .await?;
        let [pods, watches] = self.await_recovery(|run| Ok(run.status.started >= expected)).await?;
        if has_standby {
            self.plane.resume(component, 0)?;
        }
        self.readmit(component, 0).await?;

        let cost = self.end_phase(&name)?;
        self.report.value(&name, "s until pods start", (pods - killed_at).as_secs_f64());
        if !Component::ELECTED.contains(&component) {
            self.report.value(
                &name,
                "s until all watches of nodes are back",
                (watches - killed_at).as_secs_f64(),
            );
            self.report.value(&name, "failed writes", cost.failed_writes() as f64);
        }
        self.report.value(&name, "list requests", self.plane.requests().await?.lists - before.lists);
        self.report.value(&name, "control plane CPU s", cost.control_plane().cpu_seconds);
        Ok(())
    }

    /// Under the steady load, shuts down and restarts each API server, and each leader that has a standby. The next one's
    /// turn comes when the cluster has recovered.
    pub(super) async fn rolling_restart(&mut self) -> Result<()> {
        const NAME: &str = "rolling restart";
        let before = self.plane.requests().await?;
        let (load, started_at) = (self.start_load()?, Instant::now());
        self.await_recovery(|_| load.has_started_since(started_at)).await?;
        for index in 0..self.flags.api_servers.into() {
            let stopped_at = self.stop(Component::ApiServer, index, SIGTERM).await?;
            self.plane.resume(Component::ApiServer, index)?;
            self.readmit(Component::ApiServer, index).await?;
            let ready_at = Instant::now();
            self.await_recovery(|_| load.has_started_since(ready_at)).await?;
            self.report.value(
                NAME,
                &format!("s for API server {}", index + 1),
                stopped_at.elapsed().as_secs_f64(),
            );
        }
        for component in Component::ELECTED.into_iter().filter(|_| self.flags.standbys) {
            let (stopped_at, exited_at) = (self.stop(component, 0, SIGTERM).await?, Instant::now());
            self.wait("the standby does not take over", |_| load.has_started_since(exited_at)).await?;
            self.report.value(
                NAME,
                &format!("s for the {}", component.name()),
                stopped_at.elapsed().as_secs_f64(),
            );
            self.plane.resume(component, 0)?;
        }
        self.finish_load(NAME, load, started_at).await?;
        self.report.value(NAME, "list requests", self.plane.requests().await?.lists - before.lists);
        Ok(())
    }

    /// Stops a tenth of the nodes. When they are known to be lost they are tainted as out of service, as an operator
    /// would: the node controller by itself evicts from one node in ten seconds.
    pub(super) async fn lose_rack(&mut self) -> Result<()> {
        self.check_objects().await?;
        self.fleet.broadcast(&Command::SendAllRequests(false))?;
        let lost: Vec<_> = (0..usize::from(self.flags.nodes)).step_by(RACKS).collect();
        self.fleet.broadcast(&Command::StopNodes(lost.clone()))?;
        for &index in &lost {
            self.desired.nodes.remove(&objects::node_name(index));
        }
        let nodes = Target::of::<Node>();
        if !self.flags.untimed {
            let are_noticed = async |run: &Self| {
                let rack: Vec<Summary> = objects::list(&run.client, &nodes, "rack=0").await?;
                let ready = rack.iter().filter(|node| node.is("Ready")).count();
                ensure!(ready == 0, "{ready} are still ready");
                Ok(())
            };
            self.retry("lost nodes are not noticed", are_noticed).await?;
            let cost = self.end_phase(&format!("notice {} lost nodes", lost.len()))?;
            self.report.value("lost nodes", "s until they are noticed", cost.seconds);
        }
        let taint = json!({"key": "node.kubernetes.io/out-of-service", "effect": "NoExecute"});
        let (patch, options) = (json!({"spec": {"taints": [taint]}}).to_string(), WriteOptions::default());
        let taint = async |index| {
            let node = nodes.clone().named(&objects::node_name(index));
            self.client.patch(&node, PatchKind::Merge, patch.clone().into(), &options).await.map(drop)
        };
        stream::iter(lost).map(taint).buffer_unordered(WRITERS).try_collect::<()>().await?;
        self.desired.allows_terminating = self.flags.untimed;
        self.converge().await?;
        self.poll()?;
        let cost = self.end_phase(&format!("replace their {} pods", self.status.started - self.requested))?;
        self.report.value("lost nodes", "s until their pods are replaced", cost.seconds);
        Ok(())
    }

    /// Signals a replica, moves its clients to other API servers, and waits for its exit. Returns the time of the signal.
    async fn stop(&mut self, component: Component, index: usize, signal: Signal) -> Result<Instant> {
        self.plane.stop(component, index, signal).await?;
        let signalled_at = Instant::now();
        let drains_itself = self.flags.drain_time.is_none() && signal == SIGTERM;
        if component == Component::ApiServer && !drains_itself {
            if self.flags.api_servers > 1 {
                self.pause(FAILOVER_DELAY).await?;
            }
            if let Some(time) = self.flags.drain_time.filter(|_| signal == SIGTERM) {
                self.plane.set_down(Some(index));
                self.fleet.broadcast(&Command::Drain(index, time))?;
                self.pause(time).await?;
            }
            self.set_down(Some(index))?;
        }
        let problem = format!("the {} does not exit", component.name());
        self.wait(&problem, |run| Ok(run.plane.has_exited(component, index))).await?;
        if component == Component::ApiServer && drains_itself {
            self.set_down(Some(index))?;
        }
        Ok(signalled_at)
    }

    /// Waits until a restarted API server is ready, and lets clients move to it. Other components need nothing.
    async fn readmit(&mut self, component: Component, index: usize) -> Result<()> {
        if component != Component::ApiServer {
            return Ok(());
        }
        self.plane.await_ready(index).await?;
        self.set_down(None)
    }

    fn set_down(&mut self, server: Option<usize>) -> Result<()> {
        self.plane.set_down(server);
        self.fleet.broadcast(&Command::SetDown(server)).map(drop)
    }

    /// Returns when pods started, and since when all watches of nodes have been open.
    async fn await_recovery(
        &mut self,
        have_pods_started: impl Fn(&Self) -> Result<bool>,
    ) -> Result<[Instant; 2]> {
        let mut since = [None; 2];
        let has_recovered = |run: &mut Self| {
            let conditions = [have_pods_started(run)?, run.status.open_watches >= run.status.reflectors];
            for (since, holds) in since.iter_mut().zip(conditions) {
                *since = holds.then(|| since.unwrap_or_else(Instant::now));
            }
            Ok(matches!(since, [Some(_), Some(watches)] if watches.elapsed() >= WATCHES_STABLE))
        };
        self.wait("pods do not start, or watches are not back", has_recovered).await?;
        Ok(since.map(|time| time.expect("the wait ends when both are set")))
    }
}
