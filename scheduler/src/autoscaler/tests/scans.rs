//! Whole scans against the mocks. Each scan is given the time, so none waits.

use std::sync::Arc;
use std::time::{Duration, Instant};

use client::Client;
use cloud::Provider;
use cloud::node_groups::{Member, State};
use process::Drain;
use serde_json::{Value, json};

use super::mock::World;
use super::{node, pod, snapshot, with};
use crate::autoscaler::AutoscalerArgs;
use crate::autoscaler::state::{Autoscaler, ClusterView};
use crate::tests::cache;

const DRAINING: &str = "ToBeDeletedByClusterAutoscaler";

struct Rig {
    world: Arc<World>,
    autoscaler: Autoscaler,
    now: Instant,
}

fn view(objects: &[Value]) -> ClusterView {
    let snapshot = snapshot(objects);
    ClusterView {
        snapshot: Box::new(move || snapshot.clone()),
        pods: cache(objects),
        budgets: cache(objects),
    }
}

fn down() -> Value {
    json!({"status": {"conditions": []}})
}

fn member(name: &str, state: State) -> Member {
    Member { provider_id: format!("mock://{name}"), state }
}

impl Rig {
    async fn new(objects: Vec<Value>, members: Vec<Member>) -> Self {
        Self::on(Arc::new(World {
            objects: objects.into(),
            target: members.len().into(),
            members: members.into(),
            ..World::default()
        }))
        .await
    }

    /// A new process in the same world.
    async fn on(world: Arc<World>) -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, format!("address: {}\ngrpc_timeout: 3m", listener.local_addr().unwrap()))
            .unwrap();
        tokio::spawn(cloud::serve(
            Provider { node_groups: Some(world.clone()), ..Provider::default() },
            listener,
            None,
        ));
        let provider =
            Provider::external_grpc(&cloud::Config::load(file.path()).unwrap()).node_groups.unwrap();
        let client = Client::over(world.clone()).unwrap();
        let autoscaler =
            Autoscaler::new(AutoscalerArgs::default(), client, provider, view(&[]), &Drain::new());
        Self { world, autoscaler, now: Instant::now() }
    }

    /// A node `a` with the pod `p`, whose drain has just begun.
    async fn draining() -> Self {
        let objects = vec![node("fixed"), node("a"), pod("p", "1", "a")];
        let mut rig = Self::new(objects, vec![member("a", State::Running)]).await;
        assert_eq!([rig.scan(0).await, rig.scan(9).await], ["", ""]);
        assert_eq!(rig.taints(), "DeletionCandidateOfClusterAutoscaler");
        assert_eq!((rig.scan(1).await, rig.taints()), (String::new(), DRAINING.to_owned()));
        rig
    }

    /// Scans so many minutes later, with fresh caches. Returns the calls.
    async fn scan(&mut self, minutes: u64) -> String {
        self.autoscaler.view = view(&self.world.objects.lock());
        self.scan_stale(minutes).await
    }

    async fn scan_stale(&mut self, minutes: u64) -> String {
        self.now += Duration::from_secs(minutes * 60);
        self.autoscaler.scan(self.now).await;
        std::mem::take(&mut *self.world.calls.lock()).join(", ")
    }

    fn change(&self, name: &str, change: Value) {
        let mut objects = self.world.objects.lock();
        let object = objects.iter_mut().find(|one| one["metadata"]["name"] == name).unwrap();
        *object = with(object.take(), change);
    }

    /// Those of `a`, or "gone".
    fn taints(&self) -> String {
        let objects = self.world.objects.lock();
        let Some(node) = objects.iter().find(|one| one["metadata"]["name"] == "a") else {
            return "gone".to_owned();
        };
        node["spec"]["taints"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|taint| taint["key"].as_str())
            .collect()
    }

    async fn until_event(&self, reason: &str) {
        let recorded = async {
            while !self.world.events.lock().iter().any(|one| one == reason) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(120), recorded).await.expect(reason);
    }
}

#[tokio::test]
async fn a_node_on_its_way_is_asked_for_once() {
    let mut rig = Rig::new(vec![pod("p", "3", ""), pod("huge", "9", "")], Vec::new()).await;
    assert_eq!([rig.scan(0).await, rig.scan(1).await], ["increase 1", ""]);
    rig.world.members.lock().push(member("a", State::Creating));
    assert_eq!(rig.scan(1).await, "");
    rig.world.objects.lock().push(with(node("a"), json!({"status": {"conditions": []}})));
    assert_eq!(rig.scan(1).await, "");
    rig.world.objects.lock()[2] = node("a");
    assert_eq!([rig.scan(1).await, rig.scan(30).await, rig.taints()], ["", "", ""]);
    rig.until_event("TriggeredScaleUp").await;
    rig.until_event("NotTriggerScaleUp").await;
}

