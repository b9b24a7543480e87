//! Acquires, renews and releases a `Lease`, as client-go's `LeaderElector`.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta};
use prometheus::{IntGauge, IntGaugeVec};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{info, warn};

use super::{Fence, LeaderError, LeaseOptions, POLL_INTERVAL};
use crate::retry::jitter;
use crate::{Api, Client, Error, Key};

/// One renewal that hangs, as in a store failover, must leave time for another: it gets this part of the deadline.
const RENEW_SHARE: f64 = 0.4;
const RETRY_FAILED_RENEWAL: Duration = Duration::from_millis(250);
/// How long a leader that has stopped writing waits for its last responses.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

static LEADING: LazyLock<IntGaugeVec> = LazyLock::new(|| {
    process::series::gauges(
        "leader_election_master_status",
        "1 while this process holds the lease.",
        &["name"],
    )
});

/// Which lease an attempt may write.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Claim {
    /// Any that no other process validly holds.
    Acquire,
    /// Only one that names this process.
    Resume,
}

pub(super) struct Candidate {
    leading: IntGauge,
    leases: Api<Lease>,
    key: Key,
    duration: Duration,
    renew_deadline: Duration,
    retry: Duration,
    is_resumable: bool,
    identity: String,
    /// The lease as last read, and since when it is unchanged by our own clock: the holder's may differ.
    observed: (Option<Lease>, Instant),
    /// Until when this process may act.
    deadline: Instant,
    pub(super) fence: Arc<Fence>,
}

impl Candidate {
    pub(super) fn new(client: &Client, options: LeaseOptions) -> Self {
        let LeaseOptions { key, duration, renew_deadline, retry, is_resumable, is_warm: _ } = options;
        Self {
            leading: LEADING.with_label_values(&[&key.name]),
            leases: client.api(),
            key,
            duration,
            renew_deadline,
            retry,
            is_resumable,
            identity: identity(),
            observed: (None, Instant::now()),
            deadline: Instant::now(),
            fence: Arc::default(),
        }
    }

    /// Returns once this process holds the lease. Calls `on_standby` whenever another one does.
    pub(super) async fn acquire(&mut self, mut on_standby: impl FnMut()) {
        while timeout(self.renew_deadline, self.attempt(Claim::Acquire)).await != Ok(true) {
            let mut delay = jitter(self.retry);
            if self.other_holder().is_some() {
                on_standby();
                delay = delay.min(self.expires_in());
            }
            sleep(delay).await;
        }
        self.leading.set(1);
        info!(lease = %self.key, identity = self.identity, "acquired the leader lease");
    }

    /// Renews the lease until it is lost.
    pub(super) async fn renew_until_lost(&mut self) -> LeaderError {
        let reason = loop {
            let deadline = self.deadline;
            let soonest = Instant::now() + RETRY_FAILED_RENEWAL.min(self.retry);
            let due = (deadline - self.renew_deadline + self.retry).max(soonest);
            tokio::time::sleep_until(deadline.min(due)).await;
            if Instant::now() >= deadline {
                if self.is_resumable && self.resume().await {
                    continue;
                }
                break format!("not renewed for {} s", self.renew_deadline.as_secs_f64());
            }
            let limit = deadline.min(Instant::now() + self.renew_deadline.mul_f64(RENEW_SHARE));
            if timeout_at(limit, self.attempt(Claim::Acquire)).await.is_err() {
                warn!(lease = %self.key, "a renewal of the lease timed out");
            }
            if let Some(holder) = self.other_holder() {
                break format!("{holder} holds it");
            }
        };
        self.fence.close();
        self.leading.set(0);
        LeaderError::Lost { lease: self.key.clone(), reason }
    }

    /// Renews the lease after its deadline. Returns false once it has another holder, or none.
    ///
    /// Only this process writes its identity, and an update is conditional on the resourceVersion. So if the renewal
    /// succeeds, nobody has led in between, and what the workers remember is still true.
    async fn resume(&mut self) -> bool {
        self.leading.set(0);
        warn!(lease = %self.key, "the leader lease was not renewed in time; writes fail until it is renewed");
        while timeout(self.renew_deadline, self.attempt(Claim::Resume)).await != Ok(true) {
            if !self.is_holder(self.observed.0.as_ref()) {
                return false;
            }
            sleep(self.retry).await;
        }
        self.leading.set(1);
        info!(lease = %self.key, "renewed the leader lease, which no other process has held; resuming");
        true
    }

