//! Limits on the request rate and concurrency of each client address, as nginx's `limit_req` and `limit_conn`.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::Networks;

/// A client's rate is forgotten once at least this many others were seen after it.
const MAX_RECENT_CLIENTS: usize = 8192;

/// A limit of 0 is none.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct RateLimits {
    pub per_second: u32,
    pub per_minute: u32,
    /// A burst may exceed a rate by the requests of this many periods.
    pub burst_periods: u16,
    pub concurrent: u32,
    pub exempt: Networks,
}

/// The state of one set of limits. It outlives tables.
#[derive(Debug)]
pub(crate) struct RateLimiter {
    pub limits: RateLimits,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// For each rate, when the client's bucket has drained (GCRA's theoretical arrival time).
    recent: HashMap<IpAddr, [Instant; 2]>,
    older: HashMap<IpAddr, [Instant; 2]>,
    in_flight: HashMap<IpAddr, u32>,
}

/// An admitted request, which is in flight until this is dropped.
#[derive(Debug)]
pub(crate) struct Admission(Arc<RateLimiter>, IpAddr);

impl RateLimiter {
    pub(crate) fn new(limits: RateLimits) -> Arc<Self> {
        Arc::new(Self { limits, state: Mutex::default() })
    }

    /// `None` if the request exceeds a limit; it then counts towards none.
    pub(crate) fn admit(self: &Arc<Self>, client: IpAddr, now: Instant) -> Option<Admission> {
        let (limits, State { recent, older, in_flight }) = (&self.limits, &mut *self.state.lock());
        if !limits.exempt.contains(client) {
            if limits.concurrent > 0 && in_flight.get(&client) >= Some(&limits.concurrent) {
                return None;
            }
            if recent.len() >= MAX_RECENT_CLIENTS {
                *older = std::mem::take(recent);
            }
            let drained = recent.entry(client).or_insert_with(|| older.remove(&client).unwrap_or([now; 2]));
            let next = |drained: Instant, rate: u32, period: Duration| {
                let fits = drained <= now + period * limits.burst_periods.into();
                fits.then(|| drained.max(now) + period.checked_div(rate).unwrap_or_default())
            };
            *drained = [
                next(drained[0], limits.per_second, Duration::from_secs(1))?,
                next(drained[1], limits.per_minute, Duration::from_secs(60))?,
            ];
        }
        *in_flight.entry(client).or_default() += 1;
        Some(Admission(self.clone(), client))
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        let in_flight = &mut self.0.state.lock().in_flight;
        match in_flight.get_mut(&self.1) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = in_flight.remove(&self.1),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_gets_its_burst_and_then_its_rate() {
        let exempt = Networks::new(["10.0.0.3/32".parse().unwrap()]);
        let limits = RateLimits { per_second: 2, burst_periods: 5, exempt, ..RateLimits::default() };
        let (limiter, start) = (RateLimiter::new(limits), Instant::now());
        let admitted = |(client, second)| {
            let admit = |_| limiter.admit([10, 0, 0, client].into(), start + Duration::from_secs(second));
            (0..50).filter_map(admit).count()
        };
        assert_eq!([(1, 0), (1, 1), (2, 1), (3, 1), (1, 100)].map(admitted), [11, 2, 11, 50, 11]);
        (0..30_000u32).for_each(|client| _ = limiter.admit(client.to_be_bytes().into(), start));
        let state = limiter.state.lock();
        assert!(
            state.recent.len() + state.older.len() <= 2 * MAX_RECENT_CLIENTS && state.in_flight.is_empty()
        );
    }

    #[test]
    fn a_request_counts_until_it_ends() {
        let limiter =
            RateLimiter::new(RateLimits { concurrent: 1, burst_periods: 1, ..RateLimits::default() });
        let admit = || limiter.admit([10, 0, 0, 1].into(), Instant::now());
        let first = admit().unwrap();
        assert!(admit().is_none());
        drop(first);
        assert!(admit().is_some());
    }
}
