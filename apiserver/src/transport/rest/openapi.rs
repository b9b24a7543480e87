//! The OpenAPI documents: large, asked for often, changed only with a CustomResourceDefinition. They are kept
//! compressed, as nearly every client takes them.

use std::collections::{BTreeMap, HashMap};
use std::io::{Read, Write};
use std::sync::Arc;

use api::Resource;
use axum::body::Body;
use axum::response::Response;
use base16ct::HexDisplay;
use bytes::Bytes;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use http::{HeaderMap, HeaderValue, StatusCode, header};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use sha2::{Digest, Sha256};

use super::negotiation::ranges;
use crate::aggregator::{self, Delegate};
use crate::error::Error;
use crate::scheme::Scheme;
use crate::storage::is_custom;

/// The name under which the protobuf form of `v2` is kept.
const BINARY: &str = "v2.pb";

/// A cached document.
#[derive(Clone)]
struct Document {
    /// The gzipped document.
    text: Bytes,
    etag: HeaderValue,
}

/// The documents made so far.
#[derive(Default)]
pub(crate) struct Documents(Mutex<State>);

#[derive(Default)]
struct State {
    /// The [`Scheme::generation`] that the documents describe.
    generation: Option<u64>,
    resources: Vec<Arc<Resource>>,
    /// By the path of their v3 document.
    group_versions: BTreeMap<String, GroupVersion>,
    /// The documents that any change may outdate, by path.
    others: HashMap<String, Document>,
}

/// What stays valid until a resource of this group version changes.
#[derive(Default)]
struct GroupVersion {
    resources: Vec<Arc<Resource>>,
    /// The index of a server with only these resources; empty until it is needed.
    index_paths: Map<String, Value>,
    document: Option<Document>,
}

#[derive(Deserialize, Serialize)]
struct Index {
    paths: Map<String, Value>,
}

impl Documents {
    /// The document at a path below `/openapi/`; `None` if there is none.
    pub(super) fn serve(
        &self,
        scheme: &Scheme,
        path: &str,
        headers: &HeaderMap,
    ) -> Result<Option<Response>, Error> {
        let text = |name| crate::egress::headers::text(headers, name);
        // client-go asks for `…v2@v1.0+protobuf`, and is served with a type that MIME allows.
        let negotiated = ranges(headers).iter().find_map(|range| match range.media {
            "application/json" | "application/*" | "*/*" => Some(path),
            media if path == "v2" && media.starts_with("application/com.github.proto-openapi.spec.v2") => {
                Some(BINARY)
            }
            _ => None,
        });
        // The index ignores `Accept`.
        let negotiated =
            negotiated.or_else(|| (path == "v3" || text(header::ACCEPT).is_empty()).then_some(path));
        let mut response = Response::new(Body::empty());
        let Some(path) = negotiated else {
            *response.status_mut() = StatusCode::NOT_ACCEPTABLE;
            return Ok(Some(response));
        };
        let Some(document) = self.get(scheme, path)? else { return Ok(None) };
        if text(header::IF_NONE_MATCH).contains(document.etag.to_str().unwrap_or("-")) {
            *response.status_mut() = StatusCode::NOT_MODIFIED;
        } else if text(header::ACCEPT_ENCODING).contains("gzip") {
            response.headers_mut().insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
            *response.body_mut() = document.text.into();
        } else {
            let mut plain = Vec::new();
            GzDecoder::new(&*document.text).read_to_end(&mut plain).map_err(Error::internal)?;
            *response.body_mut() = plain.into();
        }
        // Upstream serves the index as plain text.
        let media = match path {
            "v3" => "text/plain; charset=utf-8",
            BINARY => api::openapi::MEDIA_TYPE,
            _ => "application/json",
        };
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(media));
        response.headers_mut().insert(header::ETAG, document.etag);
        response.headers_mut().insert(header::VARY, HeaderValue::from_static("Accept"));
        Ok(Some(response))
    }

    fn get(&self, scheme: &Scheme, path: &str) -> Result<Option<Document>, Error> {
        let generation = scheme.generation();
        let mut state = self.0.lock();
        if state.generation != Some(generation) {
            state.observe(generation, scheme.enabled.iter().cloned().chain(scheme.custom()));
        }
        state.get(path, &scheme.delegates())
    }
}

impl State {
    /// Drops the documents that a change of the served resources has outdated.
    fn observe(&mut self, generation: u64, resources: impl Iterator<Item = Arc<Resource>>) {
        // The order of custom resources is arbitrary, and must not change the hashes by which clients cache.
        self.resources = resources.collect();
        self.resources.sort_by(|one, other| custom_order(one).cmp(&custom_order(other)));

        let mut by_path = BTreeMap::<_, Vec<_>>::new();
        for resource in &self.resources {
            let root = if resource.group.is_empty() { "api" } else { "apis" };
            by_path
                .entry(format!("v3/{root}/{}", resource.api_version()))
                .or_default()
                .push(resource.clone());
        }

        let mut old = std::mem::take(&mut self.group_versions);
        for (path, resources) in by_path {
            let is_same = |old: &GroupVersion| {
                old.resources.iter().map(Arc::as_ptr).eq(resources.iter().map(Arc::as_ptr))
            };
            let kept = old.remove(&path).filter(is_same);
            self.group_versions
                .insert(path, kept.unwrap_or(GroupVersion { resources, ..GroupVersion::default() }));
        }
        self.others.clear();
        self.generation = Some(generation);
    }

