//! `NamespaceLifecycle`: rejects creates in missing or terminating namespaces, and deletes of system namespaces.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Namespace;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{Attributes, Context, Operation, Outcome, Plugin};
use crate::error::Error;

const IMMORTAL: [&str; 3] = ["default", "kube-system", "kube-public"];
/// For this long after a delete, the namespace is read from the store: the cache may still show it as active.
const LIVE_LOOKUP_TTL: Duration = Duration::from_secs(30);
/// Recent deletions that are tracked at once.
const MAX_RECENT_DELETIONS: usize = 100;
/// How long a lagging cache gets to see a new namespace.
const MISSING_WAIT: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(super) struct NamespaceLifecycle {
    /// When namespaces were deleted through this server.
    recently_deleted: Mutex<HashMap<String, Instant>>,
}

impl Plugin for NamespaceLifecycle {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        if attributes.is_of("", "namespaces") {
            return attributes.operation == Operation::Delete;
        }
        let is_review = attributes.is("authorization.k8s.io", "localsubjectaccessreviews");
        attributes.operation == Operation::Create && !attributes.namespace.is_empty() && !is_review
    }

    async fn mutate(&self, context: &Context, attributes: &Attributes<'_>, object: &mut Value) -> Outcome {
        if attributes.operation != Operation::Delete {
            return self.check(context, attributes, object).await;
        }
        if IMMORTAL.contains(&attributes.name) {
            return Err(attributes.forbidden(object, "this namespace may not be deleted"));
        }
        if !attributes.dry_run {
            let mut recently_deleted = self.recently_deleted.lock();
            recently_deleted.retain(|_, since| since.elapsed() < LIVE_LOOKUP_TTL);
            if recently_deleted.len() < MAX_RECENT_DELETIONS {
                recently_deleted.insert(attributes.name.to_owned(), Instant::now());
            }
        }
        Ok(())
    }
}

impl NamespaceLifecycle {
    async fn check(&self, context: &Context, attributes: &Attributes<'_>, object: &Value) -> Outcome {
        let name = attributes.namespace;
        let cache = context.caches.of("", "namespaces").await?;
        let mut namespace = cache.get("", name);
        if namespace.is_none() {
            tokio::time::sleep(MISSING_WAIT).await;
            namespace = cache.get("", name);
        }
        let is_terminating = |namespace: &Namespace| {
            namespace.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Terminating")
        };
        let cached = namespace.and_then(|object| object.typed::<Namespace>());
        let recently_deleted =
            self.recently_deleted.lock().get(name).is_some_and(|since| since.elapsed() < LIVE_LOOKUP_TTL);
        let terminating = match cached {
            Some(namespace) if !recently_deleted || is_terminating(&namespace) => is_terminating(&namespace),
            _ => {
                let stored = context.store.get(&cache.resource, "", name).await?;
                let missing = || Error::not_found(&*cache.resource, name);
                stored.ok_or_else(missing)?.typed::<Namespace>().as_deref().is_some_and(is_terminating)
            }
        };
        if !terminating {
            return Ok(());
        }
        let why = format!("unable to create new content in namespace {name} because it is being terminated");
        let mut status = attributes.forbidden(object, why).status();
        status["details"]["causes"] = json!([{
            "reason": "NamespaceTerminating",
            "message": format!("namespace {name} is being terminated"),
            "field": "metadata.namespace",
        }]);
        Err(Error::Status(Box::new(status)))
    }
}
