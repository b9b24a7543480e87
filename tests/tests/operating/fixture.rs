//! The fixture of an API server: the files that its flags name, and the servers that it calls.

use std::process::{Child, Command};
use std::sync::mpsc::{Receiver, channel};

use anyhow::Result;
use axum::routing::post;
use axum::{Json, Router};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use windlass_tests::lab::binary;

pub(crate) const MAPS: &str = "/api/v1/namespaces/default/configmaps";
pub(crate) const PODS: &str = "/api/v1/namespaces/default/pods";
pub(crate) const NONE: &Value = &Value::Null;

pub(crate) struct Fixture {
    directory: TempDir,
    pub(crate) runtime: Runtime,
}

impl Fixture {
    pub(crate) fn new() -> Result<Self> {
        windlass_tests::network::isolate()?;
        Ok(Self { directory: tempfile::tempdir()?, runtime: Runtime::new()? })
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    /// Writes a file, and returns the flag that names it.
    pub(crate) fn flag(&self, name: &str, text: impl ToString) -> Result<String> {
        std::fs::write(self.path(name), text.to_string())?;
        Ok(format!("--{name}={}", self.path(name)))
    }

    /// Replaces a file by a rename.
    pub(crate) fn replace(&self, name: &str, text: &str) -> Result<()> {
        std::fs::write(self.path("next"), text)?;
        Ok(std::fs::rename(self.path("next"), self.path(name))?)
    }

    /// Starts one of our binaries. Its log goes to the file `log`.
    pub(crate) fn spawn(&self, name: &str, log: &str, flags: &[&str]) -> Result<Process> {
        let log = std::fs::File::create(self.path(log))?;
        Ok(Process(Command::new(binary(name)).args(flags).stdout(log.try_clone()?).stderr(log).spawn()?))
    }

    /// Starts a webhook that responds with `status`. Returns the flag for its kubeconfig, and the reviews that it gets.
    pub(crate) fn webhook(
        &self,
        flag: &str,
        status: fn(&Value) -> Value,
    ) -> Result<(String, Receiver<Value>)> {
        let (sender, reviews) = channel();
        let response = move |Json(review): Json<Value>| async move {
            let response = json!({"status": status(&review["spec"])});
            let _ = sender.send(review);
            Json(response)
        };
        let listener = self.runtime.block_on(TcpListener::bind("127.0.0.1:0"))?;
        let config =
            json!({"clusters": [{"cluster": {"server": format!("http://{}/", listener.local_addr()?)}}]});
        self.runtime.spawn(axum::serve(listener, Router::new().route("/", post(response))).into_future());
        Ok((self.flag(flag, config)?, reviews))
    }
}

/// A child process, killed on drop.
pub(crate) struct Process(pub(crate) Child);

impl Process {
    /// Sends a signal, as `-STOP`.
    pub(crate) fn signal(&self, signal: &str) -> Result<()> {
        anyhow::ensure!(Command::new("kill").args([signal, &self.0.id().to_string()]).status()?.success());
        Ok(())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub(crate) fn named(name: &str) -> Value {
    json!({"metadata": {"name": name}})
}

pub(crate) fn pod(name: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"containers": [{"name": "a", "image": "a"}]}})
}

#[track_caller]
pub(crate) fn assert_contains(text: impl ToString, part: &str) {
    let text = text.to_string();
    assert!(text.contains(part), "{part:?} is not in: {text}");
}
