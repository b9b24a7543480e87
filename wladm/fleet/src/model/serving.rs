//! Tries what workloads need of the cluster as a whole: that pods are admitted, that API servers reach the kubelets,
//! that nodes hold the load balancers' addresses on their subnets, and that the ingress accepts connections.
//!
//! Only `wladm status` does this. `wladm apply` polls its observation, and could repair none of it. So no check here
//! stops an upgrade.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result};
use client::{Client, ListOptions, Object, Target, WriteOptions};
use cloud::load_balancers::wants_address;
use futures_util::future::join_all;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Node, Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use wladm_agent::held_addresses::{self, Holdings};
use wladm_host::cluster::{self, ingress};
use wladm_host::node::host::Host;
use wladm_host::node::runtime::PAUSE_IMAGE;
use wladm_host::terminal::excerpt;
use wladm_host::text::comma_separated;

use super::{Difference, kubelets};

/// Longer than the default timeout of a webhook.
const CHECK_TIMEOUT: Duration = Duration::from_secs(40);
/// How long an address may be on its way to a node, or a replica of the ingress be restarting.
const SETTLE_TIME: Duration = Duration::from_secs(8);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_NAMES: usize = 5;

/// The differences that a control plane finds. A check that cannot run is one too.
pub async fn differences(host: &Host) -> Vec<Difference> {
    let check = async {
        let client = host.connect().await?;
        let list_nodes = async || client.api::<Node>().list("", &ListOptions::default()).await;
        let kubelets = async {
            let servers = kubelets::api_servers(host).await?;
            lasting(async || Ok(kubelets::unreachable(&servers, &list_nodes().await?).await)).await
        };
        let addresses = async || {
            let nodes = list_nodes().await?;
            Ok([unheld_addresses(&client, &nodes).await?, misplaced_addresses(&nodes)].concat())
        };

        let (admission, kubelets, addresses, replicas, apis) = tokio::try_join!(
            pod_admission(&client),
            kubelets,
            lasting(addresses),
            lasting(async || closed_replicas(&client).await),
            unavailable_apis(&client),
        )?;
        anyhow::Ok([admission, kubelets, addresses, replicas, apis].concat())
    };

    let checked = async { timeout(CHECK_TIMEOUT, check).await.context("no response")? };
    checked.await.unwrap_or_else(|error| {
        let cause = format!(
            "cannot check the admission of pods, the kubelets, the load balancers and the ingress: {error:#}"
        );
        vec![Difference::fault("NotTested", cause, "see the API server's log")]
    })
}

/// The differences that `find` still reports after [`SETTLE_TIME`].
async fn lasting(find: impl AsyncFn() -> Result<Vec<Difference>>) -> Result<Vec<Difference>> {
    let deadline = Instant::now() + SETTLE_TIME;
    loop {
        let found = find().await?;
        if found.is_empty() || Instant::now() >= deadline {
            return Ok(found);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Creates a pod as a dry run. A rejection is some policy's decision, but a webhook that is down rejects every pod.
async fn pod_admission(client: &Client) -> Result<Vec<Difference>> {
    let security = json!({
        "allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]},
        "runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"},
    });
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"generateName": "wladm-status-"},
        "spec": {"containers": [{"name": "check", "image": PAUSE_IMAGE, "securityContext": security}]},
    });

    let options = WriteOptions { dry_run: true, ..WriteOptions::default() };
    match client.create(&Target::of::<Pod>().in_namespace("default"), pod.to_string().into(), &options).await
    {
        Err(error) if error.code() == Some(500) => Ok(vec![Difference::fault(
            "PodsNotAdmitted",
            format!("no pod can be created in the namespace default: {}", excerpt(&error.to_string())),
            "if that names a webhook, repair its Service, or delete its configuration if it is no longer used",
        )]),
        Err(error) if error.code().is_none() => Err(error.into()),
        _ => Ok(Vec::new()),
    }
}

