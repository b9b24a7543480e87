//! An API server whose watches have stalled: caches hold one state for ever, and reads see another.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use client::transport::{EventStream, Transport, Write};
use client::{Client, Error, ListOptions, Page, Raw, Target, WriteOptions};
use futures_util::future::{BoxFuture, pending, ready};
use parking_lot::Mutex;
use process::Drain;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::flags::Flags;
use crate::setup::Setup;

type Response<T> = BoxFuture<'static, Result<T, Error>>;
pub(super) type WriteError = fn() -> Error;

/// Runs one controller, or all (`*`), for a minute of paused time. Returns the writes whose preconditions held, a
/// line each,
/// as `DELETE pods/p` and the body. They are not applied.
pub(super) async fn writes(controller: &str, cached: &[Value], live: &[Value]) -> String {
    writes_with(controller, &[], 60, cached, live).await
}

/// Runs a controller as [`writes`] does, with flags and for that many seconds.
pub(super) async fn writes_with(
    controller: &str,
    flags: &[&str],
    seconds: u64,
    cached: &[Value],
    live: &[Value],
) -> String {
    writes_on(None, controller, flags, seconds, cached, live).await
}

/// Runs a controller as [`writes_with`] does, with a cloud provider that overrides the flags.
pub(super) async fn writes_on(
    provider: Option<cloud::Provider>,
    controller: &str,
    flags: &[&str],
    seconds: u64,
    cached: &[Value],
    live: &[Value],
) -> String {
    run(Server::default(), provider, controller, flags, seconds, cached, live).await
}

async fn run(
    server: Server,
    provider: Option<cloud::Provider>,
    controller: &str,
    flags: &[&str],
    seconds: u64,
    cached: &[Value],
    live: &[Value],
) -> String {
    let server = Arc::new(Server { objects: Mutex::new(cached.to_vec()), ..server });
    let (drain, flags) = (Drain::new(), Flags::parse_from([&["test", "--kubeconfig=none"], flags].concat()));
    let mut setup = Setup::new(Client::over(server.clone()).unwrap(), flags, drain.clone());
    if let Some(provider) = provider {
        setup.cloud = provider;
    }
    let (changing, live) = (server.clone(), live.to_vec());
    setup.when_synced(move || *changing.objects.lock() = live);
    let wanted = if controller == "*" { controller.to_owned() } else { format!("{controller}-controller") };
    crate::controllers::select(&[wanted])
        .unwrap()
        .iter()
        .for_each(|controller| controller.add_to(&mut setup));
    setup.start(|| {}).await;
    tokio::time::sleep(Duration::from_secs(seconds)).await;
    drain.begin();
    server.writes.lock().join("\n")
}

/// The writes of a controller in `seconds`, if every list fails during `outage`, or hangs.
pub(super) async fn writes_after(
    controller: &str,
    outage: Range<u64>,
    hangs: bool,
    seconds: u64,
    objects: &[Value],
) -> String {
    let at = |second| Instant::now() + Duration::from_secs(second);
    let outage = Some((at(outage.start)..at(outage.end), hangs));
    run(Server { outage, ..Server::default() }, None, controller, &[], seconds, objects, objects).await
}

/// The writes of a controller in `seconds`, if reads work but writes fail with `error` until second `end`.
pub(super) async fn writes_after_read_only(
    controller: &str,
    end: u64,
    error: WriteError,
    seconds: u64,
    objects: &[Value],
) -> String {
    let read_only = Some((Instant::now() + Duration::from_secs(end), error));
    run(Server { read_only, ..Server::default() }, None, controller, &[], seconds, objects, objects).await
}

/// The writes of a controller in a minute, if those of `resource` hang.
pub(super) async fn writes_with_hanging(
    controller: &str,
    resource: &'static str,
    objects: &[Value],
) -> String {
    run(Server { hanging: Some(resource), ..Server::default() }, None, controller, &[], 60, objects, objects)
        .await
}

/// The writes of a controller in a minute, if it may not make those whose line and body have all words of `rejected`.
/// Such a write is logged as `REJECTED`.
pub(super) async fn writes_rejecting(controller: &str, rejected: &'static str, objects: &[Value]) -> String {
    run(Server { rejected: Some(rejected), ..Server::default() }, None, controller, &[], 60, objects, objects)
        .await
}

/// Runs a controller as [`writes`] does, and also logs each read, as `GET pods/p` or `LIST pods`.
pub(super) async fn requests(controller: &str, objects: &[Value]) -> String {
    run(Server { logs_reads: true, ..Server::default() }, None, controller, &[], 60, objects, objects).await
}

/// Runs a controller for a second as [`writes`] does, and also logs the body of each creation.
pub(super) async fn writes_with_bodies(controller: &str, objects: &[Value]) -> String {
    run(Server { logs_bodies: true, ..Server::default() }, None, controller, &[], 1, objects, objects).await
}

