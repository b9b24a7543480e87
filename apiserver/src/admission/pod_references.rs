//! The API objects and token audiences that a pod references, for `NodeRestriction`.

use api::json::JsonExt;
use serde_json::Value;

use crate::auth::bound_volumes;
use crate::auth::references::{Kind, uses};
use crate::error::Error;
use crate::storage::Caches;

/// Volume sources that reference API objects other than Secrets and ConfigMaps.
const SOURCES: [(&str, &str); 7] = [
    ("csi", "csidrivers (via CSI volumes)"),
    ("glusterfs", "endpoints (via glusterFS volumes)"),
    ("persistentVolumeClaim", "persistentvolumeclaims"),
    ("ephemeral", "persistentvolumeclaims (via ephemeral volumes)"),
    ("serviceAccountToken", "serviceaccounts (via projected volumes)"),
    ("clusterTrustBundle", "clustertrustbundles"),
    ("podCertificate", "podcertificates"),
];

/// The first kind of API object that a pod references.
pub(super) fn referenced(pod: &Value) -> Option<&'static str> {
    let used = uses(pod);
    let named =
        [(Kind::Account, "serviceaccounts"), (Kind::Secret, "secrets"), (Kind::ConfigMap, "configmaps")];
    if let Some((_, what)) = named.iter().find(|(kind, _)| used.iter().any(|(one, _)| one == kind)) {
        return Some(what);
    }
    if !pod["spec"]["resourceClaims"].items().is_empty() {
        return Some("resourceclaims");
    }
    let found = sources(pod).find_map(|source| SOURCES.iter().find(|(field, _)| source.get(field).is_some()));
    let mut projected =
        pod["spec"]["volumes"].items().iter().flat_map(|volume| volume["projected"]["sources"].items());
    let has_unknown = projected.any(|source| source.get("downwardAPI").is_none());
    found.map(|(_, what)| *what).or(has_unknown.then_some("unknown projected volume sources"))
}

/// Whether a volume of the pod or its CSI driver requests a token for the audience; empty means the API server.
pub(super) async fn has_audience(caches: &Caches, pod: &Value, audience: &str) -> Result<bool, Error> {
    let is_it = |token: &Value| token["audience"].str() == audience;
    if sources(pod).filter_map(|source| source.get("serviceAccountToken")).any(is_it) {
        return Ok(true);
    }
    let claims = uses(pod).into_iter().filter(|(kind, _)| *kind == Kind::Claim);
    let claims: Vec<_> =
        claims.map(|(_, name)| (pod["metadata"]["namespace"].str().to_owned(), name.into())).collect();
    let (volumes, drivers) =
        (bound_volumes(caches, &claims).await?, caches.of("storage.k8s.io", "csidrivers").await?);
    let of_claims =
        volumes.iter().filter_map(|volume| Some(volume.spec.as_ref()?.csi.as_ref()?.driver.as_str()));
    let names = sources(pod).filter_map(|source| source["csi"]["driver"].as_str()).chain(of_claims);
    Ok(names
        .filter_map(|name| drivers.get("", name))
        .any(|driver| driver.value()["spec"]["tokenRequests"].items().iter().any(is_it)))
}

/// The pod's volumes and their projected sources.
fn sources(pod: &Value) -> impl Iterator<Item = &Value> {
    pod["spec"]["volumes"]
        .items()
        .iter()
        .flat_map(|volume| volume["projected"]["sources"].items().iter().chain([volume]))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_downward_api_is_projected_without_a_reference() {
        let pod = |source| json!({"spec": {"volumes": [{"projected": {"sources": [source]}}]}});
        assert_eq!(referenced(&pod(json!({"downwardAPI": {}}))), None);
        assert_eq!(referenced(&pod(json!({}))), Some("unknown projected volume sources"));
    }
}
