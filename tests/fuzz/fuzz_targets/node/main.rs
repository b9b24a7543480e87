//! The text that a node reads from its host, from pods and from the DNS ConfigMap. Each parser gets every input.
#![cfg_attr(feature = "libfuzzer", no_main)]
#![allow(dead_code)]

mod dns;

#[path = "../../../../proxy/src/address.rs"]
mod address;
#[path = "../../../../kubelet/src/spec/budget.rs"]
mod budget;
#[path = "../../../../kubelet/src/devices/cpu/set.rs"]
mod cpu_set;
#[path = "../../../../kubelet/src/container/env_file/syntax.rs"]
mod env_file;
#[path = "../../../../kubelet/src/container/expansion.rs"]
mod expansion;
#[path = "../../../../kubelet/src/container/dns/resolv_conf.rs"]
mod resolv_conf;

use crate as spec;

/// A stand-in for the generated CRI types.
mod cri {
    pub(crate) mod message {
        #[derive(Default)]
        pub(crate) struct DnsConfig {
            pub servers: Vec<String>,
            pub searches: Vec<String>,
            pub options: Vec<String>,
        }
    }
}

const MAX_EXPANDED_BYTES: usize = 1 << 20;

windlass_api_fuzz::fuzz_target!(|input: &[u8]| {
    let config = resolv_conf::parse(input);
    let words = [config.servers, config.searches, config.options].concat();
    assert!(!words.concat().contains(char::is_whitespace), "no entry adds a line to a pod's resolv.conf");

    let text = &*String::from_utf8_lossy(input);
    match env_file::lookup(text, "KEY") {
        Ok(value) => assert!(value.is_none_or(|value| !value.contains('\''))),
        Err(message) => assert!(message.len() < 40, "the error does not quote the file"),
    }
    if let Ok(cpus) = text.parse::<cpu_set::CpuSet>() {
        assert_eq!(cpus.to_string().parse(), Ok(cpus));
    }
    let budget = budget::Budget::new("args", MAX_EXPANDED_BYTES);
    if let Ok(expanded) = expansion::expand(text, |name| (name == "KEY").then_some(text), &budget) {
        assert!(expanded.len() <= MAX_EXPANDED_BYTES);
    }
    dns::parse(text);
});
