//! A plan that follows changes must equal a fresh one, and its work must not grow with the objects that stay the same.

mod generator;

use std::collections::BTreeMap;
use std::time::Duration;

use client::Key;
use rand::RngExt;
use tokio::time::Instant;

use self::generator::{Generator, Step};
use super::*;
use crate::routes::leader::Leader;
use crate::routes::objects::referenced::{Content, Referent};
use crate::routes::options::Role;
use crate::routes::plan::{Changes, Settings};
use crate::routes::publish::problems::Problems;
use crate::routes::state::{State, Unpublished};

const SEEDS: u64 = 9;
const ROUNDS: usize = 80;

/// The classes and CRDs, and a replica that gives every object an address.
const START: &str = "
{kind: IngressClass, metadata: {name: windlass, annotations: {ingressclass.kubernetes.io/is-default-class: 'true'}},
 spec: {controller: windlass.dev/ingress}}
---
{kind: GatewayClass, metadata: {name: ours}, spec: {controllerName: windlass.dev/ingress}}
---
{kind: EndpointSlice, ports: [{port: 80}, {port: 443}], endpoints: [{addresses: [192.0.2.1], nodeName: cp}],
 metadata: {namespace: windlass-ingress, name: cp, labels: {kubernetes.io/service-name: windlass-ingress}}}";

/// The builder's and the leader's steps, without their tasks.
struct Controller {
    state: State,
    leader: Leader,
    problems: Problems,
    is_exclusive: bool,
    is_stale: bool,
    now: Instant,
}

#[test]
fn a_plan_and_its_writes_equal_fresh_ones_after_each_change() {
    let seeds = std::env::var("WINDLASS_SEEDS").map_or(SEEDS, |seeds| seeds.parse().unwrap());
    let mut partial_builds = 0;
    for seed in 0..seeds {
        let mut generator = Generator::new(seed);
        let flags: [bool; 7] = generator.random.random();
        let settings = || Settings {
            cross_namespace_backends: true,
            ssl_passthrough: flags[0],
            all_nginx_defaults: flags[1],
            isolate_namespaces: flags[2],
            enforce_traefik_annotations: flags[3],
            default_certificate: (flags[4] && flags[5]).then(|| Key::new("a", "s0")),
            ..Settings::default()
        };
        let mut controller = Controller::new(flags[6]);
        controller.state.cache.settings = settings();
        controller.state.cluster.role = [Role::All, Role::Controller, Role::Proxy][seed as usize % 3];
        controller.leader.ports.dedicated = (seed % 8 == 7).then_some(29000..=29003);
        let mut written = BTreeMap::new();

        for round in 0..ROUNDS {
            // Several events may arrive before the builder's turn.
            let count = if round == 0 { 50 } else { generator.random.random_range(1..3) };
            let steps = Vec::from_iter((0..count).map(|_| generator.step(controller.state.cluster.role)));
            steps.iter().for_each(|step| controller.apply(step));
            let case = format!("seed {seed}, round {round}, after {steps:?}");
            let changes = controller.build();
            partial_builds += usize::from(changes.is_some_and(|changes| !changes.is_whole));

            let mut cache = BuildCache::default();
            cache.settings = settings();
            let State { cluster, plan, .. } = &controller.state;
            let (table, report) = plan::build(cluster, &controller.leader.ports, flags[6], &mut cache);
            assert_eq!(lines(&plan.report), lines(&report), "{case}");
            assert!(digest(&plan.table) == digest(&table), "{case}\n{:#?}\n---\n{table:#?}", plan.table);

            // No write takes effect, so the last one to each object must be what a new leader would write.
            written.extend(controller.writes());
            for (path, body) in controller.writes_of_new_leader() {
                assert_eq!(written.get(&path), Some(&body), "{path}, {case}");
            }
        }
    }
    assert!(partial_builds > seeds as usize * ROUNDS / 5, "only {partial_builds} builds were partial");
}

