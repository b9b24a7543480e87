//! An API server that applies writes and delivers them to watches, and logs the requests that it gets.
//! It forbids the creation of pods, as an exhausted quota does.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use client::transport::{EventStream, Transport, Write};
use client::{Client, Error, ListOptions, Page, Raw, RawEvent, RawKind, Target, WriteOptions};
use futures_util::future::{BoxFuture, ready};
use futures_util::stream;
use parking_lot::Mutex;
use process::Drain;
use serde_json::{Value, json};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use super::server::{failure, raw, resource_of};
use crate::flags::Flags;
use crate::setup::Setup;

type Response<T> = BoxFuture<'static, Result<T, Error>>;

#[derive(Debug, Default)]
pub(super) struct LiveServer(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// By resource and name.
    objects: BTreeMap<(String, String), Value>,
    /// Each change with its resource. The first has the resourceVersion 1.
    history: Vec<(String, RawEvent)>,
    watches: Vec<(String, UnboundedSender<RawEvent>)>,
    requests: Vec<String>,
}

impl State {
    fn commit(&mut self, mut object: Value, is_deleted: bool) -> Raw {
        object["metadata"]["resourceVersion"] = json!((self.history.len() + 1).to_string());
        let resource = resource_of(object["kind"].as_str().unwrap()).unwrap().plural.to_string();
        let key = (resource.clone(), object["metadata"]["name"].as_str().unwrap().to_owned());
        let kind = match self.objects.remove(&key) {
            _ if is_deleted => RawKind::Deleted,
            Some(_) => RawKind::Modified,
            None => RawKind::Added,
        };
        if !is_deleted {
            self.objects.insert(key, object.clone());
        }

        let event = RawEvent { kind, object: raw(object) };
        self.watches.retain(|(watched, watch)| *watched != resource || watch.send(event.clone()).is_ok());
        self.history.push((resource, event.clone()));
        event.object
    }

    fn find(&self, target: &Target) -> Result<Value, Error> {
        let found = self.objects.get(&(target.resource.clone(), target.name.clone()));
        found.cloned().ok_or_else(|| failure(404, "NotFound", target))
    }

    fn write(&mut self, target: &Target, write: Write) -> Result<Raw, Error> {
        self.requests.push(format!("WRITE {}/{}", target.resource, target.name));
        match write {
            Write::Create(_) if target.resource == "pods" => Err(failure(403, "Forbidden", target)),
            Write::Create(body) => Ok(body),
            Write::Update(body) => {
                let object: Value = serde_json::from_slice(&body).unwrap();
                if object["metadata"]["resourceVersion"] != self.find(target)?["metadata"]["resourceVersion"]
                {
                    return Err(failure(409, "Conflict", target));
                }
                Ok(self.commit(object, false))
            }
            Write::Patch(..) | Write::Delete(_) => Err(failure(404, "NotFound", target)),
        }
    }
}

impl LiveServer {
    /// Stores the objects and the namespace `ns`, and starts the controllers.
    pub(super) async fn start(controllers: &[&str], flags: &[&str], objects: &[Value]) -> Arc<Self> {
        let server = Arc::new(Self::default());
        server.put(&super::object("Namespace", "ns", json!({})));
        objects.iter().for_each(|object| server.put(object));

        let flags = Flags::parse_from([&["test", "--kubeconfig=none"], flags].concat());
        let mut setup = Setup::new(Client::over(server.clone()).unwrap(), flags, Drain::new());
        let wanted = Vec::from_iter(controllers.iter().map(|name| format!("{name}-controller")));
        crate::controllers::select(&wanted)
            .unwrap()
            .iter()
            .for_each(|controller| controller.add_to(&mut setup));
        setup.start(|| {}).await;
        server
    }

    /// Creates or replaces an object.
    pub(super) fn put(&self, object: &Value) {
        self.0.lock().commit(object.clone(), false);
    }

    pub(super) fn delete(&self, object: &Value) {
        self.0.lock().commit(object.clone(), true);
    }

    pub(super) fn object(&self, resource: &str, name: &str) -> Value {
        self.0.lock().objects[&(resource.to_owned(), name.to_owned())].clone()
    }

    pub(super) fn objects(&self) -> Vec<Value> {
        self.0.lock().objects.values().cloned().collect()
    }

    /// Lets time pass. Returns the requests since the last call, a line each, as `GET pods/p` or `WRITE events/`.
    pub(super) async fn run(&self, seconds: u64) -> String {
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        std::mem::take(&mut self.0.lock().requests).join("\n")
    }
}

impl Transport for LiveServer {
    fn get(&self, target: &Target) -> Response<Raw> {
        let mut state = self.0.lock();
        state.requests.push(format!("GET {}/{}", target.resource, target.name));

        let found = state.find(target).map(|mut object| {
            if target.subresource == "scale" {
                object["kind"] = json!("Scale");
                object["status"]["selector"] = json!(format!("app={}", target.name));
            }
            raw(object)
        });
        Box::pin(ready(found))
    }

    fn list(&self, target: &Target, _: &ListOptions) -> Response<Page> {
        let mut state = self.0.lock();
        state.requests.push(format!("LIST {}", target.resource));

        let listed = state.objects.iter().filter(|((resource, _), _)| *resource == target.resource);
        let items = listed.map(|(_, object)| raw(object.clone())).collect();
        let resource_version = state.history.len().to_string();
        Box::pin(ready(Ok(Page { items, resource_version, continue_token: String::new() })))
    }

    fn watch(&self, target: &Target, options: &ListOptions) -> Response<EventStream> {
        let mut state = self.0.lock();
        let (sender, mut receiver) = unbounded_channel();
        let missed = state.history.iter().skip(options.resource_version.parse().unwrap());
        for (_, event) in missed.filter(|(resource, _)| *resource == target.resource) {
            sender.send(event.clone()).unwrap();
        }
        state.watches.push((target.resource.clone(), sender));

        let events: EventStream =
            Box::pin(stream::poll_fn(move |context| receiver.poll_recv(context).map(|event| event.map(Ok))));
        Box::pin(ready(Ok(events)))
    }

    fn write(&self, target: &Target, write: Write, _: &WriteOptions<'_>) -> Response<Raw> {
        Box::pin(ready(self.0.lock().write(target, write)))
    }

    /// Serves the discovery of Secrets and ReplicationControllers.
    fn document(&self, path: &str, _: &str) -> Response<Raw> {
        self.0.lock().requests.push(format!("GET {path}"));

        let resources = ["Secret", "ReplicationController"].map(|kind| {
            json!({
                "resource": resource_of(kind).unwrap().plural, "responseKind": {"kind": kind},
                "scope": "Namespaced", "verbs": ["list", "watch", "delete"],
            })
        });
        let versions =
            if path == "/api" { json!([{"version": "v1", "resources": resources}]) } else { json!([]) };
        Box::pin(ready(Ok(raw(json!({"items": [{"versions": versions}]})))))
    }
}
