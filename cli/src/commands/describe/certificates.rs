//! ClusterTrustBundles and PodCertificateRequests.

use jiff::Timestamp;
use serde_json::Value;
use x509_parser::pem::Pem;

use super::text::{ANNOTATIONS, CREATED, HEAD, LABELS, NAME, PrefixWriter, format};
use crate::lookup::Lookup;
use crate::time::span;

pub(super) fn trust_bundle(text: &mut PrefixWriter, bundle: &Value) {
    text.lines(0, bundle, &[NAME, LABELS, ANNOTATIONS, CREATED, "Signer:\t{spec.signerName|<none>}"]);
    certificates(text, "Certificates", bundle.text("spec.trustBundle"));
}

pub(super) fn pod_certificate_request(text: &mut PrefixWriter, request: &Value) {
    text.lines(0, request, &[HEAD, &[CREATED]].concat());
    let spec = [
        "Signer:\t{signerName}",
        "Pod:\t{podName}",
        "Service Account:\t{serviceAccountName}",
        "Node:\t{nodeName}",
        "Unverified User Annotations:\t{annotations unverifiedUserAnnotations}",
    ];
    text.lines(0, &request["spec"], &spec);
    if request.has("spec.maxExpirationSeconds") {
        text.field(0, "Max Duration", &span(request.number("spec.maxExpirationSeconds")));
    }

    let state = ["Issued", "Denied", "Failed"].into_iter().find(|state| request.is(state));
    text.field(0, "Status", state.unwrap_or("Pending"));
    let times = [
        "Not Before:\t{time notBefore?}",
        "Begin Refresh At:\t{time beginRefreshAt?}",
        "Not After:\t{time notAfter?}",
    ];
    text.lines(0, &request["status"], &times);
    certificates(text, "Certificate Chain", request.text("status.certificateChain"));
    text.conditions(request);
}

/// Adds a table with a row for each PEM block.
fn certificates(text: &mut PrefixWriter, title: &str, pem: &str) {
    if pem.is_empty() {
        return text.field(0, title, "<none>");
    }

    text.line(0, &format!("{title}:"));
    text.headings(1, "Subject\tIssuer\tNot After");
    for block in Pem::iter_from_buffer(pem.as_bytes()) {
        let row = block.ok().as_ref().and_then(row);
        text.line(1, row.as_deref().unwrap_or("<invalid>"));
    }
}

fn row(block: &Pem) -> Option<String> {
    let certificate = block.parse_x509().ok()?;
    let end = Timestamp::from_second(certificate.validity().not_after.timestamp()).ok()?;

    // A name must not add rows or columns.
    let names = [certificate.subject(), certificate.issuer()];
    let [subject, issuer] = names.map(|name| name.to_string().replace(['\t', '\n'], " "));
    Some(format!("{subject}\t{issuer}\t{}", format("time", &end.to_string().into())))
}
