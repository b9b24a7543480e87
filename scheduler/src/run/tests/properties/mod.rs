//! Compares the incremental counts, the cached results and the QueueingHints with a naive reference, under random
//! sequences of events.

mod objects;
mod reference;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use client::Object;
use k8s_openapi::api::core::v1::Pod;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

use self::objects::{NAMESPACES, NODES, pick};
use self::reference::{World, spec};
use crate::cache::{Cluster, is_finished, node_of};
use crate::framework::search::rank;
use crate::framework::{Diagnosis, Framework};
use crate::node::{Detail, LabelSet, NodeProperties, PodInfo};
use crate::plugins::default_profile;
use crate::preemption::{self, Preemption};
use crate::profile::Settings;
use crate::run::state::State;

const SEEDS: u64 = 40;
const STEPS: usize = 80;
const TEMPLATES: usize = 6;

/// How often each thing happened, so that the test cannot pass by never getting there.
#[derive(Debug, Default)]
struct Coverage {
    bound: usize,
    bound_after_sleep: usize,
    bound_where_nominated: usize,
    preemptions: usize,
    left_asleep: usize,
}

struct Run<'a> {
    seed: u64,
    random: StdRng,
    world: World,
    state: State,
    templates: Vec<Pod>,
    now: Instant,
    coverage: &'a mut Coverage,
}

/// The total score of each node that fits.
fn scores(
    framework: &Framework,
    pod: &PodInfo,
    cluster: &Cluster,
) -> Result<BTreeMap<String, i64>, Box<Diagnosis>> {
    Ok(rank(framework, pod, cluster)?
        .into_iter()
        .map(|(node, score)| (node.name().to_owned(), score))
        .collect())
}

