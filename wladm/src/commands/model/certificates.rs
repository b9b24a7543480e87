//! The certificates on a host's disk: how they are read, and when they are a difference.

use anyhow::Result;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use super::observed::Member;
use super::{Change, Difference, Repair};
use crate::node::host::Host;
use crate::node::leaves::{self, KUBELET_CLIENT, RenewalReason};
use crate::pki::certificate::Certificate;
use crate::pki::keys::{CAS, CLUSTER_CA};

/// From how long before its expiry a CA should be rotated, which no agent does.
const CA_NOTICE: SignedDuration = SignedDuration::from_hours(365 * 24);
/// Renewals begin with a third of the lifetime left. With the lifetime divided by this, they are overdue.
pub(super) const OVERDUE_DIVISOR: u32 = 6;

/// A CA or a leaf.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct HostCertificate {
    pub name: String,
    /// `None` if it is unreadable.
    pub not_after: Option<Timestamp>,
    pub issuer: String,
    /// The words for `wladm certs check`.
    pub status: String,
    /// Why it cannot be used.
    pub problem: Option<String>,
    /// Whether it should have been replaced by now.
    pub is_overdue: bool,
}

/// Reads the CAs and leaves that `host` needs.
pub(crate) fn of_host(host: &Host, now: Timestamp) -> Vec<HostCertificate> {
    let mut all = Vec::new();
    for name in CAS.into_iter().filter(|name| host.machine.control_plane || *name == CLUSTER_CA) {
        let bundle = leaves::bundle(host, name).and_then(|bundle| {
            if host.machine.control_plane {
                host.keys()?.ca(name)?;
            }
            Ok(bundle)
        });
        match bundle {
            Ok(bundle) => all.extend(bundle.iter().enumerate().map(|(index, ca)| HostCertificate {
                is_overdue: index == 0 && now > ca.not_after - CA_NOTICE,
                ..HostCertificate::new(
                    name,
                    ca,
                    now,
                    Ok(if index == 0 { "signing CA" } else { "trusted CA" }),
                )
            })),
            Err(error) => all.push(HostCertificate::unreadable(name, &error)),
        }
    }
    for leaf in leaves::required_by(host) {
        let own = match leaf.chain(host) {
            Ok(mut chain) => chain.swap_remove(0),
            Err(error) => {
                all.push(HostCertificate::unreadable(leaf.name, &error));
                continue;
            }
        };
        let bundle = leaves::bundle(host, leaf.ca).unwrap_or_default();
        let reason = leaf.renewal_reason(host, now).unwrap_or_default();
        let status = match reason {
            _ if !bundle.iter().any(|ca| own.is_issued_by(ca)) => Err("untrusted"),
            Some(RenewalReason::Subject) => Ok("names differ"),
            Some(_) => Ok("renewal due"),
            None => Ok("valid"),
        };
        let is_overdue =
            reason.is_some() && now > own.not_after - host.cluster.config.lifetime() / OVERDUE_DIVISOR;
        all.push(HostCertificate { is_overdue, ..HostCertificate::new(leaf.name, &own, now, status) });
    }
    all
}

/// The pins of the CAs in a PEM bundle; none if it is damaged.
pub(crate) fn pins(bundle: &[u8]) -> Vec<String> {
    let cas = process::tls::certificates(bundle).unwrap_or_default();
    cas.iter().filter_map(|ca| crate::pki::pin(ca).ok()).collect()
}

/// The fault of a worker that cannot prove who it is, and so cannot renew its certificates.
pub(super) fn lockout(member: &Member) -> Option<Difference> {
    let own = member.certificates.iter().find(|one| one.name == KUBELET_CLIENT && !member.control_plane)?;
    let cause = format!("the worker is locked out: {}", own.problem.as_ref()?);
    let remedy = format!("run `wladm apply`. Without a cluster file, {}", readmission(&member.name));
    Some(Difference::fault("LockedOut", cause, remedy).with(Repair::Step(Change::Readmit)))
}

pub(super) fn readmission(worker: &str) -> String {
    format!(
        "run `{create_token}` on a control plane, and the command that it prints on {worker}",
        create_token = command!("wladm token create --node {}", worker)
    )
}

impl HostCertificate {
    pub(super) fn difference(&self) -> Option<Difference> {
        let is_ca = CAS.contains(&self.name.as_str());
        let remedy =
            if is_ca { "run `wladm certs rotate-ca` on a control plane" } else { "run `wladm certs renew`" };
        match (&self.problem, self.not_after) {
            (Some(problem), None) if is_ca => Some(Difference::fault(
                "CAUnreadable",
                problem,
                "copy that file from another control plane, or run `wladm restore`",
            )),
            // An earlier release or configuration needs fewer leaves. A service that lacks one is a fault of its own.
            (Some(problem), None) => Some(Difference::drift("CertificateUnreadable", problem, remedy)),
            (Some(problem), _) => {
                let remedy = format!("if the host's clock is right, {remedy}");
                Some(
                    Difference::fault("CertificateInvalid", format!("the certificate {problem}"), remedy)
                        .with(Repair::Wait),
                )
            }
            (None, end) => end.filter(|_| self.is_overdue).map(|end| {
                Difference::drift(
                    "CertificateExpiring",
                    format!("the certificate {} expires at {end}", self.name),
                    remedy,
                )
            }),
        }
    }

    fn new(name: &str, certificate: &Certificate, now: Timestamp, status: Result<&str, &str>) -> Self {
        let status = match status {
            _ if now > certificate.not_after => Err("expired"),
            _ if now < certificate.not_before => Err("not valid yet"),
            status => status,
        };
        let (Ok(words) | Err(words)) = status;
        Self {
            name: name.to_owned(),
            not_after: Some(certificate.not_after),
            issuer: certificate.issuer.clone(),
            status: words.to_owned(),
            problem: status.err().map(|problem| format!("{name} is {problem}")),
            is_overdue: false,
        }
    }

    fn unreadable(name: &str, error: &anyhow::Error) -> Self {
        let [name, issuer, status] = [name, "-", "unreadable"].map(str::to_owned);
        Self { name, issuer, status, problem: Some(format!("{error:#}")), ..Self::default() }
    }
}
