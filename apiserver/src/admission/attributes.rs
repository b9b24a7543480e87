//! Predicates and lookups on admission attributes, and the plugins' 403 error.

use serde_json::Value;

use super::{Attributes, Context, Operation};
use crate::error::Error;
use crate::{offload, storage};

impl Attributes<'_> {
    /// Whether the request is for this resource, without a subresource.
    pub(super) fn is(&self, group: &str, plural: &str) -> bool {
        self.subresource.is_empty() && self.is_of(group, plural)
    }

    /// Whether the request is about that resource or one of its subresources.
    pub(super) fn is_of(&self, group: &str, plural: &str) -> bool {
        self.resource.plural == plural && self.resource.group == group
    }

    /// Whether the operation is a create or an update.
    pub(super) fn writes(&self) -> bool {
        matches!(self.operation, Operation::Create | Operation::Update)
    }

    /// The annotations of the request's namespace.
    pub(super) async fn namespace_annotations(&self, context: &Context) -> Result<Value, Error> {
        let namespace = storage::namespace(&context.store, &context.caches, self.namespace).await?;
        offload::charge(namespace.size()).await;
        Ok(namespace.value()["metadata"]["annotations"].take())
    }

    /// A 403 error; `why` completes `pods "a" is forbidden: `.
    pub(super) fn forbidden(&self, object: &Value, why: impl Into<String>) -> Error {
        let text = |name: &str| object["metadata"][name].as_str().filter(|text| !text.is_empty());
        let given = Some(self.name).filter(|name| !name.is_empty());
        let name = given.or_else(|| text("name")).or_else(|| text("generateName")).unwrap_or("Unknown");
        Error::forbidden(&**self.resource, name, why)
    }
}
