//! Takeovers on paused time, by a standby whose watch has stalled.

use futures_util::future::{BoxFuture, ready};
use k8s_openapi::api::core::v1::ConfigMap;
use process::Drain;
use serde_json::json;
use tokio::sync::oneshot;

use super::*;
use crate::leader::{self, LeaseOptions};
use crate::tests::{Mock, status};
use crate::transport::{Transport, Write};
use crate::{EventType, Informer, Object, Page, Raw, RawEvent, RawKind, Recorder, WriteOptions};

type Response<T> = BoxFuture<'static, Result<T, Error>>;

/// A [`Mock`] whose next watch delivers these events, one in 100 ms, and then stalls.
#[derive(Debug)]
struct Server(Mock, Mutex<Vec<RawEvent>>);

impl Transport for Server {
    fn get(&self, target: &Target) -> Response<Raw> {
        self.0.get(target)
    }

    fn list(&self, target: &Target, options: &ListOptions) -> Response<Page> {
        self.0.list(target, options)
    }

    fn watch(&self, _: &Target, _: &ListOptions) -> Response<EventStream> {
        let events = stream::iter(std::mem::take(&mut *self.1.lock())).then(|event| async {
            sleep(Duration::from_millis(100)).await;
            Ok(event)
        });
        Box::pin(ready(Ok(events.chain(stream::pending()).boxed())))
    }

    fn write(&self, target: &Target, write: Write, options: &WriteOptions<'_>) -> Response<Raw> {
        self.0.write(target, write, options)
    }

    fn document(&self, path: &str, accept: &str) -> Response<Raw> {
        self.0.document(path, accept)
    }
}

fn map(version: u64) -> Raw {
    json!({"metadata": {"name": "a", "resourceVersion": version.to_string()}}).to_string().into()
}

fn page(version: u64) -> Result<Page, Error> {
    Ok(Page { items: vec![map(version)], resource_version: version.to_string(), ..Page::default() })
}

/// Takes over with a cache at version 5. Returns the versions that a handler has seen, and the limits of the lists
/// since the election.
async fn take_over(pages: Vec<Result<Page, Error>>, events: &[(RawKind, u64)]) -> (Vec<u64>, Vec<i64>) {
    let (mock, drain, (sender, started)) = (Mock::default(), Drain::new(), oneshot::channel());
    let spec = json!({"holderIdentity": "other", "leaseDurationSeconds": 15});
    mock.state().object =
        Some(json!({"metadata": {"name": "lease", "resourceVersion": "900"}, "spec": spec}));
    mock.state().pages.extend([page(5)].into_iter().chain(pages));
    let server = Arc::new(Server(mock.clone(), Mutex::default()));
    let (client, lease) =
        (Client::over(server.clone()).unwrap(), LeaseOptions::named("lease").warm_standby(true));
    leader::start(client, Some(lease), &drain, |client| async { drop(sender.send(client)) });
    let (client, seen) = (started.await.unwrap(), Arc::new(Mutex::new(Vec::new())));
    let sink = seen.clone();
    let informer = Informer::<ConfigMap>::new(&client)
        .on_change(move |change| sink.lock().push(change.object().revision()));
    informer.start(&drain).synced().await;

    Recorder::new(&client, "test", "", &drain).event(Default::default(), EventType::Normal, "Early", "");
    client.api().create(&ConfigMap::default()).await.unwrap_err();
    sleep(Duration::from_secs(10)).await;
    assert!(mock.state().writes == 0 && seen.lock().is_empty(), "a standby does nothing");

    mock.state().limits.clear();
    server.1.lock().extend(events.iter().map(|&(kind, version)| RawEvent { kind, object: map(version) }));
    tokio::time::timeout(Duration::from_secs(15), leader::leading(&client)).await.unwrap();
    drain.begin();
    (seen.lock().clone(), mock.state().limits.clone())
}

#[tokio::test(start_paused = true)]
async fn a_standby_catches_up_without_a_list() {
    use RawKind::{Bookmark, Modified};
    assert_eq!(take_over(vec![page(5)], &[]).await, (vec![5], vec![1]));
    assert_eq!(take_over(vec![page(7)], &[(Modified, 6), (Modified, 7)]).await, (vec![5, 6, 7], vec![1]));
    let events = [(Bookmark, 6), (Modified, 7), (Bookmark, 9)];
    let pages = vec![Err(Error::Unreachable("".into())), page(9)];
    assert_eq!(take_over(pages, &events).await, (vec![5, 7], vec![1, 1]));
}

#[tokio::test(start_paused = true)]
async fn a_standby_lists_if_its_watch_stays_behind_or_the_store_was_restored() {
    for version in [9, 3] {
        assert_eq!(
            take_over(vec![page(version), page(version)], &[]).await,
            (vec![5, version], vec![1, 500])
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_resource_that_is_no_longer_served_does_not_block_the_takeover() {
    let pages = (0..100).map(|_| Err(status(404, "NotFound"))).collect();
    assert_eq!(take_over(pages, &[]).await, (vec![5], vec![1, 500]));
}
