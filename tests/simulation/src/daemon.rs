//! The real controller manager and scheduler, under a supervisor that stops, kills and restarts them.

use std::sync::Arc;

use client::Client;
use client::leader::LeaseOptions;
use futures_util::FutureExt;
use process::{Drain, Health};
use tokio::runtime::Handle;
use windlass_controller_manager::ControllerManager;

use crate::clock::Clock;
use crate::cluster::Cluster;
use crate::network::{Link, MAX_LATENCY};
use crate::random::{between, millis, pause};
use crate::scenarios::Scenario;
use crate::server::Actor;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Component {
    Controllers,
    Scheduler,
}

impl Component {
    /// The name of its Lease in kube-system.
    pub(crate) fn lease(self) -> &'static str {
        match self {
            Self::Controllers => "kube-controller-manager",
            Self::Scheduler => "kube-scheduler",
        }
    }
}

/// Keeps one replica of a component running. While faults are on it is disturbed at intervals of up to
/// `max_fault_interval` milliseconds.
pub(crate) async fn supervise(
    cluster: Cluster,
    scenario: &Scenario,
    component: Component,
    clock: Clock,
    max_fault_interval: u32,
) {
    let mut is_down = cluster.outage().subscribe();
    loop {
        let _ = is_down.wait_for(|is_down| !is_down).await;
        let link = Link::new(&cluster, Actor::Daemon(component, cluster.next_process()));
        let client = Client::over(Arc::new(link.clone())).expect("a transport needs no configuration");
        let workers = (Handle::current(), client.clone());
        let drain = Drain::new();
        let drain_limit = clock.run(|| match component {
            Component::Controllers => {
                let own = link.clone();
                let connect =
                    move |config: &client::Config| Client::over(Arc::new(own.to_member(&config.server)));
                let manager = controller_manager(scenario).connect_members_with(Arc::new(connect));
                manager.start(client, workers, Health::new(), &drain);
                windlass_controller_manager::DRAIN_LIMIT
            }
            Component::Scheduler => {
                let lease = scenario.elects.then(|| LeaseOptions::named(windlass_scheduler::LEASE));
                let config = windlass_scheduler::Config::default();
                let autoscaler = windlass_scheduler::AutoscalerArgs::default();
                windlass_scheduler::start(client, workers, lease, config, autoscaler, Health::new(), &drain);
                windlass_scheduler::DRAIN_LIMIT
            }
        });
        tokio::select! {
            () = drain.draining() => {}
            () = is_down.wait_for(|is_down| *is_down).map(drop) => {
                link.close();
                drain.begin();
            }
            () = disturb(&cluster, &link, max_fault_interval) => drain.begin(),
        }
        tokio::time::sleep(drain_limit).await;
        link.close();
        // Without an election, only this keeps the last requests of one process apart from the next one's.
        pause(MAX_LATENCY..MAX_LATENCY + 500).await;
    }
}

fn controller_manager(scenario: &Scenario) -> ControllerManager {
    let names = scenario.controllers.iter().map(|name| format!("--controllers={name}-controller"));
    let elects = format!("--leader-elect={}", scenario.elects);
    let args = ["simulated", "--kubeconfig=unread", &elects].map(str::to_owned).into_iter().chain(names);
    ControllerManager::from_args(args.map(Into::into)).expect("scenarios name controllers that exist")
}

/// Returns when the process is to end.
async fn disturb(cluster: &Cluster, link: &Link, max_fault_interval: u32) {
    let note = |fault| cluster.server().report.fault(fault, format_args!("{:?}", link.actor));
    loop {
        pause(0..max_fault_interval).await;
        match between(0..4) {
            _ if !cluster.has_faults() => {}
            0 => {
                note("partition");
                link.partition(millis(1000..20_000));
            }
            1 => {
                note("crash");
                return link.close();
            }
            _ => return note("shutdown"),
        }
    }
}
