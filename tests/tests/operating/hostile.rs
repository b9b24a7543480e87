//! Abusive clients are rejected, other clients are served, and memory stays bounded.

use std::io::Write as _;
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use windlass_tests::server::{ApiServer, Store};
use windlass_tests::wire::RawConnection;

/// The API server's peak memory may not reach this, in MiB. An unoptimized build starts at about 100.
const MAX_MEMORY_MIB: u64 = 1_000;
const NAMESPACE: &str = "/api/v1/namespaces/default";
const MAPS: &str = "/api/v1/namespaces/default/configmaps?dryRun=All";
const TEMPLATES: &str = "/api/v1/namespaces/default/podtemplates?dryRun=All";

fn head(method: &str, path: &str, headers: &str) -> Vec<u8> {
    format!("{method} {path} HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer admin-token\r\n{headers}\r\n")
        .into()
}

/// Checks that an ordinary request on a new connection succeeds.
fn check_service(server: &ApiServer) -> Result<()> {
    let mut wire = RawConnection::open(server, "http/1.1")?;
    wire.send(&head("GET", NAMESPACE, ""))?;
    let (status, body) = wire.response()?;
    ensure!(status == 200 && body.contains("kubernetes.io/metadata.name"), "{status} {body}");
    Ok(())
}

/// Checks that other clients are served during and after the attack, and that memory stays bounded.
fn assert_survives(server: &ApiServer, what: &str, attack: impl FnOnce() -> Result<()> + Send) -> Result<()> {
    std::thread::scope(|scope| {
        let attack = scope.spawn(attack);
        while !attack.is_finished() {
            check_service(server)?;
        }
        attack.join().expect("attacks do not panic")
    })?;
    check_service(server)?;
    let peak = server.peak_memory()?;
    ensure!(peak < MAX_MEMORY_MIB, "{what}: the API server took {peak} MiB");
    Ok(())
}

/// Each path, content type and body, with kube-apiserver's status and message.
fn bodies() -> Vec<(&'static str, &'static str, Vec<u8>, u16, &'static str)> {
    let (json, yaml) = ("application/json", "application/yaml");
    let map = |rest: &str| format!("{{\"metadata\": {{\"name\": \"x\"}}, {rest}}}").into_bytes();
    let deep = |open: &str| open.repeat(100_000).into_bytes();
    let bomb: String = ('b'..'k')
        .map(|name| {
            let before = char::from(name as u8 - 1);
            format!("{name}: &{name} [{}]\n", vec![format!("*{before}"); 9].join(","))
        })
        .collect();
    let many = |item: &str, count: usize| vec![item; count].join(",");
    let containers =
        |count| format!("\"template\": {{\"spec\": {{\"containers\": [{}]}}}}", many("{}", count));
    vec![
        (MAPS, json, b"\x1f\x8b\x08\0\0\0\0\0".to_vec(), 400, "looking for beginning of value"),
        (MAPS, json, deep("["), 400, "exceeded max depth"),
        (MAPS, json, deep("{\"a\":"), 400, "exceeded max depth"),
        (MAPS, yaml, deep("["), 400, "exceeded max depth"),
        (MAPS, yaml, deep("- "), 400, "exceeded max depth"),
        (MAPS, yaml, format!("a: &a [x,x,x,x,x,x,x,x,x]\n{bomb}").into(), 400, "excessive aliasing"),
        (MAPS, yaml, b"a: &a [*a]".to_vec(), 400, "value contains itself"),
        (MAPS, json, map(&many("\"data\": {}", 200_000)), 201, ""),
        (MAPS, json, map("\"data\": {\"a\": \"b\", \"a\": \"c\"}"), 201, "\"c\""),
        (
            MAPS,
            json,
            [b"{\"metadata\": {\"name\": \"x\"}, \"data\": {\"a\": \"\xff\"}}".as_slice()].concat(),
            201,
            "\u{fffd}",
        ),
        (TEMPLATES, json, map(&containers(20_000)), 422, "template.spec.containers[0].name: Required value"),
        // A limit that upstream does not have.
        (TEMPLATES, json, map(&containers(30_000)), 422, "must have at most 50000 nested objects"),
        ("/api/v1/namespaces/%zz/pods", json, Vec::new(), 400, ""),
    ]
}

