//! One round of checks on this node.

use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use client::{Client, Key, PatchKind, Target, WriteOptions};
use futures_util::future::OptionFuture;
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;
use nix::errno::Errno;
use serde_json::json;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::causes::{self, Facts, Symptom};
use super::peers::{self, Sampler};
use super::stand_ins::StandIns;
use super::{Check, Failure, Outcome, Report, Scope, path_mtu, readiness};
use crate::cluster::{self, NAMESPACE};
use crate::config::{BuiltIn, ClusterConfig, Component};
use crate::network::firewall::{Firewall, Hook};
use crate::node::host::Host;
use crate::node::runtime::plugins::{Plugins, TrialFailure};

const API_TIMEOUT: Duration = Duration::from_secs(10);
/// The Lease that control planes write to.
const LEASE: &str = "wladm-health";
/// The annotation of its Node that a worker writes to, as it may write no other Lease than its kubelet's.
const ANNOTATION: &str = "windlass.dev/last-write-check";
const NETWORK_CHECKS: [Check; 4] = [Check::PodNetwork, Check::Service, Check::Dns, Check::PathMtu];

/// What lasts from one round to the next.
#[derive(Debug)]
pub struct Checker {
    client: Client,
    /// Has the proxy's identity: a kubelet's may not list nodes.
    node_reader: Client,
    sampler: Sampler,
    pods: Option<StandIns>,
    /// The CNI plugins that last passed their trial.
    working_plugins: Option<Plugins>,
}

impl Checker {
    pub fn new(client: Client, node_reader: Client) -> Self {
        Self { client, node_reader, sampler: Sampler::default(), pods: None, working_plugins: None }
    }

    /// Runs a round, and returns the host's Node if it could be read. A worker writes to the store only if the round
    /// `is_requested` by a command: every proxy and scheduler sees that write.
    pub async fn run(&mut self, host: &Host, scope: Scope, is_requested: bool) -> (Option<Node>, Report) {
        let node = bounded(self.client.api::<Node>().get(&Key::new("", &host.machine.name))).await;
        let node = node.and_then(|node| node.context("it has not registered"));
        let (client, writes) =
            (self.client.clone(), host.machine.control_plane || is_requested && node.is_ok());
        let store = async { if writes { Some(store(&client, host).await) } else { None } };
        let network = async {
            if let Some(why) = skipped(&host.cluster.config) {
                self.pods = None;
                return Ok(all(&Outcome::Skipped(why.to_owned())));
            }
            let node = node.as_ref().map_err(|error| anyhow!("this node cannot be read: {error:#}"))?;
            self.network(host, node, scope).await
        };
        let own = OptionFuture::from(scope.includes(Check::Host).then(|| super::host::check(host)));
        let (store, network, own) = tokio::join!(store, network, own);

        let mut report = network.unwrap_or_else(|error| all(&Outcome::Pending(format!("{error:#}"))));
        report.extend(store.map(|outcome| (Check::Store, outcome)));
        report.extend(own.map(|outcome| (Check::Host, outcome)));
        if skipped(&host.cluster.config).is_none() {
            report.extend(self.plugins(host, is_requested).await.map(|outcome| (Check::PodNetwork, outcome)));
        }
        report.retain(|check, _| scope.includes(*check));
        (node.ok(), report)
    }

    /// Tries the CNI plugins if a command asks, or if they have changed or failed. `None` if they work.
    async fn plugins(&mut self, host: &Host, is_requested: bool) -> Option<Outcome> {
        let (host, known) = (host.clone(), self.working_plugins.take().filter(|_| !is_requested));
        let trial = move || {
            let plugins = Plugins::configured(&host);
            if known.as_ref() == Some(&plugins) { Ok(plugins) } else { plugins.try_out().map(|()| plugins) }
        };
        match spawn_blocking(trial).await {
            Ok(Ok(plugins)) => self.working_plugins = Some(plugins),
            Ok(Err(TrialFailure { reason, cause, remedy })) => {
                return Some(Outcome::Failed(Failure::new(reason, cause, remedy)));
            }
            Err(error) => {
                return Some(Outcome::Pending(format!("the trial of the CNI plugins ended: {error}")));
            }
        }
        None
    }

