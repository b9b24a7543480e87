//! An operator that uses full struct literals, exhaustive matches and its own trait implementations.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use api::quantity::{Notation, Quantity, QuantityError};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use http::{Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{DeleteOptions, Status};
use serde_json::{Value, json};
use windlass_client::discovery::Discovery;
use windlass_client::kubeconfig::{KubeconfigArgs, ProtocolArg};
use windlass_client::leader::{self, Election, LeaderArgs, LeaderError, LeaseOptions};
use windlass_client::rest::Http;
use windlass_client::{
    Api, Cache, Cached, Change, Client, Config, Credentials, DeleteRequest, Delta, Error, EventType,
    Identity, Index, Informer, Key, ListOptions, Next, Page, PatchKind, Protocol, Raw, RawEvent, RawKind,
    ReconcileFailure, Recorder, Step, Target, View, WorkQueue, WriteOptions, decode, follow, reference,
    stream,
};
use windlass_process::Drain;

struct Widget {
    key: Key,
}

impl Cached for Widget {
    fn collection() -> Target {
        Target {
            group: "example.com".to_owned(),
            version: "v1".to_owned(),
            resource: "widgets".to_owned(),
            namespace: String::new(),
            name: String::new(),
            subresource: String::new(),
        }
    }

    fn from_json(json: &Raw) -> Result<Self, Error> {
        let object: Value = decode(json)?;
        let field = |name: &str| object["metadata"][name].as_str().unwrap_or_default().to_owned();
        Ok(Self { key: Key { namespace: field("namespace"), name: field("name") } })
    }

    fn identity(&self) -> Identity<'_> {
        Identity { namespace: &self.key.namespace, name: &self.key.name, uid: "", revision: 1_u64 }
    }
}

struct Forwarder(Client);

impl Http for Forwarder {
    fn send(&self, request: Request<Full<Bytes>>) -> BoxFuture<'_, Result<Response<Incoming>, Error>> {
        Box::pin(self.0.rest().send(request))
    }

    fn timeout(&self) -> Option<Duration> {
        None
    }
}

fn connect(server: String, pem: Vec<u8>, file: PathBuf, token: String) -> Result<[Client; 3], Error> {
    let args = KubeconfigArgs { kubeconfig: file.clone(), api_protocol: ProtocolArg::Rest };
    let protocol = match args.api_protocol {
        ProtocolArg::Grpc => Protocol::Grpc,
        ProtocolArg::Rest => Protocol::Rest,
    };
    let credentials = Credentials {
        certificate: Some((pem.clone(), pem.clone())),
        token: Some(token),
        token_file: Some(file),
    };
    let config = Config {
        server,
        ca: pem,
        credentials,
        user_agent: String::new(),
        protocol,
        namespace: String::new(),
    };

    let forwarder = Arc::new(Forwarder(Client::new(&config)?));
    Ok([args.client("operator")?, Client::external(&config)?, Client::with_http(forwarder)?])
}

async fn typed_calls(pods: Api<Pod>, key: Key) -> Result<(), Error> {
    let _: Vec<Pod> = pods.list("default", &ListOptions::default()).await?;
    let pod: Option<Pod> = pods.get(&key).await?;
    let pod: Pod = pods.create(&pod.unwrap_or_default()).await?;
    let pod: Pod = pods.update(&pod).await?;
    let pod: Pod = pods.update_status(&pod).await?;
    let _: Pod = pods.update_part("resize", &pod).await?;
    let _: Pod = pods.patch(&key, PatchKind::Json, &json!([])).await?;
    let _: Pod = pods.patch_status(&key, PatchKind::Strategic, &json!({})).await?;
    pods.delete(&key, "uid").await?;
    pods.delete_with(&key, DeleteOptions::default()).await
}

async fn raw_calls(client: &Client) -> Result<BoxStream<'static, Result<RawEvent, Error>>, Error> {
    let target: Target = Discovery::read(client).await?.resources[0].target();
    let write =
        WriteOptions { field_manager: "operator", dry_run: true, field_validation: "Strict", force: false };
    let object: Bytes = client.get(&target).await?;
    let object: Bytes = client.create(&target, object, &write).await?;
    let object: Bytes = client.update(&target, object, &write).await?;
    let _: Bytes = client.patch(&target, PatchKind::Apply, object, &write).await?;
    let _: Bytes = client.delete(&target, &DeleteRequest { options: Some(DeleteOptions::default()) }).await?;
    let _: Bytes = client.document("/version", "application/json").await?;

    let Page { items, resource_version, continue_token } =
        client.list(&target, &ListOptions::default()).await?;
    let limit = items.len() as i64;
    let options =
        ListOptions { labels: String::new(), fields: String::new(), resource_version, limit, continue_token };
    client.watch(&target, &options).await
}

