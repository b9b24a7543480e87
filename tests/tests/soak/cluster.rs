//! The lab as the soak observes it: daemons, metrics, health and inventory.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use nix::sched::{CloneFlags, setns};
use serde::Deserialize;
use serde_json::Value;
use windlass_tests::http;
use windlass_tests::lab::{Lab, call, eventually};
use windlass_tests::soak::leftovers;
use windlass_tests::soak::restarts::{Daemon, Daemons};
use windlass_tests::soak::schedule::{HOSTS, is_control_plane, services};

use crate::api::{Api, REQUEST_TIMEOUT, metadata};

const SETTLE_PERIOD: Duration = Duration::from_secs(10);
/// The collections in which churn can leave objects.
const COLLECTIONS: [&str; 11] = [
    "/api/v1/namespaces",
    "/api/v1/persistentvolumeclaims",
    "/api/v1/persistentvolumes",
    "/api/v1/pods",
    "/api/v1/secrets",
    "/api/v1/services",
    "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
    "/apis/apiregistration.k8s.io/v1/apiservices",
    "/apis/apps/v1/replicasets",
    "/apis/discovery.k8s.io/v1/endpointslices",
    "/apis/networking.k8s.io/v1/ipaddresses",
];

pub(crate) struct Cluster {
    pub lab: Lab,
    /// A client of the lab's load balancer.
    pub api: Api,
    /// A client of each control plane's API server.
    pub servers: BTreeMap<&'static str, Api>,
}

impl Cluster {
    pub(crate) fn open() -> Result<Self> {
        let lab = Lab::open()?;
        let (status, mut servers) = (status(&lab)?, BTreeMap::new());
        for host in HOSTS.into_iter().filter(|host| is_control_plane(host)) {
            let address = named(&status, host)["address"].as_str().context("a control plane is missing")?;
            servers.insert(host, Api::new(&lab, Some(address))?);
        }
        Ok(Self { api: Api::new(&lab, None)?, lab, servers })
    }

    /// All daemons, including those of a stopped host.
    pub(crate) fn daemons(&self) -> Result<Daemons> {
        let (status, mut daemons) = (status(&self.lab)?, Daemons::new());
        for host in HOSTS {
            for service in services(host) {
                let daemon =
                    Option::<Daemon>::deserialize(named(&named(&status, host)["services"], service))?;
                daemons.insert((host, service), daemon.unwrap_or_default());
            }
        }
        Ok(daemons)
    }

    pub(crate) fn metrics(&self, host: &str, service: &str, pid: u32) -> Result<String> {
        let port = match service {
            "apiserver" => return self.servers[host].text("/metrics"),
            "kubelet" => return self.api.text(&format!("/api/v1/nodes/{host}/proxy/metrics")),
            "store" => 2381,
            "ingress-controller" => 10242,
            "agent" => 10243,
            "ingress" => 10244,
            "proxy" => 10256,
            "controller-manager" => 10257,
            "scheduler" => 10259,
            _ => bail!("{service} has no metrics"),
        };
        let scrape = move || {
            setns(File::open(format!("/proc/{pid}/ns/net"))?, CloneFlags::CLONE_NEWNET)?;
            http::get(([127, 0, 0, 1], port).into(), "localhost", "/metrics", REQUEST_TIMEOUT)
        };
        std::thread::spawn(scrape).join().map_err(|_| anyhow!("the scrape panicked"))?
    }

    /// The time of a node's last heartbeat.
    pub(crate) fn heartbeat(&self, host: &str) -> Result<Value> {
        let path = format!("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/{host}");
        Ok(self.api.get(&path)?["spec"]["renewTime"].take())
    }

    /// Fails unless all API servers and nodes are ready, and all daemons run.
    pub(crate) fn ensure_healthy(&self) -> Result<()> {
        for (host, server) in &self.servers {
            server.text("/readyz").context(*host)?;
        }
        for host in HOSTS {
            let node = self.api.get(&format!("/api/v1/nodes/{host}"))?;
            let taints = node["spec"]["taints"].to_string();
            ensure!(is_ready(&node), "{host} is not ready");
            ensure!(!taints.contains("node.kubernetes.io/"), "{host} has the taints {taints}");
        }
        for ((host, service), daemon) in self.daemons()? {
            ensure!(daemon.pid.is_some(), "{service} does not run on {host}");
        }
        Ok(())
    }

    /// Waits for an inventory without pods that has stopped changing. Routes and rules follow a deletion with a delay.
    pub(crate) fn baseline(&self) -> Result<Vec<String>> {
        eventually("the warm-up to leave nothing", || {
            let first = self.inventory()?;
            let of_pods: Vec<_> = first.iter().filter(|item| item.contains(": pod ")).collect();
            ensure!(of_pods.is_empty(), "left behind: {of_pods:#?}");
            std::thread::sleep(SETTLE_PERIOD);
            let second = self.inventory()?;
            let changes =
                [leftovers::added(&first, second.clone()), leftovers::added(&second, first)].concat();
            ensure!(changes.is_empty(), "still changing: {changes:#?}");
            Ok(second)
        })
    }

    /// Lists the API objects and what the hosts have.
    pub(crate) fn inventory(&self) -> Result<Vec<String>> {
        let mut items = Vec::new();
        for host in HOSTS.into_iter().rev() {
            let listed = call("wladm", &["lab", "exec", host, "--", "bash"], include_str!("inventory.sh"))?;
            let rules =
                leftovers::nftables(&self.lab.wladm(&format!("exec {host} -- nft --json list ruleset"))?)?;
            for item in listed.lines().map(str::to_owned).chain(rules) {
                // The address of a load balancer moves between hosts.
                items.push(if item.starts_with("address ") { item } else { format!("{host}: {item}") });
            }
        }
        for path in COLLECTIONS {
            let describe =
                |one: &Value| format!("{path} {}/{}", metadata(one, "namespace"), metadata(one, "name"));
            items.extend(self.api.list(path)?.iter().map(describe));
        }
        Ok(items)
    }

    /// Saves the objects that explain a failure, or the error that reading them gives.
    pub(crate) fn dump(&self, directory: &Path) -> Result<()> {
        fs::create_dir_all(directory)?;
        let paths = COLLECTIONS.into_iter().filter(|path| !path.ends_with("/secrets"));
        for path in paths.chain(["/api/v1/nodes", "/api/v1/events", "/apis/coordination.k8s.io/v1/leases"]) {
            let file = directory.join(path.rsplit('/').next().unwrap_or_default()).with_extension("json");
            fs::write(file, self.api.text(path).unwrap_or_else(|error| format!("{error:#}")))?;
        }
        Ok(())
    }
}

pub(crate) fn is_ready(object: &Value) -> bool {
    let mut conditions = object["status"]["conditions"].as_array().into_iter().flatten();
    conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
        && metadata(object, "deletionTimestamp").is_empty()
}

/// The sum of a metric's series, if it has any.
pub(crate) fn metric(text: &str, name: &str) -> Option<u64> {
    let series = text.lines().filter(|line| line.split(['{', ' ']).next() == Some(name));
    let values = series.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
    values.reduce(|sum, value| sum + value).map(|sum| sum as u64)
}

fn status(lab: &Lab) -> Result<Value> {
    Ok(serde_json::from_str(&lab.wladm("status -o json")?)?)
}

fn named<'a>(list: &'a Value, name: &str) -> &'a Value {
    list.as_array().into_iter().flatten().find(|one| one["name"] == name).unwrap_or(&Value::Null)
}
