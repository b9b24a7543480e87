//! The union authorizer: the authorizers of `--authorization-mode` or `--authorization-config`, in order.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::rbac::v1::PolicyRule;
use process::Reloading;

use super::authorization_config::{self, Mode};
use super::node::NodeAuthorizer;
use super::rbac::Rbac;
use crate::error::{Error, aggregate};
use crate::request::{Access, User};
use crate::settings::AuthorizationArgs;
use crate::storage::Caches;

/// How long the rejection of a node's request waits for the caches.
const MAX_CACHE_WAIT: Duration = Duration::from_secs(3);

/// An authorizer's decision. Neither allowed nor denied means no opinion.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Decision {
    pub(crate) allowed: bool,
    /// An explicit denial: later authorizers are skipped.
    pub(crate) denied: bool,
    pub(crate) reason: String,
    /// Why webhooks failed. Never set if the request is allowed.
    pub(crate) error: Option<String>,
    /// Whether the Node authorizer has found no relationship between the node and the object.
    pub(super) is_unrelated: bool,
}

impl Decision {
    pub(super) fn allow(reason: impl Into<String>) -> Self {
        Self { allowed: true, ..Self::no_opinion(reason) }
    }

    pub(super) fn no_opinion(reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), ..Self::default() }
    }
}

/// Asks each authorizer until one decides.
pub(crate) struct Authorizer {
    modes: Reloading<Arc<[Mode]>>,
    nodes: NodeAuthorizer,
    rbac: Rbac,
    caches: Arc<Caches>,
}

impl Authorizer {
    /// Reads the files that the flags name.
    pub(crate) fn new(flags: &AuthorizationArgs, caches: Arc<Caches>) -> anyhow::Result<Self> {
        let modes = authorization_config::load(flags)?;
        Ok(Self { modes, nodes: NodeAuthorizer::default(), rbac: Rbac::default(), caches })
    }

    /// Whether `AlwaysAllow` is among the authorizers. No reload changes that.
    pub(crate) fn has_always_allow(&self) -> bool {
        self.modes.current().iter().any(|mode| matches!(mode, Mode::AlwaysAllow))
    }

    /// Fails with 403 unless the request is allowed.
    pub(crate) async fn require(&self, user: &User, access: &Access) -> Result<(), Error> {
        let decision = self.authorize(user, access).await?;
        if decision.allowed { Ok(()) } else { Err(access.rejection(user, &decision.reason)) }
    }

    /// Whether the user may `approve`, `sign` or `attest` for a signer, or for all signers of its domain.
    pub(crate) async fn may_use_signer(&self, user: &User, verb: &str, signer: &str) -> Result<bool, Error> {
        let domain = signer.split('/').next().unwrap_or_default();
        for name in [signer.to_owned(), format!("{domain}/*")] {
            let access = Access { name, ..Access::new(verb, "certificates.k8s.io", "*", "signers") };
            if self.authorize(user, &access).await?.allowed {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The RBAC rules that apply to the user in a namespace.
    pub(crate) async fn rules(&self, user: &User, namespace: &str) -> Result<Vec<PolicyRule>, Error> {
        self.rbac.rules(&self.caches, user, namespace).await
    }

    /// Authorizes a request. Fails with 500 if a webhook that failed might have allowed it.
    pub(crate) async fn authorize(&self, user: &User, access: &Access) -> Result<Decision, Error> {
        match self.decide(user, access).await? {
            Decision { error: Some(why), .. } => Err(Error::internal(why)),
            decision => Ok(decision),
        }
    }

    /// The decision together with the failures of webhooks. `system:masters` may do everything.
    pub(crate) async fn decide(&self, user: &User, access: &Access) -> Result<Decision, Error> {
        if user.is_in("system:masters") {
            return Ok(Decision::allow(""));
        }
        let (mut reasons, mut errors) = (Vec::new(), Vec::new());
        let mut is_unrelated = false;
        for mode in self.modes.current().iter() {
            let decision = match mode {
                Mode::Node => self.nodes.authorize(&self.caches, user, access).await?,
                Mode::Rbac => self.rbac.authorize(&self.caches, user, access).await?,
                Mode::Webhook(webhook) => Box::pin(webhook.authorize(user, access)).await,
                Mode::AlwaysAllow => Decision::allow(""),
                Mode::AlwaysDeny => {
                    Decision { denied: true, ..Decision::no_opinion("Everything is forbidden.") }
                }
            };
            if decision.allowed || decision.denied {
                return Ok(decision);
            }
            is_unrelated |= decision.is_unrelated;
            reasons.push(decision.reason);
            errors.extend(decision.error);
        }
        if is_unrelated {
            // The node may have seen its pod through another API server.
            let pods = self.caches.of("", "pods").await?;
            let _ = Box::pin(tokio::time::timeout(MAX_CACHE_WAIT, self.caches.fresh(&pods.resource))).await;
            if self.nodes.authorize(&self.caches, user, access).await?.allowed {
                return Ok(Decision::allow(""));
            }
        }
        reasons.retain(|reason| !reason.is_empty());
        Ok(Decision { error: aggregate(errors), ..Decision::no_opinion(reasons.join("\n")) })
    }
}