impl Run<'_> {
    fn store(&mut self, pod: Pod) {
        let info = PodInfo::decode(&serde_json::to_vec(&pod).unwrap(), Detail::Usage).unwrap();
        self.world.pods.insert(pod.name().to_owned(), pod);
        self.state.pod_changed(info.into());
    }

    fn change(&mut self, name: &str, change: impl FnOnce(&mut Pod)) {
        let mut pod = self.world.pods[name].clone();
        change(&mut pod);
        self.store(pod);
    }

    fn delete(&mut self, name: &str) {
        self.state.pod_deleted(&self.world.pods.remove(name).unwrap().key());
    }

    fn set_node(&mut self, name: &str) {
        let mut node = objects::node(&mut self.random, name);
        // One part at a time, so that a change of another cannot hide a stale count.
        if let Some(old) = self.world.nodes.remove(name) {
            let new = std::mem::replace(&mut node, old);
            match self.random.random_range(0..3) {
                0 => node.metadata = new.metadata,
                1 => node.spec = new.spec,
                _ => node.status = new.status,
            }
        }
        self.state.node_changed(NodeProperties::decode(&serde_json::to_vec(&node).unwrap(), false).unwrap());
        self.world.nodes.insert(name.to_owned(), node);
    }

    fn set_namespace(&mut self, name: &str) {
        let labels =
            LabelSet::from([("team".to_owned(), pick(&mut self.random, &["red", "blue"]).to_owned())]);
        self.state.namespace_changed(name, Some(labels.clone()));
        self.world.namespaces.insert(name.to_owned(), labels);
    }

    fn event(&mut self, step: usize) {
        let (node, namespace) = (pick(&mut self.random, &NODES), pick(&mut self.random, &NAMESPACES));
        let (kind, labels) = (self.random.random_range(0..24), objects::labels(&mut self.random));
        let names = Vec::from_iter(self.world.pods.keys().cloned());
        if kind < 9 || names.is_empty() {
            let mut pod = pick(&mut self.random, &self.templates);
            (pod.metadata.name, pod.metadata.uid) = (Some(format!("p{step}")), Some(step.to_string()));
            // Some are put on a node, which need not exist, by somebody else.
            pod.spec.as_mut().unwrap().node_name = (kind == 0).then(|| node.to_owned());
            return self.store(pod);
        }
        let name = &pick(&mut self.random, &names);
        match kind {
            9..14 => self.delete(name),
            14 | 15 => self.change(name, |pod| pod.metadata.labels = serde_json::from_value(labels).unwrap()),
            16 => self.change(name, |pod| {
                pod.metadata.deletion_timestamp = Some(jiff::Timestamp::UNIX_EPOCH.into())
            }),
            17 => {
                self.change(name, |pod| pod.status.get_or_insert_default().phase = Some("Failed".to_owned()))
            }
            18 => self.set_namespace(namespace),
            19 if self.world.nodes.remove(node).is_some() => self.state.node_deleted(node),
            _ => self.set_node(node),
        }
    }

    fn feasible(&self, name: &str) -> BTreeSet<String> {
        let nodes =
            self.world.nodes.values().filter(|node| self.world.fits(&self.world.pods[name], node, &[]));
        nodes.map(|node| node.name().to_owned()).collect()
    }

    fn attempt(&mut self, pod: &Arc<PodInfo>) {
        let (name, cluster, seed) = (pod.key.name.as_str(), self.state.cluster.view(), self.seed);
        let found = scores(self.state.frameworks.of(pod), pod, cluster);
        // A copy has no tallies and no index, and a new framework remembers nothing.
        let afresh = scores(&default_profile(), pod, &cluster.clone());
        assert_eq!(
            found.as_ref().map_err(|why| why.message()),
            afresh.as_ref().map_err(|why| why.message()),
            "seed {seed}"
        );
        let mut expected = self.feasible(name);
        if let Some(own) = cluster.nomination(pod).filter(|own| expected.contains(*own)) {
            expected = [own.to_owned()].into();
            self.coverage.bound_where_nominated += 1;
        }
        let fitting = Vec::from_iter(found.iter().flat_map(BTreeMap::keys).cloned());
        assert_eq!(fitting, Vec::from_iter(expected), "seed {seed}, pod {name}");
        if let Err(diagnosis) = found {
            return self.post_filter(pod, &diagnosis);
        }
        let node = pick(&mut self.random, &fitting);
        let nomination = cluster.nominations.get(&pod.key).cloned();
        self.state.cluster.assume(&node, pod, &[]);
        self.state.requeue_for_freed(nomination.filter(|kept| *kept.node != node));
        if self.random.random_ratio(1, 10) {
            assert!(self.state.forget_assumed(pod));
            self.change(name, |pod| pod.status = None);
            return self.state.queue.add_unschedulable(pod, self.now);
        }
        self.coverage.bound += 1;
        self.coverage.bound_after_sleep += usize::from(self.state.queue.attempts(&pod.key).unwrap().0 > 1);
        self.change(name, |pod| pod.spec.as_mut().unwrap().node_name = Some(node));
    }

    fn post_filter(&mut self, pod: &Arc<PodInfo>, diagnosis: &Diagnosis) {
        let (name, cluster, seed) = (pod.key.name.as_str(), self.state.cluster.view(), self.seed);
        let candidates = preemption::candidates(self.state.frameworks.of(pod), pod, cluster, diagnosis, &[]);
        let (world, whole) = (&self.world, &self.world.pods[name]);
        for node in world.nodes.values().filter(|_| !matches!(candidates, Err(Preemption::Ineligible(_)))) {
            let here = world.pods.values().filter(|other| node_of(other) == Some(node.name()));
            let lesser = Vec::from_iter(
                here.filter(|other| spec(other).priority < spec(whole).priority).map(Object::name),
            );
            let candidate = candidates.iter().flatten().find(|one| *one.node == *node.name());
            let is_preemptible = diagnosis.preemptible.contains(&cluster.node(node.name()).unwrap().index);
            assert_eq!(
                candidate.is_some(),
                is_preemptible && world.fits(whole, node, &lesser),
                "seed {seed}, pod {name}"
            );
            if let Some(candidate) = candidate {
                let victims = Vec::from_iter(candidate.victims.iter().map(|victim| victim.key.name.as_str()));
                assert!(victims.iter().all(|victim| lesser.contains(victim)), "seed {seed}, pod {name}");
                assert!(world.fits(whole, node, &victims), "seed {seed}, pod {name}");
            }
        }
        let (node, victims) =
            match preemption::plan(self.state.frameworks.of(pod), pod, cluster, diagnosis, &[]) {
                Preemption::Remove { node, victims } => {
                    let best = candidates.ok().and_then(preemption::pick).unwrap();
                    assert_eq!(node, *best.node, "seed {seed}, pod {name}");
                    (Some(node), victims)
                }
                Preemption::Ineligible(_) => (cluster.nomination(pod).map(str::to_owned), Vec::new()),
                Preemption::NotHelpful(_) => (None, Vec::new()),
            };
        self.coverage.preemptions += usize::from(!victims.is_empty());
        self.state.nominate(node.as_deref(), pod);
        self.state.register_hints(pod, diagnosis);
        self.change(name, |pod| pod.status.get_or_insert_default().nominated_node_name = node);
        for victim in victims {
            if self.random.random() {
                self.delete(&victim.key.name);
            } else {
                self.change(&victim.key.name, |pod| {
                    pod.metadata.deletion_timestamp = Some(jiff::Timestamp::UNIX_EPOCH.into())
                });
            }
        }
        self.state.queue.add_unschedulable(pod, self.now);
    }

    /// Tries pods until all sleep, and then expects none of them to fit.
    fn settle(&mut self) {
        // Without a node, pods back off forever.
        while !self.world.nodes.is_empty() && self.state.queue.counts()[..2] != [0, 0] {
            match self.state.queue.take(self.now) {
                Ok(pod) => self.attempt(&pod),
                Err(wait) => self.now += wait.unwrap(),
            }
        }
        let waiting = self
            .world
            .pods
            .values()
            .filter(|pod| node_of(pod).is_none() && !is_finished(pod) && !pod.is_terminating());
        for pod in waiting {
            assert_eq!(self.feasible(pod.name()), [].into(), "seed {}: {} sleeps", self.seed, pod.name());
            self.coverage.left_asleep += 1;
        }
    }
}

#[test]
fn the_fast_path_agrees_with_the_plain_rules() {
    let mut coverage = Coverage::default();
    // So short that the retry of every pod after five minutes never comes.
    let settings = Settings {
        initial_backoff: Duration::from_millis(1),
        max_backoff: Duration::from_millis(1),
        ..Settings::default()
    };
    for seed in 0..SEEDS {
        let (mut random, empty) = (StdRng::seed_from_u64(seed), crate::tests::snapshot([]));
        let templates = (0..TEMPLATES).map(|owner| objects::template(&mut random, owner)).collect();
        let state = State::new(&settings, empty.volumes, empty.devices);
        let mut run = Run {
            seed,
            random,
            world: World::default(),
            state,
            templates,
            now: Instant::now(),
            coverage: &mut coverage,
        };
        NAMESPACES.into_iter().for_each(|name| run.set_namespace(name));
        NODES[..4].iter().for_each(|name| run.set_node(name));
        for step in 0..STEPS {
            run.event(step);
            if run.random.random_ratio(2, 3) {
                run.settle();
            }
        }
    }
    let Coverage { bound, bound_after_sleep, bound_where_nominated, preemptions, left_asleep } = coverage;
    assert!(
        [bound, bound_after_sleep, bound_where_nominated, preemptions, left_asleep]
            .iter()
            .all(|times| *times >= 10),
        "{coverage:?}"
    );
}
