//! The whole scheduler against a server that stores resource claims but whose watches report nothing.

use std::future::{pending, ready};
use std::time::Duration;

use client::transport::{EventStream, Transport, Write};
use client::{Error, ListOptions, Page, Raw, Target, WriteOptions};
use serde_json::{Value, json};

use super::*;
use crate::devices::FINALIZER;
use crate::devices::tests::{claim, class, request, slice};

/// What goes wrong.
#[derive(Clone, Copy, Debug, PartialEq)]
enum InjectedFailure {
    None,
    /// An allocation is stored, but the response is lost.
    LostResponse,
    /// No allocation arrives, and nobody is told.
    LostRequest,
    RejectedBinding,
    /// Listing claims fails with this code.
    UnlistedClaims(i32),
}

#[derive(Debug)]
struct Server {
    objects: Mutex<Vec<Value>>,
    failure: InjectedFailure,
    /// As `claim NAME DEVICE USERS` and `binding NAME`.
    writes: Mutex<Vec<String>>,
}

fn is_of(object: &Value, target: &Target) -> bool {
    let kind = object["kind"].as_str().unwrap_or_default().to_lowercase();
    [format!("{kind}s"), format!("{kind}es")].contains(&target.resource.to_string())
}

impl Server {
    fn update(&self, target: &Target, mut new: Value) -> Result<Raw, Error> {
        let mut objects = self.objects.lock();
        let stored =
            objects.iter_mut().find(|one| is_of(one, target) && one["metadata"]["name"] == target.name);
        let (stored, is_status) = (stored.ok_or_else(|| status(404))?, target.subresource == "status");
        let version = stored["metadata"]["resourceVersion"].as_str().unwrap_or_default().to_owned();
        assert_eq!(new["metadata"]["resourceVersion"], version);
        if is_status {
            assert_eq!(stored["metadata"]["finalizers"], json!([FINALIZER]));
            let device =
                new["status"]["allocation"]["devices"]["results"][0]["device"].as_str().unwrap_or("none");
            let users = new["status"]["reservedFor"].as_array().map_or(0, Vec::len);
            self.writes.lock().push(format!("claim {} {device} {users}", target.name));
        }
        if !(is_status && self.failure == InjectedFailure::LostRequest) {
            new["metadata"]["resourceVersion"] = format!("{version}0").into();
            *stored = new;
        }
        if is_status && matches!(self.failure, InjectedFailure::LostRequest | InjectedFailure::LostResponse) {
            return Err(Error::Unreachable("lost".into()));
        }
        Ok(stored.to_string().into())
    }
}

impl Transport for Server {
    fn get(&self, target: &Target) -> Response<Raw> {
        let objects = self.objects.lock();
        let found = objects.iter().find(|one| is_of(one, target) && one["metadata"]["name"] == target.name);
        Box::pin(ready(found.map(|object| object.to_string().into()).ok_or_else(|| status(404))))
    }

    fn list(&self, target: &Target, _: &ListOptions) -> Response<Page> {
        if let InjectedFailure::UnlistedClaims(code) = self.failure {
            if target.resource == "resourceclaims" {
                return Box::pin(ready(Err(status(code))));
            }
            if target.resource == "resourceslices" && code != 500 {
                self.writes.lock().push("list of devices".to_owned());
            }
        }
        let objects = self.objects.lock();
        let items =
            objects.iter().filter(|one| is_of(one, target)).map(|one| one.to_string().into()).collect();
        Box::pin(ready(Ok(Page { items, resource_version: "1".to_owned(), ..Page::default() })))
    }

    fn watch(&self, _: &Target, _: &ListOptions) -> Response<EventStream> {
        Box::pin(pending())
    }

