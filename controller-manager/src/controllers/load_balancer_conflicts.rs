//! Makes the built-in load balancers yield to another controller that undoes their writes. MetalLB, for example,
//! replaces or clears every address outside its pools, so both sides would write without end.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use client::{Error, Key, Object};
use cloud::load_balancers::{addresses, wants_address};
use k8s_openapi::api::core::v1::Service;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::context::Context;
use crate::setup::Setup;

/// The time after a write before a cleared status is written again.
pub(super) const BACKOFF: Duration = Duration::from_secs(30);

/// The addresses that this process last gave each Service, and when.
#[derive(Default)]
pub(super) struct StatusWriter(Mutex<HashMap<Key, (Vec<IpAddr>, Instant)>>);

impl StatusWriter {
    pub(super) fn new(setup: &mut Setup) -> Arc<Self> {
        let writer = Arc::new(Self::default());
        let shared = writer.clone();
        setup.informers.services.add_event_handler(move |change| {
            if ![&change.old, &change.new].iter().all(|side| side.as_deref().is_some_and(wants_address)) {
                shared.0.lock().remove(&change.object().key());
            }
        });
        writer
    }

    /// Whether the status must be left to another controller for now. If so, records a Warning event.
    pub(super) fn yields(&self, ctx: &Context, service: &Service) -> bool {
        let is_contested = self.is_contested(service, Instant::now());
        if is_contested {
            let message = "another controller changed this Service's addresses; give that controller a \
                loadBalancerClass, or set nodeLoadBalancer: false and no loadBalancerRange";
            ctx.warn(service, "LoadBalancerConflict", message);
        }
        is_contested
    }

    pub(super) async fn write(&self, ctx: &Context, service: &Service) -> Result<(), Error> {
        // A write whose response is lost must not look like another controller's.
        self.0.lock().remove(&service.key());
        let written = addresses(&ctx.update_status(service).await?);
        if !written.is_empty() {
            self.0.lock().insert(service.key(), (written, Instant::now()));
        }
        Ok(())
    }

    fn is_contested(&self, service: &Service, now: Instant) -> bool {
        let current = addresses(service);
        self.0.lock().get(&service.key()).is_some_and(|(written, at)| {
            if current.is_empty() { now < *at + BACKOFF } else { current != *written }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_replaced_address_is_left_alone_and_a_cleared_one_returns_later() {
        let start = Instant::now();
        let writer = StatusWriter::default();
        writer.0.lock().insert(Key::new("ns", "written"), (vec![[10, 0, 0, 1].into()], start));
        for (name, ingress, expected) in [
            ("written", json!([{"ip": "10.0.0.1"}]), [false, false]),
            ("written", json!([{"ip": "192.0.2.1"}]), [true, true]),
            ("written", json!([]), [true, false]),
            ("of-a-former-range", json!([{"ip": "192.0.2.1"}]), [false, false]),
        ] {
            let service = serde_json::from_value(json!({
                "metadata": {"namespace": "ns", "name": name},
                "status": {"loadBalancer": {"ingress": ingress}},
            }))
            .unwrap();
            let contested = [start, start + BACKOFF].map(|now| writer.is_contested(&service, now));
            assert_eq!(contested, expected, "{name} {ingress}");
        }
    }
}
