//! Who may have which certificate. Each error is the message of a denial, and names the remedy.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::{Result, anyhow, bail, ensure};
use wladm_host::cluster::address_proof::Response;
use wladm_host::cluster::claims::{self, Claim, NodeIdentity};
use wladm_host::cluster::record::ClusterRecord;
use wladm_host::cluster::reserved;
use wladm_host::cluster::token::NodeScope;
use wladm_host::node::leaves::PROXY_USER;

use super::probes::Responses;
use super::request::Request;

/// Checks a node's request for the client certificate of its proxy, or of its ingress.
pub(super) fn proxy(request: &Request, node: &str) -> Result<()> {
    let ingress = wladm_host::cluster::ingress::proxy_user(node);
    let is_own = [PROXY_USER, &ingress].contains(&&*request.common_name);
    ensure!(
        is_own && request.group.is_none() && request.alt_names() == 0,
        "a node may ask only for the user {PROXY_USER} or {ingress}"
    );
    Ok(())
}

/// Returns the node name that a token's holder requests, if a worker may have that name at all.
pub(super) fn joining_name<'a>(request: &'a Request, cluster: &ClusterRecord) -> Result<&'a str> {
    let name = request.node()?;
    ensure!(request.alt_names() == 0, "a client certificate has no subjectAltNames");
    if let Err(error) = reserved::check_node_name(cluster, name) {
        bail!("{error}: join with another --name");
    }
    Ok(name)
}

/// A name that is taken goes only to the holder of its key, or of a token that was made for it.
pub(super) fn joining(
    request: &Request,
    scope: NodeScope,
    claim: Option<&Claim>,
    has_node: bool,
) -> Result<()> {
    let name = request.node()?;
    ensure!(scope != NodeScope::OtherNode, "this token was made for another node than {name}");
    let is_holder = claim.map_or(!has_node, |claim| claim.key == request.key);
    ensure!(
        is_holder || scope == NodeScope::ThisNode,
        "the name {name} is taken. If this host is that node or replaces it, join with the command that \
         `{create_token}` prints on a control plane; otherwise choose another --name",
        create_token = command!("wladm token create --node {}", name)
    );
    Ok(())
}

/// Checks what a serving certificate of `node` must satisfy regardless of other nodes.
pub(super) fn serving(request: &Request, node: &str, cluster: &ClusterRecord) -> Result<()> {
    ensure!(request.node()? == node, "the common name is not that of {node:?}");
    reserved::check_node_name(cluster, node)?;
    for name in &request.dns_names {
        ensure!(name == node, "the DNS name {name:?} is not the node's name");
        reserved::check_dns_name(cluster, name)?;
    }
    request.addresses.iter().try_for_each(|address| reserved::check_address(cluster, *address))
}

/// Whether the request is for no more than the node had before. Such a renewal does not depend on what other nodes
/// report, so none can block it. Fails if the node moves: it could collect certificates for all free addresses.
pub(super) fn is_renewal(request: &Request, claim: &Claim) -> Result<bool> {
    for address in request.addresses.difference(&claim.addresses) {
        if let Some(own) = claim.addresses.iter().find(|own| own.is_ipv4() == address.is_ipv4()) {
            return Err(moved(&claim.node, own, address));
        }
    }
    Ok(!claim.addresses.is_empty() && request.addresses.is_subset(&claim.addresses))
}

/// Fails if a node without a claim, which joined under 0.2.0, asks for none of the addresses that it reports.
pub(super) fn unmoved(request: &Request, node: &NodeIdentity) -> Result<()> {
    let reported: BTreeSet<IpAddr> = node.addresses().filter_map(|address| address.parse().ok()).collect();
    match (reported.first(), request.addresses.first()) {
        (Some(own), Some(address)) if reported.is_disjoint(&request.addresses) => {
            Err(moved(&node.metadata.name, own, address))
        }
        _ => Ok(()),
    }
}

/// The probed addresses at which no server presented a certificate.
pub(super) fn unproved(responses: &Responses) -> Vec<IpAddr> {
    let silent = responses.iter().filter(|(_, response)| !matches!(response, Response::Certificate(_)));
    silent.map(|(address, _)| *address).collect()
}

/// A worker behind NAT needs one unproved address in each IP family. More would let it collect free addresses.
pub(super) fn one_per_family(node: &str, unproved: &[IpAddr]) -> Result<()> {
    let ipv4 = unproved.iter().filter(|address| address.is_ipv4()).count();
    ensure!(
        ipv4 <= 1 && unproved.len() - ipv4 <= 1,
        "{node} has not proved that it has the addresses {}: request one in each IP family, or open TCP port 10250 \
         there to the control planes",
        wladm_host::text::comma_separated(unproved)
    );
    Ok(())
}

fn moved(node: &str, own: &IpAddr, address: &IpAddr) -> anyhow::Error {
    anyhow!(
        "{node} has the address {own}, not {address}; to let it move, run `{allow}` on a \
         control plane",
        allow = command!("wladm address allow {} {}", node, address)
    )
}

/// Fails if another node reports one of the request's names or addresses, or has a certificate for one.
pub(super) fn unused(request: &Request, nodes: &[NodeIdentity], claims: &[Claim]) -> Result<()> {
    ensure_free(claims::holder(request.node()?, &request.names(), nodes, claims))
}

/// Fails if another node has a certificate for one of the request's addresses.
pub(super) fn unclaimed(request: &Request, nodes: &[NodeIdentity], claims: &[Claim]) -> Result<()> {
    ensure_free(claims::claimant(request.node()?, &request.names(), nodes, claims))
}

fn ensure_free(holder: Option<(&str, String)>) -> Result<()> {
    if let Some((other, name)) = holder {
        bail!(
            "{name} belongs to the node {other}; if that is gone, run `{remove}`",
            remove = command!("wladm node remove {}", other)
        );
    }
    Ok(())
}