    fn get(&mut self, path: &str, delegates: &[Arc<Delegate>]) -> Result<Option<Document>, Error> {
        if let Some(document) = self.others.get(path) {
            return Ok(Some(document.clone()));
        }

        let document_path = path.strip_prefix("v3/");
        let delegate = delegates.iter().find(|one| Some(&*one.path()) == document_path);
        if let (Some(own), Some(document_path), None) =
            (self.group_versions.get_mut(path), document_path, delegate)
        {
            if own.document.is_none() {
                own.document = api::openapi::v3(&own.resources, document_path).map(compress).transpose()?;
            }
            return Ok(own.document.clone());
        }

        let v2 = || aggregator::merge_v2(api::openapi::v2(&self.resources), delegates);
        let text = match (path, delegate) {
            ("v2", _) => Some(v2()),
            (BINARY, _) => Some(api::openapi::v2_binary(&v2())),
            ("v3", _) => Some(aggregator::merge_v3(self.index()?, delegates)),
            (_, Some(delegate)) => delegate.openapi_v3().map(<[u8]>::to_vec),
            (_, None) => document_path.and_then(|path| api::openapi::v3(&self.resources, path)),
        };

        let document = text.map(compress).transpose()?;
        self.others.extend(document.clone().map(|document| (path.to_owned(), document)));
        Ok(document)
    }

    /// The v3 index. It has a hash of each group version's schemas, which is computed once.
    fn index(&mut self) -> Result<Vec<u8>, Error> {
        let mut paths = Map::new();
        for own in self.group_versions.values_mut() {
            if own.index_paths.is_empty() {
                let index: Index = serde_json::from_slice(&api::openapi::v3_index(&own.resources))
                    .map_err(Error::internal)?;
                own.index_paths = index.paths;
            }
            for (path, entry) in &own.index_paths {
                if !paths.contains_key(path) {
                    paths.insert(path.clone(), entry.clone());
                }
            }
        }
        serde_json::to_vec(&Index { paths }).map_err(Error::internal)
    }
}

/// A sort key that leaves the built-in resources first, and in their order.
fn custom_order(resource: &Resource) -> Option<[&String; 3]> {
    is_custom(resource).then_some([&resource.group, &resource.version, &resource.plural])
}

fn compress(text: Vec<u8>) -> Result<Document, Error> {
    let etag = format!("\"{:X}\"", HexDisplay(&Sha256::digest(&text))).try_into().map_err(Error::internal)?;
    let mut encoder = GzEncoder::new(Vec::new(), Compression::new(4));
    let compressed = encoder.write_all(&text).and_then(|()| encoder.finish());
    Ok(Document { text: compressed.map_err(Error::internal)?.into(), etag })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn custom(group: &str, plural: &str, description: &str) -> Arc<Resource> {
        let mut resource = Resource::clone(api::resource::find("", "v1", "configmaps").unwrap());
        (resource.group, resource.plural, resource.kind) =
            (group.into(), plural.into(), plural.to_uppercase());
        resource.schema =
            Arc::new(api::Schema::custom(&json!({"type": "object", "description": description})));
        Arc::new(resource)
    }

    fn text(state: &mut State, path: &str) -> Option<Bytes> {
        Some(state.get(path, &[]).unwrap()?.text)
    }

    #[test]
    fn a_change_rebuilds_only_its_group_version_and_gives_what_a_fresh_start_does() {
        let leases = api::resource::find("coordination.k8s.io", "v1", "leases").unwrap().clone();
        let (apples, pears) = (custom("a.test", "apples", ""), custom("a.test", "pears", ""));
        let before = [
            leases.clone(),
            apples.clone(),
            pears.clone(),
            custom("b.test", "bs", "old"),
            custom("c.test", "cs", ""),
        ];
        let after = [leases, apples, pears, custom("b.test", "bs", "new")];
        let paths = [
            "v3/apis/a.test/v1",
            "v3/apis/b.test/v1",
            "v3/apis/c.test/v1",
            "v3/apis/coordination.k8s.io",
            "v3",
            "v2",
        ];

        let mut state = State::default();
        state.observe(1, before.into_iter());
        let old = paths.map(|path| text(&mut state, path));
        state.observe(2, after.iter().rev().cloned());
        let new = paths.map(|path| text(&mut state, path));

        assert_eq!(old[0].as_ref().unwrap().as_ptr(), new[0].as_ref().unwrap().as_ptr());
        assert!(old[1] != new[1] && new[2].is_none());
        let mut fresh = State::default();
        fresh.observe(1, after.iter().cloned());
        assert_eq!(new, paths.map(|path| text(&mut fresh, path)));
        assert_eq!(state.index().unwrap(), api::openapi::v3_index(&after));
    }
}