    /// Fails if the checks cannot run yet.
    async fn network(&mut self, host: &Host, node: &Node, scope: Scope) -> Result<Report> {
        let ranges = peers::pod_ranges(node);
        anyhow::ensure!(!ranges.is_empty(), "the node has no pod range: is a controller manager running?");
        anyhow::ensure!(cluster::is_ready(node), "the node is not Ready");
        let peers = bounded(self.sampler.next(&self.node_reader, &host.machine.name)).await;
        let mut peers = peers.context("cannot list nodes")?;
        // Until a cloud provider has given the node an address, no other node has a route to its pods.
        peers.retain(|_| peers::address(node).is_some());
        let pods = match StandIns::ensure(self.pods.take(), ranges).await {
            Ok(pods) => self.pods.insert(pods),
            Err(error) => {
                let cause = format!("cannot attach a network namespace to the pod network: {error:#}");
                let remedy = attach_remedy(&error);
                let mut report = all(&Outcome::Pending("the pod network check cannot run".to_owned()));
                report
                    .insert(Check::PodNetwork, Outcome::Failed(Failure::new("CannotAttach", cause, remedy)));
                return Ok(report);
            }
        };
        let config = &host.cluster.config;
        let measure = async {
            if !scope.includes(Check::PathMtu) {
                return anyhow::Ok(None);
            }
            let mtu = match path_mtu::pod_mtu(host) {
                Ok(mtu) => mtu,
                // The installer of a meta-plugin may have renamed the proxy's file.
                Err(error) => {
                    return Ok(Some((
                        Outcome::Skipped(format!("the pods' MTU is unknown: {error:#}")),
                        None,
                    )));
                }
            };
            Ok(Some(path_mtu::check(pods.outward(mtu)?, &peers, mtu).await?))
        };
        let (pod_network, service, dns, measured) = tokio::join!(
            pods.pod_network(&peers, &host.cluster),
            pods.service(config),
            pods.dns(config),
            measure
        );
        self.sampler.set_unreachable(match &pod_network {
            Err((Symptom::Peers { names, .. }, _)) => names.clone().into_iter(),
            _ => Vec::new().into_iter(),
        });
        let forwards_pods = !matches!(pod_network, Err((Symptom::Forwarding, _)));

        let mut report = Report::new();
        match measured {
            Ok(Some((outcome, narrowest))) => {
                self.sampler.narrowest = narrowest.map(|path| path.peer);
                report.insert(Check::PathMtu, outcome);
            }
            Ok(None) => {}
            Err(error) => {
                report.insert(
                    Check::PathMtu,
                    Outcome::Pending(format!("no full-size packet can be sent: {error:#}")),
                );
            }
        }
        for (check, observation) in
            [(Check::PodNetwork, pod_network), (Check::Service, service), (Check::Dns, dns)]
        {
            let outcome = match observation {
                Ok(outcome) => outcome,
                Err((symptom, ipv4)) => {
                    Outcome::Failed(causes::explain(&symptom, &facts(host, ipv4, forwards_pods).await?))
                }
            };
            report.insert(check, outcome);
        }
        Ok(report)
    }
}

async fn store(client: &Client, host: &Host) -> Outcome {
    let (name, now) = (&host.machine.name, format!("{:.6}", Timestamp::now()));
    let written = if host.machine.control_plane {
        let lease = json!({
            "apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": { "name": LEASE },
            "spec": { "holderIdentity": name, "renewTime": now },
        });
        let target = Target::of::<Lease>().in_namespace(NAMESPACE).named(LEASE);
        let options = WriteOptions { field_manager: "wladm", force: true, ..WriteOptions::default() };
        bounded(client.patch(&target, PatchKind::Apply, lease.to_string().into(), &options)).await.map(drop)
    } else {
        let patch = json!({ "metadata": { "annotations": { ANNOTATION: now } } });
        bounded(client.api::<Node>().patch(&Key::new("", name), PatchKind::Merge, &patch)).await.map(drop)
    };
    match written {
        Ok(()) => Outcome::Passed("a write through the API server was stored".to_owned()),
        Err(error) => Outcome::Failed(Failure::new(
            "WriteFailed",
            format!("a write through the API server failed: {error:#}"),
            "run `wladm status` on a control plane, which reads the store's members, alarms, disk and quota",
        )),
    }
}

/// Why no network check runs. Another plugin's pods take a path that the endpoints would not.
fn skipped(config: &ClusterConfig) -> Option<&'static str> {
    if !config.has(BuiltIn::Proxy) {
        Some("the built-in proxy is disabled")
    } else if !config.has_pod_network() {
        Some("the built-in pod network is disabled")
    } else {
        None
    }
}

fn all(outcome: &Outcome) -> Report {
    NETWORK_CHECKS.into_iter().map(|check| (check, outcome.clone())).collect()
}

async fn facts(host: &Host, ipv4: bool, forwards_pods: bool) -> Result<Facts> {
    let mut ranges = host.cluster.config.pod_ranges.iter().map(|range| range.0);
    let range =
        ranges.find(|range| range.addr().is_ipv4() == ipv4).context("podRanges lacks an IP family")?;
    let detect = move || [Hook::Input, Hook::Forward].map(|hook| Firewall::detect(hook, ipv4));
    let [input, forward] = spawn_blocking(detect).await?;
    let sysctl = format!("/proc/sys/{}", causes::forwarding_sysctl(ipv4).replace('.', "/"));
    let proxy = Component::Proxy.name();
    Ok(Facts {
        range,
        is_forwarding: !std::fs::read_to_string(sysctl).is_ok_and(|value| value.trim() == "0"),
        forwards_pods,
        proxy: readiness::of(host, proxy).await?,
        proxy_log: host.supervisor.log(proxy),
        input,
        forward,
    })
}

/// Limits a call to the API server, which the client would retry for longer than a round may take.
pub async fn bounded<T>(call: impl Future<Output = Result<T, client::Error>>) -> Result<T> {
    Ok(timeout(API_TIMEOUT, call).await.map_err(|_| anyhow!("no response in {API_TIMEOUT:?}"))??)
}

/// The remedy for an error of [`StandIns::ensure`], by its error number.
fn attach_remedy(error: &anyhow::Error) -> &'static str {
    let number = error.root_cause().downcast_ref::<std::io::Error>().and_then(std::io::Error::raw_os_error);
    match number.map(Errno::from_raw) {
        Some(Errno::EOPNOTSUPP) => "load the kernel's veth module: modprobe veth",
        Some(Errno::ENOSPC) => "raise the sysctl user.max_net_namespaces",
        Some(Errno::EACCES | Errno::EPERM) => {
            "check that IPv6 is not disabled if the cluster uses it, and look for an SELinux or AppArmor denial of \
             wladm in the audit log"
        }
        _ => "look for the cause in the kernel's log: journalctl --dmesg",
    }
}
