//! Fetches the discovery and OpenAPI documents of aggregated API servers, and merges them into this server's.

use std::collections::HashSet;
use std::sync::Arc;

use api::json::JsonExt;
use base16ct::HexDisplay;
use bytes::Bytes;
use http::{StatusCode, header};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::Delegate;
use super::proxy::get;
use crate::egress::Egress;

const AGGREGATED: &str = "application/json;v=v2;g=apidiscovery.k8s.io;as=APIGroupDiscoveryList,\
    application/json;v=v2beta1;g=apidiscovery.k8s.io;as=APIGroupDiscoveryList";

/// The documents of one aggregated group version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Documents {
    /// In the format of aggregated discovery.
    pub(super) resources: Vec<Value>,
    /// Whether the last fetch of `resources` succeeded.
    pub(super) is_current: bool,
    /// The server's whole OpenAPI v2 document.
    v2: Option<Bytes>,
    etag: String,
    pub(super) v3: Option<Bytes>,
}

impl Documents {
    /// A copy whose resources discovery reports as stale.
    pub(crate) fn to_stale(&self) -> Arc<Self> {
        Arc::new(Self { is_current: false, ..self.clone() })
    }

    /// The ETag and OpenAPI v3 document to keep. A failure drops v2's ETag, or v3 would never be fetched again.
    fn next_v3<'a>(&self, etag: &'a str, response: Option<(StatusCode, Bytes)>) -> (&'a str, Option<Bytes>) {
        match response {
            Some((StatusCode::OK, text)) => (etag, Some(text)),
            Some((StatusCode::NOT_FOUND, _)) => (etag, None),
            _ => ("", self.v3.clone()),
        }
    }
}

/// Fetches the documents. Those that cannot be fetched keep their previous content.
pub(crate) async fn fetch_documents(egress: &Egress, delegate: &Delegate) -> Arc<Documents> {
    let known = &delegate.documents;
    let resources = resources(egress, delegate).await;
    let is_current = resources.is_some();
    let resources = resources.unwrap_or_else(|| known.resources.clone());
    let headers = [(header::IF_NONE_MATCH, known.etag.as_str()), (header::ACCEPT, "application/json")];
    let headers = if known.etag.is_empty() { &headers[1..] } else { &headers[..] };
    let (v2, etag, v3) = match get(egress, delegate, "/openapi/v2", headers).await {
        Ok((code @ (StatusCode::OK | StatusCode::NOT_FOUND), headers, text)) => {
            let etag = headers.get(header::ETAG).and_then(|value| value.to_str().ok()).unwrap_or_default();
            let path = format!("/openapi/v3/{}", delegate.path());
            let v3 = get(egress, delegate, &path, &[(header::ACCEPT, "application/json")]).await;
            let (etag, v3) = known.next_v3(etag, v3.ok().map(|(code, _, text)| (code, text)));
            (code.is_success().then_some(text), etag.to_owned(), v3)
        }
        _ => (known.v2.clone(), known.etag.clone(), known.v3.clone()),
    };
    Arc::new(Documents { resources, is_current, v2, etag, v3 })
}

async fn resources(egress: &Egress, delegate: &Delegate) -> Option<Vec<Value>> {
    let parse = |text: &Bytes| serde_json::from_slice::<Value>(text).ok();
    if let Ok((StatusCode::OK, _, text)) =
        get(egress, delegate, "/apis", &[(header::ACCEPT, AGGREGATED)]).await
        && let Some(all) = parse(&text).filter(|all| all["kind"] == "APIGroupDiscoveryList")
    {
        return Some(from_aggregated(&all, &delegate.group, &delegate.version));
    }
    let path = format!("/{}", delegate.path());
    let (code, _, text) = get(egress, delegate, &path, &[(header::ACCEPT, "application/json")]).await.ok()?;
    Some(from_unaggregated(&parse(&text).filter(|_| code.is_success())?))
}

/// The resources of one group version in an `APIGroupDiscoveryList`.
fn from_aggregated(list: &Value, group: &str, version: &str) -> Vec<Value> {
    let groups = list["items"].items().iter().filter(|entry| entry["metadata"]["name"] == group);
    let found = groups.flat_map(|entry| entry["versions"].items()).find(|entry| entry["version"] == version);

    let mut resources = found.map(|entry| entry["resources"].items().to_vec()).unwrap_or_default();
    resources.iter_mut().for_each(default_response_kind);
    resources
}

/// Older clients crash on a resource or subresource without a `responseKind`.
fn default_response_kind(entry: &mut Value) {
    if entry.is_object() && entry["responseKind"].is_null() {
        entry["responseKind"] = json!({"group": "", "version": "", "kind": ""});
    }
    let subresources = entry.get_mut("subresources").and_then(Value::as_array_mut);
    subresources.into_iter().flatten().for_each(default_response_kind);
}

