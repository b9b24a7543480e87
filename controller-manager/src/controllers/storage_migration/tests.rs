//! Migrations of a custom resource from `v1` to `v2`, against an API server that keeps each object's stored version.

use std::collections::BTreeMap;

use client::transport::{EventStream, Transport, Write};
use client::{ListOptions, Page, Raw, WriteOptions};
use futures_util::future::{BoxFuture, pending, ready};
use serde_json::{Value, json};

use super::crd::storage_version_hash;
use super::*;
use crate::conditions;
use crate::tests::fixtures::parse;

type Response<T> = BoxFuture<'static, Result<T, Error>>;

/// Objects in one page, whatever the client asks for.
const PAGE_SIZE: usize = 2;

#[derive(Debug)]
struct Cluster {
    crd: Value,
    /// The storage version by the server's cached CRD.
    writes_as: &'static str,
    /// The stored version of each object.
    objects: BTreeMap<&'static str, &'static str>,
    /// An object whose patches fail, and the response.
    failing: Option<(&'static str, Value)>,
    /// Whether the next continue token has expired.
    is_compacted: bool,
    revision: u64,
}

#[derive(Debug)]
struct Server(Mutex<Cluster>);

fn respond(body: &Value) -> Response<Raw> {
    Box::pin(ready(Ok(body.to_string().into())))
}

fn fail<T: Send + 'static>(status: &Value) -> Response<T> {
    Box::pin(ready(Err(Error::Api(parse(status)))))
}

impl Transport for Server {
    fn get(&self, target: &Target) -> Response<Raw> {
        match target.name.as_str() {
            "widgets.example.com" => respond(&self.0.lock().crd),
            _ => fail(&json!({"code": 404})),
        }
    }

    fn list(&self, _: &Target, options: &ListOptions) -> Response<Page> {
        let mut cluster = self.0.lock();
        let start = options.continue_token.parse().unwrap_or(0);
        if start > 0 && std::mem::take(&mut cluster.is_compacted) {
            return fail(&json!({"code": 410}));
        }

        let names = cluster.objects.keys().skip(start).take(PAGE_SIZE);
        let items = names.map(|name| json!({"metadata": {"name": name}}).to_string().into()).collect();
        let next = Some(start + PAGE_SIZE).filter(|next| *next < cluster.objects.len());
        let continue_token = next.map(|next| next.to_string()).unwrap_or_default();
        Box::pin(ready(Ok(Page { items, resource_version: "7".to_owned(), continue_token })))
    }

    fn watch(&self, _: &Target, _: &ListOptions) -> Response<EventStream> {
        Box::pin(pending())
    }

    fn write(&self, target: &Target, write: Write, _: &WriteOptions<'_>) -> Response<Raw> {
        let (Write::Update(body) | Write::Patch(_, body)) = write else { panic!("{write:?}") };
        let mut body: Value = serde_json::from_slice(&body).unwrap();
        let cluster = &mut *self.0.lock();
        cluster.revision += 1;

        match (target.resource.as_str(), &cluster.failing) {
            ("widgets", Some((name, status))) if *name == target.name => return fail(status),
            ("widgets", _) => *cluster.objects.get_mut(target.name.as_str()).unwrap() = cluster.writes_as,
            ("customresourcedefinitions", _) => {
                assert_eq!(body["metadata"]["resourceVersion"], cluster.crd["metadata"]["resourceVersion"]);
                cluster.crd = api::patch::merge(&cluster.crd, &body);
            }
            _ => body["metadata"]["resourceVersion"] = cluster.revision.to_string().into(),
        }
        respond(&body)
    }

