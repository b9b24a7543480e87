//! Groups, stand-ins and the search, for two volumes that leave w1. The nodes w1 and w2 share a zone.

use std::cell::RefCell;

use futures_util::FutureExt;
use serde_json::{Value, json};

use super::*;
use crate::volumes::journal::Journal;
use crate::volumes::workload::{still_wanted, unready_predecessor};

const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";
const ONE: &str = "volumes: [{name: a, persistentVolumeClaim: {claimName: data-1}}]";
const BOTH: &str = "volumes: [{name: a, persistentVolumeClaim: {claimName: data-1}}, \
                    {name: b, persistentVolumeClaim: {claimName: data-2}}]";

/// Takes the first node that it is offered, starting with its favourite. The image `rare` is only on w3.
#[derive(Default)]
struct FirstFit {
    favourite: Option<&'static str>,
    specs: RefCell<Vec<Value>>,
    removed: RefCell<usize>,
}

impl Scheduler for FirstFit {
    async fn place(&self, stand_in: &StandIn<'_>, excluded: &[&str]) -> Result<(Pod, Verdict)> {
        let spec = stand_in.spec(excluded);
        let mut nodes = self.favourite.into_iter().chain(["w1", "w2", "w3"]);
        let node = nodes.find(|node| !excluded.contains(node)).unwrap().to_owned();
        let lacks = node != "w3" && spec["containers"].to_string().contains("rare");
        self.specs.borrow_mut().push(spec);
        let verdict =
            if lacks { Verdict::LacksImage { node, why: "rare".into() } } else { Verdict::Fits { node } };
        Ok((Pod::default(), verdict))
    }

    async fn remove(&self, pods: &[Pod]) -> Result<()> {
        *self.removed.borrow_mut() += pods.len();
        Ok(())
    }
}

fn yaml(text: &str) -> Value {
    serde_yaml::from_str(text).unwrap()
}

fn pod(name: &str, spec: &str) -> Value {
    let spec = api::patch::merge(&yaml("containers: [{name: c, image: app}]"), &yaml(&format!("{{{spec}}}")));
    let labels = json!({"app": name.split('-').next(), "name": name});
    json!({"metadata": {"namespace": "default", "name": name, "labels": labels}, "spec": spec})
}

fn rule(kind: &str, key: &str, app: &str) -> String {
    format!(
        "affinity: {{{kind}: {{{REQUIRED}: [{{topologyKey: {key}, labelSelector: {{matchLabels: {{app: {app}}}}}}}]}}}}"
    )
}

fn cluster(pods: &[Value]) -> Inventory {
    let node = |(name, zone)| {
        let metadata = json!({"name": name, "labels": {"host": name, "zone": zone}});
        let status = yaml("conditions: [{type: Ready, status: 'True'}]");
        api::decode::from_value(&json!({"metadata": metadata, "status": status})).unwrap()
    };
    Inventory {
        volumes: Journal::version_1().volumes,
        nodes: [("w1", "a"), ("w2", "a"), ("w3", "b")].map(node).into(),
        pods: pods.iter().map(|pod| api::decode::from_value(pod).unwrap()).collect(),
        ..Inventory::default()
    }
}

fn add(inventory: &mut Inventory, kind: &str, template: Value, patch: &str) {
    let spec = json!({"template": template});
    let spec = if kind == "CronJob" { json!({"jobTemplate": {"spec": spec}}) } else { spec };
    let controller =
        api::patch::merge(&json!({"metadata": template["metadata"], "spec": spec}), &yaml(patch));
    inventory.templates.extend(Workload::of_controller(kind, &controller, &inventory.volumes).unwrap());
}

/// The node or the reasons against all, and the specs of the stand-ins.
fn search(inventory: &Inventory, to: Option<&str>) -> (String, Vec<Value>) {
    let volumes = &inventory.group(&inventory.volumes[0]);
    let leaving = &inventory.running(volumes);
    let group = Group { source: "w1", workloads: inventory.workloads(volumes), volumes, leaving };
    let scheduler = FirstFit::default();

    let goal = to.map_or(Goal::Best(1), Goal::Node);
    let choice = group.search(&scheduler, inventory, goal, async |_| Ok(())).now_or_never().unwrap().unwrap();
    assert_eq!(scheduler.removed.take(), scheduler.specs.borrow().len());
    (choice.nodes.first().cloned().unwrap_or_else(|| choice.reasons()), scheduler.specs.take())
}

#[test]
fn a_template_ties_volumes_together_while_it_can_create_pods() {
    for (kind, patch, size) in [
        ("CronJob", "{}", 2),
        ("Deployment", "spec: {replicas: 0}", 2),
        ("StatefulSet", "spec: {replicas: 0}", 2),
        ("Job", "spec: {suspend: true}", 2),
        ("Job", "status: {conditions: [{type: Complete, status: 'True'}]}", 1),
        ("ReplicaSet", "metadata: {ownerReferences: [{controller: true}]}", 1),
        ("Deployment", "metadata: {namespace: other}", 1),
    ] {
        let mut inventory = cluster(&[]);
        add(&mut inventory, kind, pod("dump", BOTH), patch);
        assert_eq!(inventory.group(&inventory.volumes[0]).len(), size, "{kind} {patch}");
    }
}

