//! Who calls, and what they may do.

mod authenticate;
mod authorize;
mod certificates;
mod keys;
mod node;
mod oidc;
pub(crate) mod policy;
pub(crate) mod rbac;
pub(crate) mod references;
mod tokens;
mod webhook;

pub(crate) use authenticate::Authenticator;
pub(crate) use authorize::Authorizer;
pub(crate) use node::bound_volumes;
pub(crate) use tokens::{Bound, Claims, Reference};
