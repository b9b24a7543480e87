//! Approves what the controller manager leaves to others: a node's serving certificate, and its proxy's.

use std::net::IpAddr;

use anyhow::{Context, Result, bail, ensure};
use client::{Client, ListOptions, Object, RawKind, Target};
use futures_util::StreamExt;
use k8s_openapi::api::certificates::v1::{CertificateSigningRequest, CertificateSigningRequestCondition};
use k8s_openapi::api::core::v1::Node;
use tracing::info;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::prelude::{FromDer, GeneralName, ParsedExtension};

use crate::cluster::csr::Signer;
use crate::cluster::record::Cluster;
use crate::node::leaves::PROXY_USER;
use crate::pki::Subject;
use crate::task::Current;

/// Decides requests until the watch ends. Every control plane does; the first write wins.
pub(super) async fn run(client: Client, current: Current) -> Result<()> {
    let mut events =
        client.watch(&Target::of::<CertificateSigningRequest>(), &ListOptions::default()).await?;
    while let Some(event) = events.next().await.transpose()? {
        if !matches!(event.kind, RawKind::Added | RawKind::Modified) {
            continue;
        }
        let mut request: CertificateSigningRequest = serde_json::from_slice(&event.object)?;
        let Some(node) = pending_node(&request) else { continue };
        let cluster = current.borrow().cluster.clone();
        let verdict = match subject(&request.spec.request.0) {
            Ok(subject) if request.spec.signer_name == Signer::Client.name() => check_proxy(&subject),
            Ok(subject) => {
                let options = ListOptions { resource_version: "0".to_owned(), ..ListOptions::default() };
                check_serving(&subject, &node, &cluster, &client.api().list("", &options).await?)
            }
            Err(error) => Err(error),
        };
        let (type_, message) = match verdict {
            Ok(()) => ("Approved", format!("{node} may have this certificate")),
            Err(error) => ("Denied", format!("{error:#}")),
        };
        info!(request = request.name(), type_, message);
        request.status.get_or_insert_default().conditions = Some(vec![CertificateSigningRequestCondition {
            type_: type_.to_owned(),
            status: "True".to_owned(),
            reason: Some("WindlassAgent".to_owned()),
            message: Some(message),
            ..Default::default()
        }]);
        match client.api().update_part("approval", &request).await {
            Err(error) if !error.is_conflict() && !error.is_not_found() => return Err(error.into()),
            _ => {}
        }
    }
    Ok(())
}

/// The node that sent a request, if the request is undecided and for one of the two signers.
fn pending_node(request: &CertificateSigningRequest) -> Option<String> {
    let (spec, status) = (&request.spec, request.status.as_ref());
    let is_pending = status.and_then(|status| status.conditions.as_ref()).is_none_or(Vec::is_empty);
    let is_ours = [Signer::KubeletServing, Signer::Client].iter().any(|one| one.name() == spec.signer_name);
    let is_node = spec.groups.iter().flatten().any(|group| group == "system:nodes");
    let node = spec.username.as_deref()?.strip_prefix("system:node:")?;
    (is_pending && is_ours && is_node).then(|| node.to_owned())
}

/// Fails on anything in a PEM request that a [`Subject`] cannot express. The signer checks its signature.
fn subject(pem: &[u8]) -> Result<Subject> {
    let (_, pem) = x509_parser::pem::parse_x509_pem(pem)?;
    let (_, request) = X509CertificationRequest::from_der(&pem.contents)?;
    let name = &request.certification_request_info.subject;
    let common_name = name.iter_common_name().next().context("the subject has no common name")?.as_str()?;
    let group = name.iter_organization().next().map(|group| group.as_str()).transpose()?;
    let expected = 1 + usize::from(group.is_some());
    ensure!(name.iter_attributes().count() == expected, "the subject has more than a name and a group");
    let mut subject = Subject::user(common_name, group);
    for extension in request.requested_extensions().into_iter().flatten() {
        let ParsedExtension::SubjectAlternativeName(names) = extension else { continue };
        for name in &names.general_names {
            subject.addresses.push(match *name {
                GeneralName::DNSName(name) => name.to_owned(),
                GeneralName::IPAddress(&[a, b, c, d]) => IpAddr::from([a, b, c, d]).to_string(),
                GeneralName::IPAddress(bytes) => IpAddr::from(<[u8; 16]>::try_from(bytes)?).to_string(),
                _ => bail!("the subjectAltName {name} is neither a DNS name nor an IP address"),
            });
        }
    }
    Ok(subject)
}

