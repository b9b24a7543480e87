//! `CertificateApproval`, `CertificateSigning`, `ClusterTrustBundleAttest` and `CertificateSubjectRestriction`.

use api::json::JsonExt;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use x509_parser::asn1_rs::Tag;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::pem::parse_x509_pem;
use x509_parser::prelude::FromDer;
use x509_parser::x509::AttributeTypeAndValue;

use super::{Attributes, Context, Operation, Outcome, Plugin};
use crate::registry::meta::changes_only_collected;

const GROUP: &str = "certificates.k8s.io";
const REQUESTS: &str = "certificatesigningrequests";

/// The X.509 subject of a CSR.
pub(super) struct Subject {
    pub(super) common_name: String,
    pub(super) organizations: Vec<String>,
}

/// Reads the `spec.request` of a CertificateSigningRequest.
pub(super) fn subject(request: &Value) -> Result<Subject, String> {
    let pem = STANDARD.decode(request["spec"]["request"].str()).map_err(|error| error.to_string())?;
    let (_, pem) =
        parse_x509_pem(&pem).map_err(|_| "PEM block type must be CERTIFICATE REQUEST".to_owned())?;
    let (_, parsed) = X509CertificationRequest::from_der(&pem.contents).map_err(|error| error.to_string())?;
    let subject = &parsed.certification_request_info.subject;
    // Of several common names the last counts, as in authentication.
    let common_name = subject.iter_common_name().last().map(decode).transpose()?.unwrap_or_default();
    Ok(Subject {
        common_name,
        organizations: subject.iter_organization().map(decode).collect::<Result<_, _>>()?,
    })
}

/// Decodes every ASN.1 string type that upstream's components accept, so that none can hide a group.
fn decode(attribute: &AttributeTypeAndValue<'_>) -> Result<String, String> {
    let bytes = attribute.as_slice();
    match attribute.attr_value().tag() {
        Tag::TeletexString => Ok(bytes.iter().copied().map(char::from).collect()),
        Tag::BmpString => {
            let units: Vec<_> = bytes.as_chunks().0.iter().copied().map(u16::from_be_bytes).collect();
            Ok(String::from_utf16_lossy(&units).trim_end_matches('\0').to_owned())
        }
        _ => attribute.as_str().map(str::to_owned).map_err(|error| error.to_string()),
    }
}

/// Requires a permission on the signer to update a CSR's subresource.
pub(super) struct SignerPermission {
    subresource: &'static str,
    verb: &'static str,
}

pub(super) const APPROVAL: SignerPermission = SignerPermission { subresource: "approval", verb: "approve" };
pub(super) const SIGNING: SignerPermission = SignerPermission { subresource: "status", verb: "sign" };

impl Plugin for SignerPermission {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        let part = attributes.is_of(GROUP, REQUESTS) && attributes.subresource == self.subresource;
        part && attributes.operation == Operation::Update
    }

    async fn validate(&self, context: &Context, attributes: &Attributes<'_>, request: &Value) -> Outcome {
        let old = attributes.old.unwrap_or(request);
        let same = |field: &str| old["status"].get(field) == request["status"].get(field);
        if self.subresource == "status" && same("certificate") && same("conditions") {
            return Ok(());
        }
        let signer = old["spec"]["signerName"].str();
        if context.authorizer.may_use_signer(attributes.user, self.verb, signer).await? {
            return Ok(());
        }
        let why = format!("user not permitted to {} requests with signerName {signer:?}", self.verb);
        Err(attributes.forbidden(request, why))
    }
}

/// Requires the permission to `attest` for the signer of a ClusterTrustBundle.
pub(super) struct ClusterTrustBundleAttest;

impl Plugin for ClusterTrustBundleAttest {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        attributes.is(GROUP, "clustertrustbundles") && attributes.writes()
    }

    async fn validate(&self, context: &Context, attributes: &Attributes<'_>, bundle: &Value) -> Outcome {
        let signer = bundle["spec"]["signerName"].str();
        if signer.is_empty()
            || attributes.old.is_some_and(|old| changes_only_collected(bundle, old))
            || context.authorizer.may_use_signer(attributes.user, "attest", signer).await?
        {
            return Ok(());
        }
        Err(attributes.forbidden(bundle, format!("user not permitted to attest for signerName {signer:?}")))
    }
}

/// Rejects client CSRs for the group `system:masters`.
pub(super) struct CertificateSubjectRestriction;

impl Plugin for CertificateSubjectRestriction {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        attributes.is(GROUP, REQUESTS) && attributes.operation == Operation::Create
    }

    async fn validate(&self, _context: &Context, attributes: &Attributes<'_>, request: &Value) -> Outcome {
        const SIGNER: &str = "kubernetes.io/kube-apiserver-client";
        if request["spec"]["signerName"].str() != SIGNER {
            return Ok(());
        }
        match subject(request) {
            Err(error) => Err(attributes.forbidden(request, format!("failed to parse CSR: {error}"))),
            Ok(subject) if subject.organizations.iter().any(|group| group == "system:masters") => {
                let why = format!("use of {SIGNER} signer with system:masters group is not allowed");
                Err(attributes.forbidden(request, why))
            }
            Ok(_) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, DnValue, KeyPair};
    use serde_json::json;

    use super::*;

    #[test]
    fn no_string_type_hides_a_group_and_the_last_common_name_counts() {
        const MASTERS: &str = "system:masters";
        for group in [
            DnValue::Utf8String(MASTERS.to_owned()),
            DnValue::TeletexString(MASTERS.try_into().unwrap()),
            DnValue::BmpString(MASTERS.try_into().unwrap()),
        ] {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, "first");
            params.distinguished_name.push(DnType::CustomDnType(vec![2, 5, 4, 3]), "last");
            params.distinguished_name.push(DnType::OrganizationName, group);
            let pem = params.serialize_request(&KeyPair::generate().unwrap()).unwrap().pem().unwrap();
            let found = subject(&json!({"spec": {"request": STANDARD.encode(pem)}})).unwrap();
            assert_eq!(found.common_name, "last");
            assert_eq!(found.organizations, [MASTERS]);
        }
    }
}
