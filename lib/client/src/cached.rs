//! What a cache can hold: whole objects, or a reader's own projection of them.

use serde::Deserialize;
use serde_json::value::RawValue;

use crate::projection::{parse_metadata, replace_with_null};
use crate::{Error, Key, Object, Raw, Target, decode};

/// Which object a cached value stands for, and which state of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity<'a> {
    /// Empty for cluster scope.
    pub namespace: &'a str,
    /// `metadata.name`.
    pub name: &'a str,
    /// `metadata.uid`.
    pub uid: &'a str,
    /// `metadata.resourceVersion` as a number.
    pub revision: u64,
}

impl Identity<'_> {
    /// Namespace and name.
    pub fn key(&self) -> Key {
        Key::new(self.namespace, self.name)
    }
}

/// A value in a [`crate::Cache`]. Every [`Object`] is one; a reader that needs only some fields of many objects
/// implements it for a compact type of its own.
pub trait Cached: Sized + Send + Sync + 'static {
    /// The collection that values of this type come from.
    fn collection() -> Target;

    /// Reads one object of the collection. If this fails, an informer tries again with the times clamped, as
    /// [`crate::decode_with`] does; for what happens then see [`crate::Cache::is_unreadable`].
    fn from_json(json: &Raw) -> Result<Self, Error>;

    /// Which object, and which version of it, this value stands for.
    fn identity(&self) -> Identity<'_>;

    /// Namespace and name, by which caches sort. Worth overriding if [`Cached::identity`] has to compute.
    fn sort_key(&self) -> (&str, &str) {
        let Identity { namespace, name, .. } = self.identity();
        (namespace, name)
    }
}

impl<K: Object> Cached for K {
    fn collection() -> Target {
        Target::of::<K>()
    }

    fn from_json(json: &Raw) -> Result<Self, Error> {
        decode(json)
    }

    fn identity(&self) -> Identity<'_> {
        Identity {
            namespace: self.namespace(),
            name: self.name(),
            uid: self.uid(),
            revision: self.revision(),
        }
    }

    fn sort_key(&self) -> (&str, &str) {
        (self.namespace(), self.name())
    }
}

/// The object with `null` for `metadata.managedFields`, which costs more to decode than most objects' rest.
pub fn without_managed_fields(json: &Raw) -> Raw {
    #[derive(Deserialize)]
    struct Metadata<'a> {
        #[serde(borrow, rename = "managedFields")]
        fields: &'a RawValue,
    }
    parse_metadata(json)
        .map_or_else(|| json.clone(), |Metadata { fields }| replace_with_null(json, fields).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_objects_own_managed_fields_are_cut() {
        for (json, left) in [
            (
                r#"{"data":{"managedFields":"x"},"metadata":{"managedFields": [{"a":"]"}] ,"name":"n"}}"#,
                r#"{"data":{"managedFields":"x"},"metadata":{"managedFields": null ,"name":"n"}}"#,
            ),
            (r#"{"metadata":{"name":"n"}}"#, r#"{"metadata":{"name":"n"}}"#),
            ("{", "{"),
        ] {
            assert_eq!(without_managed_fields(&Raw::from(json)), left);
        }
    }
}
