//! Registers an APIService for each local group version (upstream's `autoRegisterController`).

use std::collections::BTreeSet;

use api::Resource;
use serde_json::{Value, json};

use crate::aggregator::BUILTIN_PRIORITIES;
use crate::controllers::Loopback;
use crate::controllers::retries::{Retries, reference};
use crate::request::{Request, Verb};
use crate::scheme::Scheme;
use crate::storage::{Cache, ChangedKeys};

pub(super) const GROUP: &str = "apiregistration.k8s.io";
const MANAGED: &str = "kube-aggregator.kubernetes.io/automanaged";

/// The APIServices that may have to be created or deleted.
pub(super) struct Registration<'a> {
    api_services: &'a Cache,
    changes: ChangedKeys<'a>,
    pending: BTreeSet<Box<str>>,
    /// The names that were enqueued and are still served. After a restore, their APIServices may be gone without events.
    served: BTreeSet<Box<str>>,
}

impl<'a> Registration<'a> {
    pub(super) fn new(api_services: &'a Cache) -> Self {
        let pending = BUILTIN_PRIORITIES.iter().map(|(group, version, ..)| name(group, version)).collect();
        Self { api_services, changes: ChangedKeys::new(api_services), pending, served: BTreeSet::new() }
    }

    /// Enqueues the APIServices that have changed.
    pub(super) fn observe(&mut self) {
        self.pending.extend(self.changes.take(&self.served));
    }

    /// Enqueues the group version of a resource that has come or gone.
    pub(super) fn enqueue(&mut self, resource: &Resource) {
        self.pending.insert(name(&resource.group, &resource.version));
    }

    /// Creates missing APIServices, and deletes managed ones whose group version is gone.
    pub(super) async fn publish(&mut self, client: &Loopback, crds: &Cache, retries: &mut Retries) {
        let resource = &self.api_services.resource;
        for name in std::mem::take(&mut self.pending) {
            let local = Local::find(&client.scheme, &name);
            if local.is_some() {
                self.served.insert(name.clone());
            } else {
                self.served.remove(&name);
            }

            let is_done = match (local, self.api_services.get("", &name).map(|known| known.value())) {
                (Some(local), None) => {
                    let object = local.api_service();
                    let create = client.ensure(resource, &object);
                    retries.run(client, &reference(resource, &object), create).await.is_some()
                }
                // A CRD that this server cannot decrypt may be served by the others.
                (None, Some(_)) if crds.check_readable("", "").is_err() => false,
                (None, Some(object)) if object["metadata"]["labels"][MANAGED] == "true" => {
                    let delete = Request::loopback(Verb::Delete, resource, "", &name, &Value::Null);
                    retries
                        .run(client, &reference(resource, &object), client.try_send(&delete))
                        .await
                        .is_some()
                }
                _ => true,
            };
            if !is_done {
                self.pending.insert(name);
            }
        }
    }
}

/// The name of a group version's APIService.
fn name(group: &str, version: &str) -> Box<str> {
    [version, ".", group].concat().into()
}

/// A group version that this server serves itself.
struct Local<'a> {
    group: &'a str,
    version: &'a str,
    /// The value of the label [`MANAGED`].
    managed: &'static str,
    group_priority: i32,
    version_priority: i32,
}

impl<'a> Local<'a> {
    /// The group version of an APIService's name, if this server serves it.
    fn find(scheme: &Scheme, name: &'a str) -> Option<Self> {
        let (version, group) = name.split_once('.')?;
        if !scheme.custom_of(group, |custom| custom.version == version).is_empty() {
            return Some(Self {
                group,
                version,
                managed: "true",
                group_priority: 1000,
                version_priority: 100,
            });
        }

        let &(.., group_priority, version_priority) =
            BUILTIN_PRIORITIES.iter().find(|builtin| builtin.0 == group && builtin.1 == version)?;
        let is_enabled =
            scheme.enabled.iter().any(|builtin| builtin.group == group && builtin.version == version);
        is_enabled.then_some(Self { group, version, managed: "onstart", group_priority, version_priority })
    }

    fn api_service(&self) -> Value {
        let mut spec = json!({
            "version": self.version,
            "groupPriorityMinimum": self.group_priority,
            "versionPriority": self.version_priority,
        });
        if !self.group.is_empty() {
            spec["group"] = self.group.into();
        }
        json!({"metadata": {"name": name(self.group, self.version), "labels": {MANAGED: self.managed}}, "spec": spec})
    }
}
