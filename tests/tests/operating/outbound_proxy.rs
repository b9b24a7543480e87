//! Servers outside the cluster are reached through the proxy of the environment, and the cluster's own directly.

use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, channel};

use anyhow::{Context, Result, ensure};
use serde_json::json;
use windlass_tests::lab::{binary, eventually};
use windlass_tests::server::{ApiServer, Store};

use crate::fixture::{Fixture, Process, named};

/// An HTTP proxy that records the request line of each connection and closes it.
struct Proxy {
    url: String,
    requests: Receiver<String>,
}

impl Proxy {
    fn start() -> Result<Self> {
        let (listener, (sender, requests)) = (TcpListener::bind("127.0.0.1:0")?, channel());
        let url = format!("http://{}", listener.local_addr()?);
        std::thread::spawn(move || {
            let lines =
                listener.incoming().flatten().filter_map(|one| BufReader::new(one).lines().next()?.ok());
            lines.take_while(|line| sender.send(line.clone()).is_ok()).count()
        });
        Ok(Self { url, requests })
    }

    /// Starts a binary with this proxy in `variable`, and no other environment.
    fn spawn(&self, variable: &str, name: &str, flags: &[&str]) -> Result<Process> {
        let mut command = Command::new(binary(name));
        Ok(Process(command.args(flags).env_clear().env(variable, &self.url).stdout(Stdio::null()).spawn()?))
    }

    fn expect(&self, request: &str) -> Result<()> {
        let line = eventually("a request to the proxy", || self.requests.try_recv().context("none"))?;
        ensure!(line == format!("{request} HTTP/1.1"), "{line}");
        Ok(())
    }
}

#[test]
fn the_scheduler_reaches_extenders_and_cloud_providers_through_the_proxy() -> Result<()> {
    let (fixture, server) = (Fixture::new()?, ApiServer::start(Store::Windlass)?);
    let create = |path: &str, object| {
        eventually(path, || server.request("admin", &format!("POST /api/v1/{path}"), &object, 201))
    };
    create("nodes", json!({"metadata": {"name": "a"}, "status": {"allocatable": {"pods": "9"}}}))?;
    create("namespaces/default/serviceaccounts", named("default"))?;
    let spec = json!({"containers": [{"name": "c", "image": "i"}], "tolerations": [{"operator": "Exists"}]});
    create("namespaces/default/pods", json!({"metadata": {"name": "p"}, "spec": spec}))?;
    let config = json!({
        "apiVersion": "kubescheduler.config.k8s.io/v1", "kind": "KubeSchedulerConfiguration",
        "clientConnection": {"kubeconfig": server.kubeconfig()?}, "leaderElection": {"leaderElect": false},
        "extenders": [{"urlPrefix": "http://extender.invalid", "filterVerb": "filter"}],
    });
    let config = fixture.flag("config", config)?;
    let cloud = fixture.flag("cloud-config", "address: provider.invalid:8086")?;

    let (plain, flags) = (Proxy::start()?, [&config, "--ops-bind-address=127.0.0.1:0"]);
    let _scheduler = plain.spawn("HTTP_PROXY", "windlass-scheduler", &flags)?;
    plain.expect("POST http://extender.invalid/filter")?;

    let kubeconfig = format!("--kubeconfig={}", server.kubeconfig()?.display());
    let (secure, provider) = (Proxy::start()?, "--cloud-provider=externalgrpc");
    let flags = [&kubeconfig, "--leader-elect=false", "--ops-bind-address=127.0.0.1:0", provider, &cloud];
    let _autoscaler = secure.spawn("HTTPS_PROXY", "windlass-scheduler", &flags)?;
    secure.expect("CONNECT provider.invalid:8086")
}

#[test]
fn the_hub_and_wladm_reach_a_member_through_the_proxy() -> Result<()> {
    windlass_tests::network::isolate()?;
    let (hub, member) = (ApiServer::start(Store::Windlass)?, ApiServer::start(Store::Windlass)?);
    let kubeconfig = format!("--kubeconfig={}", hub.kubeconfig()?.display());
    let (direct, server) = (member.kubeconfig()?, "https://member.invalid:6443");
    let remote = direct.with_extension("remote");
    std::fs::write(&remote, std::fs::read_to_string(&direct)?.replace(&member.url, server))?;
    let join = ["federation", "join", "east", &kubeconfig];

    let (proxy, flag) = (Proxy::start()?, format!("--member-kubeconfig={}", remote.display()));
    let _wladm = proxy.spawn("HTTPS_PROXY", "wladm", &[&join[..], &[&flag]].concat())?;
    proxy.expect("CONNECT member.invalid:6443")?;

    let flags = [format!("--member-kubeconfig={}", direct.display()), format!("--server={server}")];
    // It registers the member, and then waits for the hub to reach it.
    let _join = Process(Command::new(binary("wladm")).args(join).args(flags).spawn()?);
    let (proxy, flags) =
        (Proxy::start()?, [&kubeconfig, "--leader-elect=false", "--ops-bind-address=127.0.0.1:0"]);
    let _manager = proxy.spawn("HTTPS_PROXY", "windlass-controller-manager", &flags)?;
    proxy.expect("CONNECT member.invalid:6443")
}
