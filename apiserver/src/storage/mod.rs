//! Storage: the etcd client, encryption at rest and the watch caches.
//!
//! [`Kv`] is the client, [`Store`] maps objects to keys, and [`Caches`] holds a copy of each resource in use
//! (upstream's cacher).

mod cache;
mod cacher;
mod channel;
mod connection;
mod contents;
mod encryption;
mod headroom;
mod kv;
mod namespaces;
mod node_index;
mod notify;
mod object;
mod select;
mod store;
mod topics;
mod watcher;

pub(crate) use cache::{Cache, Event, Page};
pub(crate) use cacher::Caches;
pub(crate) use channel::sleep_ignoring_pauses;
pub(crate) use encryption::DynamicEncryption;
pub(crate) use kv::{Kv, KvError, Outcome};
pub(crate) use namespaces::namespace;
pub(crate) use object::{Object, total_size};
pub(crate) use select::{FILTER_BATCH, Scope, Selection, WatchEvent};
pub(crate) use store::{Store, Write, is_custom};
pub(crate) use watcher::Watcher;
