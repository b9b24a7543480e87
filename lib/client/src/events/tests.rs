//! A recorder on paused time, with a server that takes 10 ms for a write.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::{BoxFuture, pending};
use serde_json::Value;
use tokio::time::sleep;

use super::EventType::{Normal, Warning};
use super::correlator::{MAX_PENDING, MAX_SUMMARIES};
use super::writer::{MAX_CONCURRENT_WRITES, event_name};
use super::*;
use crate::transport::{BatchResults, EventStream, Transport, Write};
use crate::{Error, ListOptions, Page, Raw, Target, WriteOptions};

const SECOND: Duration = Duration::from_secs(1);

type Response<T> = BoxFuture<'static, Result<T, Error>>;

#[derive(Clone, Debug, Default)]
struct Server(Arc<Mutex<Stored>>);

#[derive(Debug, Default)]
struct Stored {
    events: BTreeMap<String, Value>,
    /// The messages, in the order of their writes.
    messages: Vec<Value>,
    writes: usize,
    in_flight: usize,
    max_in_flight: usize,
    is_down: bool,
    /// The status code for each Event of a batch that gets a result. Without any, the server has no batches.
    batch_codes: Vec<u16>,
    batches: usize,
}

impl Transport for Server {
    fn get(&self, _: &Target) -> Response<Raw> {
        Box::pin(pending())
    }

    fn list(&self, _: &Target, _: &ListOptions) -> Response<Page> {
        Box::pin(pending())
    }

    fn watch(&self, _: &Target, _: &ListOptions) -> Response<EventStream> {
        Box::pin(pending())
    }

    fn write(&self, target: &Target, write: Write, _: &WriteOptions<'_>) -> Response<Raw> {
        let (Write::Create(json) | Write::Patch(_, json)) = write else { panic!("{write:?}") };
        let (body, mut stored) = (serde_json::from_slice::<Value>(&json).unwrap(), self.0.lock());
        if stored.is_down {
            return Box::pin(async { Err(Error::Unreachable("connection refused".into())) });
        }
        stored.messages.push(body["message"].clone());
        if let Some(name) = body["metadata"]["name"].as_str() {
            assert!(stored.events.insert(name.to_owned(), body).is_none());
        } else if let Some(Value::Object(event)) = stored.events.get_mut(&target.name) {
            event.extend(body.as_object().unwrap().clone());
        } else {
            return Box::pin(async { Err(crate::tests::status(404, "NotFound")) });
        }
        stored.writes += 1;
        stored.in_flight += 1;
        stored.max_in_flight = stored.max_in_flight.max(stored.in_flight);
        let server = self.clone();
        Box::pin(async move {
            sleep(SECOND / 100).await;
            server.0.lock().in_flight -= 1;
            Ok(json)
        })
    }

    fn create_batch(&self, target: &Target, objects: &[Raw]) -> BoxFuture<'static, BatchResults> {
        let codes = self.0.lock().batch_codes.clone();
        let create = |(json, code): (&Raw, &u16)| match code {
            201 => {
                drop(self.write(target, Write::Create(json.clone()), &WriteOptions::default()));
                Ok(())
            }
            _ => Err(crate::tests::status(*code, "")),
        };
        let results = (!codes.is_empty()).then(|| objects.iter().zip(&codes).map(create).collect());
        self.0.lock().batches += usize::from(results.is_some());
        Box::pin(async { results })
    }

    fn document(&self, _: &str, _: &str) -> Response<Raw> {
        Box::pin(pending())
    }
}

impl Server {
    fn with_recorder(component: &str) -> (Self, Recorder) {
        let server = Self::default();
        let client = Client::over(Arc::new(server.clone())).unwrap();
        (server, Recorder::new(&client, component, "", &Drain::new()))
    }

    /// The counts of the Events whose message has this text.
    fn counts(&self, text: &str) -> Vec<u64> {
        let stored = self.0.lock();
        let matching =
            stored.events.values().filter(|event| event["message"].as_str().unwrap().contains(text));
        matching.map(|event| event["count"].as_u64().unwrap()).collect()
    }
}

