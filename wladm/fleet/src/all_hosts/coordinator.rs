//! The control plane's side of a rollout: publishes orders and waits for their reports.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use client::{Client, Key};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use tokio::time::{sleep, timeout};
use wladm_host::cluster::witness;
use wladm_host::deadline::Deadline;
use wladm_host::node::host::Host;
use wladm_host::node::release;
use wladm_host::operation::Holder;
use wladm_host::orders::action::Action;
use wladm_host::orders::order::{self, Order, State};
use wladm_host::orders::transfer::Meter;
use wladm_host::progress::{Progress, Timeout};
use wladm_host::suggestion::{adapt, suggest};

use super::sequence::{self, Phase, Summary, Target};
use crate::model::observed::{ClusterView, Observed};
use crate::model::{self, bullets, health, observe};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for an agent to acknowledge an order.
const ACKNOWLEDGE_TIMEOUT: Duration = Duration::from_secs(45);
/// An order may take so many times `--timeout`, which covers a step that times out and the rollback.
const MAX_STEPS: u64 = 5;

/// One run of a command with `--all`.
pub(super) struct Coordinator {
    pub host: Host,
    /// This host, the other store members, then the workers.
    pub targets: Vec<Target>,
    /// The targets that are up and run this release, and so know all actions.
    pub current: Vec<Target>,
    /// A store member that runs a later release than this wladm.
    pub later: Option<String>,
    /// Counts the binaries that hosts fetch, which extends the wait for such an order.
    pub meter: Meter,
    timeout: Timeout,
    progress: Progress,
}

impl Coordinator {
    pub(super) async fn open(skip: &[String], timeout: Timeout) -> Result<Self> {
        let mut host = Host::open_control_plane()?;
        let view = observe::cluster(&host).await;
        ensure!(view.error.is_none(), "unhealthy:{}", bullets(differences(view)));
        let own = host.machine.name.clone();
        host.cluster = view.record;
        // Roles come from the record: a worker can label its own Node.
        let mut control_planes = Vec::from_iter(host.cluster.store_members().map(|one| one.name.as_str()));
        ensure!(control_planes.contains(&&*own), "the cluster no longer has the control plane {own}");
        control_planes.sort_by_key(|name| *name != own);
        let mut workers = Vec::from_iter(
            view.nodes.keys().map(String::as_str).filter(|name| !control_planes.contains(name)),
        );
        for name in skip {
            ensure!(workers.contains(&name.as_str()), "--skip: the cluster has no worker {name}");
        }
        workers.retain(|name| skip.iter().all(|one| one != name));
        let target =
            |name: &&str| Target { name: (*name).to_owned(), control_plane: control_planes.contains(name) };
        let targets = Vec::from_iter(control_planes.iter().chain(&workers).map(target));

        let is_current = |target: &&Target| {
            let report = view
                .nodes
                .get(&target.name)
                .filter(|node| node.is_ready)
                .and_then(|node| node.report.as_ref());
            let report = report.or(view.witness_reports.get(&target.name));
            target.name == own || report.is_some_and(|report| report.release == env!("CARGO_PKG_VERSION"))
        };
        let current = targets.iter().filter(is_current).cloned().collect();
        let is_later = |name: &&str| {
            let report = view.witness_reports.get(*name).or_else(|| view.nodes.get(*name)?.report.as_ref());
            report.is_some_and(|report| {
                release::version(&report.release) > release::version(env!("CARGO_PKG_VERSION"))
            })
        };
        let later = control_planes.iter().copied().find(is_later).map(str::to_owned);
        Ok(Self {
            host,
            targets,
            current,
            later,
            meter: Meter::default(),
            timeout,
            progress: Progress::new(timeout),
        })
    }

    /// Has each host perform `prepare` and then `change`.
    pub(super) async fn roll(&mut self, prepare: &Action, change: &Action) -> Summary {
        let targets = self.targets.clone();
        let send = async |target: &Target, phase| {
            if phase == Phase::Prepare {
                return self.send(target, prepare).await;
            }
            // An upgrade checks this itself, and a rollback needs no healthy cluster.
            if target.control_plane && matches!(change, Action::Configure { .. }) {
                self.wait_for_others(target).await?;
            }
            self.send(target, change).await
        };
        sequence::run(&targets, send).await
    }

    /// Has each of `targets` perform `check`, until one fails.
    pub(super) async fn check(&mut self, targets: Vec<Target>, check: &Action) -> Summary {
        for target in targets {
            if let Err(error) = self.send(&target, check).await {
                return Summary {
                    failure: Some((target, format!("{error:#}\nNo host was changed."))),
                    ..Summary::default()
                };
            }
        }
        Summary::default()
    }

    /// Has each of `targets` perform `action`, whatever becomes of the others.
    pub(super) async fn undo(&mut self, targets: Vec<Target>, action: &Action, summary: &mut Summary) {
        if let Some((failed, _)) = summary.failure.as_ref().filter(|_| !targets.is_empty()) {
            self.progress.note(&format!("{} failed; rolling back", failed.name));
        }
        for target in targets {
            match self.send(&target, action).await {
                Ok(_) => summary.undone.push(target.name),
                Err(error) => {
                    summary.problems.push(format!("The rollback of {} failed: {error:#}", target.name))
                }
            }
        }
    }

