//! A request line, `METHOD PATH?QUERY`, with a content type and a body on the lines after it.
#![cfg_attr(feature = "libfuzzer", no_main)]
#![allow(dead_code, unused_imports)]

#[path = "../../../apiserver/src/error.rs"]
mod error;
#[path = "../../../apiserver/src/request/mod.rs"]
mod request;

use request::{Query, RequestInfo, Verb};

windlass_api_fuzz::fuzz_target!(|input: &[u8]| {
    let mut lines = input.splitn(3, |byte| *byte == b'\n');
    let mut text = || lines.next().and_then(|line| str::from_utf8(line).ok()).unwrap_or_default();
    let (line, content_type) = (text(), text());
    let Some((method, url)) = line.split_once(' ') else { return };
    let Ok(method) = method.parse() else { return };
    let (path, query) = url.split_once('?').unwrap_or((url, ""));
    let query = Query::parse(query);
    let info = RequestInfo::parse(&method, path, &query);
    assert!(
        !info.on_object || !info.access.name.is_empty(),
        "a request on an object is authorized by its name"
    );
    assert!(!info.access.namespace.contains('/'), "a namespace is one path segment");
    let _ = query.integer("limit");
    if let Some(verb) = Verb::parse(&info.access.verb) {
        let _ = query.options(verb, "agent", content_type, lines.next().unwrap_or_default());
    }
});