/// Runs a controller as [`writes`] does, but the response to its first creation of a pod is lost.
pub(super) async fn writes_with_lost_response(controller: &str, cached: &[Value], live: &[Value]) -> String {
    let server = Server { loses_response: Mutex::new(true), ..Server::default() };
    run(server, None, controller, &[], 60, cached, live).await
}

/// Runs a controller for a minute. For the first `seconds`, live reads also find `transient`, which no cache has.
pub(super) async fn writes_with_transient(
    controller: &str,
    flags: &[&str],
    objects: &[Value],
    transient: &[Value],
    seconds: u64,
) -> String {
    let live = Vec::from_iter(objects.iter().chain(transient).cloned());
    let transient = Some((transient.to_vec(), Instant::now() + Duration::from_secs(seconds)));
    run(Server { transient, ..Server::default() }, None, controller, flags, 60, objects, &live).await
}

/// Starts a controller for these pods that calls `sync` with each one's name. The result gives its writes so far.
pub(super) async fn start_controller(
    pods: &[Value],
    workers: usize,
    sync: fn(&str),
) -> impl Fn() -> String + use<> {
    let server = Arc::new(Server { objects: Mutex::new(pods.to_vec()), ..Server::default() });
    let client = Client::over(server.clone()).unwrap();
    let mut setup = Setup::new(client, Flags::parse_from(["test", "--kubeconfig=none"]), Drain::new());
    let queue = crate::controllers::queue_of(&mut setup.informers.pods);
    setup.workers("test", workers, &queue).sync_objects(
        server.clone(),
        move |log: Arc<Server>, pod: Arc<crate::pods::Pod>| {
            sync(pod.name());
            log.writes.lock().push(format!("SYNCED {}", pod.key()));
            ready(Ok::<_, Error>(client::Next::Wait))
        },
    );
    setup.start(|| {}).await;
    move || server.writes.lock().join("\n")
}

/// The writes of all controllers in two minutes, if a resource is not served for the first `seconds`.
pub(super) async fn writes_without(resource: &'static str, seconds: u64, objects: &[Value]) -> String {
    let unserved = Some((resource, Instant::now() + Duration::from_secs(seconds)));
    run(Server { unserved, ..Server::default() }, None, "*", &[], 120, objects, objects).await
}

#[derive(Debug, Default)]
struct Server {
    /// A resource whose lists are not found, and until when.
    unserved: Option<(&'static str, Instant)>,
    /// Objects that are deleted, and when.
    transient: Option<(Vec<Value>, Instant)>,
    /// When lists fail, and whether they do so by hanging.
    outage: Option<(Range<Instant>, bool)>,
    /// A resource whose writes get no response.
    hanging: Option<&'static str>,
    /// The words by which a write is forbidden.
    rejected: Option<&'static str>,
    /// Until when writes fail, and how.
    read_only: Option<(Instant, WriteError)>,
    /// Whether the next creation of a pod gets no response.
    loses_response: Mutex<bool>,
    logs_reads: bool,
    logs_bodies: bool,
    objects: Mutex<Vec<Value>>,
    writes: Mutex<Vec<String>>,
}

pub(super) fn failure(code: u16, reason: &str, target: &Target) -> Error {
    let status = json!({"code": code, "reason": reason, "details": {"name": target.name}});
    Error::Api(serde_json::from_value(status).unwrap())
}

pub(super) fn resource_of(kind: &str) -> Option<&'static Arc<api::Resource>> {
    api::builtin().iter().find(|resource| resource.kind == kind)
}

pub(super) fn raw(value: Value) -> Raw {
    value.to_string().into()
}

impl Server {
    fn all(&self, resource: &str) -> Vec<Value> {
        let is_of = |object: &&Value| {
            resource_of(object["kind"].as_str().unwrap()).is_some_and(|it| it.plural == resource)
        };
        if let Some((deleted, _)) = self.transient.as_ref().filter(|(_, at)| Instant::now() >= *at) {
            self.objects.lock().retain(|object| !deleted.contains(object));
        }
        self.objects.lock().iter().filter(is_of).cloned().collect()
    }

    fn find(&self, target: &Target) -> Result<Value, Error> {
        let found = self.all(&target.resource).into_iter().find(|it| it["metadata"]["name"] == *target.name);
        found.ok_or_else(|| failure(404, "NotFound", target))
    }

    fn admit(&self, verb: &str, target: &Target, body: &dyn std::fmt::Display) -> Result<(), Error> {
        let Some(rejected) = self.rejected.filter(|_| target.resource != "events") else { return Ok(()) };
        let line = format!("{verb} {}/{}/{} {body}", target.resource, target.name, target.subresource);
        if rejected.split(' ').all(|word| line.contains(word)) {
            self.writes.lock().push("REJECTED".to_owned());
            return Err(failure(403, "Forbidden", target));
        }
        Ok(())
    }

