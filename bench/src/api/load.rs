//! Concurrent API clients, each with a connection of its own.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::Method;
use http_body_util::BodyExt;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::connection::{Accept, Connection, drain};
use super::encoding::Encoding;
use crate::servers::Servers;

/// The request that a client repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Create,
    /// An update of the whole object from the last response, with another annotation.
    Update,
    /// A merge patch of one field.
    Patch,
    Get,
}

/// Kinds of objects, by their plural names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Resource {
    ConfigMaps,
    Pods,
}

impl Resource {
    pub(super) fn plural(self) -> &'static str {
        match self {
            Self::ConfigMaps => "configmaps",
            Self::Pods => "pods",
        }
    }

    /// A typical object. `turn` varies its labels and annotations.
    pub(super) fn object(self, name: &str, turn: u64) -> Value {
        let metadata = json!({
            "name": name, "labels": {"app": "web", "tier": format!("t{}", turn % 10)},
            "annotations": {"example.com/turn": turn.to_string()},
        });
        match self {
            Self::ConfigMaps => json!({
                "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata,
                "data": {"settings.yaml": "x".repeat(1_000)},
            }),
            Self::Pods => json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {
                "nodeName": format!("node-{}", turn % 100),
                "automountServiceAccountToken": false,
                "containers": [{
                    "name": "web", "image": "registry.example.com/shop/web:1.27.3", "args": ["--port=8080", "--log=info"],
                    "ports": [{"name": "http", "containerPort": 8080}],
                    "env": [{"name": "REGION", "value": "north"}, {"name": "POD", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}],
                    "resources": {"requests": {"cpu": "100m", "memory": "128Mi"}, "limits": {"memory": "256Mi"}},
                    "readinessProbe": {"httpGet": {"path": "/ready", "port": "http"}},
                    "volumeMounts": [{"name": "cache", "mountPath": "/cache"}],
                }],
                "volumes": [{"name": "cache", "emptyDir": {}}],
            }}),
        }
    }
}

/// The results of a load run.
#[derive(Clone, Copy, Debug)]
pub(super) struct LoadResult {
    pub(super) requests: usize,
    /// Requests per second.
    pub(super) rate: f64,
    /// The 99th percentile of latency, in milliseconds.
    pub(super) p99: f64,
}

/// When the clients stop.
#[derive(Clone, Copy, Debug)]
pub(super) enum End {
    Seconds(u64),
    /// After this many requests in total.
    Requests(u64),
}

/// Runs `clients` concurrent clients in an existing namespace. Fails at the first failed request.
pub(super) async fn run(
    servers: &Arc<Servers>,
    (kind, resource, encoding): (Kind, Resource, Encoding),
    clients: u64,
    namespace: &str,
    end: End,
) -> anyhow::Result<LoadResult> {
    let mut connections = Vec::new();
    for _ in 0..clients {
        connections.push(Connection::open(servers).await?);
    }
    let (started_at, mut tasks) = (Instant::now(), JoinSet::new());
    for (index, connection) in (0..).zip(connections) {
        let path = format!("/api/v1/namespaces/{namespace}/{}", resource.plural());
        tasks.spawn(client(connection, (kind, resource, encoding), path, index, clients, started_at, end));
    }
    let mut latencies: Vec<Duration> = Vec::new();
    while let Some(done) = tasks.join_next().await {
        latencies.extend(done??);
    }
    let elapsed = started_at.elapsed().as_secs_f64();
    latencies.sort_unstable();
    let p99 = latencies.get(latencies.len() * 99 / 100).copied().unwrap_or_default();
    let requests = latencies.len();
    Ok(LoadResult { requests, rate: requests as f64 / elapsed, p99: p99.as_secs_f64() * 1_000.0 })
}

async fn client(
    mut connection: Connection,
    (kind, resource, encoding): (Kind, Resource, Encoding),
    path: String,
    index: u64,
    clients: u64,
    started_at: Instant,
    end: End,
) -> anyhow::Result<Vec<Duration>> {
    let own_name = format!("{}-{index}", if kind == Kind::Create { "new" } else { "old" });
    let object = |name: &str, turn| encoding.encode(&resource.object(name, turn));
    let media = encoding.media_type();
    let mut old = Value::Null;
    if kind != Kind::Create {
        let created = connection.send(Method::POST, &path, media, object(&own_name, index)?).await?;
        old = serde_json::from_slice(&created.collect().await?.to_bytes())?;
        old["metadata"]["resourceVersion"].take();
    }
    let mut connection = connection.accepting(Accept::plain(encoding));
    let (mut latencies, mut turn) = (Vec::new(), index);
    while match end {
        End::Seconds(seconds) => started_at.elapsed().as_secs() < seconds,
        End::Requests(requests) => turn < requests,
    } {
        let at = format!("{path}/{own_name}");
        let sent_at = Instant::now();
        let response = match kind {
            Kind::Create => {
                let body = object(&format!("{own_name}-{turn}"), turn)?;
                connection.send(Method::POST, &path, media, body).await?
            }
            Kind::Update => {
                old["metadata"]["annotations"]["example.com/turn"] = turn.to_string().into();
                connection.send(Method::PUT, &at, media, encoding.encode(&old)?).await?
            }
            Kind::Patch => {
                let patch = json!({"metadata": {"annotations": {"example.com/turn": turn.to_string()}}});
                let media = "application/merge-patch+json";
                connection.send(Method::PATCH, &at, media, patch.to_string().into()).await?
            }
            Kind::Get => connection.send(Method::GET, &at, media, Bytes::new()).await?,
        };
        drain(response).await?;
        latencies.push(sent_at.elapsed());
        turn += clients;
    }
    Ok(latencies)
}
