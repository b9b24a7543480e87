//! `metrics.k8s.io`, which `kubectl top` and autoscalers read, in the shapes that metrics-server gives it.
//!
//! A request picks its nodes or pods from the watch caches, and gets their usage from the [`Collector`].

mod collector;
pub(crate) mod documents;
mod scrape;
mod usage;

pub(crate) use collector::{Collector, Fetch};

use std::collections::BTreeSet;
use std::sync::Arc;

use api::Release;
use api::selector::{Fields, Labels, SelectorError};
use serde_json::Value;

use self::documents::Kind;
use crate::error::{Error, GroupResource};
use crate::offload;
use crate::request::Query;
use crate::storage::{Cache, Object, Selection};

pub(crate) const GROUP: &str = "metrics.k8s.io";
/// The group and version priorities in discovery, as in metrics-server's APIService.
pub(crate) const PRIORITIES: (i32, i32) = (100, 100);
/// About the bytes of one object's metrics.
pub(crate) const ITEM_COST: usize = 512;

/// The versions of the group in the served release. They have the same fields.
pub(crate) fn versions() -> &'static [&'static str] {
    if Release::V1_37.is_reached() { &["v1", "v1beta1"] } else { &["v1beta1"] }
}

/// Serves the nodes and the pods of one API server.
pub(crate) struct Reader<'a> {
    pub(crate) kind: Kind,
    /// The cache of the core resource of that kind.
    pub(crate) objects: &'a Cache,
    pub(crate) collector: &'a Arc<Collector>,
    pub(crate) fetch: Fetch,
}

impl Reader<'_> {
    /// The metrics of one object. Not found if there is no such object, or no fresh data for it.
    pub(crate) async fn get(&self, namespace: &str, name: &str) -> Result<Value, Error> {
        let object = self.objects.get(namespace, name);
        let object = object.ok_or_else(|| Error::not_found(&*self.objects.resource, name))?;
        let on = GroupResource::new(GROUP, self.kind.plural());
        let key = if namespace.is_empty() { name.to_owned() } else { format!("{namespace}/{name}") };
        self.measure(&[object]).await.pop().ok_or_else(|| Error::not_found(on, &key))
    }

    /// The metrics of the selected objects that have fresh data.
    pub(crate) async fn list(&self, namespace: &str, query: &Query) -> Result<Vec<Value>, Error> {
        let selection = selection(query)?;
        let mut objects = selection.filter(self.objects.list(namespace)).await;
        objects.sort_by(|a, b| (&a.namespace, &a.name).cmp(&(&b.namespace, &b.name)));
        Ok(self.measure(&objects).await)
    }

    fn node_of<'a>(&self, object: &'a Object) -> &'a str {
        match self.kind {
            Kind::Node => &object.name,
            Kind::Pod => object.node(),
        }
    }

    async fn measure(&self, objects: &[Arc<Object>]) -> Vec<Value> {
        let mut nodes: BTreeSet<_> = objects.iter().map(|object| self.node_of(object)).collect();
        nodes.remove("");
        let usages = self.collector.usages(nodes, &self.fetch).await;
        offload::charge(objects.iter().map(|object| ITEM_COST + object.labels_cost()).sum()).await;
        let now = jiff::Timestamp::now();
        let item = |object: &Arc<Object>| {
            let usage = usages.get(self.node_of(object))?;
            documents::item(self.kind, (&object.namespace, &object.name), object.labels(), usage, now)
        };
        objects.iter().filter_map(item).collect()
    }
}

fn selection(query: &Query) -> Result<Selection, Error> {
    let invalid = |error: SelectorError| Error::BadRequest(error.to_string());
    let labels = Labels::parse(query.text("labelSelector")).map_err(invalid)?;
    let fields = Fields::parse(query.text("fieldSelector")).map_err(invalid)?;
    if let Some(path) = fields.paths().find(|path| !matches!(*path, "metadata.name" | "metadata.namespace")) {
        return Err(Error::BadRequest(format!(
            "{path:?} is not a known field selector: only \"metadata.name\", \"metadata.namespace\""
        )));
    }
    Ok(Selection { labels, fields, ..Selection::default() })
}