#[test]
fn the_replicas_of_an_idle_stateful_set_stay_whole_and_apart() {
    let mut inventory = cluster(&[]);
    let mut other = inventory.volumes[0].relocated(&inventory.nodes[1], "/pvc-3".as_ref());
    other.set(&["metadata", "name"], "pvc-3");
    inventory.volumes.push(other);
    for (volume, claim) in inventory.volumes.iter_mut().zip(["data-db-0", "log-db-0", "data-db-1"]) {
        volume.set(&["spec", "claimRef", "name"], claim);
    }
    let claims =
        "spec: {replicas: 0, volumeClaimTemplates: [{metadata: {name: data}}, {metadata: {name: log}}]}";
    add(&mut inventory, "StatefulSet", pod("db", &rule("podAntiAffinity", "host", "db")), claims);

    assert_eq!(inventory.group(&inventory.volumes[0]).len(), 2);
    assert_eq!(search(&inventory, None).0, "w3");
}

#[test]
fn an_idle_workload_contributes_its_images_and_preferences() {
    let mut inventory = cluster(&[pod("db-0", &format!("nodeName: w1, {ONE}"))]);
    let preference = "[{weight: 7, preference: {matchExpressions: [{key: ssd, operator: Exists}]}}]";
    let spec = format!(
        "{BOTH}, initContainers: [{{name: i, image: rare}}], affinity: {{nodeAffinity: {{{PREFERRED}: {preference}}}}}"
    );
    add(&mut inventory, "CronJob", pod("dump", &spec), "{}");

    let (node, specs) = search(&inventory, None);
    assert_eq!(node, "w3");
    assert_eq!(specs[0]["affinity"]["nodeAffinity"][PREFERRED], yaml(preference));
    assert!(search(&inventory, Some("w2")).0.contains("w2: cannot get an image of the CronJob default/dump"));
}

#[test]
fn rules_that_depend_on_a_pods_identity_exclude_nodes() {
    let spread = |skew: u8, key: &str| {
        format!(
            "topologySpreadConstraints: [{{maxSkew: {skew}, topologyKey: {key}, whenUnsatisfiable: DoNotSchedule, labelSelector: {{}}}}]"
        )
    };
    for (own, other, expected) in [
        (String::new(), rule("podAntiAffinity", "host", "db"), "w3"),
        (String::new(), rule("podAntiAffinity", "host", "cache"), "w2"),
        (rule("podAntiAffinity", "zone", "db"), String::new(), "w2"),
        (spread(1, "host"), String::new(), "w3"),
        (spread(2, "zone"), String::new(), "w2"),
        (spread(2, "rack"), String::new(), "topology spread"),
    ] {
        let pods = [
            pod("db-0", &format!("nodeName: w1, {ONE}, {own}")),
            pod("web", &format!("nodeName: w2, {other}")),
        ];
        let (result, _) = search(&cluster(&pods), None);
        assert!(result.ends_with(expected), "{own} {other}: {result}");
    }
}

#[test]
fn a_node_without_the_label_of_one_spread_counts_for_none() {
    let rules = ["host", "zone"].map(|key| {
        format!("{{maxSkew: 1, topologyKey: {key}, whenUnsatisfiable: DoNotSchedule, labelSelector: {{matchLabels: {{app: db}}}}}}")
    });
    let own = format!("nodeName: w1, {ONE}, topologySpreadConstraints: [{}]", rules.join(", "));
    let mut inventory =
        cluster(&[pod("db-0", &own), pod("db-1", "nodeName: w2"), pod("db-2", "nodeName: w3")]);
    assert!(search(&inventory, None).0.ends_with("topology spread"));

    inventory.nodes[0].metadata.labels.as_mut().unwrap().remove("zone");
    assert_eq!(search(&inventory, None).0, "w2");
}

#[test]
fn a_pod_without_a_volume_needs_its_image_on_each_likely_node() {
    let mut inventory = cluster(&[pod("web", "nodeName: w1, containers: [{name: c, image: rare}]")]);
    inventory.volumes.clear();
    let workloads = vec![Workload::of_pod(&inventory.pods[0])];
    let group = Group { source: "w1", workloads, volumes: &[], leaving: &inventory.pods };

    for (count, missing) in [(1, 0), (3, 1)] {
        let scheduler = FirstFit { favourite: Some("w3"), ..FirstFit::default() };
        let search = group.search(&scheduler, &inventory, Goal::Best(count), async |_| Ok(()));
        let choice = search.now_or_never().unwrap().unwrap();
        assert_eq!(choice.nodes, ["w3"]);
        assert_eq!(choice.missing_images.len(), missing);
    }
}

