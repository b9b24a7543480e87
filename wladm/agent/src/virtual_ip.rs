//! The virtual IP, as in kube-vip's ARP mode: the control plane that holds a Lease has it on its interface.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use anyhow::{Context, Result};
use client::projection::PartialMetadata;
use client::{Client, Key, ListOptions, Object, ReflectorEvent, Target};
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info, warn};
use wladm_host::cluster::{NAMESPACE, connect, record};
use wladm_host::command::run_line;
use wladm_host::machine::API_PORT;
use wladm_host::node::host::Host;
use wladm_host::node::leaves;
use wladm_host::store::history::LocalHistory;
use wladm_host::task::HostWatch;
use wladm_host::{files, network};

const LEASE: &str = "windlass-virtual-ip";
const RENEW_INTERVAL: Duration = Duration::from_millis(300);
/// A Lease that stays unchanged for so long is taken over.
const LEASE_DURATION: Duration = Duration::from_millis(1500);
/// The Lease is read after so long without a renewal in its watch, which may have stalled.
const POLL_INTERVAL: Duration = Duration::from_millis(450);
/// The kernel removes the address so long after its last renewal, also if the agent is frozen or dead. That two hosts
/// have it for a moment does no harm: both lead to an API server.
const ADDRESS_SECONDS: u8 = 3;
/// Timeout of one Lease renewal or probe.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// So many probes must fail before an address that was in use counts as free, which outlasts a failover.
const MAX_MISSED_PROBES: u32 = 10;

/// Competes for the address until the configuration changes or this host's own API server fails.
pub(crate) async fn run(mut current: HostWatch) -> Result<()> {
    let host = current.wait_for(|host| host.cluster.config.virtual_ip.is_some()).await?.clone();
    let address = host.cluster.config.virtual_ip.context("the cluster has no virtualIP")?;
    let interface = network::interface_for(address)?
        .with_context(|| format!("no interface of this host is on the subnet of the virtual IP {address}"))?;
    // Not through the balancer: the holder must be a host whose own API server works.
    let own = SocketAddr::new(host.machine.address, API_PORT).to_string();
    let client = connect::client(&own, &files::read(&host.pki("ca.crt"))?, leaves::credentials(&host)?)?;
    let (holds, held) = watch::channel(false);
    let is_moved = |host: &Host| host.cluster.config.virtual_ip != Some(address);
    let compete = async {
        if host.cluster.control_planes.len() == 1 && LocalHistory::of(&host).lineage.fresh_start.is_some() {
            wait_until_free(address).await;
        }
        run_election(&client, &host.machine.name, holds).await
    };
    tokio::select! {
        result = compete => result,
        result = hold(&client, address, &interface, held) => result,
        _ = current.wait_for(is_moved) => Ok(()),
    }
}

/// Keeps a rehearsal from taking the address of the real cluster, whose store it may be unable to reach.
async fn wait_until_free(address: IpAddr) {
    let is_served = || async move {
        matches!(timeout(PROBE_INTERVAL, TcpStream::connect((address, API_PORT))).await, Ok(Ok(_)))
    };
    let is_own = UdpSocket::bind((address, 0)).is_ok();
    if is_own || !is_served().await {
        return;
    }

    warn!(%address, "another host serves the virtual IP; this restored control plane waits until it is free");
    let mut missed = 0;
    while missed < MAX_MISSED_PROBES {
        sleep(PROBE_INTERVAL).await;
        missed = if is_served().await { 0 } else { missed + 1 };
    }
}

/// The newest version of the Lease that this host has seen.
#[derive(Clone, Copy)]
struct Sighting {
    revision: u64,
    /// When another host's Lease may be taken over.
    expires: Instant,
    /// Whether the holder has got more time because the store did not respond.
    is_extended: bool,
}

impl Sighting {
    fn new(revision: u64) -> Self {
        Self { revision, expires: Instant::now() + LEASE_DURATION, is_extended: false }
    }

    /// Records the result of a read that was first attempted at `started`.
    fn update(&mut self, revision: u64, started: Instant) {
        if revision != self.revision {
            *self = Self::new(revision);
        } else if started.elapsed() > RENEW_INTERVAL && !self.is_extended {
            // A live holder could not write either, as during the store's election.
            self.expires = self.expires.max(Instant::now() + RENEW_INTERVAL);
            self.is_extended = true;
        }
    }
}

