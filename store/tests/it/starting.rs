//! When a member must not start.

use std::fs;

use process::Drain;
use proto::etcd::kv_client::KvClient;
use windlass_store::Member;

use super::server::{Running, alone, channel, config, directory, get, put};
use super::steady::Steady;

async fn assert_refused(flags: &[String], why: &str) {
    let error = Member::start(&config(flags), &Drain::new()).await.unwrap_err().to_string();
    assert!(error.contains(why), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn directories_must_be_free_and_whole() {
    let directory = directory();
    let path = |name| directory.path().join(name);
    let flags = alone(directory.path(), &[&format!("--wal-dir={}", path("log").display())]);
    let kv = |running: &Running| KvClient::new(channel(running.member.client_addresses()[0].port()));
    let member = Running::start(flags.clone()).await;
    put(&mut kv(&member), "key", "value").await.unwrap();
    assert_refused(&flags, "is in use").await;
    member.stop().await;
    for (part, why) in [("log", "the log is missing"), ("alone/identity.json", "identity.json is missing")] {
        fs::rename(path(part), path("aside")).unwrap();
        assert_refused(&flags, why).await;
        fs::rename(path("aside"), path(part)).unwrap();
    }
    let member = Running::start(flags).await;
    assert_eq!(get(&mut kv(&member), "key").await.unwrap().unwrap(), "value");
    member.stop().await;
}

/// Whether it founded the cluster or joined it: it has forgotten its votes.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_lost_its_data_cannot_come_back_as_itself() {
    let mut steady = Steady::start(3).await;
    for own in [0, 1] {
        steady.members[own].kill();
        fs::remove_dir_all(steady.directory.path().join(format!("m{own}"))).unwrap();
        let mut flags = steady.flags(own);
        flags.push(format!("--initial-cluster=m2=http://127.0.0.1:{}", steady.ports[2].1));
        assert_refused(&flags, "know this member as started").await;
    }
}
