//! A node requests certificates only for its own pods, and only from signers that those pods name. Signers trust the
//! names and UIDs in a PodCertificateRequest because of these checks.

use api::json::JsonExt;
use api::pod::MIRROR_ANNOTATION;
use serde_json::Value;

use super::{CheckResult, NodeWrite, reject, runs_on};
use crate::admission::Operation;
use crate::error::{Error, GroupResource};
use crate::request::Access;
use crate::storage::Object;

/// Lets a node use a signer that the pod does not name.
const SIGNER_VERB: &str = "request-serviceaccounts-podcertificate-signer";

impl NodeWrite<'_> {
    /// As upstream, a missing object or a wrong UID gives 500 rather than 403, on which a kubelet tries again.
    pub(super) async fn check_certificate_request(&self) -> Result<CheckResult, Error> {
        let (attributes, node) = (self.attributes, self.node);
        if attributes.operation != Operation::Create {
            return Ok(reject(format!("unexpected operation {}", attributes.operation.name())));
        }
        let spec = |field: &str| self.object["spec"][field].str();
        let pod_key = format!("{}/{}", attributes.namespace, spec("podName"));
        let mismatch = |why: String| format!("PodCertificateRequest for pod {pod_key:?} {why}");

        if spec("nodeName") != node {
            return Ok(reject(format!(
                "PodCertificateRequest.Spec.NodeName={:?}, which is not the requesting node {node:?}",
                spec("nodeName")
            )));
        }
        let named = spec("nodeUID");
        let uid =
            self.uid_of("nodes", "", node, named).await.map_err(|error| missing("node", node, error))?;
        if uid != named {
            let why = format!("names node UID {named:?}, inconsistent with the running node ({uid:?})");
            return Err(Error::Opaque(mismatch(why)));
        }

        let named = spec("podUID");
        let pod = self.existing_pod(spec("podName"), Some(named)).await;
        let pod = pod.map_err(|error| missing("pod", &pod_key, error))?;
        let uid = pod["metadata"]["uid"].str();
        if uid != named {
            let why = format!("contains pod UID ({named:?}) which differs from running pod {uid:?}");
            return Err(Error::Opaque(mismatch(why)));
        }
        if !runs_on(&pod, node) {
            return Ok(reject(format!(
                "pod {pod_key:?} is not running on node {node:?} named in the PodCertificateRequest"
            )));
        }
        if pod["metadata"]["annotations"].get(MIRROR_ANNOTATION).is_some() {
            return Ok(reject(format!("pod {pod_key:?} is a mirror pod")));
        }

        let account = pod["spec"]["serviceAccountName"].str();
        if spec("serviceAccountName") != account {
            return Ok(reject(mismatch(format!(
                "contains serviceAccountName ({:?}) that differs from running pod ({account:?})",
                spec("serviceAccountName")
            ))));
        }
        let named = spec("serviceAccountUID");
        let account_key = format!("{}/{account}", attributes.namespace);
        let uid = self.uid_of("serviceaccounts", attributes.namespace, account, named).await;
        let uid = uid.map_err(|error| missing("service account", &account_key, error))?;
        if uid != named {
            return Err(Error::Opaque(mismatch(format!(
                "names service account UID {named:?}, which differs from the running service account ({uid:?})"
            ))));
        }

        self.check_signer(&pod, &pod_key, spec("signerName")).await
    }

    async fn check_signer(&self, pod: &Value, pod_key: &str, signer: &str) -> Result<CheckResult, Error> {
        if mounts_signer(pod, signer) {
            return Ok(Ok(()));
        }

        let (resource, user) = (self.attributes.resource, self.attributes.user);
        // RBAC would take a slash for the start of a subresource.
        let permission = Access {
            namespace: self.attributes.namespace.to_owned(),
            name: pod["spec"]["serviceAccountName"].str().to_owned(),
            ..Access::new(SIGNER_VERB, &resource.group, &resource.version, &signer.replace('/', ":"))
        };
        let decision = self.context.authorizer.decide(user, &permission).await?;
        Ok(match decision.error {
            _ if decision.allowed => Ok(()),
            Some(why) => reject(format!(
                "error authorizing {} to request podcertificaterequests for signer {signer:?}: {why}",
                user.name
            )),
            None => reject(format!(
                "pod {pod_key:?} does not mount a podCertificate projected volume for signer {signer:?}"
            )),
        })
    }

    /// The UID of a core object. It is read from the store unless the cache has the `expected` one.
    async fn uid_of(
        &self,
        plural: &str,
        namespace: &str,
        name: &str,
        expected: &str,
    ) -> Result<String, Error> {
        let uid = |object: &Object| {
            serde_json::from_slice::<Value>(&object.metadata()).unwrap_or_default()["uid"].str().to_owned()
        };
        let cache = self.context.caches.of("", plural).await?;
        if cache.get(namespace, name).is_some_and(|object| uid(&object) == expected) {
            return Ok(expected.to_owned());
        }

        let live = self.context.store.get(&cache.resource, namespace, name).await?;
        let on = GroupResource::new("", &cache.resource.singular);
        live.as_ref().map(uid).ok_or_else(|| Error::not_found(on, name))
    }
}

fn mounts_signer(pod: &Value, signer: &str) -> bool {
    let mut sources =
        pod["spec"]["volumes"].items().iter().flat_map(|volume| volume["projected"]["sources"].items());
    sources.any(|source| source["podCertificate"]["signerName"] == signer)
}

/// Turns a 404 into a 500, lest the client take it for a PodCertificateRequest API that is not served.
fn missing(what: &str, key: &str, error: Error) -> Error {
    match error {
        Error::NotFound { .. } => Error::Opaque(format!(
            "while retrieving {what} {key:?} named in the PodCertificateRequest: {error}"
        )),
        other => other,
    }
}