async fn reflect(client: &Client, objects: &mut Vec<Bytes>, version: &mut String) {
    let target = Target::of::<Pod>();
    let options = ListOptions::default();
    follow(client, &target, &options, |step| match step {
        Step::Replaced(items, _) => *objects = items,
        Step::Changed(RawEvent { kind: RawKind::Added | RawKind::Modified, object }) => objects.push(object),
        Step::Changed(RawEvent { kind: RawKind::Deleted | RawKind::Bookmark, .. }) => {}
    })
    .await;

    stream(client, &target, &options, View::Metadata, |delta| match delta {
        Delta::ListBegins => objects.clear(),
        Delta::Listed(object) | Delta::Changed(RawEvent { object, .. }) => objects.push(object),
        Delta::ListEnds(listed) => *version = listed,
    })
    .await;
}

async fn control(client: Client, drain: Drain) {
    let queue: WorkQueue<Key> = WorkQueue::with_namespaces(|key: &Key| key.namespace.clone());
    queue.supervise(|_: &Key, _: ReconcileFailure| {});
    let changed = queue.clone();
    let mut informer = Informer::<Pod>::new(&client)
        .in_namespace("default")
        .labels("app=web")
        .fields("spec.nodeName=a")
        .without_managed_fields()
        .trimmed(|pod| pod.status = None);
    informer.tell(move |Change { old, new }| {
        old.iter()
            .chain(new)
            .for_each(|pod: &Arc<Pod>| changed.add_after(pod.identity().key(), Duration::ZERO));
    });

    let pods: Cache<Pod> = informer.start(&drain);
    let by_node: Index<Pod> = pods.index(|pod| pod.spec.as_ref()?.node_name.as_deref());
    let recorder = Recorder::new(&client, "operator", "host", &drain);
    for pod in by_node.get("a").into_iter().chain(pods.list()) {
        recorder.event(reference(&*pod), EventType::Normal, "Seen", "the pod is cached");
        pods.observe(&pod);
    }

    // The queue requires the futures of these calls to be `Send`.
    queue.run("operator", 2_usize, &drain, move |key| {
        let client = client.clone();
        async move {
            raw_calls(&client).await.map(drop)?;
            typed_calls(client.api(), key).await.map(|()| Next::After(Duration::from_secs(1)))
        }
    });
    drain.begun().await;
}

async fn lead(client: Client, args: &LeaderArgs, drain: &Drain) -> Result<(), LeaderError> {
    let lease: Option<LeaseOptions> = args.options("operator").unwrap_or_default();
    let child: Drain = drain.child();
    let election: Election = leader::start_with(client, lease, drain, |client| control(client, child));
    election.until_signal(Duration::from_secs(5)).await
}

fn status(error: Error) -> Result<Box<Status>, String> {
    let _: (Option<u16>, &str, Option<Duration>) = (error.code(), error.reason(), error.retry_after());
    let _: [bool; 4] =
        [error.is_not_found(), error.is_conflict(), error.is_already_exists(), error.is_gone()];
    match error {
        Error::Api(status) => Ok(status),
        Error::Unreachable(text) | Error::Protocol(text) | Error::Config(text) => Err(text),
    }
}

fn add_cpu(request: &str, millicores: i64) -> Result<String, QuantityError> {
    Ok((Quantity::parse(request)? + Quantity::from_milli(millicores)).text(Notation::Decimal))
}

#[test]
fn a_custom_type_is_decoded_cached_and_addressed() {
    let json = Raw::from_static(br#"{"metadata": {"namespace": "shop", "name": "a"}}"#);
    let cache = Cache::of([Widget::from_json(&json).unwrap()]);
    let widget: Arc<Widget> = cache.get(&Key::new("shop", "a")).unwrap();

    let target = Widget::collection().in_namespace(&widget.key.namespace).named(&widget.key.name);
    assert_eq!(target.sub("status").path(), "/apis/example.com/v1/namespaces/shop/widgets/a/status");
}
