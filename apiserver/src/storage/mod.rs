//! Storage: the etcd client, encryption at rest and the watch caches.
//!
//! [`kv::Kv`] is the client, [`Store`] maps objects to keys, and [`Caches`] holds a copy of each resource in use
//! (upstream's cacher).

mod backfill;
mod cache;
mod cacher;
mod caches;
mod changed_keys;
mod channel;
mod connection;
mod contents;
mod corrupt;
mod delegator;
mod elision;
mod encoding_cache;
mod encryption;
mod fill;
mod headroom;
mod history;
mod index;
mod kv;
mod namespaces;
mod node_index;
mod notify;
mod object;
mod overrides;
mod remaining;
mod select;
mod store;
mod store_watch;
mod topics;
mod watcher;

pub(crate) use cache::{Cache, Event, Page};
pub(crate) use cacher::Cacher;
pub(crate) use caches::Caches;
pub(crate) use changed_keys::ChangedKeys;
pub(crate) use channel::sleep_ignoring_pauses;
pub(crate) use encoding_cache::{EncodingSlot, Retention};
pub(crate) use encryption::DynamicEncryption;
pub(crate) use index::{Index, Term};
pub(crate) use kv::{KvError, Outcome, STORE_UPTIME_KEY};
pub(crate) use namespaces::namespace;
pub(crate) use object::{Object, find_by_name, total_size};
pub(crate) use select::{FILTER_BATCH, Scope, Selection, WatchEvent};
pub(crate) use store::{Store, Write, is_custom};
pub(crate) use watcher::Watcher;
