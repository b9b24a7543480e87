//! A mock of the S3 API on loopback, which can reject requests and be unavailable.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use http::request::Parts;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper_util::rt::TokioIo;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Action {
    List,
    Head,
    Get,
    Put,
    Delete,
    Create,
    Part,
    Complete,
    Abort,
}

/// An HTTP status and an S3 error code.
pub(crate) type Failure = (u16, &'static str);

/// The objects at `s3://bucket/prod/`. A request outside that prefix panics, as a key may be restricted to it.
#[derive(Default)]
pub(crate) struct Store {
    pub objects: BTreeMap<String, Vec<u8>>,
    /// The data of unfinished uploads.
    pub uploads: BTreeMap<String, Vec<u8>>,
    /// The attributes of each response's root element.
    pub xmlns: &'static str,
    pub is_versioned: bool,
    pub rejected: Vec<(Action, Failure)>,
    /// The objects that cannot be deleted.
    pub locked: BTreeMap<String, Failure>,
    /// Whether CompleteMultipartUpload ends after its keep-alive white space.
    pub never_completes: bool,
    /// The response of a CompleteMultipartUpload that took effect, as a retry would get it.
    pub after_completion: Option<Failure>,
    /// For how many minutes the store is down once it has served this number of requests. Needs a paused clock.
    pub outages: BTreeMap<usize, u32>,
    pub served: Vec<(Action, HeaderMap)>,
}

/// Serves `store` until the runtime ends, and returns the endpoint.
pub(crate) async fn serve(store: Arc<Mutex<Store>>) -> String {
    let listener = TcpListener::bind("[::1]:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        loop {
            tokio::spawn(serve_connection(listener.accept().await.unwrap().0, store.clone()));
        }
    });
    endpoint
}

async fn serve_connection(mut socket: TcpStream, store: Arc<Mutex<Store>>) {
    let was_down = Arc::new(AtomicBool::new(false));
    let shared = (store, was_down.clone());
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        let (store, was_down) = shared.clone();
        async move {
            let (head, body) = request.into_parts();
            let body = body.collect().await.unwrap().to_bytes();
            let mut store = store.lock().unwrap();
            let served = store.served.len();
            if let Some(minutes) = store.outages.get_mut(&served).filter(|minutes| **minutes > 0) {
                *minutes -= 1;
                was_down.store(true, Ordering::Relaxed);
                return Response::builder().status(503).header("connection", "close").body(Full::default());
            }
            let (status, body) = store.handle(&head, &body).unwrap_or_else(|(status, code)| {
                (status, format!("<Error><Code>{code}</Code><Message>{}</Message></Error>", head.uri).into())
            });
            Response::builder()
                .status(status)
                .header("etag", "\"1\"")
                .header("x-amz-delete-marker", store.is_versioned.to_string())
                .body(Full::new(Bytes::from(body)))
        }
    });
    let _ =
        hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(&mut socket), service).await;
    if was_down.load(Ordering::Relaxed) {
        // The client closes once it has the response, so the minute passes during its back-off.
        assert!(socket.read_u8().await.is_err());
        tokio::task::yield_now().await;
        tokio::time::advance(Duration::from_mins(1)).await;
    }
}

impl Store {
    /// The headers of each request for `action`.
    pub(crate) fn requests(&self, action: Action) -> Vec<HeaderMap> {
        self.served.iter().filter(|one| one.0 == action).map(|one| one.1.clone()).collect()
    }

    fn handle(&mut self, request: &Parts, body: &[u8]) -> Result<(u16, Vec<u8>), Failure> {
        let query = BTreeMap::from_iter(
            request.uri.query().unwrap().split('&').filter_map(|pair| pair.split_once('=')),
        );
        let name = match request.uri.path() {
            "/bucket/" if query["prefix"] == "prod%2F" => "",
            path => path.strip_prefix("/bucket/prod/").unwrap(),
        };
        let action = match (request.method.as_str(), query.contains_key("uploadId")) {
            ("GET", false) if name.is_empty() => Action::List,
            ("GET", false) => Action::Get,
            ("HEAD", false) => Action::Head,
            ("PUT", false) => Action::Put,
            ("DELETE", false) => Action::Delete,
            ("POST", false) if query["uploads"].is_empty() => Action::Create,
            ("PUT", true) => Action::Part,
            ("POST", true) => Action::Complete,
            ("DELETE", true) => Action::Abort,
            other => panic!("{other:?}"),
        };
        self.served.push((action, request.headers.clone()));
        if let Some((_, failure)) = self.rejected.iter().find(|one| one.0 == action) {
            return Err(*failure);
        }
        match action {
            Action::List => {
                return Ok(self.page(query.get("continuation-token").map_or(0, |at| at.parse().unwrap())));
            }
            Action::Head | Action::Get if !self.objects.contains_key(name) => {
                let listing = self.rejected.iter().find(|one| one.0 == Action::List);
                return Err(listing.map_or((404, "NoSuchKey"), |one| one.1));
            }
            Action::Head => return Ok((200, self.objects[name].clone())),
            Action::Get if !request.headers.contains_key("range") => {
                return Ok((200, self.objects[name].clone()));
            }
            Action::Put => drop(self.objects.insert(name.to_owned(), body.to_vec())),
            Action::Get => {
                let (first, last) =
                    request.headers["range"].to_str().unwrap()["bytes=".len()..].split_once('-').unwrap();
                return Ok((
                    206,
                    self.objects[name][first.parse().unwrap()..=last.parse().unwrap()].to_vec(),
                ));
            }
            Action::Delete if self.locked.contains_key(name) => return Err(self.locked[name]),
            Action::Delete => drop(self.objects.remove(name)),
            Action::Create => {
                self.uploads.insert(name.to_owned(), Vec::new());
                return Ok(self.document("InitiateMultipartUploadResult", "<UploadId>1</UploadId>"));
            }
            Action::Part => self.uploads.get_mut(name).unwrap().extend(body),
            Action::Complete if self.never_completes => return Ok((200, "  ".into())),
            Action::Complete => {
                self.objects.extend(self.uploads.remove_entry(name));
                let result = self.document("CompleteMultipartUploadResult", "<ETag>1</ETag>");
                return self.after_completion.map_or(Ok(result), Err);
            }
            Action::Abort => drop(self.uploads.remove(name)),
        }
        Ok((200, Vec::new()))
    }

    /// A page of one object.
    fn page(&self, index: usize) -> (u16, Vec<u8>) {
        let content = self.objects.iter().nth(index).map(|(name, data)| {
            format!(
                "<Contents><Key>prod%2F{name}</Key><Generation>1</Generation><Size>{}</Size></Contents>
                 <NextContinuationToken>{}</NextContinuationToken><EncodingType>url</EncodingType>",
                data.len(),
                index + 1
            )
        });
        self.document("ListBucketResult", &content.unwrap_or_default())
    }

    fn document(&self, root: &str, content: &str) -> (u16, Vec<u8>) {
        (
            200,
            format!("<?xml version='1.0' encoding='UTF-8'?>\n<{root}{}>{content}</{root}>", self.xmlns)
                .into(),
        )
    }
}
