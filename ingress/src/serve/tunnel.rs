//! Connections whose bytes are copied unread: upgraded ones, TCP routes and TLS passthrough.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tokio::io::{AsyncWriteExt, copy_bidirectional};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::backend::MAX_ATTEMPTS;
use super::exchange::{Client, Tunnel};
use super::failure::Failure;
use super::pool::Destination;
use super::route::choose;
use super::socket::Stream;
use super::timer::StallTimer;
use super::workers::Worker;
use crate::table::{Rule, Target};

/// Copies bytes both ways after an upgrade.
pub(super) async fn upgraded(tunnel: Tunnel, client: &Client, closing: &CancellationToken) -> io::Result<()> {
    let copy = async {
        let (client_side, backend_side) =
            tokio::try_join!(tunnel.client_side, tunnel.backend_side).map_err(io::Error::other)?;
        copy_bidirectional(&mut TokioIo::new(client_side), &mut TokioIo::new(backend_side)).await.map(drop)
    };
    supervise(copy, tunnel.idle_timeout, client, closing).await
}

/// Connects the client to a backend of `rule`, which first gets the bytes that were `read` already.
pub(super) async fn pass_through(
    mut stream: Box<dyn Stream>,
    rule: &Rule,
    read: Vec<u8>,
    client: &Client,
    closing: &CancellationToken,
) -> io::Result<()> {
    let shared = &client.worker.shared;
    let copy = async {
        let mut backend = connect(&client.worker, rule).await.map_err(|failure| {
            shared.metrics.errors.with_label_values(&[failure.reason()]).inc();
            io::Error::other(failure.reason())
        })?;
        backend.write_all(&read).await?;
        drop(read);
        copy_bidirectional(&mut stream, &mut backend).await.map(drop)
    };
    supervise(copy, shared.options.upgrade_idle_timeout, client, closing).await
}

async fn connect(worker: &Worker, rule: &Rule) -> Result<Box<dyn Stream>, Failure> {
    let index = choose(&rule.backends, |total| rand::random_range(0..total)).ok_or(Failure::NoRoute)?;
    let upstream = match &rule.backends[index].target {
        Target::Upstream(upstream) => upstream,
        Target::Status(status) => return Err(Failure::InvalidBackend(*status)),
    };
    let (mut excluded, timeout) = (Vec::new(), worker.shared.options.connect_timeout);
    while excluded.len() < MAX_ATTEMPTS.into()
        && let Some(endpoint) = worker.pool.pick(upstream, None, &excluded)
    {
        match worker.pool.connect(Destination { endpoint, upstream, timeout }).await {
            Ok((stream, _)) => return Ok(stream),
            Err(_) => excluded.push(endpoint),
        }
    }
    Err(if excluded.is_empty() { Failure::NoEndpoints } else { Failure::Unreachable })
}

/// Runs `copy` until it ends, is idle for too long, or outlasts its port by `--drain-timeout`.
async fn supervise(
    copy: impl Future<Output = io::Result<()>>,
    idle_timeout: Duration,
    client: &Client,
    closing: &CancellationToken,
) -> io::Result<()> {
    let (options, mut copy) = (&client.worker.shared.options, pin!(copy));
    client.activity.become_tunnel();
    let mut stall = StallTimer::default();
    let watched = poll_fn(|context| {
        if let Poll::Ready(result) = copy.as_mut().poll(context) {
            return Poll::Ready(result);
        }
        if client.activity.take_traffic() {
            stall.reset();
        }
        stall.poll(context, idle_timeout).map(|()| Err(io::ErrorKind::TimedOut.into()))
    });
    let drain_deadline = async {
        closing.cancelled().await;
        sleep(options.drain_timeout).await;
    };
    tokio::select! {
        result = watched => result,
        () = drain_deadline => Err(io::ErrorKind::TimedOut.into()),
    }
}
