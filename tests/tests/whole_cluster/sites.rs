//! Clusters in two sites: what NAT, a small MTU and a second subnet do to them, and what wladm says of it.

use std::net::SocketAddr;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::json;
use windlass_tests::lab::{binary, eventually, expect, rejected};

use crate::network::{IpFamily, Layout, RemoteSite, Uplink};
use crate::site::Site;
use crate::{nat, redis};

/// The commands of docs/install/several-places.md, as a bash script.
const PAGE_SCRIPT: &str = "WINDLASS_TEST_SEVERAL_PLACES";
const MASQUERADE_IPV4: &str = "nft 'table ip masquerading {
    chain outbound { type nat hook postrouting priority 100; oifname uplink masquerade random; }
}'";
const PATH_MTU: u16 = 1400;

#[test]
fn the_commands_of_the_manual_work() -> Result<()> {
    let script = std::env::var(PAGE_SCRIPT).context("run this as `cargo xtask whole-cluster`")?;
    let homes = ["worker1", "worker2"].map(|host| RemoteSite::new(Uplink::Nat, &[host]));
    let site = Site::boot_in(Layout { family: IpFamily::Ipv4, remote_sites: homes.into() }, 2, 2)?;

    let address = site.address("cp1").to_string();
    let (subnet, _) = address.rsplit_once('.').context("no IPv4 address")?;
    let path = format!("{}:{}", binary("").display(), std::env::var("PATH")?);
    let mut shell = Command::new("bash");
    shell.args(["-c", &script]).current_dir(site.path("")).env("HOME", site.path(""));
    shell.env("PATH", path).env("WLADM_LAB", &site.name).env("NET", subnet).env_remove("SUDO_UID");

    let status = shell.status()?;
    ensure!(status.success(), "a command of the page failed ({status})");
    site.finish(Ok(()))
}

#[test]
fn nat_is_found_in_ipv6() -> Result<()> {
    Site::boot_in(nat::layout(IpFamily::Ipv6), 1, 1)?.run(&[
        ("a worker behind NAT is stopped", nat::reject_apply),
        ("the remedy lets it join", join_with_wireguard),
    ])
}

/// The control plane's recorded address is IPv6, and VXLAN would run over IPv4.
#[test]
fn nat_is_found_in_the_second_family() -> Result<()> {
    let remote_sites = vec![RemoteSite::new(Uplink::Routed, &["worker1"])];
    Site::boot_in(Layout { family: IpFamily::DualIpv6First, remote_sites }, 1, 1)?.run(&[
        ("a new worker is stopped", |site| {
            site.network().on_router("worker1", MASQUERADE_IPV4)?;
            nat::reject_apply(site)
        }),
        ("without NAT it joins", |site| {
            site.network().on_router("worker1", "nft delete table ip masquerading")?;
            site.apply("--yes")?;
            site.ensure_ready()
        }),
        ("status names the NAT that appears later", |site| {
            site.network().on_router("worker1", MASQUERADE_IPV4)?;
            let remedy = ["behind NAT", "`podNetwork: wireguard`"];
            eventually("the cause", || rejected(site.lab().wladm_on("worker1", "status"), &remedy))?;
            eventually("the condition", || rejected(site.lab().wladm_on("cp1", "status"), &remedy))
        }),
    ])
}

/// The router stands in for a load balancer, and for a cloud's mapping of a public address. Both change the source.
#[test]
fn a_worker_with_a_route_may_join_through_a_translated_address() -> Result<()> {
    let remote_sites = vec![RemoteSite::new(Uplink::Routed, &["worker1"])];
    let mut site = Site::boot_in(Layout { family: IpFamily::Ipv4, remote_sites }, 1, 1)?;
    let control_plane = site.address("cp1");
    let [balancer, public] = [101, 102].map(|number| site.network().main_site_address(number));
    let rules = format!(
        "nft 'table ip frontend {{
            chain in {{ type nat hook prerouting priority -100; ip daddr {{ {balancer}, {public} }} dnat to {control_plane}; }}
            chain out {{ type nat hook postrouting priority 100; ct status dnat masquerade; }}
        }}'"
    );
    site.network().on_router("worker1", &rules)?;

    site.file["config"] = json!({ "extraSANs": [balancer], "publicAddresses": { "cp1": public } });
    site.file["hosts"].as_array_mut().map(Vec::pop);
    site.apply("--yes")?;
    let printed = site.lab().wladm_on("cp1", "token create")?;
    let (_, token) = printed.split_once("--token ").context("no token")?;
    let preflight = |server| site.lab().wladm_on("worker1", &format!("preflight {server} --token {token}"));
    preflight(balancer)?;
    preflight(public)?;

    site.shell("worker1", &format!("ip route add unreachable {control_plane}"))?;
    site.finish(rejected(preflight(public), &["behind NAT", "`podNetwork: wireguard`"]))
}

