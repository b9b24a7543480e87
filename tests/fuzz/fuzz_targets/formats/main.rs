//! Credentials and configuration files. The first line of an input names its format, so that all share one binary.
#![cfg_attr(feature = "libfuzzer", no_main)]
#![allow(dead_code)]

// The included modules name these crates; `stand_ins` has what they use of them.
extern crate self as annotations;
extern crate self as process;
extern crate self as wladm_host;

mod configuration;
mod credentials;
mod stand_ins;

#[path = "../../../../wladm/host/src/config/containerd/schema.rs"]
mod containerd;
#[path = "../../../../lab/src/image/dockerfile.rs"]
mod dockerfile;
#[path = "../../../../cli/src/manifests/env_file.rs"]
mod env_file;
#[path = "../../../../ingress/src/table/htpasswd.rs"]
mod htpasswd;
#[path = "../../../../lib/process/src/jwt/mod.rs"]
mod jwt;
#[path = "../../../../lib/process/src/mounts.rs"]
mod mounts;
#[path = "../../../../ingress/src/table/path.rs"]
mod path;
#[path = "../../../../apiserver/src/request/user.rs"]
mod request;
#[path = "../../../../proxy/src/dns/forward/resolv_conf.rs"]
mod resolv_conf;
#[path = "../../../../lib/annotations/src/template.rs"]
mod template;
#[path = "../../../../apiserver/src/auth/token_file.rs"]
mod token_file;
#[path = "../../../../wladm/host/src/toml.rs"]
mod toml;
#[path = "../../../../ingress/src/table/template.rs"]
mod variables;

use stand_ins::{Source, contain, dns, image, tls};

windlass_api_fuzz::fuzz_target!(|input: &[u8]| {
    let Some(end) = input.iter().position(|byte| *byte == b'\n') else { return };
    let bytes = &input[end + 1..];
    let text = &*String::from_utf8_lossy(bytes);
    match &input[..end] {
        b"dockerfile" => drop(dockerfile::parse(text)),
        b"env" => drop(env_file::parse(text, "file")),
        b"htpasswd" => credentials::htpasswd(text),
        b"jwt" => credentials::token(text),
        b"key" => credentials::public_key(bytes),
        b"mountinfo" => drop(mounts::containing(bytes, "/a/b".as_ref()).map(|mount| mount.is_shared())),
        b"resolv" => assert!((1..=3).contains(&resolv_conf::nameservers(text, &[]).len())),
        b"template" => configuration::template(text),
        b"tokens" => credentials::token_file(text),
        b"toml" => configuration::toml(text),
        _ => {}
    }
});
