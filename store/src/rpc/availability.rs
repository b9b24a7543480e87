//! Telling clients that another member would serve them better.

use futures_util::{Stream, StreamExt, stream};
use http::HeaderMap;
use tonic::Status;

use super::Api;
use super::errors::no_leader;
use crate::input::Refused;

/// Election timeouts that a stream outlasts without a leader: beginning all watches anew costs more than an election.
const ELECTIONS: u32 = 3;

/// Whether the client would rather fail than wait for a leader, or hear nothing for want of one.
pub(super) fn requires_leader(headers: &HeaderMap) -> bool {
    headers.get("hasleader").is_some_and(|value| value == "true")
}

impl Api {
    /// Ends a stream with "unavailable" when this member stops, or has been without a required leader for long.
    pub(super) fn while_available<T, S: Stream<Item = Result<T, Status>>>(
        &self,
        requires_leader: bool,
        items: S,
    ) -> impl Stream<Item = Result<T, Status>> + use<T, S> {
        let (drain, mut is_led) = (self.drain.clone(), self.shared.is_led.subscribe());
        let patience = ELECTIONS * self.election_timeout;
        let leader_lost = async move {
            while is_led.wait_for(|is_led| !is_led).await.is_ok()
                && tokio::time::timeout(patience, is_led.wait_for(|is_led| *is_led)).await.is_ok()
            {
            }
        };
        let mut items = Box::pin(items).take_until(Box::pin(async move {
            tokio::select! {
                () = drain.begun() => Refused::Stopped.into(),
                () = leader_lost, if requires_leader => no_leader(),
            }
        }));
        stream::poll_fn(move |context| {
            items.poll_next_unpin(context).map(|item| item.or_else(|| items.take_result().map(Err)))
        })
    }
}
