//! Computes the status of each Ingress and Gateway API object, and the patches for those that differ.

use client::{Key, PatchKind};
use serde_json::{Value, json};

use super::{Write, exposure, features, gateway_services};
use crate::routes::cluster::{Cluster, GatewayApiKind, Kind};
use crate::routes::objects::Object;
use crate::routes::objects::core::Address;
use crate::routes::objects::gateway::{GROUP, Status};
use crate::routes::plan::gateway::{
    Condition, INSECURE_MODE, ListenerReport, NO_LISTENER_SETS, Parent, Problem, Report,
};
use crate::routes::plan::{CONTROLLER, Classes, Scope};

/// The most addresses that a Gateway's status may hold.
const MAX_ADDRESSES: usize = 16;

/// Publishes `addresses` in the served Ingresses, and withdraws them from an Ingress that has moved to another class.
pub(crate) fn ingresses(cluster: &Cluster, addresses: &[Address], scope: &Scope) -> Vec<Write> {
    let (classes, mut writes) = (Classes::of(cluster), Vec::new());
    for (key, ingress) in scope.select(None, &cluster.ingresses) {
        let desired = match classes.select(&ingress.body) {
            Some(_) => addresses,
            None if ingress.status.is_managed => &[],
            None => continue,
        };
        if *ingress.status.addresses != *desired {
            let status = json!({"loadBalancer": {"ingress": Some(desired).filter(|all| !all.is_empty())}});
            writes.extend(patch(cluster, Kind::Ingress, key, &ingress.version, &status));
        }
    }
    writes
}

/// The status patches for Gateway API objects. `now` is the transition time of conditions that change.
pub(crate) fn gateway_api(
    cluster: &Cluster,
    report: &Report,
    has_load_balancer: bool,
    now: &str,
    scope: &Scope,
) -> Vec<Write> {
    let mut writer =
        Writer { cluster, has_load_balancer, is_dedicated: report.is_dedicated, now, writes: Vec::new() };
    for (key, class) in scope.select(Some(GatewayApiKind::GatewayClass), &cluster.gateway_classes) {
        let Some((generation, accepted)) = report.classes.get(key) else { continue };
        writer.update(GatewayApiKind::GatewayClass, key, class, *generation, |renderer, present| {
            renderer.class(accepted, present)
        });
    }

    for (key, gateway) in scope.select(Some(GatewayApiKind::Gateway), &cluster.gateways) {
        let Some((generation, accepted, listeners)) = report.gateways.get(key) else { continue };
        writer.update(GatewayApiKind::Gateway, key, gateway, *generation, |renderer, present| {
            renderer.gateway(key, accepted, report.insecure.get(key), listeners, present)
        });
    }

    let rejected = ["Accepted", "Programmed"]
        .map(|kind| Condition::unless(kind, Some(("NotAllowed", NO_LISTENER_SETS.to_owned()))));
    for (key, set) in scope.select(Some(GatewayApiKind::ListenerSet), &cluster.listener_sets) {
        let Some(generation) = report.listener_sets.get(key) else { continue };
        writer.update(
            GatewayApiKind::ListenerSet,
            key,
            set,
            *generation,
            |renderer, present| json!({"conditions": renderer.conditions(&rejected, &present["conditions"])}),
        );
    }

    for (kind, store) in cluster.routes() {
        for (key, route) in scope.select(Some(kind), store) {
            let result = report.routes.get(&(kind, key.clone()));
            let (generation, parents) =
                result.map_or((route.generation, &[][..]), |(generation, all)| (*generation, all));
            writer.update(kind, key, route, generation, |renderer, present| {
                renderer.parents(["parents", "parentRef"], parents, present)
            });
        }
    }

    let kind = GatewayApiKind::BackendTlsPolicy;
    for (key, policy) in cluster.tls_policies.iter().flat_map(|store| scope.select(Some(kind), store)) {
        let Some((generation, ancestors)) = report.tls_policies.get(key) else { continue };
        writer.update(kind, key, policy, *generation, |renderer, present| {
            renderer.parents(["ancestors", "ancestorRef"], ancestors, present)
        });
    }
    writer.writes
}

fn patch(cluster: &Cluster, kind: Kind, key: &Key, version: &str, status: &Value) -> Option<Write> {
    let patch = json!({"metadata": {"resourceVersion": version}, "status": status});
    Write::new(cluster, kind, key, PatchKind::Merge, &patch)
        .filter(|_| !cluster.is_template(key))
        .map(Write::on_status)
}

struct Writer<'a> {
    cluster: &'a Cluster,
    has_load_balancer: bool,
    is_dedicated: bool,
    now: &'a str,
    writes: Vec<Write>,
}

impl Writer<'_> {
    /// Queues a patch if the status differs. `make` computes this controller's lists from the current status.
    fn update<B>(
        &mut self,
        kind: GatewayApiKind,
        key: &Key,
        object: &Object<B, Status>,
        generation: i64,
        make: impl FnOnce(&StatusRenderer<'_>, &Value) -> Value,
    ) {
        // The conditions of a newer generation come with the next table.
        if object.generation != generation {
            return;
        }

        let present = object.status.value();
        let desired = make(&StatusRenderer { writer: self, generation }, &present);
        if desired
            .as_object()
            .into_iter()
            .flatten()
            .any(|(field, list)| items(list) != items(&present[field]))
        {
            self.writes.extend(patch(self.cluster, Kind::GatewayApi(kind), key, &object.version, &desired));
        }
    }
}

/// Renders the status of one object.
struct StatusRenderer<'a> {
    writer: &'a Writer<'a>,
    generation: i64,
}