#[test]
fn hostile_bodies_get_the_response_of_the_reference() -> Result<()> {
    let server = ApiServer::start(Store::Windlass)?;
    for (path, media, body, expected, message) in bodies() {
        assert_survives(&server, message, || {
            let mut wire = RawConnection::open(&server, "http/1.1")?;
            let headers = format!("Content-Type: {media}\r\nContent-Length: {}\r\n", body.len());
            wire.send(&head("POST", path, &headers))?;
            wire.send(&body)?;
            let (status, response) = wire.response()?;
            let begin: String = response.chars().take(500).collect();
            ensure!(status == expected && response.contains(message), "{path} {message}: {status} {begin}");
            Ok(())
        })?;
    }
    // A body of 100 MiB is rejected after the first three, with or without Content-Length.
    let part = vec![b' '; 1 << 20];
    for headers in ["Content-Length: 104857600\r\n", "Transfer-Encoding: chunked\r\n"] {
        assert_survives(&server, headers, || {
            let mut wire = RawConnection::open(&server, "http/1.1")?;
            wire.send(&head("POST", MAPS, headers))?;
            for _ in 0..100 {
                let mut chunk = Vec::new();
                if headers.starts_with('T') {
                    write!(chunk, "{:x}\r\n", part.len())?;
                }
                chunk.extend_from_slice(&part);
                if headers.starts_with('T') {
                    chunk.extend_from_slice(b"\r\n");
                }
                if wire.send(&chunk).is_err() {
                    break;
                }
            }
            let (status, response) = wire.response()?;
            ensure!(status == 413 && response.contains("limit is 3145728"), "{status} {response}");
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn header_floods_and_idle_connections_block_no_client() -> Result<()> {
    let server = ApiServer::start(Store::Windlass)?;
    for (count, length, expected) in
        [(500, 10, 200), (100, 100_000, 431), (1, 2_000_000, 431), (50_000, 1, 431)]
    {
        let headers: String = (0..count).map(|at| format!("X-{at}: {}\r\n", "a".repeat(length))).collect();
        assert_survives(&server, "headers", || {
            let mut wire = RawConnection::open(&server, "http/1.1")?;
            // The rejection may arrive before the request is complete.
            let _ = wire.send(&head("GET", NAMESPACE, &headers));
            let (status, _) = wire.response()?;
            ensure!(status == expected, "{count} headers of {length}: {status}");
            Ok(())
        })?;
    }
    // As many as this process may have open.
    let limits = std::fs::read_to_string("/proc/self/limits")?;
    let files =
        limits.lines().find_map(|line| line.strip_prefix("Max open files")?.split_whitespace().next());
    let idle =
        files.and_then(|files| files.parse::<usize>().ok()).unwrap_or(1024).saturating_sub(500).min(10_000);
    println!("{idle} idle connections");
    assert_survives(&server, "idle connections", || {
        let silent: Vec<_> =
            (0..idle).map(|_| TcpStream::connect(server.address())).collect::<Result<_, _>>()?;
        let mut slow: Vec<_> =
            (0..50).map(|_| RawConnection::open(&server, "http/1.1")).collect::<Result<_>>()?;
        let request = head("POST", MAPS, "Content-Length: 100\r\n");
        for byte in request.iter().chain(b"{\"metadata\"").take(120) {
            // The server closes connections that are too slow.
            slow.retain_mut(|wire| wire.send(&[*byte]).is_ok());
            std::thread::sleep(Duration::from_millis(20));
        }
        drop(silent);
        Ok(())
    })
}

/// A frame of HTTP/2.
fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).expect("frames are short").to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Encodes a GET as an HPACK header block of literals.
fn block(path: &str) -> Vec<u8> {
    let mut block = Vec::new();
    for (name, value) in [
        (":method", "GET"),
        (":scheme", "https"),
        (":authority", "a"),
        (":path", path),
        ("authorization", "Bearer admin-token"),
    ] {
        block.push(0);
        for text in [name, value] {
            block.push(u8::try_from(text.len()).expect("texts are short"));
            block.extend_from_slice(text.as_bytes());
        }
    }
    block
}

fn http2(server: &ApiServer) -> Result<RawConnection> {
    let mut wire = RawConnection::open(server, "h2")?;
    wire.send(&[b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".as_slice(), &frame(4, 0, 0, &[])].concat())?;
    Ok(wire)
}

/// Returns the frames to send for a stream.
type Flood<'a> = &'a (dyn Fn(u32) -> Vec<u8> + Sync);

/// The IDs of `count` client-initiated streams, which are odd.
fn streams(count: u32) -> impl Iterator<Item = u32> {
    (0..count).map(|at| 2 * at + 1)
}

#[test]
fn http2_floods_are_throttled_or_end_the_connection() -> Result<()> {
    /// RFC 9113, section 7.
    const ENHANCE_YOUR_CALM: u32 = 0xb;
    let server = ApiServer::start(Store::Windlass)?;
    let request = block("/api/v1/pods");
    let opened = |stream| frame(1, 5, stream, &request);
    let reset = |stream| [opened(stream), frame(3, 0, stream, &8u32.to_be_bytes())].concat();
    let filler = [0, 1, b'a', 100].into_iter().chain([b'b'; 100]).collect::<Vec<_>>().repeat(100);
    let floods: [(&str, Flood<'_>, bool); 5] = [
        ("rapid reset", &reset, true),
        ("streams", &opened, false),
        ("settings", &|_| frame(4, 0, 0, &[]), false),
        ("pings", &|_| frame(6, 0, 0, &[0; 8]), false),
        ("continuations", &|stream| frame(if stream == 1 { 1 } else { 9 }, 0, 1, &filler), true),
    ];
    for (what, flood, ends_connection) in &floods {
        assert_survives(&server, what, || {
            let mut wire = http2(&server)?;
            wire.set_write_timeout(Duration::from_secs(2))?;
            // The client reads nothing meanwhile, so the server must close the connection or stop reading.
            let frames: Vec<_> = streams(20_000).map(flood).collect();
            let _ = frames.chunks(100).try_for_each(|frames| wire.send(&frames.concat()));
            if *ends_connection {
                let code = wire.goaway_code().context(*what)?;
                ensure!(code == ENHANCE_YOUR_CALM, "{what}: GOAWAY with code {code}");
            }
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn watchers_who_never_read_cost_little() -> Result<()> {
    let server = ApiServer::start(Store::Windlass)?;
    let watch = block("/api/v1/namespaces/default/configmaps?watch=1");
    assert_survives(&server, "watches", || {
        let mut wires: Vec<_> = (0..3).map(|_| http2(&server)).collect::<Result<_>>()?;
        for wire in &mut wires {
            wire.send(&streams(900).flat_map(|stream| frame(1, 5, stream, &watch)).collect::<Vec<_>>())?;
        }
        let mut writer = RawConnection::open(&server, "http/1.1")?;
        let text = "a".repeat(100_000);
        for number in 0..100 {
            let body =
                format!("{{\"metadata\": {{\"name\": \"m{number}\"}}, \"data\": {{\"a\": \"{text}\"}}}}");
            let headers = format!("Content-Type: application/json\r\nContent-Length: {}\r\n", body.len());
            writer.send(&head("POST", "/api/v1/namespaces/default/configmaps", &headers))?;
            writer.send(body.as_bytes())?;
            let (status, response) = writer.response()?;
            ensure!(status == 201, "{status} {response}");
        }
        Ok(())
    })
}

/// One request with a JSON or merge-patch body, on a connection of its own. The response is not read yet.
fn send(server: &ApiServer, method: &str, path: &str, body: &Value) -> Result<RawConnection> {
    let media = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
    let (mut wire, body) = (RawConnection::open(server, "http/1.1")?, body.to_string());
    let headers = format!("Content-Type: {media}\r\nContent-Length: {}\r\n", body.len());
    wire.send(&[head(method, path, &headers), body.into()].concat())?;
    Ok(wire)
}

fn offloaded(server: &ApiServer) -> Result<usize> {
    let metrics = server.request("admin", "GET /metrics", &Value::Null, 200)?;
    let mut lines = metrics.as_str().unwrap_or_default().lines();
    let value = lines.find_map(|line| line.strip_prefix("windlass_apiserver_offloaded_requests "));
    Ok(value.unwrap_or("0").parse()?)
}

#[test]
fn health_and_leases_overtake_small_patches_of_a_large_object() -> Result<()> {
    const PATCHES: usize = 100;
    let server = ApiServer::start(Store::Windlass)?;
    let leases = "/apis/coordination.k8s.io/v1/namespaces/default/leases";
    let mut lease =
        server.request("admin", &format!("POST {leases}"), &json!({"metadata": {"name": "a"}}), 201)?;
    let data: Value = (0..40_000).map(|at| (format!("k{at}"), "")).collect();
    let map = json!({"metadata": {"name": "large"}, "data": data});
    let (status, _) = send(&server, "POST", &format!("{NAMESPACE}/configmaps"), &map)?.response()?;
    ensure!(status == 201, "{status}");
    server.request("admin", &format!("GET {NAMESPACE}/configmaps/large"), &Value::Null, 200)?;

    let (path, patch) = (format!("{NAMESPACE}/configmaps/large?dryRun=All"), json!({"data": {"a": "b"}}));
    let _waiting: Vec<_> =
        (0..PATCHES).map(|_| send(&server, "PATCH", &path, &patch)).collect::<Result<_>>()?;
    for holder in ["one", "two", "three"] {
        server.request("admin", "GET /livez", &Value::Null, 200)?;
        server.request("admin", "GET /readyz", &Value::Null, 200)?;
        lease["spec"]["holderIdentity"] = holder.into();
        lease = server.request("admin", &format!("PUT {leases}/a"), &lease, 200)?;
    }
    let left = offloaded(&server)?;
    ensure!(left > 1, "the small requests waited until {left} of {PATCHES} patches were left");
    Ok(())
}

#[test]
fn the_largest_object_can_get_a_finalizer_and_be_deleted() -> Result<()> {
    let server = ApiServer::start(Store::Windlass)?;
    let templates = format!("{NAMESPACE}/podtemplates");
    let create = |bytes: usize| {
        let container = json!({"name": "a", "image": "a", "args": ["x".repeat(bytes)]});
        let metadata = json!({"name": format!("t{bytes:07}")});
        let template = json!({"metadata": metadata, "template": {"spec": {"containers": [container]}}});
        Ok::<_, anyhow::Error>(send(&server, "POST", &templates, &template)?.response()?.0)
    };
    let (mut fits, mut too_large) = (1_540_000, 1_572_864);
    ensure!((create(fits)?, create(too_large)?, create(3_000_000)?) == (201, 413, 413));
    while too_large - fits > 16 {
        let middle = usize::midpoint(fits, too_large);
        if create(middle)? == 201 { fits = middle } else { too_large = middle }
    }
    let path = format!("{templates}/t{fits:07}");
    for (method, body, expected) in [
        ("PATCH", json!({"metadata": {"finalizers": ["example.com/a"]}}), 200),
        ("DELETE", json!({"propagationPolicy": "Foreground"}), 200),
        ("PATCH", json!({"metadata": {"finalizers": null}}), 200),
        ("DELETE", json!({}), 404),
    ] {
        let (status, _) = send(&server, method, &path, &body)?.response()?;
        ensure!(status == expected, "{method} {body}: {status}");
    }

    // A page ends with the twelfth of such objects.
    for bytes in 1_500_000..1_500_013 {
        ensure!(create(bytes)? == 201);
    }
    let page = server.request("admin", &format!("GET {templates}?limit=500"), &Value::Null, 200)?;
    ensure!(page["items"].as_array().map(Vec::len) == Some(12) && page["metadata"]["continue"].is_string());
    Ok(())
}
