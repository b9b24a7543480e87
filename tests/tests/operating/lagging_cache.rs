//! Requests while the store's watch is held back, so that only the watch caches are behind.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::thread;

use anyhow::{Context, Result};
use serde_json::{Value, json};
use windlass_tests::lab::{eventually, expect};
use windlass_tests::server::{ApiServer, Store};

use crate::fixture::{MAPS, NONE, PODS, assert_contains, named, pod};
use crate::resuming::{replay, version};

/// An API server behind an HTTP/2 relay to its store.
struct Lagging {
    server: ApiServer,
    gate: Arc<Gate>,
    _store: ApiServer,
}

#[derive(Default)]
struct Gate {
    is_held: AtomicBool,
    /// Whether a progress request ends the hold. The server sends one while it waits for its caches.
    opens_on_demand: AtomicBool,
}

impl Lagging {
    fn start() -> Result<Self> {
        let store = ApiServer::store_alone(Store::Windlass, &[])?;
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let url = format!("http://{}", listener.local_addr()?);
        let address = store.store.replace("http://", "");
        let gate = Arc::<Gate>::default();
        let shared = gate.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let Ok(store) = TcpStream::connect(&address) else { continue };
                let gate = shared.clone();
                thread::spawn(move || relay(&client, &store, &gate));
            }
        });
        Ok(Self { server: ApiServer::on(&url)?.ready()?, gate, _store: store })
    }

    /// Fills the caches of these collections, and freezes all caches.
    fn hold(&self, collections: &[&str]) -> Result<()> {
        for path in collections {
            self.send("GET", path, NONE, 200)?;
        }
        let marker = "/api/v1/namespaces/kube-public/configmaps";
        self.send("GET", marker, NONE, 200)?;
        self.send("POST", marker, &named("marker"), 201)?;
        eventually("the caches", || {
            self.send("GET", &format!("{marker}/marker?resourceVersion=0"), NONE, 200)
        })?;
        self.gate.is_held.store(true, SeqCst);
        Ok(())
    }

    fn send(&self, method: &str, path: &str, body: &Value, expected: u16) -> Result<Value> {
        self.server.request("admin", &format!("{method} {path}"), body, expected)
    }
}

/// The next frame, and its stream if it is a DATA frame.
fn read_frame(mut from: &TcpStream) -> io::Result<(Vec<u8>, Option<u32>)> {
    let mut frame = vec![0; 9];
    from.read_exact(&mut frame)?;
    frame.resize(9 + u32::from_be_bytes([0, frame[0], frame[1], frame[2]]) as usize, 0);
    from.read_exact(&mut frame[9..])?;
    let stream = (frame[3] == 0).then(|| u32::from_be_bytes([frame[5], frame[6], frame[7], frame[8]]));
    Ok((frame, stream))
}

fn relay(mut client: &TcpStream, mut store: &TcpStream, gate: &Gate) -> io::Result<()> {
    const PREFACE_BYTES: u64 = 24;
    /// Only the watch of all objects has this range end.
    const RANGE_END: &[u8] = b"/registry0";
    client.set_nodelay(true)?;
    store.set_nodelay(true)?;
    let watch = &AtomicU32::new(0);
    thread::scope(|scope| {
        scope.spawn(move || -> io::Result<()> {
            io::copy(&mut client.take(PREFACE_BYTES), &mut store)?;
            loop {
                let (frame, stream) = read_frame(client)?;
                if frame.windows(RANGE_END.len()).any(|bytes| bytes == RANGE_END) {
                    watch.store(stream.unwrap_or(0), SeqCst);
                } else if stream == Some(watch.load(SeqCst)) && gate.opens_on_demand.load(SeqCst) {
                    gate.is_held.store(false, SeqCst);
                }
                store.write_all(&frame)?;
            }
        });
        let mut held = Vec::new();
        loop {
            let (frame, stream) = read_frame(store)?;
            if stream == Some(watch.load(SeqCst)) {
                held.extend(frame);
            } else {
                client.write_all(&frame)?;
            }
            if !gate.is_held.load(SeqCst) {
                client.write_all(&std::mem::take(&mut held))?;
            }
        }
    })
}

/// The names in an object, a list or a watch's events.
fn names(response: &Value) -> String {
    let event = |line: &str| serde_json::from_str::<Value>(line).expect("an event")["object"].take();
    let objects = match response.as_str() {
        Some(events) => events.lines().map(event).collect(),
        None => response["items"].as_array().cloned().unwrap_or_else(|| vec![response.clone()]),
    };
    objects.iter().filter_map(|object| object["metadata"]["name"].as_str()).collect()
}

