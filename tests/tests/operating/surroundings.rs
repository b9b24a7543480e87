//! What stands around an API server: files that its flags name, and servers that it calls.

use std::sync::mpsc::{Receiver, channel};

use anyhow::Result;
use axum::routing::post;
use axum::{Json, Router};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

pub(crate) const MAPS: &str = "/api/v1/namespaces/default/configmaps";
pub(crate) const NONE: &Value = &Value::Null;

pub(crate) struct Surroundings {
    folder: TempDir,
    pub(crate) runtime: Runtime,
}

impl Surroundings {
    pub(crate) fn new() -> Result<Self> {
        Ok(Self { folder: tempfile::tempdir()?, runtime: Runtime::new()? })
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.folder.path().join(name).display().to_string()
    }

    /// Writes a file, and returns the flag that names it.
    pub(crate) fn flag(&self, name: &str, text: impl ToString) -> Result<String> {
        std::fs::write(self.path(name), text.to_string())?;
        Ok(format!("--{name}={}", self.path(name)))
    }

    /// Starts a server that answers with a status. The flag that names its kubeconfig, and all that it is sent.
    pub(crate) fn webhook(
        &self,
        flag: &str,
        status: fn(&Value) -> Value,
    ) -> Result<(String, Receiver<Value>)> {
        let (tell, heard) = channel();
        let answer = move |Json(review): Json<Value>| async move {
            let answer = json!({"status": status(&review["spec"])});
            let _ = tell.send(review);
            Json(answer)
        };
        let listener = self.runtime.block_on(TcpListener::bind("127.0.0.1:0"))?;
        let config =
            json!({"clusters": [{"cluster": {"server": format!("http://{}/", listener.local_addr()?)}}]});
        self.runtime.spawn(axum::serve(listener, Router::new().route("/", post(answer))).into_future());
        Ok((self.flag(flag, config)?, heard))
    }
}

pub(crate) fn named(name: &str) -> Value {
    json!({"metadata": {"name": name}})
}