#[tokio::test]
async fn a_group_that_fails_is_left_alone_for_longer_each_time() {
    let mut rig = Rig::new(vec![pod("p", "3", "")], Vec::new()).await;
    *rig.world.broken.lock() = "increase";
    for (minutes, expected) in [(0, "increase 1"), (4, ""), (1, "increase 1"), (9, ""), (1, "increase 1")] {
        assert_eq!(rig.scan(minutes).await, expected);
    }
    rig.until_event("FailedToScaleUpGroup").await;
    rig.until_event("FailedScaleUp").await;
}

#[tokio::test]
async fn a_machine_that_fails_or_never_registers_is_given_up() {
    for (state, minutes, call, event) in [
        (None, 16, "decrease 1", "ScaleUpTimedOut"),
        (Some(State::Running), 16, "delete mock://a", "ScaleUpTimedOut"),
        (Some(State::Failed("quota".to_owned())), 0, "delete mock://a", "ScaleUpFailed"),
    ] {
        let mut rig = Rig::new(vec![pod("p", "3", "")], Vec::new()).await;
        assert_eq!(rig.scan(0).await, "increase 1");
        rig.world.members.lock().extend(state.map(|state| member("a", state)));
        assert_eq!(rig.scan(0).await + &rig.scan(minutes).await, call);
        assert_eq!([rig.scan(4).await, rig.scan(1).await], ["", "increase 1"]);
        rig.until_event(event).await;
    }
}

#[tokio::test]
async fn a_machine_that_may_be_a_node_is_not_given_up() {
    let named = |name: &str, id: &str| with(node(name), json!({"spec": {"providerID": id}}));
    for registered in [node("a"), named("a", ""), named("unknown", ""), with(named("a", "other://a"), down())]
    {
        let mut rig = Rig::new(Vec::new(), vec![member("a", State::Running)]).await;
        rig.scan(0).await;
        rig.world.objects.lock().push(registered);
        assert_eq!(rig.scan_stale(16).await, "");
        rig.until_event("DeleteUnregisteredFailed").await;
    }
}

#[tokio::test]
async fn an_unneeded_node_is_drained_and_its_node_outlives_its_machine() {
    let mut rig = Rig::draining().await;
    assert_eq!([rig.scan(0).await, rig.scan(0).await, rig.scan(0).await], ["evict p", "delete mock://a", ""]);
    let mut rig = Rig::on(rig.world).await;
    assert_eq!([rig.scan(0).await, rig.taints()], ["", DRAINING]);
    rig.world.members.lock().clear();
    assert_eq!([rig.scan(0).await, rig.taints()], ["", "gone"]);
}

#[tokio::test]
async fn a_drain_that_fails_leaves_no_taint() {
    for (broken, calls) in
        [("evict", "evict p/evict p/"), ("delete", "evict p/delete mock://a/"), ("list", "//")]
    {
        let mut rig = Rig::draining().await;
        *rig.world.broken.lock() = broken;
        assert_eq!([rig.scan(1).await, rig.scan(2).await, rig.scan(1).await].join("/"), calls);
        assert_ne!(rig.taints(), DRAINING, "{broken}");
        rig.until_event(if broken == "list" { "CloudProviderError" } else { "ScaleDownFailed" }).await;
    }
}

#[tokio::test]
async fn a_drain_that_is_interrupted_leaves_no_taint() {
    let mut rig = Rig::draining().await;
    rig.autoscaler.stop().await;
    assert_eq!(rig.taints(), "");

    let mut rig = Rig::on(Rig::draining().await.world).await;
    rig.world.objects.lock().push(pod("busy", "3", "a"));
    assert_eq!([rig.scan(0).await, rig.taints()], ["", ""]);
}

