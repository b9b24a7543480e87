//! When the certificates on a host's disk are a difference.

pub(crate) use wladm_host::health::certificates::{HostCertificate, OVERDUE_DIVISOR, of_host};
use wladm_host::node::leaves::KUBELET_CLIENT;

use super::observed::Member;
use super::{Change, Difference, Repair};

/// The pins of the CAs in a PEM bundle; none if it is damaged.
pub(crate) fn pins(bundle: &[u8]) -> Vec<String> {
    let cas = process::tls::certificates(bundle).unwrap_or_default();
    cas.iter().filter_map(|ca| wladm_host::pki::pin(ca).ok()).collect()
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

pub(super) fn difference(certificate: &HostCertificate) -> Option<Difference> {
    let HostCertificate { name, problem, not_after, is_overdue, .. } = certificate;
    if let Some(failure) = certificate.failure() {
        let repair = if not_after.is_some() { Repair::Wait } else { Repair::Manual };
        return Some(Difference::from(failure).with(repair));
    }

    let remedy = certificate.renewal();
    if let Some(problem) = problem {
        return Some(Difference::drift("CertificateUnreadable", problem, remedy));
    }
    let end = not_after.filter(|_| *is_overdue)?;
    Some(Difference::drift("CertificateExpiring", format!("the certificate {name} expires at {end}"), remedy))
}
