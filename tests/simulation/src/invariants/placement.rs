//! What must hold in the end across a federation: members have what the policy says, the hub reports their sums, and
//! exported Services are imported.

use std::collections::BTreeSet;

use serde_json::Value;

use super::convergence::ready_endpoints;
use super::federation::{Federation, Member, is_template, is_workload};
use super::{CheckResult, Violation};
use crate::object::Fields;
use crate::server::Store;

const IMPORT_NAME: &str = "multicluster.kubernetes.io/service-name";

pub(super) fn check(federation: &Federation<'_>) -> Result<(), Violation> {
    let hub = federation.hub;
    for template in hub.everything().filter(|object| is_template(hub, object)) {
        let outcome = match template.kind() {
            "Service" | "ServiceExport" => duplicated(federation, template),
            _ if is_workload(template) => divided(federation, template).and(summed(federation, template)),
            _ => Ok(()),
        };
        outcome.map_err(|why| ("placement", format!("{} {why}", template.title())))?;
    }
    for member in federation.reachable() {
        let failed = |invariant| move |why| (invariant, format!("{}: {why}", member.name));
        let mut own = member.store.everything().filter(|object| federation.is_own(object));
        own.try_for_each(|copy| wanted(federation, member, copy)).map_err(failed("placement"))?;
        imported(federation, member).map_err(failed("imports"))?;
    }
    Ok(())
}

/// The object of the same kind and name.
fn counterpart<'a>(store: &'a Store, object: &Value) -> Option<&'a Value> {
    store.get(object.kind(), object.namespace(), object.name())
}

/// The policy of an object's namespace. Scenarios have at most one, which selects everything and names its members.
fn policy<'a>(hub: &'a Store, object: &Value) -> Option<&'a Value> {
    hub.all("PlacementPolicy").find(|policy| policy.namespace() == object.namespace())
}

fn is_target(hub: &Store, object: &Value, member: &Member<'_>) -> bool {
    policy(hub, object)
        .is_some_and(|policy| policy.spec("clusters")["names"].items().iter().any(|one| one == member.name))
}

fn duplicated(federation: &Federation<'_>, template: &Value) -> CheckResult {
    for member in federation.reachable().filter(|member| is_target(federation.hub, template, member)) {
        require!(counterpart(member.store, template).is_some(), "is missing in {}", member.name);
    }
    Ok(())
}

fn divided(federation: &Federation<'_>, template: &Value) -> CheckResult {
    let Some(policy) = policy(federation.hub, template) else { return Ok(()) };
    let targets: Vec<_> =
        federation.reachable().filter(|one| is_target(federation.hub, template, one)).collect();
    let replicas = |member: &&Member<'_>| {
        counterpart(member.store, template).map_or(0, |copy| copy.spec("replicas").number())
    };
    let weight = |member: &&Member<'_>| {
        let mut weights = policy.spec("replicas")["weights"].items().iter();
        weights.find(|one| one["cluster"] == member.name).map_or(1, |one| one["weight"].number())
    };
    let (total, weights) = (template.spec("replicas").number(), targets.iter().map(weight).sum::<usize>());
    let strategy = policy.spec("replicas")["strategy"].text();
    for member in &targets {
        let is_fair = match strategy {
            "Duplicate" => replicas(member) == total,
            // Less than one replica from the exact share.
            "Weighted" => (replicas(member) * weights).abs_diff(total * weight(member)) < weights,
            _ => true,
        };
        require!(is_fair, "has {} of {total} replicas in {}, by {strategy}", replicas(member), member.name);
    }
    let placed: usize = targets.iter().map(replicas).sum();
    require!(strategy == "Duplicate" || placed == total, "has {placed} of {total} replicas");
    require!(
        template.status("observedGeneration") == template.meta("generation"),
        "reports an old generation"
    );
    Ok(())
}

