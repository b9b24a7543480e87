//! The Secrets in which Helm stores its releases.

use std::io::Read;

use anyhow::Result;
use client::{Client, Target};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use serde_json::json;

use crate::objects::create_all;

const RELEASE_BYTES: usize = 50_000;

/// Creates releases in turn. Helm compresses them, so they are random.
pub(super) async fn create_releases(client: &Client, count: u16) -> Result<()> {
    let mut random = std::fs::File::open("/dev/urandom")?;
    for index in 0..count {
        let mut release = vec![0; RELEASE_BYTES];
        random.read_exact(&mut release)?;
        let name = format!("app-{index}");
        let secret = json!({
            "apiVersion": "v1", "kind": "Secret", "type": "helm.sh/release.v1", "data": {"release": ByteString(release)},
            "metadata": {"name": format!("sh.helm.release.v1.{name}.v1"), "labels": {"owner": "helm", "name": name}},
        });
        create_all(client, [(Target::of::<Secret>().in_namespace("default"), secret)]).await?;
    }
    Ok(())
}