#[test]
fn a_stand_in_is_neither_repelled_nor_attracted_by_the_pods_that_leave() {
    let inventory = cluster(&[
        pod("db-0", &format!("nodeName: w1, {ONE}, {}", rule("podAntiAffinity", "zone", "db"))),
        pod("db-1", "nodeName: w3"),
        pod("dump", &format!("nodeName: w1, {ONE}, {}", rule("podAffinity", "host", "db"))),
    ]);
    let (_, specs) = search(&inventory, None);

    let term = &specs[0]["affinity"]["podAntiAffinity"][REQUIRED][0];
    let selector = serde_json::from_value(term["labelSelector"].clone()).unwrap();
    let selected = inventory.pods.iter().filter(|pod| cluster::eviction::selects(Some(&selector), *pod));
    assert_eq!(Vec::from_iter(selected.map(Object::name)), ["db-1"]);
    assert_eq!(term["namespaces"], json!(["default"]));
    assert_eq!(specs[1]["affinity"]["podAffinity"], Value::Null);
}

#[test]
fn a_stand_in_has_a_pods_needs_and_none_of_its_powers() {
    let spec = "nodeName: w1, serviceAccountName: own, priorityClassName: own, \
        initContainers: [{name: i, image: init, resources: {requests: {cpu: '2'}}}], \
        containers: [{name: c, image: app, command: [own], env: [{name: own}], \
        ports: [{containerPort: 1, hostPort: 80}, {containerPort: 2}], \
        resources: {requests: {cpu: '1'}, limits: {a.b/gpu: '1'}}}]";
    let (_, specs) = search(&cluster(&[pod("db-0", &format!("{spec}, {ONE}"))]), None);

    let first = &specs[0]["containers"][0];
    assert_eq!(first["resources"], yaml("{requests: {cpu: '2', a.b/gpu: '1'}, limits: {a.b/gpu: '1'}}"));
    assert_eq!(first["ports"], yaml("[{containerPort: 1, hostPort: 80}]"));
    assert_eq!(specs[0]["containers"][1]["image"], "init");
    assert!(["own", "data-1"].iter().all(|word| !specs[0].to_string().contains(word)), "{}", specs[0]);
}

#[test]
fn a_node_fits_once_every_image_is_there() {
    let verdict = |reason: &str| {
        let mut pod = pod("p", "nodeName: w2, containers: [{name: image-0}, {name: image-1}]");
        let status = |name, reason| json!({"name": name, "state": {"waiting": {"reason": reason}}});
        pod["status"]["containerStatuses"] =
            json!([status("image-0", "CreateContainerConfigError"), status("image-1", reason)]);
        Verdict::of(&pod)
    };
    assert_eq!(verdict("ContainerCreating"), None);
    assert_eq!(verdict("CreateContainerConfigError"), Some(Verdict::Fits { node: "w2".to_owned() }));
    assert!(matches!(verdict("ImagePullBackOff"), Some(Verdict::LacksImage { .. })));
}

#[test]
fn only_pods_that_a_controller_will_replace_are_awaited() {
    let stopped = cluster(&[pod("db-1", ""), pod("db-2", "")]).pods;
    for (controller, wanted) in [
        ("{kind: ReplicaSet, spec: {replicas: 5}}", 2),
        ("{kind: ReplicaSet, spec: {replicas: 0}}", 0),
        ("{kind: ReplicaSet, metadata: {deletionTimestamp: now}, spec: {replicas: 2}}", 0),
        ("{kind: StatefulSet, spec: {replicas: 2}}", 1),
        ("{kind: StatefulSet, spec: {replicas: 2, ordinals: {start: 1}}}", 2),
        ("{kind: Job, spec: {parallelism: 2, completions: 5}, status: {succeeded: 4}}", 1),
        ("{kind: Job, spec: {parallelism: 2}, status: {succeeded: 1}}", 0),
        ("{kind: Job, spec: {suspend: true}}", 0),
        ("{kind: Job, status: {conditions: [{type: FailureTarget, status: 'True'}]}}", 0),
    ] {
        assert_eq!(still_wanted(&yaml(controller), &Vec::from_iter(&stopped)), wanted, "{controller}");
    }
}

#[test]
fn an_ordered_stateful_set_replaces_no_pod_after_an_unready_one() {
    let mut ready = pod("db-1", "");
    ready["status"] = yaml("conditions: [{type: Ready, status: 'True'}]");
    let pods = cluster(&[pod("db-0", ""), ready, pod("db-2", "")]).pods;

    for (spec, awaited) in [
        ("podManagementPolicy: OrderedReady, replicas: 3", Some("db-0")),
        ("podManagementPolicy: OrderedReady, replicas: 3, ordinals: {start: 1}", None),
        ("podManagementPolicy: OrderedReady, replicas: 2", None),
        ("podManagementPolicy: Parallel, replicas: 3", None),
    ] {
        let set = yaml(&format!("{{kind: StatefulSet, metadata: {{name: db}}, spec: {{{spec}}}}}"));
        assert_eq!(unready_predecessor(&set, &pods[2], &pods).as_deref(), awaited, "{spec}");
    }
}
