//! The hub's connection to one member: its namespaces and RoleBindings there, and writes that cannot touch objects
//! which the hub does not own.

use std::collections::BTreeMap;
use std::sync::Arc;

use client::{
    Cache, Client, DeleteRequest, Error, Informer, Key, Next, Object, PatchKind, Raw, Target, WorkQueue,
    WriteOptions,
};
use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::api::rbac::v1::RoleBinding;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{DeleteOptions, Preconditions};
use parking_lot::Mutex;
use process::Drain;
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::kinds::SECRET;
use crate::names::{ACCOUNT, HUB_LABEL, MANAGER, SYSTEM_NAMESPACE, TEMPLATES_LABEL};

/// Makes another connection to the same member.
pub(super) type Dial = Arc<dyn Fn() -> Result<Client, Error> + Send + Sync>;

/// Lasts while a member responds to the same credentials. Caches and workers belong to a session, so that a member that
/// returns is never judged by what was known before.
pub(crate) struct Session {
    /// Writes only while this process leads.
    pub(crate) client: Client,
    /// Begins when the session ends.
    pub(crate) drain: Drain,
    hub_id: String,
    dial: Dial,
    namespaces: Namespaces,
}

const ROLE: &str = "windlass:federation:namespace";
const WORKERS: usize = 2;

/// What the hub may do in a member's namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// The namespace has the hub's label, and the hub's role is bound in it.
    Open,
    /// The namespace does not exist.
    Missing,
    /// The namespace lacks the hub's label.
    Foreign,
    /// The namespace is not cached yet, has no RoleBinding yet, or is terminating.
    Pending,
    /// The namespace or its RoleBinding could not be created, for this reason. The hub keeps retrying.
    Failed(String),
}

struct Namespaces {
    cache: Cache<Namespace>,
    queue: WorkQueue<String>,
    changed: watch::Sender<()>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    is_synced: bool,
    /// The labels of the namespaces to create, by name.
    requested: BTreeMap<String, BTreeMap<String, String>>,
    /// The UIDs of the namespaces in which the role is bound, by name.
    bound: BTreeMap<String, String>,
    failures: BTreeMap<String, String>,
}

impl Session {
    /// Starts a session and watches the member's namespaces. `changed` is notified when the access to one changes.
    pub(super) fn start(
        client: Client,
        dial: Dial,
        hub_id: &str,
        changed: &watch::Sender<()>,
        drain: Drain,
    ) -> Arc<Self> {
        let (queue, changed) = (WorkQueue::new(), changed.clone());
        let (due, notify) = (queue.clone(), changed.clone());
        let informer =
            Informer::<Namespace>::new(&client).without_managed_fields().on_change(move |change| {
                due.add(change.object().name().to_owned());
                notify.send_replace(());
            });
        let namespaces =
            Namespaces { cache: informer.start(&drain), queue, changed, state: Mutex::default() };
        let session = Arc::new(Self { client, drain, hub_id: hub_id.to_owned(), dial, namespaces });
        let this = session.clone();
        session.drain.spawn_until_drain("federation-namespaces", async move {
            this.namespaces.cache.synced().await;
            this.namespaces.state.lock().is_synced = true;
            this.namespaces.changed.send_replace(());
            let worker = this.clone();
            this.namespaces.queue.run("federation-namespaces", WORKERS, &this.drain, move |name: String| {
                let worker = worker.clone();
                async move { worker.until_end(worker.sync_namespace(&name)).await }
            });
        });
        session
    }

    /// Drops `work` when the session ends, so that nothing decided in it is sent later.
    pub(crate) async fn until_end(
        &self,
        work: impl Future<Output = Result<Next, Error>>,
    ) -> Result<Next, Error> {
        tokio::select! {
            biased;
            () = self.drain.draining() => Ok(Next::Wait),
            result = work => result,
        }
    }

