//! Event delivery to the watchers of a namespace in which one object keeps changing.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use http::Method;
use http_body_util::BodyExt;
use serde_json::json;
use tokio::task::JoinSet;

use super::connection::{self, Accept, Connection, drain};
use super::encoding::Encoding;
use super::load::Resource;
use super::{NAMESPACE, Values, values};
use crate::servers::Servers;

/// Who watches what.
#[derive(Clone, Copy, Debug)]
pub(super) struct Watchers {
    pub(super) resource: Resource,
    pub(super) encoding: Encoding,
    pub(super) count: u64,
    pub(super) per_connection: u64,
    /// The writer's pause after each change.
    pub(super) pause: Duration,
}

/// Measures the delivery of events. The CPU time includes the writes, which use JSON in every case.
pub(super) async fn measure(
    servers: &Arc<Servers>,
    watchers: Watchers,
    seconds: u64,
) -> anyhow::Result<Values> {
    let Watchers { resource, encoding, count, per_connection, pause } = watchers;
    let seen = Arc::new(AtomicU64::new(0));
    let (mut opening, mut watching) = (JoinSet::new(), JoinSet::new());
    let path = format!("/api/v1/namespaces/{NAMESPACE}/{}", resource.plural());
    for _ in 0..count / per_connection {
        let (servers, url) = (servers.clone(), format!("{path}?watch=1"));
        opening.spawn(async move {
            connection::watch(&servers, &url, Accept::plain(encoding), per_connection).await
        });
    }
    while let Some(opened) = opening.join_next().await {
        for mut body in opened?? {
            let seen = seen.clone();
            watching.spawn(async move {
                let mut partial = Vec::new();
                while let Some(Ok(frame)) = body.frame().await {
                    let events = frame.data_ref().map_or(0, |data| encoding.count_events(&mut partial, data));
                    seen.fetch_add(events as u64, Ordering::Relaxed);
                }
            });
        }
    }
    let mut writer = Connection::open(servers).await?;
    let hot = match resource {
        Resource::ConfigMaps => json!({"metadata": {"name": "hot"}}),
        Resource::Pods => resource.object("hot", 0),
    };
    drain(writer.send(Method::POST, &path, "application/json", hot.to_string().into()).await?).await?;
    let (started_at, before) = (Instant::now(), servers.cpu_seconds()?);
    let object = format!("{path}/hot");
    for turn in 0.. {
        let patch = match resource {
            Resource::ConfigMaps => format!(r#"{{"data":{{"turn":"{turn}"}}}}"#),
            Resource::Pods => format!(r#"{{"metadata":{{"annotations":{{"turn":"{turn}"}}}}}}"#),
        };
        drain(writer.send(Method::PATCH, &object, "application/merge-patch+json", patch.into()).await?)
            .await?;
        tokio::time::sleep(pause).await;
        if started_at.elapsed().as_secs() >= seconds {
            break;
        }
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    let events = seen.load(Ordering::Relaxed) as f64;
    let cpu = servers.cpu_seconds()? - before;
    Ok(values([("events per CPU second", events / cpu), ("events/s", events / seconds as f64)]))
}
