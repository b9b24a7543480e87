//! Decides whether a fault explains a failed request.

use std::ops::Range;
use std::time::Duration;

use super::schedule::{Fault, is_control_plane};

/// Where a request goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Destination {
    /// The API server of this host.
    Api(&'static str),
    /// A Service of type LoadBalancer.
    Service,
    /// An Ingress.
    Ingress,
    /// An HTTPRoute.
    Gateway,
}

/// Whether the request overlaps a fault that can affect it. A fault lasts until the cluster has converged.
pub fn may_fail(to: Destination, request: &Range<Duration>, faults: &[(Range<Duration>, Fault)]) -> bool {
    let overlaps = |time: &Range<Duration>| time.start <= request.end && request.start <= time.end;
    faults.iter().any(|(time, fault)| overlaps(time) && affects(*fault, to))
}

fn affects(fault: Fault, to: Destination) -> bool {
    match (fault, to) {
        (Fault::Cut(host, _) | Fault::Stop(host, _), Destination::Api(_)) => is_control_plane(host),
        (Fault::Cut(..) | Fault::Stop(..), _) => true,
        (Fault::Kill(_, "store"), Destination::Api(_)) => true,
        (Fault::Kill(host, "apiserver"), Destination::Api(server)) => host == server,
        (Fault::Kill(_, "ingress"), Destination::Ingress | Destination::Gateway) => true,
        (Fault::Kill(..) | Fault::MoveLeaders, _) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_fault_at_its_time_and_on_its_path_explains_a_failure() {
        let seconds = |range: Range<u64>| Duration::from_secs(range.start)..Duration::from_secs(range.end);
        let cut = Fault::Cut("worker1", Duration::ZERO);
        for (fault, to, request, expected) in [
            (cut, Destination::Service, 5..11, true),
            (cut, Destination::Service, 19..30, true),
            (cut, Destination::Service, 5..9, false),
            (cut, Destination::Service, 21..22, false),
            (cut, Destination::Api("cp1"), 11..12, false),
            (Fault::Kill("cp1", "apiserver"), Destination::Api("cp1"), 11..12, true),
            (Fault::Kill("cp1", "apiserver"), Destination::Api("cp2"), 11..12, false),
            (Fault::Kill("worker1", "kubelet"), Destination::Ingress, 11..12, false),
        ] {
            let found = may_fail(to, &seconds(request.clone()), &[(seconds(10..20), fault)]);
            assert_eq!(found, expected, "{fault:?} {to:?} {request:?}");
        }
    }
}
