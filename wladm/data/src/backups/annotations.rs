//! Publishes the schedules' reports in Node annotations.

use anyhow::Result;
use client::Client;
use wladm_host::node::host::Host;

use crate::backups::status::{Report, Series, annotation};
use crate::volumes::node_annotation::annotate;

/// Stores the report of `host`, or removes it.
pub(crate) async fn publish(
    client: &Client,
    host: &Host,
    series: Series,
    report: Option<&Report>,
) -> Result<()> {
    annotate(client, &host.machine.name, &annotation(series), report.map(serde_json::to_string).transpose()?)
        .await
}