    /// Withdraws the last order, warns of the differences that are left, and prints or returns the summary.
    pub(super) async fn close(self, summary: &Summary, done: &str) -> Result<()> {
        drop(self.progress);
        let withdrawn = async { order::publish(&self.host.connect().await?, None).await }.await;
        differences(observe::cluster(&self.host).await)
            .iter()
            .for_each(|difference| eprintln!("Warning: {}", adapt(&difference.to_string())));
        suggest!("{}", summary.message(done)?);
        withdrawn.context("cannot withdraw the last order")
    }

    /// Waits until the store can spare the member of `target`.
    async fn wait_for_others(&mut self, target: &Target) -> Result<()> {
        let host = &self.host;
        let ready = async || {
            let mut faults = health::of_control_planes(&observe::control_planes(host).await);
            faults.retain(|one| one.host.as_ref() != Some(&target.name));
            ensure!(faults.is_empty(), "unhealthy:{}", bullets(&faults));
            Ok(())
        };
        self.progress.until("Checking the other control planes", ready).await
    }

    async fn send(&mut self, target: &Target, action: &Action) -> Result<bool> {
        let position = self.targets.iter().take_while(|one| *one != target).count() + 1;
        let text = format!("{} {} ({position} of {})", action.verb(), target.name, self.targets.len());
        let action = match action {
            // An order would wait for this host's lock, which `wladm apply` holds while it runs this command.
            Action::Ping | Action::TryPodNetwork(_) | Action::TryConfig { .. }
                if target.name == self.host.machine.name =>
            {
                return action.perform(self.timeout).await;
            }
            // This host tries a configuration and stores it; the others read it from the record.
            Action::Configure { .. } if target.name == self.host.machine.name => {
                self.progress.note(&text);
                return action.perform(self.timeout).await;
            }
            Action::Configure { .. } => Action::Configure { config: None },
            other => other.clone(),
        };
        let limit =
            Duration::from_secs(self.timeout.timeout.saturating_mul(MAX_STEPS)).max(ACKNOWLEDGE_TIMEOUT);
        let order = Order {
            id: format!("{:016x}", rand::random::<u64>()),
            coordinator: self.host.machine.name.clone(),
            host: target.name.clone(),
            expires: Timestamp::now().saturating_add(limit)?,
            timeout: self.timeout.timeout,
            action,
            holder: Holder::current().cloned(),
        };
        let publish = async || order::publish(&self.host.connect().await?, Some(&order)).await;
        self.progress.until(&text, publish).await?;
        self.wait(&order, &text, limit).await
    }

    async fn wait(&mut self, order: &Order, text: &str, limit: Duration) -> Result<bool> {
        let (started, mut client, mut is_acknowledged) = (Instant::now(), None, false);
        let remedy = match order.action {
            Action::CheckRollBack { .. } | Action::RollBack { .. } => {
                "run `wladm upgrade --rollback` on each remaining host, workers first"
            }
            _ => "see `wladm status` there",
        };
        let deadline = Deadline::after(limit);
        let mut newly_sent = self.meter.watch(match &order.action {
            Action::Fetch { releases, .. } => releases,
            _ => &[],
        });

        while !deadline.has_passed() {
            sleep(POLL_INTERVAL).await;
            deadline.record_transfer(newly_sent());
            self.progress.show(text);
            // API servers restart during a rollout.
            let Ok(Ok(node)) = timeout(REQUEST_TIMEOUT, self.node(&mut client, &order.host)).await else {
                continue;
            };
            match order.state(&node.context("it has no Node")?) {
                Some(State::Done { has_changed }) => return Ok(has_changed),
                Some(State::Failed(message)) => bail!(message),
                Some(State::Running) => is_acknowledged = true,
                None => ensure!(
                    is_acknowledged || started.elapsed() < ACKNOWLEDGE_TIMEOUT,
                    "its agent does not respond. Start the host, or {remedy}"
                ),
            }
        }
        bail!(
            "it has reported no result after {} s, and may still be changing: see `wladm status` there",
            started.elapsed().as_secs()
        )
    }

    /// Reads a Node. `cached` keeps the client for as long as it works.
    async fn node(&self, cached: &mut Option<Client>, name: &str) -> Result<Option<Node>> {
        let client = match cached.take() {
            Some(client) => client,
            None => self.host.connect().await?,
        };
        let node = if self.host.cluster.is_witness(name) {
            Some(witness::as_node(&client, name).await?)
        } else {
            client.api::<Node>().get(&Key::new("", name)).await?
        };
        *cached = Some(client);
        Ok(node)
    }
}

fn differences(view: ClusterView) -> Vec<model::Difference> {
    model::compare(None, &Observed { cluster: Some(view), ..Observed::default() })
}
