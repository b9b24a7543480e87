//! The phrases that one component writes and another looks for, where Kubernetes has no field but a message. They are
//! part of the protocol between releases: the text around them may change, and they may not.

/// Stands between the cause and the remedy in the Node conditions of wladm's checks.
pub const REMEDY_SEPARATOR: &str = ". Remedy: ";
/// Begins the reason of an access review that the revocation list has denied, and not an authorizer.
pub const REVOKED: &str = "a certificate of this user is revoked";

/// In a Service's events, which have one reason for all failures of its load balancer.
pub mod load_balancer {
    pub const NO_RANGE: &str = "has no --load-balancer-range";
    pub const OUTSIDE_RANGE: &str = "not in the load-balancer range";
    pub const IN_USE: &str = "in use by";
}
