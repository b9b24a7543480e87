//! An API server in memory, and an external provider on loopback.

use std::future::{pending, ready};
use std::pin::Pin;

use client::transport::{EventStream, Transport, Write};
use client::{Error, ListOptions, Page, Raw, Target, WriteOptions};
use cloud::node_groups::{Group, Member, NodeGroups, NodeRef, State};
use k8s_openapi::api::core::v1::Node;
use parking_lot::Mutex;
use serde_json::{Value, json};

type Response<T> = Pin<Box<dyn Future<Output = Result<T, Error>> + Send>>;

/// Both, with one group `g` of up to 3 machines.
#[derive(Debug, Default)]
pub(super) struct World {
    pub(super) objects: Mutex<Vec<Value>>,
    pub(super) target: Mutex<usize>,
    pub(super) members: Mutex<Vec<Member>>,
    /// What the provider's template offers beside an ordinary node's resources.
    pub(super) devices: Mutex<serde_json::Map<String, Value>>,
    /// What is rejected: `list`, `increase`, `delete` or `evict`.
    pub(super) broken: Mutex<&'static str>,
    /// Changes that were called for, and evictions.
    pub(super) calls: Mutex<Vec<String>>,
    /// The reasons of events.
    pub(super) events: Mutex<Vec<String>>,
}

fn status(code: i32) -> Error {
    Error::Api(serde_json::from_value(json!({"code": code})).unwrap())
}

impl World {
    fn call(&self, verb: &str, what: impl std::fmt::Display) -> cloud::Result<()> {
        self.calls.lock().push(format!("{verb} {what}"));
        if *self.broken.lock() == verb { Err(cloud::Error::Failed("broken".to_owned())) } else { Ok(()) }
    }

    fn change(&self, target: &Target, write: Write) -> Result<Raw, Error> {
        let mut objects = self.objects.lock();
        let found =
            objects.iter().position(|one| one["metadata"]["name"] == target.name).ok_or_else(|| status(404));
        match write {
            Write::Create(event) if target.resource == "events" => {
                let reason = serde_json::from_slice::<Value>(&event).unwrap()["reason"].take();
                self.events.lock().push(reason.as_str().unwrap().to_owned());
                return Ok(event);
            }
            Write::Patch(_, patch) => {
                let object = &mut objects[found?];
                *object = super::with(object.take(), serde_json::from_slice(&patch).unwrap());
                return Ok(object.to_string().into());
            }
            Write::Create(_) => self.call("evict", &target.name).map_err(|_| status(403))?,
            Write::Delete(_) | Write::Update(_) => {}
        }
        Ok(objects.remove(found?).to_string().into())
    }
}

impl Transport for World {
    fn get(&self, target: &Target) -> Response<Raw> {
        let found = self.objects.lock().iter().find(|one| one["metadata"]["name"] == target.name).cloned();
        Box::pin(ready(found.map(|object| object.to_string().into()).ok_or_else(|| status(404))))
    }

    fn list(&self, target: &Target, options: &ListOptions) -> Response<Page> {
        let is_listed = |one: &&Value| {
            format!("{}s", one["kind"].as_str().unwrap().to_lowercase()) == target.resource
                && options
                    .fields
                    .strip_prefix("spec.nodeName=")
                    .is_none_or(|node| one["spec"]["nodeName"] == node)
        };
        let items = self.objects.lock().iter().filter(is_listed).map(|one| one.to_string().into()).collect();
        Box::pin(ready(Ok(Page { items, ..Page::default() })))
    }

    fn watch(&self, _: &Target, _: &ListOptions) -> Response<EventStream> {
        Box::pin(pending())
    }

    fn write(&self, target: &Target, write: Write, _: &WriteOptions<'_>) -> Response<Raw> {
        Box::pin(ready(self.change(target, write)))
    }

    fn document(&self, _: &str, _: &str) -> Response<Raw> {
        Box::pin(ready(Err(status(404))))
    }
}

fn group() -> Group {
    Group { id: "g".to_owned(), min: 0, max: 3 }
}

#[cloud::async_trait]
impl NodeGroups for World {
    async fn list(&self) -> cloud::Result<Vec<Group>> {
        if *self.broken.lock() == "list" {
            Err(cloud::Error::Failed("broken".to_owned()))
        } else {
            Ok(vec![group()])
        }
    }

    async fn group_of(&self, node: &NodeRef) -> cloud::Result<Option<Group>> {
        Ok((!["fixed", "unknown"].contains(&&*node.name)).then(group))
    }

    async fn target_size(&self, _: &str) -> cloud::Result<usize> {
        Ok(*self.target.lock())
    }

    async fn members(&self, _: &str) -> cloud::Result<Vec<Member>> {
        Ok(self.members.lock().clone())
    }

    async fn increase(&self, _: &str, count: usize) -> cloud::Result<()> {
        self.call("increase", count).map(|()| *self.target.lock() += count)
    }

    async fn decrease(&self, _: &str, count: usize) -> cloud::Result<()> {
        self.call("decrease", count).map(|()| *self.target.lock() -= count)
    }

    async fn delete(&self, _: &str, nodes: &[NodeRef]) -> cloud::Result<()> {
        for node in nodes {
            self.call("delete", &node.provider_id)?;
            *self.target.lock() -= 1;
            let mut members = self.members.lock();
            members.iter_mut().find(|one| one.provider_id == node.provider_id).unwrap().state =
                State::Deleting;
        }
        Ok(())
    }

    async fn template(&self, _: &str) -> cloud::Result<Option<Node>> {
        let devices = json!({"status": {"allocatable": *self.devices.lock()}});
        Ok(Some(serde_json::from_value(super::with(super::node("template"), devices)).unwrap()))
    }
}
