//! `NamespaceExists`: rejects writes in a namespace that does not exist.

use serde_json::Value;

use super::{Attributes, Context, Operation, Outcome, Plugin};
use crate::storage;

pub(super) struct NamespaceExists;

impl Plugin for NamespaceExists {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        attributes.resource.namespaced && attributes.operation != Operation::Connect
    }

    async fn validate(&self, context: &Context, attributes: &Attributes<'_>, _object: &Value) -> Outcome {
        storage::namespace(&context.store, &context.caches, attributes.namespace).await.map(drop)
    }
}
