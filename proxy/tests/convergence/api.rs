//! An API server in memory. With time paused, a test decides exactly when the informers get its events.

use std::collections::BTreeMap;

use client::transport::{EventStream, Transport, Write};
use client::{Error, ListOptions, Page, Raw, RawEvent, RawKind, Target, WriteOptions};
use futures_util::future::{BoxFuture, ok};
use futures_util::{FutureExt, StreamExt, stream};
use serde_json::Value;
use tokio::sync::watch;

/// The history of all writes. A write's resourceVersion is its position, counted from 1.
#[derive(Debug, Default)]
pub(super) struct MemoryApi(watch::Sender<Vec<Event>>);

#[derive(Debug)]
struct Event {
    resource: &'static str,
    kind: RawKind,
    object: Value,
}

impl MemoryApi {
    /// Creates or replaces an object.
    pub(super) fn put(&self, resource: &'static str, object: Value) {
        self.record(Event { resource, kind: RawKind::Modified, object });
    }

    /// Deletes an object if it exists.
    pub(super) fn delete(&self, resource: &'static str, name: &str) {
        if let Some(object) = self.objects(resource).remove(name) {
            self.record(Event { resource, kind: RawKind::Deleted, object });
        }
    }

    fn record(&self, mut event: Event) {
        self.0.send_modify(|history| {
            event.object["metadata"]["resourceVersion"] = (history.len() + 1).to_string().into();
            println!("{:?} {} {}", event.kind, event.resource, event.object);
            history.push(event);
        });
    }

    fn objects(&self, resource: &str) -> BTreeMap<String, Value> {
        let mut objects = BTreeMap::new();
        for event in self.0.borrow().iter().filter(|event| event.resource == resource) {
            let name = event.object["metadata"]["name"].as_str().unwrap();
            match event.kind {
                RawKind::Deleted => objects.remove(name),
                _ => objects.insert(name.to_owned(), event.object.clone()),
            };
        }
        objects
    }
}

impl Transport for MemoryApi {
    fn list(&self, target: &Target, _: &ListOptions) -> BoxFuture<'static, Result<Page, Error>> {
        let items = self.objects(&target.resource).values().map(|object| object.to_string().into()).collect();
        let resource_version = self.0.borrow().len().to_string();
        ok(Page { items, resource_version, continue_token: String::new() }).boxed()
    }

    fn watch(
        &self,
        target: &Target,
        options: &ListOptions,
    ) -> BoxFuture<'static, Result<EventStream, Error>> {
        let resource = target.resource.clone();
        let history = self.0.subscribe();
        let first: usize = options.resource_version.parse().unwrap();

        let events = stream::unfold((history, resource, first), |(mut history, resource, next)| async move {
            let find = |all: &[Event]| (next..all.len()).find(|at| all[*at].resource == resource);
            let all = history.wait_for(|all| find(all).is_some()).await.ok()?;
            let at = find(&all)?;
            let event = RawEvent { kind: all[at].kind, object: all[at].object.to_string().into() };
            drop(all);
            Some((Ok(event), (history, resource, at + 1)))
        });
        ok(events.boxed()).boxed()
    }

    fn get(&self, target: &Target) -> BoxFuture<'static, Result<Raw, Error>> {
        panic!("unexpected GET of {target:?}")
    }

    fn write(
        &self,
        target: &Target,
        _: Write,
        _: &WriteOptions<'_>,
    ) -> BoxFuture<'static, Result<Raw, Error>> {
        panic!("unexpected write to {target:?}")
    }

    fn document(&self, path: &str, _: &str) -> BoxFuture<'static, Result<Raw, Error>> {
        panic!("unexpected GET of {path}")
    }
}
