//! A public site on a new cluster without a load-balancer range: a step of the test in `setup`, on cp1 and worker1.
//! The CA is Debian's pebble, on cp1's loopback.

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use serde_json::json;
use windlass_tests::lab::{Lab, eventually, expect};

use crate::{ROOT, rejected};

const HOST: &str = "shop.example.test";
/// Short, so that a renewal comes within the test.
const LIFETIME_SECONDS: u32 = 12;

/// Writes pebble's files, and returns the site's fields of the cluster's configuration.
pub(crate) fn prepare_ca(directory: &Path) -> Result<&'static str> {
    let server = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    let (certificate, key) = (directory.join("pebble.crt"), directory.join("pebble.key"));
    fs::write(&certificate, server.cert.pem())?;
    fs::write(&key, server.signing_key.serialize_pem())?;
    let config = json!({"pebble": {
        "listenAddress": "127.0.0.1:14000", "managementListenAddress": "127.0.0.1:15000",
        "certificate": certificate, "privateKey": key,
        "httpPort": 80, "tlsPort": 443, "certificateValidityPeriod": LIFETIME_SECONDS,
    }});
    fs::write(directory.join("pebble.json"), config.to_string())?;
    Ok("nodeLoadBalancer: true\ningress: {nodes: [cp1, worker1]}\n\
         acme: {directory: 'https://127.0.0.1:14000/dir', acceptTermsOfService: true, email: a@example.test, caFile: pebble.crt}")
}

/// The cluster has `profile: hardened` and the fields from [`prepare_ca`].
pub(crate) fn it_gets_an_address_and_a_certificate(lab: &Lab, directory: &Path, image: &str) -> Result<()> {
    let address =
        |node| lab.kubectl(&format!("get node {node} -o jsonpath={{.status.addresses[0].address}}"));
    let (cp1, worker1) = (address("cp1")?, address("worker1")?);
    let root = start_ca(lab, directory, &worker1)?;
    lab.wladm_on("worker1", &format!("image load {image}"))?;
    lab.kubectl("cordon cp1")?;
    lab.kubectl(&format!("apply -f {ROOT}/deploy/example/web.yaml"))?;
    wait_for_addresses(lab, "web", &format!("{cp1} {worker1}"))?;
    wait_for_page(lab, "worker1", &format!("http://{cp1}/"))?;

    create_ingress(lab, "default", "shop", HOST)?;
    let site = format!("--cacert {root} --resolve {HOST}:443:{cp1} -w %{{certs}} https://{HOST}/");
    let serial =
        |page: String| page.lines().find(|line| line.starts_with("Serial Number")).map(str::to_owned);
    let first = serial(wait_for_page(lab, "worker1", &site)?);
    wait_for_event(lab, "web", "port 80 is used by the built-in ingress on node cp1")?;
    wait_for_addresses(lab, "web", "")?;
    proxies_read_only_the_named_secrets(lab)?;

    mistakes_get_events(lab)?;
    eventually("a renewed certificate", || {
        ensure!(serial(curl(lab, "worker1", &site)?) != first, "still {first:?}");
        Ok(())
    })
}

/// The site of [`it_gets_an_address_and_a_certificate`], whose short-lived certificate can no longer be renewed.
pub(crate) fn a_worker_serves_it_without_the_api(lab: &Lab) -> Result<()> {
    let site = format!("--insecure --resolve {HOST}:443:127.0.0.1 https://{HOST}/");
    curl(lab, "worker1", &site)?;
    lab.kill("worker1", "ingress")?;
    wait_for_page(lab, "worker1", &site).map(drop)
}

