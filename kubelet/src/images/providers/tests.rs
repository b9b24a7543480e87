//! Providers that are shell scripts.

use std::sync::Arc;

use client::transport::{EventStream, Transport, Write};
use client::{Error, ListOptions, Page, Raw, Target, WriteOptions};
use futures_util::future::BoxFuture;
use serde_json::{Value, json};

use super::*;
use crate::cluster::events::Events;
use crate::cri::message::{
    Image, ImageStatusRequest, ImageStatusResponse, ListImagesRequest, ListImagesResponse, PullImageRequest,
    PullImageResponse,
};
use crate::cri::{CriFuture, Runtime};
use crate::images::ImageManager;
use crate::spec::Role;

/// Every service account has two annotations, and a token is named after its pod and audience.
#[derive(Debug)]
struct Server;

type Reply<T> = BoxFuture<'static, Result<T, Error>>;

fn reply(body: Value) -> Reply<Raw> {
    Box::pin(async move { Ok(body.to_string().into()) })
}

impl Transport for Server {
    fn get(&self, target: &Target) -> Reply<Raw> {
        reply(
            json!({"metadata": {"uid": target.name, "annotations": {"role": "puller", "other": "private"}}}),
        )
    }

    fn write(&self, _: &Target, write: Write, _: &WriteOptions<'_>) -> Reply<Raw> {
        let Write::Create(body) = write else { panic!("only tokens are requested") };
        let spec = &serde_json::from_slice::<Value>(&body).unwrap()["spec"];
        let [pod, audience] =
            [&spec["boundObjectRef"]["name"], &spec["audiences"][0]].map(|one| one.as_str().unwrap());
        reply(json!({"status": {"token": format!("{pod}-for-{audience}")}}))
    }

    fn list(&self, _: &Target, _: &ListOptions) -> Reply<Page> {
        panic!("nothing is listed")
    }

    fn watch(&self, _: &Target, _: &ListOptions) -> Reply<EventStream> {
        panic!("nothing is watched")
    }

    fn document(&self, _: &str, _: &str) -> Reply<Raw> {
        panic!("no document is read")
    }
}

/// One provider for `*.test`, which logs its requests.
struct Setup {
    providers: Providers,
    directory: tempfile::TempDir,
}

impl Setup {
    fn new(script: &str, response: Value, token_attributes: Value) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let (file, log) = (directory.path().join("config.json"), directory.path().join("log"));
        let provider = json!({
            "name": "sh", "args": ["-c", format!("cat >>\"$LOG\"; {script}")], "matchImages": ["*.test"],
            "env": [{"name": "LOG", "value": log}, {"name": "RESPONSE", "value": response.to_string()}],
            "apiVersion": "credentialprovider.kubelet.k8s.io/v1", "defaultCacheDuration": "1h",
            "tokenAttributes": token_attributes});
        let config = json!({"apiVersion": "kubelet.config.k8s.io/v1", "kind": "CredentialProviderConfig", "providers": [provider]});
        std::fs::write(&file, config.to_string()).unwrap();
        let flags = Flags {
            image_credential_provider_config: Some(file),
            image_credential_provider_bin_dir: Some("/bin".into()),
        };
        Self {
            providers: Providers::new(&flags, Client::over(Arc::new(Server)).unwrap()).unwrap().unwrap(),
            directory,
        }
    }

    fn requests(&self) -> Vec<Value> {
        let log = std::fs::read_to_string(self.directory.path().join("log")).unwrap_or_default();
        log.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }
}

const RESPOND: &str = r#"echo "$RESPONSE""#;

fn response(key_type: &str, duration: Option<&str>, password: &str) -> Value {
    let login = |username| json!({"username": username, "password": password});
    json!({"apiVersion": "credentialprovider.kubelet.k8s.io/v1", "kind": "CredentialProviderResponse",
        "cacheKeyType": key_type, "cacheDuration": duration,
        "auth": {"*.test": login("any"), "a.test/team": login("team"), "other.example": login("other")}})
}

fn pod(name: &str, account: &str) -> Pod {
    let spec = json!({"containers": [], "serviceAccountName": account});
    serde_json::from_value(json!({"metadata": {"name": name, "uid": name, "namespace": "ns"}, "spec": spec}))
        .unwrap()
}

#[tokio::test]
async fn a_response_is_cached_by_its_key_type_for_its_duration() {
    let images =
        ["a.test/team/app:1", "a.test/team/app:2", "a.test/web:1", "b.test/web:1", "other.example/web:1"];
    for (key_type, duration, runs) in
        [("Image", None, 3), ("Registry", None, 2), ("Global", Some("30m"), 1), ("Global", Some("0s"), 4)]
    {
        let setup = Setup::new(RESPOND, response(key_type, duration, "secret"), Value::Null);
        let mut users = Vec::new();
        for image in images {
            let (found, failures) = setup.providers.credentials(&pod("p", "a"), image).await;
            assert!(
                failures.is_empty() && found.iter().all(|one| one.source == Source::Node),
                "{failures:?}"
            );
            users.push(found.into_iter().map(|one| one.auth.username).collect::<Vec<_>>().join(" "));
        }
        assert_eq!(users, ["team any", "team any", "any", "any", ""]);
        assert_eq!(setup.requests().len(), runs, "{key_type} {duration:?}");
        assert_eq!(setup.requests()[0]["image"], "a.test/team/app");
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(1801)).await;
        tokio::time::resume();
        setup.providers.credentials(&pod("p", "a"), images[0]).await;
        assert_eq!(setup.requests().len(), runs + usize::from(duration.is_some()), "{key_type} {duration:?}");
    }
}