    fn document(&self, path: &str, _: &str) -> Response<Raw> {
        let resources = json!([{"resource": "widgets", "verbs": ["list", "patch", "update"]}]);
        let versions = ["v1", "v2"].map(|version| json!({"version": version, "resources": resources}));
        let hash = storage_version_hash("example.com", self.0.lock().writes_as, "Widget");
        respond(&match path {
            "/api" => json!({"items": []}),
            "/apis" => json!({"items": [{"metadata": {"name": "example.com"}, "versions": versions}]}),
            "/apis/example.com/v2" => json!({"resources": [{"name": "widgets", "storageVersionHash": hash}]}),
            _ => panic!("{path} is not the storage version"),
        })
    }
}

struct Fixture {
    server: Arc<Server>,
    migrator: Arc<Migrator>,
    resource: Key,
}

impl Fixture {
    /// Five objects in `v1`, and the migrations `a` and `b` of `resource`.
    fn new(resource: &str) -> Self {
        let versions = json!([{"name": "v1"}, {"name": "v2", "storage": true}]);
        let crd = json!({
            "metadata": {"name": "widgets.example.com", "uid": "crd", "generation": 2, "resourceVersion": "1"},
            "spec": {"group": "example.com", "names": {"kind": "Widget"}, "versions": versions},
            "status": {"storedVersions": ["v1", "v2"], "conditions": [{"type": "Established", "status": "True"}]},
        });
        let objects = ["a", "b", "c", "d", "e"].map(|name| (name, "v1")).into();
        let cluster =
            Cluster { crd, writes_as: "v2", objects, failing: None, is_compacted: false, revision: 1 };
        let server = Arc::new(Server(Mutex::new(cluster)));

        let spec = json!({"resource": {"group": "example.com", "resource": resource}});
        let migrations =
            ["a", "b"].map(|name| parse(&json!({"metadata": {"name": name, "uid": name}, "spec": spec})));
        let client = Client::over(server.clone()).unwrap();
        let migrator =
            Arc::new(Migrator { client, migrations: Cache::of(migrations), runs: Mutex::default() });
        Self { server, migrator, resource: Key::new("example.com", resource) }
    }

    /// Syncs until the first migration has ended or `done` holds, or it is plain that neither will.
    async fn run_until(&self, done: impl Fn(&Cluster) -> bool) {
        for _ in 0..50 {
            if status::is_finished(&self.migration("a")) || done(&self.server.0.lock()) {
                return;
            }
            if let Ok(Next::After(wait)) = self.migrator.clone().sync(self.resource.clone()).await {
                tokio::time::sleep(wait).await;
            }
        }
    }

    async fn run(&self) {
        self.run_until(|_| false).await;
    }

    fn migration(&self, name: &str) -> Arc<StorageVersionMigration> {
        self.migrator.migrations.get(&Key::new("", name)).unwrap()
    }

    /// The message of a condition of the first migration, if it is true.
    fn message(&self, kind: &str) -> Option<String> {
        let migration = self.migration("a");
        let condition = conditions::find(&migration.status.conditions, kind)?;
        (condition.status == "True").then(|| condition.message.clone())
    }

    /// The objects that are still in `v1`, and the CRD's stored versions.
    fn stored(&self) -> Value {
        let cluster = self.server.0.lock();
        let old = cluster.objects.iter().filter(|(_, version)| **version == "v1").map(|(name, _)| *name);
        json!([old.collect::<String>(), cluster.crd["status"]["storedVersions"]])
    }
}

#[test]
fn the_storage_version_hash_is_upstreams() {
    // What Kubernetes' discovery shows for Deployments.
    assert_eq!(storage_version_hash("apps", "v1", "Deployment"), "8aSe+NMegvE=");
}

