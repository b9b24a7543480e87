//! Serves a routing table, and takes replacements of it without failing a request.
//!
//! A connection goes from `accept` to one of the `workers` and stays on that thread, as do the backend
//! connections of its `pool`. `connection` speaks TLS and HTTP; `request` takes each request through
//! `headers`, `forwarded`, `route`, `client_auth` and `policy` to its `backend`; its `exchange` ends with
//! the `response`.

mod accept;
mod access_log;
mod activity;
mod backend;
mod balance;
mod certificate_request;
mod client_auth;
mod connection;
mod error_page;
mod exchange;
mod failure;
mod forward_auth;
mod forwarded;
mod guard;
mod gzip;
mod headers;
mod metrics;
mod mirror;
mod options;
pub(crate) mod outcomes;
mod policy;
mod pool;
mod proxy_protocol;
mod request;
mod response;
mod response_policy;
mod route;
mod snippet;
mod socket;
mod streams;
mod timer;
mod tls;
mod tunnel;
mod upload;
mod workers;

use std::collections::{BTreeMap, HashSet};
use std::io::{self, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use process::Drain;
use prometheus::Registry;
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};
use tokio_util::task::TaskTracker;
use tracing::{info, warn};

use self::accept::{BoundPort, Dispatcher};
use self::access_log::AccessLog;
use self::metrics::Metrics;
pub use self::options::Options;
use self::outcomes::Outcomes;
use self::workers::{Shared, Workers};
use crate::table::{Listener, Source, Table};

/// The interval between attempts to bind a port.
const BIND_RETRY: Duration = Duration::from_secs(1);

/// The state of one port of the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PortStatus {
    /// The port is bound to this address.
    Listening(SocketAddr),
    /// The port cannot be bound for this reason. Binding is retried every second.
    Failed(String),
}

/// The data plane. It has no thread until a table has a port.
#[derive(Clone)]
pub struct Server(Arc<Inner>);

struct Inner {
    shared: Arc<Shared>,
    connection_permits: Arc<Semaphore>,
    connections: TaskTracker,
    status: watch::Sender<BTreeMap<u16, PortStatus>>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    table: Table,
    bound: BTreeMap<u16, BoundPort>,
    /// The ports that belong to others, each with the reason.
    occupied: BTreeMap<u16, &'static str>,
    workers: Option<Workers>,
    is_draining: bool,
}

impl Server {
    /// Serves an empty table until `drain` begins, then lets requests finish within `--drain-timeout`.
    pub fn start(
        options: Options,
        registry: &Registry,
        access_log: Box<dyn Write + Send>,
        drain: &Drain,
    ) -> io::Result<Self> {
        let metrics = Metrics::register(registry).map_err(io::Error::other)?;
        let log = options.access_log.then(|| AccessLog::start(access_log, metrics.dropped_lines.clone()));
        let server = Self(Arc::new(Inner {
            connection_permits: Arc::new(Semaphore::new(options.max_connections as usize)),
            shared: Arc::new(Shared {
                options,
                metrics,
                outcomes: Outcomes::default(),
                log: log.transpose()?,
            }),
            connections: TaskTracker::new(),
            status: watch::Sender::default(),
            state: Mutex::default(),
        }));
        drain.spawn("serve", server.clone().run(drain.clone()));
        Ok(server)
    }

    /// Serves `table` from now on; requests in flight finish on the old one. When this returns, ports are bound or
    /// closed, as [`Server::ports`] reports.
    pub fn replace(&self, table: Table) {
        let mut state = self.0.state.lock();
        if !state.is_draining {
            self.0.shared.metrics.retain(&table);
            self.0.shared.outcomes.retain(&table);
            state.table = table;
            self.0.reconcile(&mut state);
        }
    }

    /// Like [`Server::replace`], for a caller that knows which objects have left the table.
    pub(crate) fn update(&self, table: Table, removed: &HashSet<Arc<Source>>) {
        let mut state = self.0.state.lock();
        if !state.is_draining {
            self.0.shared.metrics.remove(removed);
            self.0.shared.outcomes.remove(removed);
            state.table = table;
            self.0.reconcile(&mut state);
        }
    }

