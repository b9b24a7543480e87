//! Indexes events and watchers by name, namespace or node (upstream's `indexedWatchers`). Thousands of kubelets watch
//! their own pods and a few Secrets. A change wakes only those that it concerns, and one that resumes reads only its
//! own part of the history.

use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, LazyLock};

use api::Resource;
use api::selector::Fields;

use super::cache::{Event, EventKind};
use super::node_index::{NODE, is_indexed_by_node};
use super::notify::Notifier;
use super::object::Object;
use super::select::Scope;

static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// The hash of a [`Subject`]. A collision is harmless, since each watcher also applies its selectors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Topic(u64);

/// What all objects of a watch have in common.
#[derive(Hash)]
enum Subject<'a> {
    /// One object, by namespace and name.
    Object(&'a str, &'a str),
    /// A name, in any namespace.
    Name(&'a str),
    /// The pods of a node; an empty name means unscheduled pods.
    Node(&'a str),
    Namespace(&'a str),
}

impl Topic {
    /// The narrowest topic of a selection.
    pub(super) fn of(resource: &Resource, scope: &Scope, fields: &Fields) -> Option<Self> {
        Some(Self::new(
            match (scope.prefix.strip_suffix('/'), fields.exact("metadata.name"), fields.exact(NODE)) {
                (Some(namespace), Some(name), _) => Subject::Object(namespace, name),
                (None, Some(name), _) => Subject::Name(name),
                (_, _, Some(node)) if is_indexed_by_node(resource) => Subject::Node(node),
                (namespace, ..) => Subject::Namespace(namespace?),
            },
        ))
    }

    /// All topics of an event.
    fn of_event(event: &Event, resource: &Resource) -> impl Iterator<Item = Self> {
        let Object { namespace, name, .. } = &*event.object;
        let has_node = is_indexed_by_node(resource);
        let old = event.old.as_deref().filter(|_| has_node).map(Object::node);
        let new = (has_node && event.kind == EventKind::Put).then(|| event.object.node());
        let subjects = [
            Some(Subject::Name(name)),
            resource.namespaced.then_some(Subject::Object(namespace, name)),
            resource.namespaced.then_some(Subject::Namespace(namespace)),
            old.map(Subject::Node),
            new.filter(|_| new != old).map(Subject::Node),
        ];
        subjects.into_iter().flatten().map(Self::new)
    }

    fn new(subject: Subject<'_>) -> Self {
        Self(HASHER.hash_one(subject))
    }
}

/// The index of a cache's history, and the topics that are watched.
#[derive(Default)]
pub(super) struct Topics {
    /// The number of each kept event, under each of its topics.
    events: BTreeSet<(Topic, u64)>,
    watched: HashMap<Topic, Watched>,
}

struct Watched {
    watchers: usize,
    notifier: Arc<Notifier>,
    /// No event of the topic from this number on has been dropped, so an idle watcher outlives the history.
    complete_from: u64,
}

impl Topics {
    /// Adds a watcher to a topic, and returns what wakes it. `first` is the number of the oldest kept event.
    pub(super) fn join(&mut self, topic: Topic, first: u64) -> Arc<Notifier> {
        let new = || Watched { watchers: 0, notifier: Arc::default(), complete_from: first };
        let watched = self.watched.entry(topic).or_insert_with(new);
        watched.watchers += 1;
        watched.notifier.clone()
    }

    pub(super) fn leave(&mut self, topic: Topic) {
        let Some(watched) = self.watched.get_mut(&topic) else { return };
        watched.watchers -= 1;
        if watched.watchers == 0 {
            self.watched.remove(&topic);
        }
    }

    /// Indexes an event, and passes the notifier of each watched topic to `wake`.
    pub(super) fn insert(
        &mut self,
        event: &Event,
        resource: &Resource,
        number: u64,
        mut wake: impl FnMut(&Arc<Notifier>),
    ) {
        for topic in Topic::of_event(event, resource) {
            self.events.insert((topic, number));
            if let Some(watched) = self.watched.get(&topic) {
                wake(&watched.notifier);
            }
        }
    }

    /// Removes the oldest event.
    pub(super) fn remove(&mut self, event: &Event, resource: &Resource, number: u64) {
        for topic in Topic::of_event(event, resource) {
            self.events.remove(&(topic, number));
            if let Some(watched) = self.watched.get_mut(&topic) {
                watched.complete_from = number + 1;
            }
        }
    }

    /// Drops all events, and collects every notifier so that watchers see they have expired. `next` is the number of
    /// the next event.
    pub(super) fn clear(&mut self, next: u64, notifiers: &mut Vec<Arc<Notifier>>) {
        self.events.clear();
        for watched in self.watched.values_mut() {
            watched.complete_from = next;
            notifiers.push(watched.notifier.clone());
        }
    }

    /// The notifiers of all watched topics.
    pub(super) fn notifiers(&self) -> impl Iterator<Item = Arc<Notifier>> {
        self.watched.values().map(|watched| watched.notifier.clone())
    }

    /// Whether all events of a watched topic from number `next` on are known to be kept.
    pub(super) fn is_complete(&self, topic: Topic, next: u64) -> bool {
        self.watched.get(&topic).is_some_and(|watched| watched.complete_from <= next)
    }

    /// The numbers of a topic's kept events from `next` on.
    pub(super) fn numbers(&self, topic: Topic, next: u64) -> impl Iterator<Item = u64> {
        self.events.range((topic, next)..=(topic, u64::MAX)).map(|(_, number)| *number)
    }
}