/// Runs the leader election. A slow or failing store changes nothing: no other host can take the Lease then either.
async fn run_election(client: &Client, name: &str, holds: watch::Sender<bool>) -> Result<()> {
    let seen = watch::Sender::new(Sighting::new(0));
    let compete = async {
        let mut first_attempt = None;
        loop {
            let started = *first_attempt.get_or_insert_with(Instant::now);
            match timeout(REQUEST_TIMEOUT, renew(client, name, &seen, started)).await {
                Ok(Ok(now)) => {
                    first_attempt = None;
                    if holds.send_if_modified(|before| std::mem::replace(before, now) != now) {
                        info!(holds = now, "this host has acquired or lost the virtual IP");
                    }
                }
                Ok(Err(error)) if error.code().is_none_or(|code| code < 500) => return Err(error.into()),
                failure => debug!(?failure, "cannot read or renew the Lease of the virtual IP"),
            }

            let is_holder = *holds.borrow();
            if is_holder { sleep(RENEW_INTERVAL).await } else { wait_while_renewed(seen.subscribe()).await }
        }
    };

    tokio::select! {
        result = compete => result,
        result = watch_renewals(client, &seen, holds.subscribe()) => result,
    }
}

/// Dates each renewal of another host as it happens. A read cannot: if the holder also led the store, a read shows its
/// last renewal only after the store's election, and the Lease would count from then.
async fn watch_renewals(
    client: &Client,
    seen: &watch::Sender<Sighting>,
    mut held: watch::Receiver<bool>,
) -> Result<()> {
    let target = Target::of::<Lease>().in_namespace(NAMESPACE);
    let options = ListOptions { fields: format!("metadata.name={LEASE}"), ..ListOptions::default() };
    let on_event = |event: ReflectorEvent| {
        if let ReflectorEvent::Changed(event) = event
            && let Some(lease) = PartialMetadata::parse(&event.object)
            && lease.revision() > seen.borrow().revision
        {
            seen.send_replace(Sighting::new(lease.revision()));
        }
    };

    loop {
        held.wait_for(|holds| !*holds).await?;
        tokio::select! {
            () = client::list_and_watch(client, &target, &options, on_event) => {}
            acquired = async { held.wait_for(|holds| *holds).await.map(drop) } => acquired?,
        }
    }
}

/// Returns when the Lease is due to be read: at its expiry, or once a renewal is late.
async fn wait_while_renewed(mut seen: watch::Receiver<Sighting>) {
    loop {
        let left = seen.borrow_and_update().expires.saturating_duration_since(Instant::now());
        let limit = if left.is_zero() { RENEW_INTERVAL } else { left.min(POLL_INTERVAL) };
        if !matches!(timeout(limit, seen.changed()).await, Ok(Ok(()))) {
            return;
        }
    }
}

/// Keeps the address for as long as this host holds the Lease and its API server is ready.
async fn hold(
    client: &Client,
    address: IpAddr,
    interface: &str,
    mut held: watch::Receiver<bool>,
) -> Result<()> {
    let entry = match address {
        IpAddr::V4(_) => format!("{address}/32 preferred_lft {ADDRESS_SECONDS}"),
        // Deprecated, or the host's own connections would have it as their source and break at a failover. Duplicate
        // address detection would fail while the previous holder's has yet to expire.
        IpAddr::V6(_) => format!("{address}/128 preferred_lft 0 nodad noprefixroute"),
    };

    loop {
        held.wait_for(|holds| *holds).await?;
        connect::probe(client, REQUEST_TIMEOUT).await?;
        if *held.borrow() {
            run_line(&format!("ip address replace {entry} valid_lft {ADDRESS_SECONDS} dev {interface}"))?;
            // Announced on every round, as a neighbour's cache may have heard the previous holder last.
            network::neighbours::announce(interface, address).context("cannot announce the virtual IP")?;
        }
        sleep(RENEW_INTERVAL).await;
    }
}

