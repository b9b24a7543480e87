//! Blocking calls to one of the lab's API servers.

use std::sync::LazyLock;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use client::kubeconfig::Kubeconfig;
use client::{Client, DeleteRequest, Error, PatchKind, Protocol, Target, WriteOptions};
use serde_json::Value;
use tokio::runtime::{Builder, Runtime};
use windlass_tests::lab::{Lab, eventually};

/// The timeout of every request, to an API server or a pod.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime starts")
});

pub(crate) struct Api(pub Client);

impl Api {
    /// A client of the API server at `address`, or of the lab's load balancer.
    pub(crate) fn new(lab: &Lab, address: Option<&str>) -> Result<Self> {
        let mut config = Kubeconfig::read(lab.kubeconfig())?.config(None)?;
        config.protocol = Protocol::Rest;
        if let Some(address) = address {
            config.server = format!("https://{address}:6443");
        }
        let _entered = RUNTIME.enter();
        Ok(Self(Client::new(&config)?))
    }

    pub(crate) fn text(&self, path: &str) -> Result<String> {
        let body = call(self.0.document(path, "*/*")).with_context(|| format!("GET {path}"))?;
        Ok(String::from_utf8_lossy(&body).into_owned())
    }

    pub(crate) fn get(&self, path: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.text(path)?)?)
    }

    pub(crate) fn list(&self, path: &str) -> Result<Vec<Value>> {
        Ok(serde_json::from_value(self.get(path)?["items"].take())?)
    }

    /// Reads an object. `None` means that it does not exist.
    pub(crate) fn find(&self, target: &Target) -> Result<Option<Value>> {
        match call(self.0.get(target)) {
            Err(error) if error.is_not_found() => Ok(None),
            result => Ok(Some(serde_json::from_slice(&result?)?)),
        }
    }

    /// Applies an object until that is acknowledged, and returns it as stored.
    pub(crate) fn apply(&self, object: &Value) -> Result<Value> {
        let (target, options) =
            (target(object), WriteOptions { field_manager: "soak", ..Default::default() });
        eventually(&format!("the creation of {}", target.path()), || {
            let stored = call(self.0.patch(&target, PatchKind::Apply, object.to_string().into(), &options))?;
            Ok(serde_json::from_slice(&stored)?)
        })
    }

    /// Deletes an object until that is acknowledged, and then waits until it is gone or replaced.
    pub(crate) fn delete(&self, object: &Value) -> Result<()> {
        let target = target(object);
        eventually(&format!("the deletion of {}", target.path()), || {
            match call(self.0.delete(&target, &DeleteRequest::default())) {
                Err(error) if !error.is_not_found() => bail!(error),
                _ => Ok(()),
            }
        })?;
        eventually(&format!("{} to be gone", target.path()), || {
            let found = self.find(&target)?.unwrap_or_default();
            ensure!(metadata(&found, "uid") != metadata(object, "uid"), "its status is {}", found["status"]);
            Ok(())
        })
    }
}

/// Runs a call for at most [`REQUEST_TIMEOUT`].
pub(crate) fn call<T>(call: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let result = RUNTIME.block_on(async { tokio::time::timeout(REQUEST_TIMEOUT, call).await });
    result.unwrap_or_else(|elapsed| Err(Error::unreachable(elapsed)))
}

pub(crate) fn metadata<'a>(object: &'a Value, field: &str) -> &'a str {
    object["metadata"][field].as_str().unwrap_or_default()
}

pub(crate) fn target(object: &Value) -> Target {
    let [version, kind] = ["apiVersion", "kind"].map(|field| object[field].as_str().unwrap_or_default());
    let (group, version) = version.split_once('/').unwrap_or(("", version));
    Target { group: group.into(), version: version.into(), resource: plural(kind), ..Target::default() }
        .in_namespace(metadata(object, "namespace"))
        .named(metadata(object, "name"))
}

pub(crate) fn plural(kind: &str) -> String {
    kind.to_lowercase().replace("policy", "policie") + if kind.ends_with('s') { "es" } else { "s" }
}
