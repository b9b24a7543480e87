//! Gets a client or serving certificate through a CertificateSigningRequest.

use std::time::Duration;

use anyhow::{Context, bail};
use client::{Client, Error, Object};
use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::{CertificateSigningRequest, CertificateSigningRequestSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use process::Backoff;
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};
use tracing::{debug, info};

use super::store::Identity;

const SIGNER: &str = "kubernetes.io/kube-apiserver-client-kubelet";
const SERVING_SIGNER: &str = "kubernetes.io/kubelet-serving";
/// How long a request may wait for approval before another is made.
const APPROVAL_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// The intervals at which a pending request is polled.
const POLL: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));

/// Requests a certificate for a new key, and waits until it is issued, denied or overdue. With `names` it is
/// a serving certificate for those.
pub(super) async fn certificate(
    client: &Client,
    node: &str,
    names: Option<Vec<String>>,
) -> anyhow::Result<Identity> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let created = client.api::<CertificateSigningRequest>().create(&request(&key, node, names)?).await;
    let created = created.context("cannot create a CertificateSigningRequest")?;
    info!(name = created.name(), "waiting for the CertificateSigningRequest to be approved");
    let issued = async {
        let certificate = tokio::time::timeout(APPROVAL_TIMEOUT, issued(client, &created)).await;
        Identity::new(
            certificate.context("it was not approved and signed in time")??,
            key.serialize_pem().into_bytes(),
        )
    };
    issued.await.with_context(|| format!("CertificateSigningRequest {}", created.name()))
}

fn request(
    key: &KeyPair,
    node: &str,
    names: Option<Vec<String>>,
) -> Result<CertificateSigningRequest, rcgen::Error> {
    let (signer, usage) =
        if names.is_some() { (SERVING_SIGNER, "server auth") } else { (SIGNER, "client auth") };
    let mut params = CertificateParams::new(names.unwrap_or_default())?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "system:nodes");
    params.distinguished_name.push(DnType::CommonName, format!("system:node:{node}"));
    Ok(CertificateSigningRequest {
        metadata: ObjectMeta { generate_name: Some("csr-".to_owned()), ..ObjectMeta::default() },
        spec: CertificateSigningRequestSpec {
            request: ByteString(params.serialize_request(key)?.pem()?.into_bytes()),
            signer_name: signer.to_owned(),
            usages: Some(["digital signature", usage].map(str::to_owned).into()),
            ..CertificateSigningRequestSpec::default()
        },
        status: None,
    })
}

async fn issued(client: &Client, created: &CertificateSigningRequest) -> anyhow::Result<Vec<u8>> {
    let mut delay = POLL.initial;
    loop {
        tokio::time::sleep(delay).await;
        delay = POLL.next(delay);
        let stored = match client.api::<CertificateSigningRequest>().get(&created.key()).await {
            Err(Error::Unreachable(error)) => {
                debug!(%error, "cannot read the CertificateSigningRequest");
                continue;
            }
            stored => stored?.context("it was deleted")?,
        };
        let status = stored.status.unwrap_or_default();
        let mut conditions = status.conditions.into_iter().flatten();
        if let Some(end) = conditions.find(|one| matches!(one.type_.as_str(), "Denied" | "Failed")) {
            bail!("{}: {}", end.type_, end.message.or(end.reason).unwrap_or_default());
        }
        if let Some(certificate) = status.certificate.filter(|pem| !pem.0.is_empty()) {
            return Ok(certificate.0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_serving_request_has_the_nodes_names_and_upstreams_signer() {
        use x509_parser::prelude::{FromDer, ParsedExtension, X509CertificationRequest};

        let names = ["n1", "10.0.0.1"].map(str::to_owned).into();
        let spec = request(&KeyPair::generate().unwrap(), "n1", Some(names)).unwrap().spec;
        assert_eq!(spec.signer_name, "kubernetes.io/kubelet-serving");
        assert_eq!(spec.usages.unwrap(), ["digital signature", "server auth"]);
        let pem = x509_parser::pem::parse_x509_pem(&spec.request.0).unwrap().1;
        let parsed = X509CertificationRequest::from_der(&pem.contents).unwrap().1;
        let mut extensions = parsed.requested_extensions().unwrap();
        assert!(extensions.any(
            |one| matches!(one, ParsedExtension::SubjectAlternativeName(all) if all.general_names.len() == 2)
        ));
    }
}