/// The rows are those of "Semantics for get and list" and "Semantics for watch" in Kubernetes's API concepts.
#[test]
fn every_resource_version_has_its_meaning() -> Result<()> {
    let lagging = Lagging::start()?;
    let create = |name: &str| version(&lagging.send("POST", MAPS, &named(name), 201)?);
    create("a")?;
    let cached = create("b")?;
    lagging.hold(&[])?;
    let middle = create("c")?;
    lagging.send("DELETE", &format!("{MAPS}/a"), NONE, 200)?;
    let newest = create("d")?;
    let page = lagging.send("GET", &format!("{MAPS}?limit=1"), NONE, 200)?;
    assert_eq!(page["metadata"]["remainingItemCount"], 2);
    let token = page["metadata"]["continue"].as_str().context("no token")?;
    let last = create("e")?;
    // What a 410 offers: {"v":"meta.k8s.io/v1","rv":-1,"start":"b\u0000"}.
    let inconsistent = "eyJ2IjoibWV0YS5rOHMuaW8vdjEiLCJydiI6LTEsInN0YXJ0IjoiYlx1MDAwMCJ9";
    let watch = "?watch=1&timeoutSeconds=1";
    let streaming = format!("{watch}&resourceVersionMatch=NotOlderThan&sendInitialEvents");
    let check = |rows: &[(&str, u16, &str)]| {
        let lagging = &lagging;
        thread::scope(|scope| {
            for (query, code, expected) in rows {
                scope.spawn(move || {
                    let response = lagging.send("GET", &format!("{MAPS}{query}"), NONE, *code);
                    assert_eq!(names(&response.unwrap()), *expected, "{query}");
                });
            }
        });
    };
    let either_way: &[(&str, u16, &str)] = &[
        ("/a", 404, ""),
        ("/c", 200, "c"),
        (&format!("/c?resourceVersion={middle}"), 200, "c"),
        ("/c?resourceVersion=999999", 504, ""),
        ("", 200, "bcde"),
        ("?fieldSelector=metadata.name=c", 200, "c"),
        ("?fieldSelector=metadata.name!=c&limit=2", 200, "bd"),
        (&format!("?limit=9&continue={token}"), 200, "cd"),
        (&format!("?limit=9&continue={token}&resourceVersion=0"), 200, "cd"),
        (&format!("?limit=9&continue={token}&resourceVersion={middle}"), 400, ""),
        (&format!("?limit=9&continue={inconsistent}"), 200, "cde"),
        (&format!("?resourceVersion={middle}"), 200, "bcde"),
        (&format!("?resourceVersion={middle}&limit=9"), 200, "abc"),
        (&format!("?resourceVersion={cached}&limit=9"), 200, "ab"),
        (&format!("?resourceVersion={middle}&resourceVersionMatch=Exact"), 200, "abc"),
        (&format!("?resourceVersion={middle}&resourceVersionMatch=NotOlderThan&limit=9"), 200, "bcde"),
        ("?resourceVersion=999999", 504, ""),
        ("?resourceVersion=999999&resourceVersionMatch=Exact", 504, ""),
        (watch, 200, "bcde"),
        (&format!("{watch}&resourceVersion={last}"), 200, ""),
        (&format!("{streaming}=true"), 200, "bcde"),
        (&format!("{streaming}=true&resourceVersion={middle}"), 200, "bcde"),
        (&format!("{streaming}=false"), 200, ""),
    ];
    check(either_way);
    check(&[
        ("/a?resourceVersion=0", 200, "a"),
        ("?resourceVersion=0", 200, "ab"),
        (&format!("{watch}&resourceVersion=0"), 200, "ab"),
    ]);
    lagging.send("GET", "/readyz", NONE, 200)?;

    lagging.gate.is_held.store(false, SeqCst);
    eventually("the held events", || {
        expect(&replay(&lagging.server, MAPS, "", newest)?.concat(), &format!("ADDED e@{last}"))
    })?;
    check(either_way);
    Ok(())
}

