//! The messages of a rollout. An order is an entry of the cluster record's Secret, which hosts read and only
//! administrators write. A report is an annotation of the host's Node, the only one that a worker can write.

use anyhow::{Result, ensure};
use client::{Client, Key, PatchKind};
use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Node;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::action::Action;
use crate::cluster::record::{self, Data};
use crate::format::Format;
use crate::node::host::Host;
use crate::operation::Holder;

pub const FORMAT: Format = Format { name: "rollout order", version: 1 };
const ENTRY: &str = "order.json";
const ANNOTATION: &str = "windlass.dev/rollout";
const MAX_MESSAGE_CHARS: usize = 4000;
/// Leaves space for the remedy among the lines that `wladm apply` relays.
const MAX_MESSAGE_LINES: usize = 30;

/// What one host is to do.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Order {
    /// Random, so that no host can report on an order in advance.
    pub id: String,
    pub coordinator: String,
    pub host: String,
    pub expires: Timestamp,
    /// The limit of each step, in seconds.
    pub timeout: u64,
    pub action: Action,
    /// `None` only in an order that 0.3.0 left behind.
    pub holder: Option<Holder>,
}

/// How far a host is with an order.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum State {
    Running,
    Done { has_changed: bool },
    Failed(String),
}

#[derive(Serialize, Deserialize)]
struct Report {
    order: String,
    state: State,
}

impl Order {
    /// The order in the Secret's entries, unless it has expired.
    pub fn find(data: &Data, now: Timestamp) -> Result<Option<Self>> {
        Ok(Self::stored(data)?.filter(|order| order.expires > now))
    }

    /// The order in the Secret's entries, even if it has expired.
    pub fn stored(data: &Data) -> Result<Option<Self>> {
        data.get(ENTRY).map(|json| FORMAT.decode(&json.0, ENTRY)).transpose()
    }

    /// Fails if the order has expired. A coordinator that is still waiting for it then has another clock.
    pub fn ensure_current(&self, now: Timestamp) -> Result<()> {
        let Self { coordinator, host, expires, .. } = self;
        ensure!(
            *expires > now,
            "the order of {coordinator} expired at {expires:.0}, and the clock of {host} says {now:.0}: synchronize \
             the clocks, and run the command again"
        );
        Ok(())
    }

    /// Writes the host's report.
    pub async fn report(&self, host: &Host, client: &Client, state: &State) -> Result<()> {
        let report = serde_json::to_string(&Report { order: self.id.clone(), state: state.abridged() })?;
        if host.settings.witness {
            return crate::cluster::witness::annotate(client, &self.host, ANNOTATION, &report).await;
        }
        let patch = json!({ "metadata": { "annotations": { ANNOTATION: report } } });
        client.api::<Node>().patch(&Key::new("", &self.host), PatchKind::Merge, &patch).await?;
        Ok(())
    }

    /// What `node` has reported on this order.
    pub fn state(&self, node: &Node) -> Option<State> {
        let report: Report =
            serde_json::from_str(node.metadata.annotations.as_ref()?.get(ANNOTATION)?).ok()?;
        (report.order == self.id).then(|| report.state.abridged())
    }
}

impl State {
    /// Bounds a message.
    fn abridged(&self) -> Self {
        let Self::Failed(message) = self else { return self.clone() };
        let mut lines = Vec::from_iter(message.lines());
        if lines.len() > MAX_MESSAGE_LINES {
            // The last lines have the outcome of the rollback.
            lines.drain(MAX_MESSAGE_LINES / 2..lines.len() - MAX_MESSAGE_LINES / 2);
        }
        let message = lines.join("\n");
        Self::Failed(message.chars().take(MAX_MESSAGE_CHARS).collect())
    }
}

/// Replaces the order, or withdraws it.
pub async fn publish(client: &Client, order: Option<&Order>) -> Result<()> {
    let replace = |data: &mut Data| {
        ensure!(!data.is_empty(), "the cluster's record is missing");
        match order {
            Some(order) => data.insert(ENTRY.to_owned(), ByteString(FORMAT.encode(order)?.into())),
            None => data.remove(ENTRY),
        };
        Ok(())
    };
    record::update_secret(client, record::NAME, replace).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version_1() -> Data {
        let json = r#"{"version": 1, "id": "a", "coordinator": "cp1", "host": "w1",
            "expires": "1970-01-01T00:01:00Z", "timeout": 180, "action": "Ping"}"#;
        [(ENTRY.to_owned(), ByteString(json.into()))].into()
    }

    #[test]
    fn a_host_whose_clock_is_ahead_says_why_it_rejects_an_order() {
        let order = Order::stored(&version_1()).unwrap().unwrap();
        order.ensure_current(Timestamp::UNIX_EPOCH).unwrap();

        let error = order.ensure_current(Timestamp::from_second(36_000).unwrap()).unwrap_err();
        assert!(error.to_string().contains("the clock of w1 says 1970-01-01T10:00:00Z"), "{error}");
    }

    #[test]
    fn only_a_report_on_the_same_order_counts() {
        let order = Order::find(&version_1(), Timestamp::UNIX_EPOCH).unwrap().unwrap();
        let state = |report: &str| {
            let mut node = Node::default();
            node.metadata.annotations = Some([(ANNOTATION.to_owned(), report.to_owned())].into());
            order.state(&node)
        };
        assert_eq!([state("{"), state(r#"{"order": "b", "state": "Running"}"#)], [None, None]);
        assert_eq!(
            state(r#"{"order": "a", "state": {"Failed": "x\u001by"}}"#),
            Some(State::Failed("x\u{1b}y".into()))
        );
    }
}