    /// Publishes when the certificate in a Secret expires, in Unix seconds; `None` if it is not served.
    pub(crate) fn report_certificate(&self, secret: &[String; 2], expiry: Option<i64>) {
        self.0.shared.metrics.set_expiry(secret, expiry);
    }

    pub(crate) fn outcomes(&self) -> &Outcomes {
        &self.0.shared.outcomes
    }

    /// Closes these ports and keeps them unbound, whatever the table says.
    pub(crate) fn set_occupied(&self, ports: BTreeMap<u16, &'static str>) {
        let mut state = self.0.state.lock();
        if !state.is_draining && state.occupied != ports {
            state.occupied = ports;
            self.0.reconcile(&mut state);
        }
    }

    /// The status of each port of the table.
    pub fn ports(&self) -> watch::Receiver<BTreeMap<u16, PortStatus>> {
        self.0.status.subscribe()
    }

    async fn run(self, drain: Drain) {
        tokio::select! {
            () = self.retry_ports() => {}
            () = drain.draining() => {}
        }
        let Inner { shared, connections, state, .. } = &*self.0;
        {
            let mut state = state.lock();
            state.is_draining = true;
            state.bound.clear();
        }
        connections.close();
        if timeout(shared.options.drain_timeout, connections.wait()).await.is_err() {
            warn!(connections = connections.len(), "--drain-timeout has passed: closing connections");
        }
        state.lock().workers = None;
        if let Some(log) = &shared.log {
            log.flush().await;
        }
    }

    async fn retry_ports(&self) {
        let mut ports = self.ports();
        let is_failed = |status: &PortStatus| matches!(status, PortStatus::Failed(_));
        while ports.wait_for(|ports| ports.values().any(is_failed)).await.is_ok() {
            sleep(BIND_RETRY).await;
            self.0.reconcile(&mut self.0.state.lock());
        }
    }
}

impl Inner {
    /// Binds and closes ports to match the table.
    fn reconcile(&self, state: &mut State) {
        let State { table, bound, occupied, workers, .. } = state;
        bound.retain(|port, _| table.listeners.contains_key(port) && !occupied.contains_key(port));
        let mut statuses = BTreeMap::new();
        for (&port, listener) in &table.listeners {
            if let Some(reason) = occupied.get(&port) {
                statuses.insert(port, PortStatus::Failed((*reason).to_owned()));
                continue;
            }
            let address = match bound.get(&port) {
                Some(open) => {
                    open.update(listener.clone());
                    Ok(open.address())
                }
                None => {
                    self.bind(port, listener, workers).map(|open| bound.entry(port).or_insert(open).address())
                }
            };
            let failed = |error| PortStatus::Failed(format!("cannot listen on port {port}: {error}"));
            statuses.insert(port, address.map_or_else(failed, PortStatus::Listening));
        }
        self.status.send_if_modified(|old| {
            let is_changed = *old != statuses;
            if is_changed {
                self.report(old, &statuses);
                *old = statuses;
            }
            is_changed
        });
    }

    fn bind(&self, port: u16, listener: &Listener, workers: &mut Option<Workers>) -> io::Result<BoundPort> {
        let workers = match workers {
            Some(workers) => workers.all.clone(),
            None => workers.insert(Workers::start(&self.shared)?).all.clone(),
        };
        let dispatcher = Dispatcher {
            workers,
            connection_permits: self.connection_permits.clone(),
            connections: self.connections.clone(),
        };
        BoundPort::open(port, listener.clone(), dispatcher)
    }

    fn report(&self, old: &BTreeMap<u16, PortStatus>, new: &BTreeMap<u16, PortStatus>) {
        let listening = &self.shared.metrics.listening;
        for port in old.keys().filter(|port| !new.contains_key(port)) {
            info!(port, "closed a port that no route uses");
            let _ = listening.remove_label_values(&[port.to_string()]);
        }
        for (port, status) in new.iter().filter(|(port, status)| old.get(port) != Some(status)) {
            match status {
                PortStatus::Listening(address) => info!(%address, "listening"),
                PortStatus::Failed(reason) => warn!(port, "{reason}; retrying every second"),
            }
            listening
                .with_label_values(&[port.to_string()])
                .set(matches!(status, PortStatus::Listening(_)).into());
        }
    }
}