    /// Releases the lease, so that the next leader need not wait for it to expire. If a write has just lost its
    /// response, the lease is only shortened to the time in which that can still arrive.
    pub(super) async fn release(&self) {
        self.fence.close();
        self.leading.set(0);
        // A leader that misses its renew deadline leaves its last write the same time to arrive.
        let (max_delay, closed) = (self.duration.saturating_sub(self.renew_deadline), Instant::now());
        while self.fence.settles_in(max_delay).is_none() && closed.elapsed() < RESPONSE_TIMEOUT {
            sleep(POLL_INTERVAL).await;
        }
        let Some(remaining) = self.fence.settles_in(max_delay) else {
            return warn!(lease = %self.key, "a write is still in flight; leaving the lease to expire");
        };
        let seconds = i32::try_from(remaining.as_millis().div_ceil(1_000)).unwrap_or(i32::MAX);
        if seconds > 0 {
            info!(lease = %self.key, seconds, "a write has lost its response; shortening the lease");
        }
        let released = async {
            while let Some(mut lease) = self.leases.get(&self.key).await? {
                let spec = lease.spec.get_or_insert_default();
                if spec.holder_identity.as_ref() != Some(&self.identity) {
                    break;
                }
                if seconds == 0 {
                    spec.holder_identity = Some(String::new());
                }
                spec.lease_duration_seconds = Some(seconds.max(1));
                spec.renew_time = Some(MicroTime(Timestamp::now()));
                match self.leases.update(&lease).await {
                    // Our last renewal may still have been under way.
                    Err(error) if error.is_conflict() => {}
                    result => return result.map(drop),
                }
            }
            Ok(())
        };
        if let Ok(Err(error)) = timeout(RELEASE_TIMEOUT, released).await {
            warn!(lease = %self.key, %error, "cannot release the lease; it will expire");
        }
    }

    fn is_holder(&self, lease: Option<&Lease>) -> bool {
        lease.and_then(|lease| lease.spec.as_ref()?.holder_identity.as_ref()) == Some(&self.identity)
    }

    /// What is left of the observed lease's own `leaseDurationSeconds`.
    fn expires_in(&self) -> Duration {
        let (lease, since) = &self.observed;
        let spec = lease.as_ref().and_then(|lease| lease.spec.as_ref());
        let seconds = spec.and_then(|spec| u64::try_from(spec.lease_duration_seconds?).ok());
        seconds.map_or(self.duration, Duration::from_secs).saturating_sub(since.elapsed())
    }

    /// Another holder whose lease has not expired.
    fn other_holder(&self) -> Option<&str> {
        let spec = self.observed.0.as_ref()?.spec.as_ref()?;
        let is_valid = !self.expires_in().is_zero();
        spec.holder_identity
            .as_deref()
            .filter(|holder| is_valid && !holder.is_empty() && *holder != self.identity)
    }

    async fn attempt(&mut self, claim: Claim) -> bool {
        match self.try_acquire(claim).await {
            Ok(held) => held,
            Err(error) if error.is_conflict() || error.is_already_exists() => false,
            Err(error) => {
                warn!(lease = %self.key, %error, "cannot acquire or renew the lease");
                false
            }
        }
    }

    async fn try_acquire(&mut self, claim: Claim) -> Result<bool, Error> {
        // Within its term, a leader knows the lease: the update is conditional on the version that it wrote.
        if Instant::now() < self.deadline && self.is_holder(self.observed.0.as_ref()) {
            match self.write(self.observed.0.clone().filter(|lease| lease.metadata.name.is_some())).await {
                Err(error) if error.is_conflict() || error.is_not_found() || error.is_already_exists() => {}
                written => return written.map(|()| true),
            }
        }
        let found = self.leases.get(&self.key).await?;
        if claim == Claim::Resume && !self.is_holder(found.as_ref()) {
            self.observed = (found, Instant::now());
            return Ok(false);
        }
        // Deleting a lease does not stop its holder, who may have renewed it just before.
        let deleted = || Some(Lease { spec: self.observed.0.as_ref()?.spec.clone(), ..Default::default() });
        let lease = found.clone().or_else(deleted);
        if lease != self.observed.0 {
            self.observed = (lease, Instant::now());
        }
        if self.other_holder().is_some() {
            return Ok(false);
        }
        self.write(found).await.map(|()| true)
    }

    /// Names this process in the lease that was `found`, or in a new one.
    async fn write(&mut self, found: Option<Lease>) -> Result<(), Error> {
        // Others count from the moment of the write, not from when we hear of it.
        let started = Instant::now();
        let before = found.as_ref().and_then(|lease| lease.spec.clone());
        let spec = Some(held_by(&self.identity, self.duration, before, MicroTime(Timestamp::now())));
        let written = match found {
            Some(lease) => self.leases.update(&Lease { spec, ..lease }).await?,
            None => {
                let Key { namespace, name } = self.key.clone();
                let metadata =
                    ObjectMeta { name: Some(name), namespace: Some(namespace), ..Default::default() };
                self.leases.create(&Lease { metadata, spec }).await?
            }
        };
        self.observed = (Some(written), started);
        self.deadline = started + self.renew_deadline;
        self.fence.open_until(self.deadline);
        Ok(())
    }
}

/// Names this very process: two containers on one host may well have the same pid.
fn identity() -> String {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    format!("{}_{:08x}", host.trim(), rand::random::<u32>())
}

fn held_by(identity: &str, duration: Duration, before: Option<LeaseSpec>, now: MicroTime) -> LeaseSpec {
    let before = before.unwrap_or_default();
    let changes_hands = before.holder_identity.as_deref() != Some(identity);
    let transitions = before.lease_transitions.unwrap_or(0);
    LeaseSpec {
        holder_identity: Some(identity.to_owned()),
        lease_duration_seconds: i32::try_from(duration.as_secs()).ok(),
        acquire_time: if changes_hands { Some(now.clone()) } else { before.acquire_time },
        renew_time: Some(now),
        lease_transitions: Some(
            transitions.saturating_add((changes_hands && before.holder_identity.is_some()).into()),
        ),
        ..Default::default()
    }
}
