//! What callers may do: the authorizers in the order of the flags.

use anyhow::{Context, bail, ensure};

use super::access::{Access, Decision};
use super::impersonate::Habits;
use super::node::Nodes;
use super::rbac::Rbac;
use super::user::User;
use super::webhook::Webhook;
use crate::error::Error;
use crate::settings::AuthorizationArgs;
use crate::storage::Caches;

/// One of `--authorization-mode`.
enum Mode {
    Node,
    Rbac,
    Webhook(Box<Webhook>),
    AlwaysAllow,
    AlwaysDeny,
}

/// Asks each authorizer until one decides.
pub(crate) struct Authorizer {
    modes: Vec<Mode>,
    nodes: Nodes,
    pub(crate) rbac: Rbac,
    pub(super) habits: Habits,
}

impl Authorizer {
    /// Fails if the flags name an unknown mode, or a webhook by halves.
    pub(crate) fn new(flags: &AuthorizationArgs) -> anyhow::Result<Self> {
        const TOGETHER: &str =
            "--authorization-mode Webhook and --authorization-webhook-config-file go together";
        let mut webhook = Webhook::for_rights(flags)?;
        let mode = |name: &String| match name.as_str() {
            "Node" => Ok(Mode::Node),
            "RBAC" => Ok(Mode::Rbac),
            "Webhook" => Ok(Mode::Webhook(webhook.take().context(TOGETHER)?.into())),
            "AlwaysAllow" => Ok(Mode::AlwaysAllow),
            "AlwaysDeny" => Ok(Mode::AlwaysDeny),
            _ => bail!("--authorization-mode {name} is none of Node, RBAC, Webhook, AlwaysAllow, AlwaysDeny"),
        };
        let modes = flags.authorization_mode.iter().map(mode).collect::<Result<_, _>>()?;
        ensure!(webhook.is_none(), TOGETHER);
        Ok(Self { modes, nodes: Nodes::default(), rbac: Rbac::default(), habits: Habits::default() })
    }

    /// Whether the user may do it, and why or why not.
    pub(crate) async fn authorize(
        &self,
        caches: &Caches,
        user: &User,
        access: &Access,
    ) -> Result<Decision, Error> {
        if user.is_in("system:masters") {
            return Ok(Decision::allow(""));
        }
        let (mut reasons, mut failure) = (Vec::new(), None);
        for mode in &self.modes {
            let decision = match mode {
                Mode::Node => self.nodes.authorize(caches, user, access).await?,
                Mode::Rbac => self.rbac.authorize(caches, user, access).await?,
                // One that is down must not keep those after it from allowing.
                Mode::Webhook(webhook) => {
                    Box::pin(webhook.authorize(user, access)).await.unwrap_or_else(|error| {
                        failure = Some(error);
                        Decision::default()
                    })
                }
                Mode::AlwaysAllow => Decision::allow(""),
                Mode::AlwaysDeny => {
                    Decision { denied: true, ..Decision::no_opinion("Everything is forbidden.") }
                }
            };
            if decision.allowed || decision.denied {
                return Ok(decision);
            }
            reasons.push(decision.reason);
        }
        reasons.retain(|reason| !reason.is_empty());
        failure.map_or_else(|| Ok(Decision::no_opinion(reasons.join("\n"))), Err)
    }
}
