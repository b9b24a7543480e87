//! Rendering in steps: it equals a fresh rendering, and evaluates only the policies that a change concerns.

use client::Key;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::gate::Gate;
use super::*;
use crate::pods::attachments::Attachment;

const NAMESPACES: [&str; 4] = ["a", "b", "empty", "kube-system"];

/// Objects in the order of their keys, as caches list them.
#[derive(Default)]
struct World {
    policies: BTreeMap<Key, Arc<NetworkPolicy>>,
    pods: BTreeMap<Key, Arc<PeerPod>>,
    namespaces: BTreeMap<Key, Arc<Namespace>>,
}

fn put<K: Object>(objects: &mut BTreeMap<Key, Arc<K>>, json: Value) {
    let object: K = serde_json::from_value(json).unwrap();
    objects.insert(object.key(), Arc::new(object));
}

struct Node {
    cache: PolicyCache,
    tables: [Table; 2],
    problems: Problems,
    found: ByObject,
}

impl Node {
    fn new() -> Self {
        let tables = Family::ALL.map(table);
        Self { cache: PolicyCache::default(), tables, problems: Problems::default(), found: ByObject::new() }
    }

    /// Returns the owners whose elements were written.
    fn render(&mut self, world: &World) -> BTreeSet<String> {
        let observed = Observed {
            policies: world.policies.values().cloned().collect(),
            pods: world.pods.values().cloned().collect(),
            namespaces: world.namespaces.values().cloned().collect(),
        };
        let local = observed.pods.iter().filter(|pod| pod.is_on("here"));
        let attachments = Vec::from_iter(local.map(|pod| Attachment {
            link: format!("veth-{}-{}", pod.namespace(), pod.name()),
            namespace: pod.namespace().to_owned(),
            name: pod.name().to_owned(),
            uid: String::new(),
            addresses: Family::ALL.into_iter().filter_map(|family| pod.address(family)).collect(),
        }));
        let built_ins = BuiltIns { dns: vec!["10.96.0.10".parse().unwrap()], ..BuiltIns::default() };

        let mut written = BTreeSet::new();
        let mut set = |family: Family, owner: &Key, elements: Vec<Element>| {
            written.insert(owner.name.clone());
            self.tables[family as usize].set(owner, elements);
        };
        let gate = Gate::new(observed, "here", Some(&attachments));
        if let Some(found) = gate.render(&built_ins, &mut self.cache, &mut self.problems, &mut set) {
            self.found = found;
        }
        written
    }

    /// The rules, the problems, and the cost of each policy, which decides whether younger ones exceed a limit.
    fn state(&self) -> String {
        let policies = self.cache.by_namespace.values().flat_map(Policies::values);
        let evaluations = policies.flat_map(|policy| &policy.states).map(|state| state.evaluated.as_ref());
        let costs = evaluations.map(|evaluated| Some(evaluated?.outcome.as_ref().ok()?.cost));
        format!("{}{}{:#?}\n{:#?}", self.tables[0], self.tables[1], self.found, Vec::from_iter(costs))
    }
}

fn pod(namespace: &str, name: &str, app: &str, node: &str, addresses: &[String]) -> Value {
    json!({
        "metadata": {"namespace": namespace, "name": name, "labels": {"app": app}},
        "spec": {"nodeName": node, "containers": [{"ports": [{"name": "web", "containerPort": 80, "protocol": "TCP"}]}]},
        "status": {"podIPs": Vec::from_iter(addresses.iter().map(|ip| json!({"ip": ip})))},
    })
}

fn pick<T: Clone>(random: &mut StdRng, choices: &[T]) -> T {
    choices.choose(random).unwrap().clone()
}

fn selector(random: &mut StdRng) -> Value {
    pick(random, &[json!({}), json!({"matchLabels": {"app": "x"}}), json!({"matchLabels": {"app": "y"}})])
}

