//! API Priority and Fairness (APF).
//!
//! A FlowSchema assigns a request to a priority level ([`classify`]); a PriorityLevelConfiguration sets the level's
//! seats and queues ([`seats`]). [`config`] applies both.

pub(crate) mod bootstrap;
mod classify;
mod config;
mod retry_after;
mod seats;

pub(crate) use config::{LevelUids, configure};

use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use http::{HeaderMap, HeaderValue};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use self::classify::Schema;
use self::retry_after::RetrySchedule;
use self::seats::{Entry, Seats};
use crate::error::Error;
use crate::metrics::{DISPATCHED, GaugeGuard, IN_FLIGHT, QUEUE_SECONDS, QUEUED, REJECTED};
use crate::request::{Access, User, Warnings};
use crate::settings::ServingArgs;

/// A request that is queued for longer is rejected.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(15);

/// Classifies requests, and grants them seats.
pub(crate) struct FlowController {
    schemas: ArcSwap<Vec<Arc<Schema>>>,
    seats: Arc<Mutex<SharedSeats>>,
    retry_schedule: Mutex<RetrySchedule>,
}

type SharedSeats = Seats<oneshot::Sender<SeatGuard>>;

/// A request's FlowSchema and distinguisher.
#[derive(Clone, Debug)]
pub(crate) struct Flow {
    schema: Arc<Schema>,
    distinguisher: String,
}

/// The seats of a running request, released on drop.
pub(crate) struct SeatGuard {
    /// The level and the number of seats; `None` for exempt requests.
    taken: Option<(Arc<Mutex<SharedSeats>>, Arc<str>, u32)>,
}

impl Drop for SeatGuard {
    fn drop(&mut self) {
        let Some((all, level, count)) = self.taken.take() else { return };
        let next = all.lock().leave(&level, count, |waiter| !waiter.is_closed());
        for (level, count, waiter) in next {
            // If the waiter was cancelled meanwhile, dropping the value releases the seats again.
            let _ = waiter.send(Self { taken: Some((all.clone(), level, count)) });
        }
    }
}

/// A request that is being served.
pub(crate) struct InFlight {
    _seats: SeatGuard,
    _serving: GaugeGuard,
}

impl FlowController {
    /// The total seats are the sum of `--max-requests-inflight` and `--max-mutating-requests-inflight`.
    pub(crate) fn new(flags: &ServingArgs) -> Self {
        let total = flags.max_requests_inflight.saturating_add(flags.max_mutating_requests_inflight);
        let seats = Seats::new(u32::try_from(total).unwrap_or(u32::MAX).max(1));
        Self {
            schemas: ArcSwap::default(),
            seats: Arc::new(Mutex::new(seats)),
            retry_schedule: Mutex::default(),
        }
    }

    /// The first matching FlowSchema; `None` before the schemas are loaded.
    pub(crate) fn classify(&self, user: &User, access: &Access) -> Option<Flow> {
        let schemas = self.schemas.load();
        let schema = schemas.iter().find(|schema| schema.matches(user, access))?.clone();
        let distinguisher = schema.distinguisher(user, access).to_owned();
        Some(Flow { schema, distinguisher })
    }

    /// Waits for `count` seats, and adds the wait time to `notes`.
    pub(crate) async fn enter(
        &self,
        flow: &Flow,
        access: &Access,
        count: u32,
        warnings: &Warnings,
    ) -> Result<InFlight, Error> {
        let began = Instant::now();
        let seats_guard = self.acquire(flow, count).await;
        warnings.add_wait_time(began.elapsed());
        let seats_guard = seats_guard.inspect_err(|_| warnings.terminate())?;
        let reads = matches!(&*access.verb, "get" | "list" | "watch" | "head");
        let gauge = IN_FLIGHT.with_label_values(&[if reads { "readOnly" } else { "mutating" }]);
        DISPATCHED.with_label_values(&[flow.schema.name(), &*flow.schema.level]).inc();
        Ok(InFlight { _seats: seats_guard, _serving: GaugeGuard::new(gauge) })
    }

    async fn acquire(&self, flow: &Flow, count: u32) -> Result<SeatGuard, Error> {
        let level = &flow.schema.level;
        let labels = [flow.schema.name(), &**level];
        let (sender, turn) = oneshot::channel();
        let entry =
            self.seats.lock().enter(level, flow.flow_hash(), count, sender, |waiter| !waiter.is_closed());
        let reason = match entry {
            Entry::Exempt => return Ok(SeatGuard { taken: None }),
            Entry::Seated(count) => {
                return Ok(SeatGuard { taken: Some((self.seats.clone(), level.clone(), count)) });
            }
            Entry::Queued => {
                let (began, _waiting) = (Instant::now(), GaugeGuard::new(QUEUED.with_label_values(&labels)));
                let seats_guard = tokio::time::timeout(QUEUE_TIMEOUT, turn).await;
                let is_dispatched = matches!(seats_guard, Ok(Ok(_)));
                let labels = [if is_dispatched { "true" } else { "false" }, labels[0], labels[1]];
                QUEUE_SECONDS.with_label_values(&labels).observe(began.elapsed().as_secs_f64());
                match seats_guard {
                    Ok(Ok(seats_guard)) => return Ok(seats_guard),
                    _ => "time-out",
                }
            }
            Entry::Full => "queue-full",
            Entry::NoQueue => "concurrency-limit",
        };
        REJECTED.with_label_values(&[labels[0], labels[1], reason]).inc();
        let message = "Too many requests, please try again later.".to_owned();
        let retry_after = self.retry_schedule.lock().schedule(level, Instant::now());
        Err(Error::TooManyRequests { message, retry_after, causes: Vec::new() })
    }
}

impl Flow {
    /// The flow's hash, for shuffle sharding.
    fn flow_hash(&self) -> u64 {
        use std::hash::{DefaultHasher, Hash, Hasher};
        let mut hasher = DefaultHasher::new();
        (self.schema.name(), &self.distinguisher).hash(&mut hasher);
        hasher.finish()
    }

    /// Sets the response headers that name the FlowSchema and the priority level.
    pub(crate) fn set_headers(&self, headers: &mut HeaderMap) {
        for (name, uid) in [
            ("x-kubernetes-pf-flowschema-uid", self.schema.uid()),
            ("x-kubernetes-pf-prioritylevel-uid", &*self.schema.level_uid),
        ] {
            if let Ok(value) = HeaderValue::from_str(uid) {
                headers.insert(name, value);
            }
        }
    }
}
