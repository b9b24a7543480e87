//! Reports in an annotation of the Node which CAs and keys the host uses. Rotations wait for that.

use std::time::Duration;

use anyhow::{Context, Result};
use client::{Client, Key, ListOptions, PatchKind, RawKind, Target};
use futures_util::StreamExt;
use k8s_openapi::api::core::v1::Node;
use serde_json::json;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use wladm_host::node::host::Host;
use wladm_host::pki::keys::{self, Keys};

/// Holds the [`expected`] digest once the host has the keys and all its leaves are signed by them.
const ANNOTATION: &str = "windlass.dev/trust";
/// The annotation's value while leaves are being reissued.
pub const REISSUING: &str = "reissuing";
/// Delay before a change is reported. Components reload their files within a second.
const REPORT_DELAY: Duration = Duration::from_secs(2);

/// What a host reports when it has caught up with `keys`.
pub fn expected(keys: &Keys, control_plane: bool) -> Result<String> {
    Ok(if control_plane { keys.digest() } else { keys::digest(keys.file("ca.crt")?) })
}

/// Returns the digest of the keys that `host` has installed.
pub(crate) fn installed(host: &Host) -> Result<String> {
    Ok(if host.machine.control_plane {
        host.keys()?.digest()
    } else {
        keys::digest(&wladm_host::files::read(&host.pki("ca.crt"))?)
    })
}

/// What the agent of `node` has reported.
pub fn reported(node: &Node) -> Option<&str> {
    node.metadata.annotations.as_ref()?.get(ANNOTATION).map(String::as_str)
}

/// Reports each `state` of the witness `name` that lasts.
pub(crate) async fn run_on_witness(
    client: Client,
    name: String,
    mut state: watch::Receiver<Option<String>>,
) -> Result<()> {
    loop {
        let wanted = state.borrow_and_update().clone();
        tokio::time::sleep(REPORT_DELAY).await;
        if let Some(wanted) = wanted
            && !state.has_changed()?
        {
            wladm_host::cluster::witness::annotate(&client, &name, ANNOTATION, &wanted).await?;
        }
        state.changed().await?;
    }
}

/// Keeps the annotation of the Node `name` at `state` until the watch ends.
pub(crate) async fn run(
    client: Client,
    name: String,
    mut state: watch::Receiver<Option<String>>,
) -> Result<()> {
    let options = ListOptions { fields: format!("metadata.name={name}"), ..ListOptions::default() };
    let mut events = client.watch(&Target::of::<Node>(), &options).await?;
    let (mut node, mut settled) = (None::<Node>, Instant::now() + REPORT_DELAY);
    loop {
        let wanted = state.borrow_and_update().clone();
        let is_stale =
            wanted.is_some() && node.as_ref().is_some_and(|node| reported(node) != wanted.as_deref());
        tokio::select! {
            changed = state.changed() => {
                changed.context("renewal has ended")?;
                settled = Instant::now() + REPORT_DELAY;
            }
            event = events.next() => match event.transpose()? {
                None => return Ok(()),
                Some(event) if event.kind == RawKind::Bookmark => {}
                Some(event) if event.kind == RawKind::Deleted => node = None,
                Some(event) => node = Some(client::decode(&event.object)?),
            },
            () = sleep_until(settled), if is_stale => {
                let patch = json!({ "metadata": { "annotations": { ANNOTATION: wanted } } });
                node = Some(client.api::<Node>().patch(&Key::new("", &name), PatchKind::Merge, &patch).await?);
            }
        }
        // A change that lost the race against another branch must still restart the delay.
        if state.has_changed()? {
            settled = Instant::now() + REPORT_DELAY;
        }
    }
}
