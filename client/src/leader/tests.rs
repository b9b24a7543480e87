//! Elections on paused time.

use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use super::*;
use crate::mock::Mock;

const SECOND: Duration = Duration::from_secs(1);

struct Leader {
    client: Client,
    drain: Drain,
    exit: JoinHandle<Result<(), LeaderError>>,
}

/// Starts a daemon with a drain limit of a minute, and waits until it leads.
async fn elect(mock: &Mock) -> Leader {
    let (sender, elected) = oneshot::channel();
    let (client, drain) = (mock.client(), Drain::new());
    let election = start(client, Some("lease"), &drain, |client| async { drop(sender.send(client)) });
    let exit = tokio::spawn(election.until_signal(60 * SECOND));
    Leader { client: elected.await.expect("it is elected"), drain, exit }
}

fn foreign(seconds: u32) -> Option<Value> {
    let spec = json!({"holderIdentity": "other", "leaseDurationSeconds": seconds});
    Some(json!({"metadata": {"name": "lease", "resourceVersion": "0"}, "spec": spec}))
}

#[track_caller]
fn assert_elapsed(begun: Instant, seconds: std::ops::RangeInclusive<u64>) {
    assert!(seconds.contains(&begun.elapsed().as_secs()), "{:?}", begun.elapsed());
}

#[tokio::test(start_paused = true)]
async fn the_holders_own_duration_counts_even_if_the_lease_is_deleted() {
    for is_deleted in [false, true] {
        let (mock, begun) = (Mock::default(), Instant::now());
        mock.state().object = foreign(137);
        let delete = async {
            sleep(SECOND).await;
            mock.state().object.take_if(|_| is_deleted);
        };
        tokio::join!(elect(&mock), delete);
        assert_elapsed(begun, 137..=143);
    }
}

#[tokio::test(start_paused = true)]
async fn the_lease_is_released_only_if_no_write_can_still_arrive() {
    // A write that gets its response, one that is cancelled, and one that is still in flight.
    for (name, patience, takeover) in [("quick", 1, 2..=6), ("slow", 1, 15..=23), ("slow", 50, 15..=23)] {
        let (mock, begun) = (Mock::default(), Instant::now());
        let first = elect(&mock).await;
        let (pods, key) = (first.client.api::<Pod>(), Key::new("a", name));
        first.drain.spawn(
            "worker",
            tokio::time::timeout(patience * SECOND, async move { pods.delete(&key, "").await }),
        );
        first.drain.begin();
        elect(&mock).await;
        assert_elapsed(begun, takeover);
        assert!(matches!(first.client.api().create(&Pod::default()).await, Err(crate::Error::Config(_))));
        assert!(matches!(first.exit.await, Ok(Ok(()))));
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_is_cut_off_fails_and_stops_writing_before_its_lease_ends() {
    let (mock, begun) = (Mock::default(), Instant::now());
    let leader = elect(&mock).await;
    leader.drain.spawn("worker", sleep(1000 * SECOND));
    mock.state().hangs = true;
    assert!(matches!(leader.exit.await, Ok(Err(LeaderError::Lost { .. }))));
    assert_elapsed(begun, 10..=10);
    assert!(leader.client.api().create(&Pod::default()).await.is_err());
    assert_eq!(mock.state().writes, 1, "only the lease was written");
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_sees_another_holder_fails_at_once() {
    let (mock, begun) = (Mock::default(), Instant::now());
    let leader = elect(&mock).await;
    mock.state().object = foreign(15);
    assert!(matches!(leader.exit.await, Ok(Err(LeaderError::Lost { .. }))));
    assert_elapsed(begun, 2..=2);
}

#[tokio::test(start_paused = true)]
async fn a_leader_outlives_a_renewal_that_gets_no_response() {
    let mock = Mock::default();
    let leader = elect(&mock).await;
    mock.state().hangs = true;
    sleep(5 * SECOND).await;
    mock.state().hangs = false;
    sleep(60 * SECOND).await;
    assert!(!leader.exit.is_finished());
    assert!((30..=32).contains(&mock.state().writes), "it renews every 2 s again");
}
