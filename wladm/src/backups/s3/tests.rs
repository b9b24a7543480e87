//! Uploads, listings and retention against a mock of the S3 API that can fail on demand.

use std::sync::{Arc, Mutex};

use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use tokio::net::TcpListener;

use super::*;

const XMLNS: &str = r#"xmlns="http://s3.amazonaws.com/doc/2006-03-01/""#;

#[derive(Default)]
struct Store {
    objects: BTreeMap<String, Vec<u8>>,
    /// The data of unfinished uploads, by key.
    uploads: BTreeMap<String, Vec<u8>>,
    /// Each fails the next request with this method, with this status.
    faults: Vec<(&'static str, u16)>,
    /// The Content-MD5 of each part.
    checksums: Vec<http::HeaderValue>,
    /// Whether CompleteMultipartUpload ends after its keep-alive white space.
    never_completes: bool,
}

impl Store {
    fn handle(&mut self, request: &http::request::Parts, body: &[u8]) -> (u16, Vec<u8>) {
        let query = BTreeMap::from_iter(
            request.uri.query().unwrap().split('&').filter_map(|pair| pair.split_once('=')),
        );
        let key = request.uri.path().strip_prefix("/bucket/").unwrap().to_owned();
        let is_upload = query.contains_key("uploadId");
        if is_upload && self.faults.first().is_some_and(|(method, _)| request.method == *method) {
            let error = format!("<Error><Code>Injected</Code><Message>{}</Message></Error>", request.uri);
            return (self.faults.remove(0).1, error.into());
        }
        match (request.method.as_str(), is_upload) {
            ("GET", _) if key.is_empty() => {
                return (
                    200,
                    self.page(query.get("continuation-token").map_or(0, |at| at.parse().unwrap())).into(),
                );
            }
            ("GET", _) => {
                let (first, last) =
                    request.headers[RANGE].to_str().unwrap()["bytes=".len()..].split_once('-').unwrap();
                return (206, self.objects[&key][first.parse().unwrap()..=last.parse().unwrap()].to_vec());
            }
            ("HEAD", _) if !self.objects.contains_key(&key) => return (404, Vec::new()),
            ("HEAD", _) => return (200, self.objects[&key].clone()),
            ("POST", false) => {
                self.uploads.insert(key, Vec::new());
                let tag = "InitiateMultipartUploadResult";
                return (200, format!("<{tag} {XMLNS}><UploadId>1</UploadId></{tag}>").into());
            }
            ("PUT", true) => {
                self.checksums.push(request.headers["content-md5"].clone());
                self.uploads.get_mut(&key).unwrap().extend(body);
            }
            ("POST", true) if self.never_completes => return (200, "  ".into()),
            ("POST", true) => self.objects.extend(self.uploads.remove_entry(&key)),
            ("DELETE", true) => drop(self.uploads.remove(&key)),
            ("DELETE", false) => drop(self.objects.remove(&key)),
            other => panic!("{other:?}"),
        }
        (200, Vec::new())
    }

    /// A page of one object.
    fn page(&self, index: usize) -> String {
        let content = self.objects.keys().nth(index).map(|key| {
            format!(
                "<Contents><Key>{key}</Key></Contents><NextContinuationToken>{}</NextContinuationToken>",
                index + 1
            )
        });
        format!("<ListBucketResult {XMLNS}>{}</ListBucketResult>", content.unwrap_or_default())
    }
}

async fn serve(keys: &[String]) -> (Bucket, Arc<Mutex<Store>>) {
    let objects = keys.iter().map(|name| (format!("prod/{name}"), Vec::new())).collect();
    let store = Arc::new(Mutex::new(Store { objects, ..Store::default() }));
    let (listener, shared) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), store.clone());
    let config = S3Config::new(
        "s3://bucket/prod".parse().unwrap(),
        format!("http://{}", listener.local_addr().unwrap()),
    );
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        let (store, (head, body)) = (shared.clone(), request.into_parts());
        async move {
            let body = body.collect().await.unwrap().to_bytes();
            let (status, body) = store.lock().unwrap().handle(&head, &body);
            Response::builder().status(status).header("etag", "\"1\"").body(Full::new(Bytes::from(body)))
        }
    });
    tokio::spawn(async move {
        loop {
            let socket = hyper_util::rt::TokioIo::new(listener.accept().await.unwrap().0);
            tokio::spawn(
                hyper::server::conn::http1::Builder::new().serve_connection(socket, service.clone()),
            );
        }
    });
    (Bucket::new(&config, Credentials::new_with_token("id", "secret", "hunter2"), None).unwrap(), store)
}