async fn unheld_addresses(client: &Client, nodes: &[Node]) -> Result<Vec<Difference>> {
    let Some(held) = held(nodes) else { return Ok(Vec::new()) };
    let services = client.api::<Service>().list("", &ListOptions::default()).await?;

    let unheld = Vec::from_iter(services.iter().flat_map(|service| {
        let missing = announced(service).filter(|address| !held.contains(address));
        missing.map(|address| format!("{address} of the Service {}", service.key()))
    }));
    if unheld.is_empty() {
        return Ok(Vec::new());
    }

    let more = if unheld.len() > MAX_NAMES { " and others" } else { "" };
    let cause = format!("no node holds the address {}{more}", comma_separated(unheld.iter().take(MAX_NAMES)));
    let remedy = "run `wladm status` on each node, and see the Service's events and the proxies' logs";
    Ok(vec![Difference::fault("AddressNotHeld", cause, remedy)])
}

/// The addresses that a node holds outside its subnets, although another Ready node is on theirs.
fn misplaced_addresses(nodes: &[Node]) -> Vec<Difference> {
    let ready = nodes.iter().filter(|node| cluster::is_ready(node));
    let holdings = Vec::from_iter(ready.filter_map(|node| Some((node.name(), Holdings::of(node)?))));
    // By subnet, since most nodes share theirs.
    let subnets =
        holdings.iter().flat_map(|(name, held)| held.subnets.iter().map(move |subnet| (*subnet, *name)));
    let subnets = BTreeMap::from_iter(subnets);

    let mut found = Vec::new();
    for (holder, held) in &holdings {
        let outside =
            held.addresses.iter().filter(|address| !held.subnets.iter().any(|own| own.contains(*address)));
        let mut misplaced = outside.filter_map(|address| {
            let host = IpNet::from(*address);
            let mut enclosing = std::iter::successors(host.supernet(), IpNet::supernet);
            Some((address, enclosing.find_map(|subnet| subnets.get_key_value(&subnet))?))
        });
        let Some((address, (subnet, other))) = misplaced.next() else { continue };

        let more = if misplaced.next().is_some() { " and others" } else { "" };
        let cause = format!(
            "{holder} holds the load-balancer address {address}{more}, which clients cannot reach there: its subnet \
             {subnet} is on {other}"
        );
        let remedy = format!(
            "let a node of that subnet hold it. Such a node must lack the label \
             node.kubernetes.io/exclude-from-external-load-balancers, and with `externalTrafficPolicy: Local` it must \
             run a ready pod of the Service. Otherwise see the proxy's log on {holder}"
        );
        found.push(Difference::fault("AddressOutsideSubnet", cause, remedy).on(holder));
    }
    found
}

/// The addresses of the Ready nodes. `None` if one does not report its load-balancer addresses.
fn held(nodes: &[Node]) -> Option<BTreeSet<&str>> {
    let mut held = BTreeSet::new();
    for node in nodes.iter().filter(|node| cluster::is_ready(node)) {
        held.extend(node.metadata.annotations.as_ref()?.get(held_addresses::ANNOTATION)?.split(','));
        held.extend(cluster::addresses(node));
    }
    // Without a Ready node, that is the fault.
    Some(held).filter(|held| !held.is_empty())
}

/// The Service's addresses that a proxy must hold. A tenant can leave its Service to another proxy.
fn announced(service: &Service) -> impl Iterator<Item = &str> {
    let labels = service.metadata.labels.as_ref();
    let is_proxied = labels.is_none_or(|all| !all.contains_key("service.kubernetes.io/service-proxy-name"));

    let balancer = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    let entries = balancer
        .and_then(|balancer| balancer.ingress.as_ref())
        .filter(|_| is_proxied && wants_address(service));
    let entries = entries.into_iter().flatten().filter(|entry| entry.ip_mode.as_deref() != Some("Proxy"));
    entries.filter_map(|entry| entry.ip.as_deref())
}

/// Connects to each replica that counts as ready. A timeout may be a firewall's, which admits only other clients.
async fn closed_replicas(client: &Client) -> Result<Vec<Difference>> {
    let labels = format!("kubernetes.io/service-name={}", ingress::NAMESPACE);
    let options = ListOptions { labels, ..ListOptions::default() };
    let slices = client.api::<EndpointSlice>().list(ingress::NAMESPACE, &options).await?;

    let check = async |slice: &EndpointSlice| {
        let mut endpoints = slice.endpoints.iter().flatten();
        let endpoint =
            endpoints.find(|one| one.conditions.as_ref().is_some_and(|all| all.ready == Some(true)))?;
        let port = slice.ports.as_ref()?.first()?.port?;
        let address =
            SocketAddr::new(endpoint.addresses.first()?.parse::<IpAddr>().ok()?, port.try_into().ok()?);
        let error = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await.ok()?.err()?;

        let node = excerpt(endpoint.node_name.as_deref()?);
        let cause = format!("the ingress on {node} refuses connections to {address}");
        let fault =
            Difference::fault("IngressDown", cause, format!("run `wladm status` on {node}")).on(&node);
        (error.kind() == ErrorKind::ConnectionRefused).then_some(fault)
    };
    Ok(join_all(slices.iter().map(check)).await.into_iter().flatten().collect())
}

