//! A node's connection to one of the API servers. Like the load balancer of wladm's agent, it keeps its server until
//! that is down. It is no proxy, which would triple the sockets of a node.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use client::transport::{BatchResults, EventStream, Transport, Write};
use client::{Client, Config, Credentials, Error, ListOptions, Page, Raw, Target, WriteOptions};
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::cluster::balancer::FAILOVER_DELAY;
use crate::cluster::protobuf;

/// The API servers, as the nodes of one process see them.
#[derive(Debug)]
pub(crate) struct Endpoints {
    urls: Vec<String>,
    ca: String,
    is_protobuf: bool,
    /// Whether a watch that cannot reach the server leads to a list, as in older kubelets.
    relists: bool,
    down: Mutex<Option<usize>>,
    /// For each server, a token of which every open watch holds a clone.
    watches: Mutex<Vec<Arc<()>>>,
    connections: Mutex<Vec<Weak<Connection>>>,
}

impl Endpoints {
    pub(crate) fn new(urls: Vec<String>, ca: String, is_protobuf: bool, relists: bool) -> Self {
        let watches = Mutex::new(urls.iter().map(|_| Arc::default()).collect());
        Self {
            urls,
            ca,
            is_protobuf,
            relists,
            down: Mutex::default(),
            watches,
            connections: Mutex::default(),
        }
    }

    /// Names the server to avoid. Its watches no longer count as open, even if their nodes have yet to notice.
    pub(crate) fn set_down(&self, server: Option<usize>) {
        *self.down.lock() = server;
        if let Some(server) = server {
            self.watches.lock()[server] = Arc::default();
        }
    }

    /// Moves the nodes of a server that still serves, evenly over `time`, and cuts their requests.
    pub(crate) async fn drain(self: Arc<Self>, server: usize, time: Duration) {
        let (all, started) = (self.connections.lock().clone(), Instant::now());
        for (index, connection) in all.iter().enumerate() {
            sleep_until(started + time.mul_f64(index as f64 / all.len() as f64)).await;
            if let Some(closed) = connection.upgrade().and_then(|connection| connection.leave(server)) {
                closed.cancel();
            }
        }
    }

    pub(crate) fn open_watches(&self) -> usize {
        self.watches.lock().iter().map(|token| Arc::strong_count(token) - 1).sum()
    }

    /// The client of the node with this index.
    pub(crate) fn client(self: &Arc<Self>, node: usize, credentials: Credentials) -> Result<Client, Error> {
        let server = node % self.urls.len();
        let current = Mutex::new((server, self.connect(server, &credentials)?, CancellationToken::new()));
        let connection = Arc::new_cyclic(|this| Connection {
            this: this.clone(),
            endpoints: self.clone(),
            node,
            credentials,
            current,
        });
        self.connections.lock().push(Arc::downgrade(&connection));
        Client::over(connection)
    }

    fn connect(&self, server: usize, credentials: &Credentials) -> Result<Client, Error> {
        let config = Config {
            server: self.urls[server].clone(),
            ca: self.ca.clone().into(),
            credentials: credentials.clone(),
            user_agent: "kubelet".to_owned(),
            ..Config::default()
        };
        protobuf::connect(config, self.is_protobuf)
    }
}

#[derive(Debug)]
struct Connection {
    this: Weak<Self>,
    endpoints: Arc<Endpoints>,
    node: usize,
    credentials: Credentials,
    current: Mutex<Route>,
}

/// The server in use, its client, and what cuts the requests on it.
type Route = (usize, Client, CancellationToken);

impl Connection {
    /// Makes a call. The agent holds a connection that its server refuses, until it has chosen another server.
    fn call<T: Send + 'static>(
        &self,
        send: impl FnOnce(Route) -> BoxFuture<'static, Result<T, Error>> + Clone + Send + 'static,
    ) -> BoxFuture<'static, Result<T, Error>> {
        let route = self.current();
        if self.endpoints.urls.len() == 1 {
            return send(route);
        }
        let this = self.this.upgrade().expect("the client holds it");
        let server = route.0;
        let first = send.clone()(route);
        Box::pin(async move {
            match first.await {
                Err(error) if error.is_connection_refused() => {}
                result => return result,
            }
            sleep(FAILOVER_DELAY).await;
            this.leave(server);
            send(this.current()).await
        })
    }

    /// The server to use and its client, after a failover if one is due.
    fn current(&self) -> Route {
        let down = *self.endpoints.down.lock();
        if let Some(server) = down {
            self.leave(server);
        }
        self.current.lock().clone()
    }

    /// Fails over if `server` is in use, and returns what cuts the requests on it.
    fn leave(&self, server: usize) -> Option<CancellationToken> {
        let (mut current, servers) = (self.current.lock(), self.endpoints.urls.len());
        (servers > 1 && current.0 == server).then(|| {
            let next = successor(self.node, server, servers);
            let client = self.endpoints.connect(next, &self.credentials);
            let client = client.expect("only the port differs from a configuration that was accepted");
            std::mem::replace(&mut *current, (next, client, CancellationToken::new())).2
        })
    }
}