fn proxies_read_only_the_named_secrets(lab: &Lab) -> Result<()> {
    let on =
        |node: &str, arguments: &str| lab.kubectl(&format!("--as windlass:ingress-proxy:{node} {arguments}"));
    let copies = on("worker1", "-n windlass-ingress get secrets -o name")?;
    ensure!(copies.starts_with("secret/tls-default-shop-") && copies.lines().count() == 1, "{copies}");
    rejected(on("worker1", "get secret web"), &["cannot get"])?;
    rejected(on("worker1", "get secrets -A"), &["cannot list"])?;
    rejected(on("worker2", "-n windlass-ingress get secrets"), &["cannot list"])
}

fn mistakes_get_events(lab: &Lab) -> Result<()> {
    // The account has a valid authorization for this host.
    create_ingress(lab, "kube-public", "copy", HOST)?;
    create_ingress(lab, "default", "unresolved", "unresolved.example.test")?;
    create_ingress(lab, "default", "web", "web.example.test")?;
    for (name, port, event) in [("second", 80, "port 80 is used by"), ("api", 6443, "port 6443 is reserved")]
    {
        lab.kubectl(&format!("create service loadbalancer {name} --tcp={port}"))?;
        wait_for_event(lab, name, event)?;
        wait_for_addresses(lab, name, "")?;
    }
    wait_for_event(lab, "web", "Secret web: it exists and is not managed")?;
    wait_for_event(lab, "unresolved", "urn:ietf:params:acme:error:")?;
    wait_for_event(lab, "unresolved", "backing off")?;
    wait_for_event(lab, "copy", "may belong to another namespace")?;
    rejected(lab.kubectl("-n kube-public get secret copy"), &["not found"])
}

/// Starts pebble, which ends with its host. Returns the path of the root certificate that it has generated.
fn start_ca(lab: &Lab, directory: &Path, ingress: &str) -> Result<String> {
    let directory = directory.display();
    let script = format!(
        "echo {ingress} {HOST} >>/etc/hosts
         export PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 PEBBLE_AUTHZREUSE=100
         start-stop-daemon -Sbmp {directory}/pebble.pid -x /usr/bin/pebble -- -config {directory}/pebble.json"
    );
    fs::write(format!("{directory}/pebble.sh"), script)?;
    lab.wladm(&format!("exec cp1 -- sh -e {directory}/pebble.sh"))?;
    let request = format!("--cacert {directory}/pebble.crt https://127.0.0.1:15000/roots/0");
    let root = format!("{directory}/root.crt");
    fs::write(&root, eventually("pebble", || curl(lab, "cp1", &request))?)?;
    Ok(root)
}

/// Creates an Ingress whose Secret has the same name.
fn create_ingress(lab: &Lab, namespace: &str, name: &str, host: &str) -> Result<String> {
    let annotations = "--annotation=windlass.dev/acme=true --annotation=windlass.dev/ssl-redirect=true";
    lab.kubectl(&format!(
        "-n {namespace} create ingress {name} --rule={host}/*=web:80,tls={name} {annotations}"
    ))
}

fn curl(lab: &Lab, client: &str, arguments: &str) -> Result<String> {
    lab.wladm(&format!("exec {client} -- curl -sSf --noproxy * --max-time 5 {arguments}"))
}

fn wait_for_page(lab: &Lab, client: &str, arguments: &str) -> Result<String> {
    eventually(arguments, || {
        let page = curl(lab, client, arguments)?;
        ensure!(page.contains("Hello from Windlass"), "{page}");
        Ok(page)
    })
}

fn wait_for_addresses(lab: &Lab, service: &str, expected: &str) -> Result<()> {
    let get = format!("get service {service} -o jsonpath={{.status.loadBalancer.ingress[*].ip}}");
    eventually(&format!("the addresses of {service}"), || expect(&lab.kubectl(&get)?, expected))
}

fn wait_for_event(lab: &Lab, object: &str, text: &str) -> Result<()> {
    eventually(text, || {
        let events = lab.kubectl(&format!("get events -A --field-selector involvedObject.name={object}"))?;
        ensure!(events.contains(text), "{events}");
        Ok(())
    })
}