#[tokio::test]
async fn a_failure_names_its_cause_and_no_password() {
    for (script, response, message) in [
        ("echo no role >&2; exit 3", Value::Null, "exit status: 3: no role"),
        ("echo bad $RESPONSE >&2; exit 3", json!("secret".repeat(300)), "bad [REDACTED]"),
        (RESPOND, json!({"auth": "secret"}), "no CredentialProviderResponse"),
        (RESPOND, response("Pod", None, "secret"), "cacheKeyType is \"Pod\""),
    ] {
        let (found, failures) =
            Setup::new(script, response, Value::Null).providers.credentials(&pod("p", "a"), "a.test/x").await;
        assert!(
            found.is_empty() && failures[0].contains(message) && !failures[0].contains("secret"),
            "{failures:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_provider_that_hangs_is_given_up() {
    let setup = Setup::new("exec sleep 600", Value::Null, Value::Null);
    let (_, failures) = setup.providers.credentials(&pod("p", "a"), "a.test/x").await;
    assert_eq!(failures, [r#"Credential provider "sh" failed: no response within 60 s"#]);
}

#[tokio::test]
async fn credentials_for_a_token_stay_with_its_service_account() {
    let attributes = |cache_type: &str, key: &str| {
        json!({"serviceAccountTokenAudience": "sts", "cacheType": cache_type, "requireServiceAccount": true,
            "requiredServiceAccountAnnotationKeys": [key]})
    };
    for (cache_type, expected) in
        [("Token", "p-for-sts q-for-sts r-for-sts"), ("ServiceAccount", "p-for-sts r-for-sts")]
    {
        let setup = Setup::new(RESPOND, response("Global", None, "secret"), attributes(cache_type, "role"));
        for (name, account) in [("p", "a"), ("p", "a"), ("q", "a"), ("r", "b")] {
            let (found, _) = setup.providers.credentials(&pod(name, account), "a.test/x").await;
            assert_eq!(found[0].source, Source::Object(account.to_owned()));
        }
        assert!(setup.providers.credentials(&pod("static", ""), "a.test/x").await.0.is_empty());
        let requests = setup.requests();
        let tokens: Vec<_> =
            requests.iter().map(|request| request["serviceAccountToken"].as_str().unwrap()).collect();
        assert_eq!(tokens.join(" "), expected);
        assert_eq!(requests[0]["serviceAccountAnnotations"], json!({"role": "puller"}));
    }
    let setup = Setup::new(RESPOND, response("Global", None, "secret"), attributes("Token", "absent"));
    assert!(
        setup.providers.credentials(&pod("p", "a"), "a.test/x").await.0.is_empty()
            && setup.requests().is_empty()
    );
    let setup =
        Setup::new(RESPOND, response("Global", None, "p-for-sts"), attributes("ServiceAccount", "role"));
    assert!(
        setup.providers.credentials(&pod("p", "a"), "a.test/x").await.1[0].contains("needs cacheType: Token")
    );
}

/// Has the image once it was pulled, and records the password of each pull.
#[derive(Default)]
struct Puller(parking_lot::Mutex<Vec<String>>);

impl Runtime for Puller {
    fn list_images(&self, _: ListImagesRequest) -> CriFuture<'_, ListImagesResponse> {
        Box::pin(async { Ok(ListImagesResponse::default()) })
    }

    fn image_status(&self, _: ImageStatusRequest) -> CriFuture<'_, ImageStatusResponse> {
        let image = self.0.lock().first().map(|_| Image::default());
        Box::pin(async { Ok(ImageStatusResponse { image, ..Default::default() }) })
    }

    fn pull_image(&self, request: PullImageRequest) -> CriFuture<'_, PullImageResponse> {
        self.0.lock().push(request.auth.unwrap_or_default().password);
        Box::pin(async { Ok(PullImageResponse::default()) })
    }
}

#[tokio::test]
async fn a_provider_is_run_for_a_pull_and_not_for_an_image_that_is_here() {
    let Setup { providers, directory } =
        Setup::new(RESPOND, response("Image", Some("0s"), "secret"), Value::Null);
    let (runtime, events) = (Arc::new(Puller::default()), Events::to(|_, _, _, _| ()));
    let images = ImageManager::new(runtime.clone(), Arc::new(Client::over(Arc::new(Server)).unwrap()));
    let images = ImageManager { providers: Some(providers), ..images };
    let container = serde_json::from_value(json!({"name": "c", "image": "a.test/x"})).unwrap();
    for pod in [pod("p", "a"), pod("q", "b")] {
        images
            .ensure(&pod, &container, &Default::default(), events.for_container(&pod, Role::Main, "c"))
            .await
            .unwrap();
    }
    assert_eq!(*runtime.0.lock(), ["secret"]);
    assert_eq!(std::fs::read_to_string(directory.path().join("log")).unwrap().lines().count(), 1);
}
