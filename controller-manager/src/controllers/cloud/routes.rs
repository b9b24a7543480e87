//! Keeps a route to each node's pod CIDR in the provider's network. Upstream: `RouteController`
//! (`reconcileNodeRoutes`).
//!
//! Reads nodes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use client::{Change, Error, Next, Object, PatchKind, Target, WorkQueue};
use cloud::routes::{Route, Routes};
use ipnet::IpNet;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::json;
use tracing::warn;

use crate::context::Context;
use crate::live;
use crate::setup::Setup;
use crate::steps::{Steps, SyncError};

const NAME: &str = "node-route-controller";
const CONDITION: &str = "NetworkUnavailable";

pub(crate) fn register(setup: &mut Setup) {
    let is_on = setup.flags.allocate_node_cidrs && setup.flags.configure_cloud_routes;
    let Some(routes) = setup.cloud.routes.clone().filter(|_| is_on) else { return };
    let queue = WorkQueue::new();
    setup.watch(&queue, move |change: &Change<Node>, queue, _| {
        if change.old.as_deref().map(desired) != change.new.as_deref().map(desired) {
            queue.add(NAME);
        }
    });
    queue.add(NAME);
    let controller = Controller {
        ctx: setup.context("route_controller"),
        cluster: setup.flags.cluster_cidr.clone(),
        period: setup.flags.route_reconciliation_period,
        routes,
    };
    setup.workers(NAME, 1, &queue).sync_keys(|_, _| None, controller, Controller::sync);
}

fn desired(node: &Node) -> Vec<Route> {
    let ranges = node.spec.as_ref().and_then(|spec| spec.pod_cidrs.as_deref()).unwrap_or_default();
    let route =
        |range: &String| Some(Route { node_name: node.name().to_owned(), destination: range.parse().ok()? });
    ranges.iter().filter_map(route).collect()
}

/// The routes within the cluster CIDRs that no node needs. Routes outside them are left alone.
pub(super) fn surplus<'a>(
    present: &'a [Route],
    desired: &BTreeSet<Route>,
    cluster: &[IpNet],
) -> Vec<&'a Route> {
    let is_managed = |route: &Route| cluster.iter().any(|range| range.contains(&route.destination));
    present.iter().filter(|route| is_managed(route) && !desired.contains(route)).collect()
}

struct Controller {
    ctx: Context,
    cluster: Vec<IpNet>,
    period: Duration,
    routes: Arc<dyn Routes>,
}

impl Controller {
    async fn sync(self: Arc<Self>, _: &'static str) -> Result<Next, SyncError> {
        let listed = self
            .routes
            .list()
            .await
            .inspect_err(|error| warn!(%error, "cannot list the cloud provider's routes"));
        let Ok(present) = listed else { return Ok(Next::After(self.period)) };
        let nodes = self.ctx.caches.nodes.list();

        let mut steps = Steps::default();
        if !surplus(&present, &nodes.iter().flat_map(|node| desired(node)).collect(), &self.cluster)
            .is_empty()
        {
            let mut needed = BTreeSet::new();
            let visit = |node: Node| needed.extend(desired(&node));
            let listed =
                steps.record(live::scan(&self.ctx.client, &Target::of::<Node>(), "", visit).await)?;
            for route in listed.map(|()| surplus(&present, &needed, &self.cluster)).unwrap_or_default() {
                if let Err(error) = self.routes.delete(route).await {
                    warn!(destination = %route.destination, %error, "cannot delete a stale cloud route");
                }
            }
        }
        let present: BTreeSet<_> = present.into_iter().collect();
        let mut result = Ok(());
        for node in nodes.iter().filter(|node| !desired(node).is_empty()) {
            let mut is_routed = true;
            for route in desired(node).iter().filter(|route| !present.contains(route)) {
                is_routed &= self.create(node, route).await;
            }

            // A node whose status cannot be written must not keep later nodes from their routes.
            result = self.report(node, is_routed).await.and(result);
        }
        steps.record(result)?;
        steps.finish_with(Next::After(self.period))
    }

    /// Creates a node's route. Returns false, and records an event, if that fails.
    async fn create(&self, node: &Node, route: &Route) -> bool {
        // A node could otherwise draw any traffic of the provider's network to itself.
        let error = if self.cluster.iter().any(|range| range.contains(&route.destination)) {
            let Err(error) = self.routes.create(route).await else { return true };
            error.to_string()
        } else {
            "the pod CIDR is outside --cluster-cidr".to_owned()
        };
        let message =
            format!("Could not create route {} for node {}: {error}", route.destination, node.name());
        self.ctx.warn(node, "FailedToCreateRoute", message);
        false
    }

    async fn report(&self, node: &Node, is_routed: bool) -> Result<(), Error> {
        let (status, reason, message) = if is_routed {
            ("False", "RouteCreated", "RouteController created a route")
        } else {
            ("True", "NoRouteCreated", "RouteController failed to create a route")
        };
        let conditions = crate::nodes::conditions(node);
        if conditions.iter().any(|one| one.type_ == CONDITION && one.status == status) {
            return Ok(());
        }
        let now = Time(Timestamp::now());
        let condition = json!({
            "type": CONDITION, "status": status, "reason": reason, "message": message,
            "lastTransitionTime": now, "lastHeartbeatTime": now,
        });
        let patch = json!({"metadata": {"uid": node.uid()}, "status": {"conditions": [condition]}});
        live::ignore_not_found(self.ctx.patch_status(node, PatchKind::Strategic, &patch).await)
    }
}