#[test]
fn the_work_for_a_change_is_the_same_among_few_objects_and_many() {
    let ingress = |name: &str| {
        format!(
            "{{kind: Ingress, metadata: {{namespace: app, name: {name},
               annotations: {{nginx.ingress.kubernetes.io/auth-url: 'https://0.test/auth'}}}},
              spec: {{tls: [{{secretName: {name}}}], rules: [{{host: {}.test, http: {{paths: [
                {{path: /, pathType: Prefix, backend: {{service: {{name: {name}, port: {{number: 80}}}}}}}}]}}}}]}}}}",
            &name[1..]
        )
    };
    let route = |namespace: &str, name: &str, parent: &str| {
        format!(
            "{{kind: HTTPRoute, metadata: {{namespace: {namespace}, name: {name}}}, spec: {{hostnames: [{name}.test],
              parentRefs: [{{namespace: app, name: {parent}}}], rules: [{{backendRefs: [{{name: {name}, port: 80}}]}}]}}}}"
        )
    };
    let gateway = |name: &str, hostname: &str| {
        format!(
            "{{kind: Gateway, metadata: {{namespace: app, name: {name}}}, spec: {{gatewayClassName: ours, listeners: [
              {{name: l, port: 80, protocol: HTTP, hostname: '{hostname}', allowedRoutes: {{namespaces: {{from: All}}}}}}]}}}}"
        )
    };
    let wildcard = |name: &str, host: &str, tls_host: &str| {
        format!(
            "{{kind: Ingress, metadata: {{namespace: app, name: {name}}}, spec: {{rules: [{{host: '{host}'}}],
              tls: [{{hosts: ['{tls_host}'], secretName: wildcard}}],
              defaultBackend: {{service: {{name: {name}, port: {{number: 80}}}}}}}}}}"
        )
    };
    let tenant = |name: &str| wildcard(name, &format!("*.{name}.test"), &format!("*.{name}.test"));
    let sharing = |name: &str| wildcard(name, &format!("{name}.shared.test"), "*.shared.test");
    let policy = |name: &str| {
        format!(
            "{{kind: BackendTLSPolicy, metadata: {{namespace: app, name: {name}}}, spec: {{targetRefs: [{{name: {name}}}]}}}}"
        )
    };
    let class = |name: &str| {
        format!(
            "{{kind: GatewayClass, metadata: {{name: {name}}}, spec: {{controllerName: windlass.dev/ingress}}}}"
        )
    };
    let other =
        |kind: &str, name: &str| format!("{{kind: {kind}, metadata: {{namespace: app, name: {name}}}}}");

    // Each change, with the most objects that it may have built and written.
    let changes = [
        (ingress("inew"), 10),
        (route("app", "rnew", "shared"), 10),
        (route("fresh", "rfresh", "shared"), 10),
        (gateway("gnew", "gnew.test"), 10),
        (route("app", "gnew", "gnew"), 10),
        (other("Service", "i3"), 10),
        (other("Secret", "i3"), 10),
        (other("Service", "r3"), 10),
        (tenant("tnew"), 10),
        (sharing("snew"), 10),
        (policy("unused"), 10),
        (policy("r3"), 10),
        (class("unused"), 10),
        (other("Service", "unrelated"), 0),
        (other("Secret", "unrelated"), 0),
        (other("EndpointSlice", "i3"), 0),
        (other("ReferenceGrant", "unrelated"), 0),
        ("{kind: Namespace, metadata: {name: unrelated}}".to_owned(), 0),
    ];
    let work = |count: usize| {
        let mut controller = Controller::new(true);
        controller.add(&gateway("shared", ""));
        for number in 0..count {
            controller.add(&ingress(&format!("i{number}")));
            controller.add(&tenant(&format!("t{number}")));
            controller.add(&sharing(&format!("s{number}")));
            controller.add(&policy(&format!("p{number}")));
            controller.add(&class(&format!("c{number}")));
            controller.add(&route("app", &format!("r{number}"), "shared"));
            controller.add(&gateway(&format!("g{number}"), &format!("g{number}.test")));
        }
        controller.build();
        controller.writes();

        Vec::from_iter(changes.iter().map(|(change, limit)| {
            controller.add(change);
            let built = controller.build().unwrap_or_default();
            let statuses = controller.writes().keys().filter(|path| path.ends_with("/status")).count();
            assert!(
                !built.is_whole && built.objects.len().max(statuses) <= *limit,
                "{change}: {:?}",
                built.objects
            );
            (built.objects.len(), statuses)
        }))
    };
    assert_eq!(work(10), work(200));
}

