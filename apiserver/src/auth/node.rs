//! The Node authorizer: a kubelet may only access its own Node, its pods, and the objects that they reference.

use std::collections::HashMap;
use std::sync::Arc;

use api::Gate;
use api::json::JsonExt;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::rbac::v1::PolicyRule;
use k8s_openapi::api::resource::v1::ResourceSlice;
use k8s_openapi::api::storage::v1::VolumeAttachment;
use serde_json::json;

use super::authorize::Decision;
use super::references::{Kind, References};
use super::{policy, rbac};
use crate::error::Error;
use crate::request::{Access, User};
use crate::storage::Caches;

/// Why the Node authorizer does not allow a request.
enum Rejection {
    /// The object is not known to concern the node. Only this can be due to a lagging cache.
    Unrelated,
    Other(String),
}

/// The Node authorizer.
pub(crate) struct NodeAuthorizer {
    /// The static rules, for resources that are not scoped to a node.
    rules: Vec<PolicyRule>,
    references: References,
}

impl Default for NodeAuthorizer {
    fn default() -> Self {
        Self { rules: policy::node_rules(), references: References::default() }
    }
}

impl NodeAuthorizer {
    /// Authorizes a kubelet. Has no opinion on other users.
    pub(crate) async fn authorize(
        &self,
        caches: &Caches,
        user: &User,
        access: &Access,
    ) -> Result<Decision, Error> {
        let Some(node) = user.node() else { return Ok(Decision::default()) };
        if node.is_empty() {
            return Ok(Decision::no_opinion(format!("unknown node for user {:?}", user.name)));
        }
        let allowed =
            if access.is_resource() { self.authorize_resource(caches, node, access).await? } else { None };
        Ok(match allowed {
            Some(Ok(())) => Decision::allow(""),
            Some(Err(Rejection::Unrelated)) => Decision {
                is_unrelated: true,
                ..Decision::no_opinion(format!("no relationship found between node '{node}' and this object"))
            },
            Some(Err(Rejection::Other(why))) => Decision::no_opinion(why),
            None if self.rules.iter().any(|rule| rbac::allows(rule, access)) => Decision::allow(""),
            None => Decision::default(),
        })
    }

    /// Authorizes a request for a node-scoped resource. `None` leaves the decision to the static rules.
    async fn authorize_resource(
        &self,
        caches: &Caches,
        node: &str,
        access: &Access,
    ) -> Result<Option<Result<(), Rejection>>, Error> {
        let related = |kind| self.is_related(caches, node, kind, access);
        let result = match (access.group.as_str(), access.resource.as_str()) {
            ("", "secrets" | "configmaps") => {
                let kind = if access.resource == "secrets" { Kind::Secret } else { Kind::ConfigMap };
                match read_one(access) {
                    Ok(()) => related(kind).await?,
                    rejected => rejected,
                }
            }
            ("", "persistentvolumeclaims") if access.subresource == "status" => match &*access.verb {
                "update" | "patch" => related(Kind::Claim).await?,
                _ => reject("can only get/update/patch this type"),
            },
            ("", "persistentvolumeclaims") => get_one(access, related(Kind::Claim).await?),
            ("", "persistentvolumes") => get_one(access, related(Kind::Volume).await?),
            ("resource.k8s.io", "resourceclaims") => get_one(access, related(Kind::ResourceClaim).await?),
            ("storage.k8s.io", "volumeattachments") => get_one(access, related(Kind::Attachment).await?),
            ("", "serviceaccounts") => match (&*access.verb, access.subresource.as_str()) {
                ("get", "") => match read_one(access) {
                    Ok(()) => related(Kind::Account).await?,
                    rejected => rejected,
                },
                ("create", "token") if !access.name.is_empty() => related(Kind::Account).await?,
                ("create", _) if !access.name.is_empty() => {
                    reject("can only create token subresource of serviceaccount")
                }
                _ => reject("can only create tokens for individual service accounts"),
            },
            ("coordination.k8s.io", "leases") => lease(node, access),
            ("storage.k8s.io", "csinodes") => csi_node(node, access),
            ("resource.k8s.io", "resourceslices") => match (&*access.verb, access.subresource.as_str()) {
                (_, sub) if !sub.is_empty() => reject("cannot authorize ResourceSlice subresources"),
                ("create", _) => Ok(()),
                ("get" | "update" | "patch" | "delete", _) => related(Kind::Slice).await?,
                ("watch" | "list" | "deletecollection", _) if selects_node(node, access) => Ok(()),
                _ => {
                    reject("can only list/watch/deletecollection resourceslices with nodeName field selector")
                }
            },
            ("", "nodes") => own_node(node, access),
            ("", "pods") => match (access.subresource.as_str(), &*access.verb) {
                ("", "get") => related(Kind::Pod).await?,
                ("", "list" | "watch") if selects_node(node, access) => Ok(()),
                ("", "list" | "watch") if !access.name.is_empty() => related(Kind::Pod).await?,
                ("", "list" | "watch") => {
                    reject("can only list/watch pods with spec.nodeName field selector")
                }
                // The NodeRestriction admission plugin limits these to the node's own pods.
                ("", "create" | "delete") | ("status", "update" | "patch") | ("eviction", "create") => Ok(()),
                _ => reject(""),
            },
            ("certificates.k8s.io", "podcertificaterequests") => match &*access.verb {
                _ if !Gate::PodCertificateRequest.is_enabled() => reject(""),
                _ if !access.subresource.is_empty() => {
                    reject("nodes may not access the status subresource of PodCertificateRequests")
                }
                // The NodeRestriction admission plugin limits this to the node's own pods.
                "create" => Ok(()),
                "get" => related(Kind::CertificateRequest).await?,
                "list" | "watch" if selects_node(node, access) => Ok(()),
                "list" | "watch" => {
                    reject("can only list/watch podcertificaterequests with nodeName field selector")
                }
                verb => reject(&format!("nodes may not {verb} podcertificaterequests")),
            },
            _ => return Ok(None),
        };
        Ok(Some(result))
    }