fn object(namespace: impl ToString, name: impl ToString) -> ObjectReference {
    ObjectReference {
        namespace: Some(namespace.to_string()),
        name: Some(name.to_string()),
        ..Default::default()
    }
}

#[tokio::test(start_paused = true)]
async fn repeated_and_similar_events_share_a_write() {
    let (server, recorder) = Server::with_recorder("test");
    for pod in 0..500 {
        recorder.event(object("a", "set"), Normal, "Created", format!("pod {pod}"));
        recorder.event(object("a", "set"), Warning, "Failed", "no quota");
    }
    drop(recorder);
    sleep(SECOND).await;
    assert_eq!(server.counts("no quota"), [500]);
    assert_eq!(server.counts("(combined from similar events): pod 499"), [491]);
    assert_eq!(server.0.lock().writes, 11);
    assert_eq!(Arc::strong_count(&server.0), 1, "the writer has ended");
}

#[tokio::test(start_paused = true)]
async fn an_event_outlasts_an_outage_of_two_minutes() {
    for (seconds, expected) in [(119, 1), (140, 0)] {
        let (server, recorder) = Server::with_recorder("test");
        server.0.lock().is_down = true;
        recorder.event(object("a", "pod"), Normal, "Started", "started");
        sleep(SECOND * seconds).await;
        server.0.lock().is_down = false;
        sleep(SECOND * 20).await;
        assert_eq!(server.0.lock().writes, expected, "after {seconds} s");
    }
}

#[tokio::test(start_paused = true)]
async fn an_objects_events_of_both_types_are_written_in_order() {
    let (server, recorder) = Server::with_recorder("test");
    let record = |(kind, message): (_, &str)| recorder.event(object("a", "pod"), kind, "Reason", message);
    [(Warning, "1"), (Normal, "2"), (Warning, "3"), (Warning, "1")].into_iter().for_each(record);
    // The first write is in flight.
    sleep(SECOND / 200).await;
    [(Normal, "4"), (Warning, "5"), (Normal, "6")].into_iter().for_each(record);
    sleep(SECOND).await;
    let stored = server.0.lock();
    assert_eq!(stored.messages, ["1", "2", "3", "4", "5", "6"]);
    assert_eq!(stored.max_in_flight, 1);
}