fn check_proxy(subject: &Subject) -> Result<()> {
    ensure!(*subject == Subject::user(PROXY_USER, None), "a node may ask only for the user {PROXY_USER}");
    Ok(())
}

/// The CA is the API servers' too, so a node must not get a name by which it could pass for one, or for another node.
fn check_serving(subject: &Subject, node: &str, cluster: &Cluster, nodes: &[Node]) -> Result<()> {
    ensure!(subject.name == format!("system:node:{node}"), "the common name is not that of {node}");
    let mut taken = cluster.shared_api_names();
    // Whoever asks in a control plane's name is not that host: those sign their own.
    taken.extend(cluster.control_planes.iter().flat_map(|one| [one.name.clone(), one.address.to_string()]));
    let covers = |pattern: &str, name: &str| {
        pattern == name || pattern.strip_prefix("*.").is_some_and(|domain| name.ends_with(domain))
    };
    for name in &subject.addresses {
        let name = match name.parse::<IpAddr>().map(|address| address.to_canonical()) {
            Ok(address) => {
                let is_special = address.is_loopback() || address.is_unspecified();
                let is_internal = cluster.config.ranges().any(|range| range.contains(&address));
                ensure!(!is_special && !is_internal, "{address} cannot be a node's address");
                address.to_string()
            }
            Err(_) => {
                ensure!(name == node, "the DNS name {name} is not the node's name");
                name.clone()
            }
        };
        ensure!(!taken.iter().any(|one| covers(one, &name)), "{name} belongs to the control plane");
        let has_it =
            |other: &&Node| other.name() != node && crate::cluster::addresses(other).any(|one| one == name);
        if let Some(other) = nodes.iter().find(has_it) {
            bail!(
                "{name} belongs to the node {0}; if that is gone, run `wladm node remove {0}`",
                other.name()
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::Host;

    /// As the approver reads it from a request.
    fn requested(name: &str, group: Option<&str>, addresses: &[&str]) -> Subject {
        let addresses = addresses.iter().map(|one| (*one).to_owned()).collect();
        let pem =
            Subject { addresses, ..Subject::user(name, group) }.request(&crate::pki::new_key().unwrap());
        subject(pem.unwrap().as_bytes()).unwrap()
    }

    #[test]
    fn a_node_gets_a_serving_certificate_for_itself_alone() {
        let mut cluster = Host::example("/".as_ref()).cluster;
        cluster.config.extra_sans = vec!["*.api.example.com".to_owned(), "192.0.2.100".to_owned()];
        let other = serde_json::json!({
            "metadata": { "name": "w2" }, "status": { "addresses": [{ "type": "InternalIP", "address": "192.0.2.22" }] },
        });
        let nodes = [serde_json::from_value(other).unwrap()];
        let check = |node: &str, names: &[&str]| {
            let subject = requested(&format!("system:node:{node}"), Some("system:nodes"), names);
            check_serving(&subject, node, &cluster, &nodes)
        };
        check("w1", &["w1", "192.0.2.21", "fd00::21"]).unwrap();
        check("w2", &["w2", "192.0.2.22"]).unwrap();
        for name in
            ["w2", "192.0.2.22", "192.0.2.11", "192.0.2.100", "10.96.0.1", "127.0.0.2", "::ffff:127.0.0.1"]
        {
            assert!(check("w1", &["w1", name]).is_err(), "{name}");
        }
        for node in ["cp1", "kubernetes", "localhost", "a.api.example.com"] {
            assert!(check(node, &[node]).is_err(), "{node}");
        }
        let foreign = requested("system:node:w2", Some("system:nodes"), &["w1"]);
        assert!(check_serving(&foreign, "w1", &cluster, &nodes).is_err());
    }

    #[test]
    fn the_only_client_certificate_is_the_proxys() {
        check_proxy(&requested(PROXY_USER, None, &[])).unwrap();
        assert!(check_proxy(&requested("admin", None, &[])).is_err());
        assert!(check_proxy(&requested(PROXY_USER, Some("system:masters"), &[])).is_err());
        assert!(check_proxy(&requested(PROXY_USER, None, &["kubernetes"])).is_err());
    }
}
