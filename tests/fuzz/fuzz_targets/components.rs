//! The small parsers of the components, for what pods, nodes and the ingress's clients send. Each gets every input.
#![cfg_attr(feature = "libfuzzer", no_main)]
#![allow(dead_code)]

#[path = "../../../proxy/src/dns/custom/corefile.rs"]
mod corefile;
#[path = "../../../kubelet/src/images/name.rs"]
mod image_name;
#[path = "../../../controller-manager/src/controllers/job/indexes.rs"]
mod job_indexes;
#[path = "../../../kubelet/src/cri/logs/line.rs"]
mod log_line;
#[path = "../../../ingress/src/table/path.rs"]
mod path;
#[path = "../../../kubelet/src/container/prober/target.rs"]
mod probe_target;
#[path = "../../../ingress/src/serve/proxy_protocol.rs"]
mod proxy_protocol;
#[path = "../../../apiserver/src/resource_metrics/scrape.rs"]
mod scrape;
#[path = "../../../lib/client/src/spdy.rs"]
mod spdy;

use std::pin::pin;
use std::task::{Context, Waker};

windlass_api_fuzz::fuzz_target!(|input: &[u8]| {
    let (context, mut streams) = (&mut Context::from_waker(Waker::noop()), [input; 2]);
    let [first, second] = &mut streams;
    assert!(pin!(proxy_protocol::read(first)).poll(context).is_ready());
    assert!(pin!(spdy::read(second)).poll(context).is_ready());
    let _ = log_line::Line::parse(input).map(|line| (line.padded_time(), line.timestamp()));

    let text = &*String::from_utf8_lossy(input);
    let _ = (corefile::parse(text), scrape::parse(text, 1.0));
    let _ = (image_name::with_tag(text), image_name::repository(text));

    let reference = probe_target::Reference::parse(text);
    for target in [reference.target(), reference.resolve("/a/b?c")] {
        assert!(target.starts_with('/') && target.bytes().all(|byte| byte.is_ascii_graphic()), "{target:?}");
    }

    let indexes = job_indexes::Indexes::parse(text, i32::MAX);
    let printed = job_indexes::Indexes::parse(&indexes.to_string(), i32::MAX);
    assert_eq!([printed.total(), printed.shared(&indexes)], [indexes.total(); 2]);

    if let Some(normal) = path::normalize(text) {
        assert_eq!(path::normalize(&normal).as_ref(), Some(&normal));
        let is_traversal = path::lenient_interpretation(&normal) == path::PathInterpretation::Traversal;
        assert_eq!(path::may_traverse(&normal), is_traversal, "{normal:?}");
    }
});
