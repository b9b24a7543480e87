//! The `--leader-elect-*` flags: which Lease a daemon competes for, and its timings.

use std::time::Duration;

use clap::{ArgAction, Args};
use process::flags::duration;

use crate::{Error, Key};

/// A renewal may start this much later than the retry period says, by client-go's rule.
const JITTER: f64 = 1.2;

/// Flags of every daemon that elects a leader, named as upstream's.
#[derive(Args, Clone, Debug)]
pub struct LeaderArgs {
    /// Elect a leader before starting work, so that several replicas can run.
    #[arg(long, default_value_t = true, num_args = 0..=1, default_missing_value = "true", action = ArgAction::Set)]
    leader_elect: bool,
    /// How long other candidates wait before they take over a leader Lease that is not renewed.
    #[arg(long, default_value = "15s", value_name = "DURATION", value_parser = duration)]
    leader_elect_lease_duration: Duration,
    /// How long the leader tries to renew its Lease before it stops leading; less than --leader-elect-lease-duration.
    #[arg(long, default_value = "10s", value_name = "DURATION", value_parser = duration)]
    leader_elect_renew_deadline: Duration,
    /// Time between attempts to acquire or renew the leader Lease.
    #[arg(long, default_value = "2s", value_name = "DURATION", value_parser = duration)]
    leader_elect_retry_period: Duration,
    /// Name of the leader Lease; by default kube-controller-manager or kube-scheduler.
    #[arg(long, value_name = "NAME", value_parser = |text: &str| valid(text, api::validation::dns_subdomain))]
    leader_elect_resource_name: Option<String>,
    /// Namespace of the leader Lease.
    #[arg(long, default_value = "kube-system", value_name = "NAME")]
    #[arg(value_parser = |text: &str| valid(text, api::validation::dns_label))]
    leader_elect_resource_namespace: String,
    /// Kind of object used as the leader election lock.
    #[arg(long = "leader-elect-resource-lock", default_value = "leases", value_name = "KIND", value_parser = ["leases"])]
    _resource_lock: String,
}

/// A Lease and timings that fit together.
#[derive(Clone, Debug)]
pub struct LeaseOptions {
    pub(super) key: Key,
    /// A leader that has not renewed for this long may be replaced. Whole seconds.
    pub(super) duration: Duration,
    /// A leader that cannot renew for this long steps down, before others may take over.
    pub(super) renew_deadline: Duration,
    pub(super) retry: Duration,
    pub(super) is_resumable: bool,
    pub(super) is_warm: bool,
}

impl LeaseOptions {
    /// The Lease `name` in `kube-system`, with upstream's default timings.
    pub fn named(name: &str) -> Self {
        let [duration, renew_deadline, retry] = [15, 10, 2].map(Duration::from_secs);
        Self {
            key: Key::new("kube-system", name),
            duration,
            renew_deadline,
            retry,
            is_resumable: false,
            is_warm: false,
        }
    }

    /// If `is_resumable`, a leader that misses the renew deadline is not lost yet. Its writes fail until it has renewed
    /// the Lease, which it may do only if no other process has held it meanwhile.
    ///
    /// The work keeps running, so this is safe only if it acts through the leader's client alone, or through clients
    /// that are [fenced like it](crate::Client::fenced_like): not if it calls a cloud provider, for example.
    pub fn resumable(self, is_resumable: bool) -> Self {
        Self { is_resumable, ..self }
    }

    /// If `is_warm`, the work already starts when another process is seen to hold the Lease, so that it can fill its
    /// caches. It must await [`leading`](super::leading) before it acts.
    pub fn warm_standby(self, is_warm: bool) -> Self {
        Self { is_warm, ..self }
    }
}

impl LeaderArgs {
    /// `None` without an election. Fails if the timings would let two processes lead at once, or none for long.
    pub fn options(&self, default_name: &str) -> Result<Option<LeaseOptions>, Error> {
        if !self.leader_elect {
            return Ok(None);
        }
        let (duration, renew_deadline, retry) = (
            self.leader_elect_lease_duration,
            self.leader_elect_renew_deadline,
            self.leader_elect_retry_period,
        );
        let problem = if retry.is_zero() {
            "retry-period must be greater than zero"
        } else if duration.subsec_nanos() != 0 || i32::try_from(duration.as_secs()).is_err() {
            "lease-duration must be a whole number of seconds below 2^31: that is what a Lease holds"
        } else if duration <= renew_deadline {
            "lease-duration must be greater than --leader-elect-renew-deadline"
        } else if renew_deadline.as_secs_f64() <= retry.as_secs_f64() * JITTER {
            "renew-deadline must be greater than 1.2 times --leader-elect-retry-period"
        } else {
            let name = self.leader_elect_resource_name.as_deref().unwrap_or(default_name);
            let key = Key::new(self.leader_elect_resource_namespace.as_str(), name);
            return Ok(Some(LeaseOptions {
                key,
                duration,
                renew_deadline,
                retry,
                is_resumable: false,
                is_warm: false,
            }));
        };
        Err(Error::Config(format!("--leader-elect-{problem}")))
    }
}

fn valid(text: &str, check: fn(&str) -> Vec<String>) -> Result<String, String> {
    let problems = check(text);
    if problems.is_empty() { Ok(text.to_owned()) } else { Err(problems.join("; ")) }
}
