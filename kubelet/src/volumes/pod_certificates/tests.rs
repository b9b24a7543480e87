//! `podCertificate` sources from the first request to the pod's end, with a signer played by the test.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::keys::PrivateKey;
use super::*;
use crate::managers::certificates::tests::ca::TestCa;
use crate::volumes::csi::tests::node::{TestNode, pod};
use crate::volumes::pem;

const REQUESTS: &str = "podcertificaterequests/";
/// Far from the node's clock, which must not matter.
const SERVER_TIME: Timestamp = Timestamp::constant(1_000_000_000, 0);

/// A node with a pod that has one source.
struct Fixture {
    node: TestNode,
    pod: Arc<Pod>,
    listener: Arc<Listener>,
}

fn source() -> Value {
    json!({"podCertificate": {
        "signerName": "example.com/s", "keyType": "ECDSAP256", "maxExpirationSeconds": 3600,
        "userAnnotations": {"example.com/a": "b"},
        "credentialBundlePath": "bundle", "keyPath": "key", "certificateChainPath": "chain"}})
}

async fn minutes(count: u64) {
    sleep(Duration::from_secs(count * 60)).await;
}

impl Fixture {
    async fn new(sources: Vec<Value>) -> Self {
        let volumes = json!([{"name": "v", "projected": {"sources": sources}}]);
        let pod = Arc::new(pod("u", json!({"volumes": volumes, "securityContext": {"runAsUser": 7}})));
        let fixture = Self { node: TestNode::new().await, pod, listener: Arc::default() };
        fixture.node.api.merge("serviceaccounts/app", &json!({}));
        fixture.subscribe();
        fixture
    }

    /// A pod whose first certificate is mounted.
    async fn running() -> Self {
        let fixture = Self::new(vec![source()]).await;
        fixture.mount().await.unwrap_err();
        fixture.issue(30).await;
        fixture.mount().await.unwrap();
        fixture
    }

    fn subscribe(&self) {
        self.node.volumes.subscribe(&self.pod, std::slice::from_ref(&self.listener));
    }

    async fn mount(&self) -> Result<PathBuf, String> {
        self.node.mount(&self.pod).await.map(|volume| volume.path)
    }

    async fn read(&self, file: &str) -> String {
        std::fs::read_to_string(self.mount().await.unwrap().join(file)).unwrap()
    }

    fn requests(&self) -> Vec<Value> {
        self.node.api.all(REQUESTS)
    }

    fn pending(&self) -> Value {
        let pending =
            Vec::from_iter(self.requests().into_iter().filter(|request| request["status"].is_null()));
        assert_eq!(pending.len(), 1);
        pending[0].clone()
    }

    async fn decide(&self, kind: &str, mut status: Value) {
        let condition = json!({"type": kind, "status": "True", "reason": "Why", "message": "because",
            "lastTransitionTime": SERVER_TIME});
        status["conditions"] = json!([condition]);
        let key = format!("{REQUESTS}{}", self.pending()["metadata"]["name"].as_str().unwrap());
        self.node.api.merge(&key, &json!({"metadata": {"creationTimestamp": SERVER_TIME}, "status": status}));
        sleep(Duration::from_secs(1)).await;
    }

    /// Issues a certificate for an hour, and returns it.
    async fn issue(&self, refresh_minutes: i64) -> String {
        let stub = BASE64_STANDARD.decode(self.pending()["spec"]["stubPKCS10Request"].as_str().unwrap());
        let chain = TestCa::new("signer").sign(&pem::encode("CERTIFICATE REQUEST", &stub.unwrap()), 2000);
        self.issue_chain(&chain, refresh_minutes).await;
        chain
    }

    async fn issue_chain(&self, chain: &str, refresh_minutes: i64) {
        let at = |minutes| SERVER_TIME + SignedDuration::from_mins(minutes);
        let status = json!({"certificateChain": format!("a comment\n{chain}"),
            "notBefore": at(0), "beginRefreshAt": at(refresh_minutes), "notAfter": at(60)});
        self.decide("Issued", status).await;
    }
}

#[tokio::test]
async fn the_api_server_accepts_the_request_of_each_key_type() {
    api::Release::V1_37.serve();
    let resource = api::resource::find("certificates.k8s.io", "v1", "podcertificaterequests").unwrap();

    for key_type in ["RSA3072", "RSA4096", "ECDSAP256", "ECDSAP384", "ECDSAP521", "ED25519"] {
        let key = PrivateKey::generate(key_type).await.unwrap();
        let request = json!({"metadata": {"name": "r", "namespace": "n"}, "spec": {
            "signerName": "example.com/s", "podName": "p", "podUID": "u", "nodeName": "n", "nodeUID": "u",
            "serviceAccountName": "a", "serviceAccountUID": "u", "maxExpirationSeconds": 3600,
            "stubPKCS10Request": BASE64_STANDARD.encode(&key.stub_request)}});
        let errors = api::validation::validate(resource, "", &request, None);
        assert!(errors.is_empty(), "{key_type}: {errors:?}");

        // OpenSSL, which many pods use, finds the request's public key in the key file.
        let openssl = |arguments: &str, input: &str| {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(&file, input).unwrap();
            let mut command = std::process::Command::new("openssl");
            let output = command.args(arguments.split(' ')).arg(file.path()).output().unwrap();
            assert!(output.status.success(), "{key_type}: openssl {arguments}");
            output.stdout
        };
        let stub = pem::encode("CERTIFICATE REQUEST", &key.stub_request);
        assert_eq!(openssl("pkey -pubout -in", &key.pem), openssl("req -noout -pubkey -in", &stub));
    }
}

