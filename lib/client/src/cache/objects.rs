//! A cache's objects with their type erased, so that the cache is compiled once for all kinds.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::{Cached, Identity, Key};

pub(crate) const ONE_TYPE: &str = "a cache holds objects of one type";

/// The dyn-compatible part of [`Cached`].
pub(crate) trait Erased: Any + Send + Sync {
    fn identity(&self) -> Identity<'_>;
}

impl<K: Cached> Erased for K {
    fn identity(&self) -> Identity<'_> {
        Cached::identity(self)
    }
}

pub(crate) type Item = Arc<dyn Erased>;

pub(crate) fn downcast<K: Cached>(item: &Item) -> Arc<K> {
    (item.clone() as Arc<dyn Any + Send + Sync>).downcast().expect(ONE_TYPE)
}

/// Objects by their [`packed`] keys.
pub(crate) type Objects = BTreeMap<Box<str>, Item>;

/// A key that sorts as [`Key`] does, in a third of its size and with one allocation.
pub(crate) fn packed(key: &Key) -> Box<str> {
    [key.namespace.as_str(), "\0", &key.name].concat().into()
}
