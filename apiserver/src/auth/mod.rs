//! Who calls, and what they may do.

mod access;
mod authenticate;
mod authorize;
mod certificates;
mod claims;
mod escalation;
mod impersonate;
mod keys;
mod node;
mod oidc;
pub(crate) mod policy;
pub(crate) mod rbac;
pub(crate) mod references;
mod tokens;
mod user;
mod webhook;

pub(crate) use access::Access;
pub(crate) use authenticate::Authenticator;
pub(crate) use authorize::Authorizer;
pub(crate) use claims::check as check_claim_status;
pub(crate) use escalation::check as check_escalation;
pub(crate) use impersonate::impersonate;
pub(crate) use node::bound_volumes;
pub(crate) use tokens::{Bound, Claims, Reference};
pub(crate) use user::User;