    async fn is_related(
        &self,
        caches: &Caches,
        node: &str,
        kind: Kind,
        access: &Access,
    ) -> Result<Result<(), Rejection>, Error> {
        if access.name.is_empty() {
            return Ok(reject("No Object name found"));
        }
        let pods = caches.of("", "pods").await?;
        // A request with a namespace never matches a cluster-scoped object, nor the reverse.
        let is_namespaced = !matches!(kind, Kind::Volume | Kind::Attachment | Kind::Slice);
        let direct = || self.references.is_used(&pods.on_node(node, &access.namespace), kind, &access.name);
        let related = is_namespaced != access.namespace.is_empty()
            && match kind {
                Kind::Volume => self.has_volume(caches, node, &access.name).await?,
                Kind::Secret => direct() || self.needs_for_volume(caches, node, access).await?,
                Kind::Attachment => {
                    let found = caches.of("storage.k8s.io", "volumeattachments").await?.get("", &access.name);
                    found
                        .and_then(|object| object.typed::<VolumeAttachment>())
                        .is_some_and(|one| one.spec.node_name == node)
                }
                Kind::Slice => {
                    let found = caches.of("resource.k8s.io", "resourceslices").await?.get("", &access.name);
                    let slice = found.and_then(|object| object.typed::<ResourceSlice>());
                    slice.is_some_and(|slice| slice.spec.node_name.as_deref() == Some(node))
                }
                Kind::CertificateRequest => {
                    let requests = caches.of("certificates.k8s.io", "podcertificaterequests").await?;
                    requests
                        .get(&access.namespace, &access.name)
                        .is_some_and(|request| request.node() == node)
                }
                _ => direct(),
            };
        Ok(if related { Ok(()) } else { Err(Rejection::Unrelated) })
    }

    /// Whether the volume is a local one of the node, or a pod of the node claims it.
    async fn has_volume(&self, caches: &Caches, node: &str, name: &str) -> Result<bool, Error> {
        let volume = caches.of("", "persistentvolumes").await?.get("", name);
        let Some(volume) = volume.and_then(|object| object.typed::<PersistentVolume>()) else {
            return Ok(false);
        };
        if is_local_to(&volume, node) {
            return Ok(true);
        }
        let Some((namespace, name)) = claim_of(&volume) else { return Ok(false) };

        let pods = caches.of("", "pods").await?.on_node(node, namespace);
        let claim = caches.of("", "persistentvolumeclaims").await?.get(namespace, name);
        Ok(self.references.is_used(&pods, Kind::Claim, name)
            && claim
                .and_then(|claim| claim.typed::<PersistentVolumeClaim>())
                .is_some_and(|claim| belongs_to(&volume, &claim)))
    }

