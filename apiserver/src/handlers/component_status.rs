//! `componentstatuses`: probes the scheduler and the controller manager on localhost at their default ports, and the
//! store. Nothing is stored.

use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use http::StatusCode;
use process::{error_chain, https};
use serde_json::json;

use super::Reply;
use super::read::{List, selection};
use crate::egress::Egress;
use crate::error::Error;
use crate::request::{Request, Verb};
use crate::scheme::Scheme;
use crate::storage::{Cacher, Object};

/// How a component is checked.
enum Probe<'a> {
    /// `/healthz` on a local port.
    Port(u16),
    Store(&'a Cacher),
}

const TIMEOUT: Duration = Duration::from_secs(20);

/// Serves a get or a list.
pub(super) async fn read(scheme: &Scheme, egress: &Egress, request: &Request) -> Result<Reply, Error> {
    if request.verb == Verb::Get {
        let known = components(egress).into_iter().find(|(name, _)| *name == request.name);
        let known = known.ok_or_else(|| Error::not_found(&*request.resource, &request.name))?;
        return Ok(Reply::object(status(egress, known).await?.json()));
    }
    let selection = selection(scheme, request)?;
    let all = join_all(components(egress).into_iter().map(|component| status(egress, component))).await;
    let mut objects = all.into_iter().collect::<Result<Vec<_>, _>>()?;
    objects.retain(|object| selection.matches(object));
    Ok(Reply::List(List { objects, revision: 0, continue_token: String::new(), remaining: None }))
}

fn components(egress: &Egress) -> Vec<(String, Probe<'_>)> {
    let local = [("scheduler", 10259), ("controller-manager", 10257)];
    let local = local.into_iter().map(|(name, port)| (name.to_owned(), Probe::Port(port)));
    let stores = egress.caches.cachers().iter().enumerate();
    local.chain(stores.map(|(index, cacher)| (format!("etcd-{index}"), Probe::Store(cacher)))).collect()
}

async fn status(egress: &Egress, (name, target): (String, Probe<'_>)) -> Result<Arc<Object>, Error> {
    let checked = async {
        match target {
            Probe::Store(cacher) => {
                cacher.revision().await.map(|_| "ok".to_owned()).map_err(|error| error.to_string())
            }
            Probe::Port(port) => probe(egress, port).await,
        }
    };
    let timed_out = |_| Err(format!("no response within {} seconds", TIMEOUT.as_secs()));
    let checked = tokio::time::timeout(TIMEOUT, checked).await.unwrap_or_else(timed_out);
    let condition = match checked {
        Ok(response) => json!({"type": "Healthy", "status": "True", "message": response}),
        Err(why) if matches!(target, Probe::Store(_)) => {
            json!({"type": "Healthy", "status": "False", "error": why})
        }
        Err(why) => json!({"type": "Healthy", "status": "False", "message": why}),
    };
    let object = json!({"kind": "ComponentStatus", "apiVersion": "v1", "metadata": {"name": name},
        "conditions": [condition]});
    Object::from_value(&object, 0).map(Arc::new)
}

/// Probes `/healthz` over HTTP, then over HTTPS, which upstream's components use.
async fn probe(egress: &Egress, port: u16) -> Result<String, String> {
    let client = https::client((*egress.any_tls).clone(), Default::default());
    let url = |scheme: &str| format!("{scheme}://127.0.0.1:{port}/healthz");
    let get = async |url: String| client.get(url.parse().expect("the address is well formed")).await;
    let response = match get(url("http")).await {
        // Go's TLS servers respond to plain HTTP with 400.
        Ok(response) if response.status() != StatusCode::BAD_REQUEST => Ok(response),
        _ => get(url("https")).await,
    };
    let response = response.map_err(|error| {
        format!("Get {:?}: {}", url("https"), error_chain(error.source().unwrap_or(&error)))
    })?;
    let code = response.status();
    if code.is_success() {
        Ok("ok".to_owned())
    } else {
        Err(format!("HTTP probe failed with statuscode: {}", code.as_u16()))
    }
}