#[test]
fn a_namespaces_limit_goes_by_age_although_objects_are_built_one_by_one() {
    let mut controller = Controller::new(false);
    for number in 0..130 {
        controller.add(&format!(
            "{{kind: Ingress, spec: {{rules: [{{host: h{number}.test}}]}},
              metadata: {{namespace: app, name: i{number}, creationTimestamp: '{}', annotations: {{
                nginx.ingress.kubernetes.io/auth-type: basic, nginx.ingress.kubernetes.io/auth-secret: s{number}}}}}}}",
            3000 - number
        ));
        controller.build();
    }

    let rejected = controller.state.plan.report.warnings.iter().map(|warning| &*warning.key.name);
    assert_eq!(Vec::from_iter(rejected), ["i0", "i1"]);
}

impl Controller {
    fn new(is_exclusive: bool) -> Self {
        let ports = Ports { http: 80, https: 443, gateway: vec![8000..=8499, 8500..=8999], dedicated: None };
        let mut controller = Self {
            state: State::default(),
            leader: Leader { shared: Default::default(), ports, has_load_balancer: false },
            problems: no_problems(),
            is_exclusive,
            is_stale: false,
            now: Instant::now(),
        };
        controller.state.is_complete = true;
        controller.state.cluster.host_records = is_exclusive.then(Default::default);
        controller.state.cluster.tls_policies = Some(Default::default());

        controller.add(START);
        for kind in GatewayApiKind::ALL {
            controller.add(&format!(
                "{{kind: CRD, metadata: {{name: {}}}, spec: {{versions: [{{name: v1, served: true}}]}},
                  status: {{conditions: [{{type: Established, status: 'True'}}]}}}}",
                kind.resource()
            ));
        }
        controller
    }

    fn add(&mut self, yaml: &str) {
        for object in api::yaml::documents(&format!("---\n{yaml}")).unwrap() {
            self.apply(&Step::Event(RawKind::Modified, object));
        }
    }

    fn apply(&mut self, step: &Step) {
        self.is_stale |= match step {
            Step::Event(kind, object) => {
                let event = RawEvent { kind: *kind, object: object.to_string().into() };
                self.state.apply(kind_of(object), &ReflectorEvent::Changed(event)).0
            }
            Step::Fetch(key, data) => {
                let data = data.iter().map(|(key, value)| ((*key).to_owned(), value.clone().into_bytes()));
                let referent = Referent::Secret(key.clone());
                self.state.cluster.referenced.insert(referent.clone(), Ok(Content::of_data(data.collect())));
                self.state.plan.invalidate_referent(&referent)
            }
        };
    }

    /// `None` if no change has called for a build.
    fn build(&mut self) -> Option<Changes> {
        std::mem::take(&mut self.is_stale).then(|| {
            let State { cluster, cache, plan, is_served, unpublished, .. } = &mut self.state;
            let mut changes = Changes::default();
            plan.update(cluster, &self.leader.ports, self.is_exclusive, cache, &mut changes);
            unpublished.add_changes(cluster.role, &changes);
            *is_served = true;
            changes
        })
    }

    /// The bodies of a pass by their paths, without the times of conditions. A proxy is never the leader.
    fn writes(&mut self) -> BTreeMap<String, String> {
        if self.state.cluster.role == Role::Proxy {
            return BTreeMap::new();
        }

        self.now += Duration::from_secs(60);
        let writes = self.leader.pass(&mut self.state, &mut self.problems, self.now);
        BTreeMap::from_iter(writes.into_iter().map(|write| {
            let parts = str::from_utf8(&write.body).unwrap().split(',');
            (write.target.path(), parts.filter(|part| !part.contains("lastTransitionTime")).collect())
        }))
    }

    fn writes_of_new_leader(&mut self) -> BTreeMap<String, String> {
        let problems = std::mem::replace(&mut self.problems, no_problems());
        self.state.unpublished = Unpublished::default();
        let writes = self.writes();
        self.problems = problems;
        writes
    }
}