#[tokio::test]
async fn what_the_caches_lack_still_holds_a_node() {
    let term =
        json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["a"]}]});
    let spec = json!({"local": {}, "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}});
    let volume = json!({"kind": "PersistentVolume", "metadata": {"name": "v"}, "spec": spec});
    let twin = with(node("twin"), json!({"spec": {"providerID": "mock://a"}}));
    for unseen in [volume, twin, with(pod("bare", "0", "a"), json!({"metadata": {"ownerReferences": []}}))] {
        let mut rig = Rig::draining().await;
        rig.autoscaler.view = view(&rig.world.objects.lock());
        rig.world.objects.lock().push(unseen);
        assert_eq!([rig.scan_stale(0).await, rig.taints()], ["", ""]);
    }
}

#[tokio::test]
async fn a_deletion_whose_call_fails_may_take_effect() {
    let mut rig = Rig::draining().await;
    *rig.world.broken.lock() = "delete";
    assert_eq!(
        [rig.scan(0).await, rig.scan(0).await, rig.taints()],
        ["evict p", "delete mock://a", DRAINING]
    );
    rig.autoscaler.stop().await;
    assert_eq!([rig.scan(0).await, rig.taints()], ["", DRAINING]);
    (*rig.world.target.lock(), *rig.world.members.lock()) = (0, vec![member("a", State::Deleting)]);
    assert_eq!([rig.scan(30).await, rig.scan(30).await, rig.taints()], ["", "", DRAINING]);
    rig.world.members.lock().clear();
    assert_eq!([rig.scan(0).await, rig.taints()], ["", "gone"]);
}

#[tokio::test]
async fn a_machine_that_vanishes_during_a_failover_loses_its_node_once_that_is_drained_and_down() {
    for (is_drained, expected) in [(true, "gone"), (false, DRAINING)] {
        let mut rig = Rig::draining().await;
        if is_drained {
            assert_eq!(rig.scan(0).await, "evict p");
        }
        let mut rig = Rig::on(rig.world).await;
        (*rig.world.target.lock(), *rig.world.members.lock()) = (0, Vec::new());
        assert_eq!([rig.scan(0).await, rig.taints()], ["", DRAINING]);
        rig.change("a", down());
        *rig.world.broken.lock() = "list";
        assert_eq!([rig.scan(1).await, rig.taints()], ["", DRAINING]);
        *rig.world.broken.lock() = "";
        assert_eq!([rig.scan(1).await, rig.taints()], ["", expected]);
    }
}

#[tokio::test]
async fn a_pod_on_a_node_that_is_down_gets_its_grace_period() {
    let mut rig = Rig::draining().await;
    rig.change("a", down());
    for (end, calls) in [("9000-01-01T00:00:00Z", ""), ("2000-01-01T00:00:00Z", "delete mock://a")] {
        rig.change("p", json!({"metadata": {"deletionTimestamp": end}}));
        assert_eq!(rig.scan(0).await, calls);
    }
}

#[tokio::test]
async fn a_machine_that_cannot_be_given_up_causes_one_back_off() {
    let mut rig =
        Rig::new(vec![pod("p", "3", "")], vec![member("a", State::Failed("quota".to_owned()))]).await;
    *rig.world.broken.lock() = "delete";
    assert_eq!([rig.scan(0).await, rig.scan(5).await], ["delete mock://a", "delete mock://a, increase 1"]);
}

#[tokio::test]
async fn a_new_node_is_on_its_way_until_it_offers_its_groups_devices() {
    let gpu = json!({"example.com/gpu": "1"});
    let asking = json!({"spec": {"containers": [{"name": "c", "resources": {"requests": gpu}}]}});
    let objects = vec![
        with(node("a"), json!({"status": {"allocatable": gpu}})),
        with(pod("p", "0", "a"), asking.clone()),
        with(pod("q", "0", ""), asking),
    ];
    let mut rig = Rig::new(objects, vec![member("a", State::Running)]).await;
    assert_eq!(rig.scan(0).await, "increase 1");
    rig.world.members.lock().push(member("b", State::Running));
    rig.world.objects.lock().push(node("b"));
    assert_eq!([rig.scan(1).await, rig.scan(1).await], ["", ""]);
}

#[tokio::test]
async fn a_groups_first_node_is_on_its_way_until_it_offers_the_templates_devices() {
    let asking =
        json!({"spec": {"containers": [{"name": "c", "resources": {"requests": {"example.com/gpu": "1"}}}]}});
    let mut rig = Rig::new(vec![with(pod("p", "0", ""), asking.clone())], Vec::new()).await;
    rig.world.devices.lock().insert("example.com/gpu".to_owned(), "1".into());
    assert_eq!(rig.scan(0).await, "increase 1");
    rig.world.members.lock().push(member("a", State::Running));
    rig.world.objects.lock().push(node("a"));
    assert_eq!([rig.scan(1).await, rig.scan(1).await], ["", ""]);
    // The node does not pass for the group's model, which could then take no such pod.
    rig.world.objects.lock().push(with(pod("q", "0", ""), asking));
    assert_eq!(rig.scan(1).await, "increase 1");
}
