//! Spreads the collector's watches over connections. There is a watch for each CRD, and a connection whose streams are
//! all in use holds up every other request.

use std::sync::Arc;

use client::Client;
use tracing::warn;

/// The API server allows 1,000 streams on a connection, and all controllers share the first one.
const MAX_WATCHES_PER_CONNECTION: usize = 400;

/// Opens another connection to the API server.
type Connect = Box<dyn Fn() -> anyhow::Result<Client> + Send>;

pub(super) struct Connections {
    /// Each watch holds a reference to its client.
    clients: Vec<Arc<Client>>,
    connect: Connect,
}

impl Connections {
    pub(super) fn new(first: Client, connect: Connect) -> Self {
        Self { clients: vec![Arc::new(first)], connect }
    }

    /// A client for one more watch, which counts until the reference is dropped.
    pub(super) fn acquire(&mut self) -> Arc<Client> {
        let has_capacity = |client: &&Arc<Client>| Arc::strong_count(client) <= MAX_WATCHES_PER_CONNECTION;
        if let Some(client) = self.clients.iter().find(has_capacity) {
            return client.clone();
        }

        match (self.connect)() {
            Ok(client) => {
                let client = Arc::new(client);
                self.clients.push(client.clone());
                client
            }
            Err(error) => {
                warn!(%error, "cannot open another connection for the garbage collector; reusing the main one");
                self.clients[0].clone()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_connection_is_opened_only_while_all_others_are_full() {
        let connect =
            || Client::new(&client::Config { protocol: client::Protocol::Rest, ..Default::default() });
        let mut connections = Connections::new(connect().unwrap(), Box::new(move || Ok(connect()?)));

        let mut watches = Vec::from_iter((0..2 * MAX_WATCHES_PER_CONNECTION).map(|_| connections.acquire()));
        watches.swap_remove(0);
        watches.push(connections.acquire());
        assert_eq!(connections.clients.len(), 2);

        watches.push(connections.acquire());
        assert_eq!(connections.clients.len(), 3);
    }
}
