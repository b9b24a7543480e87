//! Reading the annotations of any object.

use client::Object;

pub(crate) fn get<'a, K: Object>(object: &'a K, name: &str) -> Option<&'a str> {
    object.metadata().annotations.as_ref()?.get(name).map(String::as_str)
}