impl StatusRenderer<'_> {
    fn class(&self, accepted: &Condition, present: &Value) -> Value {
        let mut status = json!({"conditions": self.conditions([accepted], &present["conditions"])});
        if self.writer.cluster.stores_features() {
            status["supportedFeatures"] = features::supported(self.writer.is_dedicated);
        }
        status
    }

    fn addresses(&self, gateway: &Key, listeners: &[ListenerReport]) -> (Vec<Address>, Option<Problem>) {
        if self.writer.is_dedicated {
            return gateway_services::addresses(self.writer.cluster, gateway, listeners);
        }
        let ports: Vec<_> = listeners.iter().filter_map(ListenerReport::served_port).collect();
        let addresses = exposure::addresses(self.writer.cluster, self.writer.has_load_balancer, &ports);
        let problem = addresses
            .is_empty()
            .then(|| ("AddressNotAssigned", "no replica serves it at an address yet".to_owned()));
        (addresses, problem)
    }

    fn gateway(
        &self,
        key: &Key,
        accepted: &Condition,
        insecure: Option<&Condition>,
        listeners: &[ListenerReport],
        present: &Value,
    ) -> Value {
        let (addresses, mut problem) = self.addresses(key, listeners);
        if !listeners.iter().any(|listener| listener.is_served) {
            problem = Some(("Invalid", "no listener is served".to_owned()));
        }
        let address = |address: &Address| match &address.ip {
            Some(ip) => json!({"type": "IPAddress", "value": ip}),
            None => json!({"type": "Hostname", "value": address.hostname}),
        };
        let programmed = Condition::unless("Programmed", problem);
        json!({
            "addresses": addresses.iter().take(MAX_ADDRESSES).map(address).collect::<Value>(),
            "conditions": self.conditions([accepted, &programmed].into_iter().chain(insecure), &present["conditions"]),
            "listeners": listeners.iter().map(|listener| self.listener(listener, present)).collect::<Value>(),
        })
    }

    fn listener(&self, listener: &ListenerReport, gateway: &Value) -> Value {
        let cluster = self.writer.cluster;
        let problem = if !listener.is_served {
            Some(("Invalid", "see the other conditions of the listener and the Gateway".to_owned()))
        } else if let Some(error) = listener.host_port().and_then(|port| exposure::bind_error(cluster, port))
        {
            Some(("Pending", error))
        } else {
            let is_unbound = exposure::serving(cluster, listener.host_port().as_slice()).is_empty();
            is_unbound.then(|| ("Pending", "no replica has bound the port yet".to_owned()))
        };
        let programmed = Condition::unless("Programmed", problem);
        let present = items(&gateway["listeners"]).iter().find(|status| status["name"] == *listener.name);
        let present = present.map_or(&Value::Null, |status| &status["conditions"]);
        json!({
            "name": listener.name,
            "supportedKinds": listener.kinds.iter().map(|kind| json!({"group": GROUP, "kind": kind.name()})).collect::<Value>(),
            "attachedRoutes": listener.attached_routes,
            "conditions": self.conditions(listener.conditions.iter().chain([&programmed]).chain(&listener.overlap), present),
        })
    }

    /// The status of a route or policy, given the names of its list and of an entry's reference. Entries keep their
    /// position, so that two controllers do not reorder each other's for ever.
    fn parents(&self, [list, field]: [&str; 2], parents: &[Parent], present: &Value) -> Value {
        let mut all = items(&present[list]).to_vec();
        let is_own_entry = |entry: &Value| entry["controllerName"] == CONTROLLER;
        let references: Vec<_> = parents.iter().map(|(reference, _)| json!(reference)).collect();
        all.retain(|entry| !is_own_entry(entry) || references.contains(&entry[field]));
        for (reference, (_, conditions)) in references.iter().zip(parents) {
            let at = all.iter().position(|entry| is_own_entry(entry) && entry[field] == *reference);
            let conditions =
                self.conditions(conditions, at.map_or(&Value::Null, |at| &all[at]["conditions"]));
            let entry = json!({field: reference, "controllerName": CONTROLLER, "conditions": conditions});
            match at {
                Some(at) => all[at] = entry,
                None => all.push(entry),
            }
        }
        json!({list: all})
    }

    /// Merges `own_conditions` into `present`, replacing those of the same type.
    fn conditions<'a>(
        &self,
        own_conditions: impl IntoIterator<Item = &'a Condition>,
        present: &Value,
    ) -> Vec<Value> {
        let own_conditions: Vec<_> = own_conditions.into_iter().collect();
        let mut all = items(present).to_vec();
        // These conditions are absent rather than False.
        all.retain(|existing| {
            !matches!(
                existing["type"].as_str(),
                Some("PartiallyInvalid" | "OverlappingTLSConfig" | INSECURE_MODE)
            ) || own_conditions.iter().any(|own| existing["type"] == own.kind)
        });
        for own in own_conditions {
            let status = if own.holds { "True" } else { "False" };
            let at = all.iter().position(|existing| existing["type"] == own.kind);
            let unchanged = at.map(|at| &all[at]).filter(|existing| existing["status"] == status);
            let since = unchanged
                .and_then(|existing| existing["lastTransitionTime"].as_str())
                .unwrap_or(self.writer.now);
            let condition = json!({
                "type": own.kind, "status": status, "reason": own.reason, "message": own.message,
                "observedGeneration": self.generation, "lastTransitionTime": since,
            });
            match at {
                Some(at) => all[at] = condition,
                None => all.push(condition),
            }
        }
        all
    }
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}