fn rule(random: &mut StdRng, field: &str) -> Value {
    let peers = match random.random_range(0..7) {
        0 => json!([]),
        1 => json!([{"ipBlock": {"cidr": "10.244.0.0/16", "except": ["10.244.0.0/30"]}}]),
        2 | 3 => json!([{"podSelector": selector(random)}]),
        4 => json!([{"namespaceSelector": selector(random)}]),
        _ => json!([{"namespaceSelector": selector(random), "podSelector": selector(random)}]),
    };
    let ports = match random.random_range(0..12) {
        // Two of these exceed the namespace's limit.
        0 if peers == json!([]) => (1..MAX_SPANS / 2 + 9).map(|port| json!({"port": 2 * port})).collect(),
        0..4 => json!([]),
        4..7 => json!([{"port": "web"}]),
        7 => json!([{"port": 70, "endPort": 90}]),
        _ => json!([{"port": pick(random, &[53, 80])}]),
    };
    json!({field: peers, "ports": ports})
}

fn change(world: &mut World, random: &mut StdRng) {
    let namespace = pick(random, &NAMESPACES[..2]);
    let name = pick(random, &["p", "q", "r"]);
    let app = pick(random, &["x", "y"]);

    match random.random_range(0..14) {
        0..3 => {
            let types = pick(random, &[json!(["Ingress"]), json!(["Egress"]), json!(["Ingress", "Egress"])]);
            let created = format!("202{}-01-01T00:00:00Z", random.random_range(0..3));
            let policy = json!({
                "metadata": {"namespace": namespace, "name": name, "creationTimestamp": created},
                "spec": {
                    "podSelector": selector(random), "policyTypes": types,
                    "ingress": [rule(random, "from")], "egress": [rule(random, "to")],
                },
            });
            put(&mut world.policies, policy);
        }
        3..8 => {
            let host = random.random_range(1..12);
            let mut addresses = vec![format!("10.244.0.{host}"), format!("fd00::{host}")];
            addresses.retain(|_| random.random_bool(0.7));
            put(&mut world.pods, pod(namespace, name, app, pick(random, &["here", "there"]), &addresses));
        }
        8..11 => {
            let name = pick(random, &NAMESPACES);
            put(&mut world.namespaces, json!({"metadata": {"name": name, "labels": {"app": app}}}));
        }
        11 => _ = world.policies.remove(&Key::new(namespace, name)),
        12 => _ = world.pods.remove(&Key::new(namespace, name)),
        _ => _ = world.namespaces.remove(&Key::new("", pick(random, &NAMESPACES))),
    }
}

#[test]
fn rendering_in_steps_equals_a_fresh_rendering() {
    let mut steps_over_limits = 0;
    for seed in 0..20 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut world = World::default();
        let mut node = Node::new();

        for step in 0..80 {
            for _ in 0..random.random_range(1..4) {
                change(&mut world, &mut random);
            }
            node.render(&world);

            let mut fresh = Node::new();
            fresh.render(&world);
            assert_eq!(node.state(), fresh.state(), "seed {seed}, step {step}");
            steps_over_limits += usize::from(!node.found.is_empty());
        }
    }
    assert!(steps_over_limits > 0);
}

#[test]
fn a_change_renders_only_the_policies_that_it_concerns() {
    let policy = |name: &str| {
        let peer = json!({"namespaceSelector": {}, "podSelector": {"matchLabels": {"app": name}}});
        let spec = json!({"podSelector": {}, "policyTypes": ["Ingress"], "ingress": [{"from": [peer]}]});
        json!({"metadata": {"namespace": "a", "name": name}, "spec": spec})
    };
    let mut world = World::default();
    put(&mut world.namespaces, json!({"metadata": {"name": "a"}}));
    put(&mut world.pods, pod("a", "server", "server", "here", &["10.244.0.1".to_owned()]));
    (0..20).for_each(|number| put(&mut world.policies, policy(&format!("p{number}"))));
    let mut node = Node::new();
    node.render(&world);
    let mut rendered = |world: &World| Vec::from_iter(node.render(world)).join(" ");

    put(&mut world.policies, policy("new"));
    assert_eq!(rendered(&world), "(links) (policies) new");

    put(&mut world.pods, pod("a", "client", "p7", "there", &["10.244.1.1".to_owned()]));
    assert_eq!(rendered(&world), "(links) (policies) p7");

    put(&mut world.pods, pod("a", "other", "other", "there", &["10.244.1.2".to_owned()]));
    put(&mut world.namespaces, json!({"metadata": {"name": "b"}}));
    assert_eq!(rendered(&world), "(links)");
}