#[tokio::test(start_paused = true)]
async fn deferred_events_share_a_batch_and_none_is_lost_without_one() {
    for (codes, batches, expected) in [
        (&[201, 201, 201][..], 1, &["pulled", "created", "started"][..]),
        (&[], 0, &["pulled", "created", "started"]),
        (&[429], 1, &["pulled", "created", "started"]),
        (&[201, 403], 1, &["pulled", "started"]),
    ] {
        let (server, recorder) = Server::with_recorder("test");
        server.0.lock().batch_codes = codes.to_vec();
        for message in ["pulled", "created"] {
            recorder.deferred_event(object("a", "pod"), message, message);
            sleep(SECOND / 4).await;
        }
        assert_eq!(server.0.lock().writes, 0);

        recorder.event(object("a", "pod"), Normal, "Started", "started");
        sleep(SECOND / 10).await;
        let stored = server.0.lock();
        assert_eq!(stored.messages, expected, "{codes:?}");
        assert_eq!(stored.batches, batches, "{codes:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_deferred_event_is_written_before_a_warning_or_alone() {
    let (server, recorder) = Server::with_recorder("test");
    recorder.deferred_event(object("a", "hangs"), "Created", "alone");
    recorder.deferred_event(object("a", "fails"), "Created", "created");
    recorder.event(object("a", "fails"), Warning, "Failed", "failed");
    sleep(2 * SECOND).await;
    assert_eq!(server.0.lock().messages, ["created", "failed", "alone"]);
}

#[tokio::test(start_paused = true)]
async fn a_noisy_object_is_counted_late_and_keeps_its_warnings() {
    let (server, recorder) = Server::with_recorder("test");
    for _ in 0..100 {
        recorder.event(object("a", "pod"), Normal, "Pulled", "again");
        sleep(SECOND).await;
    }
    recorder.event(object("a", "pod"), Warning, "Failed", "broken");
    sleep(SECOND).await;
    assert_eq!([server.counts("again"), server.counts("broken")], [[25], [1]]);
    // An Event that has expired is created again.
    server.0.lock().events.clear();
    sleep(200 * SECOND).await;
    assert_eq!(server.counts("again"), [100]);
    sleep(7_200 * SECOND).await;
    recorder.event(object("a", "other"), Normal, "Pulled", "");
    assert_eq!(recorder.shared.correlator.lock().size(), 1, "old series are forgotten");
}

#[tokio::test(start_paused = true)]
async fn a_burst_is_paced_and_summarized_and_crowds_out_nobody() {
    let (server, recorder) = Server::with_recorder("burst");
    (0..300_000).for_each(|pod| recorder.event(object("flood", pod), Normal, "Scheduled", "bound"));
    recorder.event(object("quiet", "pod"), Normal, "Scheduled", "urgent");
    recorder.event(object("flood", "pod"), Warning, "Failed", "urgent");
    assert!(recorder.shared.correlator.lock().size() <= MAX_PENDING);
    sleep(SECOND).await;
    assert_eq!(server.counts("urgent"), [1, 1]);
    assert!((390..=400).contains(&server.0.lock().writes));
    sleep(60 * SECOND).await;
    assert_eq!((server.counts("bound").len(), server.counts("summary")), (5_000, vec![295_000]));
    assert_eq!(recorder.shared.count("summarized", 0), 295_000);
    assert_eq!(server.0.lock().max_in_flight, MAX_CONCURRENT_WRITES);
}

#[tokio::test(start_paused = true)]
async fn a_burst_in_many_namespaces_is_bounded_and_counted() {
    let (server, recorder) = Server::with_recorder("test");
    (0..15_000).for_each(|namespace| recorder.event(object(namespace, "pod"), Normal, "Scheduled", ""));
    assert_eq!(recorder.shared.correlator.lock().size(), MAX_PENDING + MAX_SUMMARIES + 1);
    sleep(60 * SECOND).await;
    assert_eq!(server.counts("").iter().sum::<u64>(), 15_000);
    recorder.event(object("a", "pod"), Normal, "Scheduled", "");
    assert!(recorder.shared.correlator.lock().size() < 4_096, "written series are bounded too");
}

#[test]
fn long_messages_and_names_are_cut() {
    assert_eq!(truncate("é".repeat(1 << 20)), "é".repeat(2_046) + "...");
    let name = event_name(&"a-".repeat(126), u64::MAX);
    assert!(name.len() <= 253 && name.ends_with("-a.ffffffffffffffff"));
}

#[tokio::test(start_paused = true)]
async fn a_rate_applies_after_its_burst() {
    for (qps, seconds) in [(5, 2), (0, 0)] {
        let (rate, start) = (RateLimiter::new(qps, 10), Instant::now());
        for _ in 0..20 {
            rate.take().await;
        }
        assert_eq!(start.elapsed(), Duration::from_secs(seconds));
    }
}

#[test]
fn events_from_before_a_step_back_of_the_clock_are_not_similar() {
    let mut correlator = Correlator::default();
    let mut record = |pod: u32, time: &str| {
        let event =
            Series::new(object("a", "set"), Normal, "Created", format!("pod {pod}"), time.parse().unwrap());
        correlator.record(&event, Instant::now()).unwrap().0
    };

    for pod in 0..9 {
        record(pod, "2026-01-01T10:00:00Z");
    }
    assert_eq!(record(9, "2026-01-01T10:00:00Z"), Outcome::Combined);
    assert_eq!(record(10, "2026-01-01T00:00:00Z"), Outcome::Recorded);
}
