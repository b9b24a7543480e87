//! Components outlive a restored store, a lost lease and a renewed certificate. Only `disruptive` needs the lab.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use client::kubeconfig::{KubeconfigArgs, ProtocolArg};
use client::{Informer, Key, Object};
use k8s_openapi::api::core::v1::ConfigMap;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use serde_json::{Value, json};
use windlass_tests::lab::{Lab, binary, eventually, expect};
use windlass_tests::server::{ApiServer, Store};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const PROTOCOLS: [ProtocolArg; 2] = [ProtocolArg::Grpc, ProtocolArg::Rest];

/// A child process, killed on drop.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn spawn(command: &mut Command) -> Result<Process> {
    Ok(Process(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?))
}

fn run(command: &mut Command) -> Result<()> {
    let output = command.output()?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

fn store(url: &str, directory: &Path) -> Command {
    let peer = url.replace("127.0.0.1", "127.0.0.2");
    let mut command = Command::new(binary("windlass-store"));
    command.args(["--name=one", &format!("--initial-cluster=one={peer}"), "--data-dir"]).arg(directory);
    command.args(["--listen-client-urls", url, "--advertise-client-urls", url]);
    command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
    command
}

#[test]
fn caches_return_to_a_restored_snapshot() -> Result<()> {
    let (server, directory) = (ApiServer::without_store()?, tempfile::tempdir()?);
    let mut member = spawn(&mut store(&server.store, &directory.path().join("original")))?;
    let server = server.ready()?;
    let create = |name: &str| {
        server.request("admin", &format!("POST {MAPS}"), &json!({"metadata": {"name": name}}), 201)
    };
    let runtime = tokio::runtime::Runtime::new()?;
    let (_entered, drain, mut caches) = (runtime.enter(), process::Drain::new(), Vec::new());
    for api_protocol in PROTOCOLS {
        let client = KubeconfigArgs { kubeconfig: server.kubeconfig()?, api_protocol }.client("test")?;
        caches.push(Informer::<ConfigMap>::new(&client).in_namespace("default").start(&drain));
    }
    let cached = |expected: &str| {
        let names = |maps: Vec<std::sync::Arc<ConfigMap>>| {
            maps.iter().map(|map| map.name()).collect::<Vec<_>>().join(" ")
        };
        eventually("the caches", || {
            caches.iter().try_for_each(|cache| expect(&names(cache.list()), expected))
        })
    };
    create("saved")?;
    let snapshot = directory.path().join("snapshot");
    run(Command::new("etcdctl").args(["--endpoints", &server.store, "snapshot", "save"]).arg(&snapshot))?;

    // The first restore changes the cluster ID. The second, from the same file, only lowers the revision.
    for round in ["first", "second"] {
        for _ in 0..20 {
            create("filler")?;
            server.request("admin", &format!("DELETE {MAPS}"), &Value::Null, 200)?;
        }
        create("lost")?;
        cached("lost")?;
        drop(member);
        member = spawn(
            store(&server.store, &directory.path().join(round)).arg("--initial-snapshot").arg(&snapshot),
        )?;
        cached("saved")?;
        create("later")?;
        cached("later saved")?;
    }
    let future = format!("GET {MAPS}?watch=true&resourceVersion=999999&timeoutSeconds=5");
    assert_eq!(server.request("admin", &future, &Value::Null, 200)?["object"]["code"], 410);
    Ok(())
}

#[test]
fn a_leader_exits_with_a_failure_only_if_it_lost_its_lease() -> Result<()> {
    let server = ApiServer::start(Store::Windlass)?;
    for name in ["scheduler", "controller-manager"] {
        let path = format!("/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kube-{name}");
        let held = || {
            let lease = server.request("admin", &format!("GET {path}"), &Value::Null, 200)?;
            ensure!(lease["spec"]["holderIdentity"] != "", "the lease has no holder");
            Ok(lease)
        };
        let mut command = Command::new(binary(&format!("windlass-{name}")));
        command.args(["--ops-bind-address=127.0.0.1:0", "--kubeconfig"]).arg(server.kubeconfig()?);
        let exit = |mut leader: Process| {
            eventually("an exit", || leader.0.try_wait()?.context("the process is still running"))
        };

        let leader = spawn(&mut command)?;
        eventually("a leader", held)?;
        run(Command::new("kill").arg(leader.0.id().to_string()))?;
        assert_eq!(exit(leader)?.code(), Some(0), "{name}");

        server.request("admin", &format!("DELETE {path}"), &Value::Null, 200)?;
        let leader = spawn(&mut command)?;
        eventually("another holder", || {
            let mut lease = held()?;
            lease["spec"]["holderIdentity"] = "other".into();
            server.request("admin", &format!("PUT {path}"), &lease, 200)
        })?;
        assert_eq!(exit(leader)?.code(), Some(1), "{name}");
    }
    Ok(())
}

#[test]
fn a_renewed_client_certificate_is_used_without_a_restart() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let (ca, identity) = (directory.path().join("ca.crt"), directory.path().join("client.pem"));
    let (mut params, key) = (CertificateParams::default(), KeyPair::generate()?);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    fs::write(&ca, params.self_signed(&key)?.pem())?;
    let issuer = Issuer::new(params, key);
    let issue = |user: &str| -> Result<()> {
        let (mut params, key) = (CertificateParams::default(), KeyPair::generate()?);
        params.distinguished_name.push(DnType::CommonName, user);
        Ok(fs::write(&identity, params.signed_by(&key, &issuer)?.pem() + &key.serialize_pem())?)
    };
    let server = ApiServer::start_with(Store::Windlass, &[&format!("--client-ca-file={}", ca.display())])?;
    let kubeconfig = server.kubeconfig()?;
    let user = format!("client-certificate: {0}, client-key: {0}", identity.display());
    fs::write(&kubeconfig, fs::read_to_string(&kubeconfig)?.replace("token: admin-token", &user))?;
    let runtime = tokio::runtime::Runtime::new()?;
    let _entered = runtime.enter();
    for api_protocol in PROTOCOLS {
        issue("before")?;
        let maps = KubeconfigArgs { kubeconfig: kubeconfig.clone(), api_protocol }
            .client("test")?
            .api::<ConfigMap>();
        // The rejection names the user.
        let acts_as = |user: &str| {
            let error = runtime
                .block_on(maps.get(&Key::new("default", "any")))
                .err()
                .context("the request was allowed")?;
            ensure!(error.to_string().contains(&format!("User \"{user}\"")), "{error}");
            Ok(())
        };
        acts_as("before")?;
        issue("after")?;
        eventually("the new certificate", || acts_as("after"))?;
    }
    Ok(())
}

