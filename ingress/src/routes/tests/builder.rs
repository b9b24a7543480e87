//! The builder's loop, at an API server whose lists are empty.

use std::sync::Arc;
use std::time::Duration;

use client::transport::{EventStream, Transport, Write};
use client::{Client, Error, ListOptions, Page, Raw, Target, WriteOptions};
use futures_util::future::{BoxFuture, err, ok, pending};
use futures_util::{FutureExt, StreamExt, stream};
use parking_lot::Mutex;
use process::Drain;
use process::health::Health;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{Kind, Ports, RawEvent, RawKind, ReflectorEvent, kind_of};
use crate::routes::Controller;
use crate::routes::builder::Builder;
use crate::routes::options::Role;
use crate::routes::publish::exposure::Replica;
use crate::serve::{Options, Server};

#[derive(Debug, Default)]
struct ApiServer {
    /// The names of the objects that were written.
    written: Mutex<Vec<String>>,
    /// How often the object `missing` was read. A read of any other never ends.
    missing_reads: Mutex<usize>,
}

impl Transport for ApiServer {
    fn get(&self, target: &Target) -> BoxFuture<'static, Result<Raw, Error>> {
        if target.name != "missing" {
            return pending().boxed();
        }

        *self.missing_reads.lock() += 1;
        let status = serde_json::from_value(json!({"code": 404, "reason": "NotFound"})).unwrap();
        err(Error::Api(status)).boxed()
    }

    fn list(&self, _: &Target, _: &ListOptions) -> BoxFuture<'static, Result<Page, Error>> {
        ok(Page { resource_version: "1".to_owned(), ..Page::default() }).boxed()
    }

    fn watch(&self, _: &Target, _: &ListOptions) -> BoxFuture<'static, Result<EventStream, Error>> {
        ok(stream::pending().boxed()).boxed()
    }

    fn write(
        &self,
        target: &Target,
        _: Write,
        _: &WriteOptions<'_>,
    ) -> BoxFuture<'static, Result<Raw, Error>> {
        self.written.lock().push(target.name.clone());
        ok(Raw::from("{}")).boxed()
    }

    fn document(&self, _: &str, _: &str) -> BoxFuture<'static, Result<Raw, Error>> {
        pending().boxed()
    }
}

/// Applies an object as its watch would, and lets the builder run.
async fn add(controller: &Controller, object: &Value) {
    let event = RawEvent { kind: RawKind::Added, object: object.to_string().into() };
    controller.shared.apply(kind_of(object), &ReflectorEvent::Changed(event));
    sleep(Duration::from_millis(100)).await;
}

fn start(role: Role, api_server: Arc<ApiServer>) -> (Controller, Builder) {
    let drain = Drain::new();
    let log = Box::new(std::io::sink());
    let controller = Controller {
        shared: Arc::default(),
        occupancy: Arc::default(),
        client: Client::over(api_server).unwrap(),
        server: Server::start(Options::default(), &Default::default(), log, &drain).unwrap(),
        drain,
    };
    controller.shared.state.lock().cluster.role = role;

    let ports = Ports { http: 0, https: 443, gateway: Vec::new(), dedicated: None };
    (controller.clone(), Builder::new(controller, ports))
}