#[tokio::test(start_paused = true)]
async fn the_old_version_is_pruned_after_every_page_is_rewritten() {
    let fixture = Fixture::new("widgets");
    let started = Instant::now();
    fixture.server.0.lock().is_compacted = true;

    fixture.run_until(|cluster| cluster.objects["a"] == "v2").await;
    assert!(started.elapsed() >= CRD_PROPAGATION_TIME);
    assert_eq!(fixture.stored(), json!(["cde", ["v1", "v2"]]));
    assert_eq!(fixture.message("Running").unwrap(), "The migration is running, 2 objects verified migrated");

    fixture.run().await;
    assert_eq!(fixture.stored(), json!(["", ["v2"]]));
    assert!(fixture.message("Succeeded").is_some() && fixture.message("Running").is_none());
    assert_eq!(fixture.migration("a").status.resource_version.as_deref(), Some("7"));
    assert_eq!(fixture.migration("b").status.conditions, None, "the second waits for its turn");

    let conditions = fixture.server.0.lock().crd["status"]["conditions"].clone();
    assert_eq!([&conditions[0]["type"], &conditions[1]["reason"]], ["Established", "MigrationSucceeded"]);
}

#[tokio::test(start_paused = true)]
async fn an_object_that_is_not_rewritten_keeps_the_old_version() {
    for (status, expected, outcome) in [
        (json!({"code": 404, "details": {"name": "c"}}), json!(["c", ["v2"]]), "Succeeded"),
        (json!({"code": 422}), json!(["c", ["v1", "v2"]]), "Failed"),
        (json!({"code": 404}), json!(["ce", ["v1", "v2"]]), "Running"),
        (json!({"code": 409}), json!(["ce", ["v1", "v2"]]), "Running"),
        (json!({"code": 500}), json!(["ce", ["v1", "v2"]]), "Running"),
    ] {
        let fixture = Fixture::new("widgets");
        fixture.server.0.lock().failing = Some(("c", status.clone()));
        fixture.run().await;
        assert_eq!(fixture.stored(), expected, "{status}");
        assert!(fixture.message(outcome).is_some(), "{status}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_migration_waits_for_a_server_whose_crd_lags() {
    let fixture = Fixture::new("widgets");
    fixture.server.0.lock().writes_as = "v1";
    fixture.run().await;
    assert_eq!(fixture.stored(), json!(["abcde", ["v1", "v2"]]));
    assert!(fixture.message("Running").unwrap().ends_with("does not store widgets as v2 yet"));

    fixture.server.0.lock().writes_as = "v2";
    fixture.run().await;
    assert_eq!(fixture.stored(), json!(["", ["v2"]]));
}

#[tokio::test(start_paused = true)]
async fn a_changed_crd_or_a_restart_begins_the_pass_again() {
    for restarts in [false, true] {
        let fixture = Fixture::new("widgets");
        fixture.run_until(|cluster| cluster.objects["e"] == "v2").await;

        // The storage version was `v1` for a while.
        fixture.server.0.lock().objects.insert("a", "v1");
        match restarts {
            true => fixture.migrator.runs.lock().clear(),
            false => fixture.server.0.lock().crd["metadata"]["generation"] = json!(4),
        }
        fixture.run().await;
        assert_eq!(fixture.stored(), json!(["", ["v2"]]));
    }
}

#[tokio::test(start_paused = true)]
async fn a_deleted_migration_leaves_the_crd_unpruned_and_not_migrating() {
    let fixture = Fixture::new("widgets");
    fixture.run_until(|cluster| cluster.objects["e"] == "v2").await;
    for name in ["a", "b"] {
        fixture.migrator.migrations.observe_removal(&Key::new("", name), name);
    }

    assert_eq!(fixture.migrator.clone().sync(fixture.resource.clone()).await.unwrap(), Next::Wait);
    assert_eq!(fixture.stored(), json!(["", ["v1", "v2"]]));
    assert_eq!(fixture.server.0.lock().crd["status"]["conditions"][1]["status"], "False");
}

#[tokio::test(start_paused = true)]
async fn a_migration_of_an_unknown_resource_fails_after_a_minute() {
    let fixture = Fixture::new("gadgets");
    let started = Instant::now();
    fixture.run().await;
    assert_eq!(fixture.message("Failed").unwrap(), "resource does not exist in discovery");
    assert_eq!(started.elapsed().as_secs(), 60);
}
