//! The certificates on a host's disk: how they are read, and when they fail the health check.

use anyhow::Result;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use super::Failure;
use crate::node::host::Host;
use crate::node::leaves::{self, RenewalReason};
use crate::pki::certificate::Certificate;
use crate::pki::keys::{CAS, CLUSTER_CA};

/// From how long before its expiry a CA should be rotated, which no agent does.
const CA_NOTICE: SignedDuration = SignedDuration::from_hours(365 * 24);
/// Renewals begin with a third of the lifetime left. With the lifetime divided by this, they are overdue.
pub const OVERDUE_DIVISOR: u32 = 6;

/// A CA or a leaf.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct HostCertificate {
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
pub fn of_host(host: &Host, now: Timestamp) -> Vec<HostCertificate> {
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

impl HostCertificate {
    /// A missing leaf is no failure: an earlier release or configuration needs fewer, and a service that lacks one
    /// fails its own check.
    pub fn failure(&self) -> Option<Failure> {
        let problem = self.problem.as_ref()?;
        if self.not_after.is_some() {
            let remedy = format!("if the host's clock is right, {}", self.renewal());
            return Some(Failure::new("CertificateInvalid", format!("the certificate {problem}"), remedy));
        }

        let remedy = "copy that file from another control plane, or run `wladm restore`";
        self.is_ca().then(|| Failure::new("CAUnreadable", problem, remedy))
    }

    /// The remedy that replaces the certificate.
    pub fn renewal(&self) -> &'static str {
        if self.is_ca() {
            "run `wladm certs rotate-ca` on a control plane"
        } else {
            "run `wladm certs renew`"
        }
    }

    fn is_ca(&self) -> bool {
        CAS.contains(&self.name.as_str())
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
