//! The status that each Ingress and Gateway API object should have, as writes where it has another.

use client::{Key, PatchKind};
use serde_json::{Value, json};

use super::{Write, exposure};
use crate::routes::cluster::{Cluster, Custom, Kind};
use crate::routes::objects::Object;
use crate::routes::objects::core::Address;
use crate::routes::objects::gateway::{GROUP, Status};
use crate::routes::plan::gateway::{Condition, ListenerReport, Parent, Report};
use crate::routes::plan::{CONTROLLER, Classes};

/// What a Gateway's status may hold.
const MAX_ADDRESSES: usize = 16;

/// Gives our Ingresses `addresses`, and takes those that we wrote from one that has left our classes.
pub(crate) fn ingresses(cluster: &Cluster, addresses: &[Address]) -> Vec<Write> {
    let (classes, mut writes) = (Classes::of(cluster), Vec::new());
    for (key, ingress) in cluster.ingresses.iter() {
        let wanted = match classes.select(&ingress.body) {
            Some(_) => addresses,
            None if ingress.status.is_ours => &[],
            None => continue,
        };
        if *ingress.status.addresses != *wanted {
            let status = json!({"loadBalancer": {"ingress": Some(wanted).filter(|all| !all.is_empty())}});
            writes.extend(patch(cluster, Kind::Ingress, key, &ingress.version, &status));
        }
    }
    writes
}

/// The writes for Gateway API. `now` is the time of conditions that change.
pub(crate) fn gateway_api(
    cluster: &Cluster,
    report: &Report,
    has_load_balancer: bool,
    now: &str,
) -> Vec<Write> {
    let mut writer = Writer { cluster, has_load_balancer, now, writes: Vec::new() };
    for (key, (generation, accepted)) in &report.classes {
        writer.update(
            Custom::GatewayClass,
            key,
            cluster.gateway_classes.get(key),
            *generation,
            |stamp, present| json!({"conditions": stamp.conditions([accepted], &present["conditions"])}),
        );
    }
    for (key, (generation, accepted, listeners)) in &report.gateways {
        writer.update(Custom::Gateway, key, cluster.gateways.get(key), *generation, |stamp, present| {
            stamp.gateway(accepted, listeners, present)
        });
    }
    for (kind, store) in cluster.routes() {
        for (key, route) in store.iter() {
            let verdict = report.routes.get(&(kind, key.clone()));
            let (generation, parents) =
                verdict.map_or((route.generation, &[][..]), |(generation, all)| (*generation, all));
            writer.update(kind, key, Some(route), generation, |stamp, present| stamp.route(parents, present));
        }
    }
    writer.writes
}

fn patch(cluster: &Cluster, kind: Kind, key: &Key, version: &str, status: &Value) -> Option<Write> {
    let patch = json!({"metadata": {"resourceVersion": version}, "status": status});
    Write::new(cluster, kind, key, PatchKind::Merge, &patch).map(Write::on_status)
}

struct Writer<'a> {
    cluster: &'a Cluster,
    has_load_balancer: bool,
    now: &'a str,
    writes: Vec<Write>,
}

impl Writer<'_> {
    /// `make` gives the lists that we own, from the present status.
    fn update<B>(
        &mut self,
        kind: Custom,
        key: &Key,
        object: Option<&Object<B, Status>>,
        generation: i64,
        make: impl FnOnce(&Stamp<'_>, &Value) -> Value,
    ) {
        // A newer generation has a verdict on its way.
        let Some(object) = object.filter(|object| object.generation == generation) else { return };
        let present = object.status.value();
        let wanted = make(&Stamp { writer: self, generation }, &present);
        if wanted.as_object().into_iter().flatten().any(|(field, list)| items(list) != items(&present[field]))
        {
            self.writes.extend(patch(self.cluster, Kind::Custom(kind), key, &object.version, &wanted));
        }
    }
}

/// Renders the status of one object.
struct Stamp<'a> {
    writer: &'a Writer<'a>,
    generation: i64,
}