    fn record(&self, target: &Target, write: Write) -> Result<Raw, Error> {
        if let Some((_, error)) = self.read_only.filter(|(end, _)| Instant::now() < *end) {
            return Err(error());
        }
        let (verb, body, guard): (_, Value, _) = match write {
            Write::Create(body) => {
                self.admit("CREATE", target, &String::from_utf8_lossy(&body))?;
                let event =
                    (target.resource == "events").then(|| serde_json::from_slice::<Value>(&body).unwrap());
                let about = event.map(|it| format!(" {} {}", it["reason"], it["involvedObject"]["name"]));
                let about =
                    about.or(self.logs_bodies.then(|| format!(" {}", String::from_utf8_lossy(&body))));
                self.writes.lock().push(format!("CREATE {}{}", target.resource, about.unwrap_or_default()));
                if target.resource == "pods" && std::mem::take(&mut *self.loses_response.lock()) {
                    return Err(Error::Unreachable("".into()));
                }
                if target.resource == "controllerrevisions" {
                    let mut revision: Value = serde_json::from_slice(&body).unwrap();
                    revision["metadata"]["uid"] = json!("revision");
                    return Ok(raw(revision));
                }
                return Ok(body);
            }
            Write::Update(body) | Write::Patch(_, body) => {
                ("WRITE", serde_json::from_slice(&body).unwrap(), "metadata")
            }
            Write::Delete(request) => ("DELETE", json!(request.options), "preconditions"),
        };
        self.admit(verb, target, &body)?;
        let stored = self.find(target)?;
        let holds = |field: &str| body[guard][field] == stored["metadata"][field];
        // A write without a UID is rejected too, so that the test that expects it fails.
        if !holds("uid") || body[guard]["resourceVersion"].is_string() && !holds("resourceVersion") {
            return Err(failure(409, "Conflict", target));
        }
        self.writes
            .lock()
            .push(format!("{verb} {}/{} {} {body}", target.resource, target.name, target.subresource));
        Ok(raw(stored))
    }
}

impl Transport for Server {
    fn get(&self, target: &Target) -> Response<Raw> {
        if self.logs_reads {
            self.writes.lock().push(format!("GET {}/{}", target.resource, target.name));
        }

        let scale = |object| crate::tests::fixtures::with(&object, "kind", json!("Scale"));
        let found = self
            .find(target)
            .map(|object| if target.subresource == "scale" { scale(object) } else { object });
        Box::pin(ready(found.map(raw)))
    }

    fn list(&self, target: &Target, _: &ListOptions) -> Response<Page> {
        if self.logs_reads {
            self.writes.lock().push(format!("LIST {}", target.resource));
        }

        if let Some((_, hangs)) = self.outage.as_ref().filter(|(when, _)| when.contains(&Instant::now())) {
            return if *hangs {
                Box::pin(pending())
            } else {
                Box::pin(ready(Err(Error::Unreachable("".into()))))
            };
        }
        if self
            .unserved
            .is_some_and(|(resource, until)| target.resource == resource && Instant::now() < until)
        {
            return Box::pin(ready(Err(failure(404, "NotFound", target))));
        }
        let items = self.all(&target.resource).into_iter().map(raw).collect();
        Box::pin(ready(Ok(Page { items, resource_version: "1".to_owned(), continue_token: String::new() })))
    }

    fn watch(&self, _: &Target, _: &ListOptions) -> Response<EventStream> {
        Box::pin(pending())
    }

    fn write(&self, target: &Target, write: Write, _: &WriteOptions<'_>) -> Response<Raw> {
        if self.hanging == Some(&target.resource) {
            return Box::pin(pending());
        }
        Box::pin(ready(self.record(target, write)))
    }

    /// Serves pods, and a stale group if there is an APIService.
    fn document(&self, path: &str, _: &str) -> Response<Raw> {
        let pods = json!({"resource": "pods", "scope": "Namespaced", "verbs": ["list", "watch", "delete"],
            "responseKind": {"kind": "Pod"}});
        let scalable = json!({"resource": "replicationcontrollers", "scope": "Namespaced",
            "responseKind": {"kind": "ReplicationController"}});
        let versions = match path {
            "/api" => json!([{"version": "v1", "resources": [pods, scalable]}]),
            _ if self.all("apiservices").is_empty() => json!([]),
            _ => json!([{"version": "v1", "freshness": "Stale"}]),
        };
        Box::pin(ready(Ok(raw(json!({"items": [{"versions": versions}]})))))
    }
}