impl Transport for Connection {
    fn get(&self, target: &Target) -> BoxFuture<'static, Result<Raw, Error>> {
        let target = target.clone();
        self.call(move |(_, client, closed)| {
            until_closed(closed, async move { client.get(&target).await }.boxed())
        })
    }

    fn list(&self, target: &Target, options: &ListOptions) -> BoxFuture<'static, Result<Page, Error>> {
        let target = target.clone();
        let mut options = options.clone();
        if self.endpoints.is_protobuf && options.continue_token.is_empty() {
            // client-go's reflector accepts any cached state, which spares kube-apiserver a read of etcd.
            options.resource_version = "0".to_owned();
        }
        self.call(move |(_, client, closed)| {
            until_closed(closed, async move { client.list(&target, &options).await }.boxed())
        })
    }

    fn watch(
        &self,
        target: &Target,
        options: &ListOptions,
    ) -> BoxFuture<'static, Result<EventStream, Error>> {
        let target = target.clone();
        let options = options.clone();
        let endpoints = self.endpoints.clone();
        self.call(move |(server, client, closed)| {
            Box::pin(async move {
                let events = client.watch(&target, &options).await.map_err(|error| match error {
                    // The reflector resumes only after errors that it takes for an outage.
                    Error::Unreachable(cause) if endpoints.relists => Error::Protocol(cause.to_string()),
                    error => error,
                })?;
                let token = endpoints.watches.lock()[server].clone();
                let hold = move |_: &_| {
                    let _held = &token;
                };
                let events = events.inspect(hold).take_until(closed.clone().cancelled_owned());
                let error = move || closed.is_cancelled().then(|| Err(closed_error()));
                Ok(events.chain(stream::poll_fn(move |_| Poll::Ready(error())).take(1)).boxed())
            })
        })
    }

    /// Simulated nodes set no write options.
    fn write(
        &self,
        target: &Target,
        write: Write,
        _: &WriteOptions<'_>,
    ) -> BoxFuture<'static, Result<Raw, Error>> {
        let target = target.clone();
        let call = move |client: Client| async move {
            let options = WriteOptions::default();
            match write {
                Write::Create(object) => client.create(&target, object, &options).await,
                Write::Update(object) => client.update(&target, object, &options).await,
                Write::Patch(kind, patch) => client.patch(&target, kind, patch, &options).await,
                Write::Delete(request) => client.delete(&target, &request).await,
            }
        };
        self.call(move |(_, client, closed)| until_closed(closed, call(client).boxed()))
    }

    fn create_batch(&self, target: &Target, objects: &[Raw]) -> BoxFuture<'static, BatchResults> {
        let (target, objects) = (target.clone(), objects.to_vec());
        let (_, client, closed) = self.current();
        let batch = async move { client.create_batch(&target, &objects).await };
        closed.run_until_cancelled_owned(batch).map(Option::flatten).boxed()
    }

    fn document(&self, path: &str, accept: &str) -> BoxFuture<'static, Result<Raw, Error>> {
        let (client, path, accept) = (self.current().1, path.to_owned(), accept.to_owned());
        async move { client.document(&path, &accept).await }.boxed()
    }
}

fn until_closed<T: 'static>(
    closed: CancellationToken,
    call: BoxFuture<'static, Result<T, Error>>,
) -> BoxFuture<'static, Result<T, Error>> {
    closed.run_until_cancelled_owned(call).map(|result| result.ok_or_else(closed_error)?).boxed()
}

fn closed_error() -> Error {
    Error::Unreachable("connection closed".into())
}

/// The server to which a node moves. The nodes of one server spread evenly over all others.
fn successor(node: usize, server: usize, servers: usize) -> usize {
    let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one((node, server)) as usize;
    (server + 1 + hash % (servers - 1)) % servers
}

/// The largest share of all nodes that one server has during a rolling restart: the last, just before its turn.
pub(crate) fn peak_share(servers: usize) -> f64 {
    (1..servers).fold(1.0 / servers as f64, |share, _| share + share / (servers - 1) as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_drain_moves_only_the_nodes_that_are_due() {
        let urls = vec!["http://127.0.0.1:1".to_owned(), "http://127.0.0.1:2".to_owned()];
        let endpoints = Arc::new(Endpoints::new(urls, String::new(), false, false));
        let _clients = [0, 2].map(|node| endpoints.client(node, Credentials::default()).unwrap());
        let current = |index: usize| endpoints.connections.lock()[index].upgrade().unwrap().current();
        let closed = current(0).2;
        tokio::select! {
            biased;
            () = endpoints.clone().drain(0, Duration::from_secs(86_400)) => panic!("all nodes left at once"),
            () = closed.cancelled() => assert_eq!([0, 1].map(|index| current(index).0), [1, 0]),
        }
        endpoints.clone().drain(0, Duration::ZERO).await;
        assert_eq!(current(1).0, 1);
    }

    #[test]
    fn a_rolling_restart_puts_three_quarters_of_the_nodes_on_the_last_of_three_servers() {
        assert_eq!([1, 2, 3].map(peak_share), [1.0, 1.0, 0.75]);
        let server =
            |node| (0..2).fold(node % 3, |at, down| if at == down { successor(node, at, 3) } else { at });
        let count = |wanted| (0..20_000).filter(|node| server(*node) == wanted).count();
        assert_eq!(count(1), 0);
        assert!(count(2).abs_diff(15_000) < 300, "{}", count(2));
    }
}
