//! The cluster's part of the lock: an annotation of a Lease, which its holder keeps changing.
//!
//! A claim lapses when a candidate has watched it stay the same for [`DURATION`]. No clocks are compared, and the time
//! without an API, in which no holder could renew, does not count.

use std::time::Duration;

use anyhow::{Context, Result};
use k8s_openapi::api::coordination::v1::Lease;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use super::Holder;
use crate::format::Format;

pub(super) const ANNOTATION: &str = "windlass.dev/operation";
pub(super) const DURATION: Duration = Duration::from_secs(20);
const FORMAT: Format = Format { name: "operation lock", version: 1 };
const RENEW_INTERVAL: Duration = Duration::from_secs(2);
/// Leaves time for a second renewal through another API server.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(7);

/// Reads and writes the Lease, so that a test can simulate it.
pub(super) trait LeaseApi {
    /// Returns an empty Lease if there is none.
    async fn read(&mut self) -> Result<Lease>;

    async fn write(&mut self, lease: &Lease) -> Result<Written>;

    /// Whether this host and another one may both write the Lease.
    fn has_rivals(&self) -> bool;
}

#[derive(PartialEq)]
pub(super) enum Written {
    Stored,
    Conflict,
    /// This host is a worker, or the store is over its quota.
    ReadOnly,
}

/// What an attempt has found. A string describes the other holder.
#[derive(Debug, PartialEq)]
pub(super) enum Standing {
    /// No other operation holds the Lease.
    Clear,
    Busy(String),
    /// The holder has not been seen to renew, and may be dead.
    Silent(String),
}

/// One process that wants the Lease, or has it.
pub(super) struct Candidate {
    holder: Holder,
    has_held: bool,
    watched: Option<Watched>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Claim {
    holder: Holder,
    renewals: u64,
    /// A finished claim stays, so that an earlier holder that was suspended sees it.
    is_finished: bool,
}

/// Another operation's claim, and since when it has been the same.
struct Watched {
    claim: Claim,
    since: Instant,
    was_renewed: bool,
}

impl Candidate {
    pub(super) fn new(holder: Holder) -> Self {
        Self { holder, has_held: false, watched: None }
    }

    /// Takes or renews the Lease, unless another operation has it.
    pub(super) async fn attempt(&mut self, api: &mut impl LeaseApi) -> Result<Standing> {
        let result = timeout(ATTEMPT_TIMEOUT, self.claim(api)).await;
        let result = result.context("no API server responds; `wladm status` shows why").flatten();
        if result.is_err() {
            self.watched = None;
        }
        result
    }

    /// Also takes the Lease as soon as it can, for a command that began without an API.
    pub(super) async fn renew_until_lost(&mut self, api: &mut impl LeaseApi) {
        loop {
            sleep(RENEW_INTERVAL).await;
            if self.attempt(api).await.is_ok_and(|standing| standing != Standing::Clear) && self.has_held {
                self.has_held = false;
                return;
            }
        }
    }

    /// Lets the next command begin at once. If that fails, the claim lapses.
    pub(super) async fn release(&self, api: &mut impl LeaseApi) {
        let mut finish = async || loop {
            let lease = api.read().await?;
            let own = Claim::of(&lease).filter(|claim| claim.holder == self.holder && !claim.is_finished);
            let Some(claim) = own else { return anyhow::Ok(()) };
            if (Claim { is_finished: true, ..claim }).write(lease, api).await? != Written::Conflict {
                return Ok(());
            }
        };

        // The command may have just restarted the API server of the first attempt.
        if self.has_held && matches!(timeout(ATTEMPT_TIMEOUT, finish()).await, Ok(Err(_))) {
            let _ = timeout(ATTEMPT_TIMEOUT, finish()).await;
        }
    }

    async fn claim(&mut self, api: &mut impl LeaseApi) -> Result<Standing> {
        loop {
            let lease = api.read().await?;
            let renewals = match Claim::of(&lease) {
                Some(own) if own.holder == self.holder && own.is_finished => return Ok(Standing::Clear),
                Some(own) if own.holder == self.holder => own.renewals.wrapping_add(1),
                Some(other) if self.has_held => return Ok(Standing::Busy(other.holder.to_string())),
                other => match other.and_then(|claim| self.watch(claim)) {
                    Some(standing) => return Ok(standing),
                    None => 0,
                },
            };

            let claim = Claim { holder: self.holder.clone(), renewals, is_finished: false };
            match claim.write(lease, api).await? {
                Written::Conflict => continue,
                Written::Stored => self.has_held = true,
                Written::ReadOnly => {}
            }
            return Ok(Standing::Clear);
        }
    }

    /// Returns `None` once another operation's claim is finished or has lapsed.
    fn watch(&mut self, claim: Claim) -> Option<Standing> {
        let watched = match self.watched.take() {
            Some(watched) if watched.claim == claim => watched,
            earlier => Watched { claim, since: Instant::now(), was_renewed: earlier.is_some() },
        };
        let Watched { claim, since, was_renewed } = self.watched.insert(watched);

        let standing = if *was_renewed { Standing::Busy } else { Standing::Silent };
        (!claim.is_finished && since.elapsed() < DURATION).then(|| standing(claim.holder.to_string()))
    }
}

/// Whether the operation of `holder` has finished, or another one has begun.
pub(super) fn supersedes(lease: &Lease, holder: &Holder) -> bool {
    Claim::of(lease).is_some_and(|claim| claim.holder != *holder || claim.is_finished)
}

impl Claim {
    /// An annotation that is damaged or of a later version counts as a claim for as long as it keeps changing.
    fn of(lease: &Lease) -> Option<Self> {
        let json = lease.metadata.annotations.as_ref()?.get(ANNOTATION)?;
        Some(FORMAT.decode(json.as_bytes(), ANNOTATION).unwrap_or_else(|_| Self {
            holder: Holder { id: json.clone(), description: "a command of another release".to_owned() },
            renewals: 0,
            is_finished: false,
        }))
    }

    async fn write(&self, mut lease: Lease, api: &mut impl LeaseApi) -> Result<Written> {
        lease
            .metadata
            .annotations
            .get_or_insert_default()
            .insert(ANNOTATION.to_owned(), FORMAT.encode(self)?);
        api.write(&lease).await
    }
}
