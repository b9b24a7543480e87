//! An API server for this crate's tests: one object, scripted lists, no watches. Writes to `slow` hang, and those to
//! `late` are rejected after 3 s.

use std::collections::VecDeque;
use std::future::ready;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};

use crate::transport::{EventStream, Transport, Write};
use crate::{Client, Error, ListOptions, Page, Raw, Target, WriteOptions};

type Response<T> = BoxFuture<'static, Result<T, Error>>;

#[derive(Clone, Debug, Default)]
pub(crate) struct Mock(Arc<Mutex<State>>);

#[derive(Debug, Default)]
pub(crate) struct State {
    pub(crate) object: Option<Value>,
    pub(crate) writes: u64,
    /// Reads and writes of the object get no response.
    pub(crate) hangs: bool,
    /// Responses to the next lists; then lists are empty.
    pub(crate) pages: VecDeque<Result<Page, Error>>,
    /// The `limit` of each list so far.
    pub(crate) limits: Vec<i64>,
}

impl Mock {
    pub(crate) fn client(&self) -> Client {
        Client::over(Arc::new(self.clone())).expect("it needs no configuration")
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

pub(crate) fn status(code: u16, reason: &str) -> Error {
    Error::from_status_json(json!({"code": code, "reason": reason}).to_string().as_bytes())
}

fn reject<T: Send + 'static>(code: u16, reason: &str) -> Response<T> {
    Box::pin(ready(Err(status(code, reason))))
}

impl Transport for Mock {
    fn get(&self, _: &Target) -> Response<Raw> {
        let state = self.state();
        match &state.object {
            _ if state.hangs => Box::pin(std::future::pending()),
            Some(object) => Box::pin(ready(Ok(object.to_string().into()))),
            None => reject(404, "NotFound"),
        }
    }

    fn list(&self, _: &Target, options: &ListOptions) -> Response<Page> {
        let mut state = self.state();
        state.limits.push(options.limit);
        Box::pin(ready(state.pages.pop_front().unwrap_or(Ok(Page::default()))))
    }

    fn watch(&self, _: &Target, _: &ListOptions) -> Response<EventStream> {
        reject(503, "ServiceUnavailable")
    }

    fn write(&self, target: &Target, write: Write, _: &WriteOptions<'_>) -> Response<Raw> {
        let mut state = self.state();
        if state.hangs {
            return Box::pin(std::future::pending());
        }
        state.writes += 1;
        if target.name == "slow" {
            return Box::pin(std::future::pending());
        }
        if target.name == "late" {
            return Box::pin(async {
                tokio::time::sleep(std::time::Duration::from_secs(3)).await;
                Err(status(409, "Conflict"))
            });
        }
        if target.subresource == "token" {
            let token = state.writes.to_string();
            let response = json!({"spec": {"expirationSeconds": 600}, "status": {"token": token}});
            return Box::pin(ready(Ok(response.to_string().into())));
        }
        let (Write::Create(json) | Write::Update(json)) = write else {
            return reject(405, "MethodNotAllowed");
        };
        let mut object: Value = serde_json::from_slice(&json).expect("objects are JSON");
        let version = |object: &Value| object.pointer("/metadata/resourceVersion").cloned();
        if version(&object) != state.object.as_ref().and_then(version) {
            return reject(409, "Conflict");
        }
        object["metadata"]["resourceVersion"] = state.writes.to_string().into();
        Box::pin(ready(Ok(state.object.insert(object).to_string().into())))
    }

    fn document(&self, _: &str, _: &str) -> Response<Raw> {
        reject(404, "NotFound")
    }
}