/// An aggregated API is some add-on's, so it only warns.
async fn unavailable_apis(client: &Client) -> Result<Vec<Difference>> {
    let target = Target {
        group: "apiregistration.k8s.io".to_owned(),
        version: "v1".to_owned(),
        resource: "apiservices".to_owned(),
        ..Target::default()
    };

    let mut found = Vec::new();
    for json in client.list(&target, &ListOptions::default()).await?.items {
        let api: Value = client::decode(&json)?;
        let mut conditions = api["status"]["conditions"].as_array().into_iter().flatten();
        if let Some(condition) = conditions.find(|one| one["type"] == "Available" && one["status"] == "False")
        {
            let [name, why] = [&api["metadata"]["name"], &condition["message"]]
                .map(|text| text.as_str().unwrap_or_default());
            found.push(Difference::drift(
                "APIServiceUnavailable",
                format!(
                    "the APIService {name} is unavailable, so no namespace can be deleted: {}",
                    excerpt(why)
                ),
                "repair its Service, or delete the APIService if it is no longer used",
            ));
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_every_ready_node_reports_counts_as_held() {
        let node = |ready: &str, held: Option<&str>| -> Node {
            let annotations = held.map(|held| json!({held_addresses::ANNOTATION: held}));
            let status = json!({"conditions": [{"type": "Ready", "status": ready}]});
            api::decode::from_value(&json!({"metadata": {"annotations": annotations}, "status": status}))
                .unwrap()
        };
        let [up, down, old] = [node("True", Some("a,b")), node("Unknown", Some("c")), node("True", None)];

        assert_eq!(held(&[up.clone(), down.clone()]), Some(["a", "b"].into()));
        assert_eq!(held(&[up, old]), None);
        assert_eq!(held(&[down]), None);
    }

    #[test]
    fn an_address_is_misplaced_only_if_a_ready_node_has_its_subnet() {
        let lan = "subnets=192.0.2.0/24 fd00::/64";
        for (holder, ready, other, faults) in [
            ("192.0.2.200,subnets=198.51.100.0/24", "True", lan, 1),
            ("fd00::200,subnets=", "True", lan, 1),
            ("192.0.2.200,subnets=192.0.2.128/25", "True", lan, 0),
            ("203.0.113.1,subnets=198.51.100.0/24", "True", lan, 0),
            ("192.0.2.200,subnets=198.51.100.0/24", "Unknown", lan, 0),
            ("192.0.2.200,subnets=198.51.100.0/24", "True", "subnets=0.0.0.0/0", 0),
            // A node whose proxy has yet to run does not say where it is.
            ("192.0.2.200", "True", lan, 0),
        ] {
            let nodes = [("True", holder), (ready, other)].map(|(ready, held)| {
                let metadata = json!({"annotations": {held_addresses::ANNOTATION: held}});
                let status = json!({"conditions": [{"type": "Ready", "status": ready}]});
                api::decode::from_value::<Node>(&json!({"metadata": metadata, "status": status})).unwrap()
            });
            assert_eq!(misplaced_addresses(&nodes).len(), faults, "{holder} {ready} {other}");
        }
    }

    #[test]
    fn a_tenant_cannot_make_an_address_count_as_unheld() {
        for (labels, class, expected) in [
            (json!({}), None, 1),
            (json!({"service.kubernetes.io/service-proxy-name": "other"}), None, 0),
            (json!({}), Some("example.com/other"), 0),
        ] {
            let service: Service = api::decode::from_value(&json!({
                "metadata": {"labels": labels},
                "spec": {"type": "LoadBalancer", "loadBalancerClass": class},
                "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}},
            }))
            .unwrap();
            assert_eq!(announced(&service).count(), expected, "{labels} {class:?}");
        }
    }
}
