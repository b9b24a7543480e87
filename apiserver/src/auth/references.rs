//! Which objects the pods of each node use, watched in the cache of pods.

use std::collections::{HashMap, HashSet};

use serde_json::Value;

use crate::storage::{Cache, Changes, EventKind, Object};

/// Kinds of objects that a kubelet may read only if its pods use them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Kind {
    Pod,
    Secret,
    ConfigMap,
    Account,
    /// PersistentVolumeClaim.
    Claim,
    /// PersistentVolume.
    Volume,
    ResourceClaim,
    /// VolumeAttachment.
    Attachment,
    /// ResourceSlice.
    Slice,
}

type Key = (Box<str>, Box<str>);

#[derive(Debug)]
struct Pod {
    node: Box<str>,
    uses: HashSet<(Kind, Box<str>)>,
}

/// What bound pods use.
#[derive(Debug, Default)]
pub(super) struct References {
    next: u64,
    pods: HashMap<Key, Pod>,
    by_node: HashMap<Box<str>, HashSet<Key>>,
}

impl References {
    /// Takes in what happened since the last call.
    pub(super) fn update(&mut self, pods: &Cache) {
        if self.next == pods.version() && self.next > 0 {
            return;
        }
        let (changes, next) = pods.catch_up(self.next);
        self.next = next;
        match changes {
            Changes::All(objects) => {
                (self.pods, self.by_node) = (HashMap::new(), HashMap::new());
                objects.iter().for_each(|pod| self.put(pod));
            }
            Changes::Events(events) => {
                for event in events {
                    match event.kind {
                        EventKind::Put => self.put(&event.object),
                        EventKind::Delete => self.remove(&key(&event.object)),
                    }
                }
            }
        }
    }

    /// Whether a pod of the node uses the object.
    pub(super) fn has(&self, node: &str, kind: Kind, namespace: &str, name: &str) -> bool {
        let keys = self.by_node.get(node).into_iter().flatten();
        if kind == Kind::Pod {
            return keys.into_iter().any(|key| *key.0 == *namespace && *key.1 == *name);
        }
        let wanted = (kind, Box::from(name));
        keys.filter(|key| *key.0 == *namespace).any(|key| self.pods[key].uses.contains(&wanted))
    }

    /// All objects of a kind that pods of the node use, as namespace and name.
    pub(super) fn all(&self, node: &str, kind: Kind) -> Vec<(String, String)> {
        let keys = self.by_node.get(node).into_iter().flatten();
        let used =
            keys.flat_map(|key| self.pods[key].uses.iter().map(move |(kind, name)| (&key.0, kind, name)));
        used.filter(|(_, one, _)| **one == kind)
            .map(|(home, _, name)| (home.to_string(), name.to_string()))
            .collect()
    }

    fn put(&mut self, object: &Object) {
        let key = key(object);
        // What a bound pod uses is fixed, but for these; most changes are of its state and need no parsing.
        let may_grow = |text: &str| text.contains("ephemeralContainers") || text.contains("ClaimStatus");
        if self.pods.contains_key(&key) && !std::str::from_utf8(&object.json()).is_ok_and(may_grow) {
            return;
        }
        let pod = object.value();
        let Some(node) = pod["spec"]["nodeName"].as_str().filter(|node| !node.is_empty()) else { return };
        let is_mirror = !pod["metadata"]["annotations"]["kubernetes.io/config.mirror"].is_null();
        let uses = if is_mirror { HashSet::new() } else { uses(&pod) };
        self.by_node.entry(node.into()).or_default().insert(key.clone());
        self.pods.insert(key, Pod { node: node.into(), uses });
    }

    fn remove(&mut self, key: &Key) {
        let Some(pod) = self.pods.remove(key) else { return };
        if let Some(keys) = self.by_node.get_mut(&pod.node) {
            keys.remove(key);
            if keys.is_empty() {
                self.by_node.remove(&pod.node);
            }
        }
    }
}

fn key(object: &Object) -> Key {
    (object.namespace.clone(), object.name.clone())
}

/// The objects that a pod names.
pub(crate) fn uses(pod: &Value) -> HashSet<(Kind, Box<str>)> {
    let spec = &pod["spec"];
    let mut used = HashSet::new();
    let mut add = |kind, name: &Value| {
        if let Some(name) = name.as_str() {
            used.insert((kind, name.into()));
        }
    };
    add(Kind::Account, &spec["serviceAccountName"]);
    items(&spec["imagePullSecrets"]).for_each(|secret| add(Kind::Secret, &secret["name"]));
    for volume in items(&spec["volumes"]) {
        add(Kind::Secret, &volume["secret"]["secretName"]);
        add(Kind::ConfigMap, &volume["configMap"]["name"]);
        add(Kind::Claim, &volume["persistentVolumeClaim"]["claimName"]);
        if !volume["ephemeral"].is_null() {
            let name = format!("{}-{}", text(&pod["metadata"]["name"]), text(&volume["name"]));
            add(Kind::Claim, &name.into());
        }
        for source in items(&volume["projected"]["sources"]) {
            add(Kind::Secret, &source["secret"]["name"]);
            add(Kind::ConfigMap, &source["configMap"]["name"]);
        }
        for source in volume.as_object().into_iter().flat_map(|volume| volume.values()) {
            add(Kind::Secret, &source["secretRef"]["name"]);
            add(Kind::Secret, &source["nodePublishSecretRef"]["name"]);
        }
        add(Kind::Secret, &volume["azureFile"]["secretName"]);
    }
    let containers = ["initContainers", "containers", "ephemeralContainers"]
        .into_iter()
        .flat_map(|list| items(&spec[list]));
    for container in containers {
        for from in items(&container["envFrom"]) {
            add(Kind::Secret, &from["secretRef"]["name"]);
            add(Kind::ConfigMap, &from["configMapRef"]["name"]);
        }
        for variable in items(&container["env"]) {
            add(Kind::Secret, &variable["valueFrom"]["secretKeyRef"]["name"]);
            add(Kind::ConfigMap, &variable["valueFrom"]["configMapKeyRef"]["name"]);
        }
    }
    for claim in items(&spec["resourceClaims"]) {
        add(Kind::ResourceClaim, &claim["resourceClaimName"]);
    }
    items(&pod["status"]["resourceClaimStatuses"])
        .for_each(|claim| add(Kind::ResourceClaim, &claim["resourceClaimName"]));
    add(Kind::ResourceClaim, &pod["status"]["extendedResourceClaimStatus"]["resourceClaimName"]);
    used
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