fn name(day: u8) -> String {
    format!("c_cp1_2027010{day}T000000.000Z_scheduled.0a0a0a0a.backup.age")
}

#[tokio::test]
async fn an_upload_survives_a_failed_part_and_expires_only_its_own_series() {
    let foreign =
        [("cp1", "cp2"), ("0a0a", "0b0b"), ("scheduled", "manual"), ("scheduled", "scheduled-volumes")];
    let foreign = foreign.map(|(from, to)| name(1).replace(from, to));
    let (bucket, store) = serve(&[&foreign[..], &[1, 2, 3].map(name)].concat()).await;
    let (directory, content) = (tempfile::tempdir().unwrap(), b"1234567".repeat(PART_BYTES as usize / 6));
    std::fs::write(directory.path().join(name(4)), &content).unwrap();
    store.lock().unwrap().faults = vec![("PUT", 503)];
    bucket.sync(directory.path(), &Name::parse(&name(4)).unwrap(), 2).await.unwrap();

    let mut expected = [&foreign[..], &[3, 4].map(name)].concat();
    expected.sort();
    assert_eq!(Vec::from_iter(bucket.list().await.unwrap().into_keys()), expected);
    let copy = directory.path().join("copy");
    bucket.download(&name(4), &File::create(&copy).unwrap(), &Reserve::default()).await.unwrap();
    assert!(std::fs::read(copy).unwrap() == content);
}

#[tokio::test]
async fn a_failed_upload_expires_nothing_and_is_aborted_then_or_later() {
    let ((bucket, store), directory) = (serve(&[name(1)]).await, tempfile::tempdir().unwrap());
    let sync = async |day, faults: &[_]| {
        store.lock().unwrap().faults = faults.to_vec();
        std::fs::write(directory.path().join(name(day)), "archive").unwrap();
        bucket.sync(directory.path(), &Name::parse(&name(day)).unwrap(), 1).await
    };
    for (day, faults, unfinished) in [(2, &[("POST", 200)][..], 0), (3, &[("PUT", 403), ("DELETE", 403)], 1)]
    {
        let error = format!("{:#}", sync(day, faults).await.unwrap_err());
        assert!(error.contains("Injected") && !error.contains("hunter2"), "{error}");
        assert_eq!(Vec::from_iter(bucket.list().await.unwrap().into_keys()), [name(1)]);
        assert_eq!(store.lock().unwrap().uploads.len(), unfinished);
    }
    // A process that another test is spawning may still share the archive's lock.
    File::open(directory.path().join(name(3))).unwrap().lock_shared().unwrap();
    sync(4, &[]).await.unwrap();
    assert_eq!(Vec::from_iter(bucket.list().await.unwrap().into_keys()), [name(4)]);
    assert!(store.lock().unwrap().uploads.is_empty());
}

#[tokio::test]
async fn parts_have_checksums_and_are_removed_if_no_object_appears() {
    let ((bucket, store), directory) = (serve(&[]).await, tempfile::tempdir().unwrap());
    let path = directory.path().join(name(1));
    std::fs::write(&path, "abc").unwrap();
    store.lock().unwrap().never_completes = true;
    assert!(bucket.upload(&path, &name(1)).await.is_err());
    let store = store.lock().unwrap();
    // The digest of "abc" in RFC 1321.
    assert_eq!(store.checksums, ["kAFQmDzST7DWlj99KOF/cg=="]);
    assert!(store.uploads.is_empty());
}
