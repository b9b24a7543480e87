//! All controllers of a cluster in one leader-elected process: the counterpart of kube-controller-manager.
//!
//! - `controllers`: each has event handlers, a pure `plan`, and a `sync` that executes the plan
//! - `caches`, `context`, `setup`: shared informers, clients and workers
//! - `controller_ref`, `pod_control`, `history`: adoption, pod writes, ControllerRevisions
//! - `discovery`, `object_counts`: which resources are served, and when their objects come and go
//! - `live`: uncached reads before a destructive write
//! - `unknown_fields`, `kinds`: the fields and kinds that `k8s-openapi` lacks
//! - `steps`: keeps a sync going after a rejected write
//! - `pods`, `selection`: the cached form of a pod, and selectors as index lookups

mod annotations;
mod batch;
mod caches;
mod calls;
mod conditions;
mod context;
mod controller_ref;
mod controllers;
mod discovery;
mod flags;
mod history;
mod int_or_percent;
mod kinds;
mod live;
mod nodes;
mod object_counts;
mod object_meta;
mod pod_control;
mod pods;
mod selection;
mod setup;
mod steps;
mod taints;
mod template_hash;
#[cfg(test)]
mod tests;
mod token_signer;
mod unconfirmed;
mod unknown_fields;

use std::ffi::OsString;
use std::time::Duration;

use clap::{CommandFactory, FromArgMatches};
use client::kubeconfig::KubeconfigArgs;
use client::leader::{self, Election, LeaseOptions};
use client::{Client, Key, ServiceAccounts};
use flags::Flags;
use process::logging::LogArgs;
use process::{Drain, Health, OpsArgs};
use setup::Setup;
use tokio::runtime::Handle;

pub use federation::Connect;

#[cfg(test)]
#[global_allocator]
static ALLOCATOR: extremes::Allocator = extremes::Allocator;

/// How long running reconciles get to finish once shutdown has begun.
pub const DRAIN_LIMIT: Duration = Duration::from_secs(5);

/// A controller manager that is configured and has not started.
pub struct ControllerManager {
    flags: Flags,
    selected: Vec<&'static controllers::Controller>,
    lease: Option<LeaseOptions>,
    accounts: Option<ServiceAccounts>,
    connect: Option<Connect>,
}

impl ControllerManager {
    /// Reads a command line, the binary's name first. Exits the process on `--help` or a malformed flag.
    /// With `--use-service-account-credentials` it needs a tokio runtime.
    pub fn from_args(args: impl IntoIterator<Item = OsString>) -> anyhow::Result<Self> {
        let matches = Flags::command().get_matches_from(args);
        let flags = Flags::from_arg_matches(&matches)?;
        flags.features.check()?;
        flags.features.apply();
        process::zpages::init("kube-controller-manager", &[], &Flags::command(), &matches);
        flags.check()?;
        let accounts = || ServiceAccounts::new(&flags.api, "windlass-controller-manager");
        let lease = flags.leader.options("kube-controller-manager")?;
        Ok(Self {
            selected: controllers::select(&flags.controllers)?,
            lease: lease.map(|lease| {
                lease.resumable(!flags.has_remote_provider()).warm_standby(!flags.delay_cache_until_active)
            }),
            accounts: flags.use_service_account_credentials.then(accounts).transpose()?,
            connect: None,
            flags,
        })
    }

    /// Makes the clients for federation members with `connect` instead of over the network.
    pub fn connect_members_with(self, connect: Connect) -> Self {
        Self { connect: Some(connect), ..self }
    }

    /// The process-level flags: kubeconfig, health and metrics port, and logging.
    pub fn process_args(&self) -> (&KubeconfigArgs, &OpsArgs, &LogArgs) {
        (&self.flags.api, &self.flags.ops, &self.flags.log)
    }

    /// The flags of the HTTPS port for health and metrics.
    pub fn secure_port(&self) -> &client::secure_port::SecurePortArgs {
        &self.flags.secure_port
    }

    /// Runs the controllers, once elected, until the drain begins.
    /// A standby keeps the shared caches, unless `--delay-cache-until-active` is set.
    ///
    /// They run on `runtime`, with a client that was made on it. Busy controllers then delay neither the Lease nor
    /// health checks.
    pub fn start(
        self,
        client: Client,
        (runtime, worker): (Handle, Client),
        health: Health,
        drain: &Drain,
    ) -> Election {
        self.flags.warn();
        let (lease, running) = (self.lease.clone(), drain.clone());
        leader::start(client, lease, drain, |leader| async move {
            let _entered = runtime.enter();
            running
                .spawn_until_drain("leader", self.run(worker.fenced_like(&leader), health, running.clone()));
        })
    }

    async fn run(self, client: Client, health: Health, drain: Drain) {
        let synced = health.check("caches");
        let mut setup = Setup::new(client, self.flags, drain);
        if let Some(connect) = self.connect {
            setup.connect = connect;
        }
        for controller in self.selected {
            setup.client = match self.accounts.as_ref().zip(controller.account) {
                Some((accounts, name)) => {
                    accounts.client(&setup.shared_client, Key::new("kube-system", name))
                }
                None => setup.shared_client.clone(),
            };
            controller.add_to(&mut setup);
        }
        setup.start(|| synced.pass()).await;
    }
}