    /// Whether a pod of the node claims a volume that needs the secret.
    async fn needs_for_volume(&self, caches: &Caches, node: &str, secret: &Access) -> Result<bool, Error> {
        let claimed = self.references.claims(&caches.of("", "pods").await?.on_node(node, ""));
        let volumes = bound_volumes(caches, &claimed).await?;
        Ok(volumes.iter().any(|volume| needs_secret(volume, &secret.namespace, &secret.name)))
    }
}

/// Whether the local provisioner made the volume on the node. Its kubelet reads it before it erases the directory.
fn is_local_to(volume: &PersistentVolume, node: &str) -> bool {
    let annotations = volume.metadata.annotations.as_ref();
    annotations.and_then(|all| all.get(api::local_volume::NODE)).is_some_and(|own| own == node)
}

/// The volumes of claims, given by namespace and name. A claim may name any volume: it must name the claim in turn.
pub(crate) async fn bound_volumes(
    caches: &Caches,
    claimed: &[(String, String)],
) -> Result<Vec<Arc<PersistentVolume>>, Error> {
    let (claims, volumes) =
        (caches.of("", "persistentvolumeclaims").await?, caches.of("", "persistentvolumes").await?);

    let mut found = Vec::new();
    let mut unbound = HashMap::new();
    for (namespace, name) in claimed {
        let Some(claim) =
            claims.get(namespace, name).and_then(|claim| claim.typed::<PersistentVolumeClaim>())
        else {
            continue;
        };
        if let Some(name) = volume_of(&claim) {
            let volume = volumes.get("", name).and_then(|volume| volume.typed::<PersistentVolume>());
            found.extend(volume.filter(|volume| belongs_to(volume, &claim)));
        } else {
            unbound.insert((namespace.as_str(), name.as_str()), claim);
        }
    }

    // The scheduler waits for a pod's claims to be bound, so this pass is rare.
    if !unbound.is_empty() {
        for volume in volumes.list("").iter().filter_map(|volume| volume.typed::<PersistentVolume>()) {
            if claim_of(&volume)
                .and_then(|key| unbound.get(&key))
                .is_some_and(|claim| belongs_to(&volume, claim))
            {
                found.push(volume);
            }
        }
    }
    Ok(found)
}

/// The namespace and name of the claim that a volume names.
fn claim_of(volume: &PersistentVolume) -> Option<(&str, &str)> {
    let owner = volume.spec.as_ref()?.claim_ref.as_ref()?;
    owner.namespace.as_deref().filter(|namespace| !namespace.is_empty()).zip(owner.name.as_deref())
}

fn volume_of(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.spec.as_ref()?.volume_name.as_deref()
}

/// Whether the volume is bound to the claim, or reserved for it.
fn belongs_to(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let Some(owner) = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()) else { return false };

    // A binding is written to the volume first. Until the claim has it too, the UID rules out the released volumes
    // of earlier claims with this name.
    let is_current = match volume_of(claim) {
        None => owner.uid.is_none() || owner.uid == claim.metadata.uid,
        bound => bound == volume.metadata.name.as_deref(),
    };
    is_current && owner.namespace == claim.metadata.namespace && owner.name == claim.metadata.name
}

/// Whether a kubelet needs the Secret to mount the volume. Upstream's kubelet also mounts in-tree volumes.
fn needs_secret(volume: &PersistentVolume, namespace: &str, name: &str) -> bool {
    const REFERENCES: [&str; 4] =
        ["secretRef", "nodePublishSecretRef", "nodeStageSecretRef", "nodeExpandSecretRef"];
    let spec = json!(volume.spec);
    let default_namespace = spec["claimRef"]["namespace"].str();

    spec.members()
        .flat_map(|(_, source)| REFERENCES.map(|field| (&source[field]["namespace"], &source[field]["name"])))
        .chain([(&spec["azureFile"]["secretNamespace"], &spec["azureFile"]["secretName"])])
        .any(|(own_namespace, own_name)| {
            own_name == name && own_namespace.as_str().unwrap_or(default_namespace) == namespace
        })
}