    pub(crate) fn access(&self, name: &str) -> Access {
        let (namespace, state) =
            (self.namespaces.cache.get(&Key::new("", name)), self.namespaces.state.lock());
        let failure = || state.failures.get(name).cloned().map(Access::Failed);
        match namespace {
            _ if !state.is_synced => Access::Pending,
            None => failure().unwrap_or(Access::Missing),
            Some(namespace) if !self.has_label(&namespace) => Access::Foreign,
            Some(namespace) if namespace.is_terminating() => Access::Pending,
            Some(namespace) if state.bound.get(name).is_some_and(|uid| uid == namespace.uid()) => {
                Access::Open
            }
            Some(_) => failure().unwrap_or(Access::Pending),
        }
    }

    /// The names of the namespaces that are [`Access::Open`].
    pub(crate) fn open_namespaces(&self) -> Vec<String> {
        let mut names: Vec<_> = self.namespaces.state.lock().bound.keys().cloned().collect();
        names.retain(|name| self.access(name) == Access::Open);
        names
    }

    /// Queues the creation of a namespace with the name and labels of this one of the hub.
    pub(crate) fn request(&self, like: &Namespace) {
        let mut labels = like.metadata.labels.clone().unwrap_or_default();
        labels.remove(TEMPLATES_LABEL);
        labels.insert(HUB_LABEL.to_owned(), self.hub_id.clone());
        if self.namespaces.state.lock().requested.insert(like.name().to_owned(), labels).is_none() {
            self.namespaces.queue.add(like.name().to_owned());
        }
    }

    /// Queues a check that the hub's role is still bound in a namespace.
    pub(crate) fn rebind(&self, namespace: &str) {
        self.namespaces.queue.add(namespace.to_owned());
    }

    fn has_label(&self, namespace: &Namespace) -> bool {
        namespace.metadata.labels.as_ref().and_then(|labels| labels.get(HUB_LABEL)) == Some(&self.hub_id)
    }

    async fn sync_namespace(&self, name: &str) -> Result<Next, Error> {
        let before = self.access(name);
        let result = self.open(name).await;
        match &result {
            Ok(()) => self.namespaces.state.lock().failures.remove(name),
            Err(error) => self.namespaces.state.lock().failures.insert(name.to_owned(), error.to_string()),
        };
        if self.access(name) != before {
            self.namespaces.changed.send_replace(());
        }
        result.map(|()| Next::Wait)
    }