#[tokio::test(start_paused = true)]
async fn a_pod_waits_for_its_certificate_and_gets_three_private_files() {
    let fixture = Fixture::new(vec![source()]).await;
    assert_eq!(fixture.mount().await.unwrap_err(), "credential bundle is not issued yet");
    let mut request = fixture.pending();
    assert!(!request.to_string().contains("PRIVATE"));
    request["spec"].as_object_mut().unwrap().remove("stubPKCS10Request");
    let expected = json!({"signerName": "example.com/s", "podName": "web", "podUID": "u", "nodeName": "n1",
        "nodeUID": "n1", "serviceAccountName": "app", "serviceAccountUID": "app", "maxExpirationSeconds": 3600,
        "unverifiedUserAnnotations": {"example.com/a": "b"}});
    assert_eq!(request["spec"], expected);
    let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "web", "uid": "u"});
    assert_eq!(request["metadata"]["ownerReferences"], json!([owner]));

    let chain = fixture.issue(30).await;
    assert!(fixture.listener.take());
    assert_eq!(fixture.read("chain").await, chain);
    assert_eq!(fixture.read("bundle").await, fixture.read("key").await + &chain);
    let key = std::fs::metadata(fixture.mount().await.unwrap().join("key")).unwrap();
    assert_eq!((key.mode() & 0o777, key.uid()), (0o600, 7));
    assert_eq!(fixture.node.api.watches(REQUESTS), 0);

    fixture.node.release("u").await;
    minutes(60).await;
    assert_eq!(fixture.requests().len(), 1);
    assert!(!fixture.node.root.join("memory/u").exists());
}

#[tokio::test(start_paused = true)]
async fn the_old_certificate_stays_until_its_renewal_is_issued() {
    let fixture = Fixture::running().await;
    let old = fixture.read("key").await;
    minutes(29).await;
    assert_eq!(fixture.requests().len(), 1);
    minutes(7).await;
    assert_eq!(fixture.requests().len(), 2);

    minutes(25).await;
    assert_eq!((fixture.requests().len(), fixture.read("key").await), (2, old.clone()));
    let expected = [
        "CertificateOverdueForRefresh: PodCertificate refresh overdue",
        "CertificateExpired: PodCertificate expired",
    ];
    assert_eq!(fixture.node.api.events(), expected);

    let chain = fixture.issue(30).await;
    assert_eq!(fixture.read("chain").await, chain);
    assert_ne!(fixture.read("key").await, old);
}

#[tokio::test(start_paused = true)]
async fn a_restarted_kubelet_keeps_the_certificate_and_renews_it() {
    let mut fixture = Fixture::running().await;
    let old = fixture.read("bundle").await;
    fixture.node.restart(|_| ()).await;
    fixture.subscribe();

    minutes(1).await;
    assert_eq!((fixture.requests().len(), fixture.read("bundle").await), (1, old));
    minutes(35).await;
    assert_eq!(fixture.requests().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_denial_or_a_failure_is_final() {
    for (kind, verb, adjective) in [("Denied", "was denied", "denied"), ("Failed", "failed", "failed")] {
        let fixture = Fixture::new(vec![source()]).await;
        fixture.mount().await.unwrap_err();
        let name = fixture.pending()["metadata"]["name"].as_str().unwrap().to_owned();
        fixture.decide(kind, json!({})).await;
        minutes(60).await;

        let error =
            format!(r#"PodCertificateRequest was permanently {adjective}: reason="Why" message="because""#);
        assert_eq!((fixture.requests().len(), fixture.mount().await), (1, Err(error)));
        let event =
            format!(r#"{kind}: PodCertificateRequest ns/{name} {verb}, reason="Why", message="because""#);
        assert_eq!(fixture.node.api.events(), [event]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_bad_renewal_leaves_the_files() {
    for is_denied in [true, false] {
        let fixture = Fixture::running().await;
        let old = fixture.read("bundle").await;
        minutes(36).await;
        match is_denied {
            true => fixture.decide("Denied", json!({})).await,
            false => fixture.issue_chain(&TestCa::new("another key").pem(), 30).await,
        }

        minutes(60).await;
        assert_eq!((fixture.requests().len(), fixture.read("bundle").await), (2, old));
    }
}

#[tokio::test(start_paused = true)]
async fn a_signer_causes_no_storm() {
    let fixture = Fixture::new(vec![source()]).await;
    fixture.mount().await.unwrap_err();
    let first = fixture.pending();

    let mut deletions = 0;
    for _ in 0..600 {
        deletions += fixture.node.api.delete_all(REQUESTS);
        sleep(Duration::from_secs(1)).await;
    }
    assert!((5..=12).contains(&deletions), "{deletions}");
    minutes(4).await;
    assert_eq!(fixture.pending()["spec"], first["spec"], "the key is the same");

    fixture.issue(-1000).await;
    minutes(4).await;
    assert_eq!(fixture.requests().len(), 1);
    minutes(2).await;
    assert_eq!(fixture.requests().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn no_key_is_generated_for_too_many_sources_or_for_a_disk() {
    let fixture = Fixture::new(vec![source(); MAX_SOURCES + 1]).await;
    assert_eq!(fixture.mount().await.unwrap_err(), "a pod may have at most 32 podCertificate sources");
    assert_eq!(fixture.requests().len(), 0);

    assert!(prepare(1, Path::new("/proc")).unwrap_err().contains("not on a tmpfs"));
}
