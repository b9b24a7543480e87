//! `NodeRestriction`: a kubelet may only change its own Node and the pods bound to it.

mod own_node;
mod pod_certificates;

use api::json::JsonExt;
use api::pod::MIRROR_ANNOTATION;
use k8s_openapi::api::core::v1::Node;
use serde_json::Value;

use super::certificates::subject;
use super::pod_references::{has_audience, referenced};
use super::{Attributes, Context, Operation, Outcome, Plugin};
use crate::auth::references::reduced;
use crate::error::{Error, GroupResource};
use crate::request::Access;

const LEASE_NAMESPACE: &str = "kube-node-lease";

pub(super) struct NodeRestriction;

impl Plugin for NodeRestriction {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        attributes.operation != Operation::Connect
            && attributes.user.is_in("system:nodes")
            && attributes.user.node().is_some()
    }

    async fn mutate(&self, context: &Context, attributes: &Attributes<'_>, object: &mut Value) -> Outcome {
        let old = attributes.old;
        let node = attributes.user.node().unwrap_or_default();
        let request = NodeWrite { context, attributes, node, object, old: old.unwrap_or(&Value::Null) };
        request.check().await?.map_err(|why| attributes.forbidden(object, why))
    }
}

/// A write by a kubelet. Its checks return the reason for a rejection.
struct NodeWrite<'a> {
    context: &'a Context,
    attributes: &'a Attributes<'a>,
    node: &'a str,
    object: &'a Value,
    old: &'a Value,
}

type CheckResult = Result<(), String>;

fn reject(why: impl Into<String>) -> CheckResult {
    Err(why.into())
}

