//! Elections on paused time.

use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use super::*;
use crate::tests::Mock;

const SECOND: Duration = Duration::from_secs(1);

struct Leader {
    client: Client,
    drain: Drain,
    exit: JoinHandle<Result<(), LeaderError>>,
}

/// Starts a daemon with a drain limit of a minute, and waits until it leads.
async fn elect(mock: &Mock) -> Leader {
    elect_with(mock, LeaseOptions::named("lease")).await
}

async fn elect_with(mock: &Mock, options: LeaseOptions) -> Leader {
    let (sender, elected) = oneshot::channel();
    let (client, drain) = (mock.client(), Drain::new());
    let election = start(client, Some(options), &drain, |client| async { drop(sender.send(client)) });
    let exit = tokio::spawn(election.until_signal(60 * SECOND));
    Leader { client: elected.await.expect("it is elected"), drain, exit }
}

fn foreign(seconds: u32) -> Option<Value> {
    let spec = json!({"holderIdentity": "other", "leaseDurationSeconds": seconds});
    Some(json!({"metadata": {"name": "lease", "resourceVersion": "0"}, "spec": spec}))
}

#[track_caller]
fn assert_elapsed(started: Instant, seconds: std::ops::RangeInclusive<u64>) {
    assert!(seconds.contains(&started.elapsed().as_secs()), "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn the_holders_own_duration_counts_even_if_the_lease_is_deleted() {
    for is_deleted in [false, true] {
        let (mock, started) = (Mock::default(), Instant::now());
        mock.state().object = foreign(137);
        let delete = async {
            sleep(SECOND).await;
            mock.state().object.take_if(|_| is_deleted);
        };
        tokio::join!(elect(&mock), delete);
        assert_elapsed(started, 137..=140);
    }
}

#[tokio::test(start_paused = true)]
async fn the_lease_is_released_only_if_no_write_can_still_arrive() {
    // Writes with a response within and after the grace period, one that is cancelled, and one that stays in flight.
    for (name, timeout, takeover) in
        [("quick", 1, 2..=6), ("late", 50, 3..=6), ("slow", 1, 6..=9), ("slow", 50, 15..=20)]
    {
        let (mock, started) = (Mock::default(), Instant::now());
        let first = elect(&mock).await;
        let (pods, key) = (first.client.api::<Pod>(), Key::new("a", name));
        first.drain.spawn(
            "worker",
            tokio::time::timeout(timeout * SECOND, async move { pods.delete(&key, "").await }),
        );
        first.drain.begin();
        elect(&mock).await;
        assert_elapsed(started, takeover);
        assert!(matches!(first.client.api().create(&Pod::default()).await, Err(crate::Error::Config(_))));
        assert!(matches!(first.exit.await, Ok(Ok(()))));
    }
}

#[tokio::test(start_paused = true)]
async fn a_response_that_was_lost_five_seconds_ago_does_not_keep_the_lease() {
    let mock = Mock::default();
    let Leader { client, drain, exit } = elect(&mock).await;
    tokio::time::timeout(SECOND, client.api::<Pod>().delete(&Key::new("a", "slow"), "")).await.unwrap_err();
    drop(client);
    sleep(5 * SECOND).await;
    drain.begin();
    exit.await.unwrap().unwrap();
    assert_eq!(mock.state().object.as_ref().unwrap()["spec"]["holderIdentity"], "");
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_is_cut_off_fails_and_stops_writing_before_its_lease_ends() {
    let (mock, started) = (Mock::default(), Instant::now());
    let leader = elect(&mock).await;
    leader.drain.spawn("worker", sleep(1000 * SECOND));
    mock.state().hangs = true;
    assert!(matches!(leader.exit.await, Ok(Err(LeaderError::Lost { .. }))));
    assert_elapsed(started, 10..=10);
    assert!(leader.client.api().create(&Pod::default()).await.is_err());
    assert_eq!(mock.state().writes, 1, "only the lease was written");
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_sees_another_holder_fails_at_once() {
    let (mock, started) = (Mock::default(), Instant::now());
    let leader = elect(&mock).await;
    mock.state().object = foreign(15);
    assert!(matches!(leader.exit.await, Ok(Err(LeaderError::Lost { .. }))));
    assert_elapsed(started, 2..=2);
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

/// A resumable leader that has not reached the API server for a minute.
async fn cut_off(mock: &Mock) -> Leader {
    let leader = elect_with(mock, LeaseOptions::named("lease").resumable(true)).await;
    mock.state().hangs = true;
    sleep(10 * SECOND).await;
    assert!(is_fenced(&leader).await);
    sleep(50 * SECOND).await;
    assert!(is_fenced(&leader).await && !leader.exit.is_finished());
    assert_eq!(mock.state().writes, 1, "only the lease was written");
    leader
}

async fn is_fenced(leader: &Leader) -> bool {
    matches!(leader.client.api::<Pod>().delete(&Key::new("a", "b"), "").await, Err(crate::Error::Config(_)))
}

#[tokio::test(start_paused = true)]
async fn a_resumable_leader_writes_again_if_nobody_else_has_led() {
    let mock = Mock::default();
    let leader = cut_off(&mock).await;
    mock.state().hangs = false;
    sleep(60 * SECOND).await;
    assert!(!is_fenced(&leader).await && !leader.exit.is_finished());
}

#[tokio::test(start_paused = true)]
async fn a_resumable_leader_fails_if_another_may_have_led() {
    let released =
        json!({"metadata": {"name": "lease", "resourceVersion": "0"}, "spec": {"holderIdentity": ""}});
    for lease in [foreign(15), foreign(0), Some(released), None] {
        let mock = Mock::default();
        let mut leader = cut_off(&mock).await;
        mock.state().object = lease;
        mock.state().hangs = false;
        assert!(matches!((&mut leader.exit).await, Ok(Err(LeaderError::Lost { .. }))));
        assert!(is_fenced(&leader).await);
        assert_eq!(mock.state().writes, 1, "the lease is left as it is");
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_waits_to_resume_can_be_shut_down() {
    let leader = cut_off(&Mock::default()).await;
    let started = Instant::now();
    leader.drain.begin();
    assert!(matches!(leader.exit.await, Ok(Ok(()))));
    assert_elapsed(started, 0..=4);
}

/// The options of `--leader-elect-` flags, given without that prefix.
fn options(flags: &str) -> Result<Option<LeaseOptions>, String> {
    use clap::{Args, FromArgMatches};
    let words = flags.split(' ').map(|flag| format!("--leader-elect-{flag}"));
    let command = LeaderArgs::augment_args(clap::Command::new("test").no_binary_name(true));
    let matches = command.try_get_matches_from(words).map_err(|error| error.to_string())?;
    let args = LeaderArgs::from_arg_matches(&matches).map_err(|error| error.to_string())?;
    args.options("lease").map_err(|error| error.to_string())
}

#[test]
fn flags_that_cannot_work_are_named() {
    for (flags, named) in [
        ("lease-duration=10s", "lease-duration must be greater"),
        ("lease-duration=15500ms", "whole number"),
        ("renew-deadline=2400ms", "renew-deadline must be greater"),
        ("retry-period=0", "retry-period must be greater"),
        ("resource-lock=endpoints", "resource-lock"),
        ("resource-name=No", "resource-name"),
        ("resource-namespace=a.b", "resource-namespace"),
    ] {
        let error = options(flags).expect_err(flags);
        assert!(error.contains(named), "{flags}: {error}");
    }
}

#[tokio::test(start_paused = true)]
async fn flags_choose_the_lease_and_the_pace() {
    let flags =
        "lease-duration=4s renew-deadline=3s retry-period=500ms resource-name=n resource-namespace=ns";
    let (mock, options) = (Mock::default(), options(flags).expect("they are valid"));
    let election = start(mock.client(), options, &Drain::new(), |_| async {});
    sleep(Duration::from_millis(2100)).await;
    let lease = mock.state().object.clone().expect("it leads");
    assert!(lease["metadata"]["namespace"] == "ns" && lease["metadata"]["name"] == "n", "{lease}");
    assert_eq!(lease["spec"]["leaseDurationSeconds"], 4);
    assert_eq!(mock.state().writes, 5);
    mock.state().hangs = true;
    let started = Instant::now();
    assert!(election.until_signal(SECOND).await.is_err());
    assert_elapsed(started, 2..=3);
}
