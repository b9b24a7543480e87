//! The resumable watch behind `get --watch` and `events --watch` (client-go's `RetryWatcher`).

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use client::rest::{escape, lines};
use client::{Error, ListOptions};
use futures_util::StreamExt;
use serde_json::Value;

use crate::lookup::Lookup;
use crate::session::Session;

/// Delay before an ended watch is resumed.
const RESUME_DELAY: Duration = Duration::from_secs(1);

/// The selectors as query parameters, each after an `&`.
pub(super) fn selectors(options: &ListOptions) -> String {
    let parts = [("labelSelector", &options.labels), ("fieldSelector", &options.fields)];
    parts
        .iter()
        .filter(|(_, value)| !value.is_empty())
        .map(|(name, value)| format!("&{name}={}", escape(value)))
        .collect()
}

/// Runs a stream until it ends or `--request-timeout` expires, which is not an error.
pub(super) async fn within_timeout(
    session: &Session,
    stream: impl Future<Output = Result<()>>,
) -> Result<()> {
    tokio::time::timeout(session.timeout.unwrap_or(Duration::MAX), stream).await.unwrap_or_else(|_| {
        if session.verbosity >= 3 {
            crate::klog::info("Timeout: the stream was closed after --request-timeout");
        }
        Ok(())
    })
}

/// Calls `each` with the type and object of every event after `version`. `uri` is a collection with a query. When the
/// server ends the watch, it resumes from the last resourceVersion.
pub(super) async fn watch_events(
    session: &Session,
    (uri, accept): (&str, &str),
    mut version: String,
    each: &mut dyn FnMut(&str, Value) -> Result<()>,
) -> Result<()> {
    within_timeout(session, async {
        loop {
            let uri =
                format!("{uri}&watch=true&allowWatchBookmarks=true&resourceVersion={}", escape(&version));
            let request = http::Request::get(uri).header("accept", accept).body(Default::default())?;
            let mut events = lines(session.client.rest().open(request).await?);
            while let Some(line) = events.next().await {
                let mut event: Value = serde_json::from_slice(&line?)?;
                ensure!(event.is_object(), "the server sent a malformed watch event");
                let object = event["object"].take();
                if let Some(newer) = object["metadata"]["resourceVersion"].as_str() {
                    newer.clone_into(&mut version);
                }
                match event.text("type") {
                    "BOOKMARK" => {}
                    "ERROR" => bail!(Error::Api(serde_json::from_value(object)?)),
                    change => each(change, object)?,
                }
            }
            tokio::time::sleep(RESUME_DELAY).await;
        }
    })
    .await
}