fn no_problems() -> Problems {
    let mut problems = Problems::default();
    problems.apply(&ReflectorEvent::Replaced(Vec::new(), String::new()));
    problems
}

/// All of a report, in an order that does not depend on how it was built.
fn lines(report: &Report) -> Vec<String> {
    let Report { ports, warnings, gateway, holdings, referents, certificates, expiries } = report;
    let mut lines = Vec::from_iter(warnings.iter().map(|warning| format!("{warning:?}")));
    lines.push(format!("{ports:?} {holdings:?} {referents:?} {certificates:?} {expiries:?}"));
    lines.push(format!("{:?} {:?} {:?}", gateway.classes, gateway.insecure, gateway.listener_sets));

    for (key, (generation, accepted, listeners)) in &gateway.gateways {
        lines.extend(listeners.iter().map(|listener| {
            let state = (&listener.name, listener.attached_routes, listener.is_served, &listener.conditions);
            format!("{key} {generation} {accepted:?} {state:?}")
        }));
    }
    let routes = gateway.routes.iter().map(|(id, result)| (format!("{id:?}"), result));
    let policies = gateway.tls_policies.iter().map(|(key, result)| (key.to_string(), result));
    for (id, (generation, parents)) in routes.chain(policies) {
        lines.extend(
            parents.iter().map(|(parent, all)| format!("{id} {generation} {} {all:?}", json!(parent))),
        );
    }
    lines.sort();
    lines
}

/// A hash of every field of a table, taken from its `Debug` text. The order within braces does not count.
fn digest(table: &Table) -> u64 {
    /// Empty shards, IDs of TLS clients, and the flags that only save lookups.
    const IGNORED: [&str; 5] = ["None", "id: ", "has_passthrough: ", "has_isolated: ", "has_demands: "];
    let mix = |hash: u64, next: u64| (hash ^ next).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);

    let text = format!("{table:?}");
    // For each open bracket: the hash of its finished items, and the hash and the start of the present one.
    let mut outer = Vec::new();
    let mut items = 0_u64;
    let mut item = 0;
    let mut start = 0;
    let mut is_ordered = true;

    for (at, byte) in text.bytes().enumerate() {
        if matches!(byte, b',' | b'}' | b']' | b')') {
            let written = text[start..at].trim();
            if !written.is_empty() && !IGNORED.iter().any(|ignored| written.starts_with(ignored)) {
                items = if is_ordered { mix(items, item) } else { items.wrapping_add(item) };
            }
            (item, start) = (0, at + 1);
        }
        match byte {
            b'{' | b'[' | b'(' => {
                outer.push((items, item, start, is_ordered));
                (items, item, start, is_ordered) = (0, 0, at + 1, byte != b'{');
            }
            b'}' | b']' | b')' => {
                let inner = items;
                (items, item, start, is_ordered) = outer.pop().unwrap();
                item = mix(item, inner);
            }
            b',' | b' ' => {}
            _ => item = mix(item, byte.into()),
        }
    }
    item
}