    fn write(&self, target: &Target, write: Write, _: &WriteOptions<'_>) -> Response<Raw> {
        Box::pin(ready(match write {
            Write::Update(body) => self.update(target, serde_json::from_slice(&body).expect("JSON")),
            _ if target.subresource == "binding" => {
                self.writes.lock().push(format!("binding {}", target.name));
                if self.failure == InjectedFailure::RejectedBinding {
                    Err(status(403))
                } else {
                    Ok("{}".into())
                }
            }
            _ => Ok("{}".into()),
        }))
    }

    fn document(&self, _: &str, _: &str) -> Response<Raw> {
        Box::pin(ready(Err(status(404))))
    }
}

/// The writes of the first seconds, when each pod has a claim of its name for one of the node's two devices.
async fn writes(pods: &[&str], failure: InjectedFailure, seconds: u64) -> Vec<String> {
    let node = json!({"kind": "Node", "metadata": {"name": "n"}, "status": {"allocatable": {"pods": "9"}}});
    let mut objects = vec![node, class(), slice("n", json!([{"name": "x"}, {"name": "y"}]))];
    for name in pods {
        objects.push(claim(name, json!({"requests": [request("r", json!({}))]})));
        objects.push(json!({"kind": "Pod", "metadata": {"name": name, "namespace": "default", "uid": name},
            "spec": {"resourceClaims": [{"name": "c", "resourceClaimName": name}]}}));
    }
    writes_with(objects, failure, seconds).await
}

async fn writes_with(objects: Vec<Value>, failure: InjectedFailure, seconds: u64) -> Vec<String> {
    let server = Arc::new(Server { objects: Mutex::new(objects), failure, writes: Mutex::default() });
    let (client, drain) = (Client::over(server.clone()).expect("a client"), Drain::new());
    let ended = tokio::time::timeout(
        Duration::from_secs(seconds),
        run(client, Settings::default(), AutoscalerArgs::default(), &Health::new(), &drain),
    )
    .await;
    assert!(ended.is_err());
    drain.begin();
    server.writes.lock().clone()
}

#[tokio::test(start_paused = true)]
async fn no_device_is_given_twice_however_late_the_watch_is() {
    for failure in [InjectedFailure::None, InjectedFailure::LostResponse] {
        let mut writes = writes(&["a", "b", "c"], failure, 400).await;
        let place = |text: &str| writes.iter().position(|write| write == text).expect(text);
        assert!(place("claim a x 1") < place("binding a") && place("claim b y 1") < place("binding b"));
        writes.retain(|write| !matches!(write.as_str(), "binding a" | "binding b"));
        assert_eq!(writes.len(), 2, "{failure:?}: {writes:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_allocation_of_unknown_outcome_keeps_its_device_until_it_is_certainly_lost() {
    let writes_in = async |seconds| writes(&["a", "b", "c"], InjectedFailure::LostRequest, seconds).await;
    let (early, late) = (writes_in(80).await, writes_in(120).await);
    assert!(early.iter().all(|write| matches!(write.as_str(), "claim a x 1" | "claim b y 1")), "{early:?}");
    assert!(late.len() > early.len() && late.iter().all(|write| write.starts_with("claim")), "{late:?}");
}

#[tokio::test(start_paused = true)]
async fn without_the_api_for_claims_other_pods_are_placed_and_no_device_is_offered() {
    let node = json!({"kind": "Node", "metadata": {"name": "n"}, "status": {"allocatable": {"pods": "9"}}});
    let pod =
        json!({"kind": "Pod", "metadata": {"name": "p", "namespace": "default", "uid": "p"}, "spec": {}});
    for (code, expected) in [(403, &["binding p"][..]), (404, &["binding p"]), (500, &[])] {
        let writes =
            writes_with(vec![node.clone(), pod.clone()], InjectedFailure::UnlistedClaims(code), 20).await;
        assert_eq!(writes, expected, "{code}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_rejected_binding_gives_its_devices_back() {
    assert_eq!(
        writes(&["a"], InjectedFailure::RejectedBinding, 20).await,
        ["claim a x 1", "binding a", "claim a none 0"]
    );
}
