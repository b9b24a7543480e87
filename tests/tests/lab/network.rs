//! The example serves HTTP at each of its addresses.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use windlass_tests::http::url_host;
use windlass_tests::lab::{Lab, eventually};

/// The body of `GET /`.
fn http(address: &str) -> Result<String> {
    let address: SocketAddr =
        address.parse().with_context(|| format!("{address} is not a socket address"))?;
    let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(5))?;
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").context("no HTTP response")?;
    ensure!(head.contains(" 200 "), "{head}");
    Ok(body.to_owned())
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Sends requests until all three pods have responded; each response must be the application's.
fn all_pods_respond(what: &str, request: impl Fn() -> Result<String>) -> Result<()> {
    let mut pods = BTreeSet::new();
    eventually(what, || {
        let body = request()?;
        ensure!(body.contains("greeting: Hello from Windlass"), "{what}: {body}");
        ensure!(body.contains("secret: present"), "{what}: {body}");
        pods.insert(body.lines().find(|line| line.starts_with("pod: ")).unwrap_or_default().to_owned());
        ensure!(pods.len() == 3, "{what}: only {pods:?} responded");
        Ok(())
    })
}

#[test]
fn the_application_responds_on_every_address() -> Result<()> {
    let lab = Lab::open()?;
    lab.namespace("network")?;
    let manifest = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/example/web.yaml");
    lab.kubectl(&format!("-n network apply -f {}", manifest.display()))?;
    lab.kubectl("-n network rollout status deployment/web --timeout=180s")?;
    lab.kubectl(
        "-n network run client --image=registry.k8s.io/e2e-test-images/busybox:1.37.0-1 -- sleep 3600",
    )?;
    lab.kubectl("-n network wait pod/client --for=condition=Ready --timeout=180s")?;

    let pods = lab.get("-n network pods -l app=web")?;
    for pod in pods["items"].as_array().context("no pods")? {
        let address = url_host(&text(&pod["status"]["podIP"]));
        let body = lab.wladm(&format!("exec cp1 -- timeout 120 busybox wget -qO- http://{address}:8080/"))?;
        ensure!(body.contains(&text(&pod["metadata"]["name"])), "{address} responded {body:?}");
    }

    let inside = |url: &str| lab.kubectl(&format!("-n network exec client -- timeout 5 wget -qO- {url}"));
    let service = eventually("a load balancer address", || {
        let service = lab.get("-n network service web")?;
        ensure!(service["status"]["loadBalancer"]["ingress"][0]["ip"].is_string(), "none yet");
        Ok(service)
    })?;
    let cluster_ip = url_host(&text(&service["spec"]["clusterIP"]));
    all_pods_respond("the cluster IP", || inside(&format!("http://{cluster_ip}/")))?;
    for name in ["web", "web.network", "web.network.svc.cluster.local"] {
        all_pods_respond(name, || inside(&format!("http://{name}/")))?;
    }
    let port = text(&service["spec"]["ports"][0]["nodePort"]);
    for node in lab.get("nodes")?["items"].as_array().context("no nodes")? {
        let addresses = node["status"]["addresses"].as_array().context("a node without addresses")?;
        let address =
            addresses.iter().find(|address| address["type"] == "InternalIP").context("no InternalIP")?;
        let address = format!("{}:{port}", url_host(&text(&address["address"])));
        all_pods_respond(&address, || http(&address))?;
    }
    let balanced = format!("{}:80", url_host(&text(&service["status"]["loadBalancer"]["ingress"][0]["ip"])));
    all_pods_respond("the load balancer", || http(&balanced))?;
    lab.kubectl("delete namespace network --wait=false")?;
    Ok(())
}