/// Duplicated replicas are reported per member, and in the end all members agree.
fn summed(federation: &Federation<'_>, template: &Value) -> CheckResult {
    let is_duplicated =
        policy(federation.hub, template).is_some_and(|it| it.spec("replicas")["strategy"] == "Duplicate");
    for count in ["replicas", "updatedReplicas", "readyReplicas", "availableReplicas"] {
        let copies = federation.reachable().filter_map(|member| counterpart(member.store, template));
        let counts = copies.map(|copy| copy.status(count).number());
        let sum = if is_duplicated { counts.min().unwrap_or(0) } else { counts.sum() };
        require!(
            template.status(count).number() == sum,
            "reports {count} {}, not {sum}",
            template.status(count)
        );
    }
    Ok(())
}

/// An object that the hub has sent is still wanted there, equals its template, and has the ConfigMap that it names.
fn wanted(federation: &Federation<'_>, member: &Member<'_>, copy: &Value) -> CheckResult {
    let (hub, title) = (federation.hub, copy.title());
    let fields: &[&str] = match copy.kind() {
        _ if !copy.label(IMPORT_NAME).is_empty() => return Ok(()),
        _ if is_workload(copy) => &["/spec/template"],
        "ConfigMap" => &["/data"],
        "Service" => &["/spec/selector", "/spec/ports/0/port"],
        "ServiceExport" => &[],
        _ => return Ok(()),
    };
    let template = counterpart(hub, copy).filter(|template| is_target(hub, template, member));
    let template = template.ok_or_else(|| format!("{title} is left over"))?;
    for field in fields {
        require!(
            copy.pointer(field) == template.pointer(field),
            "{title} differs from its template in {field}"
        );
    }
    let is_needed = |name: &str| {
        let names = |one: &Value| {
            one["spec"]["template"].spec("containers")[0]["envFrom"][0]["configMapRef"]["name"] == name
        };
        hub.everything().any(|one| one.namespace() == copy.namespace() && names(one))
    };
    require!(copy.kind() != "ConfigMap" || is_needed(copy.name()), "{title} is left over");
    for map in hub.all("ConfigMap").filter(|map| is_workload(copy) && map.namespace() == copy.namespace()) {
        require!(counterpart(member.store, map).is_some(), "{title} lacks {}", map.title());
    }
    Ok(())
}

/// Scenarios export one Service. A member's derived Service leads to its own pods and to the others' load balancers.
fn imported(federation: &Federation<'_>, member: &Member<'_>) -> CheckResult {
    let store = member.store;
    let exporters: Vec<_> =
        federation.members.iter().filter_map(|one| Some((one, exported(one.store)?))).collect();
    let derived = store.all("Service").find(|service| !service.label(IMPORT_NAME).is_empty());
    let import = store.all("ServiceImport").next();
    let Some((_, first)) =
        exporters.first().filter(|(_, first)| store.get("Namespace", "", first.namespace()).is_some())
    else {
        require!(derived.or(import).is_none(), "imports what nobody exports");
        return Ok(());
    };
    let (derived, import) =
        derived.zip(import).ok_or_else(|| format!("does not import {}", first.title()))?;
    require!(import.spec("ips") == derived.spec("clusterIPs"), "imports at {}", import.spec("ips"));
    let named: Vec<_> = import.status("clusters").items().iter().map(|one| one["cluster"].text()).collect();
    require!(named.iter().eq(exporters.iter().map(|(one, _)| &one.name)), "imports from {named:?}");

    let serving = exporters.iter().filter(|(other, _)| {
        other.name != member.name
            && !other.is_cut_off
            && other.store.all("Pod").any(|pod| pod.is_available(0))
    });
    let serving: BTreeSet<_> =
        serving.map(|(_, service)| service.status("loadBalancer")["ingress"][0]["ip"].text()).collect();
    let listed = ready_endpoints(store, derived, "federation.windlass.dev");
    require!(listed == serving, "imports the endpoints {listed:?}, not {serving:?}");
    let own = exported(store);
    require!(
        own.map_or(&Value::Null, |own| &own.spec("selector")["app"]) == &derived.spec("selector")["app"],
        "selects {} for its import",
        derived.spec("selector")
    );
    for export in store.all("ServiceExport") {
        require!(
            export.condition("Ready").is_some() == own.is_some(),
            "reports {}",
            export.status("conditions")
        );
    }
    Ok(())
}

/// The Service that a member exports.
fn exported(store: &Store) -> Option<&Value> {
    let export = store.all("ServiceExport").next()?;
    store.get("Service", export.namespace(), export.name())
}
