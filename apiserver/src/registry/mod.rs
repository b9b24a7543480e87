//! The rules for stored objects: those of every kind ([`meta`], [`deletion`], [`subresources`]), and each kind's
//! [`strategy()`]. A kind that reads other objects or allocates something in the store also has a [`Hook`].

mod admin_access;
pub(crate) mod admission_configuration;
pub(crate) mod bounds;
mod claim_status;
pub(crate) mod crd;
pub(crate) mod deletion;
mod flow_control;
pub(crate) mod meta;
mod pod_certificates;
mod pods;
mod rbac;
mod services;
mod strategy;
pub(crate) mod subresources;
mod timestamps;

pub(crate) use claim_status::check as check_claim_status;
pub(crate) use pod_certificates::check as check_pod_certificate;
pub(crate) use services::{Repair, by_node_port};
pub(crate) use strategy::{Endpoint, Review, is_review, strategy};

use std::sync::Arc;

use api::Resource;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use serde_json::Value;

use crate::auth::Authorizer;
use crate::error::Error;
use crate::request::Request;
use crate::settings::ClusterArgs;
use crate::storage::{Caches, Index, Store};

/// Runs the hooks of kinds, and holds what they may use.
pub(crate) struct Registry {
    pub(crate) store: Store,
    pub(crate) caches: Arc<Caches>,
    pub(crate) authorizer: Arc<Authorizer>,
    pub(crate) services: ClusterArgs,
    /// The result of [`by_node_port`].
    pub(crate) by_node_port: Index,
}

impl Registry {
    /// Runs the kind's hook for one write attempt; `old` is `None` for a create (upstream's `BeginCreate`,
    /// `BeginUpdate`).
    pub(crate) async fn begin(
        &self,
        request: &Request,
        new: &mut Value,
        old: Option<&Value>,
    ) -> Result<Transaction, Error> {
        // Boxed, so that the writes of other kinds reserve no space for a hook.
        match strategy(&request.resource).hook {
            Some(Hook::AdminAccess) => admin_access::check(self, request, new, old).boxed().await?,
            Some(Hook::AdmissionConfiguration) => admission_configuration::check(request, new, old)?,
            Some(Hook::Escalation) => rbac::check(self, request, new, old).boxed().await?,
            Some(Hook::MandatorySpec) => flow_control::check(request, new)?,
            Some(Hook::Timestamps(set)) => set(new, old.unwrap_or(&Value::Null)),
            Some(Hook::Service) if request.subresource.is_empty() => {
                return services::assign(self, request, new, old).boxed().await;
            }
            Some(Hook::Service) | None => {}
        }
        Ok(Transaction::default())
    }

    /// Releases what a deleted object had allocated (upstream's `AfterDelete`).
    pub(crate) async fn deleted(&self, resource: &Resource, old: &Value) {
        if let Some(Hook::Service) = strategy(resource).hook {
            services::release(self, old).boxed().await;
        }
    }
}

/// What a hook allocated for a write. One of the two actions runs, once the outcome is known.
#[derive(Default)]
pub(crate) struct Transaction {
    /// After a successful write: releases what the object no longer uses.
    pub(crate) commit: Option<BoxFuture<'static, ()>>,
    /// After a failed write: releases what was allocated.
    pub(crate) revert: Option<BoxFuture<'static, ()>>,
}

impl Transaction {
    /// Commits or reverts. If the outcome is unknown, everything stays allocated until the repair loop runs.
    pub(crate) async fn finish(self, outcome: Result<bool, &Error>) {
        if outcome.is_err_and(Error::is_uncertain) {
            return;
        }
        let written = matches!(outcome, Ok(true));
        if let Some(action) = if written { self.commit } else { self.revert } {
            action.await;
        }
    }
}

/// Runs after defaults and mutating admission and before validation, once for each attempt at a write.
enum Hook {
    AdminAccess,
    AdmissionConfiguration,
    Escalation,
    MandatorySpec,
    Service,
    /// Takes the new object and the old one, which is null for a create.
    Timestamps(fn(&mut Value, &Value)),
}

#[cfg(test)]
mod tests {
    mod extreme;

    use super::*;
    use crate::storage::KvError;

    #[tokio::test]
    async fn nothing_is_released_after_an_uncertain_write() {
        let errors = [(KvError::Unavailable(String::new()), false), (KvError::Rejected(String::new()), true)];
        for (error, is_undone) in errors {
            let (sender, receiver) = tokio::sync::oneshot::channel();
            let revert = Some(async move { sender.send(()).unwrap() }.boxed());
            Transaction { commit: None, revert }.finish(Err(&error.into())).await;
            assert_eq!(receiver.await.is_ok(), is_undone);
        }
    }
}
