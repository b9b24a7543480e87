//! A child process that runs simulated nodes. It reads its [`Settings`] and then commands from stdin, a line of JSON
//! each, and responds to each command on stdout.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Context, Result};
use client::Credentials;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use super::latency::Latencies;
use super::node::connection::Endpoints;
use super::node::{Node, Shared};

#[derive(Deserialize, Serialize)]
pub(super) struct Settings {
    pub(super) urls: Vec<String>,
    /// The CA certificate in PEM.
    pub(super) ca: String,
    pub(super) is_protobuf: bool,
    pub(super) delays_tokens: bool,
    pub(super) is_old_kubelet: bool,
}

#[derive(Deserialize, Serialize)]
pub(super) enum Command {
    StartNode {
        index: usize,
        certificate: String,
        key: String,
    },
    StopNodes(Vec<usize>),
    /// Whether starting a pod makes all the requests that a kubelet makes, or just one status write.
    SendAllRequests(bool),
    /// Names the API server that is down, if any.
    SetDown(Option<usize>),
    /// Moves the nodes of an API server to others, evenly over that time.
    Drain(usize, Duration),
    TakeWrites,
    Status,
}

/// The response to every command. [`Shared`] describes the counters.
#[derive(Default, Deserialize, Serialize)]
pub(super) struct Status {
    pub(super) registered: usize,
    pub(super) started: usize,
    pub(super) marked_not_ready: usize,
    pub(super) reflectors: usize,
    pub(super) open_watches: usize,
    pub(super) last_error: String,
    /// Empty except after [`Command::TakeWrites`].
    pub(super) writes: Latencies,
}

impl Status {
    /// Adds the status of another process.
    pub(super) fn merge(&mut self, other: Self) {
        self.registered += other.registered;
        self.started += other.started;
        self.marked_not_ready += other.marked_not_ready;
        self.reflectors += other.reflectors;
        self.open_watches += other.open_watches;
        if !other.last_error.is_empty() {
            self.last_error = other.last_error;
        }
        for (name, samples) in other.writes {
            self.writes.entry(name).or_default().merge(samples);
        }
    }
}

/// Serves commands until stdin closes. It blocks the calling thread, so that responses do not queue behind the nodes' tasks.
pub(crate) fn serve() -> Result<()> {
    let mut lines = std::io::stdin().lines();
    let settings: Settings = serde_json::from_str(&lines.next().context("no settings on stdin")??)?;
    let endpoints =
        Arc::new(Endpoints::new(settings.urls, settings.ca, settings.is_protobuf, settings.is_old_kubelet));
    let shared = Arc::new(Shared {
        polls_node: settings.is_old_kubelet,
        delays_tokens: settings.delays_tokens,
        ..Shared::default()
    });
    let mut running = HashMap::new();
    for line in lines {
        let mut writes = Latencies::new();
        match serde_json::from_str(&line?)? {
            Command::StartNode { index, certificate, key } => {
                let certificate = Some((certificate.into(), key.into()));
                let client =
                    endpoints.client(index, Credentials { certificate, ..Credentials::default() })?;
                let shutdown = CancellationToken::new();
                running.insert(index, shutdown.clone().drop_guard());
                // Multiples of the golden ratio are spread evenly.
                let phase = (index as f64 * 0.618_034).fract();
                let node = Node::new(index, client, shared.clone(), shutdown.clone());
                tokio::spawn(shutdown.run_until_cancelled_owned(node.start(phase)));
            }
            Command::StopNodes(indexes) => indexes.iter().for_each(|index| drop(running.remove(index))),
            Command::SendAllRequests(all) => shared.sends_all_requests.store(all, Relaxed),
            Command::SetDown(server) => endpoints.set_down(server),
            Command::Drain(server, time) => drop(tokio::spawn(endpoints.clone().drain(server, time))),
            Command::TakeWrites => writes = shared.writes.take(),
            Command::Status => {}
        }
        let status = Status {
            registered: shared.registered.load(Relaxed),
            started: shared.started.load(Relaxed),
            marked_not_ready: shared.marked_not_ready.load(Relaxed),
            reflectors: shared.reflectors.load(Relaxed),
            open_watches: endpoints.open_watches(),
            last_error: shared.last_error.lock().clone(),
            writes,
        };
        println!("{}", serde_json::to_string(&status)?);
    }
    Ok(())
}