impl Stamp<'_> {
    fn gateway(&self, accepted: &Condition, listeners: &[ListenerReport], present: &Value) -> Value {
        let ports: Vec<_> = listeners.iter().filter(|one| one.is_served).map(|one| one.port).collect();
        let addresses = exposure::addresses(self.writer.cluster, self.writer.has_load_balancer, &ports);
        let problem = if ports.is_empty() {
            Some(("Invalid", "no listener is served".to_owned()))
        } else {
            addresses
                .is_empty()
                .then(|| ("AddressNotAssigned", "no replica serves it at an address yet".to_owned()))
        };
        let address = |address: &Address| match &address.ip {
            Some(ip) => json!({"type": "IPAddress", "value": ip}),
            None => json!({"type": "Hostname", "value": address.hostname}),
        };
        json!({
            "addresses": addresses.iter().take(MAX_ADDRESSES).map(address).collect::<Value>(),
            "conditions": self.conditions([accepted, &Condition::unless("Programmed", problem)], &present["conditions"]),
            "listeners": listeners.iter().map(|one| self.listener(one, present)).collect::<Value>(),
        })
    }

    fn listener(&self, listener: &ListenerReport, gateway: &Value) -> Value {
        let cluster = self.writer.cluster;
        let problem = if !listener.is_served {
            Some(("Invalid", "see the other conditions of the listener and the Gateway".to_owned()))
        } else if let Some(error) = exposure::bind_error(cluster, listener.port) {
            Some(("Pending", error))
        } else {
            let is_unbound = exposure::addresses(cluster, false, &[listener.port]).is_empty();
            is_unbound.then(|| ("Pending", "no replica has bound the port yet".to_owned()))
        };
        let programmed = Condition::unless("Programmed", problem);
        let present = items(&gateway["listeners"]).iter().find(|one| one["name"] == *listener.name);
        let present = present.map_or(&Value::Null, |one| &one["conditions"]);
        json!({
            "name": listener.name,
            "supportedKinds": listener.kinds.iter().map(|kind| json!({"group": GROUP, "kind": kind.name()})).collect::<Value>(),
            "attachedRoutes": listener.attached_routes,
            "conditions": self.conditions(listener.conditions.iter().chain([&programmed]), present),
        })
    }

    /// Entries stay where they are, so that two controllers do not reorder each other's for ever.
    fn route(&self, parents: &[Parent], present: &Value) -> Value {
        let mut all = items(&present["parents"]).to_vec();
        let is_ours = |entry: &Value| entry["controllerName"] == CONTROLLER;
        let references: Vec<_> = parents.iter().map(|(reference, _)| json!(reference)).collect();
        all.retain(|entry| !is_ours(entry) || references.contains(&entry["parentRef"]));
        for (reference, (_, conditions)) in references.iter().zip(parents) {
            let at = all.iter().position(|entry| is_ours(entry) && entry["parentRef"] == *reference);
            let conditions =
                self.conditions(conditions, at.map_or(&Value::Null, |at| &all[at]["conditions"]));
            let entry =
                json!({"parentRef": reference, "controllerName": CONTROLLER, "conditions": conditions});
            match at {
                Some(at) => all[at] = entry,
                None => all.push(entry),
            }
        }
        json!({"parents": all})
    }

    /// `present` with `ours` in the place of those of their types.
    fn conditions<'a>(&self, ours: impl IntoIterator<Item = &'a Condition>, present: &Value) -> Vec<Value> {
        let ours: Vec<_> = ours.into_iter().collect();
        let mut all = items(present).to_vec();
        // The only one that is absent rather than False.
        all.retain(|one| one["type"] != "PartiallyInvalid" || ours.iter().any(|own| one["type"] == own.kind));
        for own in ours {
            let status = if own.holds { "True" } else { "False" };
            let at = all.iter().position(|one| one["type"] == own.kind);
            let unchanged = at.map(|at| &all[at]).filter(|one| one["status"] == status);
            let since =
                unchanged.and_then(|one| one["lastTransitionTime"].as_str()).unwrap_or(self.writer.now);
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
