//! Decides from the responses to probes whether a worker has the addresses that it requests.

use anyhow::{Result, bail};
use base64::prelude::{BASE64_STANDARD, Engine};
use wladm_host::cluster::address_proof::{PORT, Response};
use wladm_host::cluster::record::ClusterRecord;
use wladm_host::pki::certificate::Certificate;

use super::probes::Responses;
use super::request::{Request, key_digest};

/// Whether the node already serves a certificate of the cluster for all that it requests. It has no claim then if it
/// joined under 0.2.0, or if its Node was deleted.
pub(super) fn is_certified(request: &Request, responses: &Responses, cluster: &ClusterRecord) -> bool {
    let mut own = responses.values().filter_map(|response| issued_to_requester(request, response, cluster));
    own.any(|certificate| request.names().iter().all(|name| certificate.subject.addresses.contains(name)))
}

/// Fails if another host has one of the addresses or, in a hardened cluster, if the requester was not reached there.
pub(super) fn check(request: &Request, responses: &Responses, cluster: &ClusterRecord) -> Result<()> {
    let (node, is_certified) = (request.node()?, is_certified(request, responses, cluster));
    for (address, response) in responses {
        let cause = match response {
            Response::Certificate(der) if has_requested_key(request, der) => continue,
            _ if issued_to_requester(request, response, cluster).is_some() => continue,
            Response::Certificate(_) | Response::NoHandshake => "has another server",
            Response::Refused if is_certified => continue,
            Response::Refused => "refuses connections",
            Response::Unreachable if is_certified || !cluster.config.is_hardened() => continue,
            Response::Unreachable => "is unreachable",
            Response::Failed => "could not be probed for lack of descriptors or memory",
        };
        bail!(
            "{node} has not proved that it has the address {address}: seen from a control plane, TCP port {PORT} there \
             {cause}. Open that port, or run `{allow}` on a control plane, and try again",
            allow = command!("wladm address allow {} {}", node, address)
        );
    }
    Ok(())
}

fn has_requested_key(request: &Request, der: &[u8]) -> bool {
    x509_parser::parse_x509_certificate(der)
        .is_ok_and(|(_, leaf)| key_digest(leaf.public_key()) == request.key)
}

/// An expired certificate counts: it still says whom the cluster knew at the address.
fn issued_to_requester(
    request: &Request,
    response: &Response,
    cluster: &ClusterRecord,
) -> Option<Certificate> {
    let Response::Certificate(der) = response else { return None };
    let pem =
        format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", BASE64_STANDARD.encode(der));
    let (leaf, cas) = (Certificate::parse_all(&pem).ok()?.pop()?, Certificate::parse_all(&cluster.ca).ok()?);
    (leaf.subject.name == request.common_name && cas.iter().any(|ca| leaf.is_issued_by(ca))).then_some(leaf)
}