/// Renews or takes the Lease if it may. `started` is the time of the first attempt since the last response.
async fn renew(
    client: &Client,
    name: &str,
    seen: &watch::Sender<Sighting>,
    started: Instant,
) -> Result<bool, client::Error> {
    let leases = client.api::<Lease>();
    let spec = Some(LeaseSpec {
        holder_identity: Some(name.to_owned()),
        lease_duration_seconds: Some(LEASE_DURATION.as_secs_f32().ceil() as i32),
        renew_time: Some(Timestamp::now().into()),
        ..LeaseSpec::default()
    });
    let written = match leases.get(&Key::new(NAMESPACE, LEASE)).await? {
        None => leases.create(&Lease { metadata: record::named(LEASE), spec }).await,
        Some(lease) => {
            seen.send_modify(|seen| seen.update(lease.revision(), started));
            let holder = lease.spec.as_ref().and_then(|spec| spec.holder_identity.as_deref());
            if holder != Some(name) && Instant::now() < seen.borrow().expires {
                return Ok(false);
            }
            leases.update(&Lease { spec, ..lease }).await
        }
    };
    match written {
        Err(error) if error.is_conflict() || error.is_already_exists() => Ok(false),
        written => written.map(|_| true),
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};

    use client::transport::{EventStream, Transport, Write};
    use client::{Error, Page, Raw, RawEvent, RawKind, WriteOptions};
    use futures_util::future::{BoxFuture, err, ok, pending};
    use futures_util::{FutureExt, StreamExt, stream};
    use serde_json::json;
    use tokio::time::sleep_until;

    use super::*;

    /// An API server at which another host renews the Lease. Times are in milliseconds since `start`.
    #[derive(Clone, Debug)]
    struct Server {
        start: Instant,
        renewals: Vec<u64>,
        /// Reads wait while the store has no leader.
        election: Range<u64>,
        /// Reads fail during the election, instead of waiting.
        fails_reads: bool,
        has_watches: bool,
        reads: Arc<AtomicU32>,
    }

    impl Server {
        fn now(&self) -> u64 {
            self.start.elapsed().as_millis().try_into().unwrap()
        }

        async fn lease_at(self, time: u64) -> Raw {
            sleep_until(self.start + Duration::from_millis(time)).await;
            let revision = 1 + self.renewals.iter().filter(|renewal| **renewal <= time).count();
            let metadata =
                json!({"namespace": NAMESPACE, "name": LEASE, "resourceVersion": revision.to_string()});
            json!({"metadata": metadata, "spec": {"holderIdentity": "other"}}).to_string().into()
        }
    }

    impl Transport for Server {
        fn get(&self, _: &Target) -> BoxFuture<'static, Result<Raw, Error>> {
            self.reads.fetch_add(1, Ordering::Relaxed);
            if self.fails_reads && self.election.contains(&self.now()) {
                let status = serde_json::from_value(json!({"code": 503})).unwrap();
                return err(Error::Api(status)).boxed();
            }

            let time = if self.election.contains(&self.now()) { self.election.end } else { self.now() };
            self.clone().lease_at(time).map(Ok).boxed()
        }

        fn list(&self, _: &Target, _: &ListOptions) -> BoxFuture<'static, Result<Page, Error>> {
            ok(Page { resource_version: "1".to_owned(), ..Page::default() }).boxed()
        }

        fn watch(&self, _: &Target, _: &ListOptions) -> BoxFuture<'static, Result<EventStream, Error>> {
            if !self.has_watches {
                return pending().boxed();
            }

            let server = self.clone();
            let leases = stream::iter(self.renewals.clone()).then(move |time| server.clone().lease_at(time));
            let events = leases.map(|object| Ok(RawEvent { kind: RawKind::Modified, object }));
            ok(events.chain(stream::pending()).boxed()).boxed()
        }

        fn write(
            &self,
            _: &Target,
            _: Write,
            _: &WriteOptions<'_>,
        ) -> BoxFuture<'static, Result<Raw, Error>> {
            self.clone().lease_at(self.now()).map(Ok).boxed()
        }

        fn document(&self, _: &str, _: &str) -> BoxFuture<'static, Result<Raw, Error>> {
            pending().boxed()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_lease_counts_from_its_last_renewal_also_across_an_election_of_the_store() {
        for (case, late_renewal, election, has_watches, takeover) in [
            ("the holder fails", None, 0..0, true, 4400..4420),
            ("it also led the store", None, 2950..4000, true, 4400..4420),
            ("the election is long", None, 2950..4900, true, 5200..5220),
            ("the holder outlives a long election", Some(5000), 2950..4900, true, 6500..6520),
            ("the watch has stalled", None, 0..0, false, 4400..4870),
        ] {
            let renewals = (200..=2900).step_by(300).chain(late_renewal).collect();
            let server = Server {
                start: Instant::now(),
                renewals,
                election,
                fails_reads: false,
                has_watches,
                reads: Arc::default(),
            };
            let client = Client::over(Arc::new(server.clone())).unwrap();
            let (holds, mut held) = watch::channel(false);

            tokio::select! {
                result = run_election(&client, "own", holds) => panic!("{case}: {result:?}"),
                acquired = held.wait_for(|holds| *holds) => drop(acquired.unwrap()),
            }
            assert!(takeover.contains(&server.now()), "{case}: {}", server.now());
            assert!(!has_watches || server.reads.load(Ordering::Relaxed) < 8, "{case}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_live_holder_keeps_the_lease_across_an_election_that_fails_reads() {
        let server = Server {
            start: Instant::now(),
            renewals: (200..=2900).step_by(300).chain((5100..9000).step_by(300)).collect(),
            election: 2950..4900,
            fails_reads: true,
            has_watches: true,
            reads: Arc::default(),
        };
        let client = Client::over(Arc::new(server)).unwrap();
        let (holds, held) = watch::channel(false);

        timeout(Duration::from_secs(9), run_election(&client, "own", holds)).await.unwrap_err();
        assert!(!held.borrow().has_changed());
    }
}
