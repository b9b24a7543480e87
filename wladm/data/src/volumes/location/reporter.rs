//! The agent's task that keeps its node's [`Report`] current. It needs no timer: each order for a volume, each
//! transfer and each query changes the Node.

use anyhow::Result;
use client::{Client, Object, Target};
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use tokio::sync::watch;
use wladm_host::node::data_links;
use wladm_host::node::host::Host;
use wladm_host::task::HostWatch;

use super::record::{Claim, Record};
use super::report::{QUERY, REPORT, Report, annotation, ordered_volumes};
use crate::blocking::detached;
use crate::volumes::model::Volume;
use crate::volumes::node_annotation::annotate;

/// Runs until `nodes`, which has this host's Node, is closed.
pub(crate) async fn run(client: Client, current: HostWatch, mut nodes: watch::Receiver<Node>) -> Result<()> {
    let mut ordered = Vec::new();
    loop {
        nodes.changed().await?;
        let node = nodes.borrow_and_update().clone();
        let host = current.borrow().clone();
        let query = annotation(&node, QUERY).unwrap_or_default();
        let published = annotation(&node, REPORT);

        // The kubelet's response to an order is conditional on the Node's version, so only a query may get in between.
        let is_asked =
            published.and_then(|text| Report::decode(text).ok()).is_none_or(|old| old.query != query);
        ordered.extend(ordered_volumes(&node).map(str::to_owned));
        ordered.sort();
        ordered.dedup();
        if !is_asked && ordered_volumes(&node).next().is_some() {
            continue;
        }

        let report = observe(&client, host, &std::mem::take(&mut ordered)).await;
        let report = report.unwrap_or_else(|error| Report::failed(format!("{error:#}")));
        let text = Report { query: query.to_owned(), ..report }.encode();
        if published != Some(&text) {
            annotate(&client, node.name(), REPORT, Some(text)).await?;
        }
    }
}

/// Reads the disk, and records the claims of volumes that are new or were just `ordered` to change.
async fn observe(client: &Client, host: Host, ordered: &[String]) -> Result<Report> {
    let directory = host.volume_directory();
    let scan =
        move || data_links::ensure_present(&host).and_then(|()| Report::scan(&host.volume_directory()));
    let mut report = detached(scan).await?;

    for (name, holding) in &mut report.volumes {
        if holding.live.is_none() || holding.record.claim.is_some() && !ordered.contains(name) {
            continue;
        }

        // This is forbidden unless the volume exists and is this node's.
        let Ok(json) = client.get(&Target::of::<PersistentVolume>().named(name)).await else { continue };
        let Some(claim) = Claim::of(&client::decode::<Volume>(&json)?) else { continue };
        holding.record.claim = Some(claim.clone());

        let directory = directory.clone();
        let name = name.clone();
        detached(move || {
            Record::update(&directory, &name, |record| record.claim = Some(claim));
            Ok(())
        })
        .await?;
    }
    Ok(report)
}
