//! What a kind needs beyond the pure rules of its `api::resource::Strategy`: hooks that read other
//! objects or claim something in the store, as cluster addresses and node ports for Services.
//!
//! A kind with such needs has a file here that implements [`Hook`], and a line in [`hook`].

mod admin_access;
mod flows;
mod services;
mod times;

use api::Resource;
use futures_util::future::{BoxFuture, FutureExt, ready};
use serde_json::Value;

use crate::error::Error;
use crate::state::State;

/// The write that a hook is part of.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Call<'a> {
    pub(crate) resource: &'a Resource,
    /// Empty for the object itself.
    pub(crate) subresource: &'a str,
    /// Claim nothing in the store, only compute.
    pub(crate) dry_run: bool,
}

/// What a hook claimed for a write. One of the two runs, when the write's fate is known.
#[derive(Default)]
pub(crate) struct Claim {
    /// The write happened: let go of what the object no longer uses.
    pub(crate) keep: Option<BoxFuture<'static, ()>>,
    /// The write failed: give back what was claimed.
    pub(crate) undo: Option<BoxFuture<'static, ()>>,
}

impl Claim {
    /// Nothing was claimed.
    pub(crate) fn none() -> Self {
        Self::default()
    }

    /// Ends the claim by whether the object was written. If nobody knows, all stays claimed until the repair looks.
    pub(crate) async fn settle(self, outcome: Result<bool, &Error>) {
        if outcome.is_err_and(Error::is_uncertain) {
            return;
        }
        let written = matches!(outcome, Ok(true));
        if let Some(action) = if written { self.keep } else { self.undo } {
            action.await;
        }
    }
}

/// Hooks of a kind. They run after defaults and mutating admission and before validation, once for each attempt at
/// the write.
pub(crate) trait Hook: Send + Sync {
    /// Fills in and claims what a new object needs.
    fn create<'a>(
        &'a self,
        _state: &'a State,
        _call: Call<'a>,
        _new: &'a mut Value,
    ) -> BoxFuture<'a, Result<Claim, Error>> {
        ready(Ok(Claim::none())).boxed()
    }

    /// The same for a changed object.
    fn update<'a>(
        &'a self,
        _state: &'a State,
        _call: Call<'a>,
        _new: &'a mut Value,
        _old: &'a Value,
    ) -> BoxFuture<'a, Result<Claim, Error>> {
        ready(Ok(Claim::none())).boxed()
    }

    /// The object is gone from the store: let go of what it had.
    fn deleted<'a>(&'a self, _state: &'a State, _old: &'a Value) -> BoxFuture<'a, ()> {
        ready(()).boxed()
    }
}

/// The hook of a kind, if it has one. `resource` may be any served version of it.
pub(crate) fn hook(resource: &Resource) -> Option<&'static dyn Hook> {
    match (resource.group.as_str(), resource.kind.as_str()) {
        ("", "Service") => Some(&services::Services),
        ("resource.k8s.io", "ResourceClaim" | "ResourceClaimTemplate") => Some(&admin_access::AdminAccess),
        ("flowcontrol.apiserver.k8s.io", _) => Some(&flows::Flows),
        ("", "PersistentVolume")
        | ("certificates.k8s.io", "CertificateSigningRequest")
        | ("resource.k8s.io", "ResourceSlice") => Some(&times::Times),
        _ => None,
    }
}

/// Starts what the hooks need to run by themselves, as repairing claims that lost their object.
pub(crate) fn start(state: &std::sync::Arc<State>) {
    services::start(state);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::KvError;

    #[tokio::test]
    async fn nothing_is_given_back_for_a_write_that_may_have_happened() {
        let errors = [(KvError::Unavailable(String::new()), false), (KvError::Refused(String::new()), true)];
        for (error, is_undone) in errors {
            let (tell, told) = tokio::sync::oneshot::channel();
            let undo = Some(async move { tell.send(()).unwrap() }.boxed());
            Claim { keep: None, undo }.settle(Err(&error.into())).await;
            assert_eq!(told.await.is_ok(), is_undone);
        }
    }
}
