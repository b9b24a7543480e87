//! A ConfigMap changes while pods mount it, and their files must still end up as a fresh mount would write them.

use client::transport::{EventStream, Transport, Write};
use client::{ListOptions, Page, RawEvent, RawKind, WriteOptions};
use futures_util::future::{BoxFuture, ok};
use futures_util::{FutureExt, StreamExt, stream};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;
use tokio::time::sleep;

use super::fixture::{container, pass};
use super::*;

const SEEDS: u64 = 24;
/// In seconds of paused time. A GET takes this long after its read, and a list takes longer before its read.
const READ_DELAY: u64 = 2;
const LIST_DELAY: u64 = 6;

/// Serves lists and watches of one ConfigMap from its events. An event's resourceVersion is its position, from 1.
#[derive(Debug, Default)]
struct History(watch::Sender<Vec<(RawKind, Raw)>>);

#[tokio::test(start_paused = true)]
async fn projected_files_settle_on_the_last_version() {
    for seed in 0..SEEDS {
        let mut random = StdRng::seed_from_u64(seed);
        let history = Arc::<History>::default();
        let mut node = Node::new();
        node.client = Some(Client::over(history.clone()).unwrap());
        *node.server.read_delay.lock() = Some(Duration::from_secs(READ_DELAY));
        history.write_value(&node.server, Some("initial"));
        let kubelet = node.kubelet();

        // The first pod starts the watch, and the second joins it.
        let mut started = Vec::new();
        for uid in ["first", "second"] {
            kubelet.update_pod(uid, DesiredState::Run(mounting_pod(uid)));
            started.push(uid);

            let value = random.random_bool(0.5).then_some(uid);
            sleep(Duration::from_millis(500 + 1000 * random.random_range(0..LIST_DELAY + READ_DELAY))).await;
            history.write_value(&node.server, value);
            pass(30).await;

            for uid in &started {
                let file = node.directory.path().join("memory").join(uid).join("config/key");
                assert_eq!(std::fs::read_to_string(file).ok().as_deref(), value, "seed {seed}, {uid} pod");
            }
        }
        kubelet.stop();
    }
}

fn mounting_pod(uid: &str) -> Arc<Pod> {
    let mut pod = pod(json!({
        "containers": [container(uid, json!({"volumeMounts": [{"name": "config", "mountPath": "/config"}]}))],
        "volumes": [{"name": "config", "configMap": {"name": "config", "optional": true}}],
    }));
    pod.metadata.uid = Some(uid.to_owned());
    Arc::new(pod)
}

impl History {
    /// Sets the ConfigMap's only key, or deletes the ConfigMap.
    fn write_value(&self, server: &Server, value: Option<&str>) {
        let version = self.0.borrow().len() + 1;
        let object = json!({
            "metadata": {"namespace": "n", "name": "config", "resourceVersion": version.to_string()},
            "data": {"key": value.unwrap_or_default()},
        });

        let kind = if value.is_some() { RawKind::Modified } else { RawKind::Deleted };
        self.0.send_modify(|events| events.push((kind, object.to_string().into())));
        *server.config_map.lock() = value.map(|_| serde_json::from_value(object).unwrap());
    }
}

impl Transport for History {
    fn list(&self, _: &Target, _: &ListOptions) -> BoxFuture<'static, Result<Page, Error>> {
        let history = self.0.subscribe();
        Box::pin(async move {
            pass(LIST_DELAY).await;
            let events = history.borrow();
            let current = events.last().filter(|(kind, _)| *kind != RawKind::Deleted);
            let items = Vec::from_iter(current.map(|(_, object)| object.clone()));
            Ok(Page { items, resource_version: events.len().to_string(), continue_token: String::new() })
        })
    }

    fn watch(&self, _: &Target, options: &ListOptions) -> BoxFuture<'static, Result<EventStream, Error>> {
        let first: usize = options.resource_version.parse().unwrap();
        let events = stream::unfold((self.0.subscribe(), first), |(mut history, next)| async move {
            let (kind, object) = history.wait_for(|events| next < events.len()).await.ok()?[next].clone();
            Some((Ok(RawEvent { kind, object }), (history, next + 1)))
        });
        ok(events.boxed()).boxed()
    }

    fn get(&self, target: &Target) -> BoxFuture<'static, Result<Raw, Error>> {
        panic!("unexpected GET of {target:?}")
    }

    fn write(
        &self,
        target: &Target,
        _: Write,
        _: &WriteOptions<'_>,
    ) -> BoxFuture<'static, Result<Raw, Error>> {
        panic!("unexpected write to {target:?}")
    }

    fn document(&self, path: &str, _: &str) -> BoxFuture<'static, Result<Raw, Error>> {
        panic!("unexpected GET of {path}")
    }
}