#[tokio::test(start_paused = true)]
async fn only_a_large_build_delays_the_next() {
    let (controller, builder) = start(Role::Controller, Arc::default());
    // Each has one warning, about the missing `secretName`.
    let ingress = |number: usize| {
        let host = format!("h{number}.test");
        json!({
            "kind": "Ingress", "metadata": {"namespace": "app", "name": host},
            "spec": {"ingressClassName": "ours", "rules": [{"host": host}], "tls": [{"hosts": [host]}]},
        })
    };
    let built = || controller.shared.state.lock().plan.report.warnings.len();

    let scenario = async {
        sleep(Duration::from_millis(100)).await;
        let spec = json!({"controller": "windlass.dev/ingress"});
        add(&controller, &json!({"kind": "IngressClass", "metadata": {"name": "ours"}, "spec": spec})).await;
        add(&controller, &ingress(0)).await;

        let list = (0..1000).map(|number| ingress(number).to_string().into()).collect();
        controller.shared.apply(Kind::Ingress, &ReflectorEvent::Replaced(list, String::new()));
        sleep(Duration::from_millis(1)).await;
        assert_eq!(built(), 1000);

        add(&controller, &ingress(1000)).await;
        assert_eq!(built(), 1000);
        sleep(Duration::from_millis(401)).await;
        assert_eq!(built(), 1001);

        add(&controller, &ingress(1001)).await;
        assert_eq!(built(), 1002);

        // A route is closed until a build has its new referent.
        let mut guarded = ingress(0);
        guarded["metadata"]["annotations"] = json!({
            "nginx.ingress.kubernetes.io/auth-type": "basic", "nginx.ingress.kubernetes.io/auth-secret": "users",
        });
        let list = (1..1000).map(ingress).chain([guarded]).map(|it| it.to_string().into()).collect();
        controller.shared.apply(Kind::Ingress, &ReflectorEvent::Replaced(list, String::new()));
        sleep(Duration::from_millis(1)).await;
        let before = built();
        add(&controller, &ingress(1000)).await;
        assert_eq!(built(), before + 1);
    };
    tokio::select! {
        () = builder.run(Health::new().check("table")) => unreachable!(),
        () = scenario => {}
    }
}

#[tokio::test(start_paused = true)]
async fn a_missing_secret_is_read_each_second_only_at_first() {
    let api_server = Arc::new(ApiServer::default());
    let (controller, builder) = start(Role::Controller, api_server.clone());
    let annotations = json!({
        "nginx.ingress.kubernetes.io/auth-type": "basic", "nginx.ingress.kubernetes.io/auth-secret": "missing",
    });
    let ingress = json!({
        "kind": "Ingress", "metadata": {"namespace": "app", "name": "web", "annotations": annotations},
        "spec": {"ingressClassName": "ours", "rules": [{"host": "a.test"}]},
    });

    let scenario = async {
        sleep(Duration::from_millis(100)).await;
        let spec = json!({"controller": "windlass.dev/ingress"});
        add(&controller, &json!({"kind": "IngressClass", "metadata": {"name": "ours"}, "spec": spec})).await;
        add(&controller, &ingress).await;

        for (seconds, reads) in [(0, 1), (1, 2), (9, 11), (9, 11), (1, 12)] {
            sleep(Duration::from_secs(seconds)).await;
            assert_eq!(*api_server.missing_reads.lock(), reads);
        }
    };
    tokio::select! {
        () = builder.run(Health::new().check("table")) => unreachable!(),
        () = scenario => {}
    }
}

#[tokio::test(start_paused = true)]
async fn a_stopping_replica_withdraws_also_while_a_table_awaits_a_copy() {
    let api_server = Arc::new(ApiServer::default());
    let (controller, builder) = start(Role::Proxy, api_server.clone());

    let scenario = async {
        sleep(Duration::from_millis(100)).await;
        let crd = json!({
            "kind": "CRD", "metadata": {"name": "gatewayclasses"},
            "spec": {"versions": [{"name": "v1", "served": true}]},
            "status": {"conditions": [{"type": "Established", "status": "True"}]},
        });
        add(&controller, &crd).await;

        for (yaml, is_served) in [
            ("{kind: IngressClass, metadata: {name: ours}, spec: {controller: windlass.dev/ingress}}", true),
            // This starts the watches that an Ingress needs.
            (
                "{kind: GatewayClass, metadata: {name: ours}, spec: {controllerName: windlass.dev/ingress}}",
                true,
            ),
            (
                "{kind: Ingress, metadata: {namespace: app, name: web},
                  spec: {ingressClassName: ours, tls: [{hosts: [a.test], secretName: missing}]}}",
                false,
            ),
        ] {
            add(&controller, &api::yaml::documents(&format!("---\n{yaml}")).unwrap()[0]).await;
            assert_eq!(controller.shared.state.lock().is_served, is_served, "{yaml}");
        }

        let mut replica = Replica {
            node: "edge".to_owned(),
            addresses: vec![[192, 0, 2, 1].into()],
            bound: vec![80],
            is_stopping: true,
            ..Replica::default()
        };
        assert!(controller.publish(&mut replica).await);
    };
    tokio::select! {
        () = builder.run(Health::new().check("table")) => unreachable!(),
        () = scenario => {}
    }

    assert_eq!(*api_server.written.lock(), ["edge-ipv4"]);
}