#[test]
fn a_narrow_link_to_another_subnet_works_in_ipv4() -> Result<()> {
    narrow_link(IpFamily::Ipv4)
}

#[test]
fn a_narrow_link_to_another_subnet_works_in_ipv6() -> Result<()> {
    narrow_link(IpFamily::Ipv6)
}

fn narrow_link(family: IpFamily) -> Result<()> {
    let remote = RemoteSite { mtu: Some(PATH_MTU), ..RemoteSite::new(Uplink::Routed, &["worker1"]) };
    Site::boot_in(Layout { family, remote_sites: vec![remote] }, 1, 1)?.run(&[
        ("the printed podMTU repairs the path", follow_mtu_remedy),
        ("load balancers stay in their subnet", reach_load_balancers),
        ("the remote host reboots", |site| {
            site.lab().wladm("node stop worker1")?;
            site.start("worker1")?;
            eventually("a healthy worker", || site.lab().wladm_on("worker1", "status"))?;
            eventually("Redis", || redis::writes(site)).map(drop)
        }),
    ])
}

fn join_with_wireguard(site: &mut Site) -> Result<()> {
    site.file["config"]["podNetwork"] = json!("wireguard");
    site.apply("--yes")?;
    site.ensure_ready()?;
    eventually("a healthy cluster", || site.lab().wladm_on("cp1", "status")).map(drop)
}

fn follow_mtu_remedy(site: &mut Site) -> Result<()> {
    let [first, last] = [110, 120].map(|number| site.network().main_site_address(number));
    site.file["config"]["loadBalancerRange"] = json!(format!("{first}-{last}"));
    // The join may already report the path.
    if let Err(error) = site.apply("--yes") {
        rejected(Err(error), &["podMTU: "])?;
    }

    let mtu = eventually("the remedy", || {
        let error = site.lab().wladm_on("worker1", "status").err().context("status passes")?.to_string();
        let (_, rest) = error.split_once("podMTU: ").with_context(|| error.clone())?;
        Ok(rest.split(|c: char| !c.is_ascii_digit()).next().unwrap_or_default().parse::<u16>()?)
    })?;
    // RFC 7348: VXLAN's headers take 50 bytes over IPv4, and 70 over IPv6.
    expect(&mtu.to_string(), &(PATH_MTU - if first.is_ipv4() { 50 } else { 70 }).to_string())?;

    site.file["config"]["podMTU"] = json!(mtu);
    site.apply("--yes")?;
    eventually("no difference", || site.apply("--check")).map(drop)
}

/// With six addresses, an election among all nodes would give one to the remote worker.
fn reach_load_balancers(site: &mut Site) -> Result<()> {
    site.lab().kubectl("cordon cp1")?;
    redis::deploy(site, "worker1")?;

    for name in (1..=6).map(|number| format!("balanced{number}")) {
        let spec = "{type: LoadBalancer, selector: {app: redis}, ports: [{port: 6379}]}";
        let service = format!("{{apiVersion: v1, kind: Service, metadata: {{name: {name}}}, spec: {spec}}}");
        site.lab().apply("default", &service)?;
        eventually(&name, || {
            let query = format!("get service {name} -o jsonpath={{.status.loadBalancer.ingress[0].ip}}");
            let address = SocketAddr::new(site.lab().kubectl(&query)?.parse()?, 6379);
            expect(&redis::request_at(address, &["ping"])?, "PONG")
        })?;
    }
    Ok(())
}
