//! Gets a certificate through the CertificateSigningRequest API.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use client::{Client, Object};
use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::{CertificateSigningRequest, CertificateSigningRequestSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

const FIRST_POLL_INTERVAL: Duration = Duration::from_millis(25);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The built-in signers that a node uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signer {
    /// Approved by a control plane's agent for a token, and by the controller manager on renewal.
    KubeletClient,
    /// Approved by a control plane's agent.
    KubeletServing,
    /// For the proxy; approved by a control plane's agent.
    Client,
}

impl Signer {
    /// The `signerName` of a CSR.
    pub fn name(self) -> &'static str {
        match self {
            Self::KubeletClient => "kubernetes.io/kube-apiserver-client-kubelet",
            Self::KubeletServing => "kubernetes.io/kubelet-serving",
            Self::Client => "kubernetes.io/kube-apiserver-client",
        }
    }
}

/// Submits a PEM request and waits, without a limit, for the PEM certificate. Fails if it is denied.
pub(crate) async fn submit(client: &Client, prefix: &str, signer: Signer, request: &str) -> Result<String> {
    let usage = if signer == Signer::KubeletServing { "server auth" } else { "client auth" };
    let api = client.api::<CertificateSigningRequest>();
    let new = CertificateSigningRequest {
        metadata: ObjectMeta {
            generate_name: Some(prefix.chars().take(200).collect()),
            ..ObjectMeta::default()
        },
        spec: CertificateSigningRequestSpec {
            request: ByteString(request.into()),
            signer_name: signer.name().to_owned(),
            usages: Some(vec!["digital signature".to_owned(), usage.to_owned()]),
            ..Default::default()
        },
        status: None,
    };
    let key = api.create(&new).await.context("cannot create a CSR")?.key();
    let mut delay = FIRST_POLL_INTERVAL;
    loop {
        tokio::time::sleep(delay).await;
        delay = (delay * 3 / 2).min(MAX_POLL_INTERVAL);
        let object = api.get(&key).await?.with_context(|| format!("the CSR {} was deleted", key.name))?;
        let status = object.status.unwrap_or_default();
        if let Some(end) =
            status.conditions.iter().flatten().find(|one| matches!(&*one.type_, "Denied" | "Failed"))
        {
            bail!("the CSR {} is {}: {}", key.name, end.type_, end.message.as_deref().unwrap_or_default());
        }
        if let Some(certificate) = status.certificate.filter(|certificate| !certificate.0.is_empty()) {
            return Ok(String::from_utf8(certificate.0)?);
        }
    }
}
