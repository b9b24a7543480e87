//! A hub or a member, reached with its administrator's kubeconfig.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use client::kubeconfig::Kubeconfig;
use client::{Client, Config, DeleteRequest, ListOptions, PatchKind, Target, WriteOptions};
use k8s_openapi::api::core::v1::{Namespace, Secret, ServiceAccount};
use serde_json::{Value, json};
use tokio::time::timeout;

/// Holds the members' credentials on a hub, and the hub's ServiceAccount in a member.
const NAMESPACE: &str = "windlass-federation";
/// The key for the hub's ID: a label on all that the hub sends, and an annotation on the hub's ServiceAccount.
pub(super) const HUB_KEY: &str = defaults::key::federation::HUB;
pub(super) const GROUP: &str = "federation.windlass.dev";
pub(super) const VERSION: &str = "v1alpha1";
const FIELD_MANAGER: &str = "wladm";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
const PAGE_SIZE: i64 = 500;

/// A cluster that has responded.
pub(super) struct Cluster {
    pub client: Client,
    pub config: Config,
    /// The UID of the cluster's kube-system namespace.
    pub id: String,
}

/// The client configuration of a context. Warns of the fields that are ignored.
pub(super) fn read_kubeconfig(path: &Path, context: Option<&str>) -> Result<Config> {
    let kubeconfig = Kubeconfig::read(path)?;
    let config = kubeconfig.config(context)?;
    kubeconfig.warnings(context).iter().for_each(|warning| eprintln!("wladm: warning: {warning}"));
    Ok(Config { user_agent: format!("wladm/{}", env!("CARGO_PKG_VERSION")), ..config })
}

/// A collection of the federation's API group.
pub(super) fn collection(resource: &str) -> Target {
    Target { group: GROUP.into(), version: VERSION.into(), resource: resource.into(), ..Target::default() }
}

/// A member's credentials on the hub.
pub(super) fn credentials(member: &str) -> Target {
    Target::of::<Secret>().in_namespace(NAMESPACE).named(member)
}

/// The hub's account in a member.
pub(super) fn account() -> Target {
    Target::of::<ServiceAccount>().in_namespace(NAMESPACE).named("hub")
}

/// The string at a JSON pointer; empty if there is none.
pub(super) fn text<'a>(object: &'a Value, pointer: &str) -> &'a str {
    object.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

/// The elements of an array; none for anything else.
pub(super) fn items(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}

/// The condition of that type, or null.
pub(super) fn condition<'a>(object: &'a Value, name: &str) -> &'a Value {
    items(&object["status"]["conditions"]).iter().find(|one| one["type"] == name).unwrap_or(&Value::Null)
}

impl Cluster {
    /// Fails if the cluster does not respond, or does not show its kube-system namespace to this user.
    pub(super) async fn connect(config: Config) -> Result<Self> {
        let (client, system) = (Client::external(&config)?, Target::of::<Namespace>().named("kube-system"));
        let namespace = match timeout(CONNECT_TIMEOUT, client.get(&system)).await {
            Ok(response) => response.with_context(|| config.server.clone())?,
            Err(_) => anyhow::bail!("{}: no response in {CONNECT_TIMEOUT:?}", config.server),
        };
        let id = text(&serde_json::from_slice(&namespace)?, "/metadata/uid").to_owned();
        Ok(Self { client, config, id })
    }

    pub(super) async fn get(&self, target: &Target) -> Result<Option<Value>> {
        match self.client.get(target).await {
            Err(error) if error.is_not_found() => Ok(None),
            found => Ok(Some(serde_json::from_slice(&found?)?)),
        }
    }

    pub(super) async fn list(&self, target: &Target, labels: &str) -> Result<Vec<Value>> {
        let mut options =
            ListOptions { labels: labels.to_owned(), limit: PAGE_SIZE, ..ListOptions::default() };
        let mut objects = Vec::new();
        loop {
            let page = self.client.list(target, &options).await?;
            for item in &page.items {
                objects.push(serde_json::from_slice(item)?);
            }
            if page.continue_token.is_empty() {
                return Ok(objects);
            }
            options.continue_token = page.continue_token;
        }
    }

    pub(super) async fn create(&self, target: &Target, object: &Value) -> Result<Value> {
        let options = WriteOptions { field_manager: FIELD_MANAGER, ..WriteOptions::default() };
        Ok(serde_json::from_slice(&self.client.create(target, object.to_string().into(), &options).await?)?)
    }

    pub(super) async fn patch(&self, target: &Target, kind: PatchKind, patch: &Value) -> Result<Value> {
        let force = kind == PatchKind::Apply;
        let options = WriteOptions { field_manager: FIELD_MANAGER, force, ..WriteOptions::default() };
        let patched = self.client.patch(target, kind, patch.to_string().into(), &options).await;
        Ok(serde_json::from_slice(&patched.with_context(|| format!("cannot write {}", target.path()))?)?)
    }

    /// Deletes an object with its dependents, only the one with `uid` if that is given. Returns whether it existed.
    pub(super) async fn delete(&self, target: &Target, uid: Option<&str>) -> Result<bool> {
        let options = json!({"propagationPolicy": "Background", "preconditions": {"uid": uid}});
        let request = DeleteRequest { options: Some(api::decode::from_value(&options)?) };
        match self.client.delete(target, &request).await {
            Err(error) if error.is_not_found() => Ok(false),
            deleted => deleted.map(|_| true).with_context(|| format!("cannot delete {}", target.path())),
        }
    }

    /// The members of this hub; none before the first join.
    pub(super) async fn members(&self) -> Result<Vec<Value>> {
        if self.get(&crd(&format!("members.{GROUP}"))).await?.is_none() {
            return Ok(Vec::new());
        }
        self.list(&collection("members"), "").await
    }

    /// The ID of the hub that has an account in this cluster.
    pub(super) async fn hub_id(&self) -> Result<Option<String>> {
        let account = self.get(&account()).await?.unwrap_or_default();
        Ok(account["metadata"]["annotations"][HUB_KEY].as_str().map(str::to_owned))
    }
}

/// The CRD of that name.
pub(super) fn crd(name: &str) -> Target {
    let (group, resource) = ("apiextensions.k8s.io".into(), "customresourcedefinitions".into());
    Target { group, version: "v1".into(), resource, ..Target::default() }.named(name)
}
