//! Why the node does not run a pod.

/// Why the node does not run a pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rejection {
    /// As `OutOfcpu`.
    pub(crate) reason: String,
    /// The details.
    pub(crate) message: String,
}

impl Rejection {
    /// A rejection with the reason that `status.reason` and the event will show.
    pub(crate) fn new(reason: impl Into<String>, message: impl Into<String>) -> Self {
        Self { reason: reason.into(), message: message.into() }
    }
}

/// The reason of an evicted pod, and of one that is rejected under pressure.
pub(crate) const REASON: &str = "Evicted";
