//! Namespace, label and field selection (upstream's `SelectionPredicate`).

use std::sync::Arc;

use api::Resource;
use api::selector::{Fields, Labels};

use super::cache::{Event, EventKind};
use super::node_index::{NODE, is_indexed_by_node};
use super::object::Object;
use super::topics::Topic;
use crate::offload;

/// Objects that are charged for at once.
pub(crate) const FILTER_BATCH: usize = 256;

/// A watch event, after selectors are applied.
#[derive(Clone, Debug)]
pub(crate) enum WatchEvent {
    /// The object is new, or newly selected.
    Added(Arc<Object>),
    Modified(Arc<Object>),
    /// The object is gone, or no longer selected; its last selected state.
    Deleted(Arc<Object>),
}

/// A key range of a resource: all namespaces, or one.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scope {
    /// Keys are `namespace/name`, or `name` for cluster-scoped objects.
    pub(crate) prefix: String,
}

impl Scope {
    /// The scope of a namespace; an empty one means all.
    pub(crate) fn namespace(namespace: &str) -> Self {
        Self { prefix: if namespace.is_empty() { String::new() } else { format!("{namespace}/") } }
    }

    /// Whether a key is in the scope, and follows `after`.
    pub(super) fn has(&self, key: &str, after: Option<&str>) -> bool {
        key.starts_with(&self.prefix) && after.is_none_or(|after| key > after)
    }
}

/// A namespace or everything, label selector, field selector.
#[derive(Clone, Debug, Default)]
pub(crate) struct Selection {
    pub(crate) scope: Scope,
    pub(crate) labels: Labels,
    pub(crate) fields: Fields,
    /// The resource's selectable fields.
    pub(crate) selectable: Arc<[String]>,
    /// Conversion or defaulting may change the selected fields, so objects are matched as they are served.
    pub(crate) needs_conversion: bool,
    pub(crate) is_cluster_scoped: bool,
    /// Whether the resource's cache has an index by node.
    pub(crate) has_node_index: bool,
}

impl Selection {
    /// Everything of a resource in a namespace, or in all.
    pub(crate) fn of(resource: &Resource, namespace: &str) -> Self {
        Self {
            scope: Scope::namespace(namespace),
            selectable: resource.selectable_fields.clone(),
            is_cluster_scoped: !resource.namespaced,
            has_node_index: is_indexed_by_node(resource),
            ..Self::default()
        }
    }

    /// The key of the only object that may be selected, if there is such a key.
    pub(super) fn key(&self) -> Option<String> {
        let name = self.fields.exact("metadata.name")?;
        (self.is_cluster_scoped || !self.scope.prefix.is_empty())
            .then(|| format!("{}{name}", self.scope.prefix))
    }

    /// Whether the lookup by [`Selection::key`] or else by [`Selection::node`] finds an object of the scope.
    pub(super) fn is_candidate(&self, key: &str, object: &Object) -> bool {
        match self.key() {
            Some(only) => only == key,
            None => self.node().is_none_or(|node| node == object.node()),
        }
    }

    /// Whether selectors leave anything out.
    pub(crate) fn is_filter(&self) -> bool {
        !self.labels.is_empty() || !self.fields.is_empty()
    }

    /// The node whose objects are selected, if it is one.
    pub(super) fn node(&self) -> Option<&str> {
        self.fields.exact(NODE).filter(|_| self.has_node_index && !self.needs_conversion)
    }

    /// The topic that all matching events have, if there is one.
    pub(super) fn topic(&self, resource: &Resource) -> Option<Topic> {
        if self.needs_conversion { None } else { Topic::of(resource, &self.scope, &self.fields) }
    }

    /// Whether the selectors match the object. The namespace is not checked.
    pub(crate) fn matches(&self, object: &Object) -> bool {
        self.matches_fields(object) && (self.labels.is_empty() || self.labels.matches(object.labels()))
    }

    /// The cost of [`Selection::takes`] for all the objects.
    pub(crate) fn cost<'a>(&self, objects: impl IntoIterator<Item = &'a Arc<Object>>) -> usize {
        let labels: usize = self.labels.requirements().iter().map(|one| 1 + one.values.len()).sum();
        let fields = self.fields.paths().count();
        let is_indexed = fields == 0
            || fields == 1 && (self.node().is_some() || self.fields.exact("metadata.name").is_some());
        let cost = |object: &Arc<Object>| {
            let of_labels = if labels == 0 { 0 } else { labels + object.labels_cost() };
            of_labels + if is_indexed { 0 } else { fields + object.fields_cost(&self.selectable) }
        };
        objects.into_iter().map(cost).sum()
    }

    /// The objects that the selectors match.
    pub(crate) async fn filter(&self, objects: Vec<Arc<Object>>) -> Vec<Arc<Object>> {
        if !self.is_filter() {
            return objects;
        }
        let mut taken = Vec::new();
        for batch in objects.chunks(FILTER_BATCH) {
            offload::charge(self.cost(batch)).await;
            taken.extend(batch.iter().filter(|object| self.matches(object)).cloned());
        }
        taken
    }

    /// Kubelets select by name or by node alone, and for that no object is parsed.
    fn matches_fields(&self, object: &Object) -> bool {
        let by_name = self.fields.exact("metadata.name").map(|name| name == &*object.name);
        match (by_name.or_else(|| self.node().map(|node| node == object.node())), self.fields.paths().count())
        {
            (_, 0) | (Some(true), 1) => true,
            (Some(false), _) => false,
            _ => self.fields.matches_object(&object.fields(&self.selectable)),
        }
    }

    /// Whether an event may match the selection.
    pub(super) fn may_match(&self, event: &Event) -> bool {
        let namespace = self.scope.prefix.strip_suffix('/');
        namespace.is_none_or(|namespace| namespace == &*event.object.namespace)
            && (self.needs_conversion || self.watch_event(event).is_some())
    }

    /// The watch event for a change; `None` if neither the old nor the new object matches.
    pub(crate) fn watch_event(&self, event: &Event) -> Option<WatchEvent> {
        let (object, old) = (&event.object, event.old.as_ref().filter(|old| self.matches(old)));
        if event.kind == EventKind::Delete {
            return old.map(|_| WatchEvent::Deleted(object.clone()));
        }
        match (old, self.matches(object)) {
            (None, true) => Some(WatchEvent::Added(object.clone())),
            (Some(_), true) => Some(WatchEvent::Modified(object.clone())),
            (Some(old), false) => Some(WatchEvent::Deleted(Arc::new(old.at(object.revision)))),
            (None, false) => None,
        }
    }
}
