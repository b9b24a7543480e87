//! The pods API, through its socket.

use proto::pods::pods_client::PodsClient;
use proto::pods::{EventType, GetPodRequest, ListPodsRequest, WatchPodsEvent, WatchPodsRequest};
use tonic::transport::Channel;
use tonic::{Code, Streaming};

use super::*;
use crate::host::grpc;
use crate::server::pods_api;

fn connect(node: &Node, pods: &PodWorkers, source: Cache<Pod>) -> PodsClient<Channel> {
    pods_api::serve(pods.clone(), source, &Drain::new());
    PodsClient::new(grpc::connect(node.directory.path().join("pods-api/pods-api.sock")))
}

fn decode(message: &[u8]) -> Value {
    api::protobuf::decode(message, &api::resource::find("", "v1", "pods").unwrap().schema).unwrap()
}

async fn next(watch: &mut Streaming<WatchPodsEvent>) -> (EventType, Value) {
    let event = watch.message().await.unwrap().unwrap();
    (event.r#type(), decode(&event.pod))
}

#[tokio::test]
async fn a_pod_is_listed_and_watched_with_its_local_status() {
    let node = Node::new();
    let pods = node.kubelet();
    let mut client = connect(&node, &pods, Cache::of([]));
    let mut watch = client.watch_pods(WatchPodsRequest {}).await.unwrap().into_inner();
    assert_eq!(next(&mut watch).await.0, EventType::InitialSyncComplete);

    let web = Arc::new(pod(json!({"containers": [{"name": "web", "image": "web:1"}]})));
    pods.update_pod("u", DesiredState::Run(web.clone()));
    let (kind, mut shown) = next(&mut watch).await;
    assert_eq!((kind, &shown["spec"]["containers"][0]["image"]), (EventType::Added, &json!("web:1")));
    while shown["status"]["phase"] != "Running" {
        let (kind, newer) = next(&mut watch).await;
        assert_eq!(kind, EventType::Modified);
        shown = newer;
    }

    let listed = client.list_pods(ListPodsRequest {}).await.unwrap().into_inner().pods;
    assert_eq!(Vec::from_iter(listed.iter().map(|pod| decode(pod)["metadata"]["uid"].clone())), ["u"]);
    let get = GetPodRequest { pod_uid: "u".to_owned() };
    let found = client.get_pod(get.clone()).await.unwrap().into_inner().pod;
    assert_eq!(decode(&found)["status"]["phase"], "Running");

    pods.update_pod("u", DesiredState::Remove(Some(web)));
    let (kind, last) = loop {
        match next(&mut watch).await {
            (EventType::Modified, _) => {}
            other => break other,
        }
    };
    assert_eq!((kind, &last["metadata"]["uid"]), (EventType::Deleted, &json!("u")));
    assert_eq!(client.get_pod(get).await.unwrap_err().code(), Code::NotFound);
}

#[tokio::test]
async fn nothing_is_listed_before_the_api_servers_pods_are_known() {
    let node = Node::new();
    // The informer is not started, so the client makes no request.
    let config = client::Config { server: "http://unused.invalid".to_owned(), ..Default::default() };
    let api = Client::new(&config).unwrap();
    let mut client = connect(&node, &node.kubelet(), client::Informer::<Pod>::new(&api).cache());

    assert_eq!(client.list_pods(ListPodsRequest {}).await.unwrap_err().code(), Code::FailedPrecondition);
}