impl NodeWrite<'_> {
    async fn check(&self) -> Result<CheckResult, Error> {
        let attributes = self.attributes;
        let node = self.node;
        if node.is_empty() {
            return Ok(reject(format!("could not determine node from user {:?}", attributes.user.name)));
        }
        let resource = attributes.resource;
        Ok(match (resource.group.as_str(), resource.plural.as_str(), attributes.subresource) {
            ("", "pods", "") => return self.check_pod().await,
            ("", "pods", "status") => self.check_pod_status(),
            ("", "pods", "eviction") => match self.existing_pod(attributes.name, None).await? {
                pod if runs_on(&pod, node) => Ok(()),
                _ => reject(format!("node {node} can only evict pods with spec.nodeName set to itself")),
            },
            ("", "pods", part) => reject(format!(
                "unexpected pod subresource {part:?}, only 'status' and 'eviction' are allowed"
            )),
            ("", "nodes", _) => return self.check_node().await,
            ("", "persistentvolumeclaims", "status") => self.check_pvc_status(),
            ("", "persistentvolumeclaims", _) => reject("may only update PVC status"),
            ("", "serviceaccounts", "token") => return self.check_token_request().await,
            ("coordination.k8s.io", "leases", _) if attributes.namespace != LEASE_NAMESPACE => {
                reject(format!("can only access leases in the {LEASE_NAMESPACE:?} system namespace"))
            }
            ("coordination.k8s.io", "leases", _) => self.check_own_name("node lease"),
            ("storage.k8s.io", "csinodes", _) => self.check_own_name("CSINode"),
            ("resource.k8s.io", "resourceslices", _) => self.check_resource_slice(),
            ("certificates.k8s.io", "certificatesigningrequests", "") => self.check_csr(),
            ("certificates.k8s.io", "podcertificaterequests", _) => {
                return self.check_certificate_request().await;
            }
            _ => Ok(()),
        })
    }

    /// The [`reduced`] pod. A cached one on this node will do if it has the `uid`: its node and volumes are immutable.
    async fn existing_pod(&self, name: &str, uid: Option<&str>) -> Result<Value, Error> {
        let cache = self.context.caches.of("", "pods").await?;
        // Not `typed`: that would stay in memory with every pod that has a token.
        let cached = || cache.get(self.attributes.namespace, name).map(|object| reduced(&object));
        if let Some(uid) = uid
            && let Some(pod) = cached().filter(|pod| pod["metadata"]["uid"] == uid && runs_on(pod, self.node))
        {
            return Ok(pod);
        }
        // The kubelet may have seen the pod through another API server.
        let live = self.context.store.get(&cache.resource, self.attributes.namespace, name).await?;
        // Upstream's message comes from its lister, which uses the singular.
        let on = GroupResource::new("", "pod");
        live.map(|object| reduced(&object)).ok_or_else(|| Error::not_found(on, name))
    }

    async fn check_pod(&self) -> Result<CheckResult, Error> {
        let node = self.node;
        match self.attributes.operation {
            Operation::Create => self.check_mirror_pod().await,
            Operation::Delete => {
                let own = self.old["spec"]["nodeName"].str() == node;
                let why = || format!("node {node:?} can only delete pods with spec.nodeName set to itself");
                Ok(if own { Ok(()) } else { reject(why()) })
            }
            _ => Ok(reject(format!(
                "unexpected operation \"UPDATE\", node {node:?} can only create and delete mirror pods"
            ))),
        }
    }

    async fn check_mirror_pod(&self) -> Result<CheckResult, Error> {
        let (pod, node) = (self.object, self.node);
        if pod["metadata"]["annotations"].get(MIRROR_ANNOTATION).is_none() {
            let why = format!(
                "pod does not have {MIRROR_ANNOTATION:?} annotation, node {node:?} can only create mirror pods"
            );
            return Ok(reject(why));
        }
        let only =
            |what: &str| Ok(reject(format!("node {node:?} can only create pods with {what} set to itself")));
        if pod["spec"]["nodeName"].str() != node {
            return only("spec.nodeName");
        }
        let owners: Vec<_> = pod["metadata"]["ownerReferences"].items().iter().collect();
        let owner = match owners[..] {
            [] => return only("an owner reference"),
            [owner] => owner,
            _ => return only("a single owner reference"),
        };
        if owner["apiVersion"].str() != "v1" || owner["kind"].str() != "Node" || owner["name"].str() != node {
            return only("an owner reference");
        }
        if owner["controller"] != true {
            return only("a controller owner reference");
        }
        if owner["blockOwnerDeletion"] == true {
            return Ok(reject(format!(
                "node {node:?} must not set blockOwnerDeletion on an owner reference"
            )));
        }
        let cache = self.context.caches.of("", "nodes").await?;
        let known = cache.get("", node).and_then(|object| object.typed::<Node>());
        let known = known.ok_or_else(|| Error::not_found(&*cache.resource, node))?;
        let (uid, own) = (owner["uid"].str(), known.metadata.uid.as_deref().unwrap_or_default());
        if uid != own {
            return Ok(reject(format!("node {node} UID mismatch: expected {uid} got {own}")));
        }
        Ok(match referenced(pod) {
            Some(what) => reject(format!("node {node:?} can not create pods that reference {what}")),
            None => Ok(()),
        })
    }

    fn check_pod_status(&self) -> CheckResult {
        let (old, new, node) = (self.old, self.object, self.node);
        if old["spec"]["nodeName"].str() != node {
            return reject(format!(
                "node {node:?} can only update pod status for pods with spec.nodeName set to itself"
            ));
        }
        if old["metadata"].get("labels") != new["metadata"].get("labels") {
            return reject(format!("node {node:?} cannot update labels through pod status"));
        }
        let same = |field: &str| old["status"].get(field) == new["status"].get(field);
        if !same("resourceClaimStatuses") {
            return reject(format!("node {node:?} cannot update resource claim statues"));
        }
        if !same("extendedResourceClaimStatus") {
            return reject(format!("node {node:?} cannot update extended resource claim status"));
        }
        Ok(())
    }

    async fn check_node(&self) -> Result<CheckResult, Error> {
        let (new, old, node) = (self.object, self.old, self.node);
        let given = Some(self.attributes.name).filter(|name| !name.is_empty());
        let name = given.unwrap_or_else(|| new["metadata"]["name"].str());
        if name != node {
            return Ok(reject(format!("node {node:?} is not allowed to modify node {name:?}")));
        }
        if let Some(hostname) = own_node::new_hostname(node, new, old)
            && own_node::is_taken(hostname, node, &self.context.caches.of("", "nodes").await?.list(""))
        {
            return Ok(reject(format!(
                "node {node:?} is not allowed to take another node's hostname {hostname:?}"
            )));
        }
        Ok(own_node::check(node, self.attributes.operation, new, old))
    }

    fn check_pvc_status(&self) -> CheckResult {
        let fixed = |claim: &Value| {
            let mut claim = claim.clone();
            for field in ["resourceVersion", "managedFields"] {
                claim["metadata"].as_object_mut().map(|metadata| metadata.remove(field));
            }
            for field in ["capacity", "conditions", "allocatedResourceStatuses", "allocatedResources"] {
                claim["status"].as_object_mut().map(|status| status.remove(field));
            }
            claim
        };
        if fixed(self.old) == fixed(self.object) {
            return Ok(());
        }
        let node = self.node;
        reject(format!(
            "node {node:?} is not allowed to update fields other than status.quantity and status.conditions"
        ))
    }

    /// A token is for a pod that runs on the node, and for an audience that the pod names.
    async fn check_token_request(&self) -> Result<CheckResult, Error> {
        let spec = &self.object["spec"];
        let bound = &spec["boundObjectRef"];
        let (name, uid) = (bound["name"].str(), bound["uid"].str());
        if bound["apiVersion"].str() != "v1" || bound["kind"].str() != "Pod" || name.is_empty() {
            return Ok(reject("node requested token not bound to a pod"));
        }
        if uid.is_empty() {
            return Ok(reject("node requested token with a pod binding without a uid"));
        }
        let pod = self.existing_pod(name, Some(uid)).await?;
        if pod["metadata"]["uid"].str() != uid {
            return Ok(reject(format!(
                "the UID in the bound object reference ({uid}) does not match the UID in record. The object might have been deleted and then recreated"
            )));
        }
        if !runs_on(&pod, self.node) {
            return Ok(reject("node requested token bound to a pod scheduled on a different node"));
        }
        let audiences: Vec<_> = spec["audiences"].items().iter().filter_map(Value::as_str).collect();
        if audiences.len() > 1 {
            return Ok(reject("node may only request 0 or 1 audiences"));
        }
        let (audience, caches, user) = (audiences.concat(), &self.context.caches, self.attributes.user);
        let permission = Access {
            namespace: self.attributes.namespace.to_owned(),
            name: self.attributes.name.to_owned(),
            ..Access::new("request-serviceaccounts-token-audience", "", "v1", &audience)
        };
        if has_audience(caches, &pod, &audience).await?
            || self.context.authorizer.authorize(user, &permission).await?.allowed
        {
            return Ok(Ok(()));
        }
        Ok(reject(format!(
            "audience {audience:?} not found in pod spec volume, {} is not authorized to request tokens for this audience",
            user.name
        )))
    }

    fn check_own_name(&self, what: &str) -> CheckResult {
        let created = self.object["metadata"]["name"].str();
        let name =
            if self.attributes.operation == Operation::Create { created } else { self.attributes.name };
        if name == self.node {
            return Ok(());
        }
        reject(format!("can only access {what} with the same name as the requesting node"))
    }

    fn check_resource_slice(&self) -> CheckResult {
        let (slice, verb) = match self.attributes.operation {
            Operation::Create => (self.object, "create"),
            Operation::Delete => (self.old, "delete"),
            _ => return Ok(()),
        };
        if slice["spec"]["nodeName"].str() == self.node {
            return Ok(());
        }
        reject(format!("can only {verb} ResourceSlice with the same NodeName as the requesting node"))
    }

    fn check_csr(&self) -> CheckResult {
        let signer = self.object["spec"]["signerName"].str();
        let for_nodes =
            matches!(signer, "kubernetes.io/kubelet-serving" | "kubernetes.io/kube-apiserver-client-kubelet");
        if self.attributes.operation != Operation::Create || !for_nodes {
            return Ok(());
        }
        let wanted = format!("system:node:{}", self.node);
        match subject(self.object) {
            Err(error) => reject(format!("unable to parse csr: {error}")),
            Ok(subject) if subject.common_name != wanted => {
                reject(format!("can only create a node CSR with CN={wanted}"))
            }
            Ok(_) => Ok(()),
        }
    }
}

fn runs_on(pod: &Value, node: &str) -> bool {
    pod["spec"]["nodeName"].str() == node
}