/// Converts an `APIResourceList` to the resources of aggregated discovery.
fn from_unaggregated(list: &Value) -> Vec<Value> {
    let mut resources: Vec<Value> = Vec::new();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let entries = list["resources"].items();
    let kind = |entry: &Value| json!({"group": text(&entry["group"]), "version": text(&entry["version"]), "kind": entry["kind"]});

    // Custom metrics, for one, are subresources of resources that their server does not list.
    let mut names: HashSet<_> = entries.iter().map(|entry| entry["name"].str()).collect();
    let mut unlisted = Vec::new();
    for entry in entries {
        if let Some((parent, _)) = entry["name"].str().split_once('/')
            && names.insert(parent)
        {
            unlisted.push(json!({"name": parent, "namespaced": entry["namespaced"], "kind": ""}));
        }
    }

    for entry in entries.iter().filter(|entry| !text(&entry["name"]).contains('/')).chain(&unlisted) {
        let scope = if entry["namespaced"] == true { "Namespaced" } else { "Cluster" };
        let mut resource = json!({"resource": entry["name"], "responseKind": kind(entry), "scope": scope,
            "singularResource": text(&entry["singularName"]), "verbs": entry["verbs"]});
        for field in ["shortNames", "categories"] {
            if !entry[field].is_null() {
                resource[field] = entry[field].clone();
            }
        }
        let prefix = format!("{}/", text(&entry["name"]));
        let part = |part: &Value| {
            let name = text(&part["name"]).strip_prefix(&prefix)?.to_owned();
            Some(json!({"subresource": name, "responseKind": kind(part), "verbs": part["verbs"]}))
        };
        let parts: Vec<Value> = entries.iter().filter_map(part).collect();
        if !parts.is_empty() {
            resource["subresources"] = parts.into();
        }
        resources.push(resource);
    }
    resources
}

/// Adds the delegates' paths and missing definitions to the local OpenAPI v2 document.
pub(crate) fn merge_v2(local: Vec<u8>, delegates: &[Arc<Delegate>]) -> Vec<u8> {
    let delegated: Vec<(String, Value)> = delegates
        .iter()
        .filter_map(|one| {
            let text = one.documents.v2.as_ref()?;
            Some((format!("/{}/", one.path()), serde_json::from_slice(text).ok()?))
        })
        .collect();
    if delegated.is_empty() {
        return local;
    }
    let Ok(mut document) = serde_json::from_slice::<Value>(&local) else { return local };
    for (prefix, mut other) in delegated {
        for field in ["paths", "definitions"] {
            let (Value::Object(from), Some(to)) = (other[field].take(), document[field].as_object_mut())
            else {
                continue;
            };
            for (name, item) in from {
                let belongs = field == "definitions" || format!("{name}/").starts_with(&prefix);
                if belongs && !to.contains_key(&name) {
                    to.insert(name, item);
                }
            }
        }
    }
    document.to_string().into_bytes()
}

/// Adds the delegates to the local OpenAPI v3 index.
pub(crate) fn merge_v3(local: Vec<u8>, delegates: &[Arc<Delegate>]) -> Vec<u8> {
    let Ok(mut index) = serde_json::from_slice::<Value>(&local) else { return local };
    for (one, text) in delegates.iter().filter_map(|one| Some((one, one.openapi_v3()?))) {
        let url = format!("/openapi/v3/{}?hash={:X}", one.path(), HexDisplay(&Sha256::digest(text)));
        index["paths"][one.path()] = json!({"serverRelativeURL": url});
    }
    index.to_string().into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn openapi_v3_is_kept_and_fetched_again_after_a_failure() {
        let known = Documents { v3: Some("old".into()), ..Documents::default() };
        let after = |code: Option<StatusCode>| known.next_v3("1", code.map(|code| (code, "new".into())));
        assert_eq!(after(Some(StatusCode::OK)), ("1", Some("new".into())));
        assert_eq!(after(Some(StatusCode::NOT_FOUND)), ("1", None));
        for failure in [None, Some(StatusCode::TOO_MANY_REQUESTS)] {
            assert_eq!(after(failure), ("", Some("old".into())));
        }
    }

    #[test]
    fn an_unaggregated_list_converts_to_the_aggregated_format() {
        let list = json!({"resources": [
            {"name": "flunders", "singularName": "flunder", "namespaced": true, "kind": "Flunder", "verbs": ["get"], "shortNames": ["fl"]},
            {"name": "flunders/status", "singularName": "", "namespaced": true, "kind": "Flunder", "verbs": ["update"]},
        ]});
        let kind = json!({"group": "", "version": "", "kind": "Flunder"});
        let expected = json!([{"resource": "flunders", "responseKind": kind, "scope": "Namespaced", "singularResource": "flunder",
            "verbs": ["get"], "shortNames": ["fl"],
            "subresources": [{"subresource": "status", "responseKind": kind, "verbs": ["update"]}]}]);
        assert_eq!(Value::from(from_unaggregated(&list)), expected);
    }

    #[test]
    fn a_subresource_without_a_parent_gets_one() {
        let resources =
            from_unaggregated(&json!({"resources": [{"name": "pods/rate"}, {"name": "pods/lag"}]}));
        assert_eq!(resources.len(), 1);
        assert_eq!(resources[0]["resource"], "pods");
        assert_eq!(resources[0]["subresources"][1]["subresource"], "lag");
    }

    #[test]
    fn every_entry_has_a_response_kind() {
        let version = json!({"version": "v1", "resources": [{"subresources": [{}]}]});
        let list = json!({"items": [{"metadata": {"name": "g"}, "versions": [version]}]});
        let kind = json!({"group": "", "version": "", "kind": ""});
        let expected = json!({"responseKind": kind, "subresources": [{"responseKind": kind}]});
        assert_eq!(from_aggregated(&list, "g", "v1"), [expected]);
        assert!(from_aggregated(&list, "g", "v2").is_empty());
    }
}