#[test]
fn writes_and_subresources_see_the_store() -> Result<()> {
    const ACCOUNTS: &str = "/api/v1/namespaces/default/serviceaccounts";
    const BUDGETS: &str = "/apis/policy/v1/namespaces/default/poddisruptionbudgets";
    const RANGES: &str = "/api/v1/namespaces/default/limitranges";
    const SERVICES: &str = "/api/v1/namespaces/default/services";
    let lagging = Lagging::start()?;
    let send = |method, path: &str, body: &Value, expected| lagging.send(method, path, body, expected);
    send("POST", ACCOUNTS, &named("default"), 201)?;
    send("POST", MAPS, &named("deleted"), 201)?;
    send("POST", MAPS, &json!({"metadata": {"name": "finalized", "finalizers": ["a.example/b"]}}), 201)?;
    send("DELETE", &format!("{MAPS}/finalized"), NONE, 200)?;
    lagging.hold(&[ACCOUNTS, BUDGETS, RANGES, SERVICES, PODS, "/api/v1/nodes"])?;

    send("DELETE", &format!("{MAPS}/deleted"), NONE, 200)?;
    let changed = json!({"metadata": {"name": "deleted"}, "data": {"a": "b"}});
    send("PUT", &format!("{MAPS}/deleted?dryRun=All"), &changed, 404)?;
    for expected in [200, 404] {
        send("PUT", &format!("{MAPS}/finalized"), &named("finalized"), expected)?;
    }
    send("POST", MAPS, &named("new"), 201)?;
    assert_eq!(names(&send("DELETE", MAPS, NONE, 200)?), "new");

    let labels = json!({"resource.kubernetes.io/admin-access": "true"});
    send(
        "PUT",
        "/api/v1/namespaces/default",
        &json!({"metadata": {"name": "default", "labels": labels}}),
        200,
    )?;
    let requests = json!([{"name": "a", "exactly": {"deviceClassName": "a", "adminAccess": true}}]);
    let claim = json!({"metadata": {"name": "a"}, "spec": {"devices": {"requests": requests}}});
    send("POST", "/apis/resource.k8s.io/v1/namespaces/default/resourceclaims", &claim, 201)?;

    send("DELETE", &format!("{ACCOUNTS}/default"), NONE, 200)?;
    let account = send("POST", ACCOUNTS, &named("default"), 201)?;
    let token = send("POST", &format!("{ACCOUNTS}/default/token"), &json!({"spec": {}}), 201)?;
    assert_eq!(token["metadata"]["uid"], account["metadata"]["uid"]);

    let limits = json!([{"type": "Container", "default": {"cpu": "1"}}]);
    send("POST", RANGES, &json!({"metadata": {"name": "a"}, "spec": {"limits": limits}}), 201)?;
    let mut bound = pod("a");
    bound["spec"]["nodeName"] = "n1".into();
    let mut bound = send("POST", PODS, &bound, 201)?;
    assert_eq!(bound["spec"]["containers"][0]["resources"]["limits"]["cpu"], "1");

    send("POST", "/api/v1/nodes", &named("n1"), 201)?;
    assert_contains(send("GET", &format!("{PODS}/a/log"), NONE, 500)?, "no preferred addresses");
    send("POST", SERVICES, &json!({"metadata": {"name": "a"}, "spec": {"ports": [{"port": 1}]}}), 201)?;
    assert_contains(send("GET", &format!("{SERVICES}/a:2/proxy/"), NONE, 503)?, "no service port 2");

    bound["status"]["phase"] = "Running".into();
    send("PUT", &format!("{PODS}/a/status"), &bound, 200)?;
    send(
        "POST",
        BUDGETS,
        &json!({"metadata": {"name": "a"}, "spec": {"minAvailable": 1, "selector": {}}}),
        201,
    )?;
    lagging.server.request("node", &format!("POST {PODS}/a/eviction"), &named("a"), 429).map(drop)
}

#[test]
fn the_node_authorizer_waits_for_a_pod_that_its_cache_lacks() -> Result<()> {
    let lagging = Lagging::start()?;
    lagging.send("POST", "/api/v1/namespaces/default/serviceaccounts", &named("default"), 201)?;
    lagging.hold(&[PODS])?;
    for node in ["n1", "n2"] {
        let mut bound = pod(node);
        bound["spec"]["nodeName"] = node.into();
        lagging.send("POST", PODS, &bound, 201)?;
    }
    lagging.gate.opens_on_demand.store(true, SeqCst);
    lagging.server.request("node", &format!("GET {PODS}/n1"), NONE, 200)?;
    lagging.server.request("node", &format!("GET {PODS}/n2"), NONE, 403).map(drop)
}

#[test]
fn the_escalation_check_sees_the_store() -> Result<()> {
    const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/default";
    let lagging = Lagging::start()?;
    let role = |name: &str| {
        let rules = json!([{"apiGroups": ["*"], "resources": [name], "verbs": ["create"]}]);
        lagging.send(
            "POST",
            &format!("{RBAC}/roles"),
            &json!({"metadata": {"name": name}, "rules": rules}),
            201,
        )
    };
    let bind = |by: &str, role: &str, user: &str, expected| {
        let binding = json!({"metadata": {"name": format!("{user}-{role}")},
            "roleRef": {"kind": "Role", "name": role}, "subjects": [{"kind": "User", "name": user}]});
        lagging.server.request(by, &format!("POST {RBAC}/rolebindings"), &binding, expected)
    };
    let grant = |name| role(name).and_then(|_| bind("admin", name, "alice", 201));
    grant("rolebindings")?;
    grant("secrets")?;
    lagging.hold(&[&format!("{RBAC}/roles"), &format!("{RBAC}/rolebindings")])?;
    grant("pods")?;
    bind("alice", "pods", "bob", 201)?;
    lagging.send("DELETE", &format!("{RBAC}/rolebindings/alice-secrets"), NONE, 200)?;
    assert_contains(bind("alice", "secrets", "bob", 403)?, "not currently held");
    Ok(())
}
