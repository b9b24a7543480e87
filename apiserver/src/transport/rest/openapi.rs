//! The OpenAPI documents: large, asked for often, changed only with a CustomResourceDefinition. They are kept
//! compressed, as nearly every client takes them.

use std::collections::HashMap;
use std::io::{Read, Write};
use std::sync::Arc;

use api::Resource;
use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use http::{HeaderMap, HeaderValue, StatusCode, header};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};

use super::negotiation::ranges;
use crate::aggregator;
use crate::error::Error;
use crate::scheme::Scheme;

/// The name under which the protobuf form of `v2` is kept.
const BINARY: &str = "v2.pb";

/// A cached document.
#[derive(Clone)]
struct Document {
    /// The gzipped document.
    text: Bytes,
    etag: HeaderValue,
}

/// The documents made so far, for one set of custom resources.
#[derive(Default)]
pub(crate) struct Documents(Mutex<(u64, HashMap<String, Document>)>);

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
        let mut kept = self.0.lock();
        if kept.0 != generation {
            *kept = (generation, HashMap::new());
        }
        if let Some(document) = kept.1.get(path) {
            return Ok(Some(document.clone()));
        }
        let resources: Vec<Arc<Resource>> = scheme.enabled.iter().cloned().chain(scheme.custom()).collect();
        let delegates = scheme.delegates();
        let v2 = || aggregator::merge_v2(api::openapi::v2(&resources), &delegates);
        let text = match path.split_once('/') {
            None if path == "v2" => v2(),
            None if path == BINARY => api::openapi::v2_binary(&v2()),
            None if path == "v3" => aggregator::merge_v3(api::openapi::v3_index(&resources), &delegates),
            Some(("v3", document_path)) => {
                let other = delegates.iter().find(|one| one.path() == document_path);
                let text = match other {
                    Some(other) => other.openapi_v3().map(<[u8]>::to_vec),
                    None => api::openapi::v3(&resources, document_path),
                };
                let Some(text) = text else { return Ok(None) };
                text
            }
            _ => return Ok(None),
        };
        let etag = format!("\"{:X}\"", Sha256::digest(&text)).try_into().map_err(Error::internal)?;
        let mut encoder = GzEncoder::new(Vec::new(), Compression::new(4));
        let compressed = encoder.write_all(&text).and_then(|()| encoder.finish());
        let document = Document { text: compressed.map_err(Error::internal)?.into(), etag };
        kept.1.insert(path.to_owned(), document.clone());
        Ok(Some(document))
    }
}