    async fn open(&self, name: &str) -> Result<(), Error> {
        let state = &self.namespaces.state;
        let Some(namespace) = self.namespaces.cache.get(&Key::new("", name)) else {
            state.lock().bound.remove(name);
            let Some(labels) = state.lock().requested.get(name).cloned() else { return Ok(()) };
            let metadata = json!({"name": name, "labels": labels});
            let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata});
            self.create(&Target::of::<Namespace>(), &namespace).await?;
            state.lock().requested.remove(name);
            return Ok(());
        };
        state.lock().requested.remove(name);
        if self.has_label(&namespace) && !namespace.is_terminating() {
            let binding = json!({
                "apiVersion": "rbac.authorization.k8s.io/v1",
                "kind": "RoleBinding",
                "metadata": {"name": ROLE, "namespace": name, "labels": {HUB_LABEL: self.hub_id}},
                "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": ROLE},
                "subjects": [{"kind": "ServiceAccount", "namespace": SYSTEM_NAMESPACE, "name": ACCOUNT}],
            });
            self.create(&Target::of::<RoleBinding>().in_namespace(name), &binding).await?;
            state.lock().bound.insert(name.to_owned(), namespace.uid().to_owned());
        }
        Ok(())
    }

    async fn create(&self, collection: &Target, object: &Value) -> Result<(), Error> {
        match self.client.create(collection, object.to_string().into(), &WriteOptions::default()).await {
            Err(error) if !error.is_already_exists() => Err(error),
            _ => Ok(()),
        }
    }

    /// Selects the objects that have this hub's label.
    pub(crate) fn selector(&self) -> String {
        format!("{HUB_LABEL}={}", self.hub_id)
    }

    /// A connection of its own, for watches that would use up the streams of [`Session::client`].
    pub(crate) fn connect(&self) -> Result<Client, Error> {
        (self.dial)()
    }

    /// Applies `object` at `target` with the hub's label. `uid` is that of the object there, which the caller knows to
    /// be the hub's. Without it the object is only created: the error is a conflict if the name is taken.
    pub(crate) async fn apply(
        &self,
        target: &Target,
        mut object: Value,
        uid: Option<&str>,
    ) -> Result<Raw, Error> {
        let metadata = &mut object["metadata"];
        metadata["labels"][HUB_LABEL] = self.hub_id.as_str().into();
        match uid {
            Some(uid) => metadata["uid"] = uid.into(),
            // No stored object has this version, and a creation ignores it.
            None => metadata["resourceVersion"] = "1".into(),
        }
        let options = WriteOptions { field_manager: MANAGER, force: true, ..WriteOptions::default() };
        let body = Raw::from(object.to_string());
        let apply = || self.client.patch(target, PatchKind::Apply, body.clone(), &options);
        let failed = |error| self.write_failed(target, error);
        let mut applied = apply().await;
        // An apply keeps what others added, which may clash with it, as a port whose number they changed does.
        // A merge patch replaces lists whole.
        if uid.is_some() && applied.as_ref().is_err_and(|error| error.code() == Some(422)) {
            let options = WriteOptions { force: false, ..options };
            let merge = |patch: Raw| self.client.patch(target, PatchKind::Merge, patch, &options);
            if merge(body.clone()).await.is_ok() {
                applied = merge(release_managed_fields(&apply().await.map_err(failed)?)).await;
            }
        }
        applied.map_err(failed)
    }

    /// Makes a write's error fit for statuses, events and the log. After a 403, the RoleBinding may have been deleted.
    fn write_failed(&self, target: &Target, error: Error) -> Error {
        if error.code() == Some(403) {
            self.rebind(&target.namespace);
        }
        if target.resource == SECRET.resource { error.redacted() } else { error }
    }

    /// Whether `object` would be admitted at `target` if its name were free.
    pub(crate) async fn would_create(&self, target: &Target, mut object: Value) -> bool {
        object["metadata"]["labels"][HUB_LABEL] = self.hub_id.as_str().into();
        let options = WriteOptions { dry_run: true, ..WriteOptions::default() };
        let tried = self.client.create(&target.clone().named(""), object.to_string().into(), &options).await;
        tried.err().is_none_or(|error| error.is_already_exists())
    }

    /// Deletes the object at `target`, and its dependents, if it has this UID. One that is gone is a success.
    pub(crate) async fn delete(&self, target: &Target, uid: &str) -> Result<(), Error> {
        let options = DeleteOptions {
            preconditions: Some(Preconditions { uid: Some(uid.to_owned()), resource_version: None }),
            propagation_policy: Some("Background".to_owned()),
            ..DeleteOptions::default()
        };
        match self.client.delete(target, &DeleteRequest { options: Some(options) }).await {
            Err(error) if !error.is_not_found() => Err(self.write_failed(target, error)),
            _ => Ok(()),
        }
    }
}

/// A patch by which the hub gives up the fields that it owns by a merge patch. No apply could remove those.
fn release_managed_fields(object: &Raw) -> Raw {
    let object: Value = serde_json::from_slice(object).unwrap_or_default();
    let (version, managers) = (&object["metadata"]["resourceVersion"], &object["metadata"]["managedFields"]);
    let mut managers = managers.as_array().cloned().unwrap_or_default();
    managers.retain(|entry| entry["manager"] != MANAGER || entry["operation"] == "Apply");
    json!({"metadata": {"resourceVersion": version, "managedFields": managers}}).to_string().into()
}