fn reject(why: &str) -> Result<(), Rejection> {
    Err(Rejection::Other(why.to_owned()))
}

fn get_one(access: &Access, related: Result<(), Rejection>) -> Result<(), Rejection> {
    match (&*access.verb, access.subresource.as_str()) {
        ("get", "") => related,
        ("get", _) => reject("cannot get subresource"),
        _ => reject("can only get individual resources of this type"),
    }
}

fn read_one(access: &Access) -> Result<(), Rejection> {
    if !matches!(&*access.verb, "get" | "list" | "watch") {
        return reject("can only read resources of this type");
    }
    if !access.subresource.is_empty() {
        return reject("cannot read subresource");
    }
    if access.namespace.is_empty() { reject("can only read namespaced object of this type") } else { Ok(()) }
}

fn selects_node(node: &str, access: &Access) -> bool {
    api::selector::Fields::parse(&access.fields)
        .is_ok_and(|fields| fields.exact("spec.nodeName") == Some(node))
}

fn lease(node: &str, access: &Access) -> Result<(), Rejection> {
    if !matches!(&*access.verb, "get" | "create" | "update" | "patch" | "delete") {
        return reject("can only get, create, update, patch, or delete a node lease");
    }
    if access.namespace != "kube-node-lease" {
        return reject("can only access leases in the \"kube-node-lease\" system namespace");
    }
    if access.verb != "create" && access.name != node {
        return reject("can only access node lease with the same name as the requesting node");
    }
    Ok(())
}

fn csi_node(node: &str, access: &Access) -> Result<(), Rejection> {
    if !matches!(&*access.verb, "get" | "create" | "update" | "patch" | "delete") {
        return reject("can only get, create, update, patch, or delete a CSINode");
    }
    if !access.subresource.is_empty() {
        return reject("cannot authorize CSINode subresources");
    }
    if access.verb != "create" && access.name != node {
        return reject("can only access CSINode with the same name as the requesting node");
    }
    Ok(())
}

fn own_node(node: &str, access: &Access) -> Result<(), Rejection> {
    match (access.subresource.as_str(), &*access.verb) {
        // Admission (NodeRestriction) keeps a kubelet to its own node.
        ("", "create" | "update" | "patch") | ("status", "update" | "patch") => Ok(()),
        ("", "get" | "list" | "watch") if access.name == node => Ok(()),
        ("", "get" | "list" | "watch") if access.name.is_empty() => {
            reject(&format!("node '{node}' cannot read all nodes, only its own Node object"))
        }
        ("", "get" | "list" | "watch") => {
            reject(&format!("node '{node}' cannot read '{}', only its own Node object", access.name))
        }
        _ => reject(""),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_local_volume_belongs_to_the_node_in_its_annotation() {
        let volume = json!({"metadata": {"annotations": {"local.windlass.dev/node": "n1"}}});
        let volume: PersistentVolume = serde_json::from_value(volume).unwrap();
        assert!(is_local_to(&volume, "n1") && !is_local_to(&volume, "n2"));
        assert!(!is_local_to(&PersistentVolume::default(), "n1"));
    }

    #[test]
    fn a_volume_grants_the_secrets_that_a_kubelet_mounts_it_with() {
        let csi =
            |field: &str| json!({"driver": "d", "volumeHandle": "h", field: {"namespace": "a", "name": "s"}});
        for (kind, source, expected) in [
            ("csi", csi("nodeStageSecretRef"), true),
            ("csi", csi("controllerPublishSecretRef"), false),
            ("azureFile", json!({"shareName": "x", "secretName": "s"}), true),
            ("flexVolume", json!({"driver": "d", "secretRef": {"name": "s"}}), true),
            ("flexVolume", json!({"driver": "d", "secretRef": {"namespace": "b", "name": "s"}}), false),
        ] {
            let volume = json!({"metadata": {}, "spec": {"claimRef": {"namespace": "a"}, kind: source}});
            assert_eq!(
                needs_secret(&serde_json::from_value(volume).unwrap(), "a", "s"),
                expected,
                "{source}"
            );
        }
    }
}