mod disruptive {
    use super::*;

    const DATA: &str = "/var/lib/windlass/store";

    /// Runs commands on the control plane while its store is paused, then sends the store `signal`.
    fn with_paused_store(lab: &Lab, commands: &[String], signal: &str) -> Result<()> {
        let status: Value = serde_json::from_str(&lab.wladm("status -o json")?)?;
        let mut services =
            status.as_array().into_iter().flatten().filter_map(|node| node["services"].as_array()).flatten();
        let store = services.find(|service| service["name"] == "store");
        let pid = store.and_then(|store| store["pid"].as_u64()).context("no store runs")?.to_string();
        run(Command::new("kill").args(["-STOP", &pid]))?;
        let result =
            commands.iter().try_for_each(|command| lab.wladm(&format!("exec cp1 -- {command}")).map(drop));
        run(Command::new("kill").args([signal, &pid])).and(result)
    }

    #[test]
    fn the_cluster_converges_on_older_store_data() -> Result<()> {
        let lab = Lab::open()?;
        lab.namespace("restore")?;
        let deploy = |name: &str| {
            lab.apply("restore", &format!(
                "{{apiVersion: apps/v1, kind: Deployment, metadata: {{name: {name}}}, spec: {{replicas: 2, \
                 selector: {{matchLabels: {{app: {name}}}}}, template: {{metadata: {{labels: {{app: {name}}}}}, spec: \
                 {{terminationGracePeriodSeconds: 1, containers: [{{name: c, image: 'busybox:1', command: [sleep, '3600']}}]}}}}}}}}"
            ))?;
            lab.kubectl(&format!("-n restore rollout status deployment/{name} --timeout=180s"))
        };
        deploy("saved")?;
        let copy = format!("{DATA}-{}", std::process::id());
        with_paused_store(&lab, &[format!("cp -a {DATA} {copy}")], "-CONT")?;
        deploy("lost")?;
        lab.kubectl("-n restore delete deployment saved --cascade=foreground")?;
        with_paused_store(&lab, &[format!("mv {DATA} {copy}-lost"), format!("mv {copy} {DATA}")], "-KILL")?;

        eventually("the saved state", || {
            expect(&lab.kubectl("-n restore get deployments -o name")?, "deployment.apps/saved")
        })?;
        deploy("later")?;
        eventually("the saved pods to run again", || {
            lab.kubectl("-n restore exec deployment/saved -- true")
        })?;
        for node in ["worker1", "worker2"] {
            eventually("the lost pods to end", || {
                let pods = lab.kubectl(&format!("get --raw /api/v1/nodes/{node}/proxy/pods"))?;
                ensure!(!pods.contains("\"lost-"), "{node} still has a lost pod");
                Ok(())
            })?;
        }
        lab.kubectl("delete namespace restore --wait=false")?;
        Ok(())
    }
}
