//! Creates one PodCertificateRequest, and watches it until its signer has decided.

use client::{
    Client, ListOptions, Object, Raw, RawKind, ReflectorEvent, Target, WriteOptions, list_and_watch,
};
use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1beta1::{PodCertificateRequest, PodCertificateRequestStatus};
use k8s_openapi::api::core::v1::{Node, Pod, PodCertificateProjection, ServiceAccount};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, ObjectMeta};
use serde::Deserialize;
use serde_json::json;
use sha2::{Digest, Sha256};
use tokio::sync::oneshot;

use crate::cluster::key_in_namespace;
use crate::error::{Context, Result};
use crate::spec;

/// The request for one key of a source.
pub(super) struct Request<'a> {
    pub(super) client: &'a Client,
    pub(super) pod: &'a Pod,
    pub(super) source: &'a PodCertificateProjection,
    /// PKCS #10 in DER.
    pub(super) stub: &'a [u8],
}

/// The parts of a stored request that the kubelet reads. v1 has the status of v1beta1.
#[derive(Deserialize)]
pub(super) struct Stored {
    pub(super) metadata: ObjectMeta,
    #[serde(default)]
    pub(super) status: PodCertificateRequestStatus,
}

impl Stored {
    /// The signer's decision. A request has at most one, and keeps it.
    pub(super) fn decision(&self) -> Option<&Condition> {
        let mut conditions = self.status.conditions.iter().flatten();
        conditions.find(|condition| matches!(condition.type_.as_str(), "Issued" | "Denied" | "Failed"))
    }
}

impl Request<'_> {
    /// The name follows from the key, so that a create whose response was lost leads to no second request.
    pub(super) fn name(&self) -> String {
        let digest: String =
            Sha256::digest(self.stub)[..8].iter().map(|byte| format!("{byte:02x}")).collect();
        format!("req-{digest}")
    }

    /// Creates the request. Returns false if it exists already.
    pub(super) async fn create(&self, node: &Node) -> Result<bool> {
        let name = spec::of(self.pod).service_account_name.as_deref().unwrap_or("default");
        let account = self.client.api::<ServiceAccount>().get(&key_in_namespace(self.pod, name)).await;
        let account = account.context("while fetching service account")?;
        let account = account.ok_or_else(|| format!("service account {name:?} not found"))?;

        let PodCertificateProjection {
            signer_name,
            max_expiration_seconds,
            user_annotations,
            // `keys`.
            key_type: _,
            // `payload`.
            certificate_chain_path: _,
            credential_bundle_path: _,
            key_path: _,
        } = self.source;
        let owner =
            json!({"apiVersion": "v1", "kind": "Pod", "name": self.pod.name(), "uid": self.pod.uid()});
        let request = json!({
            "apiVersion": "certificates.k8s.io/v1",
            "kind": "PodCertificateRequest",
            "metadata": {"name": self.name(), "namespace": self.pod.namespace(), "ownerReferences": [owner]},
            "spec": {
                "signerName": signer_name,
                "podName": self.pod.name(),
                "podUID": self.pod.uid(),
                "serviceAccountName": account.name(),
                "serviceAccountUID": account.uid(),
                "nodeName": node.name(),
                "nodeUID": node.uid(),
                "maxExpirationSeconds": max_expiration_seconds,
                "stubPKCS10Request": ByteString(self.stub.to_vec()),
                "unverifiedUserAnnotations": user_annotations,
            },
        });
        match self
            .client
            .create(&self.collection(), request.to_string().into(), &WriteOptions::default())
            .await
        {
            Err(error) if error.is_already_exists() => Ok(false),
            created => created.map(|_| true).context("while creating PodCertificateRequest"),
        }
    }

    /// Waits until the request has a decision. Fails if it is deleted before that.
    pub(super) async fn decided(&self, node: &str) -> Result<Stored> {
        // The Node authorizer allows only a watch that names the node.
        let fields = format!("spec.nodeName={node},metadata.name={}", self.name());
        let options = ListOptions { fields, ..ListOptions::default() };
        let collection = self.collection();

        let (sender, receiver) = oneshot::channel();
        let mut sender = Some(sender);
        let on_event = move |event| {
            let json = match event {
                ReflectorEvent::Replaced(mut items, _) => items.pop(),
                ReflectorEvent::Changed(event) => (event.kind != RawKind::Deleted).then_some(event.object),
            };
            if let Some(outcome) = outcome(json.as_ref())
                && let Some(sender) = sender.take()
            {
                _ = sender.send(outcome);
            }
        };
        tokio::select! {
            Ok(outcome) = receiver => outcome,
            () = list_and_watch(self.client, &collection, &options, on_event) => Err("the watch has ended".into()),
        }
    }

    fn collection(&self) -> Target {
        let collection = Target { version: "v1".to_owned(), ..Target::of::<PodCertificateRequest>() };
        collection.in_namespace(self.pod.namespace())
    }
}

/// What a version of the request means; `None` while it is pending.
fn outcome(json: Option<&Raw>) -> Option<Result<Stored>> {
    let Some(json) = json else { return Some(Err("the PodCertificateRequest was deleted".into())) };
    match client::decode::<Stored>(json) {
        Ok(stored) => stored.decision().is_some().then_some(Ok(stored)),
        Err(error) => Some(Err(error.into())),
    }
}
